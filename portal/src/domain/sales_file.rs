//! Reads a CSV file of existing sales, as spreadsheets save it. Pure.

use std::collections::BTreeMap;

use common::dates::parse_date;
use input::sheet::{self, LongRow, Row};
use serde_json::{Map, Value, json};

use super::{Day, Status, Terms, check_email, check_metadata};
use crate::error::{Checks, Error, Result, parse};

/// The columns besides terms and private fields. The first three are required.
pub(super) const SALE_COLUMNS: [&str; 10] = [
    "key",
    "customer",
    "item",
    "customer_reference",
    "reseller",
    "user",
    "reference",
    "status",
    "starts_on",
    "paid_through",
];
pub(super) const COLUMNS_MAX: usize = 500;
/// A title can stand above the header.
const HEADER_ROW_MAX: usize = 20;

keywords!(
    /// Whether 03/04/2027 starts with the day or the month.
    DateOrder { DayFirst = "dmy", MonthFirst = "mdy" }
);

/// The rows of a file, each with its line.
pub(super) struct SalesFile<'a> {
    rows: Box<dyn Iterator<Item = Result<Row, LongRow>> + Send + Sync + 'a>,
    columns: Vec<String>,
    order: Option<DateOrder>,
}

#[derive(Default)]
pub(super) struct SaleRow {
    pub key: String,
    pub customer: String,
    pub item: String,
    pub customer_reference: Option<String>,
    pub reseller: Option<String>,
    pub user: Option<String>,
    pub reference: Option<String>,
    pub status: Option<Status>,
    pub starts_on: Option<Day>,
    pub paid_through: Option<Day>,
    /// Changes to the item's defaults.
    pub terms: Map<String, Value>,
    pub customer_metadata: BTreeMap<String, String>,
    pub metadata: BTreeMap<String, String>,
}

impl<'a> SalesFile<'a> {
    /// `text` is from [`sheet::decode`].
    pub(super) fn new(text: &'a str, order: Option<DateOrder>) -> Result<Self> {
        for delimiter in *b",;\t|" {
            let mut rows = sheet::rows(text, delimiter);
            let names = |row: Row| {
                Vec::from_iter(row.cells.iter().take(COLUMNS_MAX).map(|it| column_name(it)))
            };
            let is_header = |row: &Vec<String>| {
                SALE_COLUMNS[..3].iter().all(|name| row.iter().any(|it| it == name))
            };
            let header = rows.by_ref().take(HEADER_ROW_MAX).flatten().map(names).find(is_header);
            if let Some(columns) = header {
                check_columns(&columns)?;
                return Ok(Self { rows: Box::new(rows), columns, order });
            }
        }
        Err(Error::field(
            "file",
            "Save it as CSV, with a header that has the columns key, customer and item.",
        ))
    }

    /// The columns that are not imported.
    pub(super) fn ignored_columns(&self) -> Vec<String> {
        let ignored = self.columns.iter().filter(|name| !name.is_empty() && !is_known(name));
        ignored.map(|name| format!("{name:.200}")).collect()
    }

    fn read(&self, cells: &[String]) -> Result<SaleRow> {
        let (mut row, mut checks) = (SaleRow::default(), Checks::default());
        let cells = cells.iter().map(|it| plain_cell(it));
        for (index, text) in cells.enumerate().filter(|it| !it.1.is_empty()) {
            let name = self.columns.get(index).map_or("", String::as_str);
            match (name, name.split_once('.')) {
                ("", _) => {
                    let why = format!("Cell {} has no header. Check the row's quotes.", index + 1);
                    return Err(Error::field("row", why));
                }
                _ if !is_known(name) => {}
                ("key", _) => row.key = checks.ok(name, ticket_code(&text)).unwrap_or_default(),
                ("customer", _) => row.customer = text,
                ("item", _) => row.item = text,
                ("customer_reference", _) => row.customer_reference = Some(text),
                ("reseller", _) => row.reseller = Some(text),
                ("user", _) => check_email(&mut checks, name, row.user.insert(text)),
                ("reference", _) => row.reference = Some(text),
                ("status", _) => {
                    let word = text.to_lowercase().replace("cancelled", "canceled");
                    row.status = checks.ok(name, serde_json::from_value(word.into()));
                }
                ("starts_on", _) => row.starts_on = checks.ok(name, day(&text, self.order)),
                ("paid_through", _) => row.paid_through = checks.ok(name, day(&text, self.order)),
                (_, Some(("customer", field))) => {
                    _ = row.customer_metadata.insert(field.into(), text)
                }
                (_, Some((_, field))) => _ = row.metadata.insert(field.into(), text),
                _ => row
                    .terms
                    .extend(checks.ok(name, self.term(name, &text)).map(|it| (name.into(), it))),
            }
        }
        checks.line("key", &mut row.key);
        checks.line("customer", &mut row.customer);
        checks.line("item", &mut row.item);
        checks.optional_line("customer_reference", &mut row.customer_reference);
        checks.optional_line("reference", &mut row.reference);
        check_metadata(&mut checks, "customer.*", &mut row.customer_metadata);
        check_metadata(&mut checks, "ticket.*", &mut row.metadata);
        checks.finish().map(|()| row)
    }

    /// The first reading that has the term's type. Without any, validation names the type.
    fn term(&self, name: &str, text: &str) -> Result<Value, &'static str> {
        let word = text.to_lowercase();
        if text == "none" || (word == "none" && name != "text") {
            return Ok(Value::Null);
        }
        if matches!(name, "activation" | "expiration" | "maintenance_until")
            && parse_date(text).is_err()
        {
            // An end is exclusive, so a day that it reaches into must be included.
            let is_included = name != "activation" && is_after_midnight(text);
            return day(text, self.order).map(|it| json!(it.plus(is_included.into())));
        }
        // Three zeros could be a thousand.
        let whole = [".0", ".00", ",0", ",00"].iter().find_map(|it| text.strip_suffix(it));
        let number = whole.unwrap_or(text).parse::<u64>().ok();
        let flag = match word.as_str() {
            "true" | "yes" | "1" => Some(true),
            "false" | "no" | "0" => Some(false),
            _ => None,
        };
        let fits = |it: &Value| !it.is_null() && parse::<Terms>(json!({name: it})).is_ok();
        let readings = [
            json!(number),
            json!(flag),
            json!(text),
            json!(word),
            text.parse().unwrap_or_default(),
        ];
        Ok(readings.into_iter().find(fits).unwrap_or_else(|| text.into()))
    }
}

impl Iterator for SalesFile<'_> {
    type Item = (u64, Result<SaleRow>);

    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.rows.next()? {
            Ok(row) => (row.line as u64, self.read(&row.cells)),
            Err(LongRow { line }) => {
                let why = "It is longer than 1 MiB. Check its quotes.";
                (line as u64, Err(Error::field("row", why)))
            }
        })
    }
}

/// `Paid through` is `paid_through`. The name of a private field keeps its spelling.
fn column_name(header: &str) -> String {
    let header = plain_cell(header);
    match header.split_once('.') {
        Some((owner, field)) => format!("{}.{field}", owner.to_lowercase()),
        None => header.to_lowercase().replace(|it: char| it.is_whitespace() || it == '-', "_"),
    }
}

fn check_columns(columns: &[String]) -> Result<()> {
    let mut checks = Checks::default();
    for (index, name) in columns.iter().enumerate().filter(|it| !it.1.is_empty()) {
        let field = format!("column {name:.200}");
        if is_known(name) {
            checks.require(&field, !columns[..index].contains(name), "The header has it twice.");
        } else if let Some(meant) = intended_column(name, columns) {
            let why = format!(
                "Did you mean {meant}? If not, remove it, or name it ticket.NAME to keep it."
            );
            checks.require(&field, false, why);
        }
    }
    checks.finish()
}

fn is_known(column: &str) -> bool {
    SALE_COLUMNS.contains(&column)
        || Terms::NAMES.contains(&column)
        || matches!(column.split_once('.'), Some(("customer" | "ticket", _)))
}

/// The missing column that an unknown one resembles. To ignore `seat` or `expiration_date` would
/// sell the item's default instead.
fn intended_column(name: &str, columns: &[String]) -> Option<String> {
    let name = format!("{name:.200}");
    if let Some((owner, field)) = name.split_once('.')
        && let Some(owner) = closest(owner, &["customer", "ticket"])
    {
        return Some(format!("{owner}.{field}"));
    }
    let known = SALE_COLUMNS.iter().chain(Terms::NAMES).copied();
    let missing = Vec::from_iter(known.filter(|known| !columns.iter().any(|it| it == known)));
    let words = format!("_{}_", name.replace(|it: char| !it.is_alphanumeric(), "_"));
    let is_named = |known: &&str| {
        let others: &[&str] = match *known {
            "expiration" => &["_expir", "_end_date_", "_until_"],
            "seats" => &["_quantity_", "_qty_", "_licenses_"],
            _ => &[],
        };
        words.contains(&format!("_{known}_")) || others.iter().any(|it| words.contains(it))
    };
    closest(&name, &missing).or_else(|| missing.iter().copied().find(is_named)).map(str::to_owned)
}

fn closest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    similar::get_close_matches(word, known, 1, 0.7).pop()
}

/// Without the apostrophes that keep an exported cell from being run as a formula.
fn plain_cell(cell: &str) -> String {
    let parts = cell.trim().split_inclusive(';');
    parts
        .map(|part| {
            part.strip_prefix('\'').filter(|it| common::text::csv_field(it) == part).unwrap_or(part)
        })
        .collect()
}

/// The key with a dash for each separator that would need quotes in a command.
fn ticket_code(key: &str) -> Result<String, &'static str> {
    let key = input::to_plain(key);
    if key.to_uppercase().contains("E+") && key.replace(',', ".").parse::<f64>().is_ok() {
        return Err(
            "A spreadsheet has rounded this key. Export it again, with the column as text.",
        );
    }
    if key.contains(|it: char| it.is_control() || (it.is_alphanumeric() && !it.is_ascii())) {
        return Err("Use one line with ASCII letters, digits and separators.");
    }
    let parts = key.split(|it: char| !it.is_ascii_alphanumeric() && !"_.+/=".contains(it));
    let code = Vec::from_iter(parts.filter(|it| !it.is_empty())).join("-");
    Ok(code.trim_start_matches(|it: char| !it.is_ascii_alphanumeric()).into())
}

fn day(text: &str, order: Option<DateOrder>) -> Result<Day, &'static str> {
    if let Ok(time) = parse_date(text) {
        return Ok(Day::of(time));
    }
    let date = text.split([' ', 'T']).next().unwrap_or_default();
    let numbers = date.split(['/', '.', '-']).map(|it| it.parse::<u16>().unwrap_or(0));
    let [year, month, day] = match (&Vec::from_iter(numbers.take(4))[..], order) {
        (&[year @ 1970..=9999, month, day], _)
        | (&[day, month, year @ 1970..=9999], Some(DateOrder::DayFirst))
        | (&[month, day, year @ 1970..=9999], Some(DateOrder::MonthFirst))
        | (&[month, day @ 13..=31, year @ 1970..=9999], None) => [year, month, day],
        (&[day, month, year @ 1970..=9999], None)
            if day > 12 || day == month || date.contains('.') =>
        {
            [year, month, day]
        }
        (&[_, _, 1970..=9999], None) => {
            return Err("Either number could be the month. Set the date order: dmy or mdy.");
        }
        _ => return text.parse(),
    };
    format!("{year}-{month:02}-{day:02}").parse()
}

/// Whether a date is followed by a time other than the start of its day.
fn is_after_midnight(text: &str) -> bool {
    let time = text.split_once([' ', 'T']).unwrap_or_default().1.trim().to_lowercase();
    let time = time.strip_prefix("12").filter(|_| time.ends_with("am")).unwrap_or(&time);
    time.split(['+', '-']).next().is_some_and(|it| it.contains(|it| matches!(it, '1'..='9')))
}

/// The lines whose keys have under 64 bits, or differ from a neighbor in under 32.
pub(super) fn guessable_lines(lines_by_key: &BTreeMap<String, u64>) -> Vec<u64> {
    let keys = Vec::from_iter(lines_by_key.keys());
    let bits = |symbols: &[u8]| {
        let base = match symbols.iter().max() {
            None | Some(..=b'9') => 10.0,
            Some(..=b'F') => 16.0,
            Some(_) => 36.0,
        };
        symbols.len() as f64 * f64::log2(base)
    };
    let is_weak = |index: &usize| {
        let key = keys[*index];
        let is_near = |other: &&String| {
            let differing = key.bytes().zip(other.bytes()).filter(|it| it.0 != it.1).map(|it| it.0);
            other.len() == key.len() && bits(&Vec::from_iter(differing)) < 32.0
        };
        let mut neighbors =
            [index.wrapping_sub(1), index + 1].into_iter().filter_map(|it| keys.get(it));
        bits(key.as_bytes()) < 64.0 || neighbors.any(is_near)
    };
    let mut lines =
        Vec::from_iter((0..keys.len()).filter(is_weak).map(|it| lines_by_key[keys[it]]));
    lines.sort_unstable();
    lines
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::string::string_regex as regex;

    use super::*;

    #[test]
    fn a_date_is_read_only_if_it_has_one_meaning() {
        for text in [
            "2027-01-31 00:00:00",
            "2027/1/31",
            "31.01.2027",
            "1/31/2027",
            "31/1/2027",
            "31 Jan 2027",
        ] {
            assert_eq!(day(text, None), "2027-01-31".parse(), "{text}");
        }
        for text in ["3/4/2027", "31/1/27", "46418", "31.02.2027"] {
            assert!(day(text, None).is_err(), "{text}");
        }
        assert_eq!(day("3/4/2027", Some(DateOrder::DayFirst)), "2027-04-03".parse());
        assert_eq!(day("3/4/2027", Some(DateOrder::MonthFirst)), "2027-03-04".parse());
    }

    #[test]
    fn an_end_with_a_time_of_day_includes_that_day() {
        for (cell, end) in [
            ("2027-06-30 23:59:59", "2027-07-01"),
            ("30.06.2027 12:00", "2027-07-01"),
            ("6/30/2027 11:59 PM", "2027-07-01"),
            ("6/30/2027 12:00:00 AM", "2027-06-30"),
            ("2027-06-30 00:00:00.000", "2027-06-30"),
        ] {
            let text = format!("key,customer,item,expiration,activation\n1,a,b,{cell},{cell}");
            let row = SalesFile::new(&text, None).unwrap().next().unwrap().1.unwrap();
            assert_eq!(json!(row.terms), json!({"expiration": end, "activation": "2027-06-30"}));
        }
    }

    #[test]
    fn reading_ends_with_an_error_at_a_row_that_is_too_long() {
        for filling in [",", "ü", "\"\n\","] {
            let text = format!("key,customer,item\n1,a,b\n{}\n2,a,b", filling.repeat(2 << 20));
            let rows = SalesFile::new(&text, None).unwrap().map(|(line, row)| (line, row.is_ok()));
            assert_eq!(Vec::from_iter(rows), [(2, true), (3, false)], "{filling}");
        }
    }

    #[test]
    fn an_unknown_column_is_ignored_unless_it_resembles_a_missing_one() {
        let open = |columns: &str| {
            let text = format!("key,customer,item,{columns}\n1,a,b,2,3");
            let mut file = SalesFile::new(&text, None).map_err(|why| why.to_string())?;
            assert!(file.next().unwrap().1.unwrap().metadata.is_empty());
            Ok::<_, String>(file.ignored_columns())
        };
        for name in
            ["remarks", "notes", "comment", "country", "phone", "invoice.no", "customer_city"]
        {
            assert_eq!(open(&format!("{name},{name}")).unwrap(), [name, name]);
        }
        assert_eq!(open("seats,Old seats").unwrap(), ["old_seats"]);
        for (name, meant) in [
            ("seat", "seats"),
            ("quantity", "seats"),
            ("valid_until", "expiration"),
            ("Saets", "seats"),
            ("No. of seats", "seats"),
            ("paid_thru", "paid_through"),
            ("Expiration date", "expiration"),
            ("Expires", "expiration"),
            ("Customer ref", "customer_reference"),
            ("custmer.Region", "customer.Region"),
        ] {
            assert!(open(name).unwrap_err().contains(&format!("mean {meant}?")), "{name}");
        }
    }

    /// Near misses of valid cells, and arbitrary text.
    const CELL: &str = r#"[a-zA-Z0-9]{1,9}|[0-9]{1,21}([.,]0|E\+9)?|([0-9]{1,4}[-/. T:]){2,5}[0-9]{1,4}|none|yes|cancelled|a@b\.c|"\{""\w{0,3}"":[0-9"]{1,11}\}"|["',;|=\t\r\n]{0,4}|.{0,9}"#;
    const COLUMN: &str = r"user|status|starts_on|paid through|seats|expiration|prices|fields|places|hosting|text|ticket\..{0,3}|.?";

    proptest::proptest! {
        #[test]
        fn any_sales_file_gives_rows_or_errors_in_line_order(
            columns in vec(regex(COLUMN).unwrap(), 0..4),
            rows in vec(vec(regex(CELL).unwrap(), 0..8), 0..12),
            (delimiter, end) in ("[,;|\t]", "\r|\n|\r\n"),
            damage in vec((0..999_usize, 0..=255_u8), 0..2),
        ) {
            let header = ["key", "customer", "item"].map(String::from).into_iter().chain(columns);
            let lines = [header.collect()].into_iter().chain(rows).map(|it| it.join(&delimiter));
            let mut bytes = Vec::from_iter(lines).join(&end).into_bytes();
            damage.into_iter().for_each(|(at, byte)| bytes.insert(at % bytes.len(), byte));
            let text = sheet::decode(&bytes).map(|it| it.text).unwrap_or_default();
            let (mut keys, mut last) = (BTreeMap::new(), 1);
            for (line, row) in SalesFile::new(&text, None).into_iter().flatten() {
                assert!(line > std::mem::replace(&mut last, line));
                keys.extend(row.map(|it| (it.key, line)));
            }
            assert!(keys.keys().all(|key| key.bytes().all(|it| it.is_ascii_graphic())));
            assert!(guessable_lines(&keys).iter().all(|line| *line <= last));
        }
    }

    #[test]
    fn rows_have_the_line_numbers_of_an_editor() {
        for end in ["\n", "\r\n", "\r"] {
            let text =
                ["sep=;", "Key;Customer;Item", "1;a;b", "", ";;", "2;a;b", "3;a;b"].join(end);
            let text = sheet::decode(text.as_bytes()).unwrap().text;
            let lines = SalesFile::new(&text, None).unwrap().map(|it| it.0);
            assert_eq!(Vec::from_iter(lines), [3, 6, 7], "{end:?}");
        }
    }
}

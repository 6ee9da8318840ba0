//! Device ids as people type them and spreadsheets save them.

mod length;
pub(crate) mod notation;

use std::collections::BTreeSet;
use std::path::Path;

use common::failure::Failure;
use common::files;
use input::sheet::{self, Row, rows};
use license::device::DeviceId;

use self::length::Length;
pub use self::notation::{Dump, Notation, check_plausible};

const FILE_BYTES_MAX: u64 = 64 << 20;
const ROWS_MAX: usize = 1_000_000;
/// The header must be among this many rows.
const HEAD_ROWS: usize = 20;
const PROBLEMS_SHOWN: usize = 1_000;
/// Column names, as [`simplified`] spells them.
const ID_NAMES: [&str; 8] =
    ["id", "deviceid", "chipid", "uniqueid", "uid", "uuid", "eui64", "deveui"];
/// The names that databases also give to their own keys.
const KEY_NAMES: [&str; 2] = ["id", "deviceid"];
/// A shorter number may be a row number.
const CHIP_ID_DIGITS_MIN: usize = 8;
const MAC_DIGITS: usize = 12;
/// Spreadsheets replace the digits after these with zeros.
const SPREADSHEET_DIGITS: usize = 15;

/// The ids of a CSV file.
#[derive(Debug, Default)]
pub struct IdList {
    /// Each id once, in file order.
    pub ids: Vec<DeviceId>,
    /// The line of each id.
    pub lines: Vec<usize>,
    /// Rows that repeat an earlier id.
    pub repeated: usize,
    /// The column of the ids, from 1.
    pub column: usize,
    /// Its name, if the file has a header.
    pub header: Option<String>,
    pub(crate) repeated_lines: Vec<usize>,
}

/// How to read a list.
#[derive(Debug, Clone, Copy, Default)]
pub struct Reader<'a> {
    /// A header name or a number from 1.
    pub column: Option<&'a str>,
    /// How the ids are written.
    pub notation: Notation,
    /// Accepts ids that are implausible or differ in length.
    pub accept_unusual: bool,
}

/// Where the ids are.
struct Layout {
    column: usize,
    width: usize,
    header: Option<String>,
    rows_skipped: usize,
}

/// Parses an id. Refuses numbers such as `1.2E15`, which would read as another id.
pub fn parse(text: &str) -> Result<DeviceId, String> {
    Notation::default().parse(text)
}

impl Reader<'_> {
    /// Reads a CSV file or a plain list.
    ///
    /// # Errors
    /// The message names every invalid row.
    pub fn read(self, path: &Path) -> Result<IdList, Failure> {
        let bytes = files::read_raw("id list", path, FILE_BYTES_MAX)?;
        from_bytes(&bytes, self).map_err(|why| Failure::usage(format!("{}: {why}", path.display())))
    }
}

fn from_bytes(bytes: &[u8], reader: Reader<'_>) -> Result<IdList, String> {
    let mut text = sheet::decode(bytes).map_err(|error| error.to_string())?.text;
    let head: Vec<_> =
        text.lines().filter(|it| !it.is_empty() && !it.starts_with("# ")).take(HEAD_ROWS).collect();
    let spaced =
        head.iter().filter(|it| !it.contains(['|', ',', ';', '\t']) && notation::are_columns(it));
    if 2 * spaced.filter(|it| it.split_whitespace().any(is_id)).count() >= head.len() {
        let cells = |line: &str| {
            line.split_whitespace().collect::<Vec<_>>().join(if line.starts_with("# ") {
                " "
            } else {
                "\t"
            }) + "\n"
        };
        text = text.lines().map(cells).collect();
    }
    let split_rows = |delimiter: &u8| {
        rows(&text, *delimiter).flatten().take(HEAD_ROWS).filter(|row| row.cells.len() > 1).count()
    };
    let delimiter = b"|,;\t".iter().copied().max_by_key(split_rows).unwrap_or(b',');
    let start: Vec<_> = rows(&text, delimiter).flatten().take(2 * HEAD_ROWS).collect();
    let layout = Layout::find(&start[..start.len().min(HEAD_ROWS)], reader.column)?;
    if let (None, Some(header)) = (reader.column, layout.rows_skipped.checked_sub(1)) {
        check_guess(layout.column, &start[header], &start[header + 1..])?;
    }

    let mut list =
        IdList { column: layout.column + 1, header: layout.header.clone(), ..IdList::default() };
    let (mut seen, mut problems) = (BTreeSet::new(), Vec::new());
    let (mut lengths, mut unusual) = (Vec::new(), Vec::new());
    let (mut rounded, mut precision_kept) = (Vec::new(), false);
    for (index, row) in rows(&text, delimiter).skip(layout.rows_skipped).enumerate() {
        let row = row.map_err(|error| error.to_string())?;
        if index == ROWS_MAX {
            return Err(format!("it has more than {ROWS_MAX} rows; split it"));
        }
        let cell = text_at(&row, layout.column);
        if layout.header.as_deref() == Some(cell) {
            continue;
        }
        match digits_beyond_precision(cell) {
            Some(digits) if digits.bytes().all(|digit| digit == b'0') => rounded.push(row.line),
            Some(_) => precision_kept = true,
            None => {}
        }
        let id = match layout.id(&row, reader.notation) {
            Ok(id) => id,
            Err(why) => {
                problems.push((row.line, why));
                continue;
            }
        };
        match check_plausible(cell) {
            Ok(()) => lengths.push((row.line, Length::of(cell))),
            Err(why) => unusual.push((row.line, why)),
        }
        if seen.insert(id) {
            list.ids.push(id);
            list.lines.push(row.line);
        } else {
            list.repeated_lines.push(row.line);
        }
    }
    list.repeated = list.repeated_lines.len();
    if !reader.accept_unusual {
        unusual.extend(length::outliers(&lengths));
        let remedy = "if it is correct, give --accept-unusual-ids";
        problems.extend(unusual.into_iter().map(|(line, why)| (line, format!("{why}; {remedy}"))));
    }
    // One long number with its last digits intact shows that the column was not rounded.
    if !precision_kept {
        let why = "a spreadsheet may have rounded this id; if it is correct, put 0x before it";
        problems.extend(rounded.into_iter().map(|line| (line, why.to_owned())));
    }
    if !problems.is_empty() {
        problems.sort();
        problems.dedup_by_key(|(line, _)| *line);
        return Err(describe(&problems));
    }
    if list.ids.is_empty() { Err("it has no ids".into()) } else { Ok(list) }
}

/// Refuses a column that was chosen by its name, but may hold something other than the ids.
fn check_guess(column: usize, header: &Row, rows: &[Row]) -> Result<(), String> {
    let cells = |column| rows.iter().map(move |row| text_at(row, column));
    let is_mostly = |column, holds: &dyn Fn(&str) -> bool| {
        2 * cells(column).filter(|cell| holds(cell)).count() > rows.len()
    };
    // `trine device list --csv` writes this prefix, and row numbers lack it.
    if header.width() == 1 || is_mostly(column, &|cell| cell.starts_with("0x")) {
        return Ok(());
    }
    let name = text_at(header, column);
    if is_mostly(column, &|cell| cell.len() < CHIP_ID_DIGITS_MIN && cell.parse::<u32>().is_ok()) {
        return Err(format!("{name:?} may hold row numbers; name the ids' column with --column"));
    }
    let digits = |cell: &str| notation::groups(cell).concat().len();
    let longest = cells(column).map(digits).max().unwrap_or(0);
    let is_rival = |cell: &str| {
        digits(cell) >= (longest + 1).clamp(CHIP_ID_DIGITS_MIN, MAC_DIGITS) && is_id(cell)
    };
    let rival = (0..header.width()).find(|other| *other != column && is_mostly(*other, &is_rival));
    match rival.filter(|_| KEY_NAMES.contains(&&*simplified(name))) {
        Some(other) => Err(ambiguous(name, text_at(header, other))),
        None => Ok(()),
    }
}

fn ambiguous(one: &str, other: &str) -> String {
    format!("both {one:?} and {other:?} may hold ids; choose with --column")
}

/// In any notation.
fn is_id(cell: &str) -> bool {
    Notation { dump: Some(Dump::Bytes), zephyr: false }.parse(cell).is_ok()
        && check_plausible(cell).is_ok()
}

/// A message that lists problems with their line numbers.
pub(crate) fn describe(problems: &[(usize, String)]) -> String {
    let mut lines = vec![format!("nothing was counted; rows to correct: {}", problems.len())];
    let shown = problems.iter().take(PROBLEMS_SHOWN);
    lines.extend(shown.map(|(line, why)| format!("line {line}: {why}")));
    if problems.len() > PROBLEMS_SHOWN {
        lines.push(format!("and {} more", problems.len() - PROBLEMS_SHOWN));
    }
    lines.join("\n  ")
}

impl Layout {
    fn find(head: &[Row], wanted: Option<&str>) -> Result<Self, String> {
        let width = head.iter().map(Row::width).max().unwrap_or(0);
        let number = wanted.and_then(|wanted| wanted.parse::<usize>().ok()?.checked_sub(1));
        let name = wanted.filter(|_| number.is_none());
        let is_header = |row: &Row, column: usize| {
            let cell = simplified(text_at(row, column));
            number.is_none_or(|number| number == column)
                && name.map_or(ID_NAMES.contains(&&*cell), |name| cell == simplified(name))
        };
        for (index, row) in head.iter().enumerate() {
            let mut columns = (0..row.width()).filter(|column| is_header(row, *column));
            let Some(column) = columns.next() else { continue };
            if let Some(other) = columns.next() {
                return Err(ambiguous(text_at(row, column), text_at(row, other)));
            }
            if let Some(above) = head[..index].iter().find(|row| is_id(text_at(row, column))) {
                return Err(format!("line {} may be an id, but is above the header", above.line));
            }
            let header = Some(text_at(row, column).to_owned());
            return Ok(Self { column, width: row.cells.len(), header, rows_skipped: index + 1 });
        }
        match (name, number) {
            (Some(name), _) => Err(format!("no column is named {name:?}")),
            (_, None) if width > 1 => {
                Err("no column is named \"id\"; give its name or number with --column".into())
            }
            _ => Ok(Self { column: number.unwrap_or(0), width, header: None, rows_skipped: 0 }),
        }
    }

    fn id(&self, row: &Row, notation: Notation) -> Result<DeviceId, String> {
        if row.width() > self.width {
            return Err(format!("{} columns instead of {}", row.width(), self.width));
        }
        // An unclosed quote makes one cell of all later rows.
        let lines = row.cells.iter().flat_map(|cell| cell.lines().skip(1));
        let mut cells = lines.filter_map(|line| line.split([',', ';', '\t', '|']).nth(self.column));
        if cells.any(|cell| cell.len() == text_at(row, self.column).len() && is_id(cell)) {
            return Err("a quoted cell contains later rows; close its quote".into());
        }
        match text_at(row, self.column) {
            "" => Err("the id is missing".into()),
            cell if row.line == 1 && !is_id(cell) => notation
                .parse(cell)
                .map_err(|why| format!("{why}; if it is a header, give it as --column")),
            cell => notation.parse(cell),
        }
    }
}

/// A cell without the `'…` or `="…"` that marks text in a spreadsheet.
fn text_at(row: &Row, column: usize) -> &str {
    let cell = row.cells.get(column).map_or("", String::as_str);
    cell.strip_prefix("=\"").unwrap_or(cell).trim_matches(['"', '\''])
}

fn simplified(name: &str) -> String {
    name.to_lowercase().replace(|character: char| !character.is_alphanumeric(), "")
}

fn digits_beyond_precision(cell: &str) -> Option<&str> {
    let is_number = !cell.starts_with('0') && cell.bytes().all(|byte| byte.is_ascii_digit());
    cell.get(SPREADSHEET_DIGITS..).filter(|digits| is_number && !digits.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_text(text: &str, column: Option<&str>) -> Result<IdList, String> {
        from_bytes(text.as_bytes(), Reader { column, ..Reader::default() })
    }

    #[test]
    fn a_doubtful_column_must_be_named() {
        for text in [
            "ID,MAC\n1,A4CF12000001\n",
            "Lot 7\nuid;Serial\n1001;SN-X1\n1002;SN-X2\n",
            "Device ID,MAC\n1a,A4:CF:12:00:00:01\n",
            "id,chip\n123e4567-e89b-12d3-a456-426614174000,0041002f 31385103\n",
        ] {
            assert!(from_text(text, None).expect_err(text).contains("--column"), "{text}");
        }
        for text in [
            "id\n1\n2\n",
            "id,made,lot\n00124b0001a2b3c4,2026-11-03 10:15,20261103\n",
            "DevEUI,AppKey\n00124b0001a2b3c4,2b7e151628aed2a6abf7158809cf4f3c\n",
            "id,license\n0x0000000000000001,6000010:1000:10\n",
        ] {
            assert_eq!(from_text(text, None).expect(text).column, 1);
        }
        let list = from_text("ID,MAC\n1,A4CF12000001\n", Some("id")).unwrap();
        assert_eq!((list.column, list.header.as_deref()), (1, Some("ID")));
    }

    #[test]
    fn a_row_unlike_the_others_is_named() {
        for odd in [
            "2026-11-03",
            "00124b00",
            "FFFFFFFFFFFFFFFF",
            "00124b0001a2b3c",
            "00124b0001a2b3c45",
            "20261103101500",
            "2",
        ] {
            let text = format!("00124b0001a2b3c4\n{odd}\n00:12:4b:00:01:a2:b3:c5\n");
            let message = from_text(&text, None).expect_err(odd);
            assert!(message.contains("rows to correct: 1\n  line 2:"), "{message}");
            let reader = Reader { accept_unusual: true, ..Reader::default() };
            assert_eq!(from_bytes(text.as_bytes(), reader).unwrap().ids.len(), 3);
        }
        assert!(from_text("0xa4cf12000001\n0xa4cf12000002\n0xa4cf12\n", None).is_err());
    }

    #[test]
    fn dropped_leading_zeros_are_not_unusual() {
        for text in [
            "00124b0001a2b3c4\n124b0001a2b3c5\n00124b0001a2b3c6",
            "0xa1b2c3d4e5f60718\n0xb2c3d4e5f60718\n0x91b2c3d4e5f60718",
            "9\n10\n1000",
        ] {
            assert_eq!(from_text(text, None).expect(text).ids.len(), 3);
        }
    }

    #[test]
    fn every_layout_gives_the_same_ids() {
        for (text, column) in [
            ("a1\nb2", None),
            ("# lot 7\r0xA1\r\r00:b2\ra1\r", None),
            ("sep=;\nLot 7;\n;\nWeight;Device ID\n1,5;=\"00a1\"\n2,5;'b2\n", None),
            ("uid\tnote\na1\t\"two\nlines\"\nuid\tnote\nb2\n", None),
            ("id,MAC\n1,a1\n2,b2\n", Some("mac")),
            ("1,a1\n2,b2\n", Some("2")),
        ] {
            let ids = from_text(text, column).expect(text).ids;
            assert_eq!(ids, ["a1", "b2"].map(|id| parse(id).unwrap()), "{text}");
        }
    }

    #[test]
    fn a_column_is_found_by_its_name_in_windows_1252() {
        let saved = b"sep=;\r\nPr\xfcfer;Ger\xe4t\r\nM\xfcller;a1\xa0\r\n;\r\n";
        let list = from_bytes(saved, Reader { column: Some("Gerät"), ..Reader::default() });
        assert_eq!(list.unwrap().ids, [parse("a1").unwrap()]);
    }

    #[test]
    fn ambiguous_and_damaged_files_are_refused() {
        for (text, expected) in [
            ("id,uid\n1,a1\n", "--column"),
            ("1,a1\n", "--column"),
            ("id\n", "no ids"),
            ("a1\nid\nb2\n", "line 1 may be an id"),
            ("id\r\n\r\n\r\n#VALUE!\r\n", "line 4:"),
            ("id\n1,2E+15\n", "line 2: 2 columns"),
            ("id,note\na1,\"open\nb2,x\n", "line 2: a quoted cell"),
            ("a1\n1234567890123450\n", "line 2: a spreadsheet may have rounded"),
        ] {
            let message = from_text(text, None).expect_err(text);
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn spaces_can_separate_columns() {
        let ids = ["00124b0001a2b301", "00124b0001a2b302"].map(|id| parse(id).unwrap());
        let text = "# lot 7\n 9 00124b0001a2b301\n10  00:12:4b:00:01:a2:b3:02\n";
        assert!(from_text(text, None).unwrap_err().contains("--column"));
        assert_eq!(from_text(text, Some("2")).unwrap().ids, ids);
        assert_eq!(from_text(&format!("no uid\n{text}"), None).unwrap().ids, ids);
        assert!(parse("00124b0001a2b301 07").unwrap_err().contains("columns"));
        assert_eq!(parse("00 12 4b 00 01 a2 b3 01"), Ok(ids[0]));
    }

    #[test]
    fn spreadsheet_numbers_are_not_ids() {
        for number in ["1.2E+15", "1,2E+15", "1.2e15", "1E-05", "1234.0"] {
            assert!(parse(number).unwrap_err().contains("spreadsheet"), "{number}");
        }
        for id in ["12e15", "1234567e-1234567890", "0012.4500.0001"] {
            assert!(parse(id).is_ok(), "{id}");
        }
        assert_eq!(from_text("1234567890123450\n1234567890123451", None).unwrap().ids.len(), 2);
    }
}

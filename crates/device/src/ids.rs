//! Device ids as people type them and spreadsheets save them.

use std::collections::BTreeSet;
use std::path::Path;

use common::failure::Failure;
use common::files;
use license::device::DeviceId;

const FILE_BYTES_MAX: u64 = 64 << 20;
const ROWS_MAX: usize = 1_000_000;
/// The header must be among this many rows.
const HEAD_ROWS: usize = 20;
const PROBLEMS_SHOWN: usize = 1_000;
/// Column names, as [`simplified`] spells them.
const ID_NAMES: [&str; 8] =
    ["id", "deviceid", "chipid", "uniqueid", "uid", "uuid", "eui64", "deveui"];
/// Spreadsheets replace the digits after these with zeros.
const SPREADSHEET_DIGITS: usize = 15;

/// The ids of a CSV file.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct IdList {
    /// Each id once, in file order.
    pub ids: Vec<DeviceId>,
    /// The line of each id.
    pub lines: Vec<usize>,
    /// Rows that repeat an earlier id.
    pub repeated: usize,
}

struct Row {
    line: usize,
    cells: Vec<String>,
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
    let number = text.trim().replace(',', ".");
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((&number, ""));
    let is_formatted = mantissa.contains('.') || exponent.starts_with(['+', '-']);
    if is_formatted && exponent.len() <= 4 && number.parse::<f64>().is_ok() {
        return Err(format!(
            "\"{:.40}\" is a spreadsheet number; enter the original id in a text column",
            text.trim()
        ));
    }
    DeviceId::parse(text).map_err(|error| error.to_string())
}

/// Reads a CSV file or a plain list. `column` is a header name or a number from 1.
///
/// # Errors
/// The message names every invalid row.
pub fn read(path: &Path, column: Option<&str>) -> Result<IdList, Failure> {
    let text = files::read_text("id list", path, FILE_BYTES_MAX)?;
    from_text(&text, column).map_err(|why| Failure::usage(format!("{}: {why}", path.display())))
}

fn from_text(text: &str, column: Option<&str>) -> Result<IdList, String> {
    if text.contains('\0') {
        return Err("it is not a text file; save the sheet as CSV".into());
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n").replace(input::BOM, "");
    let split_rows = |delimiter: &u8| {
        rows(&text, *delimiter).take(HEAD_ROWS).filter(|row| row.cells.len() > 1).count()
    };
    let delimiter = b"|,;\t".iter().copied().max_by_key(split_rows).unwrap_or(b',');
    let head: Vec<_> = rows(&text, delimiter).take(HEAD_ROWS).collect();
    let layout = Layout::find(&head, column)?;

    let (mut list, mut seen, mut problems) = (IdList::default(), BTreeSet::new(), Vec::new());
    let (mut rounded, mut precision_kept) = (Vec::new(), false);
    for (index, row) in rows(&text, delimiter).skip(layout.rows_skipped).enumerate() {
        if index == ROWS_MAX {
            return Err(format!("it has more than {ROWS_MAX} rows; split it"));
        }
        let cell = row.cell(layout.column);
        if layout.header.as_deref() == Some(cell) {
            continue;
        }
        match digits_beyond_precision(cell) {
            Some(digits) if digits.bytes().all(|digit| digit == b'0') => rounded.push(row.line),
            Some(_) => precision_kept = true,
            None => {}
        }
        match layout.id(&row) {
            Ok(id) if seen.insert(id) => {
                list.ids.push(id);
                list.lines.push(row.line);
            }
            Ok(_) => list.repeated += 1,
            Err(why) => problems.push((row.line, why)),
        }
    }
    // One long number with its last digits intact shows that the column was not rounded.
    if !precision_kept {
        let why = "a spreadsheet may have rounded this id; if it is correct, put 0x before it";
        problems.extend(rounded.into_iter().map(|line| (line, why.to_owned())));
    }
    if !problems.is_empty() {
        problems.sort();
        return Err(describe(&problems));
    }
    if list.ids.is_empty() { Err("it has no ids".into()) } else { Ok(list) }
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
            let cell = simplified(row.cell(column));
            number.is_none_or(|number| number == column)
                && name.map_or(ID_NAMES.contains(&&*cell), |name| cell == simplified(name))
        };
        for (index, row) in head.iter().enumerate() {
            let mut columns = (0..row.width()).filter(|column| is_header(row, *column));
            let Some(column) = columns.next() else { continue };
            if let Some(other) = columns.next() {
                let (one, other) = (row.cell(column), row.cell(other));
                return Err(format!(
                    "both {one:?} and {other:?} may hold ids; choose with --column"
                ));
            }
            if let Some(above) = head[..index].iter().find(|row| parse(row.cell(column)).is_ok()) {
                return Err(format!("line {} may be an id, but is above the header", above.line));
            }
            let header = Some(row.cell(column).to_owned());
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

    fn id(&self, row: &Row) -> Result<DeviceId, String> {
        if row.width() > self.width {
            return Err(format!("{} columns instead of {}", row.width(), self.width));
        }
        // An unclosed quote makes one cell of all later rows.
        let lines = row.cells.iter().flat_map(|cell| cell.lines().skip(1));
        let mut cells = lines.filter_map(|line| line.split([',', ';', '\t', '|']).nth(self.column));
        if cells.any(|cell| cell.len() == row.cell(self.column).len() && parse(cell).is_ok()) {
            return Err("a quoted cell contains later rows; close its quote".into());
        }
        match row.cell(self.column) {
            "" => Err("the id is missing".into()),
            cell if row.line == 1 => {
                parse(cell).map_err(|why| format!("{why}; if it is a header, give it as --column"))
            }
            cell => parse(cell),
        }
    }
}

impl Row {
    /// Without the `'…` or `="…"` that marks text in a spreadsheet.
    fn cell(&self, column: usize) -> &str {
        let cell = self.cells.get(column).map_or("", String::as_str);
        cell.strip_prefix("=\"").unwrap_or(cell).trim_matches(['"', '\''])
    }

    /// Without trailing empty cells.
    fn width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1)
    }
}

/// The rows that are neither empty nor comments.
fn rows(text: &str, delimiter: u8) -> impl Iterator<Item = Row> {
    let mut reader = csv::ReaderBuilder::new();
    reader.delimiter(delimiter).has_headers(false).flexible(true);
    reader.from_reader(text.as_bytes()).into_records().filter_map(move |record| {
        let record = record.expect("flexible records of UTF-8 in memory always parse");
        let start = record.position().expect("the reader sets positions");
        // The position is before any empty lines.
        let empty = text.bytes().skip(start.byte() as usize).take_while(|byte| *byte == b'\n');
        let cells = record.iter().map(|cell| cell.trim().to_owned()).collect();
        let row = Row { line: start.line() as usize + empty.count(), cells };
        let is_comment = ["# ", "sep="].iter().any(|mark| row.cell(0).starts_with(mark));
        (row.width() > usize::from(is_comment)).then_some(row)
    })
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
    fn spreadsheet_numbers_are_not_ids() {
        for number in ["1.2E+15", "1,2E+15", "1.2e15", "1E-05", "1234.0"] {
            assert!(parse(number).unwrap_err().contains("spreadsheet"), "{number}");
        }
        let ids = "12e15\n1234567e-12345678\n0012.4500.0001\n1234567890123450\n1234567890123451";
        assert_eq!(from_text(ids, None).unwrap().ids.len(), 5);
    }
}

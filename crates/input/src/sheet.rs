//! CSV files as spreadsheets save them. Each importer finds its own header and delimiter.

use std::io::Read as _;

use crate::text::{BOM, Text, to_text};

const ROW_BYTES_MAX: u64 = 1 << 20;

/// A binary file, such as a workbook.
#[derive(Debug, thiserror::Error)]
#[error("it is not a text file; save the sheet as CSV")]
pub struct NotText;

/// A row of more than 1 MiB.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is longer than 1 MiB; check its quotes")]
pub struct LongRow {
    /// Its first line, from 1.
    pub line: usize,
}

/// A row of a CSV file.
#[derive(Debug, PartialEq, Eq)]
pub struct Row {
    /// Its first line, from 1.
    pub line: usize,
    /// Its cells, trimmed.
    pub cells: Vec<String>,
}

impl Row {
    /// The number of cells, without trailing empty ones.
    pub fn width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1)
    }
}

/// The text of a file, with LF line endings and without byte order marks.
pub fn decode(bytes: &[u8]) -> Result<Text, NotText> {
    let read = to_text(bytes);
    if read.text.contains('\0') {
        return Err(NotText);
    }
    // Concatenated files have marks in the middle.
    Ok(Text { text: read.text.replace("\r\n", "\n").replace('\r', "\n").replace(BOM, ""), ..read })
}

/// The rows of a text from [`decode`], without empty rows, comments and Excel's `sep=` line.
/// An error is the last item.
pub fn rows(text: &str, delimiter: u8) -> impl Iterator<Item = Result<Row, LongRow>> {
    let mut builder = csv::ReaderBuilder::new();
    builder.delimiter(delimiter).has_headers(false).flexible(true);
    let mut reader = builder.from_reader(text.as_bytes().take(ROW_BYTES_MAX));
    let mut record = csv::StringRecord::new();
    std::iter::from_fn(move || {
        while reader.get_ref().limit() > 0 {
            // The position is before any empty lines.
            let start = reader.position();
            let empty = text.as_bytes()[start.byte() as usize..].iter();
            let line = start.line() as usize + empty.take_while(|byte| **byte == b'\n').count();
            reader.get_mut().set_limit(ROW_BYTES_MAX);
            let read = reader.read_record(&mut record);
            if reader.get_ref().limit() == 0 {
                return Some(Err(LongRow { line }));
            }
            if !read.expect("flexible records of UTF-8 in memory always parse") {
                break;
            }
            let row = Row { line, cells: record.iter().map(|it| it.trim().to_owned()).collect() };
            let first = row.cells.first().map_or("", String::as_str);
            let is_comment = first.starts_with("# ") || first.starts_with("sep=");
            if row.width() > usize::from(is_comment) {
                return Some(Ok(row));
            }
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8], delimiter: u8) -> Vec<(usize, String)> {
        let text = decode(bytes).unwrap().text;
        let rows = rows(&text, delimiter).map(Result::unwrap);
        rows.map(|row| (row.line, row.cells.join("/"))).collect()
    }

    #[test]
    fn every_format_of_excel_gives_the_same_rows() {
        let expected = [(2, "name/seats"), (3, "Müller; \"AG\"/2"), (6, "José\nPeña/3")];
        let expected = expected.map(|(line, cells)| (line, cells.to_owned()));
        for (delimiter, end) in [(';', "\r\n"), ('\t', "\r\n"), (',', "\r"), ('|', "\n")] {
            let text =
                "sep=_\nname_seats\n\"Müller; \"\"AG\"\"\"_ 2\n\n_\n\"José\nPeña\"_3\n_\n_\n\n";
            let text = text.replace('_', &delimiter.to_string()).replace('\n', end);
            let marked = format!("{BOM}{text}");
            let ansi = encoding_rs::WINDOWS_1252.encode(&text).0.into_owned();
            let unicode: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for saved in [ansi, unicode, marked.into_bytes(), text.into_bytes()] {
                assert_eq!(read(&saved, delimiter as u8), expected, "{saved:?}");
            }
        }
    }

    #[test]
    fn a_file_with_only_a_byte_order_mark_has_no_rows() {
        for saved in [BOM.as_bytes(), b"\xff\xfe"] {
            assert!(read(saved, b',').is_empty());
        }
    }

    #[test]
    fn a_workbook_is_refused() {
        assert!(decode(b"PK\x03\x04\x14\0\x06\0\x08\0\xa4\x9b").is_err());
    }

    #[test]
    fn reading_ends_with_an_error_at_a_row_that_is_too_long() {
        for filling in [",", "ü", "\"\n\","] {
            let text = format!("a,b\n{}\nc,d", filling.repeat(2 << 20));
            let lines = rows(&text, b',').map(|row| row.map(|it| it.line));
            assert_eq!(Vec::from_iter(lines), [Ok(1), Err(LongRow { line: 2 })], "{filling}");
        }
    }
}

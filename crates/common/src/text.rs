//! Text that users type, on its way in and out.

use license::product::{InvalidName, ProductName};

/// Parses a product name in any case. Licenses and the ledger hold it in lower case.
pub fn parse_product(text: &str) -> Result<ProductName, InvalidName> {
    ProductName::parse(&text.to_ascii_lowercase())
        .map_err(|error| InvalidName::new(error.kind, text, error.rule))
}

/// A product argument, spelled as the cluster lists it.
pub fn product_name(text: &str) -> Result<String, InvalidName> {
    parse_product(text).map(|name| name.to_string())
}

/// A name without the invisible characters that pasting adds. A joiner stays within scripts such as
/// Persian, where it is part of the spelling.
pub fn without_invisible(name: &str) -> std::borrow::Cow<'_, str> {
    if name.is_ascii() {
        return name.into();
    }
    let shown: Vec<char> = name.chars().filter(|it| !license::product::is_invisible(*it)).collect();
    let is_joiner = |it: char| matches!(it, '\u{200c}' | '\u{200d}');
    let joins = |at: usize| shown.get(at).is_some_and(|it| *it > '\u{52f}' && !is_joiner(*it));
    let kept = (0..shown.len())
        .filter(|at| !is_joiner(shown[*at]) || (joins(at.wrapping_sub(1)) && joins(at + 1)));
    kept.map(|at| shown[at]).collect()
}

/// Escapes invisible characters that reorder or break a line, as in `\u{202e}`.
/// Joiners stay: Persian, Indic scripts and emoji need them.
pub fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\u{61c}'
            | '\u{200b}'
            | '\u{200e}'
            | '\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2066}'..='\u{2069}'
            | '\u{feff}' => shown.extend(character.escape_unicode()),
            _ => shown.push(character),
        }
    }
    shown
}

/// Makes a CSV field safe to open in a spreadsheet: an apostrophe goes before a formula.
pub fn csv_field(text: &str) -> String {
    let defuse = |cell: &str| {
        let start = cell.trim_start_matches(|c: char| c.is_whitespace() || c == '"');
        let is_formula = start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
        if is_formula { format!("'{cell}") } else { cell.to_owned() }
    };
    // In many locales a spreadsheet starts a new cell after a semicolon.
    visible(text).split_inclusive(';').map(defuse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_become_text() {
        for formula in ["=1+1", "+1", "-1", "@SUM(A1)", " =1"] {
            assert_eq!(csv_field(formula), format!("'{formula}"));
        }
        assert_eq!(csv_field("a;=1+1"), "a;'=1+1");
    }

    #[test]
    fn ordinary_names_are_unchanged() {
        for name in ["", "ci@build-7", "cn=press;o=works", "שלום", "می\u{200c}روم"] {
            assert_eq!(csv_field(name), name);
            assert_eq!(without_invisible(&format!("\u{200d}{name}\u{200b}\u{200c}\u{ad}")), name);
        }
    }
}

//! Text that was copied from a mail, a chat or a word processor.

/// The letters and digits of a code that has `length` of them, in upper case.
///
/// A label or a sentence around the code is left out. Other input gives another length, for the
/// caller to refuse.
pub fn to_code(pasted: &str, length: usize) -> String {
    let text = to_plain(pasted).to_ascii_uppercase();
    let symbols = |text: &str| String::from_iter(text.chars().filter(char::is_ascii_alphanumeric));
    let words = text.rsplit(|it: char| it.is_whitespace() || matches!(it, ':' | '='));
    let word = words.filter(|it| it.contains('-')).map(symbols).find(|it| it.len() == length);
    word.or_else(|| text.rsplit(':').map(symbols).find(|it| !it.is_empty())).unwrap_or_default()
}

/// Removes invisible characters, and turns each dash into `-`.
pub fn to_plain(text: &str) -> String {
    let plain = |character| match character {
        '\u{ad}'
        | '\u{200b}'..='\u{200f}'
        | '\u{202a}'..='\u{202e}'
        | '\u{2060}'..='\u{2069}'
        | '\u{feff}' => None,
        '\u{2010}'..='\u{2015}' | '\u{2212}' => Some('-'),
        // The full-width forms of ASCII.
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(character) - 0xfee0),
        _ => Some(character),
    };
    text.chars().filter_map(plain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_found_however_it_was_pasted() {
        for pasted in [
            "wdjbmjht",
            "Code: WDJB-MJHT",
            "Code:\u{a0}“wdjb mjht”\r\n",
            "Code：ＷＤＪＢ－ＭＪＨＴ",
            "\u{feff}WDJB \u{2014} MJ\u{200b}HT",
            "Enter the one-time code WDJB\u{2013}MJHT. Sent at 10:30",
            "CODE='WDJB-MJHT'",
        ] {
            assert_eq!(to_code(pasted, 8), "WDJBMJHT", "{pasted}");
        }
        assert_eq!(to_code("Code: WDJB-MJHTX", 8), "WDJBMJHTX");
    }
}

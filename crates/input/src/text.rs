//! Text as editors, shells and mail programs save it.

use std::borrow::Cow;

/// The byte order mark.
pub const BOM: &str = "\u{feff}";

/// Converts UTF-16 to UTF-8 and removes a byte order mark. Other input is unchanged, so
/// the result may be invalid UTF-8.
pub fn to_utf8(bytes: &[u8]) -> Cow<'_, [u8]> {
    let converted = match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => return Cow::Borrowed(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Without a mark, two ASCII characters show the byte order.
        [1..=127, 0, 1..=127, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=127, 0, 1..=127, ..] => utf16(bytes, u16::from_be_bytes),
        _ => None,
    };
    converted.map_or(Cow::Borrowed(bytes), |text| Cow::Owned(text.into_bytes()))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, []) = bytes.as_chunks() else { return None };
    char::decode_utf16(pairs.iter().copied().map(unit)).map(Result::ok).collect()
}

/// Prepares a PEM file for a strict parser: UTF-8 and LF, without byte order marks,
/// indentation or blank lines.
///
/// Mail quoting (`>`) is removed only if every block is quoted. A reply with a new
/// certificate may quote the old one, which must not become trusted with it.
pub fn to_pem(bytes: &[u8]) -> String {
    // Concatenated files have marks in the middle, and may lack a newline between them.
    // They may also mix encodings. PEM is ASCII, so UTF-16 differs only by its zero bytes.
    let text = String::from_utf8_lossy(bytes)
        .replace(['\0', char::REPLACEMENT_CHARACTER], "")
        .replace(BOM, "")
        .replace("----------BEGIN ", "-----\n-----BEGIN ");
    let lines = || text.split(['\r', '\n']).map(str::trim);
    let is_quoted = !lines().any(|line| line.starts_with("-----BEGIN "));
    lines()
        .map(|line| if is_quoted { line.trim_start_matches(is_quoting) } else { line })
        .filter(|line| !line.is_empty())
        .flat_map(|line| [line, "\n"])
        .collect()
}

/// Whether mail programs add this character when they quote or wrap text.
pub(crate) fn is_quoting(character: char) -> bool {
    character == '>' || character.is_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "-----BEGIN A-----\nAAAA\n-----END A-----\n";

    fn prefixed(prefix: &str) -> String {
        BLOCK.lines().flat_map(|line| [prefix, line, "\n"]).collect()
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "name = \"Büro 🔑\"\r\n";
        for saved in [text.to_owned(), format!("{BOM}{text}")] {
            assert_eq!(to_utf8(saved.as_bytes()), text.as_bytes());
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = saved.encode_utf16().flat_map(order).collect();
                assert_eq!(to_utf8(&bytes), text.as_bytes());
            }
        }
    }

    #[test]
    fn invalid_utf16_is_unchanged() {
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfe\0\xd8"] {
            assert_eq!(to_utf8(bytes), bytes);
        }
    }

    #[test]
    fn no_block_of_concatenated_files_is_lost() {
        let marked = format!("{BOM}{}", BLOCK.trim());
        for saved in [marked, prefixed("  "), prefixed("> > "), BLOCK.replace('\n', " \r\r\n")] {
            assert_eq!(to_pem(saved.repeat(2).as_bytes()), BLOCK.repeat(2), "{saved:?}");
        }
    }

    #[test]
    fn blocks_in_different_encodings_are_all_read() {
        let wide: Vec<u8> =
            format!("{BOM}{BLOCK}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for parts in [[&wide, BLOCK.as_bytes()], [BLOCK.as_bytes(), &wide]] {
            assert_eq!(to_pem(&parts.concat()), BLOCK.repeat(2));
        }
    }

    #[test]
    fn commented_and_superseded_blocks_stay_disabled() {
        for saved in [prefixed("# "), prefixed("> ") + BLOCK] {
            assert_eq!(to_pem(saved.as_bytes()), saved);
        }
    }
}

//! The text form of Trine's binary files: base64 between `-----BEGIN TRINE …-----` and
//! `-----END TRINE …-----`.
//!
//! The label is for people. The binary header inside decides what kind of file it is.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

use crate::pasted::to_plain;
use crate::text::{is_quoting, to_utf8};

const BEGIN: &str = "-----BEGIN TRINE";
const END: &str = "-----END TRINE";
/// Bytes in a line of 64 characters.
const LINE_BYTES: usize = 48;

/// Why the text form of a file cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ArmorError {
    /// A block lacks its first or last line.
    #[error("the text is incomplete; copy it again with its {BEGIN} and {END} lines")]
    Incomplete,
    /// A block is not base64.
    #[error("the text between {BEGIN} and {END} is damaged; copy it again")]
    Damaged,
    /// There are blocks with different contents.
    #[error("the text contains several different Trine files; save each in a file of its own")]
    Several,
}

/// The binary form of a Trine file that is in either form.
///
/// The text form may be UTF-16, rewrapped, quoted or surrounded by other text, and may have
/// long dashes, invisible characters or no padding. Input in
/// neither form is returned unchanged, for the caller's decoder to refuse.
///
/// # Errors
/// The input is in the text form, but damaged or ambiguous.
pub fn to_binary(file: &[u8]) -> Result<Cow<'_, [u8]>, ArmorError> {
    // The high byte of the format version tells a header from a mail that begins "TRINE".
    if matches!(file, [b'T', b'R', b'I', b'N', b'E', _, _, 0, ..]) {
        return Ok(Cow::Borrowed(file));
    }
    let text = compact(&String::from_utf8_lossy(&to_utf8(file)));
    let end = compact(END);
    let mut found = None;
    for block in text.split(&compact(BEGIN)).skip(1) {
        let (block, _) = block.split_once(&end).ok_or(ArmorError::Incomplete)?;
        // In an empty block, the dashes of the two lines have become one.
        let empty = || block.bytes().all(|it| it.is_ascii_uppercase()).then_some((block, ""));
        let (_label, body) = block.split_once('-').or_else(empty).ok_or(ArmorError::Damaged)?;
        let bytes = STANDARD_NO_PAD.decode(body.replace('-', "").trim_end_matches('='));
        let bytes = bytes.map_err(|_| ArmorError::Damaged)?;
        if found.is_some_and(|earlier| earlier != bytes) {
            return Err(ArmorError::Several);
        }
        found = Some(bytes);
    }
    match found {
        Some(bytes) => Ok(Cow::Owned(bytes)),
        None if text.contains(&end) => Err(ArmorError::Incomplete),
        None => Ok(Cow::Borrowed(file)),
    }
}

/// Without spaces and quoting. A run of dashes becomes one, because word processors join them.
///
/// The text form is ASCII, so its code page does not matter. A run of bytes that were not UTF-8
/// counts as dashes, and a single one as a space.
fn compact(text: &str) -> String {
    let text = text.replace("\u{fffd}\u{fffd}", "-").replace('\u{fffd}', " ");
    let (mut text, mut last) = (to_plain(&text), ' ');
    text.retain(|it| !is_quoting(it) && (std::mem::replace(&mut last, it), it) != ('-', '-'));
    text
}

/// The text form of a binary Trine file.
pub fn to_armor(binary: &[u8]) -> String {
    let label = match binary.strip_prefix(b"TRINE").and_then(<[u8]>::first) {
        Some(b'P' | b'M') => "LICENSE",
        Some(b'Q') => "LICENSE REQUEST",
        Some(b'R') => "VENDOR ROOT",
        Some(b'T') => "CLOCK RESET",
        Some(b'E') => "ENROLLMENT REQUEST",
        Some(b'U') => "REPORT",
        _ => "FILE",
    };
    let body: String = binary.chunks(LINE_BYTES).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("{BEGIN} {label}-----\n{body}{END} {label}-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binary() -> Vec<u8> {
        b"TRINEP\x01\0".iter().copied().chain(0..=254).collect()
    }

    #[test]
    fn the_text_form_is_stable() {
        assert_eq!(
            to_armor(b"TRINER\x01\0"),
            "-----BEGIN TRINE VENDOR ROOT-----\nVFJJTkVSAQA=\n-----END TRINE VENDOR ROOT-----\n"
        );
        assert!(to_binary(to_armor(b"").as_bytes()).unwrap().is_empty());
    }

    #[test]
    fn the_text_form_survives_mail() {
        let text = to_armor(&binary());
        for mailed in [
            text.replace('\n', "\r\n> > "),
            text.replace('\n', " "),
            text.replace(' ', "\u{a0}"),
            text.replace("--", "\u{2014}"),
            text.replace('-', "\u{2013}"),
            text.replace('A', "A\u{200b}").replace('\n', "\u{ad}\n"),
            text.replace('=', ""),
            format!("TRINE license below\n\n{text}\n-----Original Message-----\n{text}"),
        ] {
            assert_eq!(to_binary(mailed.as_bytes()).unwrap(), binary(), "{mailed}");
        }
        assert!(text.contains('='));
        for mailed in [
            text.replace('-', "\u{2013}"),
            text.replace("--", "\u{2014}"),
            text.replace(' ', "\u{a0}").replace('\n', "\n\u{a0}\u{a0}"),
        ] {
            let saved = encoding_rs::WINDOWS_1252.encode(&mailed).0;
            assert_eq!(to_binary(&saved).unwrap(), binary(), "{mailed}");
        }
    }

    #[test]
    fn a_binary_file_is_never_searched_for_text() {
        let file = [binary(), to_armor(b"TRINER\x01\0").into_bytes()].concat();
        assert_eq!(to_binary(&file).unwrap(), file);
    }

    #[test]
    fn damaged_or_ambiguous_text_is_refused() {
        let text = to_armor(&binary());
        for (wrong, error) in [
            (&text[..100], ArmorError::Incomplete),
            (&text[100..], ArmorError::Incomplete),
            (&text.replace("VFJJ", "V?JJ"), ArmorError::Damaged),
            (&text.replacen("-----\n", "\n", 1), ArmorError::Damaged),
            (&(to_armor(b"TRINER\x01\0") + &text), ArmorError::Several),
        ] {
            assert_eq!(to_binary(wrong.as_bytes()), Err(error));
        }
    }
}

//! Text as editors, shells and mail programs save it.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8, UTF_16LE};

/// The byte order mark.
pub const BOM: &str = "\u{feff}";

/// A decoded file.
#[cfg(feature = "import")]
#[derive(Debug)]
pub struct Text {
    /// Its characters.
    pub text: String,
    /// The name of its code page, if it is not Unicode. Tell the user, because it is a guess.
    pub guessed: Option<&'static str>,
    /// Set if another code page is as likely. Do not store names from such a text.
    pub ambiguity: Option<Ambiguity>,
}

/// The first word that two likely code pages read differently.
#[cfg(feature = "import")]
#[derive(Debug, thiserror::Error)]
#[error("{:?} in {} could also be {:?} in {}", .0[0].0, .0[0].1, .0[1].0, .0[1].1)]
pub struct Ambiguity([(String, &'static str); 2]);

/// Decodes a spreadsheet or an options file: Unicode, or else the most likely code page.
#[cfg(feature = "import")]
pub fn to_text(bytes: &[u8]) -> Text {
    use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};

    let bytes = to_utf8(bytes);
    // The detector would say the same, but is slow on a large file.
    if let Ok(text) = str::from_utf8(&bytes) {
        return Text { text: text.to_owned(), guessed: None, ambiguity: None };
    }
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(&bytes, true);
    // Names are too little evidence for either guess alone. With a Western domain as its hint, the
    // detector reads `Dvořák` as `Dvoøák`. Without one, it reads `Hélène` as `Hélčne`.
    let [(text, name), (other, other_name)] = [Some(&b"de"[..]), None].map(|domain| {
        let encoding = detector.guess(domain, Utf8Detection::Deny);
        (encoding.decode_without_bom_handling(&bytes).0, encoding.name())
    });
    let is_gap = |character: char| character.is_ascii() && !character.is_ascii_alphanumeric();
    let shown = |word: &str| word.chars().take(40).collect();
    let differing = text.split(is_gap).zip(other.split(is_gap)).find(|(one, other)| one != other);
    let ambiguity =
        differing.map(|(one, other)| Ambiguity([(shown(one), name), (shown(other), other_name)]));
    Text { text: text.into_owned(), guessed: Some(name), ambiguity }
}

/// Removes a byte order mark, and converts to UTF-8 if the mark is that of UTF-16. Other input is
/// unchanged, so the result may be invalid UTF-8.
///
/// The C library calls this, and any decoder of `encoding_rs` would link the tables of all code
/// pages into it.
pub fn to_utf8(bytes: &[u8]) -> Cow<'_, [u8]> {
    let (encoding, mark) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    if encoding == UTF_8 {
        return Cow::Borrowed(&bytes[mark..]);
    }
    let (pairs, []) = bytes[mark..].as_chunks::<2>() else { return Cow::Borrowed(bytes) };
    let unit = if encoding == UTF_16LE { u16::from_le_bytes } else { u16::from_be_bytes };
    let text = String::from_utf16(&Vec::from_iter(pairs.iter().copied().map(unit)));
    text.map_or(Cow::Borrowed(bytes), |text| Cow::Owned(text.into_bytes()))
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
        let marked = format!("{BOM}{text}");
        let wide = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect();
        for saved in
            [wide(u16::to_le_bytes), wide(u16::to_be_bytes), Vec::from(&*marked), text.into()]
        {
            assert_eq!(to_utf8(&saved), text.as_bytes());
        }
    }

    #[test]
    #[cfg(feature = "import")]
    fn one_name_is_enough_to_find_the_code_page() {
        for (code_page, names) in [
            ("windows-1252", "Müller|José|Hélène|Anaïs|Søren|Þór|Miloš|£5|100 €|CAD® Pro|µ-CAD"),
            ("windows-1251", "Иванов|ООО Ромашка"),
            ("windows-1253", "Παπαδόπουλος"),
            ("Shift_JIS", "山田太郎|株式会社サンプル"),
            ("GBK", "北京科技有限公司"),
            ("EUC-KR", "삼성전자"),
        ] {
            let encoding = Encoding::for_label(code_page.as_bytes()).unwrap();
            for name in names.split('|') {
                let text = format!("key;customer;item\r\nA1;{name};cad\r\n");
                let read = to_text(&encoding.encode(&text).0);
                assert_eq!(read.text, text, "{:?}", read.guessed);
                assert!(read.guessed.is_some());
                assert_eq!(to_text(text.as_bytes()).guessed, None);
            }
        }
    }

    #[test]
    #[cfg(feature = "import")]
    fn names_are_read_correctly_or_reported_as_ambiguous() {
        let read = |code_page: &str, names: &str| {
            let text = format!("key;customer;item\r\nA1;{names};cad\r\n");
            let encoding = Encoding::for_label(code_page.as_bytes()).unwrap();
            let read = to_text(&encoding.encode(&text).0);
            assert!(read.text == text || read.ambiguity.is_some(), "{read:?}");
            read.ambiguity.map(|it| it.to_string())
        };
        assert_eq!(
            read("windows-1250", "Jiří Dvořák").as_deref(),
            Some(r#""Jiøí" in windows-1252 could also be "Jiří" in windows-1250"#)
        );
        for (code_page, names) in [
            ("windows-1250", "Paweł Wiśniewski, Łódź"),
            ("windows-1254", "Ayşe Yılmaz, İstanbul"),
            ("windows-1257", "Jānis Bērziņš, Rīga"),
        ] {
            assert!(read(code_page, names).is_some(), "{names}");
        }
        for names in ["Müller GmbH", "José Peña", "Søren Kjær", "François Léger"] {
            assert_eq!(read("windows-1252", names), None);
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

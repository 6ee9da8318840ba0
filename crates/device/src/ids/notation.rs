//! One id as text: its byte order, and text that is probably not an id.

use license::device::DeviceId;

const WORD_DIGITS: usize = 8;

/// How written ids relate to the bytes that firmware passes to the verifier. By default they
/// are those bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Notation {
    /// The ids are dumps of the chip's memory.
    pub dump: Option<Dump>,
    /// Firmware uses Zephyr's `hwinfo`, which reverses the bytes on nRF and STM32.
    pub zephyr: bool,
}

/// How a dump shows memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dump {
    /// Bytes in address order.
    Bytes,
    /// Little-endian 32-bit words in address order.
    Words,
}

impl Notation {
    /// Parses an id. Refuses text that would read as another id, such as `1.2E15`.
    pub fn parse(self, text: &str) -> Result<DeviceId, String> {
        let (text, groups) = (text.trim(), groups(text));
        let refuse = |why: &str| Err(format!("\"{text:.60}\" {why}"));
        if is_formatted_number(text) {
            return refuse("is a spreadsheet number; enter the original id in a text column");
        }
        if are_columns(text) {
            return refuse("looks like several columns; give only the id");
        }
        let id = DeviceId::parse(text).map_err(|error| error.to_string())?;
        if groups.len() > 2 && text.matches(':').count() == 1 && text.contains(": ") {
            return refuse("begins with an address; give only the id");
        }
        if self.dump.is_none() && are_words(&groups) {
            return refuse(
                "looks like a debugger's 32-bit words; give --id-dump words, or --id-dump bytes if the bytes are in address order",
            );
        }
        let is_words = self.dump == Some(Dump::Words);
        if !is_words && !self.zephyr {
            return Ok(id);
        }
        if is_words && groups.iter().any(|group| group.len() % WORD_DIGITS != 0) {
            return refuse("is not a list of 32-bit words; write each with 8 digits");
        }
        let digits = groups.concat().len();
        if self.zephyr && ![16, 24].contains(&digits) {
            return refuse("must have 16 digits (nRF) or 24 (STM32) for --id-order zephyr");
        }
        let mut converted = id;
        let bytes = &mut converted.0[16_usize.saturating_sub(digits / 2)..];
        if is_words {
            bytes.chunks_mut(4).for_each(<[u8]>::reverse);
        }
        if self.zephyr {
            bytes.reverse();
        }
        Ok(converted)
    }
}

/// Refuses a valid id that no device is likely to have.
pub fn check_plausible(text: &str) -> Result<(), String> {
    let groups = groups(text);
    let digits = groups.concat();
    let digits = digits.trim_start_matches('0');
    let why = if digits.len() >= WORD_DIGITS && digits.bytes().all(|digit| digit == b'f') {
        "is blank, which usually means that reading the id failed"
    } else if is_date(&groups) {
        "looks like a date"
    } else {
        return Ok(());
    };
    Err(format!("\"{:.60}\" {why}", text.trim()))
}

/// The groups of digits, in lower case and without `0x`.
pub(crate) fn groups(text: &str) -> Vec<String> {
    let text = text.trim().to_ascii_lowercase();
    let groups = text.trim_start_matches("urn:uuid:").split(|it: char| !it.is_alphanumeric());
    let groups = groups.map(|group| group.strip_prefix("0x").unwrap_or(group));
    groups.filter(|group| !group.is_empty()).map(str::to_owned).collect()
}

fn is_formatted_number(text: &str) -> bool {
    let number = text.replace(',', ".");
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((&number, ""));
    let is_formatted = mantissa.contains('.') || exponent.starts_with(['+', '-']);
    is_formatted && exponent.len() <= 4 && number.parse::<f64>().is_ok()
}

/// Whether spaces separate a whole id from something else, such as a row number.
pub(super) fn are_columns(text: &str) -> bool {
    let lengths = text.split_whitespace().map(|part| groups(part).concat().len());
    let (shortest, longest) = (lengths.clone().min().unwrap_or(0), lengths.max().unwrap_or(0));
    let is_uuid = groups(text).iter().map(String::len).eq([8, 4, 4, 4, 12]);
    // The first half of a long id may have lost a few leading zeros.
    longest > WORD_DIGITS && shortest + 4 <= longest && !is_uuid
}

/// Some words may have lost their leading zeros.
fn are_words(groups: &[String]) -> bool {
    let whole = groups.iter().filter(|group| group.len() == WORD_DIGITS).count();
    groups.len() > 1 && 2 * whole >= groups.len() && groups.iter().all(|it| it.len() <= WORD_DIGITS)
}

/// A time may follow the date.
fn is_date(groups: &[String]) -> bool {
    let [first, second, third, ..] = groups else { return false };
    let is_year = |text: &str| text.len() == 4 && matches!(text.parse::<u16>(), Ok(1970..2100));
    let is_day = |text: &str| text.len() <= 2 && matches!(text.parse::<u8>(), Ok(1..=31));
    is_day(second) && (is_year(first) && is_day(third) || is_day(first) && is_year(third))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORDS: &str = "0041002f 31385103 32373438";

    fn parse(text: &str, dump: Option<Dump>, zephyr: bool) -> Result<String, String> {
        Notation { dump, zephyr }.parse(text).map(|id| id.to_string())
    }

    #[test]
    fn words_need_an_explicit_notation() {
        for text in [WORDS, "0x0041002F 0x31385103", "0041002f-31385103", "31385103 41002f"] {
            assert!(parse(text, None, false).unwrap_err().contains("--id-dump"), "{text}");
        }
        for text in ["00124b00", "00 12 4b 00", "123e4567-e89b-12d3-a456-426614174000"] {
            assert!(parse(text, None, false).is_ok(), "{text}");
        }
    }

    #[test]
    fn dumps_are_converted() {
        let (bytes, words) = (Some(Dump::Bytes), Some(Dump::Words));
        for (text, dump, zephyr, expected) in [
            (WORDS, bytes, false, "0041002f3138510332373438"),
            (WORDS, words, false, "2f0041000351383138343732"),
            (WORDS, words, true, "32373438313851030041002f"),
            ("2f0041000351383138343732", bytes, true, "32373438313851030041002f"),
            ("00000000 88776655", words, true, "8877665500000000"),
        ] {
            assert_eq!(parse(text, dump, zephyr).unwrap(), expected);
        }
        for (text, dump, zephyr, expected) in [
            ("41002f 31385103", words, false, "8 digits"),
            ("41002f3138510332373438", bytes, true, "24 (STM32)"),
            ("0x1fff7a10: 0041002f 31385103 32373438", words, false, "address"),
            ("0x1FFF7A10 : 2F 00 41 00", None, false, "address"),
        ] {
            assert!(parse(text, dump, zephyr).unwrap_err().contains(expected), "{text}");
        }
    }

    #[test]
    fn dates_and_failed_reads_are_implausible() {
        for text in ["2026-11-03", "3.11.2026", "2026-11-03 10:15", "FF:FF:FF:FF:FF:FF"] {
            assert!(check_plausible(text).is_err(), "{text}");
        }
        for text in ["ff", "20261103", "20:11:03:10:15:00", "2026.1103.0001", "fffffffe"] {
            assert_eq!(check_plausible(text), Ok(()), "{text}");
        }
    }
}

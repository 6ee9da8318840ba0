//! Turns what a system reports into a trait's value.

/// Longest value, in bytes; identifiers are far shorter.
const VALUE_MAX: usize = 256;

/// What manufacturers write instead of a serial number.
const PLACEHOLDERS: [&str; 9] = [
    "none",
    "unknown",
    "uninitialized",
    "not specified",
    "not applicable",
    "default string",
    "system serial number",
    "to be filled by o.e.m.",
    "0123456789",
];

/// The normalized identifier, unless it is blank or a placeholder.
pub(crate) fn identifier(text: &str) -> Option<Vec<u8>> {
    let text = text.trim().to_lowercase();
    let digits = || text.chars().filter(char::is_ascii_alphanumeric);
    let repeats = |same: char| digits().all(|digit| digit == same);
    let is_blank = repeats('0') || repeats('f') || repeats('x');
    let is_placeholder = PLACEHOLDERS.contains(&text.as_str());
    (!is_blank && !is_placeholder && text.len() <= VALUE_MAX).then(|| text.into_bytes())
}

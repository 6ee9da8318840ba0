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

/// Values that look like identifiers, but that many devices share: serial numbers of USB
/// enclosures, SMBIOS system ids in the table's byte order, and placeholders of boards. They identify
/// nothing new, but containers of earlier releases may be sealed to them.
pub(crate) const SHARED: [&str; 15] = [
    "n/a",
    "base board serial number",
    "type2 - board serial number",
    "c3d9b8674f4b94f6",
    "0123456789ab",
    "0123456789abcde",
    "0123456789abcdef",
    "123456789abc",
    "123456789012",
    "1234567890",
    "000000000001",
    "152d00539000",
    "00020003000400050006000700080009",
    "03000200040005000006000700080009",
    "785634123412785690abcddeefaabbcc",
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

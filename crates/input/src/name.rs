//! Names of credentials, which certificates and the ledger hold in ASCII.

use percent_encoding::{percent_decode_str, percent_encode_byte};

/// Percent-encodes what a login name may have beyond a URI's characters: letters and marks outside
/// ASCII, `\`, and a space in an attribute such as `user=`. Invisible characters stay, to be refused.
pub fn escape_name(name: &str) -> String {
    let escape = |(at, it): (usize, char)| {
        let text = &name[at..at + it.len_utf8()];
        let is_letter =
            !it.is_ascii() && (it.is_alphanumeric() || ('\u{300}'..'\u{34f}').contains(&it));
        let is_inner_space = it == ' ' && name[..at].contains('=') && at + 1 < name.len();
        let is_escaped = is_letter || is_inner_space || it == '\\';
        if is_escaped { text.bytes().map(percent_encode_byte).collect() } else { text.to_owned() }
    };
    name.char_indices().map(escape).collect()
}

/// Undoes [`escape_name`].
pub fn unescape_name(name: &str) -> std::borrow::Cow<'_, str> {
    percent_decode_str(name).decode_utf8_lossy()
}

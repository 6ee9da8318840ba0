//! The versions that a rule applies to: `3`, `3.1`, `2..3.1`, `..2` and `3..`.

use license::product::Version;

use crate::reader::quoted;

const LOWEST: Version = Version { major: 0, minor: 0 };
const HIGHEST: Version = Version { major: u32::MAX, minor: u32::MAX };

/// An inclusive range. A major version stands for all of its minor versions.
pub(crate) fn parse(text: &str) -> Result<(Version, Version), String> {
    let (low, high) = text.split_once("..").unwrap_or((text, text));
    let end = |text: &str, open: Version| match text.trim() {
        "" => Some(open),
        text if text.contains('.') => Version::parse(text).ok(),
        text => Some(Version { major: text.parse().ok()?, minor: open.minor }),
    };
    let range = end(low, LOWEST).zip(end(high, HIGHEST));
    range.filter(|(low, high)| low <= high && !text.trim().is_empty()).ok_or_else(|| {
        format!(r#"{} is not a version; write "3", "3.1", "2..3.1", "..2" or "3..""#, quoted(text))
    })
}

/// The form that [`parse`] reads.
pub(crate) fn show((low, high): (Version, Version)) -> String {
    let end = |version: Version, open: Version| match version {
        _ if version == open => String::new(),
        _ if version.minor == open.minor => version.major.to_string(),
        _ => version.to_string(),
    };
    match (end(low, LOWEST), end(high, HIGHEST)) {
        _ if low == high => low.to_string(),
        (low, high) if low == high => low,
        (low, high) => format!("{low}..{high}"),
    }
}

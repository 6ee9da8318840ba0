//! Identifiers of vendors, products, licenses, clusters and nodes, with versions and dates.
//!
//! Input is validated when it is parsed, so a value of one of these types is always valid.

use std::fmt;
use std::sync::Arc;

use jiff::Timestamp;
use jiff::tz::Offset;
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::account::AccountName;

/// An invalid name or number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{kind} {value:?} is not valid: {rule}")]
pub struct InvalidName {
    /// The kind of value that was parsed, for example `product name`.
    pub kind: &'static str,
    /// The input, truncated to 80 characters.
    pub value: String,
    /// The rule that it breaks, phrased as advice.
    pub rule: &'static str,
}

impl InvalidName {
    /// Creates an error, and truncates `value` to 80 characters.
    pub fn new(kind: &'static str, value: &str, rule: &'static str) -> Self {
        Self { kind, value: value.chars().take(80).collect(), rule }
    }
}

/// Deserializes a name with `parse`. It avoids a temporary `String`, because log entries contain
/// many names.
///
/// # Errors
/// When there is no text, or text that `parse` refuses.
pub fn read_name<'de, D: Deserializer<'de>, T>(
    deserializer: D,
    parse: fn(&str) -> Result<T, InvalidName>,
) -> Result<T, D::Error> {
    struct Name<T>(fn(&str) -> Result<T, InvalidName>);

    impl<T> Visitor<'_> for Name<T> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a name")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
            self.0(text).map_err(E::custom)
        }
    }

    deserializer.deserialize_str(Name(parse))
}

/// The name applications ask for, such as `cad-pro`.
///
/// 1 to 64 characters of `a-z`, `0-9`, `.`, `_` and `-`, beginning with a
/// letter or digit. Cloning is cheap: copies share one allocation.
///
/// The ledger also uses this type for the pool of a product in an account: `ACCOUNT/PRODUCT`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct ProductName(Arc<str>);

impl ProductName {
    /// Longest name, in bytes.
    pub const LENGTH_MAX: usize = 64;

    /// Parses a product name.
    pub fn parse(name: &str) -> Result<Self, InvalidName> {
        let first_is_plain =
            name.bytes().next().is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        let all_plain = name.bytes().all(|b| {
            b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'_' | b'-')
        });
        if first_is_plain && all_plain && name.len() <= Self::LENGTH_MAX {
            return Ok(Self(name.into()));
        }
        Err(InvalidName::new(
            "product name",
            name,
            "use 1 to 64 of a-z, 0-9, '.', '_' and '-', beginning with a letter or digit",
        ))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[doc(hidden)]
impl ProductName {
    /// Parses the name of a pool: `PRODUCT` or `ACCOUNT/PRODUCT`.
    pub fn parse_pool(name: &str) -> Result<Self, InvalidName> {
        let Some((account, product)) = name.split_once('/') else { return Self::parse(name) };
        Ok(Self::parse(product)?.in_account(Some(AccountName::parse(account)?.as_str())))
    }

    /// The pool of the same product in `account`, which must be a valid account name.
    #[must_use]
    pub fn in_account(&self, account: Option<&str>) -> Self {
        match (self.split(), account) {
            ((own, _), _) if own == account => self.clone(),
            ((_, product), Some(account)) => Self([account, product].join("/").into()),
            ((_, product), None) => Self(product.into()),
        }
    }

    /// The account of a pool.
    pub fn account(&self) -> Option<&str> {
        self.split().0
    }

    /// The product of a pool, as applications name it.
    #[must_use]
    pub fn bare(&self) -> Self {
        self.in_account(None)
    }

    pub(crate) fn split(&self) -> (Option<&str>, &str) {
        self.0.split_once('/').map_or((None, self.as_str()), |(account, it)| (Some(account), it))
    }

    /// Deserializes a name that must not have an account.
    pub(crate) fn read_bare<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        read_name(from, Self::parse)
    }
}

impl fmt::Display for ProductName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for ProductName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        read_name(deserializer, Self::parse_pool)
    }
}

/// The vendor's number, certified by the vendor root.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FirmCode(pub u32);

/// The product's number within its firm code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProductCode(pub u32);

/// The last part of a license id. It distinguishes the licenses of one product. TMR stands for
/// triple modular redundancy: the three shares of a license have this id in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TmrId(pub u32);

/// The activation id that the three containers of one cluster have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ActId(pub u32);

/// The cluster's epoch. It starts at 0 and increases with every restore from a backup. Heartbeats,
/// signatures of Raft terms and proofs of possession are valid only in their own epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(pub u64);

/// The revision number of a license. It increases with every update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LicenseSerial(pub u64);

/// A highest or requested product version, `major.minor`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// Major part.
    pub major: u32,
    /// Minor part.
    pub minor: u32,
}

impl Version {
    /// Parses `3`, or `3.1`.
    pub fn parse(text: &str) -> Result<Self, InvalidName> {
        let wrong =
            || InvalidName::new("version", text, "write it as MAJOR or MAJOR.MINOR, such as 3.1");
        let (major, minor) = text.split_once('.').unwrap_or((text, "0"));
        Ok(Self {
            major: major.parse().map_err(|_| wrong())?,
            minor: minor.parse().map_err(|_| wrong())?,
        })
    }

    /// Parses the version of a program, such as `2`, `v2.1.4` or `2.1-rc1`, in up to 256 bytes.
    /// Only `MAJOR.MINOR` counts.
    pub fn of_program(text: &str) -> Result<Self, InvalidName> {
        let bare = text.trim().trim_start_matches(['v', 'V']);
        let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
        let (major, rest) = bare.split_at(digits(bare));
        let numbers = match rest.strip_prefix('.') {
            Some(minor) => &bare[..major.len() + 1 + digits(minor)],
            None if !major.is_empty() && rest.starts_with(['-', '+']) => major,
            None => bare,
        };
        Self::parse(numbers).ok().filter(|_| text.len() <= 256).ok_or_else(|| {
            InvalidName::new("version", text, "begin it with MAJOR or MAJOR.MINOR, as in 3.1.4")
        })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// The id of a license, constant across its revisions: firm code, product code and TMR id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LicenseId {
    /// The vendor.
    pub firm: FirmCode,
    /// The product.
    pub product: ProductCode,
    /// The number of the license within the product.
    pub tmr: TmrId,
}

impl LicenseId {
    /// Parses `FIRM:PRODUCT:TMR`, the form [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Result<Self, InvalidName> {
        let wrong = || {
            InvalidName::new(
                "license id",
                text,
                "write it as FIRM:PRODUCT:TMR, such as 6000010:201:1",
            )
        };
        let mut parts = text.split(':').map(|part| part.parse::<u32>());
        match (parts.next(), parts.next(), parts.next(), parts.next()) {
            (Some(Ok(firm)), Some(Ok(product)), Some(Ok(tmr)), None) => {
                Ok(Self { firm: FirmCode(firm), product: ProductCode(product), tmr: TmrId(tmr) })
            }
            _ => Err(wrong()),
        }
    }
}

impl fmt::Display for LicenseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.firm.0, self.product.0, self.tmr.0)
    }
}

/// Wall-clock time: milliseconds since 1970-01-01T00:00:00Z.
///
/// It is used for dates, such as those of licenses and reports. Lease deadlines use cluster time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WallTime(pub i64);

impl WallTime {
    /// Adds `millis`, saturating.
    pub fn plus_millis(self, millis: i64) -> Self {
        Self(self.0.saturating_add(millis))
    }
}

/// Formats the time as in `2023-11-14 22:13:20 UTC`.
impl fmt::Display for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // jiff ends with the year 9999, and a signed license can hold any number. The calendar
        // repeats every 400 years, so jiff converts only the position in that cycle.
        const CYCLE_MILLIS: i64 = 146_097 * 86_400_000;
        let in_cycle = Timestamp::from_millisecond(self.0.rem_euclid(CYCLE_MILLIS));
        let time = Offset::UTC.to_datetime(in_cycle.map_err(|_| fmt::Error)?);
        let year = i64::from(time.year()) + 400 * self.0.div_euclid(CYCLE_MILLIS);
        let (month, day) = (time.month(), time.day());
        let (hour, minute, second) = (time.hour(), time.minute(), time.second());
        write!(f, "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
    }
}

/// The id of a cluster: 128 random bits chosen when it was formed. A node-locked installation
/// derives its id from its key instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

impl ClusterId {
    /// Parses the 32 hexadecimal digits that [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Result<Self, InvalidName> {
        let invalid = |_| InvalidName::new("cluster id", text, "write its 32 hexadecimal digits");
        hex::FromHex::from_hex(text).map(Self).map_err(invalid)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// The id of a node in a cluster. It is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node-{}", self.0)
    }
}

/// Whether a character is invisible and not needed to spell any word. The zero-width joiner and
/// non-joiner are left out, because Persian and Indic scripts need them. The ledger uses this list,
/// so it must not change.
#[doc(hidden)]
pub fn is_invisible(character: char) -> bool {
    matches!(
        u32::from(character),
        0xad | 0x34f | 0x61c | 0x115f | 0x1160 | 0x180e | 0x200b | 0x200e | 0x200f | 0x2028..=0x202e | 0x2060..=0x206f | 0x3164 | 0xfe00..=0xfe0f | 0xfeff | 0xffa0 | 0xe0000..=0xe007f
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_major_and_minor_of_a_programs_version_count() {
        let read = |text| Version::of_program(text).map(|version| version.to_string());
        for text in ["2.1", "2.1.4", "v2.1.4", "2.1.4.1234", "2.1.4-rc1", "2.1.4+b.7", "2.1rc1"] {
            assert_eq!(read(text), Ok("2.1".to_owned()), "{text}");
        }
        assert_eq!([read("2"), read("V2-rc.1")], [Ok("2.0".to_owned()), Ok("2.0".to_owned())]);
        let long = format!("2.1.{}", "4".repeat(253));
        for wrong in ["", "v", "two", "2,1", "2.x", ".1", "-2", "4294967296.1", &long] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
        assert!(Version::parse("2.1.4").is_err(), "a license's version limit has no patch number");
    }

    #[test]
    fn a_wall_time_is_displayed_as_a_utc_date() {
        let read = |seconds: i64| WallTime(seconds * 1_000).to_string();
        assert_eq!(read(0), "1970-01-01 00:00:00 UTC");
        assert_eq!(read(1_700_000_000), "2023-11-14 22:13:20 UTC");
        assert_eq!(read(951_827_696), "2000-02-29 12:34:56 UTC");
        assert_eq!(read(-1), "1969-12-31 23:59:59 UTC");
        assert_eq!(read(253_402_300_799), "9999-12-31 23:59:59 UTC");
        assert_eq!(read(253_402_300_800), "10000-01-01 00:00:00 UTC");
        assert_eq!(WallTime(i64::MAX).to_string(), "292278994-08-17 07:12:55 UTC");
        assert_eq!(WallTime(i64::MIN).to_string(), "-292275055-05-16 16:47:04 UTC");
    }

    #[test]
    fn a_cluster_id_round_trips_and_malformed_text_is_refused() {
        let id = ClusterId(*b"a golden cluster");
        assert_eq!(ClusterId::parse(&id.to_string()), Ok(id));
        for wrong in ["", "7", "+6120676f6c64656e20636c7573746572", &id.to_string()[1..]] {
            assert!(ClusterId::parse(wrong).is_err(), "{wrong:?}");
        }
    }
}

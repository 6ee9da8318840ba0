//! The version of a node's build, and the highest feature level that the build supports.

use std::fmt;
use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use crate::product::InvalidName;

/// A feature level: it limits what may be written to the log, even if the binaries support more.
///
/// Levels start at 1. A cluster runs at one level. A build supports all levels up to its highest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Level(NonZeroU16);

impl Level {
    /// The level of the first build, which every build knows.
    pub const LOWEST: Self = Self(NonZeroU16::MIN);

    /// Level 2.
    pub const TWO: Self = Self(NonZeroU16::MIN.saturating_add(1));

    /// Level 3.
    pub const THREE: Self = Self(NonZeroU16::MIN.saturating_add(2));

    /// Level 4.
    pub const FOUR: Self = Self(NonZeroU16::MIN.saturating_add(3));

    /// Level 5.
    pub const FIVE: Self = Self(NonZeroU16::MIN.saturating_add(4));

    /// Level 6.
    pub const SIX: Self = Self(NonZeroU16::MIN.saturating_add(5));

    /// Level 7.
    pub const SEVEN: Self = Self(NonZeroU16::MIN.saturating_add(6));

    /// A value above every real level. It selects all the rules that this build knows.
    pub(crate) const ANY: Self = Self(NonZeroU16::MAX);

    /// Returns level `number`, or `None` for 0.
    pub const fn new(number: u16) -> Option<Self> {
        match NonZeroU16::new(number) {
            Some(number) => Some(Self(number)),
            None => None,
        }
    }

    /// Returns the level's number, which is at least 1.
    pub const fn number(self) -> u16 {
        self.0.get()
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::LOWEST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The semantic version of a build. It is only displayed; no decision depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BuildVersion {
    /// The major version: 1 in `1.2.3`.
    pub major: u16,
    /// The minor version: 2 in `1.2.3`.
    pub minor: u16,
    /// The patch version: 3 in `1.2.3`.
    pub patch: u16,
}

impl BuildVersion {
    /// Parses `1.2.3`. A suffix that starts with `-` or `+`, as in `1.2.3-rc.1`, is ignored.
    ///
    /// # Errors
    /// When the text is not of that form.
    pub fn parse(text: &str) -> Result<Self, InvalidName> {
        let invalid = || InvalidName::new("build version", text, "write it as 1.2.3");
        let numbers = text.split(['-', '+']).next().unwrap_or_default();
        let numbers: Vec<u16> = numbers
            .split('.')
            .map(|number| number.parse().map_err(|_| invalid()))
            .collect::<Result<_, _>>()?;
        match numbers[..] {
            [major, minor, patch] => Ok(Self { major, minor, patch }),
            _ => Err(invalid()),
        }
    }
}

impl fmt::Display for BuildVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// A build, as reported in a node's heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// Its version.
    pub version: BuildVersion,
    /// The highest feature level it knows.
    pub highest: Level,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_version_round_trips_and_malformed_text_is_refused() {
        let version = BuildVersion { major: 1, minor: 20, patch: 3 };
        assert_eq!(BuildVersion::parse(&version.to_string()), Ok(version));
        assert_eq!(BuildVersion::parse("1.20.3-rc.1+dirty"), Ok(version));
        for wrong in ["", "1.2", "1.2.3.4", "1.2.x", "1.2.70000", "-1.2.3"] {
            assert!(BuildVersion::parse(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn level_0_cannot_be_created_or_decoded() {
        assert_eq!(Level::new(0), None);
        assert_eq!(Level::new(1), Some(Level::LOWEST));
        assert!(postcard::from_bytes::<Level>(&[0]).is_err());
    }
}

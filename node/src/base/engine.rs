//! The choice of storage engine.

use std::fmt;
use std::str::FromStr;

/// Which engine keeps a node's data. The default is the best that the build has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum EngineKind {
    /// Pure Rust, in every build.
    #[cfg_attr(not(feature = "rocksdb"), default)]
    Embedded,
    /// RocksDB, in builds with the feature `rocksdb`.
    #[cfg_attr(feature = "rocksdb", default)]
    RocksDb,
}

impl EngineKind {
    /// Its name, in the configuration, on disk and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Embedded => "embedded",
            Self::RocksDb => "rocksdb",
        }
    }

    /// Whether this build has it.
    pub fn is_built(self) -> bool {
        match self {
            Self::Embedded => true,
            Self::RocksDb => cfg!(feature = "rocksdb"),
        }
    }
}

impl fmt::Display for EngineKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for EngineKind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "embedded" => Ok(Self::Embedded),
            "rocksdb" => Ok(Self::RocksDb),
            _ => Err(format!("unknown engine {name:?}: it is \"embedded\" or \"rocksdb\"")),
        }
    }
}

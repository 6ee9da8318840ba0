//! The version and highest feature level of this binary.

use std::sync::LazyLock;

use ledger::level::HIGHEST;
use license::build::{Build, BuildVersion};

/// This build, as heartbeats show it.
pub fn ours() -> Build {
    static VERSION: LazyLock<BuildVersion> = LazyLock::new(|| {
        BuildVersion::parse(env!("CARGO_PKG_VERSION")).expect("cargo's versions have three numbers")
    });
    Build { version: *VERSION, highest: HIGHEST }
}

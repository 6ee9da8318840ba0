//! What a site lets its server exchange with vendors' portals.

use std::fmt;
use std::str::FromStr;

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

/// The table `[sync]` of a node's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SyncSettings {
    /// Whether the server contacts the portals at which tickets were activated.
    pub enabled: bool,
    /// The reports that a sync sends, whether the server or an operator starts it.
    pub send_reports: Vec<ReportKind>,
}

impl Default for SyncSettings {
    fn default() -> Self {
        Self { enabled: true, send_reports: vec![ReportKind::Billed] }
    }
}

impl SyncSettings {
    /// Whether the site has changed nothing.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Which signed reports a portal gets. None of them names a user or a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReportKind {
    /// Usage and production reports of the licenses that the vendor bills by use.
    Billed,
    /// The totals of seats and units of every license.
    Usage,
    /// The counts of licensed devices of every license.
    Production,
    /// No report.
    None,
}

impl FromStr for ReportKind {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self, Error> {
        Self::deserialize(StrDeserializer::new(name))
    }
}

impl fmt::Display for ReportKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

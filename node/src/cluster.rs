//! Cluster lifecycle: bootstrap, restore, node replacement, feature levels and
//! diagnostics.

pub mod bootstrap;
pub(crate) mod diagnostics;
pub(crate) mod history_backfill;
pub(crate) mod join_probe;
pub(crate) mod level_guard;
pub(crate) mod replace;
pub mod version;

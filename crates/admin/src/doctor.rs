//! Cluster diagnosis: [`gather`] queries the servers, and [`diagnose`] turns their
//! replies into findings.

pub mod before_restore;
pub mod diagnose;
pub mod finding;
pub mod gather;
pub mod lost_share;
pub mod observations;
pub mod other_cluster;
pub mod settling;
#[doc(hidden)]
pub mod single_server;
pub mod stale_groups;

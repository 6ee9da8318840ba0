//! Cluster diagnosis: [`gather`] queries the servers, and [`diagnose`] turns their
//! replies into findings.

pub mod backups;
pub mod before_restore;
mod clones;
mod connection_limits;
pub mod credentials;
pub mod diagnose;
pub mod direct;
pub mod finding;
pub mod gather;
pub mod lost_share;
pub mod may_stop;
pub mod observations;
pub mod other_cluster;
mod outdated_rules;
pub mod queries;
pub mod quorum;
pub mod settling;
mod silent;
pub mod single_server;
mod stale_groups;
pub mod syncing;
pub(crate) mod tokens;
mod units;
mod virtual_ip;

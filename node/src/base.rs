//! Types that every subsystem uses: configuration, the injected clock and random
//! source, metrics, the certificates in use, and Raft's type definitions.

pub(crate) mod activity;
pub(crate) mod build;
pub mod certificates;
pub mod clock;
pub mod config;
pub(crate) mod engine;
pub mod entropy;
pub(crate) mod expiring_map;
pub(crate) mod notify;
pub mod outcome;
pub(crate) mod raft_types;
pub mod renewals;
pub mod telemetry;
pub(crate) mod throttle;

//! `trine node`, `trine balancer`, `trine serve`, and the process setup that all servers share.
//!
//! This crate is internal to Trine. Its API may change in any release.

#![forbid(unsafe_code)]
#![expect(missing_docs, reason = "an internal crate")]

#[cfg(unix)]
pub mod balancer;
pub mod local;
pub mod node;
pub mod open_files;
pub mod process;
pub mod serve;
mod syncing;
pub mod version;

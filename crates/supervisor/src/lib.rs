//! The process supervisor of `trine run`: starts a job, tracks its descendants and ends it.
//!
//! This crate is internal to Trine. Its API may change in any release.

#![forbid(unsafe_code)]
#![expect(missing_docs, reason = "an internal crate")]

pub mod input;
pub mod job;
pub mod observer;
mod protocol;
pub mod signals;
mod supervisor;
mod tree;

pub use self::protocol::Report;
pub use self::supervisor::internal_main;
pub use self::tree::reap;

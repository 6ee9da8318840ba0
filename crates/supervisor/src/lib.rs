//! The process supervisor of `trine run`: starts a job, tracks its descendants and ends it.
//!
//! This crate is internal to Trine. Its API may change in any release.

#![expect(missing_docs, reason = "an internal crate")]

#[cfg(unix)]
mod linux;
mod program;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use self::linux::*;
pub use self::program::{Report, Status};
#[cfg(windows)]
pub use self::windows::*;

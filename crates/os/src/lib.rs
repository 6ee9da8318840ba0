//! What differs between operating systems, behind one interface.
//!
//! `unix` and `windows` have the same items. The Unix side documents what they do, and the Windows
//! side how it differs. This crate is internal to Trine. Its API may change in any release.

#![cfg_attr(windows, allow(missing_docs, reason = "the Unix side documents each item"))]

#[cfg(feature = "programs")]
pub mod log;
pub mod marker;
pub mod ranges;
#[cfg(unix)]
mod unix;
#[cfg(feature = "programs")]
pub mod watchdog;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use unix::*;
#[cfg(windows)]
pub use windows::*;

/// The terminal was closed, or the process should reload.
pub const SIGHUP: i32 = 1;
/// Ctrl-C.
pub const SIGINT: i32 = 2;
/// The terminal's quit key.
pub const SIGQUIT: i32 = 3;
/// A request to terminate.
pub const SIGTERM: i32 = 15;

/// Whether a file system keeps an entry of this name at its root. A mount point that has only
/// such entries counts as empty.
pub fn is_file_system_entry(name: &str) -> bool {
    ["lost+found", ".snapshot", ".snapshots", ".zfs", "System Volume Information", "$RECYCLE.BIN"]
        .contains(&name)
}

/// A standard directory of the user's.
#[derive(Debug, Clone, Copy)]
pub enum UserDir {
    /// For settings.
    Config,
    /// For data that the user would back up.
    Data,
    /// For other data that outlives the process.
    State,
}

/// What this process uses.
#[derive(Debug, Clone, Copy)]
pub struct Usage {
    /// Processor time so far.
    pub cpu: std::time::Duration,
    /// Resident memory.
    pub memory_bytes: u64,
    /// The number of open files.
    pub files_open: usize,
    /// The limit of open files, if there is one.
    pub files_max: Option<u64>,
}

/// The proxy of the system's settings, in the syntax of Windows.
#[derive(Debug, Clone)]
pub struct SystemProxy {
    /// `HOST:PORT`, or a list such as `http=HOST:PORT;https=HOST:PORT`.
    pub servers: String,
    /// Host patterns with `*`, and `<local>`, separated by semicolons.
    pub exceptions: String,
}

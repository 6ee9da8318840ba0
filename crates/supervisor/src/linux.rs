//! Linux: a second process is the subreaper of the job, and controls it with signals.

pub mod desktop;
pub mod input;
pub mod job;
mod leftovers;
mod memory;
pub mod observer;
pub mod orphan;
mod protocol;
mod relay;
mod session;
pub mod signals;
mod spawn;
mod supervisor;
pub mod systemd;
mod tree;
mod witness;

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

pub use self::memory::into_memory;
pub use self::supervisor::internal_main;
pub use self::tree::reap;

/// How a job is asked to end, for messages.
pub const TERMINATION: &str = "SIGTERM";

impl crate::Status {
    pub fn of(wait_status: i32) -> Self {
        let status = ExitStatus::from_raw(wait_status);
        status.signal().map_or(Self::Code(status.code().unwrap_or(1)), Self::Signal)
    }
}

//! Linux, and for the client libraries macOS.

pub mod dirs;
pub mod fork;
pub mod fs;
#[cfg(feature = "programs")]
pub mod process;
#[cfg(feature = "programs")]
pub mod service;
pub mod sigterm;
pub mod user;

use std::io;
use std::time::Duration;

use nix::sys::signal::{SIGBUS, SIGFPE, SIGILL, SIGSEGV, SigSet, SigmaskHow};
use nix::time::{ClockId, clock_gettime};

/// Whether this is a build for Linux.
pub const IS_LINUX: bool = cfg!(target_os = "linux");

/// Lets a socket bind while connections of its last run remain.
#[cfg(feature = "programs")]
pub fn prepare_listener(socket: socket2::SockRef<'_>, _is_ipv6: bool) -> io::Result<()> {
    socket.set_reuse_address(true)
}

/// The interest that reports a closed connection, and ignores unread data.
#[cfg(feature = "programs")]
pub const HANGUP: tokio::io::Interest = tokio::io::Interest::PRIORITY;

/// The time since boot, including suspend.
pub fn since_boot() -> Option<Duration> {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    const CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;
    // On macOS this clock counts sleep, and the one behind `Instant` does not.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

    clock_gettime(CLOCK).ok().map(Duration::from)
}

/// This machine's host name.
pub fn host_name() -> Option<String> {
    Some(nix::unistd::gethostname().ok()?.to_string_lossy().into_owned())
}

/// The proxy that is configured outside the environment.
pub fn system_proxy() -> Option<crate::SystemProxy> {
    None
}

/// Calls `spawn` with signals blocked, so that the thread which it starts receives none.
pub fn without_signals<T>(spawn: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let mut blocked = SigSet::all();
    for fault in [SIGBUS, SIGFPE, SIGILL, SIGSEGV] {
        blocked.remove(fault);
    }
    let original = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let spawned = spawn();
    original.thread_set_mask()?;
    spawned
}

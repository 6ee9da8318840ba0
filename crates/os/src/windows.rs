//! Windows 10, Windows Server 2016 and later. docs/internals/decisions/platforms.md has the
//! documented behavior that this code relies on.

#![expect(unsafe_code, reason = "the standard library lacks these calls")]

mod acl;
#[cfg(feature = "programs")]
pub mod console;
pub mod dirs;
pub mod fork;
pub mod fs;
#[cfg(feature = "programs")]
pub mod job;
#[cfg(feature = "programs")]
pub mod notice;
#[cfg(feature = "programs")]
pub mod process;
#[cfg(feature = "programs")]
pub mod service;
pub mod user;

use std::io;
use std::os::windows::ffi::OsStrExt as _;
use std::path::{Component, Path, Prefix};
use std::time::Duration;

use windows_registry::{CURRENT_USER, LOCAL_MACHINE};
use windows_sys::Win32::System::Performance::{QueryPerformanceCounter, QueryPerformanceFrequency};

pub const IS_LINUX: bool = false;

/// `SO_REUSEADDR` would let two servers listen on one port, and a restart does not need it. `[::]`
/// is to include IPv4, as on Linux.
#[cfg(feature = "programs")]
pub fn prepare_listener(socket: socket2::SockRef<'_>, is_ipv6: bool) -> io::Result<()> {
    if is_ipv6 { socket.set_only_v6(false) } else { Ok(()) }
}

/// There is no such interest, so only a later write or read notices.
#[cfg(feature = "programs")]
pub const HANGUP: tokio::io::Interest = tokio::io::Interest::ERROR;

/// The performance counter includes standby and hibernation.
pub fn since_boot() -> Option<Duration> {
    let (mut count, mut frequency) = (0, 0);
    // SAFETY: Each call writes one integer.
    unsafe {
        QueryPerformanceCounter(&raw mut count);
        QueryPerformanceFrequency(&raw mut frequency);
    }
    let nanos = (i128::from(count) * 1_000_000_000).checked_div(frequency.into())?;
    nanos.try_into().ok().map(Duration::from_nanos)
}

pub fn host_name() -> Option<String> {
    whoami::hostname().ok()
}

/// The manual proxy of the Settings app. A group policy can move it from the user to the machine.
pub fn system_proxy() -> Option<crate::SystemProxy> {
    const KEY: &str = r"Microsoft\Windows\CurrentVersion\Internet Settings";
    let policy = LOCAL_MACHINE.open(format!(r"Software\Policies\{KEY}"));
    let is_per_machine = matches!(policy.and_then(|it| it.get_u32("ProxySettingsPerUser")), Ok(0));
    let root = if is_per_machine { LOCAL_MACHINE } else { CURRENT_USER };
    let settings = root.open(format!(r"Software\{KEY}")).ok()?;
    settings.get_u32("ProxyEnable").ok().filter(|enabled| *enabled != 0)?;
    Some(crate::SystemProxy {
        servers: settings.get_string("ProxyServer").ok()?,
        exceptions: settings.get_string("ProxyOverride").unwrap_or_default(),
    })
}

pub fn without_signals<T>(spawn: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    spawn()
}

/// The result of a call that returns zero on failure.
fn check(result: i32) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// A path with a final NUL, and with the prefix that lifts the limit of 260 characters.
fn wide(path: &Path) -> io::Result<Vec<u16>> {
    let path = std::path::absolute(path)?;
    let (prefix, replaced) = match path.components().next() {
        Some(Component::Prefix(it)) if matches!(it.kind(), Prefix::Disk(_)) => (r"\\?\", 0),
        Some(Component::Prefix(it)) if matches!(it.kind(), Prefix::UNC(..)) => (r"\\?\UNC\", 2),
        _ => ("", 0),
    };
    let rest = path.as_os_str().encode_wide().skip(replaced);
    Ok(prefix.encode_utf16().chain(rest).chain([0]).collect())
}

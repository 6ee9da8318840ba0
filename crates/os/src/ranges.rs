//! Shared locks on ranges of a directory, as if it were a file.
//!
//! They need only the right to read the directory, and are seen through every mount of it. The
//! kernel removes them when their process ends. Only Linux has them; elsewhere every call fails.

use std::fs::File;
use std::io;
use std::ops::Range;

/// Locks a range until [`unlock`], or until the last descriptor of this open directory is closed.
pub fn lock(dir: &File, range: Range<u64>) -> io::Result<()> {
    control(dir, Action::Lock, range).map(drop)
}

/// Releases the locks that `dir` holds in `range`.
pub fn unlock(dir: &File, range: Range<u64>) -> io::Result<()> {
    control(dir, Action::Unlock, range).map(drop)
}

/// One of the locks that overlap `range`, apart from those of this open directory.
pub fn find(dir: &File, range: Range<u64>) -> io::Result<Option<Range<u64>>> {
    control(dir, Action::Find, range)
}

enum Action {
    Lock,
    Unlock,
    Find,
}

#[cfg(target_os = "linux")]
fn control(dir: &File, action: Action, range: Range<u64>) -> io::Result<Option<Range<u64>>> {
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc::{F_RDLCK, F_UNLCK, F_WRLCK, SEEK_SET, flock};

    // The kernel takes a length of 0 for no end.
    if range.is_empty() {
        return Ok(None);
    }
    let kind = match action {
        Action::Lock => F_RDLCK,
        Action::Unlock => F_UNLCK,
        Action::Find => F_WRLCK,
    };
    let offset = |bytes: u64| bytes.try_into().map_err(io::Error::other);
    let mut lock = flock {
        l_type: kind as _,
        l_whence: SEEK_SET as _,
        l_start: offset(range.start)?,
        l_len: offset(range.end - range.start)?,
        l_pid: 0,
    };
    if !matches!(action, Action::Find) {
        fcntl(dir, FcntlArg::F_OFD_SETLK(&lock))?;
        return Ok(None);
    }
    fcntl(dir, FcntlArg::F_OFD_GETLK(&mut lock))?;
    let start = lock.l_start as u64;
    let end = if lock.l_len == 0 { u64::MAX } else { start + lock.l_len as u64 };
    Ok((i32::from(lock.l_type) != F_UNLCK).then_some(start..end))
}

#[cfg(not(target_os = "linux"))]
fn control(_: &File, _: Action, _: Range<u64>) -> io::Result<Option<Range<u64>>> {
    Err(io::ErrorKind::Unsupported.into())
}

//! What a process shares with the children that it forks.

use std::alloc::{Layout, handle_alloc_error};
use std::ops::Deref;
use std::sync::atomic::AtomicU64;

use nix::errno::Errno;
use nix::libc::{self, MAP_ANONYMOUS, MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE};
use nix::sys::signal::kill;
use nix::unistd::{Pid, getpid};

type Words = [AtomicU64; 512];

/// Zeroed memory that a fork does not copy.
#[derive(Debug)]
pub struct SharedPage(&'static Words);

#[expect(unsafe_code, reason = "the standard library cannot map memory")]
#[expect(clippy::new_without_default, reason = "it makes a system call")]
impl SharedPage {
    /// Like any allocation, it aborts if there is no memory.
    pub fn new() -> Self {
        let (access, flags) = (PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS);
        // SAFETY: a new mapping is zeroed and aligned, and `deref` ties references to its owner.
        match unsafe { libc::mmap(std::ptr::null_mut(), size_of::<Words>(), access, flags, -1, 0) }
        {
            MAP_FAILED => handle_alloc_error(Layout::new::<Words>()),
            // SAFETY: as above.
            page => Self(unsafe { &*page.cast() }),
        }
    }
}

impl Deref for SharedPage {
    type Target = [AtomicU64];

    fn deref(&self) -> &[AtomicU64] {
        self.0
    }
}

impl Drop for SharedPage {
    #[expect(unsafe_code, reason = "the standard library cannot map memory")]
    fn drop(&mut self) {
        // SAFETY: no reference outlives this value.
        unsafe { libc::munmap(self.0.as_ptr().cast_mut().cast(), size_of::<Words>()) };
    }
}

/// Identifies a process, also after its id has passed to another.
#[derive(Debug)]
pub struct Process {
    pid: Pid,
    started: Option<u64>,
}

impl Process {
    /// This process.
    pub fn current() -> Self {
        Self { pid: getpid(), started: stat(getpid()).map(|(_, started)| started) }
    }

    /// False in a forked child.
    pub fn is_current(&self) -> bool {
        self.pid == getpid()
    }

    /// Without `/proc`, a process counts until its parent has reaped it.
    pub fn is_alive(&self) -> bool {
        let is_same = |(is_zombie, started): (bool, u64)| {
            !is_zombie && self.started.is_none_or(|own| own == started)
        };
        kill(self.pid, None) != Err(Errno::ESRCH) && stat(self.pid).is_none_or(is_same)
    }
}

/// Whether all threads of a process have ended, and when it started.
fn stat(pid: Pid) -> Option<(bool, u64)> {
    let line = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let line = String::from_utf8_lossy(&line);
    let fields: Vec<_> = line.rsplit_once(") ")?.1.split(' ').collect();
    let (state, threads, started) = (*fields.first()?, *fields.get(17)?, fields.get(19)?);
    Some((state == "Z" && threads == "1", started.parse().ok()?))
}

//! Starts the supervisor's processes. A fork saves loading and relocating the executable again.

use std::ffi::{CString, OsString};
use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::panic::catch_unwind;
use std::process::Command;

use nix::sys::prctl;
use nix::unistd::{ForkResult, Pid, close, setpgid};
use procfs::process::{Process, Stat};

use super::protocol::{PROCESS_NAME, Setup};

/// A process to start.
pub(super) struct Child<'a> {
    pub(super) role: &'static str,
    pub(super) setup: Setup,
    pub(super) arguments: &'a [OsString],
    pub(super) has_own_group: bool,
}

impl Child<'_> {
    /// Runs this executable again, even if its file has been replaced since.
    pub(super) fn execute(&self) -> io::Result<Pid> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0(PROCESS_NAME).arg(self.role).arg(serde_json::to_string(&self.setup)?);
        if self.has_own_group {
            command.process_group(0);
        }
        Ok(Pid::from_raw(command.args(self.arguments).spawn()?.id().cast_signed()))
    }

    /// Runs `main` in a copy of this process, without the parent's ends of the pipes. If a preloaded
    /// library or an emulator has started a thread, this executes the program again instead.
    #[expect(unsafe_code, reason = "no library offers a safe fork")]
    pub(super) fn fork(
        &self,
        parent_ends: &[RawFd],
        main: fn(&str, &Setup, &[OsString]) -> u8,
    ) -> io::Result<Pid> {
        let stat = Process::myself().and_then(|it| it.stat()).ok();
        let Some(stat) = stat.filter(|it| it.num_threads == 1) else { return self.execute() };
        // SAFETY: this is the only thread, so the child inherits no lock that another one holds.
        if let ForkResult::Parent { child } = unsafe { nix::unistd::fork() }? {
            if self.has_own_group {
                setpgid(child, child)?;
            }
            return Ok(child);
        }
        let code = catch_unwind(|| {
            parent_ends.iter().for_each(|fd| _ = close(*fd));
            rename(&stat, PROCESS_NAME);
            main(self.role, &self.setup, self.arguments)
        });
        // SAFETY: it has no preconditions. Destructors and exit handlers belong to the parent.
        unsafe { nix::libc::_exit(code.unwrap_or(1).into()) }
    }
}

/// Sets this process's name and command line. Otherwise `pkill -9 -f trine` would leave nobody to
/// end the job.
pub(super) fn rename(stat: &Stat, name: &str) -> Option<()> {
    prctl::set_name(&CString::new(name).ok()?).ok()?;
    let length = usize::try_from(stat.arg_end?.checked_sub(stat.arg_start? + 1)?).ok()?;
    let mut line = name.as_bytes().to_vec();
    line.resize(length, 0);
    let memory = File::options().write(true).open("/proc/self/mem").ok()?;
    memory.write_all_at(&line, stat.arg_start?).ok()
}

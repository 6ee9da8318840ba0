//! The supervisor's place in job control.
//!
//! A process group is orphaned when no member has a parent in another group of its session. The
//! kernel hangs up a group that becomes orphaned with a stopped member, such as a paused job whose
//! user logs out. So the supervisor stays in the session for as long as a shell controls the job.

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgrp, getppid, setpgid, setsid};
use procfs::process::{Process, Stat};

pub(super) struct Session {
    pub(super) wrapper_group: Pid,
    wrapper: Pid,
    /// The supervisor is in the session of the shell that controls the job.
    has_shell: bool,
    has_stopped_wrapper: bool,
}

impl Session {
    /// Takes the supervisor out of the wrapper's process group.
    pub(super) fn leave_group(has_terminal: bool) -> nix::Result<Self> {
        let (wrapper_group, myself) = (getpgrp(), Pid::from_raw(0));
        // The kernel discards Ctrl-Z for an orphaned group, as under `ssh -t`. That must stay so.
        let has_shell = has_terminal && wrapper_status().is_some_and(|it| !is_orphaned(&it));
        if has_shell {
            setpgid(myself, myself)?;
        } else {
            setsid()?;
        }
        Ok(Self { wrapper_group, wrapper: getppid(), has_shell, has_stopped_wrapper: false })
    }

    /// Leaves the session once the shell is gone. Like the kernel, it then hangs up a job that the
    /// user has stopped.
    pub(super) fn check(&mut self) {
        let wrapper = self.has_shell.then(wrapper_status).flatten();
        let Some(wrapper) = wrapper.filter(is_orphaned) else { return };
        self.has_shell = false;
        if wrapper.state == 'T' {
            let _ = killpg(self.wrapper_group, Signal::SIGHUP);
            let _ = killpg(self.wrapper_group, Signal::SIGCONT);
        }
        // The leader of a group cannot start a session.
        let _ = setpgid(Pid::from_raw(0), self.wrapper_group).and_then(|()| setsid());
    }

    /// Some prompts read Ctrl-Z as a key and stop only themselves. The shell sees only the wrapper.
    pub(super) fn stop_wrapper(&mut self) {
        self.has_stopped_wrapper = self.has_shell && kill(self.wrapper, Signal::SIGTSTP).is_ok();
    }

    pub(super) fn continue_wrapper(&mut self) {
        if std::mem::take(&mut self.has_stopped_wrapper) {
            let _ = kill(self.wrapper, Signal::SIGCONT);
        }
    }
}

fn wrapper_status() -> Option<Stat> {
    parent_of(&Process::myself().ok()?.stat().ok()?)
}

/// Whether the wrapper's group would be orphaned without the supervisor.
fn is_orphaned(wrapper: &Stat) -> bool {
    let mut ancestors = std::iter::successors(parent_of(wrapper), parent_of);
    ancestors.find(|it| it.pgrp != wrapper.pgrp).is_none_or(|it| it.session != wrapper.session)
}

fn parent_of(process: &Stat) -> Option<Stat> {
    Process::new(process.ppid).ok()?.stat().ok()
}

//! A process that shows which signals the job has received without the wrapper's help.
//!
//! Nobody can ask another process which signals it has handled. So the supervisor has a second
//! child, in the wrapper's process group, which only reports its signals. A signal to that group
//! or to a whole cgroup reaches it, and one to `trine` or its children does not.

use std::future::pending;
use std::io::{self, PipeWriter, Write};
use std::ptr::null;

use nix::libc::{self, SI_KERNEL, c_ulong};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getpid, getppid};
use procfs::process::Stat;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use super::signals::forwarded;
use super::spawn::rename;

const NAME: &str = "seat-witness";

/// Without the process, every signal counts as one to the wrapper alone.
pub(super) struct Witness(Option<(Pid, pipe::Receiver)>);

impl Witness {
    /// Call this with the forwarded signals blocked. It changes the name of this process too.
    pub(super) fn start(myself: &Stat) -> Self {
        rename(myself, NAME);
        Self(fork().ok())
    }

    /// The next signal and its sender. Cancel safe.
    pub(super) async fn next(&mut self) -> (Signal, u32) {
        let mut message = [0; 5];
        // Writes to a pipe are atomic, so a read returns a whole message.
        if let Some((_, messages)) = &mut self.0
            && messages.read(&mut message).await.is_ok_and(|length| length == message.len())
            && let [signal, sender @ ..] = message
            && let Ok(signal) = Signal::try_from(i32::from(signal))
        {
            return (signal, u32::from_ne_bytes(sender));
        }
        pending().await
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        if let Some((pid, _)) = self.0 {
            let _ = kill(pid, Signal::SIGKILL);
            let _ = waitpid(pid, Some(WaitPidFlag::__WCLONE));
        }
    }
}

/// The witness is no part of the job.
pub(super) fn is_witness(stat: &Stat) -> bool {
    stat.exit_signal == Some(0) && stat.comm == NAME
}

#[expect(unsafe_code, reason = "no library offers a safe fork")]
fn fork() -> io::Result<(Pid, pipe::Receiver)> {
    let (messages, their_messages) = io::pipe()?;
    let messages = pipe::Receiver::from_owned_fd(messages.into())?;
    let parent = getpid();
    // Without an exit signal, the supervisor's waits for its job do not see this child.
    let (flags, none): (c_ulong, *const u8) = (0, null());
    // SAFETY: this is a fork. The child makes only system calls, so it needs no lock or allocation.
    match unsafe { libc::syscall(libc::SYS_clone, flags, none, none, none, none) } {
        ..0 => Err(io::Error::last_os_error()),
        0 => {
            let _ = report_signals(parent, &their_messages);
            // SAFETY: it has no preconditions. Destructors and exit handlers belong to the parent.
            unsafe { libc::_exit(0) }
        }
        child => Ok((Pid::from_raw(child as i32), messages)),
    }
}

fn report_signals(parent: Pid, mut messages: &PipeWriter) -> io::Result<()> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    // This hides its executable, so that `kill $(pidof trine)` does not look like a manager.
    prctl::set_dumpable(false)?;
    let signals = SignalFd::new(&forwarded())?;
    while getppid() == parent
        && let Some(info) = signals.read_signal()?
    {
        // The wrapper recognizes the terminal's signals itself.
        if info.ssi_code != SI_KERNEL {
            let [a, b, c, d] = info.ssi_pid.to_ne_bytes();
            messages.write_all(&[info.ssi_signo as u8, a, b, c, d])?;
        }
    }
    Ok(())
}

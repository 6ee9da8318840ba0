//! A process that shows which signals the job has received without the wrapper's help.
//!
//! Nobody can ask another process which signals it has handled. So the supervisor has a second
//! child, in the wrapper's process group, which only reports its signals. A signal to that group
//! or to a whole cgroup reaches it, and one to `trine` or its children does not.
//!
//! `pidof` and `start-stop-daemon` select by executable, so they find the witness too. It therefore
//! has a child that runs `cat`, whose signals stay blocked and show as pending.

use std::future::pending;
use std::io::{self, PipeWriter, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::ptr::null;

use nix::libc::{self, SI_KERNEL, SIGCHLD, c_int, c_ulong};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, close, dup2_stdin, dup2_stdout, getpid, getppid, pipe as new_pipe, read};
use procfs::process::{Process, Stat, Status};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use super::signals::{bit, forwarded};
use super::spawn::rename;
use super::tree;

const NAME: &str = "seat-witness";
/// A job that ends sooner saves the cost of starting `cat`.
const CAT_AFTER_MS: u8 = 20;

/// A signal's number and its sender, or 0 and the process id of `cat`.
type Message = [u8; 5];

/// Without the process, every signal counts as one to the wrapper alone.
pub(super) struct Witness {
    process: Option<(Pid, pipe::Receiver)>,
    cat: Option<Pid>,
}

impl Witness {
    /// Call this with the forwarded signals blocked. It changes the name of this process too.
    pub(super) fn start(myself: &Stat) -> Self {
        rename(myself, NAME);
        Self { process: spawn().ok(), cat: None }
    }

    /// The next signal and its sender. Cancel safe.
    pub(super) async fn next(&mut self) -> (Signal, u32) {
        let mut message = Message::default();
        // Writes to a pipe are atomic, so a read returns a whole message.
        while let Some((_, messages)) = &mut self.process
            && messages.read(&mut message).await.is_ok_and(|length| length == message.len())
        {
            if let Some(signal) = self.decode(message) {
                return signal;
            }
        }
        pending().await
    }

    /// Returns a signal that was reported, even if the runtime has not noticed it yet.
    pub(super) fn try_next(&mut self) -> Option<(Signal, u32)> {
        let mut message = Message::default();
        while read(&self.process.as_ref()?.1, &mut message) == Ok(message.len()) {
            if let Some(signal) = self.decode(message) {
                return Some(signal);
            }
        }
        None
    }

    fn decode(&mut self, [signal, id @ ..]: Message) -> Option<(Signal, u32)> {
        let signal = Signal::try_from(i32::from(signal)).ok();
        if signal.is_none() {
            self.cat = Some(Pid::from_raw(i32::from_ne_bytes(id)));
        }
        Some((signal?, u32::from_ne_bytes(id)))
    }

    /// Whether it may have a signal that it has not reported yet.
    pub(super) fn is_running(&self) -> bool {
        self.process.as_ref().is_some_and(|(pid, _)| tree::is_running(pid.as_raw().cast_unsigned()))
    }

    /// Whether a signal has reached only processes with this executable.
    pub(super) fn has_missed_cat(&self, signal: Signal) -> bool {
        let status = self.cat.and_then(|it| Process::new(it.as_raw()).ok()?.status().ok());
        let witness = self.process.as_ref().map(|(pid, _)| pid.as_raw());
        // It keeps the witness's name if the machine has no `cat`.
        let is_cat = |it: &Status| Some(it.ppid) == witness && it.name != NAME;
        status.filter(is_cat).is_some_and(|it| it.shdpnd & bit(signal) == 0)
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        let Some((pid, messages)) = self.process.take() else { return };
        let _ = kill(pid, Signal::SIGKILL);
        let _ = waitpid(pid, Some(WaitPidFlag::__WCLONE));
        // Its child dies with it, and is ours now. A container's first process may never reap it.
        let mut message = Message::default();
        let unread = read(messages, &mut message).is_ok_and(|length| length > 0);
        let [_, id @ ..] = message;
        if let Some(cat) = self.cat.or(unread.then(|| Pid::from_raw(i32::from_ne_bytes(id)))) {
            let _ = waitpid(cat, None);
        }
    }
}

/// The witness is no part of the job.
pub(super) fn is_witness(stat: &Stat) -> bool {
    stat.exit_signal == Some(0) && stat.comm == NAME
}

fn spawn() -> io::Result<(Pid, pipe::Receiver)> {
    let (messages, their_messages) = io::pipe()?;
    let messages = pipe::Receiver::from_owned_fd(messages.into())?;
    let inherited = Process::myself().and_then(|it| it.fd()).map_err(io::Error::other)?;
    let inherited: Vec<_> = inherited.flatten().map(|it| it.fd).collect();
    // Without an exit signal, the supervisor's waits for its job do not see this child.
    let witness = fork(0, || {
        // Some versions of `cat` lock or move the offset of their output while they wait.
        inherited
            .iter()
            .filter(|fd| **fd != their_messages.as_raw_fd())
            .for_each(|fd| _ = close(*fd));
        report_signals(&their_messages)
    })?;
    Ok((witness, messages))
}

/// Runs `main` in a child that dies with this process. It must neither lock nor allocate.
#[expect(unsafe_code, reason = "no library offers a safe fork")]
fn fork(exit_signal: c_int, main: impl FnOnce() -> io::Result<()>) -> io::Result<Pid> {
    let (parent, none) = (getpid(), null::<u8>());
    // SAFETY: this is a fork. The child makes only system calls, so other threads do not matter.
    match unsafe { libc::syscall(libc::SYS_clone, exit_signal as c_ulong, none, none, none, none) }
    {
        ..0 => Err(io::Error::last_os_error()),
        0 => {
            if prctl::set_pdeathsig(Signal::SIGKILL).is_ok() && getppid() == parent {
                let _ = main();
            }
            // SAFETY: it has no preconditions. Destructors and exit handlers belong to the parent.
            unsafe { libc::_exit(0) }
        }
        child => Ok(Pid::from_raw(child as i32)),
    }
}

fn report_signals(mut messages: &PipeWriter) -> io::Result<()> {
    let mut send = |signal: u32, id: u32| {
        let [a, b, c, d] = id.to_ne_bytes();
        messages.write_all(&[signal as u8, a, b, c, d])
    };
    let signals = SignalFd::new(&forwarded())?;
    poll(&mut [PollFd::new(signals.as_fd(), PollFlags::POLLIN)], CAT_AFTER_MS)?;
    if let Ok(cat) = fork(SIGCHLD, become_cat) {
        send(0, cat.as_raw().cast_unsigned())?;
    }
    while let Some(info) = signals.read_signal()? {
        // The wrapper recognizes the terminal's signals itself.
        if info.ssi_code != SI_KERNEL {
            send(info.ssi_signo, info.ssi_pid)?;
        }
    }
    Ok(())
}

/// It copies from a pipe that nobody writes to.
#[expect(unsafe_code, reason = "the safe functions allocate")]
fn become_cat() -> io::Result<()> {
    // The first pipe takes the numbers of the standard streams, which are free.
    let (_first, (input, _writer), (_reader, output)) = (new_pipe()?, new_pipe()?, new_pipe()?);
    dup2_stdin(&input)?;
    dup2_stdout(&output)?;
    let (arguments, environment) = ([c"cat".as_ptr(), null()], [null()]);
    // SAFETY: the strings are static, and both arrays end with a null pointer.
    unsafe { libc::execve(c"/bin/cat".as_ptr(), arguments.as_ptr(), environment.as_ptr()) };
    Ok(())
}

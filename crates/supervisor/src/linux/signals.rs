//! Receives signals through a signalfd.
//!
//! Handlers would replace the dispositions that the program must inherit, such as the
//! ignored SIGHUP of nohup. Linux queues a blocked signal even if it is ignored, and
//! even for PID 1.

use std::fmt::Display;
use std::io;

use common::failure::Failure;
use nix::libc::{SI_KERNEL, SI_USER};
pub use nix::sys::signal::Signal;
use nix::sys::signal::Signal::{
    SIGABRT, SIGALRM, SIGCHLD, SIGHUP, SIGINT, SIGPWR, SIGQUIT, SIGTERM, SIGURG, SIGUSR1, SIGUSR2,
    SIGWINCH, SIGXCPU,
};
use nix::sys::signal::{SigSet, SigmaskHow, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{getpid, getsid};
use procfs::process::Process;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::signal::unix::SignalKind;

use super::{systemd, tree};

/// Forwarded signals that ask a job to end.
pub(super) const TERMINATING: [Signal; 4] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM];
/// Forwarded signals whose meaning is up to the program.
const NOTIFYING: [Signal; 8] =
    [SIGABRT, SIGUSR1, SIGUSR2, SIGALRM, SIGXCPU, SIGPWR, SIGURG, SIGWINCH];

/// The forwarded signals and SIGCHLD.
pub struct Signals {
    fd: AsyncFd<SignalFd>,
    /// The signals that were ignored at start.
    pub(super) ignored: u64,
    /// The signals that were not already blocked at start.
    pub(super) newly_blocked: Vec<i32>,
}

/// A received signal with its sender.
#[derive(Clone, Copy)]
pub struct Delivery {
    pub signal: Signal,
    /// A process id, or 0 for the kernel and for processes outside this PID namespace.
    pub(super) sender: u32,
    /// Whether the terminal sent it to the whole process group.
    pub(super) from_terminal: bool,
    /// Whether a container's runtime sent it, which uses the stop signal that the image names.
    from_runtime: bool,
}

impl Signals {
    /// Call this before any other thread exists: threads inherit the signal mask.
    #[expect(
        deprecated,
        reason = "the replacement for `with_interest` is unsafe; SignalFd owns its descriptor"
    )]
    pub fn block() -> Result<Self, Failure> {
        let status = Process::myself().and_then(|process| process.status()).map_err(|error| {
            Failure::failed(format!("cannot read /proc/self/status: {error}"))
                .next("mount /proc; `trine run` needs it to track the job")
        })?;
        // While SIGCHLD is ignored the kernel discards exit statuses. A handler undoes that.
        drop(tokio::signal::unix::signal(SignalKind::child()).map_err(failed)?);
        let set = forwarded() | SIGCHLD;
        let before = set.thread_swap_mask(SigmaskHow::SIG_BLOCK).map_err(failed)?;
        let newly_blocked = set.iter().filter(|signal| !before.contains(*signal));
        let fd = SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC);
        Ok(Self {
            fd: AsyncFd::with_interest(fd.map_err(failed)?, Interest::READABLE).map_err(failed)?,
            ignored: status.sigign,
            newly_blocked: newly_blocked.map(|signal| signal as i32).collect(),
        })
    }

    pub async fn next(&self) -> Result<Delivery, Failure> {
        self.fd.async_io(Interest::READABLE, read).await.map_err(failed)
    }

    /// Returns a signal that has arrived, even if the runtime has not noticed it yet.
    pub(super) fn try_next(&self) -> Option<Delivery> {
        read(self.fd.get_ref()).ok()
    }

    /// Whether `signal` asks the job to end and was not ignored at start.
    pub fn terminates(&self, signal: Signal) -> bool {
        TERMINATING.contains(&signal) && self.is_urgent(signal)
    }

    /// Whether `signal` would end a program that has no handler for it.
    pub fn is_urgent(&self, signal: Signal) -> bool {
        ![SIGURG, SIGWINCH].contains(&signal) && self.ignored & bit(signal) == 0
    }

    /// Whether a signal ends the wait for a seat.
    fn cancels(&self, received: Delivery) -> bool {
        self.terminates(received.signal) || received.from_runtime
    }

    /// Waits for a terminating signal and discards all others.
    pub async fn termination(&self) -> Result<i32, Failure> {
        loop {
            let received = self.next().await?;
            tree::reap();
            if self.cancels(received) {
                return Ok(received.signal as i32);
            }
        }
    }

    /// Discards the signals received so far. Fails if one of them is terminating.
    pub fn discard_pending(&self) -> Result<(), Failure> {
        while let Some(received @ Delivery { signal, .. }) = self.try_next() {
            tree::reap();
            if self.cancels(received) {
                let message = "interrupted before the program started";
                return Err(Failure::signalled(signal as i32, message));
            }
        }
        Ok(())
    }
}

/// A signal's bit in the masks of /proc.
pub(super) fn bit(signal: Signal) -> u64 {
    1 << (signal as i32 - 1)
}

pub(super) fn forwarded() -> SigSet {
    TERMINATING.into_iter().chain(NOTIFYING).collect()
}

/// Lets SIGINT end this process again, including one that arrived during the release.
pub fn unblock_interrupt() {
    let _ = SigSet::from(SIGINT).thread_unblock();
}

/// Ends this process by SIGINT. Returns if SIGINT is blocked or ignored, or this is PID 1.
pub fn raise_interrupt() {
    let _ = raise(SIGINT);
}

/// Ends this process by the signal that has ended the job, if its parent treats that unlike an exit
/// code. A shell leaves a loop or script only after SIGINT, and systemd counts these as a clean stop.
/// Returns otherwise, and also if the signal is ignored or this is PID 1.
pub fn pass_on(signal: i32) {
    if let Ok(signal) = Signal::try_from(signal)
        && (signal == SIGINT || ([SIGHUP, SIGTERM].contains(&signal) && systemd::is_main_process()))
    {
        let _ = SigSet::from(signal).thread_unblock().and_then(|()| raise(signal));
    }
}

fn read(fd: &SignalFd) -> io::Result<Delivery> {
    let info = fd.read_signal()?.ok_or(io::ErrorKind::WouldBlock)?;
    let signal = Signal::try_from(info.ssi_signo.cast_signed())?;
    let reaches_group = match signal {
        SIGINT | SIGQUIT | SIGWINCH => true,
        // A hangup goes to the session leader alone, and to the group when the leader exits.
        SIGHUP => getsid(None) != Ok(getpid()),
        _ => false,
    };
    let from_terminal = reaches_group && info.ssi_code == SI_KERNEL;
    // Docker passes on these two from its own process, and a terminal's size changes often.
    let is_noise = signal == SIGURG
        || (signal == SIGWINCH && std::env::var_os("KUBERNETES_SERVICE_HOST").is_none());
    let from_runtime = info.ssi_code == SI_USER && info.ssi_pid == 0 && !is_noise;
    Ok(Delivery { signal, sender: info.ssi_pid, from_terminal, from_runtime })
}

fn failed(error: impl Display) -> Failure {
    Failure::failed(format!("cannot receive signals: {error}"))
}

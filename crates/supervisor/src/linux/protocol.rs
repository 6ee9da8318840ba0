//! Messages between the wrapper and the supervisor: JSON lines over two pipes.
//!
//! Both ends are the same executable, so the format is not versioned. Times are readings
//! of the boot clock, which keeps counting while the machine sleeps.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::{OwnedFd, RawFd};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::unix::pipe;

use super::orphan::Courier;

/// The first argument of the supervisor.
pub(super) const SUPERVISE: &str = "__supervise";
/// The first argument of the process that becomes the program.
pub(super) const EXEC: &str = "__exec";
/// The supervisor's process name. It lacks "trine" so that it survives `pkill -9 trine`.
pub(super) const PROCESS_NAME: &str = "seat-supervisor";

/// The second argument of both. For the program, its executable and argv follow.
#[derive(Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) orders: RawFd,
    pub(super) reports: RawFd,
}

/// The wrapper's first message, once it has its seats.
#[derive(Serialize, Deserialize)]
pub(super) struct Launch {
    /// The executable and its argv.
    pub(super) program: Vec<OsString>,
    pub(super) run_until: Duration,
    pub(super) environment: Environment,
}

/// What lets the program's process execute it.
#[derive(Serialize, Deserialize)]
pub(super) struct Environment {
    pub(super) variables: Vec<(String, String)>,
    /// The signals to unblock for the program.
    pub(super) unblock: Vec<i32>,
    /// The wrapper's process id.
    pub(super) wrapper: u32,
}

/// From the wrapper. Closing the pipe kills the job.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    /// Let the program start. Until now its signals are blocked, so a forwarded signal merges
    /// with the same one from the terminal.
    Start,
    /// Let the job run until this time, and keep it stopped afterwards.
    RunUntil(Duration),
    /// Forward a signal, unless the program got it from the same sender.
    Forward { signal: i32, sender: u32, from_terminal: bool },
    /// Terminate what the program has left, without repeating a SIGTERM. `limit` replaces the usual
    /// time to save.
    CleanUp { limit: Option<Duration> },
    /// How to release the seats if the wrapper dies.
    Courier(Option<Courier>),
    /// Send SIGTERM now and SIGKILL at `kill_at`.
    Terminate { kill_at: Duration },
    /// Exit and leave the remaining processes running.
    Detach,
}

/// Sends a message; a short one in one atomic write. A dead peer is noticed on the other pipe.
pub(super) fn send(mut pipe: impl Write, message: &impl Serialize) {
    let line = serde_json::to_string(message).expect("messages are plain data") + "\n";
    let _ = pipe.write_all(line.as_bytes());
}

pub(super) struct Receiver(Lines<BufReader<pipe::Receiver>>);

impl Receiver {
    pub(super) fn new(pipe: impl Into<OwnedFd>) -> io::Result<Self> {
        Ok(Self(BufReader::new(pipe::Receiver::from_owned_fd(pipe.into())?).lines()))
    }

    /// The next message, or `None` once the peer is gone. Cancel safe.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }
}

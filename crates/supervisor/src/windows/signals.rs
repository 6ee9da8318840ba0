//! Console events as signals. The console also sends them to the job.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use common::failure::Failure;
use tokio::sync::Mutex;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    SIGINT = 2,
    SIGTERM = 15,
    /// Never received.
    SIGCHLD = 17,
}

pub struct Signals(Mutex<trine_os::process::Signals>);

#[derive(Clone, Copy)]
pub struct Delivery {
    pub signal: Signal,
}

impl Signals {
    pub fn block() -> Result<Self, Failure> {
        Ok(Self(admin::connection::catch(&[trine_os::SIGINT, trine_os::SIGTERM])?.into()))
    }

    pub async fn next(&self) -> Result<Delivery, Failure> {
        let is_interrupt = self.termination().await? == trine_os::SIGINT;
        let signal = if is_interrupt { Signal::SIGINT } else { Signal::SIGTERM };
        Ok(Delivery { signal })
    }

    pub fn terminates(&self, _signal: Signal) -> bool {
        true
    }

    pub fn is_urgent(&self, _signal: Signal) -> bool {
        true
    }

    pub async fn termination(&self) -> Result<i32, Failure> {
        Ok(self.0.lock().await.recv().await)
    }

    pub fn discard_pending(&self) -> Result<(), Failure> {
        match pin!(self.termination()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(it) => {
                Err(Failure::signalled(it?, "interrupted before the program started"))
            }
            Poll::Pending => Ok(()),
        }
    }
}

pub fn unblock_interrupt() {}

/// The shell has received Ctrl-C itself.
pub fn raise_interrupt() {}

/// The shell has received Ctrl-C itself.
pub fn pass_on(_signal: i32) {}

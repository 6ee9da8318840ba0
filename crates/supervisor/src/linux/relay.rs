//! Decides whether a signal that the wrapper received has reached the job too. Pure.
//!
//! systemd and Slurm signal every process, one after another, and a shell signals a process group.
//! Forwarding such a signal would deliver it twice, and many programs take the second as an order
//! to stop saving.

use std::collections::VecDeque;
use std::time::Duration;

use nix::sys::signal::Signal;
use trine_client::clock::Moment;

/// How long a sender may take to get from the wrapper to the other processes.
const DELAY: Duration = Duration::from_millis(300);
/// How long before the wrapper they may have been signalled.
const COPY_LIFETIME: Duration = Duration::from_secs(3);
/// Beyond this many, the oldest copies are forgotten.
const COPIES_MAX: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Task {
    Forward { signal: Signal, sender: u32 },
    CleanUp { grace: Duration },
}

impl Task {
    pub(super) fn signal(self) -> Signal {
        match self {
            Self::Forward { signal, .. } => signal,
            Self::CleanUp { .. } => Signal::SIGTERM,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recipient {
    Supervisor,
    Witness,
}

/// Who has received a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Wrapper,
    /// The wrapper's process group.
    Group,
    /// Every process.
    Job,
}

struct Copied {
    recipient: Recipient,
    signal: Signal,
    sender: u32,
    at: Moment,
}

#[derive(Default)]
pub(super) struct Relay {
    /// Each with the time at which it is due.
    tasks: VecDeque<(Task, Moment)>,
    copies: VecDeque<Copied>,
}

impl Relay {
    pub(super) fn push(&mut self, task: Task, now: Moment) {
        self.tasks.push_back((task, now + DELAY));
    }

    pub(super) fn note(&mut self, recipient: Recipient, signal: Signal, sender: u32, at: Moment) {
        if self.copies.len() == COPIES_MAX {
            self.copies.pop_front();
        }
        self.copies.push_back(Copied { recipient, signal, sender, at });
    }

    pub(super) fn next_due(&self) -> Moment {
        self.tasks.front().map_or(Moment::NEVER, |(_, due)| *due)
    }

    pub(super) fn take_due(&mut self, now: Moment) -> Option<(Task, Reach)> {
        let (task, due) = self.tasks.pop_front_if(|(_, due)| *due <= now)?;
        self.copies.retain(|copy| due <= copy.at + COPY_LIFETIME);
        let at_witness = self.take_copy(Recipient::Witness, task);
        let reach = match (at_witness, self.take_copy(Recipient::Supervisor, task)) {
            (true, true) => Reach::Job,
            (true, false) => Reach::Group,
            // `pkill -P` reaches the supervisor, but not the job.
            (false, _) => Reach::Wrapper,
        };
        Some((task, reach))
    }

    fn take_copy(&mut self, recipient: Recipient, task: Task) -> bool {
        let is_copy = |copy: &Copied| {
            let is_other = matches!(task, Task::Forward { sender, .. } if sender != copy.sender);
            copy.recipient == recipient && copy.signal == task.signal() && !is_other
        };
        self.copies.iter().position(is_copy).and_then(|at| self.copies.remove(at)).is_some()
    }
}

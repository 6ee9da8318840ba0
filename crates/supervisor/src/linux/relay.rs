//! Decides whether a signal that the wrapper received has reached the job too. Pure.
//!
//! systemd and Slurm signal every process, one after another, and a shell signals a process group.
//! Forwarding such a signal would deliver it twice, and many programs take the second as an order
//! to stop saving.
//!
//! On a busy machine, any of the processes involved can fall behind by seconds. So the times here
//! are minimums, and the supervisor also checks that the process in question has caught up.

use std::collections::VecDeque;
use std::time::Duration;

use nix::sys::signal::Signal;
use trine_client::clock::Moment;

/// How long a sender may take to get from the wrapper to the other processes.
const DELAY: Duration = Duration::from_millis(300);
/// The longest wait for a sender that is still running. It may be computing, and send SIGKILL next.
const SENDER_WAIT_MAX: Duration = Duration::from_secs(1);
/// The longest wait for the witness to report its signals.
const WITNESS_WAIT_MAX: Duration = Duration::from_secs(5);
/// How often either is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How long before the wrapper the other processes may have been signalled.
const COPY_LIFETIME: Duration = Duration::from_secs(3);
/// Beyond this many, the oldest copies are forgotten.
const COPIES_MAX: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Task {
    Forward { signal: Signal, sender: u32 },
    CleanUp { limit: Option<Duration> },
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
    /// Whether a [`Task::CleanUp`] has matched it.
    has_cleaned_up: bool,
}

#[derive(Default)]
pub(super) struct Relay {
    /// Each with the time at which it arrived.
    tasks: VecDeque<(Task, Moment)>,
    next_check: Option<Moment>,
    copies: VecDeque<Copied>,
}

impl Relay {
    pub(super) fn push(&mut self, task: Task, now: Moment) {
        self.tasks.push_back((task, now));
    }

    pub(super) fn note(&mut self, recipient: Recipient, signal: Signal, sender: u32, at: Moment) {
        if self.copies.len() == COPIES_MAX {
            self.copies.pop_front();
        }
        self.copies.push_back(Copied { recipient, signal, sender, at, has_cleaned_up: false });
    }

    pub(super) fn next_due(&self) -> Moment {
        let due = self.tasks.front().map_or(Moment::NEVER, |(_, arrived)| *arrived + DELAY);
        self.next_check.map_or(due, |at| at.max(due))
    }

    /// Whether the first task can be decided, once the signals that have arrived are noted.
    pub(super) fn is_due(
        &mut self,
        now: Moment,
        is_sender_running: impl FnOnce(u32) -> bool,
        is_witness_running: impl FnOnce() -> bool,
    ) -> bool {
        let Some(&(task, arrived)) = self.tasks.front().filter(|_| self.next_due() <= now) else {
            return false;
        };
        // The sender comes first, because its signal makes the witness run.
        let waits = (now < arrived + SENDER_WAIT_MAX
            && matches!(task, Task::Forward { sender, .. } if is_sender_running(sender)))
            || (now < arrived + WITNESS_WAIT_MAX && is_witness_running());
        self.next_check = waits.then_some(now + CHECK_INTERVAL);
        !waits
    }

    /// Forgets the copies that no task will match. The wrapper may have got two signals as one.
    pub(super) fn expire_copies(&mut self, now: Moment, is_wrapper_idle: impl FnOnce() -> bool) {
        let is_old = |copy: &Copied| copy.at + COPY_LIFETIME < now;
        if self.tasks.is_empty() && self.copies.front().is_some_and(is_old) && is_wrapper_idle() {
            self.copies.retain(|copy| !is_old(copy));
        }
    }

    /// Removes the first task, and decides whom its signal has reached.
    pub(super) fn take(&mut self) -> Option<(Task, Reach)> {
        let (task, _) = self.tasks.pop_front()?;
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
            let is_other = match task {
                Task::Forward { sender, .. } => sender != copy.sender,
                Task::CleanUp { .. } => copy.has_cleaned_up,
            };
            copy.recipient == recipient && copy.signal == task.signal() && !is_other
        };
        let Some(at) = self.copies.iter().position(is_copy) else { return false };
        match task {
            Task::Forward { .. } => _ = self.copies.remove(at),
            // Slurm signals children first. The program can then end before the wrapper gets the
            // same signal, whose task needs this copy too.
            Task::CleanUp { .. } => self.copies[at].has_cleaned_up = true,
        }
        true
    }
}

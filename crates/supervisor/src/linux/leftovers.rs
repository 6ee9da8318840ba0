//! Ends what the program has left running, without cutting short a process that is saving.
//!
//! Many programs take a second signal as an order to stop at once, and many stop their own workers.
//! So a process gets SIGTERM only once its parent has ended, and at once only if it cannot have had
//! a terminating signal before.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use trine_client::clock::Moment;

use super::tree;

/// A process that runs this long after SIGTERM has survived it, and may get another.
const SAVING_MAX: Duration = Duration::from_mins(10);
/// The time to save for a job that cannot wait.
const SAVING_MIN: Duration = Duration::from_secs(10);

pub(super) struct Leftovers {
    /// The processes that have had SIGTERM, or the signal that has ended the program.
    pub(super) terminated: BTreeSet<Pid>,
    /// When they got it, or were last paused.
    pub(super) since: Moment,
    /// The last terminating signal that reached more than the program, and whom it reached.
    reached: Option<(Signal, Vec<Pid>)>,
    /// The processes that had a handler for a signal which the program may have passed on.
    doubtful: BTreeMap<Pid, Signal>,
    /// Their time to save, once the program has ended.
    limit: Option<Duration>,
}

impl Leftovers {
    pub(super) fn new() -> Self {
        let (terminated, reached, doubtful, limit) = Default::default();
        Self { terminated, since: Moment::NEVER, reached, doubtful, limit }
    }

    /// Call this before a program that handles a terminating signal gets it.
    pub(super) fn may_get(&mut self, signal: Signal) {
        let handlers = tree::descendants().into_iter().filter(|pid| tree::handles(*pid, signal));
        self.doubtful = handlers.map(|pid| (pid, signal)).collect();
    }

    /// Notes that these processes have got a terminating signal.
    pub(super) fn have_got(&mut self, signal: Signal, mut processes: Vec<Pid>) {
        if signal == Signal::SIGTERM {
            self.terminated.extend(processes);
        } else {
            processes.retain(|pid| !tree::ignores(*pid, signal));
            self.reached = Some((signal, processes));
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.limit.is_some()
    }

    /// Begins to end them. The program may have died by a signal.
    pub(super) fn begin(&mut self, limit: Option<Duration>, died_by: Option<i32>, now: Moment) {
        if !self.has_begun() {
            (self.limit, self.since) = (Some(limit.unwrap_or(SAVING_MAX)), now);
            let reached = self.reached.take().filter(|it| Some(it.0 as i32) == died_by);
            self.terminated.extend(reached.into_iter().flat_map(|it| it.1));
        }
    }

    /// The user does not want to wait for them.
    pub(super) fn hasten(&mut self, now: Moment) {
        if self.limit.is_some_and(|limit| now + SAVING_MIN < self.since + limit) {
            (self.limit, self.since) = (Some(SAVING_MIN), now);
            self.end_doubt();
        }
    }

    /// Sends SIGTERM to every process that is not saving, because the job is being ended.
    pub(super) fn terminate_all(&mut self) {
        self.end_doubt();
        tree::signal(tree::descendants_sparing(&self.terminated), Signal::SIGTERM);
    }

    /// A process that has given up its handler has had the signal.
    fn end_doubt(&mut self) {
        let doubtful = std::mem::take(&mut self.doubtful).into_iter();
        self.terminated.extend(doubtful.filter(|it| !tree::handles(it.0, it.1)).map(|it| it.0));
    }

    /// Lets time pass for a job that may run until `stop_at`. Returns whether its time is over.
    pub(super) fn is_over(&mut self, now: Moment, stop_at: Moment) -> bool {
        let passed = now.since(self.since);
        let Some(limit) = self.limit else {
            self.terminated.retain(|_| passed < SAVING_MAX);
            return false;
        };
        // A process that may be saving has its whole time before it gets a signal. A paused job
        // runs only briefly, and needs that time to save.
        if passed >= limit || stop_at <= now + SAVING_MIN {
            if self.doubtful.iter().any(|(pid, signal)| tree::handles(*pid, *signal)) {
                self.since = now;
            }
            self.end_doubt();
        }
        let is_due = |pid: &Pid| !self.doubtful.contains_key(pid) && self.terminated.insert(*pid);
        tree::signal(tree::children().into_iter().filter(is_due), Signal::SIGTERM);
        now.since(self.since) >= limit
    }
}

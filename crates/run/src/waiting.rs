//! What a paused job has learned while it waits for a seat.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use common::failure::Failure;
use trine_client::clock::{BootClock, Clock, Moment};
use trine_client::{Reason, Verdict};

/// A server that has not confirmed its grant freeze for this long is down.
const SILENCE_MAX: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(crate) struct Waiting(Mutex<Latest>);

#[derive(Debug)]
struct Latest {
    why: Failure,
    verdict: Verdict,
    /// Time before this does not count toward the limit of the pause.
    counts_from: Moment,
}

impl Waiting {
    pub(crate) fn new(why: Failure) -> Self {
        Self(Mutex::new(Latest { why, verdict: Verdict::Pause, counts_from: BootClock.now() }))
    }

    pub(crate) fn failed(&self, why: Failure, verdict: Verdict) {
        let mut latest = self.latest();
        (latest.why, latest.verdict) = (why, verdict);
    }

    pub(crate) fn queued(&self, is_frozen: bool) {
        let why = Failure::refused(Reason::WaitedInVain.as_str(), "no seat came free in time");
        self.failed(why, Verdict::Pause);
        self.note_freeze(is_frozen);
    }

    pub(crate) fn note_freeze(&self, is_frozen: bool) {
        let (mut latest, now) = (self.latest(), BootClock.now());
        latest.counts_from =
            if is_frozen { now + SILENCE_MAX } else { latest.counts_from.min(now) };
    }

    pub(crate) fn stop_counting(&self, span: Duration) {
        self.latest().counts_from = BootClock.now() + span;
    }

    /// Which limits apply, and from when.
    pub(crate) fn terms(&self) -> (Verdict, Moment) {
        let latest = self.latest();
        (latest.verdict, latest.counts_from)
    }

    /// Why the job has no seat.
    pub(crate) fn why(&self) -> Failure {
        self.latest().why.clone()
    }

    fn latest(&self) -> MutexGuard<'_, Latest> {
        self.0.lock().expect("no panic under this lock")
    }
}

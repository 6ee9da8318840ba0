//! When a paused job has waited too long. The grant freeze after a restore does not count.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::sleep;
use trine_client::clock::{BootClock, Clock, Moment};

/// A server that has not confirmed its freeze for this long is down.
const SILENCE_MAX: Duration = Duration::from_secs(20);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(in crate::commands) struct PauseLimit(Mutex<Timer>);

#[derive(Debug)]
struct Timer {
    end: Moment,
    /// When the freeze was last confirmed, while it lasts.
    frozen_at: Option<Moment>,
}

impl PauseLimit {
    pub(super) fn new(end: Moment) -> Self {
        Self(Mutex::new(Timer { end, frozen_at: None }))
    }

    /// Notes whether the job is waiting for a grant freeze at this moment.
    pub(in crate::commands) fn note(&self, is_frozen: bool, now: Moment) {
        let mut timer = self.0.lock().expect("no panic under this lock");
        timer.end = timer.end_as_of(now);
        timer.frozen_at = is_frozen.then_some(now);
    }

    /// The limit, moved by the freeze up to `now`.
    pub(super) fn end(&self, now: Moment) -> Moment {
        self.0.lock().expect("no panic under this lock").end_as_of(now)
    }

    pub(super) async fn until_reached(&self) {
        while BootClock.now() <= self.end(BootClock.now()) {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

impl Timer {
    fn end_as_of(&self, now: Moment) -> Moment {
        let frozen = self.frozen_at.map_or(Duration::ZERO, |at| now.since(at).min(SILENCE_MAX));
        self.end + frozen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment(Duration::from_secs(seconds))
    }

    #[test]
    fn only_a_confirmed_freeze_moves_the_limit() {
        let limit = PauseLimit::new(at(100));
        limit.note(false, at(10));
        (20..=3_620).step_by(5).for_each(|second| limit.note(true, at(second)));
        limit.note(false, at(3_625));
        assert_eq!(limit.end(at(9_000)), at(100 + 3_605));
        // The server goes down during another freeze.
        limit.note(true, at(3_630));
        assert_eq!(limit.end(at(9_000)), at(100 + 3_605) + SILENCE_MAX);
    }
}

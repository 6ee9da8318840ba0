//! Activity reports, by which the site finds idle seats.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use super::Seat;
use crate::types::clock::Moment;

/// When the application last reported activity.
#[derive(Default)]
pub(in crate::keeper) struct Activity {
    /// Microseconds on the client's clock; 0 before the first report.
    last: AtomicU64,
    /// The idle time to send until the first report. See [`Seat::repeat_idle_ms`].
    repeated_ms: AtomicU64,
    reported: Notify,
}

impl Activity {
    fn report(&self, at: Moment) {
        let micros = u64::try_from(at.0.as_micros()).unwrap_or(u64::MAX).max(1);
        self.last.fetch_max(micros, Ordering::Relaxed);
        self.reported.notify_one();
    }

    pub(in crate::keeper) fn last(&self) -> Option<Moment> {
        let micros = self.last.load(Ordering::Relaxed);
        (micros > 0).then(|| Moment(Duration::from_micros(micros)))
    }

    /// Returns the time since the last report, or `repeated_ms` (zero by default) if there is none.
    pub(in crate::keeper) fn idle(&self, now: Moment) -> Duration {
        let repeated = Duration::from_millis(self.repeated_ms.load(Ordering::Relaxed));
        self.last().map_or(repeated, |last| now.since(last))
    }

    /// Resets the idle time of an application that reports activity. Time spent waiting for a new
    /// lease is not idle time.
    pub(in crate::keeper) fn restart(&self, now: Moment) {
        if self.last().is_some() {
            self.report(now);
        }
    }

    pub(in crate::keeper) async fn after(&self, seen: Option<Moment>) {
        while self.last() <= seen {
            self.reported.notified().await;
        }
    }
}

impl Seat {
    /// Sets the idle time that renewals send, for a holder that reports to the server itself.
    #[doc(hidden)]
    pub fn repeat_idle_ms(&self, idle_ms: u64) {
        self.activity.repeated_ms.store(idle_ms, Ordering::Relaxed);
    }

    /// Reports that the user is active. It only stores the time, so call it for every input event,
    /// and once after the grant.
    ///
    /// The site's idle timeout applies from the first call on. When the timeout passes, the seat
    /// becomes [at risk](super::Standing::AtRisk) with [`SeatIdle`](crate::Reason::SeatIdle). A
    /// call during this notice period keeps the seat. Otherwise the seat becomes
    /// [overdue](super::Standing::Overdue) and is released. The next call then queues for a new
    /// lease.
    pub fn report_activity(&self) {
        self.report_activity_at(self.sources.context.now());
    }

    /// Like [`report_activity`](Self::report_activity), for activity in the past.
    #[doc(hidden)]
    pub fn report_activity_at(&self, at: Moment) {
        self.activity.report(at);
        if let Some(part) = &self.part {
            part.seat.activity.report(at);
        }
    }
}

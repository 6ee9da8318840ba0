//! Activity reports, by which the site finds idle seats.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use super::Seat;
use crate::clock::Moment;

/// When the application last reported activity.
#[derive(Default)]
pub(super) struct Activity {
    /// Microseconds on the client's clock; 0 before the first report.
    last: AtomicU64,
    /// The idle time of a seat that reports no activity.
    repeated_ms: AtomicU64,
    reported: Notify,
}

impl Activity {
    fn report(&self, at: Moment) {
        let micros = u64::try_from(at.0.as_micros()).unwrap_or(u64::MAX).max(1);
        self.last.fetch_max(micros, Ordering::Relaxed);
        self.reported.notify_one();
    }

    pub(super) fn last(&self) -> Option<Moment> {
        let micros = self.last.load(Ordering::Relaxed);
        (micros > 0).then(|| Moment(Duration::from_micros(micros)))
    }

    /// Zero for an application that never reports.
    pub(super) fn idle(&self, now: Moment) -> Duration {
        let repeated = Duration::from_millis(self.repeated_ms.load(Ordering::Relaxed));
        self.last().map_or(repeated, |last| now.since(last))
    }

    /// The time that a user spent waiting for a new lease is not idle time.
    pub(super) fn restart(&self, now: Moment) {
        if self.last().is_some() {
            self.report(now);
        }
    }

    pub(super) async fn after(&self, seen: Option<Moment>) {
        while self.last() <= seen {
            self.reported.notified().await;
        }
    }
}

impl Seat {
    /// Has each renewal report this idle time, for a holder that reports to the server itself.
    #[doc(hidden)]
    pub fn repeat_idle_ms(&self, idle_ms: u64) {
        self.activity.repeated_ms.store(idle_ms, Ordering::Relaxed);
    }

    /// Says that the user is working. It reads the clock and stores it, so call it for every
    /// input event, and once after the grant.
    ///
    /// From the first call on, the site's idle timeout applies. The seat then becomes
    /// [at risk](super::Standing::AtRisk) with [`SeatIdle`](crate::Reason::SeatIdle), and a call during this notice
    /// keeps it. Otherwise it becomes [overdue](super::Standing::Overdue) and is freed. The next
    /// call queues for a new lease, as with [`reacquire`](crate::Acquire::reacquire).
    pub fn report_activity(&self) {
        self.report_activity_at(self.sources.core.now());
    }

    /// The same for activity in the past.
    #[doc(hidden)]
    pub fn report_activity_at(&self, at: Moment) {
        self.activity.report(at);
        if let Some(part) = &self.part {
            part.seat.activity.report(at);
        }
    }
}

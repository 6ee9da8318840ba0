//! Activity reports, and a seat that the site reclaims while its user is away.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use super::keeper::{Keeper, NOTICE_MAX, RETRY_EVERY, has_ended};
use super::state::State;
use super::{Loss, Seat};
use crate::clock::Moment;
use crate::error::{Failure, Reason};
use crate::protocol::Call;

/// The longest time between the renewals of a seat that reports activity, whatever its TTL.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// When the application last reported activity.
#[derive(Default)]
pub(super) struct Activity {
    /// Microseconds on the client's clock; 0 before the first report.
    last: AtomicU64,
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
        self.last().map_or(Duration::ZERO, |last| now.since(last))
    }

    /// The time that a user spent waiting for a new lease is not idle time.
    pub(super) fn restart(&self, now: Moment) {
        if self.last().is_some() {
            self.report(now);
        }
    }

    async fn after(&self, seen: Option<Moment>) {
        while self.last() <= seen {
            self.reported.notified().await;
        }
    }
}

impl Seat {
    /// Says that the user is working. It reads the clock and stores it, so call it for every
    /// input event, and once after the grant.
    ///
    /// From the first call on, the site's idle timeout applies. The seat then becomes
    /// [at risk](super::Standing::AtRisk) with [`Reason::SeatIdle`], and a call during this notice
    /// keeps it. Otherwise it becomes [overdue](super::Standing::Overdue) and is freed. The next
    /// call queues for a new lease, as with [`reacquire`](crate::Acquire::reacquire).
    pub fn report_activity(&self) {
        self.report_activity_at(self.core.now());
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

impl Keeper {
    /// Sleeps until the renewal that is `due`, or until an earlier one must report the idle time.
    pub(super) async fn sleep_until_renewal(&self, due: Moment) {
        let interval = self.idle_timeout().min(REPORT_INTERVAL_MAX);
        loop {
            self.sleep_until(due.min(self.core.now() + interval)).await;
            if self.core.now() >= due || self.activity.last().is_some() {
                return;
            }
        }
    }

    /// Follows a renewal that was refused because nothing happened after `seen`: gives notice,
    /// frees the seat, and takes a new lease when the user returns. True if the seat is lost.
    pub(super) async fn is_lost_to_idleness(&self, why: Failure, seen: Option<Moment>) -> bool {
        let now = self.core.now();
        let stop_at = self.give_notice(why.clone(), self.idle_timeout().min(NOTICE_MAX));
        // As at the end of any hold, the application has a last tenth to stop.
        let free_at = stop_at + stop_at.since(now) / 9;
        let mut seen = seen;
        let renewed = tokio::select! {
            biased;
            renewed = self.renew_when_active(&mut seen) => Some(renewed),
            () = self.sleep_until(free_at) => None,
        };
        match renewed {
            Some(Ok(state)) => return !self.publish(state),
            Some(Err(failure)) if failure.reason == Reason::SeatRevoked => {
                return self.is_final(failure).await;
            }
            _ => {}
        }
        let lease = self.state.borrow().clone();
        self.state.send_modify(|state| state.is_vacant = true);
        self.tell_standing();
        self.core.courtesy(Call::Release(lease.ticket().to_release()), lease.grant.ttl());
        self.activity.after(seen).await;
        self.reacquire(why).await.map_err(|why| self.lose(Loss::Ended(why))).is_err()
    }

    /// Fails if the lease has ended or is revoked. Advances `seen` past reports that were too old.
    async fn renew_when_active(&self, seen: &mut Option<Moment>) -> Result<State, Failure> {
        loop {
            self.activity.after(*seen).await;
            let latest = self.activity.last();
            match self.renew().await {
                Err(failure) if failure.reason == Reason::SeatIdle => *seen = latest,
                Err(failure) if !has_ended(&failure) && failure.reason != Reason::SeatRevoked => {
                    tokio::time::sleep(RETRY_EVERY).await;
                }
                decided => return decided,
            }
        }
    }

    fn idle_timeout(&self) -> Duration {
        self.state.borrow().details.idle_timeout.unwrap_or(Duration::MAX)
    }
}

//! The schedule of a live lease: when it is renewed, and when its seat starts to look for another.

use std::time::Duration;

use crate::keeper::order::{BORROW_SWITCH_LEAD, PAUSE};
use crate::keeper::state::State;
use crate::sources::source::Kind;
use crate::types::clock::Moment;
use crate::types::hold::Hold;
use crate::types::retry;
use crate::types::time::millis;

/// The longest time between checks of a license or a borrow on this machine.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The longest time between renewals at a server, whatever the TTL. Renewals are how the client
/// learns of a revocation or a maintenance window.
const RENEW_INTERVAL_MAX: Duration = Duration::from_secs(45);
/// The longest time between the renewals of a seat that reports activity.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
pub(super) struct Renewals {
    /// When the last renewal began.
    pub(super) began: Moment,
    /// The time of the activity that the last renewal reported.
    pub(super) reported: Option<Moment>,
    pub(super) next: Moment,
    /// When the hold needs a renewal. Before that, an outage puts nothing at risk.
    needed_at: Moment,
    failures: u32,
    /// When the seat starts to search for another lease, unless a renewal succeeds first.
    pub(super) move_at: Moment,
    /// A restored server has the lease, and does not renew it during the grant freeze.
    pub(super) is_frozen: bool,
}

impl Renewals {
    /// Creates the schedule that follows a grant or a renewal.
    pub(super) fn new(state: &State, now: Moment, jitter: u64) -> Self {
        let (hold, usual) = (state.held.hold, state.held.hold.last(state.ttl()));
        let period = hold.until().since(hold.start());
        let needed_at = usual.renew_at(jitter);
        let check_at = Hold::counted(now, 0, 3 * millis(RENEW_INTERVAL_MAX)).renew_at(jitter);
        let move_at = match state.kind {
            Kind::Local => Moment::NEVER,
            Kind::Borrowed => hold.start() + (period - BORROW_SWITCH_LEAD.min(period / 2)),
            // Later than a failover takes, and before `trine run` stops its job.
            Kind::Server => usual.start() + usual.length() / 2,
        };
        let next = needed_at.min(check_at);
        let mut renewals = Self {
            began: now,
            reported: None,
            next,
            needed_at,
            failures: 0,
            move_at,
            is_frozen: false,
        };
        renewals.check_again(state, now);
        renewals
    }

    /// Schedules the next check of a license or a borrow on this machine.
    pub(super) fn check_again(&mut self, state: &State, now: Moment) {
        self.next = match state.kind {
            Kind::Local => now + CHECK_INTERVAL_MAX.min(state.ttl() / 3),
            Kind::Borrowed if now < self.move_at => self.move_at.min(now + CHECK_INTERVAL_MAX),
            Kind::Borrowed => state.ends_at.min(now + PAUSE),
            Kind::Server => self.next,
        };
    }

    /// Returns when the next renewal is due. A seat that reports activity is renewed at least once
    /// in each idle timeout, whatever the TTL, because renewals carry the idle time.
    pub(super) fn due(&self, state: &State, reports_activity: bool) -> Moment {
        if state.kind != Kind::Server || !reports_activity {
            return self.next;
        }
        self.next.min(self.began + state.idle_timeout().min(REPORT_INTERVAL_MAX))
    }

    pub(super) fn failed(&mut self, now: Moment, jitter: u64) {
        self.next = now + retry::pause(self.failures, jitter).min(PAUSE);
        self.failures = self.failures.saturating_add(1);
    }

    /// Backs off during an outage. Returns `false` if the hold needs a renewal now.
    pub(super) fn postpone(&mut self, now: Moment, jitter: u64) -> bool {
        if now >= self.needed_at {
            return false;
        }
        let pause = common::backoff::exponential(PAUSE, RENEW_INTERVAL_MAX, self.failures);
        self.next = self.needed_at.min(now + pause.mul_f64(0.25 + (jitter % 1_000) as f64 / 4e3));
        true
    }
}

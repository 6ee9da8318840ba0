//! The precedence of *survivors*, the programs that had a seat before a restore.
//!
//! A survivor can only ask for its seat once it reaches the cluster, which may be long after the
//! restore. From level 7, the freeze therefore lasts until the *opening*, a minute after the first
//! request of an application. Survivors also go first in the queues for a day.

use license::product::ProductName;

use crate::command::{AcquireOption, Route};
use crate::ledger::Ledger;
use crate::level::Level;
use crate::limits::TOKENS_PER_EPOCH;
use crate::seats::admission::Line;
use crate::seats::lease::are_alternatives;
use crate::seats::pool::Rank;
use crate::state::State;
use crate::time::ClusterTime;

/// How long survivors have to return, once the address that they use works.
const RETURN_MS: u64 = 60_000;
/// The same after a request that went past the balancers. An operator may be testing the nodes
/// before installing those, but a site that has lost them must not stay frozen.
const RETURN_PAST_BALANCERS_MS: u64 = 3_600_000;
/// How long after a restore survivors go first.
const PRECEDENCE_MS: u64 = 86_400_000;
/// How long a start stays queued after the opening, so that an entry is applied in that time.
const START_MARGIN_MS: u64 = 2_000;
/// The opening before the first request.
const UNKNOWN: ClusterTime = ClusterTime(u64::MAX);

impl State {
    /// Makes a new freeze wait for the first request. A freeze of less than a minute does not wait,
    /// because only an operator can have chosen it.
    pub(crate) fn await_applications(&mut self, freeze_ms: u64) {
        if self.scalars.level >= Level::SEVEN && freeze_ms >= RETURN_MS {
            self.tagged.opening.insert((), UNKNOWN);
        }
    }
}

impl Ledger {
    /// Returns the time before which no product opens. Before the first request, that is a minute
    /// from now.
    pub(super) fn opening(&self) -> ClusterTime {
        match self.state.tagged.opening.get(&()) {
            None => ClusterTime(0),
            Some(&UNKNOWN) => self.opening_after(Route::Usual),
            Some(opening) => *opening,
        }
    }

    fn opening_after(&self, route: Route) -> ClusterTime {
        self.clock().plus_millis(match route {
            Route::Usual => RETURN_MS,
            Route::PastBalancers => RETURN_PAST_BALANCERS_MS,
        })
    }

    /// Returns whether a request on this route would bring the end of the freeze forward.
    pub fn awaits_request(&self, route: Route) -> bool {
        self.state.tagged.opening.get(&()).is_some_and(|it| *it > self.opening_after(route))
    }

    /// Returns whether requests have come, but all of them past the balancers.
    pub fn awaits_balancers(&self) -> bool {
        self.awaits_request(Route::Usual) && !self.awaits_request(Route::PastBalancers)
    }

    /// Returns whether the freeze leaves a product no free seat to show. It shows them once only the
    /// first request is missing, because a scheduler starts no job while none is free.
    pub(crate) fn hides_free_seats(&self, product: &ProductName) -> bool {
        let may_be_in_use = self.lost_leases_end(product) > Some(self.clock());
        self.frozen_until(product).is_some()
            && (may_be_in_use || !self.awaits_request(Route::PastBalancers))
    }

    pub(crate) fn note_request(&mut self, route: Route) {
        if self.awaits_request(route) {
            self.state.tagged.opening.insert((), self.opening_after(route));
        }
    }

    /// Returns a request's rank. `Reclaim` and `Paused` count if the freeze blocks the request, or
    /// if it names a lease from before a recent restore.
    pub(crate) fn rank(&self, lines: &[Line], options: &[AcquireOption]) -> Rank {
        let restored = self.state.scalars.restored.as_ref();
        let is_recent =
            restored.is_some_and(|it| self.clock() < it.from.plus_millis(PRECEDENCE_MS));
        let is_earlier = |option: &AcquireOption| matches!(option, AcquireOption::FormerToken(it) if it.0 <= self.epoch() * TOKENS_PER_EPOCH);
        let counts = (is_recent && options.iter().any(is_earlier))
            || is_blocked(lines, |line| self.frozen_until(&line.wanted.product).is_some());
        if counts && options.contains(&AcquireOption::Reclaim) {
            Rank::Running
        } else if counts && options.contains(&AcquireOption::Paused) {
            Rank::Paused
        } else {
            Rank::Newcomer
        }
    }

    /// Returns until when to queue a start that only the last minute before the opening holds back.
    pub(crate) fn wait_for_opening(
        &self,
        lines: &[Line],
        options: &[AcquireOption],
    ) -> Option<ClusterTime> {
        let may_be_in_use =
            |line: &Line| self.lost_leases_end(&line.wanted.product) > Some(self.clock());
        let waits = options.contains(&AcquireOption::Start)
            && self.clock() < self.opening()
            && !self.awaits_request(Route::Usual)
            && !is_blocked(lines, may_be_in_use);
        waits.then(|| self.opening().plus_millis(START_MARGIN_MS))
    }
}

/// Returns whether a request cannot be granted without a line that `is_closed`.
fn is_blocked(lines: &[Line], is_closed: impl Fn(&Line) -> bool) -> bool {
    if are_alternatives(lines) { lines.iter().all(is_closed) } else { lines.iter().any(is_closed) }
}

//! The retry policy of an acquire, shared by the client and the agent. It does no IO: the
//! caller reports each send and its result, and is told what to do next.
//!
//! A request is first resent under the same id, which is always safe. If that id fails
//! permanently, [`Attempts::new_id`] decides whether to use a new one. [`retry`] handles the
//! failover of one send between servers.

use std::time::Duration;

use wire::seats::{HOLD_OPEN_MS_MAX, NOT_AFTER_AHEAD_MS, SeatRequest};
use wire::v1;

use crate::types::clock::Moment;
use crate::types::error::{CallError, Failure, Outcome, Reason};
use crate::types::lease::Place;
use crate::types::retry;
use crate::types::time::millis;

/// The longest wait: 24 h, less the possible error in cluster time.
pub(crate) const WAIT_MS_MAX: u64 = 86_400_000 - NOT_AFTER_AHEAD_MS;
/// The interval between polls that the node does not hold open.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Keeps a server's reply from turning polls into a busy loop.
const HOLD_OPEN_MIN: Duration = Duration::from_millis(100);
/// The number of refusals for a wrong estimate of cluster time at which the acquire fails.
const TIME_REFUSALS_MAX: u32 = 3;
/// The longest time for which a server may queue a start beyond its wait.
const START_WAIT_MAX: Duration = Duration::from_secs(90);
/// The first pause while a cluster is being restored. It doubles up to the maximum, because
/// reissuing the licenses can take hours.
const RESTORE_PAUSE: Duration = Duration::from_secs(1);
const RESTORE_PAUSE_MAX: Duration = Duration::from_secs(32);

/// Returns `not_after` and the end of the wait (0 for none), for a request made at `cluster_ms`.
pub fn times(cluster_ms: u64, wait_ms: u64) -> (u64, u64) {
    let ahead = |ms| cluster_ms.saturating_add(ms);
    (ahead(NOT_AFTER_AHEAD_MS), if wait_ms == 0 { 0 } else { ahead(wait_ms.min(WAIT_MS_MAX)) })
}

/// The state of one acquire, across its request ids.
#[derive(Debug)]
pub struct Attempts {
    /// When the wait and the retries end. Cluster time stops in an outage; this clock does not.
    end: Moment,
    /// When retries end. Moves to `end` once the request may be queued.
    deadline: Moment,
    first_deadline: Moment,
    ttl: Duration,
    has_chosen_id: bool,
    has_chosen_time: bool,
    resends_in_outage: bool,
    time_refusals: u32,
    was_withdrawn: bool,
    restore_pauses: u32,
    current: Current,
}

/// The state of the current request id.
#[derive(Debug)]
struct Current {
    place: Option<Place>,
    /// A send may have been granted or queued without its reply arriving.
    in_doubt: bool,
    hold_open_max: Duration,
    /// When the last send began, and how long the node was asked to hold it open.
    sent: Moment,
    held_open: Duration,
}

impl Current {
    fn new(now: Moment, ttl: Duration) -> Self {
        // A hold counts from the send, so a long poll would use up a short lease.
        let hold_open_max = Duration::from_millis(HOLD_OPEN_MS_MAX.into()).min(ttl / 3);
        Self { place: None, in_doubt: false, hold_open_max, sent: now, held_open: Duration::ZERO }
    }
}

impl Attempts {
    /// Retries for `patience`, and for `wait` longer once the request is queued.
    pub fn new(now: Moment, patience: Duration, wait: Duration, ttl: Duration) -> Self {
        let deadline = now + patience;
        Self {
            end: deadline + wait,
            deadline,
            first_deadline: deadline,
            ttl,
            has_chosen_id: false,
            has_chosen_time: false,
            resends_in_outage: false,
            time_refusals: 0,
            was_withdrawn: false,
            restore_pauses: 0,
            current: Current::new(now, ttl),
        }
    }

    /// Resends throughout an outage, until the wait and the retry deadline have both passed. This
    /// is for a proxy, whose individual sends give up earlier.
    #[must_use]
    pub fn resending_in_outage(self) -> Self {
        Self { deadline: self.end, first_deadline: self.end, resends_in_outage: true, ..self }
    }

    /// Records whether the application chose the id or `not_after`. Neither can then be replaced.
    pub(super) fn with_chosen(self, has_chosen_id: bool, has_chosen_time: bool) -> Self {
        Self { has_chosen_id, has_chosen_time, ..self }
    }

    pub(super) fn deadline(&self) -> Moment {
        self.deadline
    }

    pub(super) fn end(&self) -> Moment {
        self.end
    }

    /// Returns the request's last known position in the queue.
    pub fn place(&self) -> Option<Place> {
        self.current.place
    }

    /// Returns the longest time that a node should hold the next send open (a long poll).
    pub fn hold_open_max(&self) -> Duration {
        self.current.hold_open_max
    }

    /// Returns the pause before the next poll of the queue, or `None` while long polls work.
    pub fn poll_pause(&self, now: Moment, can_hold_open: bool) -> Option<Duration> {
        let Current { sent, held_open, hold_open_max, .. } = self.current;
        let since = now.since(sent);
        (!can_hold_open || since < held_open / 2)
            .then(|| POLL_INTERVAL.min(hold_open_max).saturating_sub(since))
    }

    /// Records a send that the node may hold open for `held_open`.
    pub fn sending(&mut self, now: Moment, held_open: Duration) {
        (self.current.sent, self.current.held_open) = (now, held_open);
    }

    /// Prolongs the wait if the server has queued a start beyond it, until a grant freeze ends.
    pub fn follow_longer_wait(
        &mut self,
        request: &SeatRequest,
        queued: &v1::Queued,
        stamp_ms: u64,
        now: Moment,
    ) {
        if self.current.place.is_none() && queued.wait_until_ms > request.wait_until_ms {
            let left = Duration::from_millis(queued.wait_until_ms.saturating_sub(stamp_ms));
            self.end = self.end.max(now + left.min(START_WAIT_MAX) + POLL_INTERVAL);
        }
    }

    /// Records a reply with a queue position. If this succeeds, the caller must poll again.
    ///
    /// # Errors
    /// The wait is over. The request must be withdrawn.
    pub fn queued(
        &mut self,
        queued: &v1::Queued,
        stamp_ms: u64,
        now: Moment,
    ) -> Result<(), CallError> {
        let current = &mut self.current;
        current.place = Some(Place { position: queued.position, length: queued.length });
        // Poll well before the position is lost.
        let position_lasts = Duration::from_millis(queued.ask_before_ms.saturating_sub(stamp_ms));
        current.hold_open_max = current.hold_open_max.min(HOLD_OPEN_MIN.max(position_lasts / 3));
        if now >= self.end {
            let message = "no seat came free in time, by this machine's clock";
            return Err(Failure::new(Outcome::Unknown, Reason::WaitedInVain, message).into());
        }
        // The position outlasts an outage, so the retries must too.
        self.deadline = self.end;
        Ok(())
    }

    /// Records a failed send, and returns the pause before resending under the same id.
    ///
    /// # Errors
    /// The id has failed permanently. The error's outcome accounts for all of its sends.
    pub fn failed(
        &mut self,
        error: CallError,
        now: Moment,
        jitter: impl FnOnce() -> u64,
    ) -> Result<Duration, CallError> {
        let is_queued = self.current.place.is_some();
        // A cluster that had queued the request and is now empty is about to be restored.
        if is_queued && error.reason() == Reason::NotFormed && now < self.end {
            return Ok(self.restore_pause(0, now, jitter()));
        }
        // A send that was held open may have been queued.
        let may_be_queued = is_queued || !self.current.held_open.is_zero();
        if matches!(error, CallError::Unknown(_)) && may_be_queued && self.deadline < self.end {
            (self.deadline, self.current.in_doubt) = (self.end, true);
            return Ok(Duration::ZERO);
        }
        if self.resends_in_outage && retry::is_undecided(error.failure()) {
            self.current.in_doubt = true;
            if now < self.deadline {
                return Ok(POLL_INTERVAL.saturating_sub(now.since(self.current.sent)));
            }
        }
        let in_doubt = self.current.in_doubt || is_queued;
        Err(if in_doubt { retry::final_error(error.failure().clone(), true) } else { error })
    }

    /// After an id has failed permanently, returns the pause before trying a new one, or `None` to
    /// give up. `in_doubt` means that the old id's outcome is unknown, so it must be withdrawn.
    pub fn new_id(
        &mut self,
        reason: Reason,
        in_doubt: bool,
        now: Moment,
        jitter: impl FnOnce() -> u64,
    ) -> Option<Duration> {
        if self.has_chosen_time || (self.has_chosen_id && in_doubt) {
            return None;
        }
        let pause = match reason {
            _ if retry::is_wrong_time(reason) => {
                self.time_refusals += 1;
                (self.time_refusals < TIME_REFUSALS_MAX).then_some(Duration::ZERO)?
            }
            _ if self.has_chosen_id || now >= self.deadline => return None,
            // The request lost its queue position in an outage.
            Reason::Withdrawn if !std::mem::replace(&mut self.was_withdrawn, true) => {
                Duration::ZERO
            }
            Reason::Withdrawn => POLL_INTERVAL.min(self.end.since(now)),
            // The request was queued, and the restored cluster has yet to prove its shares of the
            // license (see `Reason::SharesMissing`).
            Reason::SharesMissing if self.deadline > self.first_deadline => {
                self.restore_pauses += 1;
                self.restore_pause(self.restore_pauses - 1, now, jitter())
            }
            _ => return None,
        };
        self.current = Current::new(now, self.ttl);
        Some(pause)
    }

    fn restore_pause(&self, earlier: u32, now: Moment, jitter: u64) -> Duration {
        let half = common::backoff::exponential(RESTORE_PAUSE, RESTORE_PAUSE_MAX, earlier) / 2;
        (half + Duration::from_millis(jitter % millis(half))).min(self.end.since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u32) -> Moment {
        Moment(SECOND * seconds)
    }

    /// Retries for 10 s, waits for 60 s.
    fn client() -> Attempts {
        Attempts::new(at(0), SECOND * 10, SECOND * 60, SECOND * 30)
    }

    fn enqueue(attempts: &mut Attempts, now: Moment) -> Result<(), CallError> {
        let queued = v1::Queued { position: 1, length: 1, wait_until_ms: 0, ask_before_ms: 9_000 };
        attempts.queued(&queued, 0, now)
    }

    fn fail(
        attempts: &mut Attempts,
        outcome: Outcome,
        reason: Reason,
        now: Moment,
    ) -> Result<Duration, Outcome> {
        let error = Failure::new(outcome, reason, "").into();
        attempts.failed(error, now, || 0).map_err(|error| match error {
            CallError::Refused(_) => Outcome::Refused,
            CallError::NotDone(_) => Outcome::NotDone,
            CallError::Unknown(_) => Outcome::Unknown,
        })
    }

    #[test]
    fn a_queued_request_is_retried_until_its_wait_ends() {
        let mut attempts = client();
        assert_eq!(attempts.deadline(), at(10));
        enqueue(&mut attempts, at(1)).unwrap();
        assert_eq!((attempts.deadline(), attempts.hold_open_max()), (at(70), SECOND * 3));
        assert_eq!(enqueue(&mut attempts, at(70)).unwrap_err().reason(), Reason::WaitedInVain);
    }

    #[test]
    fn polls_are_spaced_unless_the_node_holds_them_open() {
        let mut attempts = client();
        attempts.sending(at(0), SECOND * 4);
        assert_eq!(attempts.poll_pause(at(0), true), Some(SECOND));
        assert_eq!(attempts.poll_pause(at(4), true), None);
        attempts.sending(at(4), Duration::ZERO);
        assert_eq!(attempts.poll_pause(at(4), false), Some(SECOND));
    }

    #[test]
    fn once_queued_only_a_remembered_refusal_settles_the_id() {
        for mut attempts in [client(), client().resending_in_outage()] {
            let full =
                |attempts: &mut _| fail(attempts, Outcome::Refused, Reason::LedgerFull, at(1));
            assert_eq!(full(&mut attempts), Err(Outcome::Refused));
            enqueue(&mut attempts, at(1)).unwrap();
            assert_eq!(full(&mut attempts), Err(Outcome::Unknown));
            let settled = fail(&mut attempts, Outcome::Refused, Reason::WaitedInVain, at(1));
            assert_eq!(settled, Err(Outcome::Refused));
        }
    }

    #[test]
    fn a_request_that_was_queued_before_a_restore_may_hold_a_seat() {
        let mut attempts = client();
        let frozen = |attempts: &mut _| fail(attempts, Outcome::Refused, Reason::Restored, at(1));
        assert_eq!(frozen(&mut attempts), Err(Outcome::Refused));
        enqueue(&mut attempts, at(1)).unwrap();
        assert_eq!(frozen(&mut attempts), Err(Outcome::Unknown));
    }

    #[test]
    fn a_proxy_resends_in_an_outage_and_then_reports_an_unknown_outcome() {
        let outage =
            |attempts: &mut _, now| fail(attempts, Outcome::NotDone, Reason::NoQuorum, now);
        assert_eq!(outage(&mut client(), at(0)), Err(Outcome::NotDone));
        let mut proxy = client().resending_in_outage();
        assert_eq!(outage(&mut proxy, at(0)), Ok(SECOND));
        assert_eq!(outage(&mut proxy, at(69)), Ok(Duration::ZERO));
        assert_eq!(outage(&mut proxy, at(70)), Err(Outcome::Unknown));
    }

    #[test]
    fn a_new_id_is_used_only_after_a_failure_that_it_can_fix() {
        let gets_new_id = |mut attempts: Attempts, reason, in_doubt| {
            attempts.new_id(reason, in_doubt, at(1), || 0).is_some()
        };
        assert!(gets_new_id(client(), Reason::Withdrawn, false));
        assert!(gets_new_id(client(), Reason::TooFarAhead, true));
        assert!(!gets_new_id(client(), Reason::NoSeatFree, false));
        assert!(!gets_new_id(client(), Reason::SharesMissing, false));
        assert!(gets_new_id(client().with_chosen(true, false), Reason::TooLate, false));
        assert!(!gets_new_id(client().with_chosen(true, false), Reason::TooFarAhead, true));
        assert!(!gets_new_id(client().with_chosen(true, false), Reason::Withdrawn, false));
        assert!(!gets_new_id(client().with_chosen(false, true), Reason::TooLate, false));
    }

    #[test]
    fn new_ids_are_limited_by_count_and_by_time() {
        let mut attempts = client();
        let wrong =
            [(); 3].map(|()| attempts.new_id(Reason::TooLate, false, at(1), || 0).is_some());
        assert_eq!(wrong, [true, true, false]);
        let mut withdrawn = |now| attempts.new_id(Reason::Withdrawn, false, now, || 0);
        assert_eq!(
            [at(1), at(2), at(10)].map(&mut withdrawn),
            [Some(Duration::ZERO), Some(SECOND), None]
        );

        let mut attempts = client();
        enqueue(&mut attempts, at(1)).unwrap();
        let mut pause = |now| attempts.new_id(Reason::SharesMissing, false, now, || 0);
        assert_eq!([at(2), at(3), at(69)].map(&mut pause), [SECOND / 2, SECOND, SECOND].map(Some));
    }
}

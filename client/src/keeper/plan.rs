//! The state machine that decides when a seat is renewed, takes another lease, or is lost. It does
//! no IO: `keeper::task` reports events and carries out the actions.

mod renewals;
mod restore;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use common::backoff::exponential;
use license::terms::Feature;

use self::renewals::Renewals;
use super::order::{self, Constraints, CurrentSource, PAUSE, RestorePriority};
use super::rule::{self, PauseClock, Verdict};
use super::search::Found;
use super::seat::{Loss, SLEEP_MAX};
use super::state::{Recovery, State, late_renewal};
use crate::sources::borrowed::BORROW_OVER;
use crate::sources::source::{Held, Kind, Lease};
use crate::types::clock::Moment;
use crate::types::error::{AcquireError, Failure, Reason};
use crate::types::hold::Hold;
use crate::types::retry;

/// The longest that a revoked or idle seat stays usable after the client learns of it.
const NOTICE_MAX: Duration = Duration::from_secs(60);
/// The longest time between the requests of a seat that waits for its license.
const LAPSE_PAUSE_MAX: Duration = Duration::from_secs(30);

pub(super) enum Event {
    /// Time has passed, or the user was active.
    Tick,
    /// With `None`, the lease is unchanged.
    Renewed(Option<Held>),
    NotRenewed {
        why: Failure,
        has_moved: bool,
    },
    Found(Found),
    NotFound(AcquireError),
}

pub(super) enum Action {
    Renew,
    StopRenewing,
    /// Starts a search, and cancels any that is running.
    Search {
        wanted: SearchParams,
        wait: Duration,
        may_sync: bool,
    },
    StopSearching,
    End {
        lease: Arc<dyn Lease>,
        must_release: bool,
    },
}

/// The parameters of the search that a seat needs. A running search continues while they stay the
/// same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SearchParams {
    pub(super) constraints: Constraints,
    /// Until when the request may wait in a queue.
    until: Moment,
    /// An unreachable server gets only the time of one attempt.
    pub(super) is_brief: bool,
    /// The lease's server was restored, and its queue replies tell whether grants are frozen.
    pub(super) follows_restore: bool,
}

#[derive(Debug, Clone)]
enum Phase {
    /// The lease is being renewed, whether or not the renewals succeed.
    Live(Renewals),
    /// The site reclaims the seat at `free_at`, unless there is activity after `idle_since`.
    Idle { renewals: Renewals, free_at: Moment, idle_since: Option<Moment> },
    /// The seat was reclaimed. Activity after `idle_since` brings a new lease.
    ReleasedIdle { why: Failure, idle_since: Option<Moment> },
    /// The lease is over, and the seat looks for another.
    Ended(Failure, AfterEnd),
    /// An operator revoked the seat, and the notice period is running.
    Notice(Failure),
}

/// What happens after a lease has ended, if the search finds no other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AfterEnd {
    Lost,
    /// The seat was revoked, and stays usable for the notice period.
    Notice,
    /// A restore has lost the lease. The seat queues ahead of new programs, and stays usable within
    /// its hold and the outage tolerance.
    FollowRestore,
    /// The program may still run, within its hold and the outage tolerance. It does so until the
    /// lease's server refuses a new lease.
    Recover,
    /// The seat queues, and the search is repeated until the pause is over.
    Retry,
}

struct Searches {
    next: Moment,
    failures: u32,
    /// The running search, and whether it began after the lease had ended.
    running: Option<(SearchParams, bool)>,
}

pub(super) struct Plan {
    phase: Phase,
    is_renewing: bool,
    searches: Searches,
    /// When a restored server last confirmed its grant freeze.
    frozen_at: Moment,
    /// The restored server has reported that its grant freeze is over.
    is_freeze_over: bool,
    /// Present while the program must not run.
    pause: Option<PauseClock>,
}

impl Plan {
    /// Creates the plan for a new lease.
    pub(super) fn new(state: &State, now: Moment, jitter: u64) -> Self {
        let mut renewals = Renewals::new(state, now, jitter);
        if state.held.details.as_ref().is_some_and(|details| details.extendable) {
            renewals.next = now;
        }
        Self::live(renewals, now)
    }

    fn live(renewals: Renewals, now: Moment) -> Self {
        let searches = Searches { next: now, failures: 0, running: None };
        Self {
            phase: Phase::Live(renewals),
            is_renewing: false,
            searches,
            frozen_at: now,
            is_freeze_over: false,
            pause: None,
        }
    }

    /// Handles one event, and returns the actions to carry out. `active` is the time of the user's
    /// last reported activity.
    pub(super) fn step(
        &mut self,
        state: &mut State,
        event: Event,
        (now, active): (Moment, Option<Moment>),
        jitter: impl Fn() -> u64,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        match event {
            Event::Tick => {}
            Event::Renewed(None) => self.renewal_ended().check_again(state, now),
            Event::Renewed(Some(held)) => {
                let is_longer = held.hold.until() > state.held.hold.until();
                state.renewed(held);
                let mut renewals = Renewals::new(state, now, jitter());
                if !is_longer {
                    // This happens near a license's end. The next renewal must not be due at once.
                    renewals.next = renewals.next.max(now + (state.ttl() / 20).min(PAUSE));
                }
                *self = Self::live(renewals, now);
                actions.push(Action::StopSearching);
            }
            Event::NotRenewed { why, has_moved } => {
                self.renewal_ended().failed(now, jitter());
                actions.extend(self.not_renewed(state, why, has_moved, now, jitter()));
            }
            Event::Found(found) => {
                let old = std::mem::replace(state, State::new(found, state.rules));
                *self = Self::new(state, now, jitter());
                actions.extend([
                    Action::StopRenewing,
                    Action::End { lease: old.held.lease, must_release: true },
                ]);
            }
            Event::NotFound(error) => self.not_found(state, error, now, jitter()),
        }
        actions.extend(self.advance_time(state, now, active));
        actions.extend(self.follow_freeze(state, now));
        self.count_pause(state, now);
        match (self.renewal_due(state, active), &mut self.phase) {
            (None, _) if std::mem::take(&mut self.is_renewing) => {
                actions.push(Action::StopRenewing)
            }
            (Some(due), Phase::Live(renewals) | Phase::Idle { renewals, .. })
                if due <= now && !self.is_renewing =>
            {
                self.is_renewing = true;
                (renewals.began, renewals.reported) = (now, active);
                actions.push(Action::Renew);
            }
            _ => {}
        }
        let (wanted, searches) = (self.wanted(state, now), &mut self.searches);
        // After the freeze, a new request would queue behind the new programs.
        let keeps_place =
            self.is_freeze_over && wanted.as_ref().is_some_and(|it| it.follows_restore);
        let is_outdated = |running: &SearchParams| {
            Some(running) != wanted.as_ref() && !(keeps_place && running.follows_restore)
        };
        if searches.running.take_if(|(running, _)| is_outdated(running)).is_some() {
            actions.push(Action::StopSearching);
        }
        if let Some(wanted) = wanted.filter(|_| searches.running.is_none() && searches.next <= now)
        {
            searches.running = Some((wanted.clone(), matches!(self.phase, Phase::Ended(..))));
            // The portal may be back, or the license may have been renewed there.
            let (wait, may_sync) = (wanted.until.since(now), searches.failures.is_multiple_of(4));
            actions.push(Action::Search { wanted, wait, may_sync });
        }
        actions
    }

    /// Returns the next time at which an [`Event::Tick`] may change something.
    pub(super) fn wake_at(&self, state: &State, now: Moment, active: Option<Moment>) -> Moment {
        let of_phase = match self.phase {
            Phase::Live(Renewals { move_at: at, .. }) | Phase::Idle { free_at: at, .. } => at,
            _ => Moment::NEVER,
        };
        let times = [of_phase, self.searches.next, state.held.hold.until(), state.usable_until()];
        let times = times.into_iter().chain(self.renewal_due(state, active));
        let times = times.chain(self.pause.map(|_| now + SLEEP_MAX));
        times.filter(|time| *time > now).min().unwrap_or(Moment::NEVER)
    }

    /// Returns whether a report of activity must cause an [`Event::Tick`].
    pub(super) fn awaits_user(&self) -> bool {
        matches!(self.phase, Phase::Idle { .. } | Phase::ReleasedIdle { .. })
    }

    fn renewal_ended(&mut self) -> &mut Renewals {
        self.is_renewing = false;
        match &mut self.phase {
            Phase::Live(renewals) | Phase::Idle { renewals, .. } => renewals,
            phase => unreachable!("a renewal was under way in {phase:?}"),
        }
    }

    fn renewal_due(&self, state: &State, active: Option<Moment>) -> Option<Moment> {
        match &self.phase {
            Phase::Live(renewals) => Some(renewals.due(state, active.is_some())),
            Phase::Idle { renewals, idle_since, .. } if active > *idle_since => Some(renewals.next),
            _ => None,
        }
    }

    fn not_renewed(
        &mut self,
        state: &mut State,
        why: Failure,
        has_moved: bool,
        now: Moment,
        jitter: u64,
    ) -> Option<Action> {
        let (lease, hold) = (Arc::clone(&state.held.lease), state.held.hold);
        let has_ended = matches!(why.reason, Reason::LeaseEnded | Reason::NoSuchLease);
        let after_end = if state.rules.queues() { AfterEnd::Retry } else { AfterEnd::Lost };
        match (state.kind, &mut self.phase) {
            (Kind::Borrowed, _) => self.end(why, after_end, now),
            (Kind::Local, _) => {
                let grace = Hold::counted(now, 0, crate::types::time::millis(state.grace()));
                state.held.hold = std::cmp::min_by_key(hold, grace, Hold::until);
                state.failed(why.clone());
                self.end(why, after_end, now);
                // End the lease now. If the drive returns at another path, the lease would still
                // count against its license.
                return Some(Action::End { lease, must_release: false });
            }
            _ if why.reason == Reason::SeatRevoked => self.end(why, AfterEnd::Notice, now),
            (_, Phase::Idle { free_at, .. }) if has_ended => *free_at = now,
            (_, Phase::Idle { renewals, idle_since, .. }) if why.reason == Reason::SeatIdle => {
                *idle_since = renewals.reported;
            }
            (_, Phase::Idle { renewals, .. }) => renewals.next = now + PAUSE,
            (_, &mut Phase::Live(renewals)) if why.reason == Reason::SeatIdle => {
                let stop_at = state.give_notice(why, now + state.idle_timeout().min(NOTICE_MAX));
                // As with any hold, the last tenth is left for the application to stop.
                let free_at = stop_at + stop_at.since(now) / 9;
                self.phase = Phase::Idle { renewals, free_at, idle_since: renewals.reported };
            }
            _ if has_ended => {
                self.lease_ended(state, why, has_moved, now);
                return Some(Action::End { lease, must_release: false });
            }
            (_, Phase::Live(renewals)) if !why.reason.is_outage() => {
                renewals.move_at = renewals.move_at.min(now);
                // An extended lease is meant to outlast an outage, not a license that has ended.
                state.give_notice(why, now + state.ttl());
            }
            (_, Phase::Live(renewals)) => {
                // A refusal without a log position is from an agent, which itself waits for the
                // end of the freeze.
                if why.reason == Reason::Restored && why.at.is_some() && !hold.is_safe(now) {
                    (renewals.is_frozen, self.frozen_at) = (true, now);
                }
                if !renewals.postpone(now, jitter) {
                    state.failed(why);
                }
            }
            (_, phase) => unreachable!("a renewal was under way in {phase:?}"),
        }
        None
    }

    /// Handles a renewal that failed because the server no longer has the lease.
    fn lease_ended(&mut self, state: &mut State, why: Failure, has_moved: bool, now: Moment) {
        let hold = state.held.hold;
        let is_unknown = why.reason == Reason::NoSuchLease;
        let was_on_purpose = retry::was_ended_on_purpose(&why);
        let is_tolerated =
            (hold.until()..state.usable_until()).contains(&now) || (has_moved && is_unknown);
        let after_end = match state.rules.recovery {
            Recovery::Never => AfterEnd::Lost,
            Recovery::WithinTolerance | Recovery::Once | Recovery::Queue if was_on_purpose => {
                AfterEnd::Lost
            }
            _ if state.is_from_later_restore(&why) && !was_on_purpose => AfterEnd::FollowRestore,
            _ if is_tolerated || (state.rules.queues() && hold.is_safe(now)) => AfterEnd::Recover,
            Recovery::Queue | Recovery::Forever => AfterEnd::Retry,
            Recovery::Once => AfterEnd::Recover,
            Recovery::WithinTolerance => AfterEnd::Lost,
        };
        let is_late = after_end == AfterEnd::Recover && !is_tolerated && !hold.is_safe(now);
        if after_end == AfterEnd::Retry || is_late {
            state.vacate(why.clone());
        }
        self.end(why, after_end, now);
    }

    fn end(&mut self, why: Failure, after_end: AfterEnd, now: Moment) {
        self.phase = Phase::Ended(why, after_end);
        self.searches.next = now;
    }

    fn not_found(&mut self, state: &mut State, error: AcquireError, now: Moment, jitter: u64) {
        let searches = &mut self.searches;
        let began_after_end =
            searches.running.take().is_some_and(|(_, began_after_end)| began_after_end);
        let is_short_of_time = state.kind != Kind::Server && state.held.hold.is_safe(now);
        let failures = if is_short_of_time { 0 } else { searches.failures };
        searches.next = now + order::pause(failures, jitter);
        if state.verdict == Verdict::Lapse && self.pause.is_some() {
            // This may last for days, and a server records each refusal.
            let longest = (state.ttl() / 2).clamp(PAUSE, LAPSE_PAUSE_MAX);
            searches.next = searches.next + (exponential(PAUSE, longest, failures) - PAUSE);
        }
        searches.failures = searches.failures.saturating_add(1);
        // The seat's own borrow may block the request, and a refused request gets no queue
        // position from which `State::queued` would extend the hold.
        if matches!(error.reason(), Reason::StationHolds | Reason::NoSeatFree) && !began_after_end {
            state.add_borrow_grace();
        }
        let Phase::Ended(mut why, after_end) = self.phase.clone() else { return };
        match (after_end, state.kind) {
            _ if !began_after_end => self.searches.next = now,
            (AfterEnd::Lost, Kind::Local) if state.held.hold.is_safe(now) => {
                self.searches.next = self.searches.next.min(state.held.hold.until());
            }
            (AfterEnd::Lost, Kind::Borrowed) => {
                why.message = format!("{BORROW_OVER}, and {error}");
                state.lose(Loss::Ended(why));
            }
            (AfterEnd::Lost, _) => state.lose(Loss::Ended(why)),
            (AfterEnd::Notice, _) => self.give_notice(state, why, now),
            (AfterEnd::Recover, _) if error.reason() == Reason::Restored => {
                self.keeps_waiting_after(state, (&why, &error), now);
                self.end(why, AfterEnd::FollowRestore, now);
            }
            (AfterEnd::FollowRestore, _)
                if self.keeps_waiting_after(state, (&why, &error), now) => {}
            (AfterEnd::Recover | AfterEnd::FollowRestore, _) => match error.failure() {
                Some(outage) if outage.reason.is_outage() => state.failed(outage.clone()),
                _ => {
                    why.message = format!("the lease expired during an outage, and {error}");
                    if !state.rules.queues() {
                        return state.lose(Loss::Ended(why));
                    }
                    state.vacate(why.clone());
                    self.end(why, AfterEnd::Retry, now);
                }
            },
            // What has stopped the node-locked license decides, whatever the servers say.
            (AfterEnd::Retry, Kind::Local) => {}
            (AfterEnd::Retry, _) => match error {
                AcquireError::Refused(refusal)
                    if !order::is_transient(refusal.reason) && !state.rules.queues() =>
                {
                    state.lose(Loss::Ended(refusal));
                }
                error => state.request_failed(error.failure().cloned().unwrap_or(why)),
            },
        }
    }

    /// Applies the rule for a lost seat while the program must not run.
    fn count_pause(&mut self, state: &mut State, now: Moment) {
        let is_paused = state.lost.is_none() && (state.is_vacant || now >= state.usable_until());
        // A revoked seat has its own end, and an idle one waits for its user.
        let is_exempt =
            self.awaits_user() || matches!(self.phase, Phase::Ended(_, AfterEnd::Notice));
        if !is_paused || is_exempt || state.rules.recovery != Recovery::Queue {
            self.pause = None;
            return;
        }
        let why = state.why().unwrap_or_else(late_renewal);
        let counts_from = if why.reason == Reason::Restored { now } else { Moment(Duration::ZERO) };
        let pause = self.pause.get_or_insert(PauseClock::new(state.rules.pause_limit, now));
        if pause.is_over(state.verdict, counts_from, now) {
            state.lose(Loss::Ended(rule::without_repair(why)));
        }
    }

    fn give_notice(&mut self, state: &mut State, why: Failure, now: Moment) {
        state.give_notice(why.clone(), now + NOTICE_MAX);
        self.phase = Phase::Notice(why);
    }

    fn advance_time(
        &mut self,
        state: &mut State,
        now: Moment,
        active: Option<Moment>,
    ) -> Option<Action> {
        let mut action = None;
        loop {
            let cannot_move = state.kind == Kind::Server && !state.rules.may_move;
            match self.phase.clone() {
                _ if state.lost.is_some() => return action,
                Phase::Idle { free_at, idle_since, .. } if now >= free_at => {
                    self.phase = Phase::ReleasedIdle {
                        why: state.why().expect("an idle notice records why"),
                        idle_since,
                    };
                    state.is_vacant = true;
                    action = Some(Action::End {
                        lease: Arc::clone(&state.held.lease),
                        must_release: true,
                    });
                }
                Phase::ReleasedIdle { why, idle_since } if active > idle_since => {
                    let never_recovers = state.rules.recovery == Recovery::Never;
                    self.end(
                        why,
                        if never_recovers { AfterEnd::Lost } else { AfterEnd::Retry },
                        now,
                    );
                }
                Phase::Ended(why, AfterEnd::Lost) if cannot_move => state.lose(Loss::Ended(why)),
                Phase::Ended(why, AfterEnd::Notice) if cannot_move => {
                    self.give_notice(state, why, now)
                }
                // Only the application knows when it has stopped, so only it releases the seat.
                Phase::Notice(why) if now >= state.usable_until() => state.lose(Loss::Revoked(why)),
                _ => return action,
            }
        }
    }

    /// Returns the search that the seat needs now, if any. It is the search of a new acquire,
    /// limited to the leases that the running program can use.
    fn wanted(&self, state: &State, now: Moment) -> Option<SearchParams> {
        let is_server = state.kind == Kind::Server;
        let (after_end, move_at) = match &self.phase {
            _ if state.lost.is_some() => return None,
            // The lease may expire just as the freeze ends, so the request must be queued before.
            Phase::Live(it) if it.is_frozen && state.rules.may_move => {
                (Some(AfterEnd::FollowRestore), None)
            }
            Phase::Live(it) if now >= it.move_at && (state.rules.may_move || !is_server) => {
                (None, Some(it.move_at))
            }
            Phase::Ended(_, after_end) => (Some(*after_end), None),
            _ => return None,
        };
        let restore_priority = match after_end {
            Some(AfterEnd::FollowRestore) => Some(state.restore_priority(now)),
            // The server may be restored while the seat waits.
            Some(AfterEnd::Retry) if is_server => Some(RestorePriority::Paused),
            _ => None,
        };
        let pauses = match after_end {
            _ if state.kind == Kind::Borrowed => state.rules.queues(),
            None => is_server && state.rules.queues() && now >= state.usable_until(),
            Some(AfterEnd::FollowRestore) => {
                state.rules.queues() && restore_priority == Some(RestorePriority::Paused)
            }
            Some(after_end) => after_end == AfterEnd::Retry,
        };
        let reacquires = state.rules.reacquires || state.rules.recovery == Recovery::Forever;
        let may_lose_features = (pauses && reacquires) || state.accepts_other_features;
        // A program that named no features relies on those of its grant.
        let replaces = match state.request.items[0].features {
            0 => CurrentSource::Decides,
            _ => CurrentSource::Replaces,
        };
        let current = match after_end {
            _ if !is_server => CurrentSource::Asked,
            // The agent moves this lease only to the same features, but a new one to any.
            None if may_lose_features && state.is_kept_by_agent() => CurrentSource::Asked,
            // Another license at that server may serve, such as a token pool.
            None if state.is_refused_by_ledger() => CurrentSource::Asked,
            // In an outage, the renewals detect when the server is back.
            None | Some(AfterEnd::Lost | AfterEnd::Notice) => CurrentSource::Skipped,
            Some(AfterEnd::Retry) => CurrentSource::Decides,
            Some(AfterEnd::Recover) if state.is_vacant || self.pause.is_some() => {
                CurrentSource::Decides
            }
            Some(AfterEnd::Recover) => replaces,
            Some(AfterEnd::FollowRestore) if restore_priority == Some(RestorePriority::Paused) => {
                CurrentSource::Decides
            }
            Some(AfterEnd::FollowRestore) if state.held.hold.is_safe(now) => CurrentSource::Asked,
            Some(AfterEnd::FollowRestore) => replaces,
        };
        let grant = &state.held.grant;
        let feature = Feature { map: grant.feature_map, text: grant.feature_text.clone() };
        let constraints = Constraints {
            current: Some((state.source, current)),
            feature: (!may_lose_features).then_some(feature),
            restore_priority,
            token: grant.token,
            // A trial's days are not spent on an outage that the license tolerates.
            without_trials: is_server && move_at.is_some_and(|at| now < at + state.tolerance()),
            without_same_server: matches!(after_end, Some(AfterEnd::Lost | AfterEnd::Notice)),
            without_borrows: !state.rules.may_borrow,
        };
        let follows_restore = after_end == Some(AfterEnd::FollowRestore);
        let until = match state.kind {
            _ if pauses || follows_restore => Moment::NEVER,
            Kind::Borrowed => state.ends_at + State::BORROW_GRACE,
            Kind::Local => state.held.hold.until(),
            Kind::Server if after_end.is_none() => Moment::NEVER,
            Kind::Server => Moment(Duration::ZERO),
        };
        let is_brief = !is_server
            || !(state.is_vacant || after_end == Some(AfterEnd::Recover) || follows_restore);
        Some(SearchParams { constraints, until, is_brief, follows_restore })
    }
}

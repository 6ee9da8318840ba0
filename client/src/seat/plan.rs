//! When a seat is renewed, when it moves to another source, and when it is lost. Pure: `keeper`
//! reports events and carries out the actions.

use std::sync::Arc;
use std::time::Duration;

use license::terms::Feature;

use super::Loss;
use super::order::{self, HANDOVER, Limits, PAUSE};
use super::search::Found;
use super::state::State;
use crate::borrow::OVER;
use crate::clock::Moment;
use crate::error::{AcquireError, Failure, Reason};
use crate::hold::Hold;
use crate::retry;
use crate::source::{Held, Kind, Lease};

/// The longest time between checks of a license or a borrow on this machine.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The longest time between renewals at a server, whatever the TTL. They tell of a revocation
/// or a maintenance window.
const RENEW_INTERVAL_MAX: Duration = Duration::from_secs(45);
/// The longest time between the renewals of a seat that reports activity.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The longest that a revoked or idle seat stays usable after the client learns of it.
const NOTICE_MAX: Duration = Duration::from_secs(60);

pub(super) enum Event {
    /// Time has passed, or the user was active.
    Tick,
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
    /// Replaces any search that is under way.
    Search {
        wanted: Wanted,
        wait: Duration,
        may_sync: bool,
    },
    StopSearching,
    End {
        lease: Arc<dyn Lease>,
        is_owed: bool,
    },
}

/// The search that a seat needs. One that is under way goes on while this stays the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) limits: Limits,
    /// Until when it may wait in a queue.
    until: Moment,
    /// An unreachable server gets one try.
    pub(super) is_brief: bool,
}

/// What the application asked for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    /// A lease that has ended is replaced, however long that takes.
    pub(crate) reacquire: bool,
    /// There are other sources, and the application did not choose the lease's id.
    pub(crate) may_move: bool,
    pub(crate) may_borrow: bool,
}

#[derive(Debug, Clone)]
enum Phase {
    /// The lease is renewed, or renewals are tried.
    Live,
    /// The site reclaims the seat at this time, unless the user returns.
    Idle(Moment),
    /// The seat was reclaimed. Activity brings a new lease.
    Away(Failure),
    /// The lease is over, and the seat looks for another.
    Ended(Failure, Then),
    /// An operator revoked the seat, and its notice runs.
    Notice(Failure),
}

/// What follows if no other lease is found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Then {
    Lost,
    Notice,
    /// Lost, unless the server is still unreachable. It may be asked for a new lease.
    Tolerated,
    /// Another search.
    Again,
}

pub(super) struct Plan {
    rules: Rules,
    phase: Phase,
    /// When the last renewal began, and the activity that it reported.
    last_renewal: (Moment, Option<Moment>),
    renew_at: Moment,
    /// When the hold needs a renewal. Before that, an outage puts nothing at risk.
    needed_at: Moment,
    is_renewing: bool,
    failures: u32,
    /// The activity that the site found too old.
    stale: Option<Moment>,
    /// From when a live lease looks for another source.
    move_at: Moment,
    /// When the hold ends, without a borrow's bridge.
    ends_at: Moment,
    search_at: Moment,
    searches: u32,
    /// The search under way, and whether it began after the lease had ended.
    search: Option<(Wanted, bool)>,
}

impl Plan {
    /// For a new lease.
    pub(super) fn new(rules: Rules, state: &State, now: Moment, jitter: u64) -> Self {
        let plan = Self::renewed(rules, state, now, jitter);
        let is_extendable = state.held.details.as_ref().is_some_and(|details| details.extendable);
        if is_extendable { Self { renew_at: now, ..plan } } else { plan }
    }

    fn renewed(rules: Rules, state: &State, now: Moment, jitter: u64) -> Self {
        let (hold, usual) = (state.held.hold, state.held.hold.last(state.ttl()));
        let (start, ends_at) = (hold.start(), hold.until());
        let (period, needed_at) = (ends_at.since(start), usual.renew_at(jitter));
        let check_at =
            Hold::counted(now, 0, 3 * crate::time::millis(RENEW_INTERVAL_MAX)).renew_at(jitter);
        let move_at = match state.kind {
            Kind::Local => Moment::NEVER,
            Kind::Borrowed => start + (period - HANDOVER.min(period / 2)),
            // Later than a failover takes, and before `trine run` stops its job.
            Kind::Server => usual.start() + usual.length() / 2,
        };
        let mut plan = Self {
            rules,
            phase: Phase::Live,
            last_renewal: (now, None),
            renew_at: needed_at.min(check_at),
            needed_at,
            is_renewing: false,
            failures: 0,
            stale: None,
            move_at,
            ends_at,
            search_at: now,
            searches: 0,
            search: None,
        };
        plan.check_again(state, now);
        plan
    }

    /// `active` is the user's last reported activity.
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
            Event::Renewed(None) => {
                self.is_renewing = false;
                self.check_again(state, now);
            }
            Event::Renewed(Some(held)) => {
                state.renewed(held);
                *self = Self::renewed(self.rules, state, now, jitter());
                actions.push(Action::StopSearching);
            }
            Event::NotRenewed { why, has_moved } => {
                self.is_renewing = false;
                actions.extend(self.not_renewed(state, why, has_moved, now, jitter()));
            }
            Event::Found(found) => {
                let old = std::mem::replace(state, State::new(found));
                *self = Self::new(self.rules, state, now, jitter());
                actions.extend([
                    Action::StopRenewing,
                    Action::End { lease: old.held.lease, is_owed: true },
                ]);
            }
            Event::NotFound(error) => self.not_found(state, error, now, jitter()),
        }
        actions.extend(self.time_passes(state, now, active));
        match self.renewal_due(state, active) {
            None if std::mem::take(&mut self.is_renewing) => actions.push(Action::StopRenewing),
            Some(due) if due <= now && !self.is_renewing => {
                (self.is_renewing, self.last_renewal) = (true, (now, active));
                actions.push(Action::Renew);
            }
            _ => {}
        }
        let wanted = self.wanted(state, now);
        if self.search.take_if(|(running, _)| Some(&*running) != wanted.as_ref()).is_some() {
            actions.push(Action::StopSearching);
        }
        if let Some(wanted) = wanted.filter(|_| self.search.is_none() && self.search_at <= now) {
            self.search = Some((wanted.clone(), matches!(self.phase, Phase::Ended(..))));
            let (wait, may_sync) = (wanted.until.since(now), self.searches == 0);
            actions.push(Action::Search { wanted, wait, may_sync });
        }
        actions
    }

    /// The next time at which a [`Event::Tick`] may change something.
    pub(super) fn wake_at(&self, state: &State, now: Moment, active: Option<Moment>) -> Moment {
        let free_at = if let Phase::Idle(free_at) = self.phase { free_at } else { Moment::NEVER };
        let times =
            [self.move_at, self.search_at, free_at, state.held.hold.until(), state.usable_until()];
        let times = times.into_iter().chain(self.renewal_due(state, active));
        times.filter(|time| *time > now).min().unwrap_or(Moment::NEVER)
    }

    /// Whether a report of activity calls for an [`Event::Tick`].
    pub(super) fn awaits_user(&self) -> bool {
        matches!(self.phase, Phase::Idle(_) | Phase::Away(_))
    }

    /// Schedules the next check of a license or a borrow on this machine.
    fn check_again(&mut self, state: &State, now: Moment) {
        self.renew_at = match state.kind {
            Kind::Local => now + CHECK_INTERVAL_MAX.min(state.ttl() / 3),
            Kind::Borrowed if now < self.move_at => self.move_at.min(now + CHECK_INTERVAL_MAX),
            Kind::Borrowed => self.ends_at.min(now + PAUSE),
            Kind::Server => self.renew_at,
        };
    }

    fn renewal_due(&self, state: &State, active: Option<Moment>) -> Option<Moment> {
        match self.phase {
            // A renewal reports the idle time, whatever the TTL.
            Phase::Live if state.kind == Kind::Server && active.is_some() => {
                let interval = state.idle_timeout().min(REPORT_INTERVAL_MAX);
                Some(self.renew_at.min(self.last_renewal.0 + interval))
            }
            Phase::Live => Some(self.renew_at),
            Phase::Idle(_) if active > self.stale => Some(self.renew_at),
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
        let then = if self.rules.reacquire { Then::Again } else { Then::Lost };
        self.renew_at = now + retry::pause(self.failures, jitter).min(PAUSE);
        self.failures = self.failures.saturating_add(1);
        match (state.kind, &self.phase) {
            (Kind::Borrowed, _) => self.end(why, then, now),
            (Kind::Local, _) => {
                let grace = Hold::counted(now, 0, crate::time::millis(state.grace()));
                state.held.hold = std::cmp::min_by_key(hold, grace, Hold::until);
                state.failed(why.clone());
                self.end(why, then, now);
                // A drive may come back at another path, where this lease would be in the way.
                return Some(Action::End { lease, is_owed: true });
            }
            _ if why.reason == Reason::SeatRevoked => self.end(why, Then::Notice, now),
            (_, Phase::Idle(_)) if has_ended => self.phase = Phase::Idle(now),
            (_, Phase::Idle(_)) if why.reason == Reason::SeatIdle => {
                self.stale = self.last_renewal.1
            }
            (_, Phase::Idle(_)) => self.renew_at = now + PAUSE,
            _ if why.reason == Reason::SeatIdle => {
                let stop_at = state.give_notice(why, now + state.idle_timeout().min(NOTICE_MAX));
                // As at the end of any hold, the application has a last tenth to stop.
                self.phase = Phase::Idle(stop_at + stop_at.since(now) / 9);
                self.stale = self.last_renewal.1;
            }
            _ if has_ended => {
                let is_tolerated = (hold.until()..state.usable_until()).contains(&now)
                    || (has_moved && why.reason == Reason::NoSuchLease);
                if self.rules.reacquire && !is_tolerated {
                    state.vacate(why.clone());
                }
                self.end(why, if is_tolerated { Then::Tolerated } else { then }, now);
                return Some(Action::End { lease, is_owed: false });
            }
            _ if !why.reason.is_outage() => {
                self.move_at = self.move_at.min(now);
                // An extension bridges an outage, not a license that has ended.
                state.give_notice(why, now + state.ttl());
            }
            _ if now < self.needed_at => {
                let pause = PAUSE.saturating_mul(1 << self.failures.min(6)).min(RENEW_INTERVAL_MAX);
                let pause = pause.mul_f64(0.25 + (jitter % 1_000) as f64 / 4e3);
                self.renew_at = self.needed_at.min(now + pause);
            }
            _ => state.failed(why),
        }
        None
    }

    fn end(&mut self, why: Failure, then: Then, now: Moment) {
        (self.phase, self.search_at) = (Phase::Ended(why, then), now);
    }

    fn not_found(&mut self, state: &mut State, error: AcquireError, now: Moment, jitter: u64) {
        let is_last = self.search.take().is_some_and(|(_, began_after_end)| began_after_end);
        let is_short_of_time = state.kind != Kind::Server && state.held.hold.is_safe(now);
        let pause = order::pause(if is_short_of_time { 0 } else { self.searches }, jitter);
        (self.search_at, self.searches) = (now + pause, self.searches.saturating_add(1));
        // The borrow itself is in the way, and these requests are not queued.
        if matches!(error.reason(), Reason::StationHolds | Reason::NoSeatFree) && !is_last {
            state.bridge();
        }
        let Phase::Ended(mut why, then) = self.phase.clone() else { return };
        match (then, state.kind) {
            _ if !is_last => self.search_at = now,
            (Then::Lost, Kind::Local) if state.held.hold.is_safe(now) => {
                self.search_at = self.search_at.min(state.held.hold.until());
            }
            (Then::Lost, Kind::Borrowed) => {
                state.lose(Loss::Ended(Failure { message: format!("{OVER}, and {error}"), ..why }));
            }
            (Then::Lost, _) => state.lose(Loss::Ended(why)),
            (Then::Notice, _) => self.give_notice(state, why, now),
            (Then::Tolerated, _) => match error.failure() {
                Some(outage) if outage.reason.is_outage() => {
                    state.failed(outage.clone());
                    self.phase = Phase::Live;
                }
                _ => {
                    why.message = format!("the lease expired during an outage, and {error}");
                    if !self.rules.reacquire {
                        return state.lose(Loss::Ended(why));
                    }
                    state.vacate(why.clone());
                    self.end(why, Then::Again, now);
                }
            },
            // The user can renew or plug in a node-locked license at any time.
            (Then::Again, Kind::Local) => {}
            (Then::Again, _) => match error {
                AcquireError::Refused(refusal) if !order::may_pass(refusal.reason) => {
                    state.lose(Loss::Ended(refusal));
                }
                error => state.vacate(error.failure().cloned().unwrap_or(why)),
            },
        }
    }

    fn give_notice(&mut self, state: &mut State, why: Failure, now: Moment) {
        state.give_notice(why.clone(), now + NOTICE_MAX);
        self.phase = Phase::Notice(why);
    }

    fn time_passes(
        &mut self,
        state: &mut State,
        now: Moment,
        active: Option<Moment>,
    ) -> Option<Action> {
        let mut action = None;
        loop {
            let is_stuck = state.kind == Kind::Server && !self.rules.may_move;
            match self.phase.clone() {
                _ if state.lost.is_some() => return action,
                Phase::Idle(free_at) if now >= free_at => {
                    self.phase = Phase::Away(state.why().expect("it has had notice"));
                    state.is_vacant = true;
                    action =
                        Some(Action::End { lease: Arc::clone(&state.held.lease), is_owed: true });
                }
                Phase::Away(why) if active > self.stale => self.end(why, Then::Again, now),
                Phase::Ended(why, Then::Lost) if is_stuck => state.lose(Loss::Ended(why)),
                Phase::Ended(why, Then::Notice) if is_stuck => self.give_notice(state, why, now),
                // Only the application knows when it has stopped, so only it releases the seat.
                Phase::Notice(why) if now >= state.usable_until() => state.lose(Loss::Revoked(why)),
                _ => return action,
            }
        }
    }

    fn wanted(&self, state: &State, now: Moment) -> Option<Wanted> {
        let grant = &state.held.grant;
        let feature = || Feature { map: grant.feature_map, text: grant.feature_text.clone() };
        let any =
            Limits { is_move: true, without_borrows: !self.rules.may_borrow, ..Limits::default() };
        // An application that asked to reacquire reads its features again after a pause.
        let same = |any: Limits| Limits { feature: (!self.rules.reacquire).then(feature), ..any };
        let elsewhere =
            |any| Limits { without: Some(state.source), feature: Some(feature()), ..any };
        let at_once = Moment(Duration::ZERO);
        let (limits, until, is_brief) = match (&self.phase, state.kind) {
            _ if state.lost.is_some() => return None,
            (Phase::Live, _) if now < self.move_at => return None,
            (Phase::Live | Phase::Ended(..), Kind::Borrowed) if self.rules.reacquire => {
                (any, Moment::NEVER, true)
            }
            (Phase::Live | Phase::Ended(..), Kind::Borrowed) => {
                (same(any), self.ends_at + State::BRIDGE, true)
            }
            (Phase::Live, Kind::Server) if self.rules.may_move => {
                // A trial's days are not spent on an outage that the license tolerates.
                let without_trials = now < self.move_at + state.tolerance();
                (Limits { without_trials, ..elsewhere(any) }, Moment::NEVER, true)
            }
            (Phase::Ended(_, Then::Again), _) => (any, Moment::NEVER, state.kind == Kind::Local),
            (Phase::Ended(..), Kind::Local) => (same(any), state.held.hold.until(), true),
            (Phase::Ended(_, Then::Tolerated), _) => {
                (Limits { may_change: Some(state.source), ..same(any) }, at_once, false)
            }
            (Phase::Ended(..), _) => (elsewhere(any), at_once, true),
            _ => return None,
        };
        Some(Wanted { limits, until, is_brief })
    }
}

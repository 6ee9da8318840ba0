//! The order in which sources serve a request. This module does no IO; `search` follows the order.
//!
//! 1. Bought seats on this machine, those with the most features first.
//! 2. Servers, in the order in which they are configured.
//! 3. Trials.
//!
//! The order of alternatives takes precedence: any source of a preferred product comes before the
//! next product.
//!
//! A *bought* seat is one that is not from a trial. A *line* is a position in [`request::lines`].

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use license::terms::Feature;
use wire::seats::SeatRequest;

use crate::sources::source::{Held, Kind, Offer, is_other_edition};
pub(crate) use crate::sources::source::{add_local_cause, is_transient};
use crate::types::clock::Moment;
use crate::types::error::{CallError, Failure, Reason};
use crate::types::{request, retry};

/// How long before a borrow ends its seat looks for another source.
pub(super) const BORROW_SWITCH_LEAD: Duration = Duration::from_secs(10);
/// The first pause before a source is asked again. It doubles up to the maximum.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// Restrictions on the leases that a running program may move to. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Constraints {
    /// The source of the program's current lease, and how to treat it. If this is set, the whole
    /// count must come from one lease, and not from a borrow that is about to end.
    pub(super) current: Option<(usize, CurrentSource)>,
    /// The features that the program has read and still relies on.
    pub(super) feature: Option<Feature>,
    /// The priority to claim at the source of the current lease, in case that was restored.
    pub(super) restore_priority: Option<RestorePriority>,
    /// The fencing token of the current lease, which shows that it is from before a restore.
    pub(super) token: u64,
    pub(super) without_trials: bool,
    /// The server of the current lease is not asked under another credential either.
    pub(super) without_same_server: bool,
    /// Another part of the seat uses the borrow.
    pub(super) without_borrows: bool,
}

/// How a search treats the source of the program's current lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CurrentSource {
    Skipped,
    /// It is asked like any other source.
    Asked,
    /// It is asked, and its error is the result if no source grants the request.
    Decides,
    /// Like `Decides`, and its grant may have other features, as its renewals may.
    Replaces,
}

/// The state of a program that had a seat before a restore. It has priority over new programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestorePriority {
    /// It is served during the grant freeze.
    Running,
    /// It waits for the end of the freeze.
    Paused,
}

impl Constraints {
    pub(super) fn treats(&self, source: usize, current: CurrentSource) -> bool {
        self.current == Some((source, current))
    }

    pub(super) fn feature_at(&self, source: usize) -> Option<&Feature> {
        self.feature.as_ref().filter(|_| !self.treats(source, CurrentSource::Replaces))
    }

    fn admits(&self, source: usize, (map, text): (u32, &str), is_trial: bool) -> bool {
        let keeps =
            |old: &Feature| old.map & !map == 0 && (old.text.is_empty() || old.text == text);
        self.feature_at(source).is_none_or(keeps) && !(is_trial && self.without_trials)
    }

    pub(super) fn admits_offer(&self, source: usize, offer: &Offer, count: u32) -> bool {
        let is_ending = offer.remaining.is_some_and(|remaining| remaining <= BORROW_SWITCH_LEAD);
        self.admits(source, (offer.feature.map, &offer.feature.text), offer.is_trial)
            && !(self.current.is_some() && (is_ending || offer.count < count))
    }

    pub(super) fn admits_grant(&self, source: usize, held: &Held) -> bool {
        self.admits(source, (held.grant.feature_map, &held.grant.feature_text), held.is_trial())
    }
}

/// The offers for each product of a request, then for each alternative, with their sources.
pub(super) type Offers = [Vec<(usize, Offer)>];

/// One way to split a request between this machine and the servers.
#[derive(Debug)]
pub(super) struct Attempt {
    /// The offers to take on this machine: the position in [`Offers`], the source and its offer.
    pub(super) picks: Vec<(usize, usize, Offer)>,
    /// The request to send to the servers.
    pub(super) rest: Arc<SeatRequest>,
    /// The positions in [`Offers`] of the products in `rest`.
    pub(super) lines: Vec<usize>,
    /// This machine has a seat to fall back on, so the servers are asked without waiting.
    pub(super) is_brief: bool,
}

/// Returns the ways to serve a request, the best first.
pub(super) fn attempts(request: &Arc<SeatRequest>, offers: &Offers) -> Vec<Attempt> {
    if request.alternatives.is_empty() {
        let last = split_request(request, offers, true);
        let has_trial = last.picks.iter().any(|(.., offer)| offer.is_trial);
        let bought = has_trial.then(|| split_request(request, offers, false));
        return bought.into_iter().chain([last]).collect();
    }
    let servers = |choices: usize, is_brief| {
        let mut rest = SeatRequest::clone(request);
        rest.items.truncate(choices);
        rest.alternatives.truncate(choices.saturating_sub(1));
        Attempt { picks: Vec::new(), rest: rest.into(), lines: (0..choices).collect(), is_brief }
    };
    let full_offer = |(line, item): (usize, &wire::seats::Item)| {
        best(&offers[line], true, false)
            .filter(|(_, offer)| offer.count == item.count)
            .map(|it| (line, it))
    };
    let Some((line, (source, offer))) = request::lines(request).enumerate().find_map(full_offer)
    else {
        return vec![servers(offers.len(), false)];
    };
    let preferred_lines = line + usize::from(offer.is_trial);
    let machine = Attempt { picks: vec![(line, *source, offer.clone())], ..servers(0, false) };
    (preferred_lines > 0)
        .then(|| servers(preferred_lines, true))
        .into_iter()
        .chain([machine])
        .collect()
}

/// Takes as many seats of each product as possible from this machine, and the rest from servers.
fn split_request(request: &Arc<SeatRequest>, offers: &Offers, with_trials: bool) -> Attempt {
    let (mut picks, mut rest) = (Vec::new(), Arc::clone(request));
    for (line, offers) in offers.iter().enumerate() {
        for (source, offer) in best_parts(offers, with_trials, request.items[line].count) {
            Arc::make_mut(&mut rest).items[line].count -= offer.count;
            picks.push((line, *source, offer.clone()));
        }
    }
    let lines = (0..offers.len()).filter(|line| rest.items[*line].count > 0).collect();
    if !picks.is_empty() {
        Arc::make_mut(&mut rest).items.retain(|item| item.count > 0);
    }
    Attempt { picks, rest, lines, is_brief: !with_trials }
}

/// Returns the best offer. If that is a borrow of too few seats, any node-locked offer for the
/// missing seats comes before it.
fn best_parts(offers: &[(usize, Offer)], with_trials: bool, count: u32) -> Vec<&(usize, Offer)> {
    let first = best(offers, with_trials, false);
    let is_partial = first.is_some_and(|(_, offer)| offer.count < count);
    best(offers, with_trials, true).filter(|_| is_partial).into_iter().chain(first).collect()
}

/// Returns the offer with the most seats. Ties go to a bought seat, then to the most features.
fn best(offers: &[(usize, Offer)], with_trials: bool, is_rest: bool) -> Option<&(usize, Offer)> {
    let allowed =
        offers.iter().filter(|(_, it)| it.is_rest == is_rest && (with_trials || !it.is_trial));
    allowed.min_by_key(|(_, offer)| {
        (Reverse(offer.count), offer.is_trial, Reverse(offer.feature.map.count_ones()))
    })
}

impl Attempt {
    /// Returns whether this machine can now serve a product that the servers are asked for.
    pub(super) fn is_outdated(&self, request: &SeatRequest, offers: &Offers) -> bool {
        request::lines(request).enumerate().any(|(line, item)| {
            let parts = best_parts(&offers[line], !self.is_brief, item.count);
            let count: u32 = parts.iter().map(|(_, offer)| offer.count).sum();
            self.lines.contains(&line) && count == item.count
        })
    }
}

/// The schedule of hedged requests to several servers. The next server is asked when the previous
/// one has failed, or has not granted within `stagger`. The first grant wins, and the other
/// requests are withdrawn.
#[derive(Debug)]
pub(super) struct Hedge {
    /// When to ask each server; `None` while a request to it is in flight.
    due: Vec<Option<Moment>>,
    /// How many servers have been asked at least once.
    started: usize,
    failures: u32,
    stagger: Duration,
    wait_end: Moment,
    /// When to stop waiting for a bought seat, and accept a trial that a server has granted.
    end: Moment,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum HedgeStep {
    Send(usize),
    Wait(Moment),
    Over,
}

impl Hedge {
    pub(super) fn new(servers: usize, stagger: Duration, now: Moment, wait_end: Moment) -> Self {
        let due = (0..servers).map(|it| Some(if it == 0 { now } else { Moment::NEVER })).collect();
        Self { due, started: 0, failures: 0, stagger, wait_end, end: Moment::NEVER }
    }

    pub(super) fn next(&mut self, now: Moment) -> HedgeStep {
        let is_running = self.due.contains(&None);
        if (!is_running && self.started == self.due.len()) || now > self.end {
            return HedgeStep::Over;
        }
        let due = self.due.iter().enumerate().filter_map(|(server, due)| Some(((*due)?, server)));
        match due.min() {
            Some((due, server)) if due <= now && (due < Moment::NEVER || !is_running) => {
                self.due[server] = None;
                if server == self.started {
                    self.started += 1;
                    self.ask_next(now + self.stagger);
                }
                HedgeStep::Send(server)
            }
            next => HedgeStep::Wait(next.map_or(Moment::NEVER, |(due, _)| due).min(self.end)),
        }
    }

    /// Records a failure. The server is asked again later if the request still waits at another.
    pub(super) fn failed(&mut self, server: usize, now: Moment, jitter: u64) {
        let again = now + pause(self.failures, jitter);
        self.due[server] = Some(if again < self.wait_end { again } else { Moment::NEVER });
        self.failures = self.failures.saturating_add(1);
        self.ask_next(now);
    }

    /// Records the grant of a trial. The other servers have `limit` to grant a bought seat.
    pub(super) fn has_trial(&mut self, server: usize, now: Moment, limit: Duration) {
        (self.due[server], self.end) = (Some(Moment::NEVER), self.end.min(now + limit));
        self.ask_next(now);
    }

    fn ask_next(&mut self, at: Moment) {
        self.due.get_mut(self.started).into_iter().for_each(|due| *due = Some(at));
    }
}

/// Returns the backoff before the next request. It has jitter, because a whole site may be asking.
pub(super) fn pause(failures: u32, jitter: u64) -> Duration {
    let longest = common::backoff::exponential(PAUSE, PAUSE_MAX, failures);
    longest.mul_f64(0.5 + (jitter % 500) as f64 / 1e3)
}

/// Returns whether an update from the vendor could make a node-locked license serve.
pub(crate) fn may_need_update(kind: Kind, cause: &Failure) -> bool {
    use Reason::*;
    kind == Kind::Local
        && !matches!(
            cause.reason,
            Deactivated | LevelTooLow | LocalDamaged | LocalStore | OtherMachine | UnknownProduct
        )
}

/// Returns whether `error` shows that the source has not charged the units, so that the next source
/// may be asked. For a repeated request, only a refusal that is final for the id shows that.
pub(crate) fn is_uncharged(error: &CallError, is_repeat: bool) -> bool {
    match error {
        _ if matches!(error.reason(), Reason::IdReused | Reason::Invalid) => false,
        CallError::Refused(failure) => !(is_repeat && retry::UNSETTLED.contains(&failure.reason)),
        CallError::NotDone(_) => !is_repeat,
        CallError::Unknown(_) => false,
    }
}

/// Appends another server's error to the message, unless that server does not have the product.
pub(crate) fn append_other_error(closest: &mut Failure, server: &str, other: &Failure) {
    if other.reason != Reason::UnknownProduct {
        let (server, cause) = (server.trim_end_matches(','), common::code::untag(&other.message));
        // Omit the advice to upgrade: the closest server may already have the needed edition.
        let fact = cause.split_once("; ").filter(|_| is_other_edition(other.reason));
        let cause = fact.map_or(&*cause, |(fact, _)| fact);
        closest.message = format!("{} (at {server}: {cause})", closest.message);
    }
}

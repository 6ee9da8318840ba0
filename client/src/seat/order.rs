//! The order in which sources serve a request. Pure: `search` carries it out.
//!
//! 1. Bought seats on this machine, those with the most features first.
//! 2. Servers, in the order in which they are configured.
//! 3. Trials.
//!
//! Alternatives come before that: any source of a preferred product beats the next product.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use license::terms::Feature;
use wire::seats::SeatRequest;

use crate::clock::Moment;
use crate::error::{CallError, Failure, Reason};
use crate::request;
use crate::retry;
use crate::source::{Held, Kind, Offer, is_other_edition};
pub(crate) use crate::source::{explain, may_pass};

/// How long before a borrow ends its seat looks for another source.
pub(super) const HANDOVER: Duration = Duration::from_secs(10);
/// The first pause before a source is asked again. It doubles up to the maximum.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// What a running program may move to. The default restricts nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    /// The source of the program's lease. With it, the whole count must come from one lease, and
    /// not from a borrow that is ending.
    pub(super) present: Option<(usize, Present)>,
    /// The features that the program has read and still relies on.
    pub(super) feature: Option<Feature>,
    /// What the request tells the source of the program's lease, in case that was restored.
    pub(super) survivor: Option<Survivor>,
    pub(super) without_trials: bool,
    /// The server of the lease is not asked under another credential either.
    pub(super) without_same_server: bool,
    /// Another part of the seat uses the borrow.
    pub(super) without_borrows: bool,
}

/// How a search treats the source of the program's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Present {
    Skipped,
    /// Like any other source.
    Asked,
    /// If no source serves, its answer is the result.
    Decides,
    /// The same, and it may change the features, as it can in a renewal.
    Replaces,
}

/// A program that had a seat before a restore. It goes before new programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Survivor {
    /// It is served during the grant freeze.
    Running,
    /// It waits for the end of the freeze.
    Paused,
}

impl Limits {
    pub(super) fn treats(&self, source: usize, present: Present) -> bool {
        self.present == Some((source, present))
    }

    pub(super) fn feature_at(&self, source: usize) -> Option<&Feature> {
        self.feature.as_ref().filter(|_| !self.treats(source, Present::Replaces))
    }

    fn admits(&self, source: usize, (map, text): (u32, &str), is_trial: bool) -> bool {
        let keeps =
            |old: &Feature| old.map & !map == 0 && (old.text.is_empty() || old.text == text);
        self.feature_at(source).is_none_or(keeps) && !(is_trial && self.without_trials)
    }

    pub(super) fn admits_offer(&self, source: usize, offer: &Offer, count: u32) -> bool {
        let is_ending = offer.remaining.is_some_and(|remaining| remaining <= HANDOVER);
        self.admits(source, (offer.feature.map, &offer.feature.text), offer.is_trial)
            && !(self.present.is_some() && (is_ending || offer.count < count))
    }

    pub(super) fn admits_grant(&self, source: usize, held: &Held) -> bool {
        self.admits(source, (held.grant.feature_map, &held.grant.feature_text), held.is_trial())
    }
}

/// The offers for each product of a request, then for each alternative, with their sources.
pub(super) type Offers = [Vec<(usize, Offer)>];

/// One way to serve a request.
#[derive(Debug)]
pub(super) struct Attempt {
    /// What to take on this machine: the position in [`Offers`], the source and its offer.
    pub(super) picks: Vec<(usize, usize, Offer)>,
    /// What to ask the servers for.
    pub(super) rest: Arc<SeatRequest>,
    /// The positions in [`Offers`] of the products in `rest`.
    pub(super) lines: Vec<usize>,
    /// This machine has a seat to fall back on, so the servers are asked without waiting.
    pub(super) is_brief: bool,
}

/// The ways to serve a request, the best first.
pub(super) fn attempts(request: &Arc<SeatRequest>, offers: &Offers) -> Vec<Attempt> {
    if request.alternatives.is_empty() {
        let last = together(request, offers, true);
        let has_trial = last.picks.iter().any(|(.., offer)| offer.is_trial);
        let bought = has_trial.then(|| together(request, offers, false));
        return bought.into_iter().chain([last]).collect();
    }
    let servers = |choices: usize, is_brief| {
        let mut rest = SeatRequest::clone(request);
        rest.items.truncate(choices);
        rest.alternatives.truncate(choices.saturating_sub(1));
        Attempt { picks: Vec::new(), rest: rest.into(), lines: (0..choices).collect(), is_brief }
    };
    let whole = |(line, item): (usize, &wire::seats::Item)| {
        best(&offers[line], true, false)
            .filter(|(_, offer)| offer.count == item.count)
            .map(|it| (line, it))
    };
    let Some((line, (source, offer))) = request::lines(request).enumerate().find_map(whole) else {
        return vec![servers(offers.len(), false)];
    };
    let better = line + usize::from(offer.is_trial);
    let machine = Attempt { picks: vec![(line, *source, offer.clone())], ..servers(0, false) };
    (better > 0).then(|| servers(better, true)).into_iter().chain([machine]).collect()
}

/// Takes each product from this machine as far as it goes.
fn together(request: &Arc<SeatRequest>, offers: &Offers, with_trials: bool) -> Attempt {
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

/// The best offer, after the node-locked seats that complete it if it is a borrow of too few.
fn best_parts(offers: &[(usize, Offer)], with_trials: bool, count: u32) -> Vec<&(usize, Offer)> {
    let first = best(offers, with_trials, false);
    let is_partial = first.is_some_and(|(_, offer)| offer.count < count);
    best(offers, with_trials, true).filter(|_| is_partial).into_iter().chain(first).collect()
}

fn best(offers: &[(usize, Offer)], with_trials: bool, is_rest: bool) -> Option<&(usize, Offer)> {
    let allowed =
        offers.iter().filter(|(_, it)| it.is_rest == is_rest && (with_trials || !it.is_trial));
    allowed.min_by_key(|(_, offer)| {
        (Reverse(offer.count), offer.is_trial, Reverse(offer.feature.map.count_ones()))
    })
}

impl Attempt {
    /// Whether this machine can now serve a product that the servers are asked for.
    pub(super) fn is_outdated(&self, request: &SeatRequest, offers: &Offers) -> bool {
        request::lines(request).enumerate().any(|(line, item)| {
            let parts = best_parts(&offers[line], !self.is_brief, item.count);
            let count: u32 = parts.iter().map(|(_, offer)| offer.count).sum();
            self.lines.contains(&line) && count == item.count
        })
    }
}

/// When to ask which server. The next is asked once the last has refused, or has been silent or
/// queued for a moment. The first grant wins, and the other requests are withdrawn.
#[derive(Debug)]
pub(super) struct Race {
    /// When each server that has no request under way is asked; `None` while it has one.
    due: Vec<Option<Moment>>,
    asked: usize,
    failures: u32,
    stagger: Duration,
    wait_end: Moment,
    /// When to settle for the trial that a server has granted.
    end: Moment,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn {
    Ask(usize),
    Wait(Moment),
    Over,
}

impl Race {
    pub(super) fn new(servers: usize, stagger: Duration, now: Moment, wait_end: Moment) -> Self {
        let due = (0..servers).map(|it| Some(if it == 0 { now } else { Moment::NEVER })).collect();
        Self { due, asked: 0, failures: 0, stagger, wait_end, end: Moment::NEVER }
    }

    pub(super) fn next(&mut self, now: Moment) -> Turn {
        let is_running = self.due.contains(&None);
        if (!is_running && self.asked == self.due.len()) || now > self.end {
            return Turn::Over;
        }
        let due = self.due.iter().enumerate().filter_map(|(server, due)| Some(((*due)?, server)));
        match due.min() {
            Some((due, server)) if due <= now && (due < Moment::NEVER || !is_running) => {
                self.due[server] = None;
                if server == self.asked {
                    self.asked += 1;
                    self.ask_next(now + self.stagger);
                }
                Turn::Ask(server)
            }
            next => Turn::Wait(next.map_or(Moment::NEVER, |(due, _)| due).min(self.end)),
        }
    }

    /// A server that failed is asked again while the request waits at another.
    pub(super) fn failed(&mut self, server: usize, now: Moment, jitter: u64) {
        let again = now + pause(self.failures, jitter);
        self.due[server] = Some(if again < self.wait_end { again } else { Moment::NEVER });
        self.failures = self.failures.saturating_add(1);
        self.ask_next(now);
    }

    /// The other servers have `limit` to grant a bought seat.
    pub(super) fn has_trial(&mut self, server: usize, now: Moment, limit: Duration) {
        (self.due[server], self.end) = (Some(Moment::NEVER), self.end.min(now + limit));
        self.ask_next(now);
    }

    fn ask_next(&mut self, at: Moment) {
        self.due.get_mut(self.asked).into_iter().for_each(|due| *due = Some(at));
    }
}

/// The pause before asking again. It varies, because a whole site may be asking.
pub(super) fn pause(failures: u32, jitter: u64) -> Duration {
    let longest = PAUSE_MAX.min(PAUSE * (1 << failures.min(3)));
    longest.mul_f64(0.5 + (jitter % 500) as f64 / 1e3)
}

/// Whether an update from the vendor could make a node-locked license serve.
pub(crate) fn may_need_update(kind: Kind, cause: &Failure) -> bool {
    use Reason::{Deactivated, LocalDamaged, LocalStore, OtherMachine, UnknownProduct};
    kind == Kind::Local
        && !matches!(
            cause.reason,
            Deactivated | LocalDamaged | LocalStore | OtherMachine | UnknownProduct
        )
}

/// Whether a request for units may go to the next source after this error. After `is_repeat`,
/// only a refusal that settles the id shows that the source has not charged it before.
pub(crate) fn is_uncharged(error: &CallError, is_repeat: bool) -> bool {
    match error {
        _ if matches!(error.reason(), Reason::IdReused | Reason::Invalid) => false,
        CallError::Refused(failure) => !(is_repeat && retry::UNSETTLED.contains(&failure.reason)),
        CallError::NotDone(_) => !is_repeat,
        CallError::Unknown(_) => false,
    }
}

/// Adds what another server has answered, unless it does not have the product.
pub(crate) fn mention(closest: &mut Failure, server: &str, other: &Failure) {
    if other.reason != Reason::UnknownProduct {
        let (server, cause) = (server.trim_end_matches(','), common::code::untag(&other.message));
        // Its remedy is an upgrade, which the customer may have at the closest server.
        let fact = cause.split_once("; ").filter(|_| is_other_edition(other.reason));
        let cause = fact.map_or(&*cause, |(fact, _)| fact);
        closest.message = format!("{} (at {server}: {cause})", closest.message);
    }
}

//! A restore and the grant freeze after it. The model assumes histories of at most eight days, and
//! no token pools.

use std::collections::BTreeMap;

use super::{Ask, Effect, Id, Model, Options, RequestState, Seat, Subject};

const FREEZE_MIN_MS: u64 = 60_000;
const FREEZE_MAX_MS: u64 = 86_400_000;
const HOUR_MS: u64 = 3_600_000;
const TOKENS_PER_EPOCH: u64 = 1 << 20;

/// The state of a requesting program after a restore. Earlier variants go first in the queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// The program still runs on a lease that the backup lacks.
    Running,
    /// The program has lost its seat and is paused.
    Paused,
    /// The program had no seat before.
    #[default]
    Newcomer,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Freeze {
    /// The longest TTL granted for each product, recorded from level 5.
    longest: BTreeMap<&'static str, u64>,
    /// When the freeze ends. Once it is narrowed, a product in `own` has an earlier end.
    until: u64,
    own: BTreeMap<&'static str, u64>,
    is_narrowed: bool,
    /// The last fencing token in the backup.
    last_token: u64,
    /// The time of the restore, and the highest token that a lease from before it can have.
    restored: Option<(u64, u64)>,
    /// From level 7, whether the freeze waits for applications.
    awaits_applications: bool,
    /// When their first requests came: on the usual route, and past the balancers.
    first_usual: Option<u64>,
    first_direct: Option<u64>,
}

impl Model {
    /// Returns the default length of the freeze in milliseconds, which is enough for every product.
    pub fn default_freeze(&self) -> u64 {
        self.longest_freeze(7)
    }

    fn longest_freeze(&self, level: u16) -> u64 {
        let assumed = match (self.freeze.longest.is_empty(), self.granted) {
            (false, _) => 0,
            (true, 0) if level >= 7 => HOUR_MS,
            (true, _) => FREEZE_MAX_MS,
        };
        let longest = self.longest_holds(level).into_values().fold(assumed, u64::max);
        self.freeze_for(longest.max(self.least_hold(level, None)))
    }

    /// Returns the longest lease that each product has had. Level 7 adds those that are awaited.
    fn longest_holds(&self, level: u16) -> BTreeMap<&'static str, u64> {
        let mut holds = self.freeze.longest.clone();
        for id in self.queue.iter().filter(|id| level >= 7 && self.extras(**id).borrow.is_none()) {
            let ask = self.asked(*id).unwrap();
            let hold = holds.entry(ask.product).or_default();
            *hold = self.ttl(ask).max(*hold);
        }
        holds
    }

    /// Returns the policy's longest minimum TTL for a product or for any, from level 7.
    fn least_hold(&self, level: u16, product: Option<&str>) -> u64 {
        let rules = self.rules.iter().filter(|rule| {
            rule.products.is_empty() || product.is_none_or(|it| rule.products.contains(&it))
        });
        rules.fold(0, |least, rule| match rule.effect {
            Effect::MinimumTtl(millis) if level >= 7 => least.max(millis),
            _ => least,
        })
    }

    fn freeze_for(&self, hold: u64) -> u64 {
        let window = self.maintenance.saturating_sub(self.clock);
        (hold + window + window / 5).clamp(FREEZE_MIN_MS, FREEZE_MAX_MS)
    }

    /// Restores a backup of the current state, and freezes grants for `length` milliseconds. The
    /// nodes must attest every share again.
    pub fn restore(&mut self, epoch: u64, length: u64) {
        let is_default = self.level >= 6 && length == self.longest_freeze(self.level);
        // A product without a recorded lease gets the site's freeze, even if a request is queued.
        let was_used = |product| self.freeze.longest.get(product).is_some_and(|hold| *hold > 0);
        let holds = self.longest_holds(self.level).into_iter();
        let used = holds.filter(|(product, _)| is_default && was_used(*product));
        let own = used.map(|(product, hold)| {
            let hold = hold.max(self.least_hold(self.level, Some(product)));
            (product, self.clock + self.freeze_for(hold))
        });
        self.freeze.own = own.filter(|(_, until)| *until < self.clock + length).collect();
        self.freeze.until = self.clock + length;
        self.freeze.is_narrowed = false;
        self.freeze.last_token = self.tokens;
        self.freeze.restored = Some((self.clock, epoch * TOKENS_PER_EPOCH));
        self.freeze.awaits_applications = self.level >= 7 && length >= FREEZE_MIN_MS;
        (self.freeze.first_usual, self.freeze.first_direct) = (None, None);
        self.tokens = epoch * TOKENS_PER_EPOCH;
        self.signed.clear();
        self.note_losses();
        self.heard.values_mut().for_each(|(heard, _)| *heard = None);
        self.date.restart(self.clock);
        for (current, next) in &mut self.licenses {
            for edition in [current].into_iter().chain(next) {
                edition.attested.clear();
                edition.signed = None;
            }
        }
    }

    /// Shortens the freeze of each product to what its own leases need.
    pub fn narrow_freeze(&mut self) {
        if !self.freeze.is_narrowed && !self.freeze.own.is_empty() && self.is_any_frozen() {
            self.freeze.is_narrowed = true;
            self.reviewed.clear();
        }
    }

    /// Notes an application's request, which may have gone past the balancers.
    pub fn note_request(&mut self, is_direct: bool) {
        let Freeze { first_usual, first_direct, .. } = &mut self.freeze;
        if is_direct { first_direct } else { first_usual }.get_or_insert(self.clock);
    }

    /// Returns when the earlier programs have had time to return, or `None` before any request.
    pub fn opening(&self) -> Option<u64> {
        if !self.freeze.awaits_applications {
            return Some(0);
        }
        let usual = self.freeze.first_usual.map(|at| at + FREEZE_MIN_MS);
        usual.into_iter().chain(self.freeze.first_direct.map(|at| at + HOUR_MS)).min()
    }

    /// Ends the freeze of all products.
    pub fn end_freeze(&mut self) {
        self.freeze.awaits_applications = false;
        self.freeze.until = self.freeze.until.min(self.clock);
        self.reviewed.clear();
    }

    /// Returns whether the freeze refuses a renewal that is sent after the client's hold has ended.
    pub fn refuses_lapsed(&self, id: Id, subject: Subject, token: u64) -> bool {
        let Some(known) = self.get(id).filter(|known| known.subject == subject) else {
            return false;
        };
        let RequestState::Live(seat) = &known.state else { return false };
        (seat.token == token && seat.lingering.is_none() && !seat.revoked)
            && self.is_frozen_backup_lease(self.asked(id).unwrap(), seat)
    }
}

impl Model {
    pub(super) fn record_lease_duration(&mut self, ask: &Ask) {
        if self.level >= 5 {
            let hold = if self.extras(ask.id).borrow.is_some() {
                0
            } else {
                self.matching(ask).fold(self.ttl(ask), |hold, rule| match rule.effect {
                    Effect::MinimumTtl(millis) => hold.max(millis),
                    _ => hold,
                })
            };
            let longest = self.freeze.longest.entry(ask.product).or_default();
            *longest = hold.max(*longest);
        }
    }

    pub(super) fn is_any_frozen(&self) -> bool {
        self.clock < self.freeze.until || self.is_before_opening()
    }

    fn is_before_opening(&self) -> bool {
        self.opening().is_none_or(|at| self.clock < at)
    }

    pub(super) fn is_frozen(&self, product: &str) -> bool {
        self.may_have_lost_leases(product) || self.is_before_opening()
    }

    fn may_have_lost_leases(&self, product: &str) -> bool {
        let own = self.freeze.own.get(product).filter(|_| self.freeze.is_narrowed);
        self.clock < self.freeze.until && own.is_none_or(|until| self.clock < *until)
    }

    /// Returns the rank that a new request gets.
    pub(super) fn rank(&self, ask: &Ask, options: &Options) -> Rank {
        let names_earlier =
            self.freeze.restored.zip(options.former_token).is_some_and(|((at, highest), token)| {
                token <= highest && self.clock < at + 24 * HOUR_MS
            });
        if names_earlier || self.is_frozen(ask.product) { options.rank } else { Rank::Newcomer }
    }

    /// Returns the end of a new request's wait. A start waits out the freeze's last minute.
    pub(super) fn wait_until(&self, ask: &Ask, options: &Options) -> Option<u64> {
        let opening = self.opening().filter(|at| {
            options.is_start
                && (self.clock + 1..=self.clock + FREEZE_MIN_MS).contains(at)
                && !self.may_have_lost_leases(ask.product)
        });
        ask.wait_until.max(opening.map(|at| at + 2_000))
    }

    pub(super) fn is_blocked_by_freeze(&self, ask: &Ask) -> bool {
        self.is_frozen(ask.product) && self.options(ask.id).rank != Rank::Running
    }

    /// Returns whether a lease is from the backup and its product is still frozen. Its seat may
    /// have been granted to another holder after the backup.
    pub(super) fn is_frozen_backup_lease(&self, ask: &Ask, seat: &Seat) -> bool {
        seat.token <= self.freeze.last_token && self.is_frozen(ask.product)
    }
}

//! A restore and the grant freeze after it. The model assumes histories of at most eight days, and
//! no token pools.

use std::collections::BTreeMap;

use super::{Ask, Id, Model, RequestState, Seat, Subject};

const FREEZE_MIN_MS: u64 = 60_000;
const FREEZE_MAX_MS: u64 = 86_400_000;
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
}

impl Model {
    /// Returns the default length of the freeze in milliseconds, which is enough for every product.
    pub fn default_freeze(&self) -> u64 {
        self.freeze.longest.values().max().map_or(FREEZE_MAX_MS, |hold| self.freeze_for(*hold))
    }

    fn freeze_for(&self, hold: u64) -> u64 {
        let window = self.maintenance.saturating_sub(self.clock);
        (hold + window + window / 5).clamp(FREEZE_MIN_MS, FREEZE_MAX_MS)
    }

    /// Restores a backup of the current state, and freezes grants for `length` milliseconds. The
    /// nodes must attest every share again.
    pub fn restore(&mut self, epoch: u64, length: u64) {
        let is_default = self.level >= 6 && length == self.default_freeze();
        let used = self.freeze.longest.iter().filter(|(_, hold)| is_default && **hold > 0);
        let own = used.map(|(product, hold)| (*product, self.clock + self.freeze_for(*hold)));
        self.freeze.own = own.filter(|(_, until)| *until < self.clock + length).collect();
        self.freeze.until = self.clock + length;
        self.freeze.is_narrowed = false;
        self.freeze.last_token = self.tokens;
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
        if !self.freeze.is_narrowed && !self.freeze.own.is_empty() && self.clock < self.freeze.until
        {
            self.freeze.is_narrowed = true;
            self.reviewed.clear();
        }
    }

    /// Ends the freeze of all products.
    pub fn end_freeze(&mut self) {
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
            let hold = if self.extras(ask.id).borrow.is_some() { 0 } else { self.ttl(ask) };
            let longest = self.freeze.longest.entry(ask.product).or_default();
            *longest = hold.max(*longest);
        }
    }

    pub(super) fn is_any_frozen(&self) -> bool {
        self.clock < self.freeze.until
    }

    pub(super) fn is_frozen(&self, product: &str) -> bool {
        let own = self.freeze.own.get(product).filter(|_| self.freeze.is_narrowed);
        self.is_any_frozen() && own.is_none_or(|until| self.clock < *until)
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

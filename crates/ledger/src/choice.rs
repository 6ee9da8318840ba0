//! Chooses the licenses that serve. Grants, waiters, moves, borrows, units and views all ask here.
//!
//! From level 7, a [`Need`] says what the caller needs, and which licenses suit it. Those are
//! sorted by their [rank](rank::Rank), and a [`Search`] takes their seats in that order. Only this
//! file decides between these rules and [those of the earlier levels](until_level_6).

mod capacity;
mod need;
mod rank;
mod reserved;
mod scarce;
mod search;
pub(crate) mod suits;
mod until_level_6;

use license::product::{LicenseId, ProductName};

use self::need::Need;
use self::rank::Preferences;
pub(crate) use self::scarce::RequestedBits;
use self::search::Search;
pub(crate) use self::until_level_6::order::FeatureUse;
use self::until_level_6::order::by_expiry;
use crate::command::{AcquireOption, LeaseId, Refusal, Requester};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::seats::admission::{Blocked, Line};
use crate::seats::checkout::Demand;
use crate::seats::claims::Claims;
use crate::seats::placement::{Placement, Stage};
use crate::seats::pool::{Pool, Turn};
use crate::seats::requests::Lease;
use crate::state::State;
use crate::state::index::Index;

impl State {
    fn ranks(&self) -> bool {
        self.scalars.level >= Level::SEVEN
    }
}

impl Ledger {
    /// Chooses the licenses for a request with this turn, within the policy's limits. With
    /// `has_seats`, its lingering seats cover it, so it does not yield to reservations.
    pub(crate) fn place_request(
        &self,
        pool: &Pool,
        demand: Demand<'_>,
        claims: &Claims,
        (turn, has_seats): (Turn, bool),
    ) -> Result<Placement, Refusal> {
        if !self.state.ranks() {
            return self.pay_within_limits(pool, demand, claims, (turn, has_seats));
        }
        Search::new(self, pool, Need::of_request(self, demand))
            .within_limits(claims, turn, has_seats)
    }

    /// Chooses other licenses for a lease, which must not be counted in its pools. `demand` is the
    /// lease as a request. It already has seats, so the queue and the policy's limits do not apply.
    pub(crate) fn place_lease(
        &self,
        pool: &Pool,
        lease: &Lease,
        demand: Demand<'_>,
    ) -> Result<Placement, Refusal> {
        if !self.state.ranks() {
            return self.pay_for_move(pool, lease, demand);
        }
        Search::new(self, pool, Need::of_lease(self, lease, demand)).for_move()
    }

    /// Chooses among the licenses that serve a lease as its own do. The lease must not be counted.
    /// It does not have to move, so it gets only what a new request would.
    pub(crate) fn place_on_equal_licenses(
        &self,
        lease: &Lease,
        demand: Demand<'_>,
    ) -> Result<Placement, Refusal> {
        let gone = Refusal::LicenseGone { deadline: lease.deadline };
        let pool = self.index.pools.get(&demand.wanted.product).ok_or(gone)?;
        let turn = Turn::of(demand.wanted, u64::MAX);
        let search = Search::new(self, pool, Need::of_lease(self, lease, demand));
        search.among_equals(lease).within_limits(&self.claims(pool, turn), turn, false)
    }

    /// Returns the feature bits that a lease needs besides those of its request. A program that
    /// named none has read them from its grant.
    pub(crate) fn granted_bits(&self, lease: &Lease) -> u32 {
        if self.state.ranks() && lease.wanted.features == 0 { lease.grant.feature.map } else { 0 }
    }

    /// Returns whether a lease moves although its licenses still cover it: a borrow to those that
    /// last longer, and any other out of an overdraft.
    pub(crate) fn moves_covered_leases(&self) -> bool {
        self.state.ranks()
    }

    /// Returns the licenses that would hold a request if all seats were free, in order of use.
    pub(crate) fn could_hold(
        &self,
        pool: &Pool,
        demand: Demand<'_>,
    ) -> Result<Vec<LicenseId>, Refusal> {
        if !self.state.ranks() {
            return self.first_set_to_hold(pool, demand);
        }
        Search::new(self, pool, Need::of_request(self, demand)).when_free()
    }

    /// Returns a check of whether a license in a pool suits a request, apart from its free seats.
    pub(crate) fn suitability<'a>(
        &'a self,
        demand: Demand<'a>,
    ) -> impl Fn(&Pool, LicenseId, Demand<'_>) -> Result<(), Refusal> {
        let need = self.state.ranks().then(|| Need::of_request(self, demand));
        move |pool, id, part| match &need {
            Some(need) => need.suits(self, (pool, part), id),
            None => self.check_usable(pool, id, part),
        }
    }

    /// Returns the licenses that suit a request, beginning with the plainest, of which the site
    /// would buy more. Returns `None` below level 7.
    pub(crate) fn licenses_to_enlarge(&self, demand: Demand<'_>) -> Option<Vec<LicenseId>> {
        let pool = self.index.pools.get(&demand.wanted.product).filter(|_| self.state.ranks())?;
        let mut need = Need::of_request(self, demand);
        need.preferences.wants_most_bits = false;
        Some(Search::new(self, pool, need).suitable().collect())
    }

    /// Returns the licenses that pay for a product, in order of use. Without `demand`, that is the
    /// order for a request that names nothing.
    pub(crate) fn in_order_of_use(
        &self,
        pool: &Pool,
        demand: Option<Demand<'_>>,
    ) -> Vec<LicenseId> {
        if !self.state.ranks() {
            return self.paying_licenses(pool).collect();
        }
        let preferences = demand.map_or_else(Preferences::default, |it| Preferences::of(self, it));
        let ranked = self.ranked(&preferences, self.paying_pools(pool).map(|it| it.0));
        let pays = Vec::from_iter(self.paying_pools(pool).map(|it| it.0.name == pool.name));
        let ranked = ranked.into_iter();
        let listed =
            ranked.filter(|it| pays[it.payer] || self.index.prices.lists(it.id, &pool.name));
        listed.map(|it| it.id).collect()
    }

    /// Sorts the balances of a product's licenses in the order in which their units are consumed.
    pub(crate) fn sort_for_units(&self, balances: &mut [(LicenseId, u64)], requester: &Requester) {
        if self.state.ranks() {
            let preferences = Preferences::of_requester(self, requester);
            balances.sort_by_cached_key(|(id, _)| self.rank_for_units(&preferences, *id));
        } else {
            balances.sort_by_key(|(id, _)| {
                (!self.is_named(*id, requester), by_expiry(&self.state, *id))
            });
        }
    }

    /// Returns the licenses whose seats are held back for a product's unused reservations.
    pub(crate) fn reservable(&self, pool: &Pool) -> Vec<LicenseId> {
        let mut licenses =
            Vec::from_iter(self.paying_licenses(pool).filter(|id| self.is_current(*id)));
        if self.state.ranks() {
            self.keep_those_of_members(pool, &mut licenses);
        }
        licenses
    }

    /// Returns the product's free seats in all pools that pay for it.
    pub(crate) fn free(&self, pool: &Pool, claims: &Claims, stage: Stage) -> u64 {
        match self.state.ranks() {
            true => self.free_seats(pool, claims, stage),
            false => self.pooled_free(pool, claims, stage),
        }
    }

    /// Returns the feature bits whose licenses are used last, because programs ask for them.
    pub(crate) fn scarce_bits(&self, pool: &ProductName) -> u32 {
        match self.state.ranks() {
            true => self.requested_bits(pool),
            false => self.state.feature_use(pool).named,
        }
    }

    /// Remembers the feature bits of a request that is granted, or could be by waiting.
    pub(crate) fn note_features(
        &mut self,
        (lines, options): (&[Line], &[AcquireOption]),
        blocked: Option<&Blocked>,
        entry: &mut Entry,
    ) {
        match self.state.ranks() {
            true => self.note_requested_bits((lines, options), blocked, entry),
            false => self.note_named_bits(lines, blocked, entry),
        }
    }

    /// Records that a lease is about to expire or, without one, that a restore has lost leases.
    pub(crate) fn note_loss(&mut self, lease: Option<LeaseId>) {
        match lease {
            _ if self.state.ranks() => {}
            Some(id) => self.note_expiring_lease(id),
            None => self.note_lost_leases(),
        }
    }

    /// Forgets the scarce bits of a pool whose last license is gone.
    pub(crate) fn forget_features(&mut self, pool: &ProductName) {
        self.state.tagged.feature_use.remove(pool);
        self.state.tagged.requested_bits.remove(pool);
    }

    /// Converts the state after the level was raised from `before`.
    pub(crate) fn change_rules_of_choice(&mut self, before: Level, entry: &mut Entry) {
        if !self.state.ranks() {
            if before < Level::SIX && self.level() >= Level::SIX {
                self.begin_scarcity_order(entry);
            }
        } else if before < Level::SEVEN {
            let known = std::mem::take(&mut self.state.tagged.feature_use);
            known.iter().for_each(|(pool, it)| self.add_requested_bits(pool, it.named, entry));
            self.index.sort_licenses(&self.state);
            self.mark_queues_for_policy(entry);
        }
    }
}

impl Index {
    /// Orders a pool's licenses. Returns whether that changed anything.
    pub(crate) fn sort_pool(&mut self, state: &State, name: &ProductName) -> bool {
        let Some(pool) = self.pools.get(name).filter(|it| it.licenses.len() > 1) else {
            return false;
        };
        let mut licenses = pool.licenses.clone();
        match state.ranks() {
            true => self.presort(&mut licenses),
            false => self.sort_for_use(state, name, &mut licenses),
        }
        let is_changed = licenses != pool.licenses;
        self.pools.entry(name.clone()).and_modify(|pool| pool.licenses = licenses);
        is_changed
    }
}

//! The order in which a pool's licenses are used. From level 6, scarce seats go last.
//!
//! A license's *feature bits* tell a program which of its features are enabled. A feature bit is
//! scarce only once a request has asked for it. Until then, programs may read the bit from
//! whichever seat they get, so a license with it is never moved behind one without it.

use std::collections::BTreeSet;

use license::product::{LicenseId, ProductName, WallTime};
use license::terms::Feature;
use serde::{Deserialize, Serialize};

use crate::command::LeaseId;
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::seats::admission::{Blocked, Line};
use crate::seats::pool::{Pool, VersionLimit};
use crate::seats::requests::WantedSeats;
use crate::state::State;
use crate::state::index::Index;

/// What a pool knows about the feature bits that programs need.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FeatureUse {
    /// The bits that requests have asked for.
    pub(in crate::choice) named: u32,
    /// Whether a program that asked for no bits may have lost its lease.
    has_lost_lease: bool,
}

/// A sort key for how much other requests may need a license's seats. Earlier fields weigh more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Scarcity {
    is_trial: bool,
    /// Whether it has a usage period, which its first grant starts.
    has_usage_period: bool,
    has_named_users: bool,
    named_bits: u32,
    version: VersionLimit,
    /// The end of the maintenance period. The flag is set if there is none, which sorts last.
    maintenance: (bool, Option<WallTime>),
    listed_products: usize,
    borrow_max_ms: Option<u64>,
    linger_ms: u64,
    /// Whether no policy rule restricts who may use it.
    is_open: bool,
}

/// Returns a license's sort key for units, and for seats below level 6.
///
/// Licenses that cover the fewest versions come first, then those that expire soonest. From
/// level 4, trials come after all others.
pub(in crate::choice) fn by_expiry(state: &State, id: LicenseId) -> Option<impl Ord + use<>> {
    let terms = state.licenses.get(&id)?.current.license.terms();
    let is_last = state.scalars.level >= Level::FOUR && terms.model().trial;
    let versions = VersionLimit::from(terms.version_max);
    Some((is_last, versions, (terms.expiration.is_none(), terms.expiration), id))
}

/// Returns whether `feature` has more than `other`, and no request has asked for the difference.
fn is_upgrade(feature: &Feature, other: &Feature, named: u32) -> bool {
    if feature.map == other.map {
        return !feature.text.is_empty() && feature.text != other.text;
    }
    let more = feature.map & !other.map;
    more != 0 && more & named == 0
}

impl State {
    pub(in crate::choice) fn feature_use(&self, pool: &ProductName) -> FeatureUse {
        self.tagged.feature_use.get(pool).copied().unwrap_or_default()
    }
}

impl Index {
    /// Sorts a pool's licenses in the order in which they are used.
    pub(in crate::choice) fn sort_for_use(
        &self,
        state: &State,
        name: &ProductName,
        licenses: &mut Vec<LicenseId>,
    ) {
        licenses.sort_by_cached_key(|id| by_expiry(state, *id));
        if state.scalars.level >= Level::SIX {
            *licenses = self.by_scarcity(state, licenses, state.feature_use(name).named);
        }
    }

    /// Sorts licenses stably by scarcity. A license that is an upgrade (`is_upgrade`) of later,
    /// less scarce ones takes the rank of the least scarce of them, so that it stays ahead.
    fn by_scarcity(&self, state: &State, licenses: &[LicenseId], named: u32) -> Vec<LicenseId> {
        let mut later = BTreeSet::<(Scarcity, usize)>::new();
        for (position, id) in licenses.iter().enumerate().rev() {
            let (own, feature) = (self.scarcity(state, *id, named), &self.features[id]);
            let mut less_scarce = later.range(..(own, 0));
            let upgraded =
                less_scarce.find(|it| is_upgrade(feature, &self.features[&licenses[it.1]], named));
            let rank = upgraded.map_or(own, |(rank, _)| *rank);
            later.insert((rank, position));
        }
        later.into_iter().map(|(_, position)| licenses[position]).collect()
    }

    /// Returns the scarcity of a license, which must be in a pool.
    fn scarcity(&self, state: &State, id: LicenseId, named: u32) -> Scarcity {
        let (model, installed) = (self.rules.0[&id].model, state.licenses.get(&id));
        Scarcity {
            is_trial: model.trial,
            has_usage_period: model.usage_period_ms.is_some(),
            has_named_users: model.named_users.is_some(),
            named_bits: (self.features[&id].map & named).count_ones(),
            version: installed.and_then(|it| it.current.license.terms().version_max).into(),
            maintenance: (model.maintenance_until.is_none(), model.maintenance_until),
            listed_products: self.prices.products_of(id).len(),
            borrow_max_ms: model.borrow_max_ms,
            linger_ms: model.linger_ms,
            is_open: !self.policy.by_license().contains_key(&id),
        }
    }
}

impl Ledger {
    /// Returns whether seats of the license `earlier` should be used before those of `license`.
    pub(super) fn is_used_before(
        &self,
        pool: &Pool,
        earlier: LicenseId,
        license: LicenseId,
    ) -> bool {
        let (named, features) = (self.state.feature_use(&pool.name).named, &self.index.features);
        let scarcity = |id| self.index.scarcity(&self.state, id, named);
        self.level() >= Level::SIX
            && scarcity(earlier) < scarcity(license)
            && !is_upgrade(&features[&license], &features[&earlier], named)
            // All licenses in one proof must have the same vendor root.
            && self.license_root(earlier) == self.license_root(license)
    }

    /// Remembers the feature bits of a request that is granted, or could be by waiting.
    pub(in crate::choice) fn note_named_bits(
        &mut self,
        lines: &[Line],
        blocked: Option<&Blocked>,
        entry: &mut Entry,
    ) {
        if self.level() < Level::SIX || blocked.is_some_and(|it| !it.may_wait) {
            return;
        }
        let is_short = blocked.is_some_and(Blocked::found_no_seat);
        for wanted in lines.iter().map(|it| &it.wanted).filter(|it| it.features != 0) {
            for name in wanted.pools() {
                if self.names_new_bits(name, wanted.features, is_short) {
                    let mut known = self.state.feature_use(name);
                    known.named |= wanted.features;
                    self.state.tagged.feature_use.insert(name.clone(), known);
                    self.reorder(name, entry);
                }
            }
        }
    }

    /// Returns whether a request adds to the feature bits that the pool's programs are
    /// known to need.
    ///
    /// A client that replaces a lost lease or a borrow asks for all the bits that its seat had,
    /// even if the program needs none. So such a request counts only if it finds no free seat.
    fn names_new_bits(&self, name: &ProductName, bits: u32, is_short: bool) -> bool {
        let known = self.state.feature_use(name);
        let Some(pool) = self.index.pools.get(name).filter(|_| bits & !known.named != 0) else {
            return false;
        };
        let feature_maps = || pool.licenses.iter().map(|id| self.index.features[id].map);
        let may_replace =
            (known.has_lost_lease || pool.borrowed > 0) && feature_maps().any(|it| it == bits);
        feature_maps().any(|map| bits & !map == 0) && (is_short || !may_replace)
    }

    /// Records that a lease is about to expire, if its program asked for no feature bits.
    pub(in crate::choice) fn note_expiring_lease(&mut self, id: LeaseId) {
        let wanted = self.state.demand(id).map(|it| it.wanted);
        let lost = wanted.filter(|it| it.features == 0 && it.checkout().lingering.is_none());
        self.note_lost_lease(lost.into_iter().flat_map(WantedSeats::pools).cloned().collect());
    }

    /// Records that every pool may have lost a lease, after a restore or a raise of the level.
    pub(in crate::choice) fn note_lost_leases(&mut self) {
        self.note_lost_lease(self.index.pools.keys().cloned().collect());
    }

    fn note_lost_lease(&mut self, pools: Vec<ProductName>) {
        for name in pools {
            let known = self.state.feature_use(&name);
            // The row is removed with the pool's last license.
            let has_license = !self.licenses_of(&name).is_empty();
            if self.level() >= Level::SIX && has_license && !known.has_lost_lease {
                let known = FeatureUse { has_lost_lease: true, ..known };
                self.state.tagged.feature_use.insert(name, known);
            }
        }
    }

    /// Sorts every pool by scarcity, when the cluster is raised to level 6.
    pub(in crate::choice) fn begin_scarcity_order(&mut self, entry: &mut Entry) {
        if self.state.scalars.counters.expired > 0 {
            self.note_lost_leases();
        }
        for name in Vec::from_iter(self.index.pools.keys().cloned()) {
            self.reorder(&name, entry);
        }
    }

    /// Sorts a pool again and marks its queues for a recheck. Large waiters claim seats in the
    /// pool's order, so a new order may free seats for others.
    fn reorder(&mut self, name: &ProductName, entry: &mut Entry) {
        if self.index.sort_pool(&self.state, name) {
            self.licenses_of(name).iter().for_each(|id| self.mark_license_queues(*id, entry));
        }
    }
}

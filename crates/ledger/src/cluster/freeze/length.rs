//! Computes how long a grant freeze must last. The ledger records each day's longest lease duration
//! for the whole site from level 5, and for each product from level 6. That duration is called a
//! *hold* in the names here.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use license::product::ProductName;

use crate::ledger::Ledger;
use crate::level::Level;
use crate::seats::requests::Lease;
use crate::time::Ttl;

const DAY_MS: u64 = 86_400_000;
/// How many daily records are kept. With eight, a weekly job's TTL is still known a week later.
const DAYS_KEPT: u64 = 8;
/// The shortest default freeze. It is the default TTL of `trine run` and of REST, which a site may
/// first use after its backup.
const FREEZE_MS_MIN: u64 = 60_000;
/// Each new record of a product removes this many outdated ones, so that they cannot pile up.
const REMOVALS_PER_RECORD: usize = 2;

impl Ledger {
    pub(crate) fn record_lease_duration(&mut self, lease: &Lease) {
        if self.level() < Level::FIVE {
            return;
        }
        let (today, hold_ms) = (self.clock().0 / DAY_MS, lease.usual_duration_ms());
        let holds = &mut self.state.tagged.longest_holds;
        if holds.get(&today).is_none_or(|longest| *longest < hold_ms) {
            holds.insert(today, hold_ms);
        }
        if holds.len() > DAYS_KEPT {
            holds.pop_first();
        }
        if self.level() >= Level::SIX {
            self.record_product_duration((today, Some(lease.wanted.product.clone())), hold_ms);
        }
    }

    fn record_product_duration(&mut self, key: (u64, Option<ProductName>), hold_ms: u64) {
        if hold_ms <= self.state.tagged.product_holds.get(&key).copied().unwrap_or(0) {
            return;
        }
        let first_day = self.first_recorded_day();
        let holds = &mut self.state.tagged.product_holds;
        holds.insert(key, hold_ms);
        for _ in 0..REMOVALS_PER_RECORD {
            if holds.iter().next().is_some_and(|((day, _), _)| *day < first_day) {
                holds.pop_first();
            }
        }
    }

    fn first_recorded_day(&self) -> u64 {
        self.state.tagged.longest_holds.iter().next().map_or(0, |(day, _)| *day)
    }

    /// Starts the per-product records. Level 5 did not record products, so each of its records
    /// applies to all products.
    pub(crate) fn begin_product_durations(&mut self) {
        let tagged = &mut self.state.tagged;
        for (day, hold_ms) in tagged.longest_holds.iter() {
            tagged.product_holds.insert((*day, None), *hold_ms);
        }
    }

    /// Returns a freeze length that outlasts this site's recent and live leases, or the maximum TTL
    /// if no duration was recorded. Reads every lease.
    pub fn default_freeze_ms(&self) -> u64 {
        let recorded = self.state.tagged.longest_holds.iter().map(|(_, hold_ms)| *hold_ms).max();
        let Some(recorded) = recorded else { return Ttl::MILLIS_MAX };
        self.freeze_for(self.live_leases().map(Lease::usual_duration_ms).fold(recorded, u64::max))
    }

    /// Returns the products whose freeze is shorter than the default, each with its length. Empty
    /// below level 6. Reads every lease.
    pub fn shorter_freezes_ms(&self) -> BTreeMap<ProductName, u64> {
        if self.level() < Level::SIX || self.state.tagged.longest_holds.len() == 0 {
            return BTreeMap::new();
        }
        let (default_ms, holds) = (self.default_freeze_ms(), self.longest_by_product());
        let of_any_product = holds.get(&None).copied().unwrap_or(0);
        let own = self.index.pools.values().map(|pool| match holds.get(&Some(&pool.name)) {
            Some(hold_ms) => (self.freeze_for(of_any_product.max(*hold_ms)), &pool.name),
            // A token pool's use is recorded under its products.
            None if self.index.prices.is_pool(pool) => (0, &pool.name),
            None => (default_ms, &pool.name),
        });
        let mut freezes = self.shared_in_token_pools(own.collect());
        freezes.retain(|_, freeze_ms| *freeze_ms < default_ms);
        freezes
    }

    /// Returns each product's longest recent or live lease duration. The key `None` applies to all
    /// products.
    fn longest_by_product(&self) -> BTreeMap<Option<&ProductName>, u64> {
        let recorded = self.state.tagged.product_holds.iter();
        let first_day = self.first_recorded_day();
        let recorded = recorded
            .filter(|((day, _), _)| *day >= first_day)
            .map(|((_, product), hold_ms)| (product.as_ref(), *hold_ms));
        let live = self.live_leases().map(|it| (Some(&it.wanted.product), it.usual_duration_ms()));
        let mut longest = BTreeMap::new();
        for (product, hold_ms) in recorded.chain(live).filter(|(_, hold_ms)| *hold_ms > 0) {
            let known = longest.entry(product).or_insert(0);
            *known = hold_ms.max(*known);
        }
        longest
    }

    /// Gives products that are connected through token pools the longest freeze among them.
    fn shared_in_token_pools(
        &self,
        mut own: Vec<(u64, &ProductName)>,
    ) -> BTreeMap<ProductName, u64> {
        own.sort_by_key(|(freeze_ms, _)| Reverse(*freeze_ms));
        let (prices, mut shared) = (&self.index.prices, BTreeMap::new());
        for (freeze_ms, first) in own {
            let mut connected = vec![first];
            while let Some(product) = connected.pop() {
                if shared.contains_key(product) {
                    continue;
                }
                shared.insert(product.clone(), freeze_ms);
                connected.extend(prices.pools(product));
                connected.extend(
                    self.licenses_of(product).iter().flat_map(|id| prices.products_of(*id)),
                );
            }
        }
        shared
    }

    /// Returns the freeze length for leases of this duration, allowing for a maintenance window.
    fn freeze_for(&self, hold_ms: u64) -> u64 {
        (hold_ms + self.maintenance_hold_ms()).clamp(FREEZE_MS_MIN, Ttl::MILLIS_MAX)
    }

    fn live_leases(&self) -> impl Iterator<Item = &Lease> {
        self.index.deadlines.iter().filter_map(|(_, id)| Some(self.state.lease(*id)?.0))
    }
}

impl Lease {
    /// Returns how long a renewal lasts outside a maintenance window. Returns 0 for a borrowed
    /// lease, because a freeze does not wait for those.
    fn usual_duration_ms(&self) -> u64 {
        if self.is_borrowed() { 0 } else { self.wanted.ttl().millis().max(self.minimum_ms()) }
    }
}

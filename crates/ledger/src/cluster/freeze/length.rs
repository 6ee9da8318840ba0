//! Computes how long a grant freeze must last. The ledger records each day's longest lease duration
//! for the whole site from level 5, and for each product from level 6. That duration is called a
//! *hold* in the names here.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use license::product::ProductName;

use crate::ledger::Ledger;
use crate::level::{HIGHEST, Level};
use crate::policy::{Effect, Rule};
use crate::seats::requests::Lease;
use crate::time::Ttl;

const DAY_MS: u64 = 86_400_000;
/// How many daily records are kept. With eight, a weekly job's TTL is still known a week later.
const DAYS_KEPT: u64 = 8;
/// The shortest default freeze. It is the default TTL of `trine run` and of REST, which a site may
/// first use after its backup.
const FREEZE_MS_MIN: u64 = 60_000;
/// The lease duration that is assumed for a site that has never granted a seat.
const UNUSED_SITE_HOLD_MS: u64 = 3_600_000;
/// Each new record of a product removes this many outdated ones, so that they cannot pile up.
const REMOVALS_PER_RECORD: usize = 2;

/// The default freeze after a restore.
#[derive(PartialEq, Eq)]
pub(crate) struct FreezeLengths {
    /// The length that is enough for every product.
    pub(crate) longest_ms: u64,
    /// The products that need less, each with its length.
    pub(crate) shorter: BTreeMap<ProductName, u64>,
}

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

    /// Returns the default length of the freeze after a restore of this backup. It is enough for
    /// every product, by the newest rules, whatever the backup's level. Reads every lease.
    pub fn default_freeze_ms(&self) -> u64 {
        self.freeze_lengths(HIGHEST).longest_ms
    }

    /// Returns the products whose freeze can be narrowed, each with its length. Empty if the
    /// backup's level would compute other lengths than the newest rules. Reads every lease.
    pub fn shorter_freezes_ms(&self) -> BTreeMap<ProductName, u64> {
        let own = self.freeze_lengths(self.level());
        if own == self.freeze_lengths(HIGHEST) { own.shorter } else { BTreeMap::new() }
    }

    /// Computes the freeze by the rules of the level `rules`.
    pub(crate) fn freeze_lengths(&self, rules: Level) -> FreezeLengths {
        let recorded = self.state.tagged.longest_holds.iter().map(|(_, hold_ms)| *hold_ms).max();
        let holds = self.longest_by_product(rules);
        let site_ms = match recorded {
            Some(recorded) => recorded,
            None if rules >= Level::SEVEN && self.counters().granted == 0 => UNUSED_SITE_HOLD_MS,
            None => Ttl::MILLIS_MAX,
        };
        let site_ms = site_ms.max(self.minimum_ttl_ms(rules, None));
        let current = self.current_holds(rules).map(|(_, hold_ms)| hold_ms);
        let longest_ms = self.freeze_for(current.fold(site_ms, u64::max));
        if self.level() < Level::SIX || recorded.is_none() {
            return FreezeLengths { longest_ms, shorter: BTreeMap::new() };
        }
        let of_any_product = holds.get(&None).copied().unwrap_or(0);
        let own = self.index.pools.values().map(|pool| {
            let minimum_ms = self.minimum_ttl_ms(rules, Some(&pool.name));
            let freeze_ms = match holds.get(&Some(&pool.name)) {
                Some(hold_ms) => self.freeze_for(of_any_product.max(*hold_ms).max(minimum_ms)),
                // A token pool's use is recorded under its products.
                None if self.index.prices.is_pool(pool) => minimum_ms,
                None => longest_ms,
            };
            (freeze_ms, &pool.name)
        });
        let mut shorter = self.shared_in_token_pools(own.collect());
        shorter.retain(|_, freeze_ms| *freeze_ms < longest_ms);
        FreezeLengths { longest_ms, shorter }
    }

    /// Returns the policy's longest minimum TTL for a product, or for any. It counts from level 7.
    fn minimum_ttl_ms(&self, rules: Level, product: Option<&ProductName>) -> u64 {
        let applies = |rule: &Rule| {
            rule.products.is_empty() || product.is_none_or(|it| rule.products.contains(&it.bare()))
        };
        let minimums = self.policy().policy().rules.iter().filter_map(|rule| match rule.effect {
            Effect::MinimumTtl(millis) if rules >= Level::SEVEN && applies(rule) => Some(millis),
            _ => None,
        });
        minimums.max().unwrap_or(0)
    }

    /// Returns each product's longest recent or current lease duration. The key `None` applies to
    /// all products.
    fn longest_by_product(&self, rules: Level) -> BTreeMap<Option<&ProductName>, u64> {
        let recorded = self.state.tagged.product_holds.iter();
        let first_day = self.first_recorded_day();
        let recorded = recorded
            .filter(|((day, _), _)| *day >= first_day)
            .map(|((_, product), hold_ms)| (product.as_ref(), *hold_ms));
        let live =
            self.current_holds(Level::SIX).map(|(product, hold_ms)| (Some(product), hold_ms));
        let mut longest = BTreeMap::new();
        for (product, hold_ms) in recorded.chain(live).filter(|(_, hold_ms)| *hold_ms > 0) {
            let known = longest.entry(product).or_insert(0);
            *known = hold_ms.max(*known);
        }
        // A queued request says nothing about the other leases of a product without recorded use.
        for (product, hold_ms) in self.current_holds(rules) {
            longest.entry(Some(product)).and_modify(|known| *known = hold_ms.max(*known));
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

    /// Returns the product and duration of each live lease. From level 7, it includes the queued
    /// requests, which may have been granted after the backup.
    fn current_holds(&self, rules: Level) -> impl Iterator<Item = (&ProductName, u64)> {
        self.index.deadlines.iter().filter_map(move |(_, id)| match self.state.lease(*id) {
            Some((lease, _)) => Some((&lease.wanted.product, lease.usual_duration_ms())),
            None => {
                let wanted = &self.waiting(*id)?.0.wanted;
                let counts = rules >= Level::SEVEN && wanted.checkout().borrow_ms.is_none();
                counts.then(|| (&wanted.product, wanted.ttl().millis()))
            }
        })
    }
}

impl Lease {
    /// Returns how long a renewal lasts outside a maintenance window. Returns 0 for a borrowed
    /// lease, because a freeze does not wait for those.
    fn usual_duration_ms(&self) -> u64 {
        if self.is_borrowed() { 0 } else { self.wanted.ttl().millis().max(self.minimum_ms()) }
    }
}

//! Keeps a reservation's seats on licenses that all its members can use.
//!
//! The policy's own check only keeps enough seats free in total. Those could all be on a license
//! for other named users, or for another group.

use std::collections::BTreeSet;

use license::product::LicenseId;

use crate::command::Refusal;
use crate::ledger::Ledger;
use crate::name::Name;
use crate::policy::{Reservation, RuleId};
use crate::seats::charge::Sharing;
use crate::seats::checkout::Demand;
use crate::seats::claims::Claims;
use crate::seats::placement::{Placement, Stage};
use crate::seats::pool::Pool;

/// The members of a rule that are tested. A larger group is judged by these.
const MEMBERS_TESTED_MAX: usize = 64;

/// Seats that must stay free on some of a product's licenses.
pub(super) struct Reserved {
    rule: RuleId,
    licenses: BTreeSet<LicenseId>,
    seats: u64,
    /// The free seats or tokens of those licenses in each paying pool.
    free: Vec<u64>,
}

impl Ledger {
    /// Returns the unused reservations that a request must yield to, if their members cannot use
    /// all licenses.
    pub(super) fn reserved_by_license(
        &self,
        pool: &Pool,
        demand: Demand<'_>,
        claims: &Claims,
    ) -> Vec<Reserved> {
        let (own, count) = (demand.evaluation(), demand.count());
        if pool.quotas.reserved_against(own, &Sharing::Alone, count, count.into()) == 0 {
            return Vec::new();
        }
        let all = Vec::from_iter(self.paying_licenses(pool).filter(|id| self.is_current(*id)));
        let mut sets: Vec<Reserved> = Vec::new();
        for it in self.unused_of(pool).filter(|it| !own.reservations.contains(it)) {
            let usable = all.iter().copied().filter(|id| self.serves_members(pool, it.rule, *id));
            let (licenses, seats) = (BTreeSet::from_iter(usable), pool.quotas.unused_of(it));
            match sets.iter_mut().find(|known| known.licenses == licenses) {
                Some(known) => known.seats += seats,
                None => sets.push(Reserved { rule: it.rule, licenses, seats, free: Vec::new() }),
            }
        }
        sets.retain(|it| (1..all.len()).contains(&it.licenses.len()));
        let complete = |set: &Reserved| {
            let within = sets.iter().filter(|it| it.licenses.is_subset(&set.licenses));
            let free_in = |(payer, _): (&Pool, _)| {
                let licenses = payer.licenses.iter().filter(|id| set.licenses.contains(id));
                let free = licenses.map(|id| {
                    self.free_on(payer, *id, Stage::Overdraft).saturating_sub(claims.on(*id))
                });
                free.fold(0, u64::saturating_add)
            };
            Reserved {
                rule: set.rule,
                licenses: set.licenses.clone(),
                seats: within.map(|it| it.seats).sum(),
                free: self.payers(demand).map(free_in).collect(),
            }
        };
        sets.iter().map(complete).collect()
    }

    /// Checks that a placement leaves a reservation its seats, or takes none of them.
    pub(super) fn check_reserved(
        &self,
        reserved: &Reserved,
        demand: Demand<'_>,
        placement: &Placement,
    ) -> Result<(), Refusal> {
        let (mut before, mut after) = (0_u64, 0_u64);
        let placed = Vec::from_iter(placement.parts(demand.count()));
        for ((pool, part), free) in self.payers(demand).zip(&reserved.free) {
            let is_here = |id| self.terms(id).is_some_and(|terms| terms.is_in(&pool.name));
            let parts =
                placed.iter().filter(|it| reserved.licenses.contains(&it.0) && is_here(it.0));
            let costs = parts.map(|&(id, count)| self.cost_on(pool, id, Demand { count, ..part }));
            let (cost, price) = (costs.map(u64::from).sum(), u64::from(part.price()));
            before = before.saturating_add(free / price);
            after = after.saturating_add(free.saturating_sub(cost) / price);
        }
        if after >= before.min(reserved.seats) {
            return Ok(());
        }
        Err(self.policy().reserved(reserved.rule, &demand.wanted.product.bare()))
    }

    /// Keeps the licenses that all members of a product's unused reservations can use, if there
    /// are any.
    pub(super) fn keep_those_of_members(&self, pool: &Pool, licenses: &mut Vec<LicenseId>) {
        let serves =
            |id: &LicenseId| self.unused_of(pool).all(|it| self.serves_members(pool, it.rule, *id));
        let usable = Vec::from_iter(licenses.iter().copied().filter(serves));
        if !usable.is_empty() {
            *licenses = usable;
        }
    }

    fn unused_of<'a>(&'a self, pool: &'a Pool) -> impl Iterator<Item = &'a Reservation> {
        self.policy().reservations(&pool.name).iter().filter(|it| pool.quotas.unused_of(it) > 0)
    }

    /// Returns whether every member of a rule can use a license without taking a new name.
    fn serves_members(&self, pool: &Pool, rule: RuleId, id: LicenseId) -> bool {
        let policy = self.policy();
        let versions = policy.rule(rule).conditions.iter().flat_map(|it| &it.versions);
        let highest = self.rules(id).and_then(|it| it.version_max);
        if versions.zip(highest.iter().cycle()).any(|((lowest, _), highest)| lowest > highest) {
            return false;
        }
        let (is_named, has_rules) =
            (self.has_named_users(id), policy.by_license().contains_key(&id));
        if !is_named && !has_rules {
            return true;
        }
        policy.members(rule).take(MEMBERS_TESTED_MAX).all(|who| {
            let has_name = |user| self.has_name(id, &self.normalized_user(&user));
            let matching = || policy.decide(&who, &pool.name).license_rules;
            (!is_named || who.user.and_then(|it| Name::parse(it).ok()).is_some_and(has_name))
                && (!has_rules || policy.withholding_rule(&matching(), id).is_none())
        })
    }
}

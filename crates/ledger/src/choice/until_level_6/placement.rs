//! The search among the licenses of one pool.

use std::collections::BTreeMap;

use license::product::LicenseId;
use license::terms::Feature;

use crate::choice::suits::keep_most_useful;
use crate::command::{Refusal, RuleRefusal};
use crate::ledger::Ledger;
use crate::level::Level;
use crate::seats::checkout::Demand;
use crate::seats::claims::Claims;
use crate::seats::placement::{Placement, Stage};
use crate::seats::pool::{Availability, Pool};
use crate::view::Service;

/// The part of a pool that a placement may use.
#[derive(Clone, Copy)]
pub(super) struct PlacementScope<'a> {
    pub(super) stage: Stage,
    pub(super) with_trials: bool,
    /// If set, only licenses with exactly these features.
    pub(super) feature: Option<&'a Feature>,
}

impl PlacementScope<'_> {
    pub(super) const ALL: Self = Self { stage: Stage::Overdraft, with_trials: true, feature: None };
}

impl Ledger {
    /// Chooses licenses of one pool for a request, or returns why none can serve it.
    ///
    /// A license on which the caller shares a seat or is a named user comes first, then the
    /// others in the pool's order. If no single license has room, the count is spread over
    /// several. From level 6, it is also spread to save seats of a scarcer license. The overdraft
    /// is used last.
    ///
    /// Seats must fit both their license and the whole pool: leases left over from an ended
    /// or shrunk license count against the pool until they move or end (S1, S12).
    ///
    /// `from` is the license that a lease moves from. The station's other leases follow
    /// it, so the seat that they share there counts as free.
    pub(super) fn place_seats(
        &self,
        pool: &Pool,
        demand: Demand<'_>,
        claims: &Claims,
        from: Option<LicenseId>,
        within: PlacementScope<'_>,
    ) -> Result<Placement, Refusal> {
        // A lease of several seats may leave some where they are.
        let vacated = from.filter(|_| demand.count() == 1);
        let shares = |id| pool.charges.get(&id).is_shared_with(&self.sharing(id, demand));
        let mut availability = self.availability(pool).up_to(within.stage);
        let ending = from.map_or(0, |_| self.ending_seats(pool));
        availability.taken =
            availability.taken.saturating_sub(ending.max(vacated.is_some_and(shares).into()));
        let product = || pool.name.bare();
        let is_preferred =
            |id: &LicenseId| shares(*id) || self.is_named(*id, &demand.checkout().requester);
        let is_candidate = |id: &LicenseId| {
            vacated != Some(*id)
                && (within.with_trials || self.rules(*id).is_none_or(|it| !it.model.trial))
                && within
                    .feature
                    .is_none_or(|it| self.index.features.get(id).map(|it| &**it) == Some(it))
        };
        let candidates = || pool.licenses.iter().copied().filter(is_candidate);
        let others = candidates().filter(|id| !is_preferred(id));
        let spread_over = |licenses: &[LicenseId], availability: Availability| {
            let mut sets = self.by_feature(licenses).into_iter();
            sets.find_map(|set| self.spread(pool, demand, &set, availability, claims))
        };
        let (mut usable, mut partly_free, mut refusal) = (Vec::new(), Vec::new(), None);
        for license in candidates().filter(is_preferred).chain(others) {
            if let Err(why) = self.check_usable(pool, license, demand) {
                if self.must_wait_for_own_license(license, &demand.checkout().requester, &why) {
                    return Err(why);
                }
                keep_most_useful(&mut refusal, why);
                continue;
            }
            let cost = self.cost_on(pool, license, demand);
            let own = self.availability_on(pool, license);
            let free = own.without_overdraft().less(claims.on(license)).free();
            let free = free.min(availability.without_overdraft().less(claims.of(pool)).free());
            let fits = u64::from(cost) <= free && !own.is_over();
            if fits {
                partly_free.retain(|earlier| self.is_used_before(pool, *earlier, license));
                if partly_free.is_empty() {
                    return Ok(Placement::on(license, cost));
                }
                partly_free.push(license);
                let spread = spread_over(&partly_free, availability.without_overdraft());
                return Ok(spread.unwrap_or(Placement::on(license, cost)));
            }
            usable.push(license);
            partly_free.extend((free > 0).then_some(license));
        }
        if !usable.is_empty() {
            let capacity = availability.capacity.unwrap_or(u64::MAX);
            keep_most_useful(&mut refusal, Refusal::NoSeatFree { product: product(), capacity });
        }
        // If a license lacks only the term's signature, wait for it instead of using the overdraft.
        let may_overdraw = !matches!(refusal, Some(Refusal::TermUnsigned { .. }));
        let regular = (demand.count() > 1).then_some(availability.without_overdraft());
        let overdrawn = (may_overdraw && availability.overdraft > 0).then_some(availability);
        let placement =
            regular.into_iter().chain(overdrawn).find_map(|it| spread_over(&usable, it));
        placement.ok_or_else(|| {
            refusal.unwrap_or_else(|| Refusal::UnknownProduct { product: product() })
        })
    }

    /// Fills a count from shared seats, then free seats, then the overdraft if `availability` has
    /// one.
    fn spread(
        &self,
        pool: &Pool,
        demand: Demand<'_>,
        licenses: &[LicenseId],
        availability: Availability,
        claims: &Claims,
    ) -> Option<Placement> {
        let mut left = demand.count();
        let mut parts: Vec<_> = licenses.iter().map(|id| (*id, 0)).collect();
        let mut fill = |available: &dyn Fn(LicenseId) -> u64| {
            for (id, seats) in &mut parts {
                let taken = available(*id).min(left.into()) as u32;
                (*seats, left) = (*seats + taken, left - taken);
            }
            left
        };
        let own = |id| self.availability_on(pool, id);
        let regular = |id| own(id).without_overdraft().less(claims.on(id)).free();
        let shared = |id| u64::from(demand.count() - self.cost_on(pool, id, demand));
        let cost = fill(&|id| if own(id).is_over() { 0 } else { shared(id) });
        fill(&regular);
        if availability.overdraft > 0 {
            fill(&|id| own(id).less(claims.on(id)).free() - regular(id));
        }
        if left > 0 || u64::from(cost) > availability.less(claims.of(pool)).free() {
            return None;
        }
        parts.retain(|(_, seats)| *seats > 0);
        let exceeds =
            |availability: Availability, cost: u64| cost > availability.without_overdraft().free();
        let overdraft = exceeds(availability, cost.into())
            || parts.iter().any(|(id, seats)| {
                exceeds(own(*id), u64::from(*seats).saturating_sub(shared(*id)))
            });
        let ((license, _), spill) = parts.split_first()?;
        Some(Placement { spill: spill.to_vec(), overdraft, ..Placement::on(*license, cost) })
    }

    /// Groups licenses by their features. A lease can span only licenses with the same features.
    fn by_feature(&self, licenses: &[LicenseId]) -> Vec<Vec<LicenseId>> {
        let feature = |id: &LicenseId| self.index.features.get(id);
        let mut sets: Vec<Vec<LicenseId>> = Vec::new();
        for id in licenses {
            match sets.iter_mut().find(|set| feature(&set[0]) == feature(id)) {
                Some(set) => set.push(*id),
                None => sets.push(vec![*id]),
            }
        }
        sets
    }

    /// Returns licenses that together could hold the request if all their seats were free.
    pub(in crate::choice) fn first_set_to_hold(
        &self,
        pool: &Pool,
        demand: Demand<'_>,
    ) -> Result<Vec<LicenseId>, Refusal> {
        let suits = |id: &LicenseId| self.would_suit(*id, demand);
        let suitable: Vec<_> = self.paying_licenses(pool).filter(suits).collect();
        let (count, mut most) = (demand.count(), 0);
        for set in self.by_feature(&suitable) {
            most = self.seats_where(pool, |id| set.contains(&id)).limit().max(most);
            if u64::from(count) <= most {
                return Ok(set);
            }
        }
        Err(RuleRefusal::CountTooHigh { product: demand.wanted.product.bare(), count, most }.into())
    }

    /// Returns the pool's seats that must move or end at their next renewal. From level 4 they
    /// do not count against a move, or they would block each other. Borrowed seats stay, so they
    /// are omitted.
    fn ending_seats(&self, pool: &Pool) -> u64 {
        if self.level() < Level::FOUR || self.counts_each_license(pool) {
            return 0;
        }
        let mut borrowed = BTreeMap::<LicenseId, u64>::new();
        let fixed_deadlines =
            pool.fixed_deadlines.keys().filter_map(|(_, id)| self.state.lease(*id));
        let parts =
            fixed_deadlines.filter(|(lease, _)| lease.is_borrowed()).flat_map(|it| it.0.parts());
        parts.for_each(|(id, count)| *borrowed.entry(id).or_default() += u64::from(count));
        let ending = pool.charges.iter().map(|(id, charge)| {
            let serves = self.service(*id) == Service::Serving;
            let limit = if serves { self.seats_of(*id).limit() } else { 0 };
            charge.seats.saturating_sub(limit.max(borrowed.get(id).copied().unwrap_or(0)))
        });
        ending.sum()
    }
}

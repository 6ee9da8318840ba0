//! Free seats that are held back for large waiters, so that small requests cannot starve them.
//!
//! Claims are computed from the queue and never stored. A claim binds only later turns.

use std::collections::BTreeMap;

use license::product::{LicenseId, ProductName};

use crate::command::LeaseId;
use crate::ledger::{Entry, Ledger};
use crate::limits::{CLAIMANTS_MAX, CLAIMED_PRODUCTS_MAX};
use crate::seats::charge::Sharing;
use crate::seats::checkout::Demand;
use crate::seats::pool::{Pool, Turn};
use crate::seats::quota::Quotas;
use crate::seats::requests::RequestState;
use crate::time::ClusterTime;

/// The claimed seats of each license.
#[derive(Default)]
pub(crate) struct Claims(BTreeMap<LicenseId, u64>);

impl Claims {
    pub(crate) fn on(&self, license: LicenseId) -> u64 {
        self.0.get(&license).copied().unwrap_or(0)
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.values().sum()
    }
}

/// What one waiter needs of a pool.
pub(crate) struct Need {
    pub(crate) sharing: Sharing,
    licenses: Vec<LicenseId>,
    seats: u64,
    /// Free seats that reservations keep from it.
    reserved: u64,
}

impl Ledger {
    /// The seats claimed by the waiters ahead of `turn`.
    pub(crate) fn claims(&self, pool: &Pool, turn: Turn) -> Claims {
        let mut claims = Claims::default();
        for id in self.claimants(&pool.large, turn) {
            let free = self.room(pool).less(claims.total()).free();
            if free == 0 {
                break;
            }
            let Some(need) = self.claim_of(id, &pool.quotas) else { continue };
            let mut left = need.seats.min(free.saturating_sub(need.reserved));
            for license in need.licenses {
                let seats = left.min(self.room_on(pool, license).less(claims.on(license)).free());
                *claims.0.entry(license).or_default() += seats;
                left -= seats;
            }
        }
        claims
    }

    /// Those of `waiters` ahead of `turn` that may claim seats. Each costs a look at all its
    /// products, so both are limited.
    pub(crate) fn claimants(
        &self,
        waiters: &BTreeMap<Turn, LeaseId>,
        turn: Turn,
    ) -> impl Iterator<Item = LeaseId> {
        let mut products = 0;
        waiters.range(..turn).map(|(_, id)| *id).take(CLAIMANTS_MAX).take_while(move |id| {
            products += self.state.demand(*id).map_or(0, |waiter| waiter.checkout().group.len());
            products <= CLAIMED_PRODUCTS_MAX
        })
    }

    /// A waiter claims seats only if releases alone can satisfy it, in all its products.
    /// Its maximums for this product are checked against `quotas`.
    pub(crate) fn claim_of(&self, id: LeaseId, quotas: &Quotas) -> Option<Need> {
        let request = self.state.requests.get(&id)?;
        let RequestState::Waiting(waiting) = &request.state else { return None };
        for other in waiting.wanted.checkout().group.iter().filter(|other| **other != id) {
            self.need(self.state.demand(*other)?, waiting.wait_until, None)?;
        }
        self.need(waiting.wanted.by(&request.subject), waiting.wait_until, Some(quotas))
    }

    /// `None` if a maximum blocks the waiter, or if borrowed, lingering and reserved seats
    /// leave too few for it until its wait ends.
    pub(crate) fn need(
        &self,
        demand: Demand<'_>,
        wait_until: ClusterTime,
        quotas: Option<&Quotas>,
    ) -> Option<Need> {
        let pool = self.index.pools.get(&demand.wanted.product)?;
        let licenses = self.could_hold(pool, demand).ok()?;
        let first = *licenses.first()?;
        let (ruling, sharing) = (demand.wanted.ruling(), self.sharing(first, demand));
        if quotas.unwrap_or(&pool.quotas).exceeded(ruling, &sharing, demand.count()).is_some() {
            return None;
        }
        let seats = u64::from(self.cost_on(pool, first, demand));
        let reserved = pool.quotas.reserved_against(ruling, &sharing, demand.count(), seats);
        // Products that share a token pool need their tokens at the same time.
        let adds_up = demand.wanted.priced.is_some() && !matches!(sharing, Sharing::Shared(_));
        let group = demand
            .checkout()
            .group
            .iter()
            .take_while(|_| adds_up)
            .filter_map(|id| self.state.demand(*id));
        let together = group
            .filter(|it| it.wanted.product == demand.wanted.product)
            .map(|it| u64::from(it.count()))
            .sum();
        let spare = self
            .seats_where(pool, |id| self.is_current(id))
            .limit()
            .checked_sub(seats.max(together) + reserved)?;
        let mut pinned = pool.pinned.range((wait_until, LeaseId(0))..);
        pinned.try_fold(spare, |spare, (_, seats)| spare.checked_sub((*seats).into()))?;
        Some(Need { sharing, licenses, seats, reserved })
    }

    /// A change in one pool can lift the claims that its waiters have on other products.
    pub(crate) fn mark_linked(&self, product: &ProductName, entry: &mut Entry) {
        let large = self
            .index
            .pools
            .get(product)
            .into_iter()
            .flat_map(|pool| self.claimants(&pool.large, Turn::LAST));
        let waiters = large.filter_map(|id| self.state.demand(id));
        let members = waiters.flat_map(|waiter| &waiter.checkout().group);
        for member in members.filter_map(|id| self.state.demand(*id)) {
            entry.chances.for_the_next(&member.wanted.product);
        }
    }
}

//! The tokens that pay for a product's seats (level 5).
//!
//! A request stays in its product's pool, where the policy, the queue and the history see it. It is
//! also indexed in each token pool that pays for it or may do so, counted in tokens.

use std::iter;

use license::product::{LicenseId, ProductName};
use serde::{Deserialize, Serialize};

use crate::ledger::Ledger;
use crate::seats::checkout::Demand;
use crate::seats::pool::{Availability, Pool};
use crate::seats::requests::WantedSeats;
use crate::state::State;

/// The seats of a lease that one token pool pays for. A waiter has one for each pool that may pay,
/// with all its seats and no licenses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payment {
    /// The token pool.
    pub pool: ProductName,
    /// The tokens for one seat.
    pub price: u32,
    /// The price at which proofs count the lease's seats. It stays as it was at the grant, because
    /// holders refuse a renewal with another count.
    pub(crate) stated_price: u32,
    /// The product's seats.
    pub seats: u32,
    /// The tokens on each license.
    pub licenses: Vec<(LicenseId, u32)>,
}

impl Payment {
    /// Returns the total number of tokens.
    pub fn tokens(&self) -> u32 {
        self.seats.saturating_mul(self.price)
    }

    /// Returns whether its licenses have exactly the tokens that its seats cost.
    pub(crate) fn adds_up(&self) -> bool {
        let tokens: u64 = self.licenses.iter().map(|(_, tokens)| u64::from(*tokens)).sum();
        self.tokens() > 0 && tokens == u64::from(self.tokens())
    }
}

impl WantedSeats {
    pub(crate) fn payments(&self) -> &[Payment] {
        self.payments.as_ref().map_or(&[], |it| it)
    }

    /// Returns the names of the product's pool and of the request's token pools.
    pub(crate) fn pools(&self) -> impl Iterator<Item = &ProductName> {
        iter::once(&self.product).chain(self.payments().iter().map(|it| &it.pool))
    }

    /// Returns what a proof counts for each seat: the price if only tokens pay, and otherwise 1.
    pub(crate) fn stated_price(&self) -> u32 {
        self.payments().first().filter(|_| self.own_seats() == 0).map_or(1, |it| it.stated_price)
    }

    /// Returns whether proofs cover its tokens. If not, the nodes check them against current
    /// prices.
    pub(crate) fn proofs_cover_tokens(&self) -> bool {
        matches!(
            self.payments(),
            [only] if self.own_seats() == 0 && only.price >= only.stated_price
        )
    }

    /// Returns the seats that no token pool pays for.
    pub(crate) fn own_seats(&self) -> u32 {
        self.payments().iter().fold(self.checkout().count, |own, it| own.saturating_sub(it.seats))
    }
}

impl State {
    /// Returns whether the stored payments are consistent with their requests.
    pub(crate) fn payments_add_up(&self) -> bool {
        self.tagged.payments.iter().all(|(id, payments)| match self.lease(*id) {
            None => payments.iter().all(|it| it.tokens() > 0 && it.licenses.is_empty()),
            Some((lease, _)) => {
                let seats: u64 = payments.iter().map(|it| u64::from(it.seats)).sum();
                payments.iter().all(Payment::adds_up)
                    && seats <= lease.wanted.checkout().count.into()
            }
        })
    }
}

/// A pool, and the request in that pool's unit.
pub(crate) type Payer<'a> = (&'a Pool, Demand<'a>);

impl Ledger {
    /// Returns the product's own pool, then the token pools of the request.
    pub(crate) fn payers<'a>(&'a self, demand: Demand<'a>) -> impl Iterator<Item = Payer<'a>> {
        demand.in_each_pool().filter_map(|it| Some((self.index.pools.get(it.pool())?, it)))
    }

    /// Returns the product's capacity on the licenses that `counts` selects, with none taken.
    pub(crate) fn seats_where(
        &self,
        pool: &Pool,
        counts: impl Fn(LicenseId) -> bool,
    ) -> Availability {
        let mut sum = self.sum_of(pool.licenses.iter().copied().filter(|id| counts(*id)));
        for (payer, price) in self.token_pools(pool) {
            let tokens = self.sum_of(self.listing(payer, pool).filter(|id| counts(*id)));
            let seats = tokens.capacity.map(|it| it / u64::from(price));
            sum.overdraft += seats.map_or(0, |seats| tokens.limit() / u64::from(price) - seats);
            sum.capacity = sum.capacity.zip(seats).map(|(sum, seats)| sum + seats);
        }
        sum
    }

    /// Returns the product's own licenses, then those of its token pools that list it.
    pub(crate) fn paying_licenses<'a>(&'a self, pool: &'a Pool) -> impl Iterator<Item = LicenseId> {
        let of_pools = self.token_pools(pool).flat_map(|(payer, _)| self.listing(payer, pool));
        pool.licenses.iter().copied().chain(of_pools)
    }

    /// Returns the product's pool at a price of 1, then its token pools with their prices.
    pub(crate) fn paying_pools<'a>(
        &'a self,
        pool: &'a Pool,
    ) -> impl Iterator<Item = (&'a Pool, u32)> {
        iter::once((pool, 1)).chain(self.token_pools(pool))
    }

    /// Returns the least that a request must take from `pool`, even when all other seats are free.
    pub(crate) fn minimum_from_pool(&self, pool: &Pool, demand: Demand<'_>) -> u32 {
        match demand.wanted.payments() {
            _ if demand.wanted.product == pool.name => demand.checkout().count,
            [only] if only.pool == pool.name => {
                let own = self.licenses_of(&demand.wanted.product).iter().copied();
                let own = self.sum_of(own.filter(|id| self.is_current(*id))).limit();
                let seats = u64::from(only.seats).saturating_sub(own) as u32;
                seats.saturating_mul(only.price)
            }
            _ => 0,
        }
    }
}

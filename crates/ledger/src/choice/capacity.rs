//! The free seats of a pool. Leases that remain on an ended or shrunk license are its *excess*.
//! They count against the pool's other licenses until they move or end (S1, S12).

use license::product::LicenseId;

use crate::ledger::Ledger;
use crate::seats::claims::Claims;
use crate::seats::placement::Stage;
use crate::seats::pool::Pool;
use crate::view::Service;

impl Ledger {
    /// Returns a pool's excess. For a move, only borrowed seats count, because they stay. The other
    /// leases would block each other's moves.
    pub(super) fn excess(&self, pool: &Pool, is_move: bool) -> u64 {
        if self.counts_each_license(pool) {
            return 0;
        }
        let excess = pool.charges.iter().map(|(id, charge)| {
            let serves = self.service(*id) == Service::Serving;
            let staying = if is_move { pool.borrowed_on.get(id).seats } else { u64::MAX };
            let limit = if serves { self.seats_of(*id).limit() } else { 0 };
            charge.seats.min(staying).saturating_sub(limit)
        });
        excess.sum()
    }

    /// Returns a serving license's free seats or tokens up to a stage, and 0 for any other.
    pub(super) fn free_on(&self, pool: &Pool, id: LicenseId, stage: Stage) -> u64 {
        let free = self.availability_on(pool, id).up_to(stage).free();
        if free > 0 && self.service(id) == Service::Serving { free } else { 0 }
    }

    /// Returns what a whole pool has left beside `claims`. It is negative if the excess is larger.
    pub(super) fn left_in(
        &self,
        pool: &Pool,
        claims: &Claims,
        stage: Stage,
        is_move: bool,
    ) -> i128 {
        let free = pool.licenses.iter().map(|id| i128::from(self.free_on(pool, *id, stage)));
        free.sum::<i128>() - i128::from(claims.of(pool)) - i128::from(self.excess(pool, is_move))
    }

    /// Returns a product's free seats in all pools that pay for it. The excess of its own pool also
    /// counts against tokens.
    pub(super) fn free_seats(&self, pool: &Pool, claims: &Claims, stage: Stage) -> u64 {
        let mut seats = self.left_in(pool, claims, stage, false);
        for (payer, price) in self.token_pools(pool) {
            let unclaimed = |id| self.free_on(payer, id, stage).saturating_sub(claims.on(id));
            let listed = self.listing(payer, pool).map(|id| i128::from(unclaimed(id))).sum();
            seats += self.left_in(payer, claims, stage, false).clamp(0, listed) / i128::from(price);
        }
        seats.clamp(0, u64::MAX.into()) as u64
    }
}

//! The choice of licenses below level 7. Stored logs replay under these rules, so they must not
//! change. `tests/ledger/choice/old_levels.rs` replays logs that 0.1.5 recorded.

pub(super) mod order;
mod payment;
mod placement;

use self::payment::Occasion;
use crate::command::Refusal;
use crate::ledger::Ledger;
use crate::seats::checkout::Demand;
use crate::seats::claims::Claims;
use crate::seats::placement::Placement;
use crate::seats::pool::{Pool, Turn};
use crate::seats::requests::Lease;

impl Ledger {
    /// Chooses the licenses for a request, and then checks the policy's limits.
    pub(super) fn pay_within_limits(
        &self,
        pool: &Pool,
        demand: Demand<'_>,
        claims: &Claims,
        (turn, has_seats): (Turn, bool),
    ) -> Result<Placement, Refusal> {
        let placement = self.pay(pool, demand, claims, Occasion::Request(turn))?;
        self.check_product_limits(pool, demand, &placement, claims, (turn, has_seats))?;
        self.check_unborrowed(demand, placement.parts(demand.count()))?;
        Ok(placement)
    }

    /// Chooses other licenses for a lease, and then checks a locked lease's root and unit.
    pub(super) fn pay_for_move(
        &self,
        pool: &Pool,
        lease: &Lease,
        demand: Demand<'_>,
    ) -> Result<Placement, Refusal> {
        let placement =
            self.pay(pool, demand, &Claims::default(), Occasion::Move(lease.charged))?;
        let may_move = demand.checkout().release_lock.is_none()
            || (lease.wanted.stated_price() == 1 || placement.paid_seats() == demand.count())
                && placement
                    .licenses()
                    .all(|id| self.license_root(id) == self.license_root(lease.charged));
        if may_move {
            Ok(placement)
        } else {
            Err(Refusal::LicenseGone { deadline: lease.deadline })
        }
    }
}

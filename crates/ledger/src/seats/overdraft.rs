//! Leaving an overdraft. From level 7, each license's overdraft is billed by itself. So a renewal
//! moves a lease off an overdrawn license when an equal one has regular seats free.

use license::product::LicenseId;

use crate::command::{LeaseId, Refusal};
use crate::ledger::{Entry, Ledger};
use crate::seats::checkout::Demand;
use crate::seats::claims::Claims;
use crate::seats::placement::Stage;

/// What a lease adds to the use of its licenses, in seats of its product.
#[derive(Default)]
struct Use {
    seats: u64,
    overdraft: u64,
}

impl Ledger {
    /// Moves a lease if that reduces the overdraft, and takes no more seats.
    pub(crate) fn leave_overdraft(&mut self, id: LeaseId, entry: &mut Entry) {
        if !self.may_leave_overdraft(id) {
            return;
        }
        // A lease that cannot move stays where it is.
        let _ = self.move_lease(id, entry, |ledger, lease, subject| {
            let stays = Refusal::LicenseGone { deadline: lease.deadline };
            ledger.check_not_frozen([&lease.wanted])?;
            let mut wanted = ledger.with_offers(lease, subject, None);
            let placement = ledger.place_on_equal_licenses(lease, wanted.by(subject))?;
            placement.clone().store(&mut wanted);
            let before = ledger.use_of(lease.wanted.by(subject), lease.charged);
            let after = ledger.use_of(wanted.by(subject), placement.license);
            let gains = after.overdraft < before.overdraft && after.seats <= before.seats;
            gains.then_some(placement).ok_or(stays)
        });
    }

    /// Returns whether one of a lease's licenses is overdrawn while its product has regular seats.
    fn may_leave_overdraft(&self, id: LeaseId) -> bool {
        let Some((lease, subject)) = self.state.lease(id) else { return false };
        let has_overdraft = |id| self.rules(id).is_some_and(|it| it.model.overdraft > 0);
        let is_overdrawn = |id| {
            let mut payers = self.payers(lease.wanted.by(subject));
            payers.any(|(pool, _)| self.availability_on(pool, id).without_overdraft().is_over())
        };
        let has_regular_seats = |pool| self.free(pool, &Claims::default(), Stage::Regular) > 0;
        self.moves_covered_leases()
            && lease.parts().any(|(id, _)| has_overdraft(id) && is_overdrawn(id))
            && self.index.pools.get(&lease.wanted.product).is_some_and(has_regular_seats)
    }

    /// Returns the use of a lease that is not counted at the moment.
    fn use_of(&self, demand: Demand<'_>, charged: LicenseId) -> Use {
        let mut sum = Use::default();
        for (pool, part) in self.payers(demand) {
            let (mut cost, mut overdraft) = (0, 0);
            for (id, count) in part.parts(charged) {
                let added = u64::from(self.cost_on(pool, id, Demand { count, ..part }));
                let regular = self.availability_on(pool, id).without_overdraft().free();
                (cost, overdraft) = (cost + added, overdraft + added.saturating_sub(regular));
            }
            sum.seats += cost.div_ceil(part.price().into());
            sum.overdraft += overdraft.div_ceil(part.price().into());
        }
        sum
    }
}

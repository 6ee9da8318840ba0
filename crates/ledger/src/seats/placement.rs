//! The licenses that a lease's seats are charged to. The `choice` module chooses them.

use license::product::LicenseId;

use crate::seats::checkout::{Demand, first_part};
use crate::seats::payment::Payment;
use crate::seats::requests::WantedSeats;

/// The licenses that one lease's seats are charged to.
#[derive(Clone)]
pub(crate) struct Placement {
    /// The lease's first license.
    pub(crate) license: LicenseId,
    /// Seats on additional licenses of the same pool.
    pub(crate) spill: Vec<(LicenseId, u32)>,
    pub(crate) payments: Vec<Payment>,
    pub(crate) overdraft: bool,
    /// Seats newly charged: fewer than the count where the station shares some.
    pub(crate) cost: u32,
}

/// The kinds of capacity, in the order in which they are used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// Seats that the caller's station has already.
    Shared,
    Regular,
    Overdraft,
}

impl Stage {
    pub(crate) const ALL: [Self; 3] = [Self::Shared, Self::Regular, Self::Overdraft];
}

impl Placement {
    pub(crate) fn on(license: LicenseId, cost: u32) -> Self {
        Self { license, spill: Vec::new(), payments: Vec::new(), overdraft: false, cost }
    }

    /// Merges the placements in several pools. Each comes with the product's seats that it covers.
    pub(crate) fn sum<'a>(parts: impl Iterator<Item = (Demand<'a>, (u32, Self))>) -> Option<Self> {
        let mut sum = None;
        for (demand, (seats, part)) in parts {
            let sum = sum.get_or_insert(Self::on(part.license, 0));
            sum.cost += part.cost.div_ceil(demand.price());
            sum.overdraft |= part.overdraft;
            let Some(offer) = demand.payment else {
                (sum.license, sum.spill) = (part.license, part.spill);
                continue;
            };
            let licenses = first_part(part.license, demand.of_seats(seats).count(), &part.spill);
            sum.payments.push(Payment { seats, licenses: licenses.collect(), ..offer.clone() });
        }
        sum
    }

    /// Returns the seats that token pools pay for.
    pub(crate) fn paid_seats(&self) -> u32 {
        self.payments.iter().map(|it| it.seats).sum()
    }

    /// Returns the seats or tokens on each license, for a request of `count`.
    pub(crate) fn parts(&self, count: u32) -> impl Iterator<Item = (LicenseId, u32)> + '_ {
        let own = first_part(self.license, count - self.paid_seats(), &self.spill);
        own.chain(self.payments.iter().flat_map(|it| &it.licenses).copied())
    }

    pub(crate) fn licenses(&self) -> impl Iterator<Item = LicenseId> + '_ {
        let others = self.spill.iter().chain(self.payments.iter().flat_map(|it| &it.licenses));
        [self.license].into_iter().chain(others.map(|(id, _)| *id).filter(|id| *id != self.license))
    }

    /// Stores the placement in a request. One without options on a single license gets no row.
    pub(crate) fn store(self, wanted: &mut WantedSeats) {
        wanted.payments = (!self.payments.is_empty()).then(|| self.payments.into());
        let stored = wanted.checkout();
        if stored.spill != self.spill
            || stored.overdraft != self.overdraft
            || !stored.group.is_empty()
        {
            let checkout = wanted.checkout_mut();
            (checkout.spill, checkout.overdraft) = (self.spill, self.overdraft);
            checkout.group = Vec::new();
        }
    }
}

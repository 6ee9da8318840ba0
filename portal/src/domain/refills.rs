//! Automatic refills of units or devices.
//!
//! The total follows from the terms and the use alone, so a repeated report sells nothing twice.

use license::model::DeviceQuota;
use serde_json::json;

use super::{Actor, Booking, Refill, Terms, Ticket};
use crate::db::Tx;
use crate::error::{Checks, Result};

impl Terms {
    pub(super) fn check_refills(&self, checks: &mut Checks) {
        let terms = [
            ("refill_below", self.refill_below),
            ("refill_by", self.refill_by),
            ("refill_max", self.refill_max),
        ];
        if terms.iter().all(|it| it.1.is_none()) {
            return;
        }
        let counts_one = self.units.is_some() != self.devices.is_some();
        checks.require("refill_by", counts_one, "This needs either units or devices.");
        let most = self.devices.map_or(10_u64.pow(15), |_| DeviceQuota::TOTAL_MAX.into());
        for (field, value) in terms {
            let fits = value.is_some_and(|it| (1..=most).contains(&it));
            checks.require(
                field,
                fits,
                format!("Automatic refills need a number from 1 to {most}."),
            );
        }
    }

    fn refill_due(&self, used: u64) -> Option<Refill> {
        let (total, step) = (self.units.or(self.devices)?, self.refill_by?);
        // A machine states its own use, and cannot have used more than it had.
        let missing = (used.min(total) + self.refill_below?).saturating_sub(total);
        let amount = missing.next_multiple_of(step).min(self.refill_max?.saturating_sub(total));
        let [units, devices] = [self.units, self.devices].map(|it| it.and(Some(amount)));
        (amount > 0).then_some(Refill { units, devices, emergencies: None })
    }
}

impl Tx {
    /// Sells what is due after so much use, and returns whether anything was.
    pub(crate) async fn sell_refill(&mut self, ticket: &mut Ticket, used: u64) -> Result<bool> {
        let Some(added) = ticket.terms.refill_due(used) else { return Ok(false) };
        added.add_to(&mut ticket.terms)?;
        self.update("tickets", ticket.id, json!({"terms": ticket.terms})).await?;
        let total = ticket.terms.units.or(ticket.terms.devices);
        let detail = json!({
            "units": added.units, "devices": added.devices, "total": total,
            "last": total == ticket.terms.refill_max,
        });
        self.audit_as(Actor::portal().name, "ticket.auto_refill", ticket.id, detail).await?;
        let mut line = Booking::refill(ticket, added);
        line.is_automatic = true;
        self.book(ticket, line).await.map(|()| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_refills_restore_the_threshold_up_to_the_cap() {
        for (total, used, added) in [
            (100, 75, None),
            (100, 76, Some(10)),
            (100, 100, Some(30)),
            (100, u64::MAX, Some(30)),
            (196, 196, Some(4)),
            (300, 300, None),
        ] {
            let terms =
                json!({"devices": total, "refill_below": 25, "refill_by": 10, "refill_max": 200});
            let due = crate::error::parse::<Terms>(terms).unwrap().refill_due(used);
            assert_eq!(due.map(|it| (it.units, it.devices)), added.map(|it| (None, Some(it))));
        }
    }
}

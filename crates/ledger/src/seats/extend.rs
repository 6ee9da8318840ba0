//! Extending a borrowed lease in place, which needs no free seat (level 3).

use crate::command::{ExtendBorrow, Outcome, Refusal, RuleRefusal};
use crate::ledger::{Entry, Ledger};
use crate::seats::requests::RequestState;

impl Ledger {
    /// The period must be one that the licenses and the site policy allow for a new borrow.
    /// Like a renewal, it never shortens a lease and does not yield to the queue.
    pub(crate) fn extend_borrow(
        &mut self,
        body: &ExtendBorrow,
        entry: &mut Entry,
    ) -> Result<Outcome, Refusal> {
        let (id, period_ms) = (body.renew.lease, body.period_ms);
        let renewed = self.renew(&body.renew, entry)?;
        let Some((lease, subject)) = self.state.lease(id).filter(|(lease, _)| lease.is_borrowed())
        else {
            return Ok(renewed);
        };
        // A restore may have forgotten that these seats were returned and granted again.
        self.check_not_quiet()?;
        let (product, demand) = (lease.wanted.product.clone(), lease.wanted.by(subject));
        let asked = (lease.wanted.version, Some(period_ms));
        let ruling = self.ruling_of(demand, asked);
        if let Some(denial) = ruling.denial {
            return Err(*denial);
        }
        let gone = || Refusal::LicenseGone { deadline: lease.deadline };
        let pool = self.index.pools.get(&product).ok_or_else(gone)?;
        self.check_unborrowable(pool, &ruling, &product, 0)?;
        let mut lasts_ms = period_ms;
        for (license, _) in lease.parts() {
            let product = product.bare();
            match self.rules(license).and_then(|rules| rules.model.borrow_max_ms) {
                None => return Err(RuleRefusal::NoBorrowing { product, license }.into()),
                Some(longest_ms) if period_ms > longest_ms => {
                    return Err(RuleRefusal::BorrowTooLong { product, license, longest_ms }.into());
                }
                Some(_) => {}
            }
            // Borrowed seats outlast an update that takes seats away, but only for their period.
            if self.room_on(pool, license).is_over()
                || pool.charges.get(&license).exclusive_leases(&self.sharing(license, demand)) > 1
            {
                return Err(gone());
            }
            lasts_ms = lasts_ms.min(self.borrowable_ms(license).unwrap_or(u64::MAX));
        }
        let deadline = lease.deadline.max(self.clock().plus_millis(lasts_ms));
        self.change(id, |request| {
            if let RequestState::Live(lease) = &mut request.state {
                lease.deadline = deadline;
            }
        });
        // A waiter that counted on these seats no longer holds others back.
        self.mark_changed(&product, entry);
        Ok(Outcome::Renewed { deadline })
    }
}

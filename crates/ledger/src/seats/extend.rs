//! Extending a borrowed lease in place, which needs no free seat (level 3). From level 7, it moves
//! to other licenses if its own do not cover the period.

use std::sync::Arc;

use license::product::{LicenseId, ProductName};

use crate::command::{ExtendBorrow, LeaseId, Outcome, Refusal, RuleRefusal};
use crate::ledger::{Entry, Ledger};
use crate::name::Subject;
use crate::seats::checkout::Demand;
use crate::seats::pool::Turn;
use crate::seats::requests::{Lease, RequestState, WantedSeats};
use crate::usage::Fact;

impl Ledger {
    /// Renews a lease, and extends it if it is borrowed.
    ///
    /// The period must be one that the licenses and the site policy allow for a new borrow.
    /// Like a renewal, an extension never shortens a lease and does not yield to the queue.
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
        // These seats may have been returned and granted again after the backup was taken.
        self.check_not_frozen([&lease.wanted])?;
        let (product, demand) = (lease.wanted.product.clone(), lease.wanted.by(subject));
        let asked = (lease.wanted.version, Some(period_ms));
        let wanted = WantedSeats {
            evaluation: Some(self.evaluate_policy_with(demand, asked).into()),
            ..lease.wanted.clone()
        };
        for (pool, part) in self.payers(wanted.by(subject)) {
            self.check_allowed(pool, part.of_seats(0))?;
        }
        self.check_unborrowed(demand, lease.parts().map(|(license, _)| (license, 0)))?;
        let staying_ms = self.extensible_ms(lease, subject, &wanted, period_ms);
        let lasts_ms = match staying_ms {
            Ok(millis) if millis == period_ms => millis,
            _ => self.move_borrow(id, period_ms, staying_ms, entry)?,
        };
        self.charge_current_prices(id, entry)?;
        let until = self.clock().plus_millis(lasts_ms);
        let deadline = self.change(id, |request| match &mut request.state {
            RequestState::Live(lease) => {
                lease.deadline = lease.deadline.max(until);
                lease.deadline
            }
            _ => until,
        });
        // A waiter that needed these seats may no longer be satisfiable, which lifts its claim.
        self.mark_claims_changed(&product, entry);
        Ok(Outcome::Renewed { deadline: deadline.unwrap_or(until) })
    }

    /// Moves a borrow to other licenses if they last longer than `staying_ms`, which its own allow.
    /// Returns how long it may last.
    fn move_borrow(
        &mut self,
        id: LeaseId,
        period_ms: u64,
        staying_ms: Result<u64, Refusal>,
        entry: &mut Entry,
    ) -> Result<u64, Refusal> {
        if !self.moves_covered_leases() {
            return staying_ms;
        }
        let mut lasts_ms = 0;
        let moved = self.move_lease(id, entry, |ledger, lease, subject| {
            let placement = ledger.new_placement(lease, subject, Some(period_ms))?;
            let demand = lease.wanted.by(subject);
            ledger.check_unborrowed(demand, placement.parts(demand.count()))?;
            let left = placement.licenses().filter_map(|id| ledger.borrowable_ms(id));
            // The move may start a usage period.
            let periods =
                placement.licenses().filter_map(|id| ledger.rules(id)?.model.usage_period_ms);
            lasts_ms = left.chain(periods).fold(period_ms, u64::min);
            // The borrow's present proof must not outlast the licenses that count it.
            let held_ms = lease.deadline.millis_since(ledger.clock());
            let gains = lasts_ms > held_ms && lasts_ms > *staying_ms.as_ref().unwrap_or(&0);
            gains.then_some(placement).ok_or(Refusal::LicenseGone { deadline: lease.deadline })
        });
        moved.map(|()| lasts_ms).or(staying_ms)
    }

    /// Returns how much of a period a borrow's present licenses allow. `wanted` has the policy's
    /// evaluation for that period.
    fn extensible_ms(
        &self,
        lease: &Lease,
        subject: &Subject,
        wanted: &WantedSeats,
        period_ms: u64,
    ) -> Result<u64, Refusal> {
        let mut lasts_ms = period_ms;
        for (license, _) in lease.parts() {
            let product = wanted.product.bare();
            self.policy().check_license(&wanted.evaluation().license_rules, license, &product)?;
            match self.rules(license).and_then(|rules| rules.model.borrow_max_ms) {
                None => return Err(RuleRefusal::NoBorrowing { product, license }.into()),
                Some(longest_ms) if period_ms > longest_ms => {
                    return Err(RuleRefusal::BorrowTooLong { product, license, longest_ms }.into());
                }
                Some(_) => {}
            }
            // A borrow survives an update that removes seats, but cannot be extended then.
            if self.is_license_over_limit(lease, subject, license) {
                return Err(Refusal::LicenseGone { deadline: lease.deadline });
            }
            lasts_ms = lasts_ms.min(self.borrowable_ms(license).unwrap_or(u64::MAX));
        }
        Ok(lasts_ms)
    }

    /// Adds the tokens by which prices have risen since the grant. It never removes any, because
    /// the lease's earlier proofs still count them.
    pub(crate) fn charge_current_prices(
        &mut self,
        id: LeaseId,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        let paid = self.state.lease(id).filter(|(lease, _)| lease.wanted.payments.is_some());
        let Some((lease, subject)) = paid else { return Ok(()) };
        let (mut wanted, demand) = (lease.wanted.clone(), lease.wanted.by(subject));
        let prices = self.prices_of(&lease.wanted.product);
        for payment in wanted.payments.iter_mut().flat_map(Arc::make_mut) {
            let paid = payment.tokens();
            payment.price = payment.price.max(prices.get(&payment.pool).copied().unwrap_or(0));
            let missing = payment.tokens() - paid;
            self.add_tokens((&payment.pool, &mut payment.licenses), missing, lease, demand)?;
        }
        if wanted == lease.wanted {
            return Ok(());
        }
        let charged_on = |id| lease.parts().filter(|it| it.0 == id).map(|it| it.1).sum::<u32>();
        let tokens = wanted.payments().iter().flat_map(|it| &it.licenses);
        self.check_unborrowed(demand, tokens.map(|&(id, tokens)| (id, tokens - charged_on(id))))?;
        entry.note_payments(lease.grant.token, &lease.wanted, &wanted);
        self.change(id, |request| request.wanted_mut().map(|it| *it = wanted));
        let Some((lease, subject)) = self.state.lease(id) else { return Ok(()) };
        let fact = Fact::Moved { seat: lease.held(subject), to: lease.charged };
        entry.note_with(fact, self.optional_seat_detail(lease, subject, 0));
        Ok(())
    }

    /// Adds free, unreserved tokens of a pool to `parts`.
    fn add_tokens(
        &self,
        (name, parts): (&ProductName, &mut Vec<(LicenseId, u32)>),
        mut missing: u32,
        lease: &Lease,
        demand: Demand<'_>,
    ) -> Result<(), Refusal> {
        let Some(pool) = self.index.pools.get(name).filter(|_| missing > 0) else { return Ok(()) };
        let availability = self.availability(pool).without_overdraft();
        let reserved = self.claims(pool, Turn::FIRST).of(pool) + pool.quotas.unused();
        let is_free = u64::from(missing) <= availability.less(reserved).free();
        let features = |id| self.index.features.get(&id);
        let suitability = self.suitability(demand);
        let suits = |id: &LicenseId| {
            pool.licenses.contains(id)
                && features(*id) == features(lease.charged)
                && (lease.parts().any(|it| it.0 == *id) || suitability(pool, *id, demand).is_ok())
        };
        let licenses = self.in_order_of_use(pool, Some(demand)).into_iter();
        for license in licenses.filter(suits).filter(|_| is_free) {
            let more =
                self.availability_on(pool, license).without_overdraft().free().min(missing.into())
                    as u32;
            match parts.iter_mut().find(|(id, _)| *id == license) {
                Some((_, tokens)) => *tokens += more,
                None => parts.extend((more > 0).then_some((license, more))),
            }
            missing -= more;
        }
        let full = Refusal::NoSeatFree { product: name.bare(), capacity: availability.limit() };
        if missing == 0 { Ok(()) } else { Err(full) }
    }
}

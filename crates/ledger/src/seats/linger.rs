//! Linger: after a release or an expiry, a seat stays with its user and machine for a while.
//!
//! The lease stays live in the ledger, and its holder sees it as ended.

use std::iter;

use serde::{Deserialize, Serialize};

use crate::command::{Ending, LeaseId};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::machines::counted::containers;
use crate::name::Name;
use crate::seats::charge::Sharing;
use crate::seats::checkout::Demand;
use crate::seats::requests::{Lease, Request, RequestState, WantedSeats};
use crate::time::ClusterTime;
use crate::usage::detail::Detail;

/// The user and machine that may reuse a lingering seat. The subject replaces an unknown or
/// anonymous user.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Owner {
    user: Name,
    machine: Option<Name>,
}

impl Owner {
    pub(crate) fn of(demand: Demand<'_>) -> Self {
        let requester = demand.requester();
        let user = requester
            .user
            .clone()
            .filter(|_| !demand.subject.is_anonymous())
            .unwrap_or_else(|| demand.station());
        let is_container = demand.counted().is_some_and(|it| it.is_container);
        Self {
            user,
            machine: if is_container { Some(containers()) } else { demand.machine().cloned() },
        }
    }
}

/// Seats that stay taken until a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Linger {
    pub(crate) seats: u32,
    until: ClusterTime,
}

/// The caller's lingering seats that a request takes over.
#[derive(Default)]
pub(crate) struct Reuse {
    /// Each lease, and how many of its seats keep lingering.
    pub(crate) leases: Vec<(LeaseId, u32)>,
    /// Whether they cover the request's count.
    pub(crate) covers: bool,
    /// The linger time that the new lease must still serve if it ends early (level 3).
    pub(crate) inherited: Option<Linger>,
}

impl Request {
    /// Reduces a live lease to `seats`. The seats on additional licenses are freed first.
    pub(crate) fn reduce(&mut self, seats: u32) {
        let Some(wanted) = self.wanted_mut() else { return };
        let checkout = wanted.checkout_mut();
        let mut excess = std::mem::replace(&mut checkout.count, seats) - seats;
        for (_, part) in checkout.spill.iter_mut().rev() {
            let freed = excess.min(*part);
            (*part, excess) = (*part - freed, excess - freed);
        }
        checkout.spill.retain(|(_, part)| *part > 0);
    }
}

impl Ledger {
    /// Ends a lease after its release or expiry, or lets it linger if its license requires that.
    pub(crate) fn end_or_linger(&mut self, id: LeaseId, ending: Ending, entry: &mut Entry) {
        if ending == Ending::Expired {
            self.note_loss(Some(id));
        }
        let Some((lease, subject)) = self.state.lease(id) else { return };
        self.note_reclaimed(lease, subject, entry);
        let linger_ms = self.linger_ms(lease).filter(|_| !self.has_idled_for_linger_time(lease));
        let own = linger_ms.map(|millis| Linger {
            seats: lease.wanted.checkout().count,
            until: self.clock().plus_millis(millis),
        });
        let replaced = lease.wanted.accounting.as_ref().and_then(|row| row.replaced);
        let linger = own.or(replaced.filter(|replaced| replaced.until > self.clock()));
        let is_exempt = lease.surplus || lease.lingering().is_some();
        // Tokens do not linger.
        let own_seats = lease.wanted.own_seats();
        let Some(Linger { seats, until }) = linger.filter(|_| !is_exempt && own_seats > 0) else {
            return self.end(id, ending, entry);
        };
        let ending = if lease.revoked.is_some() { Ending::Revoked } else { ending };
        let seat = lease.held(subject);
        if let Some(pool) = self.index.pools.get(&seat.product) {
            let owner = Owner::of(lease.wanted.by(subject));
            entry.rechecks.mark_waiters(&seat.product, pool.turns_of(&owner.user));
        }
        self.mark_claims_changed(&seat.product, entry);
        entry.note_detail(Detail::Lingering { seat, until });
        self.change(id, |request| {
            if let RequestState::Live(lease) = &mut request.state {
                lease.deadline = until;
                lease.wanted.checkout_mut().lingering = Some(ending);
                lease.wanted.edit_accounting(|row| row.idle = None);
            }
        });
        self.end_borrow(id);
        self.reduce(id, seats.min(own_seats), entry);
    }

    /// Returns how long the lease's licenses keep its seats taken after their use.
    pub(crate) fn linger_ms(&self, lease: &Lease) -> Option<u64> {
        let linger_of = |(license, _)| {
            let linger_ms = self.rules(license)?.model.linger_ms;
            let applies = linger_ms > 0
                && self.is_current(license)
                && self.seats_of(license).capacity.is_some();
            applies.then_some(linger_ms)
        };
        lease.parts().filter_map(linger_of).max().filter(|_| !lease.is_borrowed())
    }

    /// Clears the borrowed state of a lease that begins to linger.
    fn end_borrow(&mut self, id: LeaseId) {
        let Some((lease, subject)) = self.state.lease(id).filter(|(it, _)| it.is_borrowed()) else {
            return;
        };
        let mut wanted = lease.wanted.clone();
        wanted.checkout_mut().borrow_ms = None;
        wanted.evaluation = self.evaluate_policy(wanted.by(subject), iter::empty());
        self.change(id, |request| request.wanted_mut().map(|known| *known = wanted));
    }

    /// Reduces a lingering lease to at most `seats`, and ends it at 0.
    pub(crate) fn reduce(&mut self, id: LeaseId, seats: u32, entry: &mut Entry) {
        let from = self.state.demand(id).map_or(0, Demand::count);
        if seats == 0 {
            return self.end(id, Ending::Released, entry);
        }
        if seats >= from {
            return;
        }
        let taken = |ledger: &Self| {
            let pool = ledger.index.pools.get(&ledger.state.demand(id)?.wanted.product)?;
            Some(pool.taken() + pool.paid_seats())
        };
        let before = taken(self);
        self.return_tokens(id, entry);
        self.change(id, |request| request.reduce(seats));
        let freed = before.zip(taken(self)).map_or(0, |(before, after)| before - after);
        let Some((lease, subject)) = self.state.lease(id) else { return };
        let (seat, since) = (lease.held(subject), lease.grant.granted);
        let detail = self.seat_detail(lease, subject, freed as u32);
        entry.rechecks.mark_freed_seats(&seat.product);
        entry.note_detail(Detail::Reduced { seat, since, from, detail });
    }

    /// Frees a lease's tokens, which leaves only the seats on its product's own licenses.
    fn return_tokens(&mut self, id: LeaseId, entry: &mut Entry) {
        let paid = self.state.lease(id).filter(|(lease, _)| lease.wanted.payments.is_some());
        let Some((lease, subject)) = paid else { return };
        lease.wanted.payments().iter().for_each(|it| entry.rechecks.mark_freed_seats(&it.pool));
        let mut wanted = WantedSeats { payments: None, ..lease.wanted.clone() };
        entry.note_payments(lease.grant.token, &lease.wanted, &wanted);
        wanted.checkout_mut().count = lease.wanted.own_seats();
        wanted.evaluation = self.evaluate_policy(wanted.by(subject), iter::empty());
        self.change(id, |request| request.wanted_mut().map(|known| *known = wanted));
    }

    /// Returns the caller's lingering seats that a request replaces. Level 2 replaces whole leases.
    pub(crate) fn lingering_for(&self, demand: Demand<'_>) -> Reuse {
        let (mut reuse, mut missing) = (Reuse::default(), demand.count());
        let pool = self.index.pools.get(&demand.wanted.product);
        let Some(pool) = pool.filter(|pool| !pool.lingering.is_empty()) else { return reuse };
        let owner = Owner::of(demand);
        let own = pool.lingering.range((owner.clone(), LeaseId(0))..=(owner, LeaseId(u128::MAX)));
        for (id, (lease, subject)) in own.filter_map(|(_, id)| Some((*id, self.state.lease(*id)?)))
        {
            let (held, passes_on) =
                (lease.wanted.checkout().count, self.passes_on_linger_time(lease));
            let kept = match self.sharing(lease.charged, lease.wanted.by(subject)) {
                // The new lease shares these seats, so a larger lingering lease stays unchanged.
                station @ Sharing::Shared(_) if passes_on && held > demand.count() => {
                    reuse.covers |= self.sharing(lease.charged, demand) == station
                        && self.cost_on(pool, lease.charged, demand) == 0
                        && self.check_usable(pool, lease.charged, demand).is_ok();
                    continue;
                }
                Sharing::Alone if passes_on => held.saturating_sub(missing),
                _ => 0,
            };
            reuse.leases.push((id, kept));
            if passes_on {
                let sum = reuse.inherited.get_or_insert(Linger { seats: 0, until: lease.deadline });
                (sum.seats, sum.until) = (sum.seats + held - kept, sum.until.max(lease.deadline));
            }
            missing = missing.saturating_sub(held);
            if missing == 0 {
                break;
            }
        }
        Reuse { covers: reuse.covers || missing == 0, ..reuse }
    }

    /// Returns whether a lease's linger time carries over to its owner's next lease. It does not if
    /// its license shrank or ended.
    fn passes_on_linger_time(&self, lease: &Lease) -> bool {
        self.level() >= Level::THREE
            && !lease.surplus
            && lease.parts().all(|(license, _)| self.is_current(license))
    }
}

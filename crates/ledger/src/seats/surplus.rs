//! Leases whose license ended, shrank or changed (S12, S13). They live until their
//! deadlines, and a renewal moves them to a license with free seats.

use std::collections::BTreeMap;
use std::iter;

use license::product::LicenseId;

use crate::command::{LeaseId, Refusal};
use crate::ledger::{Entry, Ledger};
use crate::name::Subject;
use crate::seats::charge::{Charge, Sharing};
use crate::seats::payment::{Payer, Payment};
use crate::seats::placement::Placement;
use crate::seats::requests::{Lease, RequestState, WantedSeats};
use crate::usage::Fact;

impl Ledger {
    /// Marks as surplus the newest leases of the changed licenses that no longer fit. Borrowed
    /// leases cannot be recalled, so they are counted first. Lingering leases are counted last.
    ///
    /// It reads only the pools in which one of these licenses has a lease.
    pub(crate) fn mark_surplus(&mut self, changed: &[LicenseId]) {
        let mut changes: Vec<(LeaseId, bool)> = Vec::new();
        let mut by_product = BTreeMap::<_, Vec<LicenseId>>::new();
        for terms in changed.iter().filter_map(|id| self.terms(*id)) {
            by_product.entry(terms.pool()).or_default().push(terms.license);
        }
        for (product, changed) in by_product {
            let Some(pool) = self.index.pools.get(&product) else { continue };
            let used = changed.iter().filter(|id| pool.charges.get(id).seats > 0);
            let mut kept: BTreeMap<_, _> = used.map(|id| (*id, Charge::default())).collect();
            if kept.is_empty() {
                continue;
            }
            let lease = |id: &LeaseId| Some((*id, self.state.lease(*id)?));
            let fixed_deadlines =
                || pool.fixed_deadlines.keys().map(|(_, id)| id).filter_map(lease);
            let borrowed = fixed_deadlines().filter(|(_, (lease, _))| lease.is_borrowed());
            let lingering = fixed_deadlines().filter(|(_, (lease, _))| !lease.is_borrowed());
            let others = pool
                .leases
                .values()
                .filter_map(lease)
                .filter(|(_, (lease, _))| !lease.is_borrowed() && lease.lingering().is_none());
            for (id, (lease, subject)) in borrowed.chain(others).chain(lingering) {
                let mut surplus = false;
                for (license, count) in lease.parts() {
                    let Some(charge) = kept.get_mut(&license) else {
                        surplus |= lease.surplus;
                        continue;
                    };
                    let sharing = self.sharing(license, lease.wanted.by(subject));
                    let seats = charge.seats + u64::from(charge.cost(&sharing, count));
                    let fits = seats <= self.seats_of(license).limit()
                        && charge.exclusive_leases(&sharing) == 0;
                    if fits || lease.is_borrowed() {
                        charge.add(&sharing, count);
                    }
                    surplus |= !fits;
                }
                if surplus != lease.surplus {
                    changes.push((id, surplus));
                }
            }
        }
        for (id, surplus) in changes {
            self.update_lease(id, |lease| lease.surplus = surplus);
        }
    }

    /// Checks that the licenses that a lease is charged to still cover it.
    pub(crate) fn check_still_covered(
        &self,
        lease: &Lease,
        subject: &Subject,
    ) -> Result<(), Refusal> {
        let gone = || Refusal::LicenseGone { deadline: lease.deadline };
        for (license, _) in lease.parts() {
            let terms = self.terms(license).ok_or_else(gone)?;
            let features = &self.index.features;
            let differs =
                license != lease.charged && features.get(&license) != features.get(&lease.charged);
            if differs
                || !(terms.is_in(&lease.wanted.product) || lease.wanted.payments.is_some())
                || self.check_covers(terms, &lease.wanted).is_err()
                || self.granted_bits(lease) & !terms.feature.map != 0
            {
                return Err(gone());
            }
            self.serves(license, terms)?;
        }
        if !lease.surplus {
            return Ok(());
        }
        let (pool, demand) = self.first_payer(lease, subject).ok_or_else(gone)?;
        // The station's other leases may have moved before this one.
        let may_follow = self.frozen_until(&lease.wanted.product).is_none()
            && self.other_shared_licenses(lease, subject).any(|id| {
                self.check_usable(pool, id, demand).is_ok()
                    && !self.availability_on(pool, id).is_over()
            });
        let is_over = lease.parts().any(|(id, _)| self.is_license_over_limit(lease, subject, id));
        if is_over || may_follow { Err(gone()) } else { Ok(()) }
    }

    /// Returns whether more seats of this license are taken than it allows, or the lease's station
    /// has several leases on an exclusive license.
    pub(crate) fn is_license_over_limit(
        &self,
        lease: &Lease,
        subject: &Subject,
        id: LicenseId,
    ) -> bool {
        self.payers(lease.wanted.by(subject)).any(|(pool, demand)| {
            self.availability_on(pool, id).is_over()
                || pool.charges.get(&id).exclusive_leases(&self.sharing(id, demand)) > 1
        })
    }

    /// Returns the pool of the lease's first license.
    fn first_payer<'a>(&'a self, lease: &'a Lease, subject: &'a Subject) -> Option<Payer<'a>> {
        let mut payers = self.payers(lease.wanted.by(subject));
        payers.find(|(_, demand)| demand.parts(lease.charged).next().is_some())
    }

    /// Returns the other licenses on which the lease's station has seats that it could share.
    pub(crate) fn other_shared_licenses<'a>(
        &'a self,
        lease: &'a Lease,
        subject: &'a Subject,
    ) -> impl Iterator<Item = LicenseId> + 'a {
        let shares =
            matches!(self.sharing(lease.charged, lease.wanted.by(subject)), Sharing::Shared(_));
        let payer = shares.then(|| self.first_payer(lease, subject)).flatten();
        payer.into_iter().flat_map(move |(pool, demand)| {
            let others = pool.licenses.iter().copied().filter(|id| *id != lease.charged);
            others.filter(move |id| self.cost_on(pool, *id, demand) == 0)
        })
    }

    /// Moves a lease to other licenses with free seats, or returns why it cannot be renewed.
    ///
    /// If the term is only unsigned, the lease stays and its holder retries, because a term is
    /// signed within moments.
    pub(crate) fn move_to_other_licenses(
        &mut self,
        id: LeaseId,
        why: Refusal,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        if matches!(why, Refusal::TermUnsigned { .. }) {
            return Err(why);
        }
        let Some(deadline) = self.state.lease(id).map(|(lease, _)| lease.deadline) else {
            return Err(Refusal::NoSuchLease);
        };
        let moved = self.move_lease(id, entry, |ledger, lease, subject| {
            ledger.new_placement(lease, subject, None)
        });
        match (moved, why) {
            (Ok(()), _) => Ok(()),
            (Err(unsigned @ Refusal::TermUnsigned { .. }), _) => Err(unsigned),
            (Err(_), missing @ Refusal::SharesMissing { .. }) => Err(missing),
            (Err(frozen @ Refusal::Restored { .. }), _) => Err(frozen),
            (Err(_), _) => Err(Refusal::LicenseGone { deadline }),
        }
    }

    /// Charges a live lease to the licenses that `place` chooses while the lease is not counted.
    pub(crate) fn move_lease(
        &mut self,
        id: LeaseId,
        entry: &mut Entry,
        place: impl FnOnce(&Self, &Lease, &Subject) -> Result<Placement, Refusal>,
    ) -> Result<(), Refusal> {
        let Some(mut request) = self.take(id) else { return Err(Refusal::NoSuchLease) };
        let RequestState::Live(lease) = &mut request.state else {
            self.put(id, request);
            return Err(Refusal::NoSuchLease);
        };
        let subject = &request.subject;
        let moved = place(self, lease, subject).map(|placement| {
            self.mark_lease_removed(lease, subject, entry);
            for license in placement.licenses() {
                self.note_use(
                    license,
                    &lease.wanted.checkout().requester,
                    lease.wanted.counted.as_deref(),
                    entry,
                );
            }
            let fact = Fact::Moved { seat: lease.held(subject), to: placement.license };
            let (cost, before) = (placement.cost, lease.wanted.clone());
            lease.charged = placement.license;
            self.store(placement, &mut lease.wanted, subject);
            entry.note_payments(lease.grant.token, &before, &lease.wanted);
            entry.note_with(fact, self.optional_seat_detail(lease, subject, cost));
            self.mark_lease_added(lease, subject, entry);
        });
        self.put(id, request);
        moved
    }

    /// Returns the lease as a request, with the token pools that it may move to. It keeps its
    /// prices, and does not enter a pool that the policy denies to it.
    pub(crate) fn with_offers(
        &self,
        lease: &Lease,
        subject: &Subject,
        borrow_ms: Option<u64>,
    ) -> WantedSeats {
        let (payments, features) =
            (self.offers(&lease.wanted), lease.wanted.features | self.granted_bits(lease));
        let mut wanted = WantedSeats { payments, features, ..lease.wanted.clone() };
        if borrow_ms.is_some() {
            // Any program on the borrowing machine may rely on the borrow's features.
            wanted.features |= lease.grant.feature.map;
            wanted.checkout_mut().borrow_ms = borrow_ms;
        }
        if wanted.payments.is_some() {
            wanted.evaluation = self.evaluate_policy(wanted.by(subject), iter::empty());
        }
        let offers = wanted.by(subject).in_each_pool().filter_map(|demand| {
            let offer = demand.payment?;
            let paid = lease.wanted.payments().iter().find(|it| it.pool == offer.pool);
            let is_open = paid.is_some() || demand.evaluation().denial.is_none();
            let (price, stated_price) = (paid.unwrap_or(offer).price, lease.wanted.stated_price());
            is_open.then(|| Payment { price, stated_price, ..offer.clone() })
        });
        let offers = Vec::from_iter(offers);
        WantedSeats { payments: (!offers.is_empty()).then(|| offers.into()), ..wanted }
    }

    /// Finds new licenses for a lease. `borrow_ms` is the period by which a borrow is extended.
    pub(crate) fn new_placement(
        &self,
        lease: &Lease,
        subject: &Subject,
        borrow_ms: Option<u64>,
    ) -> Result<Placement, Refusal> {
        // After a restore, the free seats of another license may belong to leases that were lost.
        self.check_not_frozen([&lease.wanted])?;
        let gone = Refusal::LicenseGone { deadline: lease.deadline };
        let pool = self.index.pools.get(&lease.wanted.product).ok_or(gone)?;
        self.place_lease(pool, lease, self.with_offers(lease, subject, borrow_ms).by(subject))
    }
}

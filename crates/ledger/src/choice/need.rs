//! What a request or a running lease needs, and which licenses suit that.

use license::product::LicenseId;
use license::succession::runs_as_much;
use license::terms::Terms;

use super::rank::Preferences;
use crate::auth::firm::Root;
use crate::command::{Refusal, RuleRefusal};
use crate::ledger::Ledger;
use crate::seats::checkout::Demand;
use crate::seats::payment::Payer;
use crate::seats::requests::Lease;

/// The caller, count, feature bits, version and borrowing period of a request or a lease.
#[derive(Clone)]
pub(super) struct Need<'a> {
    pub(super) demand: Demand<'a>,
    pub(super) preferences: Preferences,
    /// The lease, if it moves.
    pub(super) lease: Option<&'a Lease>,
    /// The vendor root that a locked lease must stay under. Otherwise a site could move it to a
    /// self-issued license and free the real seat.
    root: Option<Root>,
    /// A bought license that has the caller's name and covers the need, if there is one.
    named_on: Option<LicenseId>,
}

impl<'a> Need<'a> {
    pub(super) fn of_request(ledger: &Ledger, demand: Demand<'a>) -> Self {
        let preferences = Preferences::of(ledger, demand);
        Self { demand, preferences, lease: None, root: None, named_on: None }.with_names(ledger)
    }

    /// Returns the need of a lease that moves. `demand` includes the bits of its grant.
    pub(super) fn of_lease(ledger: &Ledger, lease: &'a Lease, demand: Demand<'a>) -> Self {
        let root = demand.checkout().release_lock.and_then(|_| ledger.license_root(lease.charged));
        let preferences = Preferences::of(ledger, demand);
        Self { demand, preferences, lease: Some(lease), root, named_on: None }.with_names(ledger)
    }

    /// Looks at the licenses that have the caller's name.
    fn with_names(mut self, ledger: &Ledger) -> Self {
        let Some(user) = self.preferences.user.clone() else { return self };
        for payer @ (pool, part) in ledger.payers(self.demand) {
            for id in pool.licenses.iter().copied().filter(|id| ledger.has_name(*id, &user)) {
                if !self.would_suit(ledger, payer, id) {
                    continue;
                }
                if ledger.uncovered_ms(id, self.preferences.borrow_ms) > 0 {
                    self.preferences.loses_name = true;
                } else if ledger.rules(id).is_some_and(|it| !it.model.trial)
                    && u64::from(part.count()) <= ledger.seats_of(id).limit()
                    && part.evaluation().denial.is_none()
                {
                    self.named_on = Some(id);
                }
            }
        }
        self
    }

    /// Checks everything that the need requires of a license in a pool, except free seats.
    pub(super) fn suits(
        &self,
        ledger: &Ledger,
        payer @ (pool, part): Payer<'_>,
        id: LicenseId,
    ) -> Result<(), Refusal> {
        ledger.check_usable(pool, id, part)?;
        self.check_lease_and_name(ledger, payer, id)
    }

    /// Returns whether a license would suit if it served and had no leases.
    pub(super) fn would_suit(&self, ledger: &Ledger, payer: Payer<'_>, id: LicenseId) -> bool {
        ledger.would_suit(id, payer.1) && self.check_lease_and_name(ledger, payer, id).is_ok()
    }

    fn check_lease_and_name(
        &self,
        ledger: &Ledger,
        payer: Payer<'_>,
        id: LicenseId,
    ) -> Result<(), Refusal> {
        if let Some(lease) = self.lease.filter(|it| !self.may_move(ledger, it, payer, id)) {
            return Err(Refusal::LicenseGone { deadline: lease.deadline });
        }
        match self.named_on.zip(self.preferences.user.as_ref()) {
            Some((license, user)) if ledger.has_named_users(id) && !ledger.has_name(id, user) => {
                Err(RuleRefusal::HasName { license, user: user.clone() }.into())
            }
            _ => Ok(()),
        }
    }

    fn may_move(
        &self,
        ledger: &Ledger,
        lease: &Lease,
        (_, part): Payer<'_>,
        to: LicenseId,
    ) -> bool {
        let text = |id| ledger.known_terms(id).map(|it| &it.feature.text);
        // A borrow's earlier proof stays valid, so the new license must count all that it allows.
        if lease.is_borrowed() && !ledger.runs_all_of(to, lease) {
            return false;
        }
        // A program that named no features has read the text of its grant, or of a renewal.
        let read = Some(&lease.grant.feature.text).filter(|it| !it.is_empty());
        let keeps_text = (lease.wanted.features != 0 && !lease.is_borrowed())
            || read.is_none()
            || [read, text(lease.charged)].contains(&text(to));
        // Proofs that count tokens would overstate the seats on the product's own license.
        let keeps_unit = lease.wanted.stated_price() == 1 || part.payment.is_some();
        let keeps_proofs = part.checkout().release_lock.is_none()
            || keeps_unit && ledger.license_root(to) == self.root;
        // A lease of several seats or tokens may leave some where they are.
        keeps_text && keeps_proofs && (to != lease.charged || part.count() > 1)
    }
}

impl Ledger {
    /// Returns whether a license runs every program that a lease's present licenses do.
    pub(super) fn runs_all_of(&self, id: LicenseId, lease: &Lease) -> bool {
        let runs = |(new, old)| runs_as_much(new, old);
        lease.parts().all(|it| self.known_terms(id).zip(self.known_terms(it.0)).is_some_and(runs))
    }

    /// Returns a license's terms, also after it was removed.
    fn known_terms(&self, id: LicenseId) -> Option<&Terms> {
        self.known_license(id).map(|it| it.current.license.terms())
    }
}

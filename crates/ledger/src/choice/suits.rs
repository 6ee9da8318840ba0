//! What a license's terms and the policy require of a request, at every level.

use license::product::LicenseId;
use license::terms::Terms;

use crate::command::{Refusal, RuleRefusal};
use crate::ledger::Ledger;
use crate::policy::PolicyRefusal;
use crate::seats::charge::Sharing;
use crate::seats::checkout::Demand;
use crate::seats::pool::Pool;
use crate::seats::requests::WantedSeats;

impl Ledger {
    /// Checks everything that a license requires of a request, except free seats.
    pub(crate) fn check_usable(
        &self,
        pool: &Pool,
        id: LicenseId,
        demand: Demand<'_>,
    ) -> Result<(), Refusal> {
        let terms = self.terms(id).ok_or(Refusal::UnknownLicense { license: id })?;
        self.check_assigned(terms, demand.subject)?;
        self.check_covers(terms, demand.wanted)?;
        self.serves(id, terms)?;
        self.check_model(terms, demand)?;
        self.check_borrowing_devices(pool, terms, demand)?;
        let Sharing::Exclusive(station) = self.sharing(id, demand) else { return Ok(()) };
        let own = self.index.pools.get(&demand.wanted.product).unwrap_or(pool);
        let mut charges = pool.charges.iter().chain(own.charges.iter()).chain(own.paid.iter());
        if charges.all(|(id, charge)| charge.exclusive_leases(&self.sharing(*id, demand)) == 0) {
            return Ok(());
        }
        let subject = station.to_subject().unwrap_or_else(|| demand.subject.clone());
        let product = if own.leases.is_empty() { pool } else { own }.name.bare();
        Err(Refusal::StationHolds { product, subject })
    }

    /// Returns whether a license within its dates would be usable if it served and had no leases.
    pub(super) fn would_suit(&self, id: LicenseId, demand: Demand<'_>) -> bool {
        let covers = |terms| {
            self.check_assigned(terms, demand.subject)
                .and_then(|()| self.check_covers(terms, demand.wanted))
                .and_then(|()| self.check_model(terms, demand))
                .is_ok()
        };
        self.is_current(id) && self.terms(id).is_some_and(covers)
    }

    /// Checks that a license covers the product, features, version and release date of a request.
    pub(crate) fn check_covers(&self, terms: &Terms, wanted: &WantedSeats) -> Result<(), Refusal> {
        let (license, product) = (terms.license, || terms.name.clone());
        let (asked, _) = wanted.asked();
        if (wanted.priced.is_some() || wanted.payments.is_some() && !terms.is_in(asked))
            && !self.index.prices.lists(license, asked)
        {
            return Err(Refusal::UnknownProduct { product: asked.bare() });
        }
        let missing = wanted.features & !terms.feature.map;
        if missing != 0 {
            return Err(RuleRefusal::FeatureMissing { product: product(), license, missing }.into());
        }
        if let (Some(asked), Some(highest)) = (wanted.version, terms.version_max)
            && asked > highest
        {
            return Err(Refusal::VersionTooHigh { product: product(), license, asked, highest });
        }
        if let Some(released) = wanted.checkout().release_date
            && let Some(until) = self.rules(license).and_then(|rules| rules.model.maintenance_until)
            && released >= until
        {
            let product = product();
            return Err(
                RuleRefusal::MaintenanceExpired { product, license, until, released }.into()
            );
        }
        Ok(())
    }

    /// Checks the license's terms for borrowing and named users, and the policy rules that name it.
    fn check_model(&self, terms: &Terms, demand: Demand<'_>) -> Result<(), Refusal> {
        if let Some(period) = demand.checkout().borrow_ms {
            let (license, product) = (terms.license, terms.name.clone());
            match self.rules(license).and_then(|rules| rules.model.borrow_max_ms) {
                None => return Err(RuleRefusal::NoBorrowing { product, license }.into()),
                Some(longest_ms) if period > longest_ms => {
                    return Err(RuleRefusal::BorrowTooLong { product, license, longest_ms }.into());
                }
                Some(_) => {}
            }
        }
        let rules = &demand.wanted.evaluation().license_rules;
        self.policy().check_license(rules, terms.license, &terms.name)?;
        self.check_named(terms, &demand.checkout().requester, demand.counted())
    }
}

/// Keeps the more actionable of two licenses' refusals in `kept`.
pub(crate) fn keep_most_useful(kept: &mut Option<Refusal>, other: Refusal) {
    let rank = |refusal: &Refusal| match refusal {
        Refusal::TermUnsigned { .. } => 9,
        Refusal::NoSeatFree { .. } => 8,
        Refusal::StationHolds { .. } => 7,
        Refusal::SharesMissing { .. } => 6,
        Refusal::Rule(rule) => match **rule {
            RuleRefusal::NotAssigned { .. } | RuleRefusal::HasName { .. } => -2,
            RuleRefusal::FeatureMissing { .. } => -1,
            RuleRefusal::UsagePeriodOver { .. } => 0,
            RuleRefusal::NoBorrowing { .. } | RuleRefusal::MaintenanceExpired { .. } => 3,
            _ => 5,
        },
        Refusal::Policy(rule) if matches!(**rule, PolicyRefusal::License(..)) => 4,
        Refusal::VersionTooHigh { .. } => 2,
        Refusal::NotYetActive { .. } => 1,
        Refusal::UnknownProduct { .. } => -3,
        _ => 0,
    };
    if kept.as_ref().is_none_or(|kept| rank(kept) < rank(&other)) {
        *kept = Some(other);
    }
}

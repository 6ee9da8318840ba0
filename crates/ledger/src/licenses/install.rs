//! Installing, updating and removing licenses.
//!
//! A removed license is kept whole, so that installing it again resets neither its serial nor its
//! withdrawn shares. Its firm's date and vendor root are kept too.
//!
//! A *ticket* is a license sold through a vendor's portal. From level 5, a ticket's revocation
//! installs even if another vendor owns its firm code or product name here. It joins no pool and
//! changes nothing for that firm. It only lets the nodes sign the receipt that frees the ticket,
//! and blocks the ticket's earlier license files.

use std::collections::BTreeSet;

use license::package::{License, Package, PackageRefusal};
use license::product::{LicenseId, ProductName};
use license::terms::Terms;

use crate::bound::check_table;
use crate::command::{Bound, DeviceRefusal, Install, Refusal, RemoveLicense, RuleRefusal};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::{ACCOUNT_LICENSES_MAX, LICENSES, REMOVED_LICENSES};
use crate::seats::prices;
use crate::state::{Installed, Revision};
use crate::usage::Fact;
use crate::view::Service;

/// The lowest last number of a ticket's license id. A portal derives the number from the ticket's
/// secret code, so no vendor can take another's.
const TICKET_IDS_MIN: u32 = 1_000_000_000;

impl Ledger {
    pub(crate) fn install(&mut self, body: &Install, entry: &mut Entry) -> Result<(), Refusal> {
        if let Some(removed) = self.removed_with(&body.package) {
            return self.reinstall(removed, entry);
        }
        let revision = Revision {
            package: body.package.clone(),
            license: self.verify_package(&body.package)?,
            repaired: Vec::new(),
            repairs: BTreeSet::new(),
            attested: BTreeSet::new(),
            withdrawn: BTreeSet::new(),
            signed_term: None,
        };
        let id = revision.license.terms().license;
        let conflict_check = self.check_vendor_conflicts(revision.license.terms(), revision.root());
        let is_returned = conflict_check.is_err() && self.may_keep_for_receipt(&revision);
        if !is_returned {
            self.check_root(id.firm, revision.root())?;
        }
        match self.known_license(id).map(Installed::newest) {
            // Installing the same package twice is a retry.
            Some(newest) if newest.package == revision.package => return Ok(()),
            Some(newest) => check_update(newest.license.terms(), revision.license.terms())?,
            None => {}
        }
        if is_returned {
            self.check_license_capacity(revision.license.terms())?;
            self.state.tagged.returned.insert(id, ());
        } else if self.is_returned(id) {
            conflict_check?;
            self.state.tagged.returned.remove(&id);
            self.arrange_license(id, entry);
        }
        if self.state.licenses.get(&id).is_some() {
            self.check_price_list(revision.license.terms())?;
            self.state.licenses.update(&id, |installed| installed.next = Some(revision.clone()));
        } else {
            self.add_license(Installed { current: revision.clone(), next: None }, entry)?;
        }
        self.record_issue_time(&revision);
        self.refresh_service([id], entry);
        Ok(())
    }

    /// Checks whether a new license with these terms, signed under `root`, could be installed.
    pub fn would_install(&self, terms: &Terms, root: [u8; 32]) -> Result<(), Refusal> {
        terms.validate_at(self.level()).map_err(|why| Refusal::Package(why.into()))?;
        self.check_vendor_conflicts(terms, root)?;
        self.check_price_list(terms)?;
        self.check_license_capacity(terms)
    }

    /// Refuses a license if another vendor owns its firm code or its product name.
    fn check_vendor_conflicts(&self, terms: &Terms, root: [u8; 32]) -> Result<(), Refusal> {
        self.check_root(terms.license.firm, root)?;
        self.check_product_owner(terms.license, &terms.pool())
    }

    /// Returns whether a revision is a ticket's revocation that may be stored despite a conflict
    /// with another vendor.
    fn may_keep_for_receipt(&self, revision: &Revision) -> bool {
        let terms = revision.license.terms();
        let is_its_own = |known: &Installed| {
            self.is_returned(terms.license) && known.current.root() == revision.root()
        };
        self.level() >= Level::FIVE
            && terms.is_revocation()
            && terms.model().devices.is_none()
            && terms.license.tmr.0 >= TICKET_IDS_MIN
            && self.known_license(terms.license).is_none_or(is_its_own)
    }

    /// Returns whether a license is stored only as the revocation of a returned ticket.
    pub fn is_returned(&self, id: LicenseId) -> bool {
        self.state.tagged.returned.get(&id).is_some()
    }

    pub(crate) fn remove_license(
        &mut self,
        body: &RemoveLicense,
        entry: &mut Entry,
    ) -> Result<(), Refusal> {
        let license = body.license;
        let mut known =
            self.known_license(license).ok_or(Refusal::UnknownLicense { license })?.clone();
        let limit = REMOVED_LICENSES.at(self.level());
        let removed = &mut self.state.tagged.removed;
        // Removing twice is a retry.
        if removed.get(&license).is_some() {
            return Ok(());
        }
        check_table("removed licenses", removed.len() + 1, limit)?;
        known.for_each_revision(Revision::reset_share_proofs);
        removed.insert(license, known);
        self.mark_license_queues(license, entry);
        self.state.licenses.remove(&license);
        self.index.status.remove(&license);
        self.arrange_license(license, entry);
        self.index.watch.update(&self.state, license);
        self.index.watch.schedule(&self.state);
        // `Expired` is the closest status that level-1 readers of the history can decode.
        entry.note(Fact::ServiceChanged { license, service: Service::Expired });
        self.follow_names(&[license], entry);
        Ok(())
    }

    /// Returns a license, whether it is installed or removed.
    pub(crate) fn known_license(&self, id: LicenseId) -> Option<&Installed> {
        self.state.licenses.get(&id).or_else(|| self.state.tagged.removed.get(&id))
    }

    /// Returns the removed license that has exactly this package, from that revision on. Removing
    /// and reinstalling a license therefore cannot discard a pending update.
    fn removed_with(&self, package: &[u8]) -> Option<Installed> {
        let removed = Some(&self.state.tagged.removed).filter(|removed| removed.len() > 0)?;
        let removed = removed.get(&Package::decode(package).ok()?.claimed_terms().license)?;
        let mut revisions = removed.revisions().skip_while(|known| known.package != package);
        Some(Installed { current: revisions.next()?.clone(), next: revisions.next().cloned() })
    }

    /// Installs a removed license again. Its containers are not checked against the members,
    /// because a member may have been replaced since the license was issued.
    fn reinstall(&mut self, removed: Installed, entry: &mut Entry) -> Result<(), Refusal> {
        let roots = &self.require_formed()?.vendor_roots;
        for revision in removed.revisions() {
            Package::decode(&revision.package)
                .and_then(|package| package.verify_signatures(roots))
                .map_err(Refusal::Package)?;
            let id = revision.license.terms().license;
            if !self.is_returned(id) {
                self.check_root(id.firm, revision.root())?;
            }
        }
        self.add_license(removed.clone(), entry)?;
        removed.revisions().for_each(|revision| self.record_issue_time(revision));
        self.refresh_service([removed.current.license.terms().license], entry);
        Ok(())
    }

    fn add_license(&mut self, license: Installed, entry: &mut Entry) -> Result<(), Refusal> {
        let terms = license.current.license.terms();
        let id = terms.license;
        if !self.is_returned(id) {
            self.check_product_owner(id, &terms.pool())?;
        }
        self.check_price_list(terms)?;
        self.check_license_capacity(terms)?;
        let removed = self.state.tagged.removed.remove(&id);
        let again = removed.is_some_and(|removed| removed.current == license.current);
        self.state.licenses.insert(id, license);
        self.activate_revision(id, again, entry);
        self.mark_surplus(&[id]);
        Ok(())
    }

    fn check_license_capacity(&self, terms: &Terms) -> Result<(), Refusal> {
        let limit = LICENSES.at(self.level());
        if self.state.licenses.get(&terms.license).is_some() {
            Ok(())
        } else if terms
            .account()
            .is_some_and(|it| self.installed_in(it).count() >= ACCOUNT_LICENSES_MAX)
        {
            Err(RuleRefusal::AccountFull { what: Bound::Licenses }.into())
        } else if self.state.licenses.len() >= limit {
            Err(Refusal::LedgerFull { what: Bound::Licenses, limit })
        } else {
            Ok(())
        }
    }

    /// Raises the firm's date to the time of issue, and binds the firm to the root.
    fn record_issue_time(&mut self, revision: &Revision) {
        let terms = revision.license.terms();
        if !self.is_returned(terms.license) {
            self.state.raise_firm_date(terms.license.firm, terms.issued);
            self.bind(terms.license.firm, revision.root());
        }
    }

    /// Refuses a price list that names another firm's product. From level 5, the entry is ignored.
    fn check_price_list(&self, terms: &Terms) -> Result<(), Refusal> {
        prices::listed(terms)
            .filter(|_| self.level() < Level::FIVE)
            .try_for_each(|(name, _)| self.check_product_owner(terms.license, &name))
    }

    /// Refuses a product name that another firm uses, because their seats would share one pool.
    pub(crate) fn check_product_owner(
        &self,
        offered: LicenseId,
        product: &ProductName,
    ) -> Result<(), Refusal> {
        let licenses = self.licenses_of(product).iter().chain(self.index.prices.licenses(product));
        match licenses.filter(|id| id.firm != offered.firm).min() {
            None => Ok(()),
            Some(installed) => Err(Refusal::Package(PackageRefusal::NameOfAnotherFirm {
                product: product.clone(),
                installed: *installed,
                offered,
            })),
        }
    }

    fn verify_package(&self, package: &[u8]) -> Result<License, Refusal> {
        let charter = self.require_formed()?;
        let containers: Vec<_> = charter.members.iter().map(|m| m.container.clone()).collect();
        Package::decode(package)
            .and_then(|package| {
                package.verify_at(
                    self.level(),
                    &charter.vendor_roots,
                    &charter.cluster,
                    &containers,
                )
            })
            .map_err(Refusal::Package)
    }
}

/// Checks that `offered` is a valid update of `known`.
fn check_update(known: &Terms, offered: &Terms) -> Result<(), Refusal> {
    if known.serial >= offered.serial {
        let (installed, offered) = (known.serial, offered.serial);
        return Err(Refusal::Package(PackageRefusal::NotNewer { installed, offered }));
    }
    // Leases and queues belong to a pool, so an update cannot move the license to another.
    if known.pool() != offered.pool() {
        return Err(Refusal::Package(PackageRefusal::OtherProduct {
            license: known.license,
            installed: known.pool(),
            offered: offered.pool(),
        }));
    }
    let kind = |terms: &Terms| terms.model().devices.map(|quota| quota.development);
    if kind(known).is_some() && kind(known) != kind(offered) {
        return Err(DeviceRefusal::KindChanged { license: known.license }.into());
    }
    Ok(())
}

//! Reading licenses and products one at a time, so that a listing can be paged.

use std::ops::Bound;

use license::product::{LicenseId, ProductName};
use license::terms::Terms;

use crate::command::ShareState;
use crate::ledger::Ledger;
use crate::licenses::share::SHARES_NEEDED;
use crate::state::{Installed, Revision};
use crate::view::Service;

impl Ledger {
    /// Returns the ids of the installed licenses after `after`, in order.
    pub fn license_ids(&self, after: Option<LicenseId>) -> impl Iterator<Item = LicenseId> + '_ {
        let licenses = &self.state.licenses;
        let all = after.is_none().then(|| licenses.iter()).into_iter().flatten();
        all.chain(after.into_iter().flat_map(|after| licenses.after(after))).map(|(id, _)| *id)
    }

    /// Returns the names of the pools after `after`, in order. A product has a pool if it has a
    /// license, a lease, a queued request or, from level 5, a price.
    pub fn product_names(&self, after: Option<ProductName>) -> impl Iterator<Item = &ProductName> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.index.pools.range((start, Bound::Unbounded)).map(|(name, _)| name)
    }

    /// Returns the products after `after` that are in a price list, in order.
    pub fn priced_names(&self, after: Option<ProductName>) -> impl Iterator<Item = &ProductName> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.index.prices.by_product.range((start, Bound::Unbounded)).map(|(name, _)| name)
    }

    /// Returns the installed licenses of a product, in the order in which they are used.
    pub fn licenses_of(&self, product: &ProductName) -> &[LicenseId] {
        self.index.pools.get(product).map_or(&[], |pool| &pool.licenses)
    }

    /// Returns a product's seats in force (`None` if unlimited), seats taken and queue length.
    pub fn occupancy(&self, product: &ProductName) -> Option<(Option<u64>, u64, u64)> {
        let pool = self.index.pools.get(product)?;
        let seats = self.seats_where(pool, |id| self.service(id) == Service::Serving);
        Some((seats.capacity, self.in_use(pool), pool.queue.len() as u64))
    }

    /// Returns the vendor's name in the revision in force.
    pub fn vendor_of(&self, id: LicenseId) -> Option<&str> {
        self.state.licenses.get(&id).map(|installed| installed.current.license.vendor())
    }

    /// Returns the terms of a license's pending update.
    pub fn pending_terms(&self, id: LicenseId) -> Option<&Terms> {
        Some(self.state.licenses.get(&id)?.next.as_ref()?.license.terms())
    }

    /// Returns the last terms of each removed license.
    pub fn removed_terms(&self) -> impl Iterator<Item = &Terms> {
        self.state.tagged.removed.iter().map(|(_, it)| it.current.license.terms())
    }

    /// Returns whether the current Raft term is signed for a license's revision in force.
    pub fn signed_for_term(&self, id: LicenseId) -> bool {
        let by_shares = self.state.licenses.get(&id).and_then(|it| it.current.signed_term);
        let holders =
            self.shares(id).filter(|it| matches!(it.1, ShareState::Live | ShareState::Silent));
        let by_nodes = holders.filter(|(node, _)| self.state.has_signed_term(*node)).count();
        by_shares == Some(self.term()) || by_nodes >= SHARES_NEEDED
    }

    /// Returns the vendor roots of a license's revision in force and of its pending update.
    pub fn roots_of(&self, id: LicenseId) -> impl Iterator<Item = [u8; 32]> + '_ {
        self.state.licenses.get(&id).into_iter().flat_map(Installed::revisions).map(Revision::root)
    }
}

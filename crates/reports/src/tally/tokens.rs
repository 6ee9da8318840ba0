//! Use that tokens pay for: in seats under its product, and in tokens under its pool.

use std::collections::BTreeMap;

use ledger::usage::Held;
use ledger::usage::detail::Detail;
use ledger::view::Payment;
use license::product::{LicenseId, ProductName};

use super::Tally;
use super::license::License;
use crate::history::Lease;

/// The licenses of all products, because any of them may get a price list.
#[derive(Debug, Default)]
pub(super) struct Prices {
    pub(super) licenses: BTreeMap<LicenseId, (ProductName, License)>,
    lists: BTreeMap<LicenseId, Vec<ProductName>>,
    pub(super) by_product: BTreeMap<ProductName, BTreeMap<LicenseId, u32>>,
    /// The license of the last record. Its price list comes next, if it has one.
    pub(super) awaited: Option<LicenseId>,
}

impl Prices {
    /// The valid licenses of each pool that lists a product, and the pool's price.
    fn pools(&self, product: &ProductName) -> BTreeMap<&ProductName, (Vec<&License>, u32)> {
        let mut pools = BTreeMap::<_, (Vec<_>, u32)>::new();
        for (id, price) in self.by_product.get(product).into_iter().flatten() {
            if let Some((pool, license)) = self.licenses.get(id).filter(|it| it.1.is_valid()) {
                let (licenses, highest) = pools.entry(pool).or_default();
                licenses.push(license);
                *highest = (*price).max(*highest).max(1);
            }
        }
        pools
    }

    /// The token pools that pay for a product, each with its price.
    pub(super) fn of(&self, product: &ProductName) -> Vec<(ProductName, u64)> {
        let pools = self.pools(product).into_iter();
        pools.map(|(pool, (_, price))| (pool.clone(), price.into())).collect()
    }
}

impl Tally<'_> {
    /// Drops the price list of a license that has just come into force, unless a new one is `next`.
    pub(super) fn settle_prices(&mut self, next: Option<&Detail>) {
        let is_next =
            |id: &LicenseId| matches!(next, Some(Detail::Prices { license, .. }) if license == id);
        if let Some(license) = self.prices.awaited.take().filter(|id| !is_next(id)) {
            self.set_prices(license, &[]);
        }
    }

    /// Replaces a license's price list.
    pub(super) fn set_prices(&mut self, license: LicenseId, prices: &[(ProductName, u32)]) {
        let Some((pool, _)) = self.prices.licenses.get(&license) else { return };
        if let Some(pool) = self.pools.get_mut(pool) {
            pool.counts.in_tokens |= !prices.is_empty();
        }
        let Prices { lists, by_product, .. } = &mut self.prices;
        let before = lists.remove(&license).unwrap_or_default();
        for product in &before {
            by_product.entry(product.clone()).or_default().remove(&license);
        }
        for (product, price) in prices {
            lists.entry(license).or_default().push(product.clone());
            by_product.entry(product.clone()).or_default().insert(license, *price);
        }
        before.iter().for_each(|product| self.count_paid_seats(product));
        self.follow_pool(license);
    }

    /// Updates the capacity of the products that a license lists.
    pub(super) fn follow_pool(&mut self, license: LicenseId) {
        for product in self.prices.lists.get(&license).cloned().unwrap_or_default() {
            self.count_paid_seats(&product);
        }
    }

    fn count_paid_seats(&mut self, product: &ProductName) {
        if self.wants(product) {
            let (payers, pool) =
                (self.prices.pools(product), self.pools.entry(product.clone()).or_default());
            pool.paid_by = payers.keys().map(ToString::to_string).collect();
            pool.set_paid(License::paid_by(payers.into_values()), self.clock);
        }
    }

    /// A lease as each product and pool counts it. Totals are for vendors, so they have each seat only
    /// under the license that paid.
    pub(super) fn views(&self, lease: &Lease) -> Vec<Lease> {
        let token = lease.seat.token;
        let mut own = Lease { paid_for: self.paid_for.get(&token).cloned(), ..lease.clone() };
        let mut views = Vec::new();
        for payment @ Payment { pool, seats, licenses, .. } in
            self.payments.get(&token).into_iter().flatten()
        {
            let Some(((license, _), spill)) = licenses.split_first() else { continue };
            let seat = Held { product: pool.clone(), license: *license, ..lease.seat.clone() };
            let mut view =
                Lease { seat, paid_for: Some(lease.seat.product.clone()), ..lease.clone() };
            (view.detail.count, view.detail.spill) = (payment.tokens(), spill.to_vec());
            views.push(view);
            match self.groups {
                Some(_) => own.detail.spill.push((*license, *seats)),
                None => own.detail.count = own.detail.count.saturating_sub(*seats),
            }
        }
        views.extend((own.detail.count > 0).then_some(own));
        views
    }
}

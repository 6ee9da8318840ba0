//! Token pools: a license's price list lets other products take its seats (level 4).
//!
//! A request is resolved to a pool and a count before the policy and the queue see it. A lease
//! keeps the price of its grant. A waiter follows the list.

use std::collections::{BTreeMap, BTreeSet};

use license::product::{LicenseId, ProductName};
use license::terms::Terms;
use serde::{Deserialize, Serialize};

use crate::command::LeaseId;
use crate::ledger::Ledger;
use crate::limits::ALTERNATIVES_MAX;
use crate::name::Subject;
use crate::seats::admission::Line;
use crate::seats::pool::Turn;
use crate::seats::requests::Wanted;
use crate::state::encoding;

/// What the caller asked for, when a token pool pays for it.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Priced {
    /// The product, in the caller's account.
    pub product: ProductName,
    /// Its seats.
    pub count: u32,
}

/// The price lists of the installed licenses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Prices {
    /// The pool and the price in each license that lists a product.
    pub(crate) by_product: BTreeMap<ProductName, BTreeMap<LicenseId, (ProductName, u32)>>,
    by_license: BTreeMap<LicenseId, Vec<ProductName>>,
}

/// A license's price list, with the products in its account.
pub(crate) fn listed(terms: &Terms) -> impl Iterator<Item = (ProductName, u32)> {
    let scoped =
        |(name, price)| Some((ProductName::parse(name).ok()?.in_account(terms.account()), price));
    terms.prices().into_iter().filter_map(scoped)
}

impl Prices {
    pub(crate) fn update(&mut self, terms: &Terms, is_installed: bool) {
        let id = terms.license;
        for product in self.by_license.remove(&id).into_iter().flatten() {
            let mut licenses = self.by_product.remove(&product).unwrap_or_default();
            licenses.remove(&id);
            self.by_product.extend((!licenses.is_empty()).then_some((product, licenses)));
        }
        for (product, price) in listed(terms).filter(|_| is_installed) {
            self.by_license.entry(id).or_default().push(product.clone());
            self.by_product.entry(product).or_default().insert(id, (terms.pool(), price));
        }
    }

    pub(crate) fn licenses(
        &self,
        product: &ProductName,
    ) -> impl Iterator<Item = &LicenseId> + use<'_> {
        self.by_product.get(product).into_iter().flat_map(BTreeMap::keys)
    }

    /// The pools that list a product, within their dates or not.
    pub(crate) fn pools(&self, product: &ProductName) -> BTreeSet<&ProductName> {
        self.by_product.get(product).into_iter().flatten().map(|(_, (pool, _))| pool).collect()
    }

    pub(crate) fn lists(&self, id: LicenseId, product: &ProductName) -> bool {
        self.by_product.get(product).is_some_and(|it| it.contains_key(&id))
    }
}

impl Wanted {
    /// The product and the count that the caller named.
    pub(crate) fn asked(&self) -> (&ProductName, u32) {
        self.priced
            .as_ref()
            .map_or((&self.product, self.checkout().count), |it| (&it.product, it.count))
    }
}

impl Ledger {
    /// The token pools that can pay for a product, by name, each with its highest price. Licenses
    /// outside their dates count only if all are.
    #[doc(hidden)]
    pub fn prices_of(&self, product: &ProductName) -> BTreeMap<&ProductName, u32> {
        let listing = || self.index.prices.by_product.get(product).into_iter().flatten();
        let (has_current, mut prices) =
            (listing().any(|it| self.is_current(*it.0)), BTreeMap::new());
        for (_, (pool, price)) in listing().filter(|it| self.is_current(*it.0) == has_current) {
            let highest = prices.entry(pool).or_insert(0);
            *highest = *price.max(highest);
        }
        prices
    }

    /// Lets token pools pay for the lines that they list. Each pool becomes an alternative after
    /// the product's own seats. A request for several products gets one pool for each.
    pub(crate) fn resolve(&self, subject: &Subject, lines: Vec<Line>) -> Vec<Line> {
        if !lines.iter().any(|it| self.index.prices.by_product.contains_key(&it.wanted.product)) {
            return lines;
        }
        let rank = |wanted: &Wanted, earlier: &[Line]| {
            let mut wanted =
                Wanted { ruling: self.rule(wanted.by(subject), [].iter()), ..wanted.clone() };
            let same = earlier
                .iter()
                .filter(|it| it.wanted.product == wanted.product)
                .map(|it| it.wanted.checkout().count);
            wanted.checkout_mut().count = same.fold(wanted.checkout().count, u32::saturating_add);
            let admitted = self.admit_line(wanted.by(subject), Turn::of(&wanted, u64::MAX), false);
            admitted.err().map(|blocked| !blocked.may_wait)
        };
        let mut resolved = Vec::new();
        for Line { id, wanted } in lines {
            let is_group = !wanted.checkout().group.is_empty();
            let mut choices = self.choices(wanted);
            if is_group {
                choices.sort_by_cached_key(|it| rank(it, &resolved));
                choices.truncate(1);
            }
            let ids = [id].into_iter().chain((1_u8..).map(|number| {
                let digest = encoding::digest(&("token pool", id, number));
                LeaseId(u128::from_be_bytes(std::array::from_fn(|at| digest[at])))
            }));
            resolved.extend(choices.into_iter().zip(ids).map(|(wanted, id)| Line { id, wanted }));
        }
        resolved
    }

    fn choices(&self, own: Wanted) -> Vec<Wanted> {
        let (product, count) = (&own.product, own.checkout().count);
        let pools = self.prices_of(product).into_iter().take(ALTERNATIVES_MAX);
        let mut choices = Vec::from_iter(pools.map(|(pool, price)| {
            let priced = Some(Priced { product: product.clone(), count }.into());
            let mut wanted = Wanted { product: pool.clone(), priced, ..own.clone() };
            wanted.checkout_mut().count = count.saturating_mul(price);
            wanted
        }));
        if choices.is_empty() || self.licenses_of(product).iter().any(|id| self.is_current(*id)) {
            choices.insert(0, own);
        }
        choices
    }

    /// Gives a pool's waiters the present prices.
    pub(crate) fn reprice(&mut self, pool: &ProductName) {
        let queue = self.index.pools.get(pool).into_iter().flat_map(|it| &it.queue);
        let changes = queue.filter_map(|queued| {
            let priced = self.state.tagged.priced.get(&queued.lease)?;
            let count = priced.count.saturating_mul(*self.prices_of(&priced.product).get(pool)?);
            (count != queued.count).then_some((queued.lease, count))
        });
        for (id, count) in Vec::from_iter(changes) {
            self.change(id, |it| it.wanted_mut().map(|it| it.checkout_mut().count = count));
        }
    }
}

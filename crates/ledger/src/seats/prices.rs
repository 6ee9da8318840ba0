//! Token pools: a license's price list lets other products use its seats, as tokens.
//!
//! A lease keeps the price of its grant. A waiter gets the current price. From level 5, the
//! `payment` module chooses which pool pays. At level 4, a request is converted to one for the
//! token pool itself, and such leases remain after the level is raised.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use license::product::{LicenseId, ProductName};
use license::terms::Terms;
use serde::{Deserialize, Serialize};

use crate::command::LeaseId;
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::ALTERNATIVES_MAX;
use crate::name::Subject;
use crate::seats::admission::Line;
use crate::seats::payment::Payment;
use crate::seats::pool::{Pool, Turn};
use crate::seats::requests::WantedSeats;
use crate::state::encoding;
use crate::usage::detail::Detail;

/// What the caller asked for, when a token pool pays for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The number of entries in all lists.
    pub(crate) count: u64,
}

/// Returns a license's price list, with the products qualified by its account.
pub(crate) fn listed(terms: &Terms) -> impl Iterator<Item = (ProductName, u32)> {
    let scoped =
        |(name, price)| Some((ProductName::parse(name).ok()?.in_account(terms.account()), price));
    terms.prices().into_iter().filter_map(scoped)
}

impl Prices {
    /// Replaces a license's price list, omitting the products in `left_out`. Returns the products
    /// of both the old and the new list.
    pub(crate) fn update(
        &mut self,
        terms: &Terms,
        is_installed: bool,
        left_out: &[ProductName],
    ) -> Vec<ProductName> {
        let id = terms.license;
        let before = self.by_license.remove(&id).unwrap_or_default();
        for product in &before {
            let mut licenses = self.by_product.remove(product).unwrap_or_default();
            licenses.remove(&id);
            self.by_product.extend((!licenses.is_empty()).then(|| (product.clone(), licenses)));
        }
        for (product, price) in listed(terms).filter(|it| is_installed && !left_out.contains(&it.0))
        {
            self.by_license.entry(id).or_default().push(product.clone());
            self.by_product.entry(product).or_default().insert(id, (terms.pool(), price));
        }
        self.count = self.count + self.products_of(id).len() as u64 - before.len() as u64;
        [&before[..], self.products_of(id)].concat()
    }

    pub(crate) fn products_of(&self, id: LicenseId) -> &[ProductName] {
        self.by_license.get(&id).map_or(&[], |names| names)
    }

    /// Returns whether `pool` is a token pool.
    pub(crate) fn is_pool(&self, pool: &Pool) -> bool {
        !self.by_license.is_empty()
            && pool.licenses.iter().any(|id| self.by_license.contains_key(id))
    }

    pub(crate) fn licenses(
        &self,
        product: &ProductName,
    ) -> impl Iterator<Item = &LicenseId> + use<'_> {
        self.by_product.get(product).into_iter().flat_map(BTreeMap::keys)
    }

    /// Returns the pools that list a product, whether or not their licenses are within their dates.
    pub(crate) fn pools(&self, product: &ProductName) -> BTreeSet<&ProductName> {
        self.by_product.get(product).into_iter().flatten().map(|(_, (pool, _))| pool).collect()
    }

    pub(crate) fn lists(&self, id: LicenseId, product: &ProductName) -> bool {
        self.by_product.get(product).is_some_and(|it| it.contains_key(&id))
    }
}

impl WantedSeats {
    /// Returns the product and the count that the caller requested.
    pub(crate) fn asked(&self) -> (&ProductName, u32) {
        self.priced
            .as_ref()
            .map_or((&self.product, self.checkout().count), |it| (&it.product, it.count))
    }
}

impl Ledger {
    /// Returns the token pools that can pay for a product, by name, each with its highest price.
    /// Licenses outside their dates count only if all of them are.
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

    /// Returns the token pools that pay for a product, with their prices. There are none below
    /// level 5.
    pub(crate) fn token_pools<'a>(&'a self, pool: &Pool) -> impl Iterator<Item = (&'a Pool, u32)> {
        let prices = pool.is_listed.then(|| self.prices_of(&pool.name)).into_iter().flatten();
        let find = |(name, price)| Some((self.index.pools.get(name)?, price));
        prices.take(ALTERNATIVES_MAX).filter_map(find)
    }

    /// Returns the licenses of a token pool that list a product.
    pub(crate) fn listing<'a>(
        &'a self,
        payer: &'a Pool,
        product: &'a Pool,
    ) -> impl Iterator<Item = LicenseId> {
        payer.licenses.iter().copied().filter(|id| self.index.prices.lists(*id, &product.name))
    }

    /// Returns what each token pool would charge for all seats of a request.
    pub(crate) fn offers(&self, wanted: &WantedSeats) -> Option<Arc<Vec<Payment>>> {
        let pool = self.index.pools.get(&wanted.product).filter(|_| wanted.priced.is_none())?;
        let offer = |(payer, price): (&Pool, u32)| Payment {
            pool: payer.name.clone(),
            price,
            stated_price: price,
            seats: wanted.checkout().count,
            licenses: Vec::new(),
        };
        let offers = Vec::from_iter(self.token_pools(pool).map(offer));
        (!offers.is_empty()).then(|| offers.into())
    }

    /// Lets token pools pay for the lines that they list. At level 4, each pool becomes an
    /// alternative after the product's own seats, and a request for several products gets one
    /// pool for each.
    pub(crate) fn add_token_pools(&self, subject: &Subject, mut lines: Vec<Line>) -> Vec<Line> {
        if !lines.iter().any(|it| self.index.prices.by_product.contains_key(&it.wanted.product)) {
            return lines;
        }
        if self.level() >= Level::FIVE {
            lines.iter_mut().for_each(|it| it.wanted.payments = self.offers(&it.wanted));
            return lines;
        }
        let rank = |wanted: &WantedSeats, earlier: &[Line]| {
            let mut wanted = WantedSeats {
                evaluation: self.evaluate_policy(wanted.by(subject), [].iter()),
                ..wanted.clone()
            };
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
            let mut choices = self.level_4_choices(wanted);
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

    /// Returns the request once for each token pool that lists its product. The unchanged request
    /// comes first, if the product has a license within its dates or no pool lists it.
    fn level_4_choices(&self, own: WantedSeats) -> Vec<WantedSeats> {
        let (product, count) = (&own.product, own.checkout().count);
        let pools = self.prices_of(product).into_iter().take(ALTERNATIVES_MAX);
        let mut choices = Vec::from_iter(pools.map(|(pool, price)| {
            let priced = Some(Priced { product: product.clone(), count }.into());
            let mut wanted = WantedSeats { product: pool.clone(), priced, ..own.clone() };
            wanted.checkout_mut().count = count.saturating_mul(price);
            wanted
        }));
        if choices.is_empty() || self.licenses_of(product).iter().any(|id| self.is_current(*id)) {
            choices.insert(0, own);
        }
        choices
    }

    /// Updates a pool's waiters to the current prices.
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
        let queue = self.index.pools.get(pool).into_iter().flat_map(|it| &it.queue);
        let changes = queue.filter_map(|queued| {
            let demand = self.state.demand(queued.lease)?;
            let payments =
                Some(self.offers(demand.wanted)).filter(|it| *it != demand.wanted.payments)?;
            Some((queued.lease, payments))
        });
        let changes = Vec::from_iter(changes);
        for (id, payments) in &changes {
            self.change(*id, |it| it.wanted_mut().map(|it| it.payments.clone_from(payments)));
        }
        // A pool's rules may change the priority of a whole request for several products.
        for id in BTreeSet::from_iter(changes.iter().flat_map(|(id, _)| self.group(*id))) {
            let evaluation = self.evaluate_current_policy(id);
            self.change(id, |it| it.wanted_mut().map(|it| it.evaluation = evaluation));
        }
    }

    /// Excludes from a license's price list the products that another firm owns here. Returns
    /// whether that changed anything.
    pub(crate) fn exclude_foreign_products(&mut self, id: LicenseId) -> bool {
        let names = self
            .terms(id)
            .filter(|_| !self.is_returned(id))
            .into_iter()
            .flat_map(listed)
            .map(|(name, _)| name);
        let taken = Vec::from_iter(names.filter(|it| self.check_product_owner(id, it).is_err()));
        if self.level() < Level::FIVE || taken == self.left_out(id) {
            return false;
        }
        match taken.is_empty() {
            true => drop(self.state.tagged.left_out.remove(&id)),
            false => self.state.tagged.left_out.insert(id, taken),
        }
        true
    }

    /// Returns the products in a license's price list that another firm owns here.
    pub fn left_out(&self, id: LicenseId) -> &[ProductName] {
        self.state.tagged.left_out.get(&id).map_or(&[], |names| names)
    }

    /// Writes a license's price list to the history, if it has one.
    pub(crate) fn note_prices(&self, license: LicenseId, entry: &mut Entry) {
        let Some(terms) = self.terms(license).filter(|_| self.level() >= Level::FIVE) else {
            return;
        };
        let prices =
            Vec::from_iter(listed(terms).filter(|it| self.index.prices.lists(license, &it.0)));
        if !prices.is_empty() {
            entry.note_detail(Detail::Prices { license, prices });
        }
    }
}

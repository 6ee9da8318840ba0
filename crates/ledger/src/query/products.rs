//! Queries for products and licenses, with their terms and use. They read no individual leases.

use license::model::Model;
use license::product::{LicenseId, ProductName, Version, WallTime};
use license::terms::{Feature, Terms};

use crate::ledger::Ledger;
use crate::level::Level;
use crate::seats::placement::Stage;
use crate::seats::pool::{Pool, Turn};
use crate::view::Service;

/// An installed license, and how much of it is used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entitlement {
    /// The terms in force.
    pub terms: Terms,
    /// Their license model.
    pub model: Model,
    /// Whether it serves.
    pub service: Service,
    /// The earlier of the expiration and the end of the usage period, but not before emergency mode
    /// ends.
    pub end: Option<WallTime>,
    /// The units consumed.
    pub units_used: u64,
    /// The named users assigned.
    pub named_users: u32,
    /// The end of the usage period; `None` before the first use.
    pub usage_period_end: Option<WallTime>,
    /// How many more times emergency mode may be started.
    pub emergencies_left: u32,
    /// Present while emergency mode is on.
    pub emergency_end: Option<WallTime>,
}

/// A product. Its terms summarize the licenses that are within their dates, or all of its
/// licenses if none is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProductView {
    /// Its name.
    pub product: ProductName,
    /// Its name as the vendor spells it.
    pub display_name: String,
    /// The state of the license that is nearest to serving.
    pub service: Service,
    /// Seats in service; `None` if unlimited or in emergency mode.
    pub total: Option<u64>,
    /// Seats taken.
    pub used: u64,
    /// Seats available now: `total` minus `used` and the seats held back for queued requests. It is
    /// 0 during a grant freeze.
    pub free: Option<u64>,
    /// Seats allowed beyond `total`.
    pub overdraft: u64,
    /// Reserved seats that are not in use.
    pub reserved: u64,
    /// Borrowed seats.
    pub borrowed: u64,
    /// Queued requests.
    pub waiting: u32,
    /// The latest effective end; `None` if a license has none.
    pub end: Option<WallTime>,
    /// The highest version covered; `None` for any.
    pub version_max: Option<Version>,
    /// The features of the first license among those that are nearest to serving.
    pub feature: Feature,
    /// The feature bits that programs ask for, and that only some of its licenses have. Other
    /// requests get those licenses last.
    pub scarce_bits: u32,
    /// Units sold.
    pub units_total: Option<u64>,
    /// Units not yet consumed, on licenses that have not ended.
    pub units_left: Option<u64>,
    /// The longest borrow.
    pub borrow_max_ms: Option<u64>,
    /// Whether every license is a trial.
    pub trial: bool,
    /// Whether a license is in emergency mode.
    pub emergency: bool,
    /// All its licenses, in the order in which they are used.
    pub licenses: Vec<Entitlement>,
}

impl ProductView {
    /// Adds up the views of two pools that serve a product at level 4.
    fn join(self, other: Self) -> Self {
        let (mut sum, other) =
            if other.service < self.service { (other, self) } else { (self, other) };
        let add = |one: Option<u64>, other: Option<u64>| Some(one? + other?);
        (sum.total, sum.free) = (add(sum.total, other.total), add(sum.free, other.free));
        sum.used += other.used;
        sum.overdraft += other.overdraft;
        sum.reserved += other.reserved;
        // A request waits in both queues.
        sum.waiting = sum.waiting.max(other.waiting);
        if sum.service == other.service {
            sum.end = highest([sum.end, other.end].into_iter());
            sum.version_max = highest([sum.version_max, other.version_max].into_iter());
            sum.borrow_max_ms = sum.borrow_max_ms.max(other.borrow_max_ms);
            sum.trial &= other.trial;
        }
        sum.licenses.extend(other.licenses);
        sum
    }
}

impl Ledger {
    /// Returns every installed license, ordered by id.
    pub fn entitlements(&self) -> Vec<Entitlement> {
        self.state.licenses.iter().filter_map(|(id, _)| self.entitlement(*id)).collect()
    }

    /// Returns a license, or `None` if it is not installed.
    pub fn entitlement(&self, id: LicenseId) -> Option<Entitlement> {
        let (terms, model, used) = (self.terms(id)?, self.rules(id)?.model, self.state.used(id));
        Some(Entitlement {
            terms: terms.clone(),
            model,
            service: self.service(id),
            end: self.state.end_of(terms),
            units_used: used.units,
            named_users: self.assigned(id),
            usage_period_end: self.state.usage_period_end(terms),
            emergencies_left: model.emergencies.saturating_sub(used.emergencies),
            emergency_end: self.state.emergency_end(id),
        })
    }

    /// Returns every product that has an installed license or, from level 5, a price, by name.
    pub fn products(&self) -> Vec<ProductView> {
        self.index.pools.values().filter_map(|pool| self.product_view(pool)).collect()
    }

    /// Returns a product's view. From level 5, it includes the token pools that pay for the
    /// product.
    fn product_view(&self, pool: &Pool) -> Option<ProductView> {
        let mut view = self.product(pool, &self.in_order_of_use(pool, None))?;
        for (payer, price) in self.token_pools(pool) {
            let licenses = view.licenses.iter_mut().filter(|it| it.terms.is_in(&payer.name));
            licenses.for_each(|it| it.terms.seats /= price);
        }
        Some(view)
    }

    /// Returns a product's seats in use, including those that token pools pay for.
    pub(crate) fn in_use(&self, pool: &Pool) -> u64 {
        let of_level_4 =
            self.token_pools(pool).map(|(payer, _)| payer.priced.get(&pool.name).seats);
        pool.taken() + pool.paid_seats() + of_level_4.sum::<u64>()
    }

    /// Returns a product, if an installed license is for it or has a price for it. A token pool
    /// adds the seats that it could pay for.
    pub fn product_named(&self, name: &ProductName) -> Option<ProductView> {
        let own = self.index.pools.get(name).and_then(|pool| self.product_view(pool));
        if self.level() >= Level::FIVE {
            return own;
        }
        let priced = self.prices_of(name).into_iter().filter_map(|(pool, price)| {
            self.priced_product(name, self.index.pools.get(pool)?, price)
        });
        own.into_iter().chain(priced).reduce(ProductView::join)
    }

    /// Returns the seats of a product that one token pool could pay for, at level 4.
    fn priced_product(&self, name: &ProductName, pool: &Pool, price: u32) -> Option<ProductView> {
        let lists = |id| self.index.prices.lists(id, name);
        let mut view = self.product(
            pool,
            &Vec::from_iter(pool.licenses.iter().copied().filter(|id| lists(*id))),
        )?;
        let serving =
            self.seats_where(pool, |id| lists(id) && self.service(id) == Service::Serving);
        let availability = serving
            .without_overdraft()
            .less(pool.charges.iter().filter(|it| lists(*it.0)).map(|it| it.1.seats).sum());
        let waiters = pool.queue.iter().filter_map(|it| self.state.tagged.priced.get(&it.lease));
        view.licenses.iter_mut().for_each(|it| it.terms.seats /= price);
        let (price, free) =
            (u64::from(price), view.free.unwrap_or(u64::MAX).min(availability.free()));
        Some(ProductView {
            product: name.clone(),
            display_name: name.bare().to_string(),
            total: availability.capacity.map(|it| it / price),
            used: pool.priced.get(name).seats,
            free: availability.capacity.and(Some(free / price)),
            overdraft: serving.overdraft / price,
            reserved: free / price - free.saturating_sub(view.reserved) / price,
            borrowed: 0,
            waiting: waiters.filter(|it| it.product == *name).count() as u32,
            units_total: None,
            units_left: None,
            ..view
        })
    }

    /// Summarizes the licenses `ids` as the view of a pool's product.
    fn product(&self, pool: &Pool, ids: &[LicenseId]) -> Option<ProductView> {
        let licenses: Vec<_> = ids.iter().filter_map(|id| self.entitlement(*id)).collect();
        let best = licenses.iter().min_by_key(|license| license.service)?;
        let is_current = |license: &Entitlement| self.is_current(license.terms.license);
        let summarized =
            || licenses.iter().filter(|license| is_current(license) == is_current(best));
        let left = |license: &Entitlement| {
            let unused = license.model.units?.saturating_sub(license.units_used);
            Some(if license.service == Service::Expired { 0 } else { unused })
        };
        let common_bits = summarized().fold(u32::MAX, |bits, it| bits & it.terms.feature.map);
        let requested = self.paying_pools(pool).map(|(payer, _)| self.scarce_bits(&payer.name));
        // A token pool's units are consumed under its own name.
        let own = || summarized().filter(|license| license.terms.is_in(&pool.name));
        let availability = self.seats_where(pool, |id| self.service(id) == Service::Serving);
        let mut claims = self.claims(pool, Turn::LAST);
        let free = self.free(pool, &claims.without_reservations(), Stage::Regular);
        self.token_pools(pool).for_each(|(payer, _)| claims.reserve_in(payer));
        let unreserved = self.free(pool, &claims, Stage::Regular);
        Some(ProductView {
            product: pool.name.clone(),
            display_name: own().next().map_or_else(
                || pool.name.bare().to_string(),
                |it| if best.terms.is_in(&pool.name) { best } else { it }.terms.display_name(),
            ),
            service: best.service,
            total: availability.capacity,
            used: self.in_use(pool),
            free: availability
                .capacity
                .map(|_| if self.hides_free_seats(&pool.name) { 0 } else { free }),
            overdraft: availability.overdraft,
            reserved: pool.quotas.unused() + (free - unreserved),
            borrowed: pool.borrowed,
            waiting: pool.queue.len() as u32,
            end: highest(summarized().map(|license| license.end)),
            version_max: highest(summarized().map(|license| license.terms.version_max)),
            feature: best.terms.feature.clone(),
            scarce_bits: requested.fold(0, |all, bits| all | bits) & !common_bits,
            units_total: own()
                .filter_map(|license| license.model.units)
                .reduce(u64::saturating_add),
            units_left: own().filter_map(left).reduce(u64::saturating_add),
            borrow_max_ms: summarized().filter_map(|license| license.model.borrow_max_ms).max(),
            trial: summarized().all(|license| license.model.trial),
            emergency: summarized().any(|license| license.emergency_end.is_some()),
            licenses,
        })
    }
}

/// Returns the highest of several bounds, where `None` is unbounded.
fn highest<T: Ord>(bounds: impl Iterator<Item = Option<T>>) -> Option<T> {
    bounds.reduce(|first, second| Some(first?.max(second?)))?
}

//! All placements of a request on a small site, and which of them are better than others.
//!
//! This knows no ranking. A license suits a request if a site with only that license, and no
//! leases, grants one seat of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use ledger::Ledger;
use ledger::name::Name;
use ledger::view::{Entitlement, Service};
use license::terms::Counting;

use super::history::{Request, USERS};

/// The seats or tokens on each license, by the license's index.
pub(super) type Parts = BTreeMap<usize, u32>;

/// A live lease.
#[derive(Debug, Clone)]
pub(super) struct Held {
    /// Its request, with the bits of its grant if it named none.
    pub(super) request: Request,
    /// The feature text that its program has read, if it named no bits.
    pub(super) text: String,
    pub(super) parts: Parts,
}

/// One license of the site.
#[derive(Debug, Clone)]
pub(super) struct License {
    pub(super) view: Entitlement,
    pub(super) is_installed: bool,
    pub(super) names: BTreeSet<Name>,
    pub(super) suits: Suited,
}

/// The licenses and leases before a decision.
#[derive(Debug, Clone, Default)]
pub(super) struct Site {
    pub(super) licenses: Vec<License>,
    pub(super) held: BTreeMap<u128, Held>,
    /// The cluster date, in milliseconds.
    pub(super) date: i64,
}

const POOLS: [&str; 3] = ["cad", "tokens", "credits"];

/// The visitor is in no rule and has no name.
const CALLERS: [&str; 5] = [USERS[0], USERS[1], USERS[2], USERS[3], "visitor"];

/// For each caller, a bit for each of the [`KINDS`] that a license suits.
pub(super) type Suited = [u128; CALLERS.len()];

/// Every kind of request for one seat, without its caller.
static KINDS: LazyLock<Vec<Request>> = LazyLock::new(|| {
    let plain = |product| Request::plain(product, "");
    let with_bits =
        [0, 1, 2, 3, 4, 5, 7].map(|bits| ["cad", "cam"].map(|it| Request { bits, ..plain(it) }));
    let with_version =
        with_bits.concat().into_iter().flat_map(|it| [it, Request { version: Some(2), ..it }]);
    let with_borrow = with_version.flat_map(|it| {
        [None, Some(15_000), Some(40_000)].map(|borrow_ms| Request { borrow_ms, ..it })
    });
    Vec::from_iter(BTreeSet::from_iter(with_borrow.chain(["tokens", "credits"].map(plain))))
});

pub(super) fn suited_by(alone: &Ledger) -> Suited {
    CALLERS.map(|user| {
        let is_granted = |kind: &Request| {
            let body = Request { user, machine: user, ..*kind }.body(1, alone.clock());
            alone.would_grant(&body.acquire, &body.options).is_ok()
        };
        KINDS.iter().enumerate().filter(|it| is_granted(it.1)).map(|(at, _)| 1 << at).sum()
    })
}

impl License {
    fn pool(&self) -> &str {
        self.view.terms.name.as_str()
    }

    pub(super) fn limit(&self) -> u32 {
        let serves = self.is_installed && self.view.service == Service::Serving;
        if serves { self.view.terms.seats + self.view.model.overdraft } else { 0 }
    }

    pub(super) fn price(&self, product: &str) -> u32 {
        match (self.pool(), product) {
            ("cad", _) => 1,
            ("tokens", "cad") => 2,
            _ => 3,
        }
    }

    pub(super) fn needs_new_name(&self, user: &str) -> bool {
        self.view.model.named_users.is_some() && self.names.iter().all(|it| it.as_str() != user)
    }

    pub(super) fn suits(&self, request: Request) -> bool {
        let kind = Request { user: "", machine: "", count: 1, waits: false, ..request };
        let caller = CALLERS.iter().position(|it| *it == request.user).unwrap();
        let has_room = |limit: license::model::NamedUsers| self.names.len() < limit.users as usize;
        self.suits[caller] & 1 << KINDS.binary_search(&kind).unwrap() != 0
            && (!self.needs_new_name(request.user)
                || self.view.model.named_users.is_some_and(has_room))
    }
}

impl Site {
    /// Returns the seats or tokens that some leases take of a license.
    fn taken_by<'a>(&self, at: usize, leases: impl Iterator<Item = &'a Held>) -> u32 {
        let amounts = leases.filter_map(|it| Some((it.request.machine, *it.parts.get(&at)?)));
        if self.licenses[at].view.terms.counting != Counting::PerStation {
            return amounts.map(|(_, amount)| amount).sum();
        }
        // Ascending order leaves each machine's largest lease in the map.
        BTreeMap::from_iter(BTreeSet::from_iter(amounts)).values().sum()
    }

    pub(super) fn taken(&self, at: usize) -> u32 {
        self.taken_by(at, self.held.values())
    }

    fn free(&self, at: usize) -> u32 {
        self.licenses[at].limit().saturating_sub(self.taken(at))
    }

    fn indexes(&self) -> std::ops::Range<usize> {
        0..self.licenses.len()
    }

    fn in_pool(&self, pool: &str) -> impl Iterator<Item = usize> {
        self.indexes().filter(move |at| self.licenses[*at].pool() == pool)
    }

    pub(super) fn has_excess(&self) -> bool {
        POOLS.iter().any(|pool| self.excess(pool, false) > 0)
    }

    /// Returns what a pool's leases take beyond their licenses. For a move, only borrows count.
    fn excess(&self, pool: &str, is_move: bool) -> u32 {
        let excess = self.in_pool(pool).map(|at| {
            let borrows = self.held.values().filter(|it| it.request.borrow_ms.is_some());
            let borrowed = borrows.filter_map(|it| it.parts.get(&at)).sum();
            let staying = self.taken(at).min(if is_move { borrowed } else { u32::MAX });
            staying.saturating_sub(self.licenses[at].limit())
        });
        excess.sum()
    }

    /// Returns the free seats of `cad` or `cam` on some licenses.
    pub(super) fn free_seats(&self, product: &str, counts: impl Fn(&License) -> bool) -> u32 {
        let of_pool = |pool| {
            let all: u32 = self.in_pool(pool).map(|at| self.free(at)).sum();
            let selected = self.in_pool(pool).filter(|at| counts(&self.licenses[*at]));
            let free: u32 = selected.map(|at| self.free(at)).sum();
            let price = self.in_pool(pool).next().map_or(1, |at| self.licenses[at].price(product));
            free.min(all.saturating_sub(self.excess(pool, false))) / price
        };
        // The excess of the product's own pool counts against tokens too.
        let own_free: u32 = self.in_pool(product).map(|at| self.free(at)).sum();
        let uncovered = self.excess(product, false).saturating_sub(own_free);
        POOLS.into_iter().map(of_pool).sum::<u32>().saturating_sub(uncovered)
    }

    /// Returns the site after a grant.
    pub(super) fn with(&self, request: Request, parts: &Parts) -> Self {
        let mut after = self.clone();
        let held = Held { request, text: String::new(), parts: parts.clone() };
        after.held.insert(u128::MAX, held);
        for at in parts.keys().filter(|at| self.licenses[**at].needs_new_name(request.user)) {
            after.licenses[*at].names.insert(Name::parse(request.user).unwrap());
        }
        after
    }

    fn cost(&self, request: Request, at: usize, amount: u32) -> u32 {
        let new = Held { request, text: String::new(), parts: [(at, amount)].into() };
        self.taken_by(at, self.held.values().chain([&new])) - self.taken(at)
    }

    /// Returns whether a placement has the request's count, one set of features, suitable licenses,
    /// and stays within every license and pool.
    pub(super) fn fits(&self, request: Request, parts: &Parts, is_move: bool) -> bool {
        let features = BTreeSet::from_iter(parts.keys().map(|at| {
            let feature = &self.licenses[*at].view.terms.feature;
            (feature.map, &feature.text)
        }));
        let fits_license = |(at, amount): (&usize, &u32)| {
            let license = &self.licenses[*at];
            license.suits(request)
                && self.taken(*at) + self.cost(request, *at, *amount) <= license.limit()
        };
        if features.len() != 1 || !parts.iter().all(fits_license) {
            return false;
        }
        let (mut seats, mut new_seats) = (0, 0);
        for pool in POOLS {
            let own = || self.in_pool(pool).filter_map(|at| Some((at, *parts.get(&at)?)));
            let Some(price) = own().next().map(|it| self.licenses[it.0].price(request.product))
            else {
                continue;
            };
            let amount: u32 = own().map(|it| it.1).sum();
            let cost: u32 = own().map(|(at, amount)| self.cost(request, at, amount)).sum();
            let free: u32 = self.in_pool(pool).map(|at| self.free(at)).sum();
            if !amount.is_multiple_of(price)
                || cost > free.saturating_sub(self.excess(pool, is_move))
            {
                return false;
            }
            (seats, new_seats) = (seats + amount / price, new_seats + cost / price);
        }
        let free = self.free_seats("cad", |_| true);
        seats == request.count && (is_move || request.product != "cad" || new_seats <= free)
    }

    /// Returns every placement that fits.
    pub(super) fn placements(&self, request: Request, is_move: bool) -> Vec<Parts> {
        let mut all = vec![Parts::new()];
        for at in self.indexes().filter(|at| self.licenses[*at].suits(request)) {
            let license = &self.licenses[at];
            let most = license.limit().min(request.count * license.price(request.product));
            let with =
                |parts: &Parts, amount| parts.clone().into_iter().chain([(at, amount)]).collect();
            let more = all.iter().flat_map(|parts| (1..=most).map(move |it| with(parts, it)));
            all.extend(Vec::from_iter(more));
        }
        all.retain(|parts| self.fits(request, parts, is_move));
        all
    }

    /// Returns how long a borrow on one license would last.
    pub(super) fn lasts_ms(&self, request: Request, at: usize) -> u64 {
        let left = self.licenses[at].view.end.map_or(u64::MAX, |end| (end.0 - self.date) as u64);
        left.min(request.borrow_ms.unwrap_or(0))
    }

    /// Returns whether a placement gives a second name, although a bought license with the caller's
    /// name covers the request.
    pub(super) fn gives_second_name(&self, request: Request, parts: &Parts) -> bool {
        let covers = |at: usize| {
            let license = &self.licenses[at];
            license.view.model.named_users.is_some()
                && !license.needs_new_name(request.user)
                && !license.view.model.trial
                && license.suits(request)
                && request.count * license.price(request.product) <= license.limit()
                && self.lasts_ms(request, at) == request.borrow_ms.unwrap_or(0)
        };
        parts.keys().any(|at| self.licenses[*at].needs_new_name(request.user))
            && self.indexes().any(covers)
    }

    /// Returns whether `other` gives the caller all that `chosen` does, and costs the site no more.
    pub(super) fn is_as_good(&self, request: Request, other: &Parts, chosen: &Parts) -> bool {
        // Amounts are in sixths of a seat, which every price divides.
        let costs = |parts: &Parts| {
            let mut sums = [0; 3];
            for (at, amount) in parts {
                let (license, cost) = (&self.licenses[*at], self.cost(request, *at, *amount));
                let regular = license.view.terms.seats.saturating_sub(self.taken(*at));
                let costs = [
                    cost,
                    cost.saturating_sub(regular),
                    *amount * u32::from(license.view.model.trial),
                ];
                (0..3).for_each(|it| sums[it] += costs[it] * 6 / license.price(request.product));
            }
            sums
        };
        let is_first_use = |at: &&usize| {
            let license = &self.licenses[**at];
            license.needs_new_name(request.user)
                || license.view.model.usage_period_ms.is_some()
                    && license.view.usage_period_end.is_none()
        };
        let lasts_ms = |parts: &Parts| parts.keys().map(|at| self.lasts_ms(request, *at)).min();
        let feature =
            |parts: &Parts| &self.licenses[*parts.keys().next().unwrap()].view.terms.feature;
        let (its, own) = (feature(other), feature(chosen));
        costs(other).into_iter().zip(costs(chosen)).all(|(other, chosen)| other <= chosen)
            && other.keys().filter(is_first_use).all(|at| chosen.contains_key(at))
            && lasts_ms(other) >= lasts_ms(chosen)
            && (request.bits != 0 || own.map & !its.map == 0 && own.text == its.text)
    }

    /// Returns whether this site can serve every series of requests for single seats that `other`
    /// can serve without a new name. By Hall's theorem, each set of the other's licenses then has no
    /// more free seats than the licenses here that can replace one of them.
    pub(super) fn serves_all_of(&self, other: &Self) -> bool {
        let served = |license: &License| -> Suited {
            std::array::from_fn(|at| {
                license.suits[at] * u128::from(!license.needs_new_name(CALLERS[at]))
            })
        };
        let is_subset =
            |one: Suited, all: Suited| one.iter().zip(all).all(|(it, all)| it & !all == 0);
        let [own, its] = [self, other].map(|it| Vec::from_iter(it.licenses.iter().map(served)));
        let sixths = |site: &Self, at: usize| site.free(at) * 6 / site.licenses[at].price("cad");
        (0..1 << its.len()).all(|set: u32| {
            let members =
                || other.indexes().filter(|at| set & 1 << at != 0 && its[*at] != Suited::default());
            let replaces = |at: &usize| members().any(|member| is_subset(its[member], own[*at]));
            members().map(|at| sixths(other, at)).sum::<u32>()
                <= self.indexes().filter(replaces).map(|at| sixths(self, at)).sum()
        })
    }
}

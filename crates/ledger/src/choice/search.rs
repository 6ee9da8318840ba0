//! Takes a need's seats from its licenses, in the order of their ranks.
//!
//! The search goes through shared seats, then regular seats, then overdrafts. A lease has one set
//! of features, and a proof has one vendor root, so the licenses are grouped by those. The first
//! group that reaches the count wins.

use license::product::LicenseId;
use license::terms::Feature;

use super::need::Need;
use super::rank::{FirstUse, Ranked};
use super::suits::keep_most_useful;
use crate::auth::firm::Root;
use crate::command::{Refusal, RuleRefusal};
use crate::ledger::Ledger;
use crate::seats::checkout::Demand;
use crate::seats::claims::Claims;
use crate::seats::payment::Payer;
use crate::seats::placement::{Placement, Stage};
use crate::seats::pool::{Pool, Turn};
use crate::seats::requests::Lease;
use crate::view::Service;

/// How often a search is repeated with the concessions of its last result.
const REPEATS_MAX: usize = 4;

/// The licenses that may pay for one need, in order.
pub(super) struct Search<'a> {
    ledger: &'a Ledger,
    need: Need<'a>,
    /// The product's own pool, and then its token pools.
    payers: Vec<Payer<'a>>,
    /// Why the policy closes each of those pools to the caller, if it does.
    denials: Vec<Option<Refusal>>,
    ranked: Vec<Ranked<'a>>,
}

/// What a search has taken from the licenses of one group: each one's position in
/// [`Search::ranked`], and its seats or tokens.
type Parts = Vec<(usize, u32)>;

/// The features of a group's licenses, and their root if the lease is locked.
type GroupKey<'a> = (Option<&'a Feature>, Option<Root>);

/// Returns whether the seats taken so far are within some limits.
type Allows<'a> = &'a dyn Fn(&Parts) -> bool;

/// The same for a search that may still change its order.
type Filter<'f, 'a> = &'f dyn Fn(&Search<'a>, &Parts) -> bool;

impl<'a> Search<'a> {
    pub(super) fn new(ledger: &'a Ledger, pool: &'a Pool, need: Need<'a>) -> Self {
        let demand = need.demand;
        let payers =
            Vec::from_iter([(pool, demand)].into_iter().chain(ledger.payers(demand).skip(1)));
        let denial = |&(payer, part): &Payer<'_>| {
            part.payment.filter(|_| need.lease.is_none())?;
            let pays_all = ledger.minimum_from_pool(payer, demand) == part.count();
            ledger.check_allowed(payer, if pays_all { part } else { part.of_seats(0) }).err()
        };
        let denials = payers.iter().map(denial).collect();
        let ranked = ledger.ranked(&need.preferences, payers.iter().map(|it| it.0));
        Self { ledger, need, payers, denials, ranked }
    }

    /// Keeps the licenses that have a lease's features, run all that its own do, and cost nothing
    /// besides a seat.
    pub(super) fn among_equals(mut self, lease: &Lease) -> Self {
        let ledger = self.ledger;
        let features = |id| ledger.index.features.get(&id);
        self.ranked.retain(|it| {
            it.rank.first_use == FirstUse::default()
                && features(it.id) == features(lease.charged)
                && ledger.runs_all_of(it.id, lease)
        });
        self
    }

    /// Places a request beside `claims`, and within the policy's limits.
    pub(super) fn within_limits(
        mut self,
        claims: &Claims,
        turn: Turn,
        has_seats: bool,
    ) -> Result<Placement, Refusal> {
        let Some(best) = self.place(claims, None) else {
            let is_reserved = |_: &_| self.place(&claims.without_reservations(), None).is_some();
            return Err(claims
                .reservation()
                .cloned()
                .filter(is_reserved)
                .unwrap_or_else(|| self.refusal()));
        };
        let (ledger, (pool, demand)) = (self.ledger, self.payers[0]);
        if ledger.policy().is_empty() {
            return self.finish(&best);
        }
        let reserved =
            if has_seats { Vec::new() } else { ledger.reserved_by_license(pool, demand, claims) };
        let check_seats = |search: &Self, parts: &Parts| {
            search.check_token_pools(parts, claims, turn)?;
            let Some(placement) = search.placement(parts) else { return Ok(()) };
            let taken = demand.of_seats(search.seats(parts));
            reserved.iter().try_for_each(|it| ledger.check_reserved(it, taken, &placement))
        };
        let check_borrow = |search: &Self, parts: &Parts| {
            ledger.check_unborrowed(
                demand,
                search
                    .whole_seats(parts)
                    .into_iter()
                    .map(|(at, amount)| (search.ranked[at].id, amount)),
            )
        };
        let check = |search: &Self, parts: &Parts| {
            check_seats(search, parts)?;
            let placement = search.finish(parts)?;
            ledger.check_product_limits(pool, demand, &placement, claims, (turn, has_seats))?;
            check_borrow(search, parts).map(|()| placement)
        };
        check(&self, &best).or_else(|refusal| {
            let allows = |search: &Self, parts: &Parts| {
                check_seats(search, parts).is_ok() && check_borrow(search, parts).is_ok()
            };
            let other = self.place(claims, Some(&allows)).ok_or(refusal)?;
            check(&self, &other)
        })
    }

    /// Places a lease that moves.
    pub(super) fn for_move(mut self) -> Result<Placement, Refusal> {
        match self.place(&Claims::default(), None) {
            Some(parts) => self.finish(&parts),
            None => Err(self.refusal()),
        }
    }

    /// Returns the licenses of the group that would win if all seats were free.
    pub(super) fn when_free(&self) -> Result<Vec<LicenseId>, Refusal> {
        let offer = |it: &Ranked<'_>, stage| {
            let seats = self.ledger.seats_of(it.id);
            let amount = match stage {
                Stage::Shared => 0,
                Stage::Regular => seats.without_overdraft().limit(),
                Stage::Overdraft => seats.overdraft,
            };
            if amount > 0 && self.would_suit(it) { amount } else { 0 }
        };
        let demand = self.need.demand;
        let parts = self.walk(offer, None).map_err(|most| {
            let (product, count) = (demand.wanted.product.bare(), demand.count());
            RuleRefusal::CountTooHigh { product, count, most: most.into() }
        })?;
        let key = self.group_of(self.ranked[parts[0].0].id);
        Ok(self.suitable().filter(|id| self.group_of(*id) == key).collect())
    }

    /// Returns the licenses that would suit if they served and had no leases.
    pub(super) fn suitable(&self) -> impl Iterator<Item = LicenseId> {
        self.ranked.iter().filter(|it| self.would_suit(it)).map(|it| it.id)
    }

    fn would_suit(&self, it: &Ranked<'_>) -> bool {
        self.denials[it.payer].is_none()
            && self.need.would_suit(self.ledger, self.payers[it.payer], it.id)
    }

    fn suits(&self, it: &Ranked<'_>) -> Result<(), Refusal> {
        self.denials[it.payer].clone().map_or(Ok(()), Err)?;
        self.need.suits(self.ledger, self.payers[it.payer], it.id)
    }

    /// Returns the most useful reason why the need found no seats.
    fn refusal(&self) -> Refusal {
        let (ledger, pool) = (self.ledger, self.payers[0].0);
        let (mut refusal, mut has_suitable) = (None, false);
        for it in &self.ranked {
            match self.suits(it) {
                Ok(()) => has_suitable = true,
                Err(why) => keep_most_useful(&mut refusal, why),
            }
        }
        let product = pool.name.bare();
        if has_suitable {
            let serving = ledger.seats_where(pool, |id| ledger.service(id) == Service::Serving);
            let (product, capacity) = (product.clone(), serving.capacity.unwrap_or(u64::MAX));
            keep_most_useful(&mut refusal, Refusal::NoSeatFree { product, capacity });
        }
        refusal.unwrap_or(Refusal::UnknownProduct { product })
    }

    /// Takes free seats that no claim holds back, within the limit of each pool and `allows`.
    ///
    /// A result on several licenses may take a name, start a usage period or shorten the borrow for
    /// only some of its seats. That costs as much as for all, so the licenses are then ranked again.
    fn place(&mut self, claims: &Claims, allows: Option<Filter<'_, 'a>>) -> Option<Parts> {
        let mut parts = self.take_free(claims, allows)?;
        for _ in 0..REPEATS_MAX {
            let ranks = || parts.iter().map(|(at, _)| &self.ranked[*at]);
            let first_use = ranks().rfind(|it| it.rank.first_use.has_fixed_cost()).map(|it| it.id);
            let uncovered_ms = ranks().map(|it| it.rank.uncovered_ms).max().unwrap_or(0);
            if parts.len() == 1 || (first_use.is_none() && uncovered_ms == 0) {
                break;
            }
            let preferences = &mut self.need.preferences;
            preferences.first_uses.extend(first_use);
            preferences.borrow_ms = preferences.borrow_ms.map(|period| period - uncovered_ms);
            let ranked = self.ledger.ranked(preferences, self.payers.iter().map(|it| it.0));
            let before = std::mem::replace(&mut self.ranked, ranked);
            let Some(better) = self.take_free(claims, allows) else {
                self.ranked = before;
                break;
            };
            parts = better;
        }
        Some(parts)
    }

    fn take_free(&self, claims: &Claims, allows: Option<Filter<'_, 'a>>) -> Option<Parts> {
        let ledger = self.ledger;
        // If a license lacks only the term's signature, wait for it instead of overdrawing.
        let is_unsigned =
            |it: &Ranked<'_>| ledger.service(it.id) == Service::TermUnsigned && self.would_suit(it);
        let may_overdraw = std::cell::LazyCell::new(|| !self.ranked.iter().any(is_unsigned));
        let offer = |it: &Ranked<'_>, stage| {
            let (pool, part) = self.payers[it.payer];
            let own = || ledger.availability_on(pool, it.id);
            let free = |stage| own().up_to(stage).less(claims.on(it.id)).free();
            let amount = match stage {
                Stage::Shared if it.rules.counts_stations() && !own().is_over() => {
                    (part.count() - ledger.cost_on(pool, it.id, part)).into()
                }
                Stage::Regular => free(stage),
                Stage::Overdraft if it.rules.model.overdraft > 0 && *may_overdraw => {
                    free(stage) - free(Stage::Regular)
                }
                _ => 0,
            };
            if amount > 0 && self.suits(it).is_ok() { amount } else { 0 }
        };
        let limits = self.pool_limits(claims);
        let is_allowed = |parts: &Parts| {
            allows.is_none_or(|allows| allows(self, parts))
                && limits.iter().all(|(payer, limit)| self.cost(parts, *payer) <= *limit)
        };
        let has_limits = allows.is_some() || !limits.is_empty();
        self.walk(offer, has_limits.then_some(&is_allowed)).ok()
    }

    /// Returns the limits that the licenses' own free seats do not imply: each for one pool in its
    /// unit, or for all of them in seats.
    fn pool_limits(&self, claims: &Claims) -> Vec<(Option<usize>, u64)> {
        let (ledger, is_move, mut limits) = (self.ledger, self.need.lease.is_some(), Vec::new());
        for (payer, (pool, _)) in self.payers.iter().enumerate() {
            if claims.of(pool) > 0 || ledger.excess(pool, is_move) > 0 {
                let left = ledger.left_in(pool, claims, Stage::Overdraft, is_move);
                limits.push((Some(payer), left.clamp(0, u64::MAX.into()) as u64));
                if payer == 0 && self.payers.len() > 1 && !is_move {
                    limits.push((None, ledger.free_seats(pool, claims, Stage::Overdraft)));
                }
            }
        }
        limits
    }

    /// Fills the groups from what each license offers at each stage, until one has the count.
    /// Otherwise returns the most seats that a group has reached.
    fn walk(
        &self,
        offer: impl Fn(&Ranked<'_>, Stage) -> u64,
        allows: Option<Allows<'_>>,
    ) -> Result<Parts, u32> {
        let (count, mut groups) = (self.need.demand.count(), Vec::<(GroupKey<'_>, Parts)>::new());
        for stage in Stage::ALL {
            for (at, it) in self.ranked.iter().enumerate() {
                let offered = offer(it, stage);
                if offered == 0 {
                    continue;
                }
                let key = self.group_of(it.id);
                let group = groups.iter().position(|known| known.0 == key).unwrap_or_else(|| {
                    groups.push((key, Parts::new()));
                    groups.len() - 1
                });
                let parts = &mut groups[group].1;
                self.add(parts, at, offered, allows);
                if self.seats(parts) == count {
                    return Ok(self.whole_seats(parts));
                }
            }
        }
        Err(groups.iter().map(|(_, parts)| self.seats(parts)).max().unwrap_or(0))
    }

    fn group_of(&self, id: LicenseId) -> GroupKey<'a> {
        let (ledger, checkout) = (self.ledger, self.need.demand.checkout());
        let may_spread = checkout.count > 1 || self.payers.len() > 1;
        let root =
            checkout.release_lock.filter(|_| may_spread).and_then(|_| ledger.license_root(id));
        (ledger.index.features.get(&id).map(|it| &**it), root)
    }

    /// Adds as much of a license's offer as the group still needs, and `allows` permits.
    fn add(&self, parts: &mut Parts, at: usize, offered: u64, allows: Option<Allows<'_>>) {
        let payer = self.ranked[at].payer;
        let (part, taken) = (self.payers[payer].1, self.amount(parts, payer));
        let missing = part.of_seats(self.need.demand.count() - self.seats(parts)).count();
        let missing = (missing - taken % part.price()).min(u32::MAX - taken);
        let position = parts.iter().position(|it| it.0 == at).unwrap_or_else(|| {
            parts.push((at, 0));
            parts.len() - 1
        });
        // A binary search, which begins with the whole amount.
        let had = parts[position].1;
        let (mut least, mut most) = (0, offered.min(missing.into()) as u32);
        let mut tried = most;
        while least < most {
            parts[position].1 = had + tried;
            match allows.is_none_or(|allows| allows(parts)) {
                true => least = tried,
                false => most = tried - 1,
            }
            tried = least + (most - least).div_ceil(2);
        }
        parts[position].1 = had + least;
        parts.retain(|(_, amount)| *amount > 0);
    }

    fn of_payer<'b>(
        &'b self,
        parts: &'b Parts,
        payer: usize,
    ) -> impl Iterator<Item = (LicenseId, u32)> + use<'a, 'b> {
        let own = parts.iter().filter(move |(at, _)| self.ranked[*at].payer == payer);
        own.map(|(at, amount)| (self.ranked[*at].id, *amount))
    }

    /// Returns the seats or tokens that are taken from one pool.
    fn amount(&self, parts: &Parts, payer: usize) -> u32 {
        self.of_payer(parts, payer).map(|(_, amount)| amount).sum()
    }

    fn seats(&self, parts: &Parts) -> u32 {
        let payers = self.payers.iter().enumerate();
        payers.map(|(payer, (_, part))| self.amount(parts, payer) / part.price()).sum()
    }

    /// Returns what the parts add to the use of one pool or, in whole seats, to that of all.
    fn cost(&self, parts: &Parts, payer: Option<usize>) -> u64 {
        let Some(payer) = payer else {
            let seats = |(payer, (_, part)): (usize, &Payer<'_>)| {
                self.cost(parts, Some(payer)) / u64::from(part.price())
            };
            return self.payers.iter().enumerate().map(seats).sum();
        };
        let (pool, part) = self.payers[payer];
        let cost = |(id, count)| self.ledger.cost_on(pool, id, Demand { count, ..part });
        self.of_payer(parts, payer).map(cost).map(u64::from).sum()
    }

    /// Drops the tokens that fall short of a price, from the last licenses of each pool.
    fn whole_seats(&self, parts: &Parts) -> Parts {
        let mut whole = parts.clone();
        for (payer, (_, part)) in self.payers.iter().enumerate().skip(1) {
            let mut rest = self.amount(parts, payer) % part.price();
            for (_, amount) in whole.iter_mut().rev().filter(|it| self.ranked[it.0].payer == payer)
            {
                let dropped = rest.min(*amount);
                (*amount, rest) = (*amount - dropped, rest - dropped);
            }
        }
        whole.retain(|(_, amount)| *amount > 0);
        whole
    }

    /// Returns the seats that one pool pays for and their placement, unless there are none.
    fn placement_in(&self, whole: &Parts, payer: usize) -> Option<(u32, Placement)> {
        let (pool, part) = self.payers[payer];
        let mut licenses = self.of_payer(whole, payer);
        let mut placement = Placement::on(licenses.next()?.0, 0);
        placement.spill = licenses.collect();
        for (id, count) in self.of_payer(whole, payer) {
            let cost = self.ledger.cost_on(pool, id, Demand { count, ..part });
            let own = self.ledger.availability_on(pool, id);
            assert!(u64::from(cost) <= own.free(), "S1: a placement exceeds a license's limit");
            placement.overdraft |= u64::from(cost) > own.without_overdraft().free();
            placement.cost += cost;
        }
        Some((self.amount(whole, payer) / part.price(), placement))
    }

    fn placement(&self, parts: &Parts) -> Option<Placement> {
        let whole = self.whole_seats(parts);
        let payers = self.payers.iter().enumerate();
        Placement::sum(payers.filter_map(|(at, it)| Some((it.1, self.placement_in(&whole, at)?))))
    }

    fn finish(&self, parts: &Parts) -> Result<Placement, Refusal> {
        self.placement(parts).ok_or_else(|| self.refusal())
    }

    /// Checks each token pool's part against the rules that name the pool.
    fn check_token_pools(&self, parts: &Parts, claims: &Claims, turn: Turn) -> Result<(), Refusal> {
        let (ledger, whole) = (self.ledger, self.whole_seats(parts));
        for (payer, &(pool, part)) in self.payers.iter().enumerate().skip(1) {
            let Some((seats, placement)) = self.placement_in(&whole, payer) else { continue };
            let free = ledger.availability(pool).less(claims.of(pool)).free();
            ledger.check_limits(pool, part.of_seats(seats), &placement, (free, turn))?;
        }
        Ok(())
    }
}

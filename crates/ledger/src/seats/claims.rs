//! Claims: free seats that are held back for large waiters, so that small requests cannot starve
//! them. From level 5, tokens are also held back for the waiters and reservations of other
//! products.
//!
//! Claims are computed from the queue and never stored. A claim restricts only the requests behind
//! its waiter.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use license::product::{LicenseId, ProductName};

use crate::command::{LeaseId, Refusal};
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::{CLAIMANTS_MAX, CLAIMED_PRODUCTS_MAX};
use crate::seats::charge::Sharing;
use crate::seats::checkout::Demand;
use crate::seats::pool::{Pool, Rank, Turn};
use crate::seats::requests::RequestState;
use crate::time::ClusterTime;

/// Seats or tokens that are held back, in the unit of each license.
#[derive(Clone, Default)]
struct HeldBack {
    by_license: BTreeMap<LicenseId, u64>,
    by_pool: BTreeMap<ProductName, u64>,
}

/// An amount on one license of a pool.
type Claim<'a> = (&'a Pool, LicenseId, u64);

impl HeldBack {
    fn add(&mut self, claims: Vec<Claim<'_>>) {
        for (pool, license, amount) in claims {
            *self.by_license.entry(license).or_default() += amount;
            *self.by_pool.entry(pool.name.clone()).or_default() += amount;
        }
    }
}

/// The free seats or tokens that one request may not take.
#[derive(Clone, Default)]
pub(crate) struct Claims {
    /// The amounts held back for waiters that are ahead of the request.
    queued: HeldBack,
    /// The tokens held back for the unused reservations of other products.
    reserved: HeldBack,
    /// The refusal that cites one of those reservations.
    reservation: Option<Refusal>,
}

impl Claims {
    /// Returns the amount that is held back on one license.
    pub(crate) fn on(&self, license: LicenseId) -> u64 {
        [&self.queued, &self.reserved].iter().filter_map(|it| it.by_license.get(&license)).sum()
    }

    /// Returns the amount that is held back in a whole pool.
    pub(crate) fn of(&self, pool: &Pool) -> u64 {
        [&self.queued, &self.reserved].iter().filter_map(|it| it.by_pool.get(&pool.name)).sum()
    }

    pub(crate) fn has_waiters_in(&self, pool: &Pool) -> bool {
        self.queued.by_pool.contains_key(&pool.name)
    }

    pub(crate) fn reservation(&self) -> Option<&Refusal> {
        self.reservation.as_ref()
    }

    pub(crate) fn without_reservations(&self) -> Self {
        Self { queued: self.queued.clone(), ..Self::default() }
    }

    /// Adds the unused reservations that name a token pool.
    pub(crate) fn reserve_in(&mut self, payer: &Pool) {
        *self.reserved.by_pool.entry(payer.name.clone()).or_default() += payer.quotas.unused();
    }
}

/// The seats of one product that a waiter or the reservations need.
pub(crate) struct Need<'a> {
    pub(crate) sharing: Sharing,
    /// Each pool that may pay, its price, and the tokens in it that are reserved for others.
    payers: Vec<(&'a Pool, u64, u64)>,
    licenses: Vec<LicenseId>,
    seats: u64,
    /// The free seats that are reserved for others.
    reserved: u64,
}

impl Ledger {
    /// Returns the seats held back for the waiters ahead of `turn` and for other products'
    /// reservations.
    pub(crate) fn claims(&self, pool: &Pool, turn: Turn) -> Claims {
        let mut claims = self.reserved_for_others(pool);
        let payers = || self.paying_pools(pool).map(|(payer, _)| payer);
        let claimants = payers().flat_map(|payer| self.claimants(&payer.large, turn));
        let mut seen = BTreeSet::new();
        for (_, id) in BTreeSet::from_iter(claimants).into_iter().filter(|it| seen.insert(it.1)) {
            if payers().all(|payer| self.availability(payer).less(claims.of(payer)).free() == 0) {
                break;
            }
            let Some((mut need, waiter)) =
                self.claimable_need(id, false).zip(self.state.demand(id))
            else {
                continue;
            };
            let mut with_reserved = Cow::Borrowed(&claims);
            if waiter.wanted.product != pool.name {
                // The reservations of a product in a price list are already held back. Those of a
                // token pool and of this product are not.
                if self.index.pools.get(&waiter.wanted.product).is_some_and(|it| it.is_listed) {
                    need.reserved = 0;
                }
                if pool.is_listed && pool.quotas.unused() > 0 {
                    with_reserved
                        .to_mut()
                        .reserved
                        .add(self.claim(&self.unused_reservations(pool), &claims));
                }
            }
            let claimed = self.claim(&need, &with_reserved);
            // A waiter for one seat claims tokens only while fewer than its price are free. If
            // enough are free, something else blocks it.
            let has_price = |(payer, price, _): &(&Pool, u64, u64)| {
                let here = claimed.iter().filter(|it| it.0.name == payer.name);
                here.map(|it| it.2).sum::<u64>() >= *price
            };
            if waiter.checkout().is_large() || !need.payers.iter().any(has_price) {
                claims.queued.add(claimed);
            }
        }
        claims
    }

    /// Returns the tokens that other products need for their unused reservations.
    fn reserved_for_others(&self, pool: &Pool) -> Claims {
        let (mut claims, policy) = (Claims::default(), &self.index.policy);
        if policy.is_empty() || !(pool.is_listed || self.index.prices.is_pool(pool)) {
            return claims;
        }
        for other in self.with_reservations(pool).filter(|it| it.name != pool.name) {
            let claimed = self.claim(&self.unused_reservations(other), &claims);
            let is_ours =
                |it: &Claim<'_>| self.paying_pools(pool).any(|own| own.0.name == it.0.name);
            if claims.reservation.is_none() && claimed.iter().any(is_ours) {
                let unused =
                    other.quotas.unused_reservation(policy.reservations(&other.name).iter());
                claims.reservation = unused.map(|it| policy.reserved(it.rule, &other.name.bare()));
            }
            claims.reserved.add(claimed);
        }
        claims
    }

    /// Returns what a product's reservations need for their unused seats.
    fn unused_reservations<'a>(&'a self, pool: &'a Pool) -> Need<'a> {
        Need {
            sharing: Sharing::Alone,
            payers: self
                .paying_pools(pool)
                .map(|(payer, price)| (payer, price.into(), 0))
                .collect(),
            licenses: self.reservable(pool),
            seats: pool.quotas.unused(),
            reserved: 0,
        }
    }

    /// Claims as much of `need` as `claims` leaves free, including tokens that fall
    /// short of a price.
    fn claim<'a>(&self, need: &Need<'a>, claims: &Claims) -> Vec<Claim<'a>> {
        let available = |payer, reserved_tokens| {
            self.availability(payer).less(claims.of(payer)).free().saturating_sub(reserved_tokens)
        };
        let free = need.payers.iter().map(|&(payer, price, reserved_tokens)| {
            available(payer, reserved_tokens).div_ceil(price)
        });
        let free = free.fold(0, u64::saturating_add);
        let (mut seats, mut claimed) = (need.seats.min(free.saturating_sub(need.reserved)), vec![]);
        for &(payer, price, reserved_tokens) in &need.payers {
            let wanted = seats.saturating_mul(price).min(available(payer, reserved_tokens));
            let mut left = wanted;
            let is_here = |id: &&LicenseId| need.payers.len() == 1 || payer.licenses.contains(id);
            for &license in need.licenses.iter().filter(is_here) {
                let amount =
                    left.min(self.availability_on(payer, license).less(claims.on(license)).free());
                claimed.extend((amount > 0).then_some((payer, license, amount)));
                left -= amount;
            }
            seats -= (wanted - left).div_ceil(price);
        }
        claimed
    }

    /// Returns the waiters ahead of `turn` that may claim seats. Checking a waiter reads all its
    /// products, so the numbers of waiters and of products are both limited.
    pub(crate) fn claimants(
        &self,
        waiters: &BTreeMap<Turn, LeaseId>,
        turn: Turn,
    ) -> impl Iterator<Item = (Turn, LeaseId)> {
        let mut products = 0;
        let ahead = waiters.range(..turn).map(|(turn, id)| (*turn, *id));
        ahead.take(CLAIMANTS_MAX).take_while(move |(_, id)| {
            products += self.state.demand(*id).map_or(0, |waiter| waiter.checkout().group.len());
            products <= CLAIMED_PRODUCTS_MAX
        })
    }

    /// Returns what a waiter may claim, or `None` unless releases alone can satisfy it in all its
    /// products. `is_lasting` is passed to [`Self::need`] for this product only.
    pub(crate) fn claimable_need(&self, id: LeaseId, is_lasting: bool) -> Option<Need<'_>> {
        let request = self.state.requests.get(&id)?;
        let RequestState::Waiting(waiting) = &request.state else { return None };
        let is_frozen = |product| self.is_frozen_for(product, waiting.turn());
        let is_survivor = self.level() >= Level::SEVEN && waiting.rank != Rank::Newcomer;
        for other in waiting.wanted.checkout().group.iter().filter(|other| **other != id) {
            let other = self.state.demand(*other)?;
            // The freeze of another product must not block this one, except to keep a survivor's
            // seats.
            if !is_survivor
                && is_frozen(&other.wanted.product)
                && !is_frozen(&waiting.wanted.product)
            {
                return None;
            }
            self.need(other, waiting.wait_until, false)?;
        }
        self.need(waiting.wanted.by(&request.subject), waiting.wait_until, is_lasting)
    }

    /// Returns what a waiter needs of one product.
    ///
    /// Returns `None` if a maximum blocks the waiter, or if borrowed, lingering and reserved seats
    /// leave too few for it until its wait ends. With `is_lasting`, only the leases that outlast
    /// the wait count toward its maximums.
    pub(crate) fn need<'a>(
        &'a self,
        demand: Demand<'a>,
        wait_until: ClusterTime,
        is_lasting: bool,
    ) -> Option<Need<'a>> {
        let pool = self.index.pools.get(&demand.wanted.product)?;
        let licenses = self.could_hold(pool, demand).ok()?;
        let sharing = self.sharing(*licenses.first()?, demand);
        let is_capped = |pool: &Pool, part: Demand<'_>, sharing: &Sharing| {
            let lasting = is_lasting.then(|| self.lasting_quotas(pool, wait_until));
            let quotas = lasting.as_ref().unwrap_or(&pool.quotas);
            quotas.exceeded(part.evaluation(), sharing, part.count()).is_some()
        };
        if is_capped(pool, demand, &sharing) {
            return None;
        }
        let others = demand.checkout().group.iter().filter_map(|id| self.state.demand(*id));
        let others = others.filter(|it| !std::ptr::eq(it.wanted, demand.wanted));
        let (mut payers, mut seats, mut reachable) = (Vec::new(), demand.count(), 0_u64);
        for (payer, part) in self.payers(demand) {
            let is_here =
                |id: &&LicenseId| demand.wanted.payments.is_none() || payer.licenses.contains(id);
            let Some(&first) = licenses.iter().find(is_here) else { continue };
            let (cost, sharing) = (self.cost_on(payer, first, part), self.sharing(first, part));
            seats = seats.saturating_sub((part.count() - cost) / part.price());
            let reserved_tokens = match part.evaluation_in_pool() {
                None => 0,
                Some(it) if it.denial.is_some() || is_capped(payer, part, &sharing) => continue,
                Some(it) => payer.quotas.reserved_against(it, &sharing, part.count(), cost.into()),
            };
            // Products that share a token pool need their tokens at the same time.
            let needs_tokens_together = (part.payment.is_some() || demand.wanted.priced.is_some())
                && !matches!(sharing, Sharing::Shared(_));
            let together = others
                .clone()
                .take_while(|_| needs_tokens_together)
                .map(|it| self.minimum_from_pool(payer, it));
            let fixed_deadlines =
                payer.fixed_deadlines.range((wait_until, LeaseId(0))..).map(|(_, seats)| *seats);
            let unavailable =
                reserved_tokens + together.chain(fixed_deadlines).map(u64::from).sum::<u64>();
            let all = self.sum_of(payer.licenses.iter().copied().filter(|id| self.is_current(*id)));
            let left = all.limit().checked_sub(unavailable).or(demand
                .wanted
                .payments
                .as_ref()
                .map(|_| 0))?;
            reachable = reachable.saturating_add(left / u64::from(part.price()));
            payers.push((payer, part.price().into(), reserved_tokens));
        }
        payers.sort_by_cached_key(|it| licenses.iter().position(|id| it.0.licenses.contains(id)));
        let seats = u64::from(seats);
        let reserved =
            pool.quotas.reserved_against(demand.evaluation(), &sharing, demand.count(), seats);
        (seats + reserved <= reachable).then_some(Need {
            sharing,
            payers,
            licenses,
            seats,
            reserved,
        })
    }

    /// Marks for a recheck the products that several token pools pay for. Tokens that are freed in
    /// this pool can lift the claims of their waiters and reservations on the other pools.
    pub(crate) fn mark_other_pools(&self, pool: &Pool, entry: &mut Entry) {
        let waiters =
            self.claimants(&pool.large, Turn::LAST).filter_map(|(_, id)| self.state.demand(id));
        let reserved = self.with_reservations(pool).map(|it| &it.name);
        for product in waiters.map(|it| &it.wanted.product).chain(reserved) {
            if self.index.prices.pools(product).len() > 1 {
                entry.rechecks.mark_freed_seats(product);
            }
        }
    }

    /// Returns the products in a pool's account that have both a price and a reservation.
    fn with_reservations<'a>(&'a self, pool: &'a Pool) -> impl Iterator<Item = &'a Pool> {
        let policy = &self.index.policy;
        let names = policy.products().filter(|name| !policy.reservations(name).is_empty());
        let pools =
            names.filter_map(|it| self.index.pools.get(&it.in_account(pool.name.account())));
        pools.filter(|it| it.is_listed)
    }

    /// Marks for a recheck the other products that this pool's large waiters need. A change in this
    /// pool can lift their claims there.
    pub(crate) fn mark_linked_products(&self, product: &ProductName, entry: &mut Entry) {
        let large = self
            .index
            .pools
            .get(product)
            .into_iter()
            .flat_map(|pool| self.claimants(&pool.large, Turn::LAST));
        let waiters = large.filter_map(|(_, id)| self.state.demand(id));
        let members = waiters.flat_map(|waiter| &waiter.checkout().group);
        for member in members.filter_map(|id| self.state.demand(*id)) {
            entry.rechecks.mark_freed_seats(&member.wanted.product);
        }
    }
}

//! Holds each denial until its product is granted or its window ends.

use std::collections::{BTreeMap, VecDeque};
use std::iter;

use ledger::command::Requester;
use ledger::name::{HolderName, Name, Subject};
use ledger::reason::Reason;
use ledger::time::ClusterTime;
use ledger::usage::Fact;
use ledger::usage::detail::Detail;
use license::product::{LicenseId, ProductName};

use super::accounts::Kind;
use super::demand::Demand;
use super::gauge::add;
use super::pool::Pool;
use super::{Caller, Tally};
use crate::history::Lease;
use crate::report::Product;
use crate::scan::{Moment, is_shortage, label};

/// Denials that are held. Beyond this, the window of the oldest ends early.
const HELD_MAX: usize = 50_000;
/// Denials of unknown products add at most this many rows to those of licensed products.
const PRODUCTS_MAX: usize = 1_024;
const FALLBACK_MS_MAX: u64 = 10_000;

/// Whether a grant of another product, `later_ms` after a denial, may have been a substitute.
/// Without a holder label, only a prompt one is likely to come from the same program.
pub fn is_fallback(holder: &HolderName, later_ms: u64) -> bool {
    !holder.as_str().is_empty() || later_ms <= FALLBACK_MS_MAX
}

/// The names are the user and the machine. A request for units has no holder.
type Key = (Subject, Option<HolderName>, Option<Name>, Option<Name>);

#[derive(Debug, Default)]
pub(super) struct Denials {
    /// The callers of the held denials, by rising id.
    order: BTreeMap<u64, (ClusterTime, Key)>,
    by_caller: BTreeMap<Key, VecDeque<Denial>>,
    next_id: u64,
    /// Denied requests that are in no product's figures.
    pub(super) unattributed: u64,
    pub(super) overflowed: bool,
    /// What the history says about the denial that is recorded next.
    pub(super) unserved: Option<Unserved>,
    /// Whether a shortage could not be attributed to one of a product's licenses.
    pub(super) lack_licenses: bool,
}

/// The licenses that suited a request, and whether more seats would have served it.
type Unserved = (Vec<LicenseId>, bool);

/// Seats that a denial adds to the demand for a pool, or for one of its licenses.
type Unmet = (ProductName, Option<LicenseId>, u64);

#[derive(Debug)]
struct Denial {
    id: u64,
    product: ProductName,
    /// The product and its token pools, as far as the filters allow.
    counted_in: Vec<ProductName>,
    times: u64,
    /// Whether it is the count of repeats that the ledger writes after each minute.
    is_repeats: bool,
    /// Whether a possible substitute was granted. It is a true denial all the same, because
    /// the history does not say whether two products are related.
    has_fallback: bool,
    /// Its share of the unmet demand. A retry takes it over.
    unmet: Vec<Unmet>,
    /// The plainest license that suited it, with its pool.
    license: Option<(ProductName, LicenseId)>,
    /// For the first of a caller's retries: the latest reason, and the accounts to count it in.
    first: Option<(String, Vec<usize>)>,
}

impl Denial {
    fn withdraw(&self, pools: &mut BTreeMap<ProductName, Box<Pool>>) {
        for (name, license, count) in &self.unmet {
            pools.entry(name.clone()).or_default().demand_of(*license).unmet -= count;
        }
    }

    fn count(&self, pools: &mut BTreeMap<ProductName, Box<Pool>>, change: impl Fn(&mut Product)) {
        for name in &self.counted_in {
            change(&mut pools.entry(name.clone()).or_default().counts);
        }
    }
}

impl Pool {
    fn demand_of(&mut self, license: Option<LicenseId>) -> &mut Demand {
        let license = license.and_then(|id| self.licenses.get_mut(&id));
        license.map_or(&mut self.demand, |it| &mut it.share.demand)
    }

    /// Divides a denied count among suitable licenses. The first gets what the free seats of others
    /// with its features leave.
    fn divide(&self, suited: &[LicenseId], mut count: u64) -> Vec<(LicenseId, u64)> {
        let mut known = suited.iter().filter_map(|id| Some((*id, self.licenses.get(id)?)));
        let Some((first, plainest)) = known.next() else { return Vec::new() };
        let mut parts = Vec::new();
        for (id, license) in known.filter(|it| it.1.feature_map == plainest.feature_map) {
            let wanted = license.share.used + license.share.demand.unmet;
            let part = license.seats.saturating_sub(wanted).min(count);
            parts.push((id, part));
            count -= part;
        }
        [vec![(first, count)], parts].concat()
    }

    /// Adds a request that lacked `count` seats to the demand, and returns what it has added to
    /// each license.
    fn add_unmet(
        &mut self,
        (time, waited_ms): (ClusterTime, u64),
        suited: &[LicenseId],
        count: u64,
    ) -> Vec<(LicenseId, u64)> {
        let parts = self.divide(suited, count);
        for (id, part) in &parts {
            self.demand_of(Some(*id)).deny((time, waited_ms), *part);
        }
        self.demand.deny((time, waited_ms), count);
        parts
    }
}

impl Tally<'_> {
    /// Returns the licenses that suited a denial from below feature level 7, as far as that is
    /// certain: the only valid one of the product or, without any, of its token pool.
    fn only_license(&mut self, pools: &[ProductName], is_shortage: bool) -> Vec<LicenseId> {
        let pools = pools.iter().filter_map(|name| self.pools.get(name)).filter(|_| is_shortage);
        let valid = pools.flat_map(|it| &it.licenses).filter(|it| it.1.is_valid());
        let first_two = Vec::from_iter(valid.map(|it| *it.0).take(2));
        self.denials.lack_licenses |= first_two.len() > 1;
        if first_two.len() > 1 { Vec::new() } else { first_two }
    }

    /// Reads a `Denied` or `GaveUp` record of the period.
    pub(super) fn deny(
        &mut self,
        at: Moment,
        fact: &Fact,
        detail: Option<&Detail>,
        unserved: Option<Unserved>,
    ) {
        let (reason, times, is_repeats, waited_ms) = match fact {
            Fact::Denied(it) => (it.denial.reason, it.times, it.since < at.time, None),
            Fact::GaveUp { reason, waited_ms, .. } => (*reason, 1, false, Some(*waited_ms)),
            _ => return,
        };
        if !self.wants_account(fact.subject().and_then(Subject::account)) {
            return;
        }
        let known = self.products.len() + self.prices.by_product.len();
        let has_room = self.pools.len() < known + PRODUCTS_MAX;
        let product = fact.product().filter(|it| has_room || self.pools.contains_key(*it));
        let (Some(product), Some(subject), holder) = (product, fact.subject(), fact.holder())
        else {
            return add(&mut self.denials.unattributed, times);
        };
        let (mut requester, mut count) = (Requester::default(), 1);
        if let Some(Detail::Request(request)) = detail {
            (requester.user, requester.machine) = (request.user.clone(), request.machine.clone());
            count = request.count.into();
        }
        let caller = Caller { subject, holder, requester: &requester, project: None };
        // Every pool that could have paid for the seats has refused them. Tokens pay for no units.
        let prices = if holder.is_some() { self.prices.of(product) } else { Vec::new() };
        let (mut counted_in, mut accounts) = (Vec::new(), Vec::new());
        for name in iter::once(product).chain(prices.iter().map(|(pool, _)| pool)) {
            let Some(rows) = self.accounts_of(name, &caller) else { continue };
            accounts.extend(rows);
            if name != product {
                accounts.push(self.accounts.row(Kind::Token, name, product.bare().as_str()));
            }
            self.counts(name).gave_up += u64::from(waited_ms.is_some());
            counted_in.push(name.clone());
        }
        if counted_in.is_empty() || waited_ms.is_some() && reason == Reason::Withdrawn {
            return;
        }

        let key = (subject.clone(), holder.cloned(), requester.user, requester.machine);
        let (id, reason) = (self.denials.next_id, label(reason, detail));
        let (suited, lacks_seats) = unserved.unwrap_or_else(|| {
            let is_shortage = is_shortage(reason) && !is_repeats;
            (self.only_license(&counted_in, is_shortage), is_shortage)
        });
        let license = suited.first().and_then(|id| Some((self.products.get(id)?.clone(), *id)));
        self.denials.next_id += 1;
        self.denials.order.insert(id, (at.time, key.clone()));
        let held = self.denials.by_caller.entry(key).or_default();
        let mut denial = Denial {
            id,
            product: product.clone(),
            counted_in,
            times,
            is_repeats,
            has_fallback: false,
            unmet: Vec::new(),
            license,
            first: None,
        };
        if !is_repeats {
            let mut earlier = held.iter_mut().filter(|it| it.product == *product);
            if let Some((latest, _)) = earlier.find_map(|it| it.first.as_mut()) {
                reason.clone_into(latest);
            }
            match held.iter_mut().rfind(|it| it.product == *product && !it.is_repeats) {
                Some(earlier) => denial.unmet = std::mem::take(&mut earlier.unmet),
                None => denial.first = Some((reason.to_owned(), accounts)),
            }
            if denial.unmet.is_empty() && lacks_seats && count > 0 {
                let plainest = denial.license.as_ref().map(|it| &it.0);
                let payer = prices.iter().find(|it| Some(&it.0) == plainest).or(prices.first());
                let pools = iter::once((product.clone(), 1)).chain(payer.cloned());
                for (name, price) in pools.filter(|it| denial.counted_in.contains(&it.0)) {
                    let pool = self.pools.entry(name.clone()).or_default();
                    let suited = if Some(&name) == plainest { &suited[..] } else { &[] };
                    let parts =
                        pool.add_unmet((at.time, waited_ms.unwrap_or(0)), suited, count * price);
                    denial
                        .unmet
                        .extend(parts.into_iter().map(|(id, it)| (name.clone(), Some(id), it)));
                    denial.unmet.push((name, None, count * price));
                }
            }
        }
        held.push_back(denial);
    }

    /// Settles the denials that a grant follows. True if its demand was counted with them.
    pub(super) fn serve(&mut self, Lease { seat, since, detail, .. }: &Lease) -> bool {
        let Requester { user, machine, .. } = &detail.requester;
        let key = (seat.subject.clone(), Some(seat.holder.clone()), user.clone(), machine.clone());
        let mut was_counted = false;
        for mut denial in self.denials.by_caller.remove(&key).unwrap_or_default() {
            let later_ms = since.millis_since(self.denials.order[&denial.id].0);
            if denial.product != seat.product {
                denial.has_fallback |= is_fallback(&seat.holder, later_ms);
                self.denials.by_caller.entry(key.clone()).or_default().push_back(denial);
                continue;
            }
            self.denials.order.remove(&denial.id);
            was_counted |= !denial.unmet.is_empty();
            denial.withdraw(&mut self.pools);
            denial.count(&mut self.pools, |counts| match denial.has_fallback {
                true => add(&mut counts.served_by_another, denial.times),
                false => add(&mut counts.served_later, denial.times),
            });
        }
        was_counted
    }

    /// Settles the denials whose window has ended at `now`, or all without it.
    pub(super) fn expire_denials(&mut self, now: Option<ClusterTime>) {
        let Denials { order, by_caller, overflowed, .. } = &mut self.denials;
        while let Some((_, (time, _))) = order.first_key_value() {
            if now.is_some_and(|now| now.millis_since(*time) <= self.window_ms) {
                if order.len() <= HELD_MAX {
                    return;
                }
                *overflowed = true;
            }
            let (_, (_, key)) = order.pop_first().expect("it was just seen");
            let held = by_caller.get_mut(&key).expect("both maps hold the same denials");
            let denial = held.pop_front().expect("empty lists are removed");
            if held.is_empty() {
                by_caller.remove(&key);
            }
            denial.withdraw(&mut self.pools);
            denial.count(&mut self.pools, |counts| match denial.has_fallback {
                true => add(&mut counts.served_by_another, denial.times),
                false => add(&mut counts.denied, denial.times),
            });
            if let Some((reason, accounts)) = &denial.first {
                denial.count(&mut self.pools, |counts| {
                    counts.true_denials += 1;
                    *counts.denial_reasons.entry(reason.clone()).or_default() += 1;
                });
                accounts.iter().for_each(|row| self.accounts.rows[*row].true_denials += 1);
                if let Some((pool, id)) = &denial.license
                    && let Some(license) =
                        self.pools.get_mut(pool).and_then(|it| it.licenses.get_mut(id))
                {
                    license.share.true_denials += 1;
                }
            }
        }
    }
}

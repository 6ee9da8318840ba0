//! A product's pool: its licenses, the seats charged to each, and its queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use license::product::{LicenseId, ProductName, Version};
use license::terms::{Counting, Terms};
use serde::{Deserialize, Serialize};

use crate::command::{LeaseId, Refusal, ShareState, Token};
use crate::ledger::Ledger;
use crate::name::{Name, Subject};
use crate::seats::charge::{Charges, Rules, Sharing};
use crate::seats::checkout::Demand;
use crate::seats::linger::Owner;
use crate::seats::placement::Stage;
use crate::seats::quota::{PolicyEvaluation, Quotas};
use crate::seats::requests::{Lease, Waiting, WantedSeats};
use crate::time::ClusterTime;
use crate::view::Service;

/// One product's licenses, charges and queue.
///
/// A token pool also has the leases and waiters of the products that it pays for,
/// counted in tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pool {
    pub(crate) name: ProductName,
    /// Whether a price list has the product (level 5).
    pub(crate) is_listed: bool,
    /// The installed licenses. Below level 7, seats are charged to them in this order.
    pub(crate) licenses: Vec<LicenseId>,
    /// The seats charged to each license, including licenses that have ended.
    pub(crate) charges: Charges<LicenseId>,
    /// The live leases, by fencing token.
    pub(crate) leases: BTreeMap<Token, LeaseId>,
    pub(crate) quotas: Quotas,
    /// In a token pool, the seats that its level-4 leases pay for, by product.
    pub(crate) priced: Charges<ProductName>,
    /// The product's seats that tokens pay for, by the first license of each payment.
    pub(crate) paid: Charges<LicenseId>,
    /// Seats of borrowed leases.
    pub(crate) borrowed: u64,
    /// The borrowed seats on each of its own licenses.
    pub(crate) borrowed_on: Charges<LicenseId>,
    /// Seats of idle leases that are being reclaimed.
    pub(crate) reclaiming: u64,
    /// The idle leases, each with whether it is being reclaimed.
    pub(crate) idle: BTreeSet<(bool, LeaseId)>,
    /// Seats of borrowed and lingering leases, by their fixed deadlines.
    pub(crate) fixed_deadlines: BTreeMap<(ClusterTime, LeaseId), u32>,
    pub(crate) lingering: BTreeSet<(Owner, LeaseId)>,
    /// The waiters, sorted by turn so that a position is found by binary search.
    pub(crate) queue: VecDeque<Queued>,
    /// The waiters that need several seats or products.
    pub(crate) large: BTreeMap<Turn, LeaseId>,
    /// The waiters for one seat that are subject to several maximums at once (level 3).
    pub(crate) capped: BTreeMap<Turn, LeaseId>,
    /// The turns of each subject, user and machine that waits.
    turns_by_name: BTreeSet<(Name, Turn)>,
}

/// A request's queue precedence after a restore (level 6).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Rank {
    /// A program that still runs. It is served during the freeze.
    Running,
    /// A program that has paused. Another may have taken its seat, so it waits out the freeze.
    Paused,
    /// Any other request.
    #[default]
    Newcomer,
}

/// A request's sort key in a queue: its rank, priority and arrival.
///
/// The order is the same in every queue, so requests for several products cannot deadlock. The last
/// number distinguishes the products of one request in a token pool, and is 0 elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn(Rank, Reverse<i32>, u64, u32);

impl Turn {
    /// Ahead of every waiter.
    pub(crate) const FIRST: Self = Self(Rank::Running, Reverse(i32::MAX), 0, 0);
    pub(crate) const LAST: Self = Self(Rank::Newcomer, Reverse(i32::MIN), u64::MAX, 0);

    /// Returns the turn of a newcomer. `ticket` is its arrival number, or `u64::MAX` if it is not
    /// queued.
    pub(crate) fn of(wanted: &WantedSeats, ticket: u64) -> Self {
        Self(Rank::Newcomer, Reverse(wanted.evaluation().priority), ticket, 0)
    }

    pub(crate) fn with_rank(self, rank: Rank) -> Self {
        Self(rank, self.1, self.2, self.3)
    }

    pub(crate) fn rank(self) -> Rank {
        self.0
    }

    pub(crate) fn next(self) -> Self {
        Self(self.0, self.1, self.2, self.3 + 1)
    }

    /// Returns the same request's turn in its product's queue.
    pub(crate) fn of_product(self) -> Self {
        Self(self.0, self.1, self.2, 0)
    }

    fn in_pool(lease: LeaseId, waiting: &Waiting, demand: Demand<'_>) -> Self {
        let mut members = demand.checkout().group.iter().chain(demand.wanted.alternatives());
        let number =
            demand.payment.map_or(0, |_| 1 + members.position(|id| *id == lease).unwrap_or(0));
        let Self(rank, priority, ticket, _) = waiting.turn();
        Self(rank, priority, ticket, number as u32)
    }
}

/// A queue entry. It copies enough of the request to skip it without a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Queued {
    pub(crate) turn: Turn,
    pub(crate) lease: LeaseId,
    pub(crate) version: Option<Version>,
    pub(crate) features: u32,
    pub(crate) count: u32,
    pub(crate) evaluation: Option<Arc<PolicyEvaluation>>,
    /// The subject, if it is in an account and so may be limited to some licenses.
    pub(crate) restricted: Option<Subject>,
    /// In a token pool, the product that it waits for.
    pub(crate) paid_for: Option<ProductName>,
}

/// The rules of every license, installed or removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LicenseRules(pub(crate) BTreeMap<LicenseId, Rules>);

impl LicenseRules {
    pub(crate) fn sharing(&self, id: LicenseId, demand: Demand<'_>) -> Sharing {
        self.0.get(&id).map_or(Sharing::Alone, |rules| rules.sharing(demand))
    }
}

impl Pool {
    pub(crate) fn new(name: ProductName, quotas: Quotas) -> Self {
        let (licenses, charges, leases, priced, paid, idle, fixed_deadlines) = Default::default();
        let (lingering, queue, large, capped, turns_by_name) = Default::default();
        Self {
            name,
            is_listed: false,
            licenses,
            charges,
            leases,
            quotas,
            priced,
            paid,
            borrowed: 0,
            borrowed_on: Charges::default(),
            reclaiming: 0,
            idle,
            fixed_deadlines,
            lingering,
            queue,
            large,
            capped,
            turns_by_name,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.licenses.is_empty()
            && self.leases.is_empty()
            && self.queue.is_empty()
            && !self.is_listed
    }

    /// Returns the seats taken of its own licenses, by each license's way of counting.
    pub(crate) fn taken(&self) -> u64 {
        self.charges.iter().map(|(_, charge)| charge.seats).sum()
    }

    pub(crate) fn paid_seats(&self) -> u64 {
        self.paid.iter().map(|(_, charge)| charge.seats).sum()
    }

    /// Returns its waiters, without those that wait for tokens to pay for another product.
    pub(crate) fn own_queue(&self) -> impl Iterator<Item = &Queued> {
        self.queue.iter().filter(|it| it.paid_for.is_none())
    }

    /// Adds a live lease to all of the pool's counters.
    pub(crate) fn charge(
        &mut self,
        rules: &LicenseRules,
        id: LeaseId,
        lease: &Lease,
        demand: Demand<'_>,
    ) {
        self.reclaiming += lease.reclaiming_seats();
        self.idle.extend(lease.idle().map(|idle| (idle.reclaiming, id)));
        self.count(rules, lease.charged, demand);
        if let Some(priced) = &lease.wanted.priced {
            self.priced.add(
                priced.product.clone(),
                &rules.sharing(lease.charged, demand),
                priced.count,
            );
        }
        if lease.is_borrowed() {
            self.borrowed += u64::from(demand.count());
        } else if lease.lingering().is_some() {
            self.lingering.insert((Owner::of(demand), id));
        } else {
            return;
        }
        let amount = demand.payment.map_or(lease.wanted.own_seats(), |_| demand.count());
        self.fixed_deadlines.insert((lease.deadline, id), amount);
    }

    /// Undoes [`Self::charge`].
    pub(crate) fn discharge(
        &mut self,
        rules: &LicenseRules,
        id: LeaseId,
        lease: &Lease,
        demand: Demand<'_>,
    ) {
        self.reclaiming -= lease.reclaiming_seats();
        if let Some(idle) = lease.idle() {
            self.idle.remove(&(idle.reclaiming, id));
        }
        self.uncount(rules, lease.charged, demand);
        if let Some(priced) = &lease.wanted.priced {
            self.priced.remove(
                &priced.product,
                &rules.sharing(lease.charged, demand),
                priced.count,
            );
        }
        if lease.is_borrowed() {
            self.borrowed -= u64::from(demand.count());
        } else if lease.lingering().is_some() {
            self.lingering.remove(&(Owner::of(demand), id));
        }
        self.fixed_deadlines.remove(&(lease.deadline, id));
    }

    /// Adds a lease's seats to the licenses' and the policy's counters.
    pub(crate) fn count(&mut self, rules: &LicenseRules, charged: LicenseId, demand: Demand<'_>) {
        for (license, count) in demand.parts(charged) {
            self.charges.add(license, &rules.sharing(license, demand), count);
            if demand.checkout().borrow_ms.is_some() && count > 0 {
                self.borrowed_on.add(license, &Sharing::Alone, count);
            }
        }
        for (license, seats) in paid(charged, demand) {
            self.paid.add(license, &rules.sharing(license, demand), seats);
        }
        if let Some(evaluation) = demand.shared_evaluation() {
            let sharing = rules.sharing(demand.first_license(charged), demand);
            self.quotas.add(evaluation, &sharing, demand.count());
        }
    }

    /// Undoes [`Self::count`].
    pub(crate) fn uncount(&mut self, rules: &LicenseRules, charged: LicenseId, demand: Demand<'_>) {
        for (license, count) in demand.parts(charged) {
            self.charges.remove(&license, &rules.sharing(license, demand), count);
            if demand.checkout().borrow_ms.is_some() {
                self.borrowed_on.remove(&license, &Sharing::Alone, count);
            }
        }
        for (license, seats) in paid(charged, demand) {
            self.paid.remove(&license, &rules.sharing(license, demand), seats);
        }
        if let Some(evaluation) = demand.shared_evaluation() {
            let sharing = rules.sharing(demand.first_license(charged), demand);
            self.quotas.remove(evaluation, &sharing, demand.count());
        }
    }

    pub(crate) fn enqueue(&mut self, lease: LeaseId, waiting: &Waiting, demand: Demand<'_>) {
        let turn = Turn::in_pool(lease, waiting, demand);
        self.turns_by_name.extend(names(demand).map(|name| (name, turn)));
        if demand.checkout().is_large() || demand.price() > 1 {
            self.large.insert(turn, lease);
        } else if self.quotas.has_several_maximums(demand.evaluation()) {
            self.capped.insert(turn, lease);
        }
        let queued = Queued {
            turn,
            lease,
            version: waiting.wanted.version,
            features: waiting.wanted.features,
            count: demand.count(),
            evaluation: demand.shared_evaluation().cloned(),
            restricted: demand.subject.account().map(|_| demand.subject.clone()),
            paid_for: demand.payment.map(|_| waiting.wanted.product.clone()),
        };
        self.queue.insert(self.ahead_of(turn), queued);
    }

    pub(crate) fn dequeue(&mut self, lease: LeaseId, waiting: &Waiting, demand: Demand<'_>) {
        let turn = Turn::in_pool(lease, waiting, demand);
        for name in names(demand) {
            self.turns_by_name.remove(&(name, turn));
        }
        self.large.remove(&turn);
        self.capped.remove(&turn);
        if self.queued(turn).is_some() {
            self.queue.remove(self.ahead_of(turn));
        }
    }

    /// Returns the waiter with that turn.
    pub(crate) fn queued(&self, turn: Turn) -> Option<&Queued> {
        self.queue.get(self.ahead_of(turn)).filter(|queued| queued.turn == turn)
    }

    /// Returns the number of waiters with an earlier turn.
    pub(crate) fn ahead_of(&self, turn: Turn) -> usize {
        self.queue.partition_point(|queued| queued.turn < turn)
    }

    /// Returns the turns of the waiters with this subject, user or machine.
    pub(crate) fn turns_of(&self, name: &Name) -> impl Iterator<Item = Turn> + '_ {
        let all = (name.clone(), Turn::FIRST)..=(name.clone(), Turn::LAST);
        self.turns_by_name.range(all).map(|(_, turn)| *turn)
    }
}

/// Returns the first license and the seats of each payment. Returns nothing in a token pool.
fn paid(charged: LicenseId, demand: Demand<'_>) -> impl Iterator<Item = (LicenseId, u32)> {
    let parts = demand.in_each_pool().skip(1).take_while(move |_| demand.payment.is_none());
    parts.filter_map(move |it| Some((it.first_license(charged), it.payment?.seats)))
}

/// Returns every name that a license may count as the request's station.
fn names(demand: Demand<'_>) -> impl Iterator<Item = Name> {
    [Some(demand.station()), demand.requester().user.clone(), demand.machine().cloned()]
        .into_iter()
        .flatten()
}

/// The highest version that a license covers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum VersionLimit {
    Is(Version),
    #[default]
    Unbounded,
}

impl VersionLimit {
    pub(crate) fn covers(self, asked: Option<Version>) -> bool {
        asked.is_none_or(|asked| Self::Is(asked) <= self)
    }
}

impl From<Option<Version>> for VersionLimit {
    fn from(version_max: Option<Version>) -> Self {
        version_max.map_or(Self::Unbounded, Self::Is)
    }
}

/// The capacity of a pool or of one license, and the seats taken.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Availability {
    /// The licensed seats; `None` if unlimited.
    pub(crate) capacity: Option<u64>,
    /// Seats allowed beyond the capacity.
    pub(crate) overdraft: u64,
    pub(crate) taken: u64,
}

impl Availability {
    /// Returns the most seats that may be taken.
    pub(crate) fn limit(self) -> u64 {
        self.capacity.map_or(u64::MAX, |capacity| capacity + self.overdraft)
    }

    /// Returns the seats left, including the overdraft.
    pub(crate) fn free(self) -> u64 {
        self.limit().saturating_sub(self.taken)
    }

    pub(crate) fn without_overdraft(self) -> Self {
        Self { overdraft: 0, ..self }
    }

    /// Returns only the capacity that is available up to `stage`.
    pub(crate) fn up_to(self, stage: Stage) -> Self {
        match stage {
            Stage::Shared => Self { capacity: Some(0), overdraft: 0, ..self },
            Stage::Regular => self.without_overdraft(),
            Stage::Overdraft => self,
        }
    }

    /// Returns the availability after `seats` more are taken.
    pub(crate) fn less(self, seats: u64) -> Self {
        Self { taken: self.taken + seats, ..self }
    }

    /// Returns whether more seats are taken than allowed, as after a license shrank.
    pub(crate) fn is_over(self) -> bool {
        self.taken > self.limit()
    }
}

impl Ledger {
    /// Returns the highest version for which a serving license has a free seat, regardless of the
    /// requester. Returns `None` if there is no free seat.
    pub(crate) fn vacancy(&self, pool: &Pool) -> Option<VersionLimit> {
        if self.availability(pool).free() == 0 {
            return None;
        }
        let has_one = |id: &&LicenseId| {
            self.service(**id) == Service::Serving && self.availability_on(pool, **id).free() > 0
        };
        let vacant = pool.licenses.iter().filter(has_one).filter_map(|id| self.terms(*id));
        vacant.map(|terms| VersionLimit::from(terms.version_max)).max()
    }

    /// Returns whether a license is assigned to a waiter, and has the features that it needs.
    pub(crate) fn is_open_to(&self, waiter: &Queued, id: LicenseId) -> bool {
        let map = self.index.features.get(&id).map_or(0, |feature| feature.map);
        waiter.features & !map == 0
            && waiter.restricted.as_ref().is_none_or(|subject| self.may_use(subject, id))
    }

    /// Returns whether a license is within its dates. It may still lack shares or a signature, as
    /// during a failover.
    pub(crate) fn is_current(&self, id: LicenseId) -> bool {
        !matches!(self.service(id), Service::NotYetActive | Service::Expired)
    }

    /// Checks that a license serves now.
    pub(crate) fn serves(&self, id: LicenseId, terms: &Terms) -> Result<(), Refusal> {
        let product = || terms.name.clone();
        if !self.index.status.contains_key(&id) {
            return Err(Refusal::UnknownLicense { license: id });
        }
        Err(match (self.service(id), terms.activation, self.date_of(id.firm)) {
            (Service::Serving, ..) => return Ok(()),
            (Service::NotYetActive, Some(from), Some(date)) => {
                Refusal::NotYetActive { product: product(), license: id, from, date }
            }
            (Service::Expired, _, Some(date)) => self.expired(terms, date),
            (Service::SharesMissing, ..) => {
                let (live, down): (Vec<_>, _) =
                    self.shares(id).partition(|(_, share)| *share == ShareState::Live);
                let live = live.len() as u32;
                Refusal::SharesMissing { product: product(), license: id, live, down }
            }
            _ => Refusal::TermUnsigned { product: product(), license: id, term: self.term() },
        })
    }

    /// Returns whether the pool is in an account. Its licenses may belong to different people, so
    /// the leases of an ended or shrunk license do not count against the others.
    pub(crate) fn counts_each_license(&self, pool: &Pool) -> bool {
        pool.licenses.first().and_then(|id| self.terms(*id)?.account()).is_some()
    }

    /// Returns the capacity of the pool's own serving licenses, and the seats taken.
    pub(crate) fn availability(&self, pool: &Pool) -> Availability {
        let serves = |id| self.service(id) == Service::Serving;
        let availability = self.sum_of(pool.licenses.iter().copied().filter(|id| serves(*id)));
        if !self.counts_each_license(pool) {
            return availability.less(pool.taken());
        }
        let each = pool
            .licenses
            .iter()
            .filter(|id| serves(**id))
            .map(|id| self.availability_on(pool, *id));
        availability.less(each.map(|own| own.taken.min(own.limit())).sum())
    }

    /// Returns the capacity of some licenses of one pool, with none taken.
    pub(crate) fn sum_of(&self, licenses: impl Iterator<Item = LicenseId>) -> Availability {
        let mut sum = Availability { capacity: Some(0), overdraft: 0, taken: 0 };
        for availability in licenses.map(|id| self.seats_of(id)) {
            sum.capacity = sum.capacity.zip(availability.capacity).map(|(sum, seats)| sum + seats);
            sum.overdraft += availability.overdraft;
        }
        sum
    }

    pub(crate) fn availability_on(&self, pool: &Pool, id: LicenseId) -> Availability {
        self.seats_of(id).less(pool.charges.get(&id).seats)
    }

    /// Returns the seats that the whole request would add to one license.
    pub(crate) fn cost_on(&self, pool: &Pool, id: LicenseId, demand: Demand<'_>) -> u32 {
        pool.charges.get(&id).cost(&self.sharing(id, demand), demand.count())
    }

    /// Returns the capacity of one license, with none taken.
    pub(crate) fn seats_of(&self, id: LicenseId) -> Availability {
        let Some(rules) = self.rules(id) else {
            return Availability { capacity: Some(0), overdraft: 0, taken: 0 };
        };
        let counted =
            rules.counting != Counting::Unlimited && self.state.emergency_end(id).is_none();
        let capacity = counted.then_some(rules.seats.into());
        Availability { capacity, overdraft: rules.model.overdraft.into(), taken: 0 }
    }

    /// Returns the terms in force of an installed license.
    pub(crate) fn terms(&self, id: LicenseId) -> Option<&Terms> {
        self.state.licenses.get(&id).map(|installed| installed.current.license.terms())
    }

    /// Returns a license's counting rules. A removed license keeps them for its remaining leases.
    pub(crate) fn rules(&self, id: LicenseId) -> Option<&Rules> {
        self.index.rules.0.get(&id)
    }

    pub(crate) fn sharing(&self, id: LicenseId, demand: Demand<'_>) -> Sharing {
        self.index.rules.sharing(id, demand)
    }
}

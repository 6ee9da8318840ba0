//! Enforcing site policy: the use of each reservation and maximum.
//!
//! A reservation guarantees its members a number of seats. A lease counts toward every
//! maximum that matches it. At level 2 it also uses every matching reservation; from level 3
//! each seat uses only one. The counters follow from the live leases alone, in any order.

use std::collections::BTreeMap;
use std::sync::Arc;

use license::product::{ProductName, Version};

use crate::command::{LeaseId, Refusal, Requester};
use crate::ledger::Ledger;
use crate::level::Level;
use crate::name::{Name, Subject};
use crate::policy::{
    Compiled, Context, Decision, Effect, Maximum, Per, PolicyRefusal, Reservation, RuleId, Who,
};
use crate::seats::charge::{Charges, Sharing};
use crate::seats::checkout::Demand;
use crate::seats::overlap;
use crate::seats::payment::Payment;
use crate::seats::pool::Pool;
use crate::seats::prices::Priced;
use crate::seats::requests::{Request, WantedSeats};

/// The result of evaluating the policy for one request. It is cached until the policy changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PolicyEvaluation {
    pub(crate) denial: Option<Box<Refusal>>,
    pub(crate) priority: i32,
    pub(crate) reservations: Vec<Reservation>,
    /// The key of each counter, and its limit.
    maximums: Vec<((RuleId, String), u32)>,
    pub(crate) idle_ms: Option<u64>,
    /// The idle timeout that applies only while someone waits.
    pub(crate) idle_waiting_ms: Option<u64>,
    pub(crate) ttl_max_ms: Option<u64>,
    pub(crate) ttl_min_ms: Option<u64>,
    /// For a borrow: the seats that must stay unborrowed.
    pub(crate) unborrowable: Option<(u32, RuleId)>,
    /// The matching rules that name licenses. Only the product's evaluation has them.
    pub(crate) license_rules: Vec<RuleId>,
    /// The first rule that requires a project.
    project: Option<RuleId>,
    /// In a token pool, the seats of the product itself.
    priced_count: u32,
    /// The rules that name each of the request's token pools (level 5).
    pools: Vec<(ProductName, Arc<PolicyEvaluation>)>,
}

/// The key prefix of a maximum that counts a product's seats instead of tokens. No name contains
/// it.
const PRODUCT_KEY_PREFIX: char = '\0';

pub(crate) static NO_RULE: PolicyEvaluation = PolicyEvaluation {
    denial: None,
    priority: 0,
    reservations: Vec::new(),
    maximums: Vec::new(),
    idle_ms: None,
    idle_waiting_ms: None,
    ttl_max_ms: None,
    ttl_min_ms: None,
    unborrowable: None,
    license_rules: Vec::new(),
    project: None,
    priced_count: 0,
    pools: Vec::new(),
};

impl PolicyEvaluation {
    /// Adds a product's rules to those that name the token pool that pays for it, at level 4.
    fn in_pool(self, pool: Self, priced: &Priced) -> Self {
        let maximums = self.maximums.iter().map(|((rule, key), seats)| {
            ((*rule, format!("{PRODUCT_KEY_PREFIX}{} {key}", priced.product)), *seats)
        });
        Self {
            denial: self.denial.clone().or(pool.denial.clone()),
            priority: if self.priority == 0 { pool.priority } else { self.priority },
            priced_count: if maximums.len() == 0 { 0 } else { priced.count },
            maximums: maximums.chain(pool.maximums.clone()).collect(),
            project: self.project.or(pool.project),
            license_rules: self.license_rules.clone(),
            ..pool.with_times_of(&self)
        }
    }

    /// Stores the rules that name a token pool beside those of the product. If the pool pays for
    /// the lease, its TTL limits and idle timeouts apply too.
    fn with_pool(mut self, pool: Self, payment: &Payment) -> Self {
        if !payment.licenses.is_empty() {
            self = self.with_times_of(&pool);
        }
        if self.priority == 0 {
            self.priority = pool.priority;
        }
        self.pools.extend((pool != NO_RULE).then(|| (payment.pool.clone(), pool.into())));
        self
    }

    /// Combines the idle timeouts and TTL limits of both: the shortest timeouts and maximum TTL,
    /// and the longest minimum TTL.
    fn with_times_of(self, other: &Self) -> Self {
        let least = |own: Option<u64>, other| own.into_iter().chain(other).min();
        Self {
            idle_ms: least(self.idle_ms, other.idle_ms),
            idle_waiting_ms: least(self.idle_waiting_ms, other.idle_waiting_ms),
            ttl_max_ms: least(self.ttl_max_ms, other.ttl_max_ms),
            ttl_min_ms: self.ttl_min_ms.max(other.ttl_min_ms),
            ..self
        }
    }

    /// Returns what a lease of `count` seats of its pool adds to a maximum.
    fn weight(&self, (_, key): &(RuleId, String), count: u32) -> u32 {
        if key.starts_with(PRODUCT_KEY_PREFIX) { self.priced_count } else { count }
    }

    pub(crate) fn has_reservation(&self) -> bool {
        !self.reservations.is_empty()
    }

    pub(crate) fn has_maximum(&self) -> bool {
        !self.maximums.is_empty()
    }

    pub(crate) fn shares_maximum(&self, other: &Self) -> bool {
        self.maximums.iter().any(|maximum| other.maximums.contains(maximum))
    }
}

impl WantedSeats {
    pub(crate) fn evaluation(&self) -> &PolicyEvaluation {
        self.evaluation.as_deref().unwrap_or(&NO_RULE)
    }
}

impl<'a> Demand<'a> {
    /// Returns the product's rules or, in a token pool, those that name the pool.
    pub(crate) fn evaluation(self) -> &'a PolicyEvaluation {
        self.shared_evaluation().map_or(&NO_RULE, |it| it)
    }

    pub(crate) fn shared_evaluation(self) -> Option<&'a Arc<PolicyEvaluation>> {
        let evaluation = self.wanted.evaluation.as_ref()?;
        let Some(payment) = self.payment else { return Some(evaluation) };
        evaluation.pools.iter().find(|(pool, _)| *pool == payment.pool).map(|(_, it)| it)
    }

    /// Returns the rules that name the token pool, or `None` in the product's own pool.
    pub(crate) fn evaluation_in_pool(self) -> Option<&'a PolicyEvaluation> {
        self.payment.map(|_| self.evaluation())
    }
}

/// The policy counters of one product.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Quotas {
    level: Level,
    reservations: Charges<RuleId>,
    /// The seats of the holders that may use the same reservations (level 3).
    members: Charges<Vec<Reservation>>,
    /// The leases that may use several reservations (level 3).
    overlapping: u64,
    maximums: Charges<(RuleId, String)>,
    /// The total of all reservations.
    reserved: u64,
    /// Reserved seats that are unused even if a seat uses every matching reservation.
    unmatched: u64,
}

impl Quotas {
    pub(crate) fn new(policy: &Compiled, product: &ProductName) -> Self {
        let reserved = policy.reservations(product).iter().map(|it| u64::from(it.seats)).sum();
        Self { level: policy.level, reserved, ..Self::default() }.without_leases()
    }

    /// Returns the counters as they would be if no seat were taken.
    pub(crate) fn without_leases(&self) -> Self {
        let Self { level, reserved, .. } = *self;
        Self { level, reserved, unmatched: reserved, ..Self::default() }
    }

    /// From level 7, no lease shares the seats of an exclusive one, which another license of the
    /// product may grant. Below it, the counters of such a station depend on the order of its leases.
    fn counted_as<'a>(&self, sharing: &'a Sharing) -> &'a Sharing {
        match sharing {
            Sharing::Exclusive(_) if self.level >= Level::SEVEN => &Sharing::Alone,
            sharing => sharing,
        }
    }

    pub(crate) fn add(&mut self, evaluation: &PolicyEvaluation, sharing: &Sharing, count: u32) {
        let sharing = self.counted_as(sharing);
        self.unmatched -= self.fills(evaluation, sharing, count);
        if self.level >= Level::THREE && evaluation.has_reservation() {
            self.members.add(evaluation.reservations.clone(), sharing, count);
            self.overlapping += u64::from(evaluation.reservations.len() > 1);
        }
        evaluation
            .reservations
            .iter()
            .for_each(|it| self.reservations.add(it.rule, sharing, count));
        evaluation.maximums.iter().for_each(|(key, _)| {
            self.maximums.add(key.clone(), sharing, evaluation.weight(key, count))
        });
    }

    pub(crate) fn remove(&mut self, evaluation: &PolicyEvaluation, sharing: &Sharing, count: u32) {
        let sharing = self.counted_as(sharing);
        evaluation
            .reservations
            .iter()
            .for_each(|it| self.reservations.remove(&it.rule, sharing, count));
        evaluation
            .maximums
            .iter()
            .for_each(|(key, _)| self.maximums.remove(key, sharing, evaluation.weight(key, count)));
        self.unmatched += self.fills(evaluation, sharing, count);
        if self.level >= Level::THREE && evaluation.has_reservation() {
            self.members.remove(&evaluation.reservations, sharing, count);
            self.overlapping -= u64::from(evaluation.reservations.len() > 1);
        }
    }

    /// Returns whether a seat that `holder` frees would stay reserved for others than `waiter`.
    pub(crate) fn stays_reserved(
        &self,
        holder: &PolicyEvaluation,
        waiter: &PolicyEvaluation,
    ) -> bool {
        let mut others = holder.reservations.iter().filter(|it| !waiter.reservations.contains(it));
        others.any(|it| self.reservations.get(&it.rule).seats <= u64::from(it.seats))
    }

    /// Returns whether a waiter has several maximums, so that later requests could always keep one
    /// of them full.
    pub(crate) fn has_several_maximums(&self, evaluation: &PolicyEvaluation) -> bool {
        self.level >= Level::THREE && evaluation.maximums.len() > 1
    }

    /// Returns the first maximum that one more lease would exceed.
    pub(crate) fn exceeded<'a>(
        &self,
        evaluation: &'a PolicyEvaluation,
        sharing: &Sharing,
        count: u32,
    ) -> Option<&'a ((RuleId, String), u32)> {
        evaluation.maximums.iter().find(|(key, limit)| {
            let charge = self.maximums.get(key);
            let cost = u64::from(charge.cost(sharing, evaluation.weight(key, count)));
            cost > 0 && charge.seats + cost > u64::from(*limit)
        })
    }

    /// Returns whether one more lease would leave a waiter too few seats under a shared maximum.
    ///
    /// Returns `false` if a narrower maximum blocks the waiter anyway, because that one must drain
    /// first. At level 2 any other maximum has this effect, so two can block the waiter
    /// alternately.
    pub(crate) fn starves_waiter(
        &self,
        policy: &Compiled,
        (evaluation, sharing, count): (&PolicyEvaluation, &Sharing, u32),
        (waiter, waiter_sharing, waiter_count): (&PolicyEvaluation, &Sharing, u32),
    ) -> bool {
        // A maximum per user is narrower than one per machine, and one per rule is the broadest.
        let breadth = |rule: RuleId| match policy.rule(rule).effect {
            Effect::Maximum(_, Per::User) => 0,
            Effect::Maximum(_, Per::Machine) => 1,
            _ => 2,
        };
        // The lowest breadth of any shared maximum that lacks room for both requests, and of any
        // other maximum that blocks the waiter.
        let (mut contested, mut blocking) = (u8::MAX, u8::MAX);
        for maximum @ (key, limit) in &waiter.maximums {
            let charge = self.maximums.get(key);
            let availability = u64::from(*limit).saturating_sub(charge.seats);
            let needed = u64::from(charge.cost(waiter_sharing, waiter.weight(key, waiter_count)));
            if evaluation.maximums.contains(maximum) {
                let cost = u64::from(charge.cost(sharing, evaluation.weight(key, count)));
                if cost > 0 && cost + needed > availability {
                    contested = contested.min(breadth(key.0));
                }
            } else if needed > availability {
                if self.level < Level::THREE {
                    return false;
                }
                blocking = blocking.min(breadth(key.0));
            }
        }
        contested < u8::MAX && contested <= blocking
    }

    /// Returns the seats that must stay free for reservations after a lease that takes `cost`.
    /// Returns 0 if the lease's own reservations cover it, even when more seats are reserved
    /// than are free.
    pub(crate) fn reserved_against(
        &self,
        evaluation: &PolicyEvaluation,
        sharing: &Sharing,
        count: u32,
        cost: u64,
    ) -> u64 {
        let before = self.unused();
        let after = if evaluation.has_reservation() {
            self.unused_with(evaluation, sharing, count)
        } else {
            before
        };
        if cost + after <= before { 0 } else { after }
    }

    /// Returns whether a request's own reservations cover all its seats.
    pub(crate) fn covers(&self, evaluation: &PolicyEvaluation, count: u32) -> bool {
        u64::from(count) + self.unused_with(evaluation, &Sharing::Alone, count) <= self.unused()
    }

    /// Returns one of these reservations that has unused seats.
    pub(crate) fn unused_reservation<'a>(
        &self,
        mut among: impl Iterator<Item = &'a Reservation> + Clone,
    ) -> Option<&'a Reservation> {
        // Overlapping reservations can each look full while some of their seats are unused.
        let unused = among.clone().find(|it| self.unused_of(it) > 0);
        unused.or_else(|| among.next().filter(|_| self.level >= Level::THREE))
    }

    /// Returns the reserved seats that their members do not use.
    pub(crate) fn unused(&self) -> u64 {
        self.unused_with(&NO_RULE, &Sharing::Alone, 0)
    }

    /// Returns the seats in use of one reservation.
    pub(crate) fn used_of(&self, reservation: &Reservation) -> u64 {
        let matching = u64::from(reservation.seats) - self.unused_of(reservation);
        let assigned = self.assigned_with(&NO_RULE, &Sharing::Alone, 0);
        assigned.map_or(matching, |used| matching.min(*used.get(&reservation.rule).unwrap_or(&0)))
    }

    /// Returns the unused reserved seats after one more lease.
    fn unused_with(&self, evaluation: &PolicyEvaluation, sharing: &Sharing, count: u32) -> u64 {
        let unmatched = self.unmatched - self.fills(evaluation, sharing, count);
        // A seat that different members share on one station is assigned once for each of them.
        self.assigned_with(evaluation, sharing, count)
            .map_or(unmatched, |used| unmatched.max(self.reserved - used.values().sum::<u64>()))
    }

    /// Returns the use of each reservation after one more lease, or `None` without overlaps.
    fn assigned_with(
        &self,
        evaluation: &PolicyEvaluation,
        sharing: &Sharing,
        count: u32,
    ) -> Option<BTreeMap<RuleId, u64>> {
        let overlaps = self.overlapping > 0 || evaluation.reservations.len() > 1;
        (overlaps && self.level >= Level::THREE).then(|| {
            let own = &evaluation.reservations;
            let added = (&own[..], u64::from(self.members.get(own).cost(sharing, count)));
            let held = self.members.iter().map(|(list, charge)| (&list[..], charge.seats));
            overlap::assign(&held.chain([added]).collect::<Vec<_>>())
        })
    }

    /// Returns the unmatched reserved seats that one more lease would match.
    fn fills(&self, evaluation: &PolicyEvaluation, sharing: &Sharing, count: u32) -> u64 {
        let fills = |it: &Reservation| {
            self.unused_of(it).min(self.reservations.get(&it.rule).cost(sharing, count).into())
        };
        evaluation.reservations.iter().map(fills).sum()
    }

    pub(crate) fn unused_of(&self, reservation: &Reservation) -> u64 {
        u64::from(reservation.seats).saturating_sub(self.reservations.get(&reservation.rule).seats)
    }
}

impl Ledger {
    /// Checks a lease that would take `cost` of `free` seats against maximums and reservations.
    pub(crate) fn check_quotas(
        &self,
        quotas: &Quotas,
        demand: Demand<'_>,
        sharing: &Sharing,
        (cost, free): (u32, u64),
    ) -> Result<(), Refusal> {
        let (policy, product) = (&self.index.policy, &demand.pool().bare());
        let (evaluation, cost) = (demand.evaluation(), u64::from(cost));
        if let Some(((rule, key), seats)) =
            quotas.exceeded(evaluation, sharing, demand.count()).cloned()
        {
            let product = if key.starts_with(PRODUCT_KEY_PREFIX) {
                &demand.wanted.asked().0.bare()
            } else {
                product
            };
            return Err(policy.over_maximum(&Maximum { rule, seats, key }, product));
        }
        if cost + quotas.reserved_against(evaluation, sharing, demand.count(), cost) <= free {
            return Ok(());
        }
        let others =
            policy.reservations(product).iter().filter(|it| !evaluation.reservations.contains(it));
        quotas
            .unused_reservation(others)
            .map_or(Ok(()), |it| Err(policy.reserved(it.rule, product)))
    }

    /// Checks the rules that waiting does not satisfy: denials, and the seats that must stay
    /// unborrowed after `demand`.
    pub(crate) fn check_allowed(&self, pool: &Pool, demand: Demand<'_>) -> Result<(), Refusal> {
        if let Some(denial) = &demand.evaluation().denial {
            return Err(Refusal::clone(denial));
        }
        let Some((kept, rule)) = demand.evaluation().unborrowable else { return Ok(()) };
        let seats = self.seats_where(pool, |id| self.is_current(id)).without_overdraft().limit();
        if pool.borrowed + u64::from(demand.count()) + u64::from(kept) <= seats {
            return Ok(());
        }
        Err(PolicyRefusal::Unborrowable(self.policy().cite(rule), pool.name.bare(), kept).into())
    }

    /// Returns whether the policy lets a requester list the holders of a product.
    pub fn may_list_holders(
        &self,
        subject: &Subject,
        requester: &Requester,
        product: &ProductName,
    ) -> bool {
        let pool = self.index.prices.pools(product).first().copied().unwrap_or(product);
        self.policy_decision(subject, requester, (product, pool, false), (None, false))
            .may_list_holders
    }

    /// Evaluates the policy for `product`, with the vendor of `pool`. With `is_named_only`, only
    /// the rules that name the product apply.
    fn policy_decision(
        &self,
        subject: &Subject,
        requester: &Requester,
        (product, pool, is_named_only): (&ProductName, &ProductName, bool),
        (version, borrowed): (Option<Version>, bool),
    ) -> Decision {
        let who = Who {
            subject: subject.as_str(),
            user: requester.user.as_ref().map(|user| self.trimmed(user.as_str())),
            machine: requester.machine.as_ref().map(Name::as_str),
            address: requester.address,
            user_authenticated: requester.user_authenticated,
            machine_authenticated: requester.machine_authenticated,
        };
        let vendor = self.vendor_for_rules(&subject.pool(pool));
        let context = Context { vendor, version, borrowed };
        self.index.policy.decide_in(&who, product, context, is_named_only)
    }

    /// Evaluates the policy for a request with this version and borrowing period.
    pub(crate) fn evaluate_policy_with(
        &self,
        demand: Demand<'_>,
        asked: (Option<Version>, Option<u64>),
    ) -> PolicyEvaluation {
        let (own, payments) = (&demand.wanted.product, demand.wanted.payments());
        let first = payments.first().filter(|_| self.licenses_of(own).is_empty());
        let pool = first.map_or(own, |it| &it.pool);
        let of = |product, is_named_only| {
            let mut evaluation = self.evaluate_policy_for(
                demand.subject,
                &demand.checkout().requester,
                (product, pool, is_named_only),
                asked,
            );
            // Rules match a machine by its name, and count it by its label.
            for ((rule, key), _) in &mut evaluation.maximums {
                if let Some(counted) = demand.counted()
                    && matches!(
                        self.index.policy.rule(*rule).effect,
                        Effect::Maximum(_, Per::Machine)
                    )
                {
                    *key = counted.machine.to_string();
                }
            }
            evaluation
        };
        match &demand.wanted.priced {
            Some(priced) => of(&priced.product, false).in_pool(of(pool, true), priced),
            None => payments.iter().fold(of(own, false), |evaluation, it| {
                let named =
                    self.with_project(of(&it.pool, true), &it.pool, demand.wanted.project());
                evaluation.with_pool(named, it)
            }),
        }
    }

    /// Evaluates the policy for one product. See [`Self::policy_decision`] for `scope`.
    pub(crate) fn evaluate_policy_for(
        &self,
        subject: &Subject,
        requester: &Requester,
        scope @ (product, ..): (&ProductName, &ProductName, bool),
        (version, borrow_ms): (Option<Version>, Option<u64>),
    ) -> PolicyEvaluation {
        let decision =
            self.policy_decision(subject, requester, scope, (version, borrow_ms.is_some()));
        PolicyEvaluation {
            idle_ms: decision.idle_ms,
            idle_waiting_ms: decision.idle_waiting_ms,
            ttl_max_ms: decision.ttl_max_ms,
            ttl_min_ms: decision.ttl_min_ms,
            unborrowable: decision.unborrowable.filter(|_| borrow_ms.is_some()),
            denial: self
                .index
                .policy
                .check(&decision, &product.bare(), borrow_ms)
                .err()
                .map(Box::new),
            license_rules: decision.license_rules,
            project: decision.project,
            priced_count: 0,
            pools: Vec::new(),
            priority: decision.priority,
            reservations: decision.reservations,
            maximums: decision
                .maximums
                .into_iter()
                .map(|it| ((it.rule, it.key), it.seats))
                .collect(),
        }
    }

    /// Adds the denial of a request that lacks a required project.
    pub(crate) fn with_project(
        &self,
        mut evaluation: PolicyEvaluation,
        product: &ProductName,
        project: Option<&Name>,
    ) -> PolicyEvaluation {
        if let (None, Some(rule)) = (&evaluation.denial, evaluation.project.take()) {
            let checked =
                self.policy().check_project(rule, &product.bare(), project.map(Name::as_str));
            evaluation.denial = checked.err().map(Box::new);
        }
        evaluation
    }

    /// Evaluates the policy for a request, and returns `None` if no rule applies. A request for
    /// several products has the lowest of their priorities in every queue.
    pub(crate) fn evaluate_policy<'a>(
        &self,
        demand: Demand<'_>,
        group: impl Iterator<Item = &'a WantedSeats>,
    ) -> Option<Arc<PolicyEvaluation>> {
        if self.index.policy.is_empty() {
            return None;
        }
        let of = |wanted: &WantedSeats| {
            self.evaluate_policy_with(
                wanted.by(demand.subject),
                (wanted.version, wanted.checkout().borrow_ms),
            )
        };
        let wanted = demand.wanted;
        let mut evaluation = self.with_project(of(wanted), wanted.asked().0, wanted.project());
        evaluation.priority =
            group.map(|other| of(other).priority).fold(evaluation.priority, i32::min);
        (evaluation != NO_RULE).then(|| Arc::new(evaluation))
    }

    /// Evaluates the policy in force for a live or queued request.
    pub(crate) fn evaluate_current_policy(&self, id: LeaseId) -> Option<Arc<PolicyEvaluation>> {
        let demand = self.state.demand(id)?;
        let group = demand.checkout().group.iter().filter_map(|id| self.state.demand(*id));
        self.evaluate_policy(demand, group.map(|member| member.wanted))
    }

    /// Evaluates the policy for every live and queued request, and rebuilds the counters.
    pub(crate) fn evaluate_policy_for_all(&mut self) {
        let ids: Vec<LeaseId> = self.index.deadlines.iter().map(|(_, id)| *id).collect();
        for id in ids {
            let Some(demand) = self.state.demand(id) else { continue };
            let evaluation = self.evaluate_current_policy(id);
            if evaluation != demand.wanted.evaluation
                && let Some(wanted) =
                    self.state.requests.unhashed_mut(&id).and_then(Request::wanted_mut)
            {
                wanted.evaluation = evaluation;
            }
        }
        self.index.recount(&self.state);
    }
}

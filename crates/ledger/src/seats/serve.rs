//! Granting freed seats to waiters (S10, L6).
//!
//! Invariant: between two commands, no waiter could be served. A new request can therefore be tried
//! directly, because no waiter ahead of it can use or has claimed the seats that it gets.
//!
//! The `mark_` methods record in [`Entry::rechecks`] which queues a change may have unblocked.
//! [`Ledger::serve_queues`] then serves those queues.

use std::collections::{BTreeMap, BTreeSet};

use license::product::{LicenseId, ProductName};

use crate::command::{LeaseId, Refusal};
use crate::event::Event;
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::PRODUCTS;
use crate::name::Subject;
use crate::seats::admission::{Admitted, Blocked, Line};
use crate::seats::charge::{Rules, Sharing};
use crate::seats::checkout::Demand;
use crate::seats::claims::Claims;
use crate::seats::headroom::Headroom;
use crate::seats::placement::Stage;
use crate::seats::pool::{Pool, Queued, Rank, Turn};
use crate::seats::quota::NO_RULE;
use crate::seats::requests::{Lease, Request, RequestState};
use crate::time::ClusterTime;
use crate::view::Service;

impl Ledger {
    /// Returns whether the queues of all products are served. They are not during a grant freeze,
    /// or while the leader has suspended grants.
    pub fn hands_on(&self) -> bool {
        self.quiet_until().is_none() && !self.withholds()
    }

    /// Returns whether the leader has suspended grants and renewals, because it may not be entitled
    /// to make them.
    pub fn withholds(&self) -> bool {
        self.state.scalars.withheld
    }

    /// Returns whether the grant freeze of a product blocks the waiter with this turn.
    pub(crate) fn is_frozen_for(&self, product: &ProductName, turn: Turn) -> bool {
        turn.rank() != Rank::Running && self.frozen_until(product).is_some()
    }

    /// Marks every queue for a full recheck, unless grants are frozen or suspended.
    pub(crate) fn mark_all_queues(&mut self, entry: &mut Entry) {
        if self.hands_on() {
            self.index.queued.iter().for_each(|product| entry.rechecks.mark_all_waiters(product));
        }
    }

    /// Like [`Self::mark_all_queues`]. From level 7 it also does so during a grant freeze, in which
    /// running programs and the products that have opened are served.
    pub(crate) fn mark_queues_for_policy(&mut self, entry: &mut Entry) {
        if self.hands_on() || (self.level() >= Level::SEVEN && !self.withholds()) {
            self.index.queued.iter().for_each(|product| entry.rechecks.mark_all_waiters(product));
        }
    }

    /// Marks queues for a recheck after a lease has left its pools. Returns the seats that it
    /// freed.
    pub(crate) fn mark_lease_removed(
        &self,
        lease: &Lease,
        subject: &Subject,
        entry: &mut Entry,
    ) -> u32 {
        let (mut freed, parts) = (0, lease.wanted.by(subject).in_each_pool());
        for demand in parts {
            freed += self.mark_lease_removed_in(lease, demand, entry) / demand.price();
        }
        let Some(pool) = self.index.pools.get(&lease.wanted.product) else { return freed };
        // Other products may wait for the tokens that were held back for this one.
        if !pool.queue.is_empty() && (freed > 0 || lease.wanted.evaluation().has_maximum())
            || pool.is_listed
        {
            entry.rechecks.mark_freed_seats(&pool.name);
        }
        freed
    }

    /// Does the work of `mark_lease_removed` for one pool, and returns the amount in that pool's
    /// unit.
    fn mark_lease_removed_in(&self, lease: &Lease, demand: Demand<'_>, entry: &mut Entry) -> u32 {
        let (product, parts) = (demand.pool(), demand.parts(lease.charged));
        let Some(pool) = self.index.pools.get(product) else { return parts.map(|it| it.1).sum() };
        let mut freed = 0;
        for (license, count) in parts {
            let sharing = self.sharing(license, demand);
            let seats = pool.charges.get(&license).cost(&sharing, count);
            freed += seats;
            if !matches!(sharing, Sharing::Shared(_)) {
                continue;
            }
            // While the license was over its limit, no waiter could share a station's seat.
            let availability = self.availability_on(pool, license);
            if !availability.is_over() && availability.less(seats.into()).is_over() {
                entry.rechecks.mark_all_waiters(product);
            }
            // The user may now be below a maximum, and able to share a seat on another machine.
            if let Some(user) = &demand.requester().user
                && (lease.wanted.evaluation().has_maximum() || demand.evaluation().has_maximum())
            {
                entry.rechecks.mark_waiters(product, pool.turns_of(user));
            }
        }
        if demand.payment.is_some() {
            entry.rechecks.mark_freed_seats(product);
            self.mark_other_pools(pool, entry);
        }
        freed
    }

    /// Marks queues for a recheck before a lease is charged. Other waiters of its station may share
    /// its seats or, on an exclusive license, must be refused.
    pub(crate) fn mark_lease_added(&self, lease: &Lease, subject: &Subject, entry: &mut Entry) {
        let payers = self.payers(lease.wanted.by(subject));
        for (pool, demand) in payers.filter(|(pool, _)| !pool.queue.is_empty() || pool.is_listed) {
            for (license, count) in demand.parts(lease.charged) {
                let sharing = self.sharing(license, demand);
                if let Some(station) = sharing.station()
                    && pool.charges.get(&license).cost(&sharing, count) > 0
                {
                    entry.rechecks.mark_waiters(&pool.name, pool.turns_of(station));
                }
            }
            // A seat that counts toward several reservations leaves more seats unreserved.
            if demand.evaluation().has_reservation() {
                entry.rechecks.mark_freed_seats(&pool.name);
            }
            self.mark_claims_changed(&pool.name, entry);
        }
    }

    /// Marks queues for a recheck, because the claims of large waiters may have changed.
    pub(crate) fn mark_claims_changed(&self, product: &ProductName, entry: &mut Entry) {
        let pools = self.index.pools.get(product).into_iter().flat_map(|it| self.paying_pools(it));
        for (pool, _) in pools.filter(|(it, _)| !(it.large.is_empty() && it.capped.is_empty())) {
            entry.rechecks.mark_freed_seats(&pool.name);
            self.mark_linked_products(&pool.name, entry);
        }
    }

    /// Serves all queues that are marked for a recheck.
    pub(crate) fn serve_queues(&mut self, entry: &mut Entry) {
        entry.rechecks.0.iter().filter(|it| it.1.all_waiters).for_each(|it| self.reprice(it.0));
        loop {
            // A token pool's queue orders the waiters of all its products, so it is served first.
            let is_unlisted =
                |name: &&_| self.index.pools.get(*name).is_none_or(|it| !it.is_listed);
            let mut names = entry.rechecks.0.keys();
            let Some(product) = names.clone().find(is_unlisted).or(names.next()).cloned() else {
                return;
            };
            let recheck = entry.rechecks.0.remove(&product).unwrap_or_default();
            self.serve_queue(&product, recheck, entry);
        }
    }

    /// Makes one pass over the queues of a product and of its token pools, in order. It skips
    /// requests that no free seat suits. Only a grant or a refusal causes another pass.
    fn serve_queue(&mut self, product: &ProductName, recheck: Recheck, entry: &mut Entry) {
        let pools = self.index.pools.get(product).into_iter().flat_map(|it| self.token_pools(it));
        let pending = |(pool, _): (&Pool, _)| {
            (pool.name.clone(), entry.rechecks.0.remove(&pool.name).unwrap_or_default())
        };
        let mut queues = Vec::from_iter(pools.filter(|it| !it.0.queue.is_empty()).map(pending));
        queues.push((product.clone(), recheck));
        // The next waiter of each queue, cached until it is tried or something changes.
        let (mut from, mut next) = (Turn::FIRST, vec![None; queues.len()]);
        loop {
            for ((name, recheck), next) in queues.iter().zip(&mut next) {
                let find = || self.next_to_try(name, from, recheck).map(|it| (it.turn, it.lease));
                next.get_or_insert_with(find);
            }
            let Some(&(turn, lease)) = next.iter().flatten().flatten().min() else { return };
            from = from.max(turn.next());
            self.serve(lease, entry);
            let is_settled = !self.is_waiting(lease);
            for ((name, recheck), next) in queues.iter_mut().zip(&mut next) {
                recheck.turns.remove(&turn);
                next.take_if(|it| is_settled || *it == Some((turn, lease)));
                if let Some(mut new) = entry.rechecks.0.remove(name) {
                    *next = None;
                    recheck.turns.extend(std::mem::take(&mut new.turns));
                    if new.freed || new.all_waiters {
                        entry.rechecks.0.insert(name.clone(), new);
                    }
                }
            }
        }
    }

    /// Returns the first waiter to try: one from `from` on that a free seat may suit, or one that
    /// is marked individually in `recheck`.
    fn next_to_try(&self, product: &ProductName, from: Turn, recheck: &Recheck) -> Option<&Queued> {
        let pool = self.index.pools.get(product).filter(|_| !self.withholds())?;
        let is_unfrozen = |queued: &&Queued| !self.is_frozen_for(product, queued.turn);
        // Running programs are at the head, so this saves a search of a frozen queue.
        pool.queue.front().filter(is_unfrozen)?;
        let suited = if recheck.all_waiters
            && (self.level() >= Level::TWO || self.counts_stations_in(pool))
        {
            pool.queue.get(pool.ahead_of(from))
        } else {
            self.next_that_may_fit(pool, from)
        };
        let marked = recheck.turns.iter().find_map(|turn| pool.queued(*turn));
        suited.into_iter().chain(marked).min_by_key(|queued| queued.turn).filter(is_unfrozen)
    }

    /// Skips waiters that certainly cannot use the free seats, without trying to admit them.
    fn next_that_may_fit<'a>(&'a self, pool: &'a Pool, from: Turn) -> Option<&'a Queued> {
        let highest = self.vacancy(pool)?;
        // Claims are expensive, so compute them only after the cheaper filters have left a waiter.
        let mut short_line = 0;
        let waiters =
            pool.queue.range(pool.ahead_of(from)..).filter(|it| highest.covers(it.version));
        // A license that is for other users, or lacks features, may stay vacant however long
        // the queue is.
        let (mut has_vacancy, policy) = (BTreeMap::new(), self.policy());
        let names_licenses = !policy.by_license().is_empty();
        let is_vacant_for =
            |waiter, id| self.is_open_to(waiter, id) && self.availability_on(pool, id).free() > 0;
        let waiters = waiters.filter(|&it| {
            let demand = names_licenses.then(|| self.state.demand(it.lease)).flatten();
            let rules = demand.map_or(&[][..], |it| &it.wanted.evaluation().license_rules);
            let is_allowed = |id: &&LicenseId| policy.withholding_rule(rules, **id).is_none();
            let find = || pool.licenses.iter().filter(is_allowed).any(|id| is_vacant_for(it, *id));
            (it.restricted.is_none() && it.features == 0 && !names_licenses)
                || *has_vacancy.entry((&it.restricted, it.features, rules)).or_insert_with(find)
        });
        let mut waiters = waiters
            .filter(|it| {
                !(pool.large.contains_key(&it.turn) && self.is_short(it.lease, &mut short_line))
            })
            .peekable();
        waiters.peek()?;
        let first = pool.queue.get(pool.ahead_of(from))?.turn.of_product();
        let (mut free, mut reserved) = (BTreeMap::new(), BTreeMap::new());
        let mut free_in = |pool: &'a Pool, is_reserved: bool| {
            *free.entry((&pool.name, is_reserved && pool.is_listed)).or_insert_with(|| {
                let claims = self.claims(pool, first);
                let yields_to_reservations = pool.is_listed && !is_reserved;
                let claims =
                    if yields_to_reservations { claims } else { claims.without_reservations() };
                self.free(pool, &claims, Stage::Overdraft)
            })
        };
        if free_in(pool, true) == 0 {
            return None;
        }
        let reuses_seats = self.counts_stations_in(pool) || !pool.lingering.is_empty();
        let mut headroom = Headroom::new(self, pool);
        let mut fits = |here: &'a Pool, queued: &'a Queued| {
            let (evaluation, count) =
                (queued.evaluation.as_deref().unwrap_or(&NO_RULE), queued.count);
            // Cached, because overlapping reservations make this expensive.
            let key = (&here.name, &evaluation.reservations, count);
            let reserved = *reserved.entry(key).or_insert_with(|| {
                here.quotas.reserved_against(evaluation, &Sharing::Alone, count, count.into())
            });
            u64::from(count) + reserved <= free_in(here, evaluation.has_reservation())
                && here.quotas.exceeded(evaluation, &Sharing::Alone, count).is_none()
                && !(here.name == pool.name
                    && headroom.is_held((evaluation, &Sharing::Alone, count), queued.turn))
        };
        let mut blocked = None;
        for queued in waiters {
            let (own, wanted) = self.in_own_queue(queued).unwrap_or((pool, queued));
            // A batch of jobs queues equal requests in a row, so skip those equal to a blocked one.
            let request = Some((&own.name, wanted.count, &wanted.evaluation));
            let pays_alone = || own.licenses.is_empty() && self.token_pools(own).count() == 1;
            if (blocked != request
                && fits(own, wanted)
                && (queued.paid_for.is_none() || !pays_alone() || fits(pool, queued)))
                || (reuses_seats && self.may_reuse(own, queued.lease))
            {
                return Some(queued);
            }
            blocked = request;
        }
        None
    }

    /// Returns the product's pool and queue entry for a waiter in a token pool.
    fn in_own_queue(&self, queued: &Queued) -> Option<(&Pool, &Queued)> {
        let own = self.index.pools.get(queued.paid_for.as_ref()?)?;
        Some((own, own.queued(queued.turn.of_product())?))
    }

    /// Returns whether a waiter for many products (level 3) certainly lacks seats of one. The
    /// search starts at `line` and sets it to that product, which the next waiter often lacks too.
    fn is_short(&self, id: LeaseId, line: &mut usize) -> bool {
        let group = self.state.demand(id).map_or(&[][..], |demand| &demand.checkout().group);
        let lacks_seats = |member: LeaseId| {
            let demand = self.state.demand(member)?;
            let pool = self.index.pools.get(&demand.wanted.product)?;
            let (evaluation, count) = (demand.wanted.evaluation(), demand.count());
            let is_short = self.free(pool, &Claims::default(), Stage::Overdraft) < count.into()
                || pool.quotas.exceeded(evaluation, &Sharing::Alone, count).is_some();
            Some(is_short && pool.lingering.is_empty() && !self.counts_stations_in(pool))
        };
        if group.len() as u64 <= PRODUCTS.before {
            return false;
        }
        let mut lines = (0..group.len()).map(|step| (*line + step) % group.len());
        let found = lines.find(|at| lacks_seats(group[*at]) == Some(true));
        *line = found.unwrap_or(0);
        found.is_some()
    }

    /// Returns whether a waiter can reuse lingering seats, or share its station's within
    /// its maximums.
    fn may_reuse(&self, pool: &Pool, id: LeaseId) -> bool {
        let Some(demand) = self.state.demand(id) else { return false };
        let charges = || self.payers(demand).flat_map(|(payer, _)| payer.charges.iter());
        let shares = |license| {
            let sharing = self.sharing(license, demand);
            charges().any(|(_, charge)| charge.is_shared_with(&sharing))
                && pool
                    .quotas
                    .exceeded(demand.wanted.evaluation(), &sharing, demand.count())
                    .is_none()
        };
        self.paying_licenses(pool).any(shares) || !self.lingering_for(demand).leases.is_empty()
    }

    /// Returns whether a serving license of the pool counts stations, so that admission depends on
    /// which stations have seats.
    fn counts_stations_in(&self, pool: &Pool) -> bool {
        self.paying_licenses(pool).any(|id| {
            self.service(id) == Service::Serving
                && self.rules(id).is_some_and(Rules::counts_stations)
        })
    }

    /// Grants one queued request if it has not timed out and can be served (S10).
    fn serve(&mut self, id: LeaseId, entry: &mut Entry) {
        let Some((waiting, request)) = self.waiting(id) else { return };
        if waiting.due() <= self.clock() {
            return self.expire_if_due(id, entry);
        }
        if !waiting.wanted.alternatives().is_empty() {
            return self.serve_alternative(id, entry);
        }
        if self.is_short(id, &mut 0) {
            return;
        }
        let (group, since) = (self.group(id), waiting.since);
        let turn = self.waiting(group[0]).map_or(waiting, |first| first.0).turn();
        let request = request.with(RequestState::Open);
        let line = |id| Some(Line { id, wanted: self.waiting(id)?.0.wanted.clone() });
        let lines: Vec<_> = group.into_iter().filter_map(line).collect();
        if lines.iter().any(|line| self.is_frozen_for(&line.wanted.product, turn)) {
            return;
        }
        // Earlier waiters for its other products go first, so defer it to the pass over those.
        let mut others = lines
            .iter()
            .map(|line| &line.wanted.product)
            .filter(|it| **it != waiting.wanted.product);
        if let Some(pending) = others.find(|product| entry.rechecks.0.contains_key(*product)) {
            return entry.rechecks.mark_waiters(pending, [turn].into_iter());
        }
        match self.admit(&request.subject, &lines, turn) {
            Ok(admitted) => self.grant_waiter(&request, lines, admitted, since, entry),
            // A waiter stays queued if a license does not serve (S12), but not if a
            // rule refuses it.
            Err(Blocked { may_wait: false, refusal, .. }) if is_rule_refusal(&refusal) => {
                self.end_wait(id, refusal, entry);
            }
            Err(_) => {}
        }
    }

    /// Grants a request that was queued at `since`, and emits the reply for its caller.
    pub(crate) fn grant_waiter(
        &mut self,
        request: &Request,
        lines: Vec<Line>,
        admitted: Vec<Admitted>,
        since: ClusterTime,
        entry: &mut Entry,
    ) {
        let (lease, log_id) = (lines[0].id, entry.log_id());
        let (lines, waited_ms) =
            (lines.into_iter().zip(admitted), self.clock().millis_since(since));
        let outcome = self.grant_all(request, lines, (log_id, Some(waited_ms)), entry);
        let reply = Box::new(entry.reply(log_id, outcome));
        entry.events.push(Event::Settled { lease, reply });
    }
}

/// Returns whether a license term or the site policy causes the refusal.
pub(crate) fn is_rule_refusal(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::StationHolds { .. } | Refusal::Rule(_) | Refusal::Policy(_))
}

/// The queues to recheck, by product, because some of their waiters may now be served.
#[derive(Default)]
pub(crate) struct Rechecks(BTreeMap<ProductName, Recheck>);

/// Which waiters of one queue to recheck, besides those that a free seat suits.
#[derive(Default)]
struct Recheck {
    /// Whether seats were freed, or are no longer claimed or reserved.
    freed: bool,
    /// Whether to recheck every waiter, as after a change to the licenses or the policy.
    all_waiters: bool,
    /// Individual waiters to recheck, for example because they can now share a seat.
    turns: BTreeSet<Turn>,
}

impl Rechecks {
    pub(crate) fn mark_freed_seats(&mut self, product: &ProductName) {
        self.of(product).freed = true;
    }

    pub(crate) fn mark_all_waiters(&mut self, product: &ProductName) {
        self.of(product).all_waiters = true;
    }

    pub(crate) fn mark_waiters(
        &mut self,
        product: &ProductName,
        turns: impl Iterator<Item = Turn>,
    ) {
        let mut turns = turns.peekable();
        if turns.peek().is_some() {
            self.of(product).turns.extend(turns);
        }
    }

    fn of(&mut self, product: &ProductName) -> &mut Recheck {
        self.0.entry(product.clone()).or_default()
    }
}

//! Deciding whether a request gets its seats now, and granting them.

use std::iter;

use license::product::LicenseId;

use crate::command::{LeaseId, LogId, Outcome, Refusal, RuleRefusal, Standing, Token};
use crate::ledger::{Entry, Ledger};
use crate::name::Subject;
use crate::policy::PolicyRefusal;
use crate::seats::charge::Sharing;
use crate::seats::checkout::Demand;
use crate::seats::claims::Claims;
use crate::seats::headroom::Headroom;
use crate::seats::linger::Reuse;
use crate::seats::placement::{Placement, Stage};
use crate::seats::pool::{Pool, Turn};
use crate::seats::requests::{GrantRecord, Lease, Request, RequestState, WantedSeats};
use crate::usage::Fact;

/// One product of a request, and the id of its future lease.
pub(crate) struct Line {
    pub(crate) id: LeaseId,
    pub(crate) wanted: WantedSeats,
}

/// The seats found for one line.
pub(crate) struct Admitted {
    placement: Placement,
    reuse: Reuse,
}

/// Why a request is not granted now.
pub(crate) struct Blocked {
    pub(crate) refusal: Refusal,
    /// Whether the request may be queued, because waiting can lift the refusal.
    pub(crate) may_wait: bool,
    /// The index of the line that was refused.
    pub(crate) line: usize,
}

impl Blocked {
    pub(crate) fn temporary(refusal: Refusal) -> Self {
        Self { refusal, may_wait: true, line: 0 }
    }

    pub(crate) fn permanent(refusal: Refusal) -> Self {
        Self { refusal, may_wait: false, line: 0 }
    }

    /// Returns whether the suitable seats were taken, as opposed to reserved or limited by a rule.
    pub(crate) fn found_no_seat(&self) -> bool {
        match &self.refusal {
            Refusal::Rule(rule) => rule.is_shortage(),
            other => matches!(other, Refusal::NoSeatFree { .. }),
        }
    }
}

impl Ledger {
    /// Finds seats for all lines or for none, and leaves the ledger unchanged.
    pub(crate) fn admit(
        &mut self,
        subject: &Subject,
        lines: &[Line],
        turn: Turn,
    ) -> Result<Vec<Admitted>, Blocked> {
        let mut counted = Vec::new();
        let admitted = self.admit_each(subject, lines, turn, &mut counted);
        for (license, wanted) in counted {
            self.index
                .each_pool(wanted.by(subject), |pool, rules, it| pool.uncount(rules, license, it));
        }
        admitted
    }

    /// Admits the lines in order. A line that shares a token pool with a later one is temporarily
    /// counted in that pool, and added to `counted` so that the caller can undo this.
    fn admit_each(
        &mut self,
        subject: &Subject,
        lines: &[Line],
        turn: Turn,
        counted: &mut Vec<(LicenseId, WantedSeats)>,
    ) -> Result<Vec<Admitted>, Blocked> {
        let (mut admitted, mut shortage) = (Vec::with_capacity(lines.len()), None);
        let has_prices =
            lines.iter().any(|it| it.wanted.priced.is_some() || it.wanted.payments.is_some());
        for (line, Line { wanted, .. }) in lines.iter().enumerate() {
            let demand = wanted.by(subject);
            let shared_with = |others: &[Line]| {
                let is_in = |pool, it: &Line| {
                    it.wanted.by(subject).in_each_pool().any(|it| it.pool() == pool)
                };
                let mut parts = demand.in_each_pool().filter(|_| has_prices);
                parts.find(|part| others.iter().any(|it| is_in(part.pool(), it)))
            };
            let shared = shared_with(&lines[..line]);
            shared
                .map_or(Ok(()), |part| self.check_possible_together(part, lines))
                .map_err(|refusal| Blocked { line, ..Blocked::permanent(refusal) })?;
            let mut reuse = match shared {
                Some(part) if part.payment.is_none() => Reuse::default(),
                _ => self.lingering_for(demand),
            };
            let with_request =
                |&(id, kept): &(LeaseId, u32)| Some((id, self.state.requests.get(&id)?, kept));
            let replaced = || reuse.leases.iter().filter_map(with_request);
            // Only the last lease can be replaced in part.
            let rest = replaced().find(|(_, _, kept)| *kept > 0).map(|(id, request, kept)| {
                let mut rest = request.clone();
                rest.reduce(kept);
                (id, rest)
            });
            replaced().for_each(|(id, request, _)| self.index.unlink(id, request));
            rest.iter().for_each(|(id, rest)| self.index.link(*id, rest));
            let mut placement = self.admit_line(demand, turn, reuse.covers);
            rest.iter().for_each(|(id, rest)| self.index.unlink(*id, rest));
            replaced().for_each(|(id, request, _)| self.index.link(id, request));
            // Tokens do not linger, so they must not replace lingering seats.
            let lingering = reuse.inherited.map_or(0, |it| it.seats);
            let avoids_linger = |paid: u32| paid > 0 && demand.count() - paid < lingering;
            if placement.as_ref().is_ok_and(|it| avoids_linger(it.paid_seats())) {
                (reuse, placement) = (Reuse::default(), self.admit_line(demand, turn, false));
            }
            if let Ok(placement) = &placement
                && shared_with(&lines[line + 1..]).is_some()
            {
                let (mut wanted, license) = (wanted.clone(), placement.license);
                placement.clone().store(&mut wanted);
                self.index.each_pool(wanted.by(subject), |pool, rules, it| {
                    pool.count(rules, license, it)
                });
                counted.push((license, wanted));
            }
            match placement.map_err(|blocked| Blocked { line, ..blocked }) {
                Ok(placement) => admitted.push(Admitted { placement, reuse }),
                Err(blocked) if blocked.may_wait => shortage = shortage.or(Some(blocked)),
                Err(blocked) => return Err(blocked),
            }
        }
        shortage.map_or(Ok(admitted), Err)
    }

    /// Finds seats for one line. With `has_seats`, the caller's lingering seats cover the request,
    /// so it yields to neither waiters nor reservations.
    pub(crate) fn admit_line(
        &self,
        demand: Demand<'_>,
        turn: Turn,
        has_seats: bool,
    ) -> Result<Placement, Blocked> {
        let product = || demand.wanted.product.bare();
        let Some(pool) = self.index.pools.get(&demand.wanted.product) else {
            return Err(Blocked::permanent(Refusal::UnknownProduct { product: product() }));
        };
        self.check_allowed(pool, demand).map_err(Blocked::permanent)?;
        let turn = if has_seats { Turn::FIRST } else { turn };
        let mut claims = self.claims(pool, turn);
        // Even if more seats are reserved than exist, each reservation serves its own members.
        if claims.reservation().is_some()
            && (has_seats || pool.quotas.covers(demand.evaluation(), demand.count()))
        {
            claims = claims.without_reservations();
        }
        let is_claimed = || self.paying_pools(pool).any(|(payer, _)| claims.has_waiters_in(payer));
        let shortage = match self.place_request(pool, demand, &claims, (turn, has_seats)) {
            Ok(placement) => return Ok(placement),
            Err(Refusal::NoSeatFree { .. }) if is_claimed() => {
                RuleRefusal::HeldForQueue { product: product() }.into()
            }
            Err(Refusal::NoSeatFree { product, .. }) if demand.count() > 1 => {
                let (count, taken) = (demand.count(), self.taken_of_suitable(pool, demand));
                let suits = self.suitability(demand);
                let capacity = self.seats_where(pool, |id| suits(pool, id, demand).is_ok()).limit();
                RuleRefusal::TooFewFree { product, count, taken: taken.min(capacity), capacity }
                    .into()
            }
            Err(Refusal::NoSeatFree { product, capacity }) => {
                let capacity = self.suitable_seats(pool, demand).unwrap_or(capacity);
                Refusal::NoSeatFree { product, capacity }
            }
            Err(full) if is_shortage(&full) => full,
            Err(unsigned @ Refusal::TermUnsigned { .. }) => {
                return Err(Blocked::temporary(unsigned));
            }
            Err(refusal) => return Err(Blocked::permanent(refusal)),
        };
        self.check_possible(pool, demand).map_err(Blocked::permanent)?;
        Err(Blocked::temporary(shortage))
    }

    /// Checks a placement against the maximums and reservations of its product.
    pub(crate) fn check_product_limits(
        &self,
        pool: &Pool,
        demand: Demand<'_>,
        placement: &Placement,
        claims: &Claims,
        (turn, has_seats): (Turn, bool),
    ) -> Result<(), Refusal> {
        if self.index.policy.is_empty() {
            return Ok(());
        }
        let free = if has_seats { u64::MAX } else { self.free(pool, claims, Stage::Overdraft) };
        self.check_limits(pool, demand, placement, (free, turn))
    }

    /// Checks a placement that takes some of `free` seats against maximums and reservations.
    pub(crate) fn check_limits(
        &self,
        pool: &Pool,
        demand: Demand<'_>,
        placement: &Placement,
        (free, turn): (u64, Turn),
    ) -> Result<(), Refusal> {
        let sharing = self.sharing(placement.license, demand);
        // A station may have paid part of a price already, and then needs less than a free seat.
        let free = if placement.paid_seats() > 0 { free.max(placement.cost.into()) } else { free };
        self.check_quotas(&pool.quotas, demand, &sharing, (placement.cost, free))?;
        let request = (demand.evaluation(), &sharing, demand.count());
        if placement.cost > 0 && Headroom::new(self, pool).is_held(request, turn) {
            return Err(RuleRefusal::HeldForQueue { product: demand.wanted.product.bare() }.into());
        }
        Ok(())
    }

    /// Refuses a request that would not fit even if every seat were free.
    fn check_possible(&self, pool: &Pool, demand: Demand<'_>) -> Result<(), Refusal> {
        if demand.count() > 1 || demand.wanted.payments.is_some() {
            self.could_hold(pool, demand)?;
        }
        let mut parts = self.payers(demand).map(|(payer, part)| {
            (payer, Demand { count: self.minimum_from_pool(payer, demand), ..part })
        });
        parts.try_for_each(|(payer, part)| self.check_limits_when_free(payer, part))
    }

    fn check_limits_when_free(&self, pool: &Pool, demand: Demand<'_>) -> Result<(), Refusal> {
        let seats = self.seats_where(pool, |id| self.is_current(id)).limit();
        self.check_quotas(
            &pool.quotas.without_leases(),
            demand,
            &Sharing::Alone,
            (demand.count(), seats),
        )
    }

    /// Refuses lines whose sum could never fit in a pool, unless they share their station's seats.
    fn check_possible_together(&self, demand: Demand<'_>, lines: &[Line]) -> Result<(), Refusal> {
        let Some(pool) = self.index.pools.get(demand.pool()) else { return Ok(()) };
        let mut current = pool.licenses.iter().filter(|id| self.is_current(**id)).peekable();
        if current.peek().is_none()
            || current.any(|id| matches!(self.sharing(*id, demand), Sharing::Shared(_)))
        {
            return Ok(());
        }
        let together =
            lines.iter().map(|it| self.minimum_from_pool(pool, it.wanted.by(demand.subject)));
        let count = together.fold(0, u32::saturating_add);
        let most = self.seats_where(pool, |id| self.is_current(id)).limit();
        if u64::from(count) > most {
            return Err(RuleRefusal::CountTooHigh { product: pool.name.bare(), count, most }.into());
        }
        self.check_limits_when_free(pool, Demand { count, ..demand })
    }

    /// Grants every line, and returns the outcome of the first. Each lease takes its subject,
    /// digest and `not_after` from `request`.
    pub(crate) fn grant_all(
        &mut self,
        request: &Request,
        lines: impl Iterator<Item = (Line, Admitted)>,
        (log_id, waited_ms): (LogId, Option<u64>),
        entry: &mut Entry,
    ) -> Outcome {
        let (subject, mut first) = (&request.subject, None);
        let mut log_ids = iter::once(log_id);
        for (Line { id, mut wanted }, Admitted { placement, reuse }) in lines {
            reuse.leases.into_iter().for_each(|(id, kept)| self.reduce(id, kept, entry));
            if reuse.inherited.is_some() {
                wanted.accounting_mut().replaced = reuse.inherited;
            }
            let log_id = log_ids.next().unwrap_or_else(|| entry.log_id());
            for license in placement.licenses() {
                self.note_use(
                    license,
                    &wanted.checkout().requester,
                    wanted.counted.as_deref(),
                    entry,
                );
            }
            let cost = placement.cost;
            let lease = self.new_lease(subject, wanted, placement, log_id);
            self.record_lease_duration(&lease);
            self.mark_lease_added(&lease, subject, entry);
            let fact =
                Fact::Granted { seat: lease.held(subject), ttl: lease.wanted.ttl(), waited_ms };
            entry.note_lease_context(&lease, subject);
            entry.note_with(fact, self.optional_seat_detail(&lease, subject, cost));
            let standing = Standing::Live { deadline: lease.deadline };
            first.get_or_insert_with(|| Outcome::Granted(lease.grant.to_grant(id), standing));
            self.put(id, request.with(RequestState::Live(Box::new(lease))));
        }
        first.unwrap_or(Outcome::Refused(Refusal::NoSuchLease))
    }

    /// Stores a placement in a request, and reevaluates the policy if it had a group or
    /// token pools.
    pub(crate) fn store(&self, placement: Placement, wanted: &mut WantedSeats, subject: &Subject) {
        let was_single_pool = wanted.checkout().group.is_empty() && wanted.payments.is_none();
        placement.store(wanted);
        if !was_single_pool || wanted.payments.is_some() {
            wanted.evaluation = self.evaluate_policy(wanted.by(subject), iter::empty());
        }
    }

    /// Creates a lease with the next fencing token (S5).
    fn new_lease(
        &mut self,
        subject: &Subject,
        mut wanted: WantedSeats,
        placement: Placement,
        log_id: LogId,
    ) -> Lease {
        let license = placement.license;
        let borrow_ms = wanted.checkout().borrow_ms.map(|period| {
            placement.licenses().filter_map(|id| self.borrowable_ms(id)).fold(period, u64::min)
        });
        self.store(placement, &mut wanted, subject);
        let lasts_ms = borrow_ms.unwrap_or(wanted.ttl().millis());
        let feature = self.index.features.get(&license).cloned();
        let scalars = &mut self.state.scalars;
        scalars.last_token += 1;
        scalars.counters.granted += 1;
        let deadline = scalars.clock.plus_millis(lasts_ms);
        let grant = GrantRecord {
            token: Token(scalars.last_token),
            product: wanted.asked().0.clone(),
            license,
            log_id,
            granted: scalars.clock,
            deadline,
            feature: feature.expect("seats are placed on installed licenses"),
        };
        Lease { grant, wanted, deadline, charged: license, surplus: false, revoked: None }
    }
}

/// Returns whether a refusal from [`Ledger::place_request`] could be lifted by other leases ending.
pub(crate) fn is_shortage(refusal: &Refusal) -> bool {
    match refusal {
        Refusal::Rule(rule) => rule.is_shortage(),
        Refusal::Policy(rule) => {
            matches!(**rule, PolicyRefusal::Maximum(..) | PolicyRefusal::Reserved(..))
        }
        other => matches!(other, Refusal::NoSeatFree { .. }),
    }
}

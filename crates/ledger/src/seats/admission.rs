//! Deciding whether a request gets its seats now, and granting them.

use std::iter;

use license::product::LicenseId;

use crate::command::{LeaseId, LogId, Outcome, Refusal, RuleRefusal, Standing, Token};
use crate::ledger::{Entry, Ledger};
use crate::name::Subject;
use crate::seats::charge::Sharing;
use crate::seats::checkout::Demand;
use crate::seats::headroom::Headroom;
use crate::seats::linger::Reuse;
use crate::seats::placement::Placement;
use crate::seats::pool::{Pool, Turn};
use crate::seats::requests::{GrantRecord, Lease, Request, RequestState, Wanted};
use crate::usage::Fact;

/// One product of a request, and the lease that it is to become.
pub(crate) struct Line {
    pub(crate) id: LeaseId,
    pub(crate) wanted: Wanted,
}

/// The seats found for one line.
pub(crate) struct Admitted {
    placement: Placement,
    reuse: Reuse,
}

/// Why a request is not granted now.
pub(crate) struct Blocked {
    pub(crate) refusal: Refusal,
    pub(crate) may_wait: bool,
    /// The line at fault.
    pub(crate) line: usize,
}

impl Blocked {
    pub(crate) fn for_now(refusal: Refusal) -> Self {
        Self { refusal, may_wait: true, line: 0 }
    }

    pub(crate) fn for_good(refusal: Refusal) -> Self {
        Self { refusal, may_wait: false, line: 0 }
    }
}

impl Ledger {
    /// Finds seats for all lines or for none, and leaves the ledger as it was.
    pub(crate) fn admit(
        &mut self,
        subject: &Subject,
        lines: &[Line],
        turn: Turn,
    ) -> Result<Vec<Admitted>, Blocked> {
        let mut counted = Vec::new();
        let admitted = self.admit_each(subject, lines, turn, &mut counted);
        for (license, wanted) in counted {
            if let Some(pool) = self.index.pools.get_mut(&wanted.product) {
                pool.uncount(&self.index.rules, license, wanted.by(subject));
            }
        }
        admitted
    }

    /// A line that shares its token pool with a later one is added to the pool and to `counted`.
    fn admit_each(
        &mut self,
        subject: &Subject,
        lines: &[Line],
        turn: Turn,
        counted: &mut Vec<(LicenseId, Wanted)>,
    ) -> Result<Vec<Admitted>, Blocked> {
        let (mut admitted, mut shortage) = (Vec::with_capacity(lines.len()), None);
        let has_prices = lines.iter().any(|it| it.wanted.priced.is_some());
        for (line, Line { wanted, .. }) in lines.iter().enumerate() {
            let demand = wanted.by(subject);
            let shares_pool = |with: &[Line]| {
                has_prices && with.iter().any(|it| it.wanted.product == wanted.product)
            };
            let reuse = if shares_pool(&lines[..line]) {
                self.check_possible_together(demand, lines)
                    .map_err(|refusal| Blocked { line, ..Blocked::for_good(refusal) })?;
                Reuse::default()
            } else {
                self.lingering_for(demand)
            };
            let known =
                |&(id, kept): &(LeaseId, u32)| Some((id, self.state.requests.get(&id)?, kept));
            let replaced = || reuse.leases.iter().filter_map(known);
            // Only the last lease can be replaced in part.
            let rest = replaced().find(|(_, _, kept)| *kept > 0).map(|(id, request, kept)| {
                let mut rest = request.clone();
                rest.reduce(kept);
                (id, rest)
            });
            replaced().for_each(|(id, request, _)| self.index.unlink(id, request));
            rest.iter().for_each(|(id, rest)| self.index.link(*id, rest));
            let placement = self.admit_line(demand, turn, reuse.covers);
            rest.iter().for_each(|(id, rest)| self.index.unlink(*id, rest));
            replaced().for_each(|(id, request, _)| self.index.link(id, request));
            if let Ok(placement) = &placement
                && shares_pool(&lines[line + 1..])
                && let Some(pool) = self.index.pools.get_mut(&wanted.product)
            {
                let mut wanted = wanted.clone();
                placement.clone().store(&mut wanted);
                pool.count(&self.index.rules, placement.license, wanted.by(subject));
                counted.push((placement.license, wanted));
            }
            match placement.map_err(|blocked| Blocked { line, ..blocked }) {
                Ok(placement) => admitted.push(Admitted { placement, reuse }),
                Err(blocked) if blocked.may_wait => shortage = shortage.or(Some(blocked)),
                Err(blocked) => return Err(blocked),
            }
        }
        shortage.map_or(Ok(admitted), Err)
    }

    /// A caller that `has_seats` lingering yields to neither waiters nor reservations.
    pub(crate) fn admit_line(
        &self,
        demand: Demand<'_>,
        turn: Turn,
        has_seats: bool,
    ) -> Result<Placement, Blocked> {
        let product = || demand.wanted.product.bare();
        let Some(pool) = self.index.pools.get(&demand.wanted.product) else {
            return Err(Blocked::for_good(Refusal::UnknownProduct { product: product() }));
        };
        if let Some(denial) = &demand.wanted.ruling().denial {
            return Err(Blocked::for_good(Refusal::clone(denial)));
        }
        self.check_unborrowable(
            pool,
            demand.wanted.ruling(),
            &demand.wanted.product,
            demand.count(),
        )
        .map_err(Blocked::for_good)?;
        let turn = if has_seats { Turn::FIRST } else { turn };
        let claims = self.claims(pool, turn);
        let shortage = match self.place_seats(pool, demand, &claims, None) {
            Ok(placement) if self.index.policy.is_empty() => return Ok(placement),
            Ok(placement) => {
                let free =
                    if has_seats { u64::MAX } else { self.room(pool).less(claims.total()).free() };
                let sharing = self.sharing(placement.license, demand);
                let request = (demand.wanted.ruling(), &sharing, demand.count());
                match self.check_quotas(&pool.quotas, demand, &sharing, (placement.cost, free)) {
                    Ok(())
                        if placement.cost > 0
                            && Headroom::new(self, pool).is_held(request, turn) =>
                    {
                        RuleRefusal::HeldForQueue { product: product() }.into()
                    }
                    Ok(()) => return Ok(placement),
                    Err(refusal) => refusal,
                }
            }
            Err(Refusal::NoSeatFree { .. }) if claims.total() > 0 => {
                RuleRefusal::HeldForQueue { product: product() }.into()
            }
            Err(Refusal::NoSeatFree { product, .. }) if demand.count() > 1 => {
                let (count, taken) = (demand.count(), pool.taken());
                let is_usable = |id| self.check_usable(pool, id, demand).is_ok();
                let capacity = self.seats_where(pool, is_usable).limit();
                RuleRefusal::TooFewFree { product, count, taken: taken.min(capacity), capacity }
                    .into()
            }
            Err(full @ Refusal::NoSeatFree { .. }) => full,
            Err(unsigned @ Refusal::TermUnsigned { .. }) => return Err(Blocked::for_now(unsigned)),
            Err(refusal) => return Err(Blocked::for_good(refusal)),
        };
        self.check_possible(pool, demand).map_err(Blocked::for_good)?;
        Err(Blocked::for_now(shortage))
    }

    /// Refuses a request that would not fit even if every seat were free.
    fn check_possible(&self, pool: &Pool, demand: Demand<'_>) -> Result<(), Refusal> {
        if demand.count() > 1 {
            self.could_hold(pool, demand)?;
        }
        let seats = self.seats_where(pool, |id| self.is_current(id)).limit();
        self.check_quotas(&pool.quotas.idle(), demand, &Sharing::Alone, (demand.count(), seats))
    }

    /// The same for the sum of the lines in one pool, unless they share their station's seats.
    fn check_possible_together(&self, demand: Demand<'_>, lines: &[Line]) -> Result<(), Refusal> {
        let Some(pool) = self.index.pools.get(&demand.wanted.product) else { return Ok(()) };
        let mut current = pool.licenses.iter().filter(|id| self.is_current(**id)).peekable();
        if current.peek().is_none()
            || current.any(|id| matches!(self.sharing(*id, demand), Sharing::Shared(_)))
        {
            return Ok(());
        }
        let together =
            lines.iter().map(|it| &it.wanted).filter(|it| it.product == demand.wanted.product);
        let count = together.map(|it| it.checkout().count).fold(0, u32::saturating_add);
        let most = self.seats_where(pool, |id| self.is_current(id)).limit();
        if u64::from(count) > most {
            return Err(RuleRefusal::CountTooHigh {
                product: demand.wanted.product.bare(),
                count,
                most,
            }
            .into());
        }
        let mut sum = demand.wanted.clone();
        sum.checkout_mut().count = count;
        self.check_quotas(
            &pool.quotas.idle(),
            sum.by(demand.subject),
            &Sharing::Alone,
            (count, most),
        )
    }

    /// Grants every line, and returns the answer for the first. Each lease takes its subject,
    /// digest and not-after from `request`.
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
            self.note_hold(&lease);
            self.mark_seated(&lease, subject, entry);
            let fact =
                Fact::Granted { seat: lease.held(subject), ttl: lease.wanted.ttl(), waited_ms };
            entry.note_purpose(&lease, subject);
            entry.note_with(fact, self.seat_note(&lease, subject, cost));
            let standing = Standing::Live { deadline: lease.deadline };
            first.get_or_insert_with(|| Outcome::Granted(lease.grant.told(id), standing));
            self.put(id, request.with(RequestState::Live(Box::new(lease))));
        }
        first.unwrap_or(Outcome::Refused(Refusal::NoSuchLease))
    }

    /// S5: takes the next token.
    fn new_lease(
        &mut self,
        subject: &Subject,
        mut wanted: Wanted,
        placement: Placement,
        log_id: LogId,
    ) -> Lease {
        let license = placement.license;
        let lasts_ms = wanted.checkout().borrow_ms.map_or(wanted.ttl().millis(), |period| {
            placement.licenses().filter_map(|id| self.borrowable_ms(id)).fold(period, u64::min)
        });
        if !wanted.checkout().group.is_empty() {
            wanted.ruling = self.rule(wanted.by(subject), iter::empty());
        }
        placement.store(&mut wanted);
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

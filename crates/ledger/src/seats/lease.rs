//! Acquiring, renewing, releasing and revoking leases.

use license::terms::Terms;

use crate::command::{
    Acquire, AcquireOption, Bound, Cancel, Ending, LeaseId, LogId, Outcome, Refusal, Release,
    Renew, Revoke, RuleRefusal, Standing, Token,
};
use crate::event::Event;
use crate::ledger::{Entry, Ledger};
use crate::level::Level;
use crate::limits::{NOT_AFTER_AHEAD_MILLIS, SUBJECT_SEATS_MAX, WAIT_AHEAD_MILLIS};
use crate::name::Subject;
use crate::seats::admission::{Admitted, Blocked, Line};
use crate::seats::options;
use crate::seats::pool::{Rank, Turn};
use crate::seats::requests::{BodyDigest, Lease, Request, RequestState, WantedSeats};
use crate::time::{ClusterTime, Ttl};
use crate::usage::{Fact, Held};

impl Ledger {
    /// Grants, queues or refuses a request. A retry gets the stored outcome of its id, whatever has
    /// changed since (S3).
    pub(crate) fn acquire(
        &mut self,
        body: &Acquire,
        options: &[AcquireOption],
        log_id: LogId,
        entry: &mut Entry,
    ) -> Result<Outcome, Refusal> {
        self.expire_if_due(body.lease, entry);
        let digest = options::digest(body, options);
        if let Some(known) = self.stored_outcome(body, digest)? {
            return Ok(known);
        }
        self.check_times(body.not_after, body.wait_until)?;
        let mut lines = self.lines(body, options);
        for line in &lines[1..] {
            self.expire_if_due(line.id, entry);
            if self.state.requests.get(&line.id).is_some() {
                return Err(Refusal::IdReused);
            }
        }
        self.check_capacity_for(&body.subject, &lines)
            .inspect_err(|full| self.note_denial(lines[0].wanted.by(&body.subject), full, entry))?;
        self.note_machine(options::caller(body, options))?;
        self.note_caller(&body.subject);
        self.forget_refusal(&body.subject, &lines);
        // From here on the request is remembered, whatever its outcome.
        let open = Request {
            subject: self.index.interned_subject(&body.subject),
            digest: Some(digest),
            not_after: body.not_after,
            state: RequestState::Open,
        };
        let rank = self.rank(&lines, options);
        let admitted = self.check_subject_capacity(&body.subject, &lines).and_then(|()| {
            if are_alternatives(&lines) {
                self.admit_first(&body.subject, &mut lines, rank)
            } else {
                self.admit_new_request(&body.subject, &lines, rank)
            }
        });
        self.note_features((&lines, options), admitted.as_ref().err(), entry);
        let mut blocked = match admitted {
            Ok(admitted) => {
                return Ok(self.grant_all(
                    &open,
                    lines.into_iter().zip(admitted),
                    (log_id, None),
                    entry,
                ));
            }
            Err(blocked) => blocked,
        };
        let wait_until = body.wait_until.max(self.wait_for_opening(&lines, options));
        if let Some(until) = wait_until.filter(|until| blocked.may_wait && *until > self.clock()) {
            let rank = if self.level() >= Level::SIX { rank } else { Rank::Newcomer };
            match self.check_queues(&lines) {
                Ok(()) => return Ok(self.enqueue(&open, lines, until, rank)),
                Err(full) => blocked = full,
            }
        }
        let Blocked { refusal, line, may_wait } = blocked;
        if matches!(refusal, Refusal::TermUnsigned { .. }) {
            self.put(body.lease, open);
        } else {
            if may_wait {
                self.remember_refusal(&open.subject, &lines);
            }
            self.note_denial(lines[line].wanted.by(&open.subject), &refusal, entry);
            let forget_at = Request::forget_at(body.not_after, self.clock());
            let state = RequestState::Refused { refusal: Box::new(refusal.clone()), forget_at };
            self.put(body.lease, Request { state, ..open });
        }
        Err(refusal)
    }

    /// Returns the stored outcome of a request id, or `None` if the request must be evaluated.
    fn stored_outcome(
        &mut self,
        body: &Acquire,
        digest: BodyDigest,
    ) -> Result<Option<Outcome>, Refusal> {
        let Some(known) = self.state.requests.get(&body.lease) else { return Ok(None) };
        if known.subject != body.subject || known.digest.is_some_and(|known| known != digest) {
            return Err(Refusal::IdReused);
        }
        match &known.state {
            RequestState::Open => Ok(None),
            RequestState::Waiting(_) => Ok(Some(self.handle_poll(body.lease))),
            // A caller that retries has not used the seat yet. After a restore, this lease may
            // have expired in the lost history, and another client may be using its seat.
            RequestState::Live(lease) => {
                self.check_not_from_backup(lease)?;
                Ok(Some(granted_outcome(body.lease, known)))
            }
            RequestState::Ended { .. } => Ok(Some(granted_outcome(body.lease, known))),
            RequestState::Refused { refusal, .. } => Err(Refusal::clone(refusal)),
        }
    }

    /// Checks that a request's deadline has not passed, and that neither it nor the end of the wait
    /// is too far ahead.
    pub(crate) fn check_times(
        &self,
        not_after: ClusterTime,
        wait_until: Option<ClusterTime>,
    ) -> Result<(), Refusal> {
        let now = self.clock();
        if now > not_after {
            return Err(Refusal::TooLate { not_after, now });
        }
        let check_ahead = |asked: ClusterTime, limit_ms: u64| {
            let too_far = asked.millis_since(now) > limit_ms;
            if too_far { Err(Refusal::TooFarAhead { asked, now, limit_ms }) } else { Ok(()) }
        };
        check_ahead(not_after, NOT_AFTER_AHEAD_MILLIS)?;
        check_ahead(wait_until.unwrap_or(now), WAIT_AHEAD_MILLIS)
    }

    /// Checks that the ledger can store the request. If it cannot, the refusal is not stored
    /// either.
    fn check_capacity_for(&self, subject: &Subject, lines: &[Line]) -> Result<(), Refusal> {
        self.check_fair_limit(subject, Bound::Leases)?;
        self.check_fair_limit(subject, Bound::Memories)?;
        // Waiters count too, because they become leases without another check.
        Bound::Leases.check_capacity((self.index.deadlines.len() + lines.len() - 1) as u64)?;
        let new = lines.iter().filter(|line| self.state.requests.get(&line.id).is_none()).count();
        Bound::Memories.check_capacity(self.state.requests.len() + new as u64 - 1)
    }

    fn check_subject_capacity(&self, subject: &Subject, lines: &[Line]) -> Result<(), Blocked> {
        let leases = self.index.subjects.get(subject).copied().unwrap_or(0);
        if leases + lines.len() as u32 > SUBJECT_SEATS_MAX {
            let (subject, limit) = (subject.clone(), SUBJECT_SEATS_MAX);
            return Err(Blocked::permanent(Refusal::TooManySeats { subject, limit }));
        }
        Ok(())
    }

    /// Finds seats for a request that is not queued. A program that is still running on a lease
    /// that a restore has lost bypasses the queue and the grant freeze.
    pub(crate) fn admit_new_request(
        &mut self,
        subject: &Subject,
        lines: &[Line],
        rank: Rank,
    ) -> Result<Vec<Admitted>, Blocked> {
        if rank == Rank::Running {
            return self.admit(subject, lines, Turn::FIRST);
        }
        let rank = if self.level() >= Level::SEVEN { rank } else { Rank::Newcomer };
        match self.admit(subject, lines, Turn::of(&lines[0].wanted, u64::MAX).with_rank(rank)) {
            Err(blocked) if !blocked.may_wait => Err(blocked),
            admitted => {
                let products = lines.iter().map(|line| &line.wanted);
                self.check_not_frozen(products).map_err(Blocked::temporary).and(admitted)
            }
        }
    }

    /// Evaluates a new request without changing the ledger. Returns the terms of its first free
    /// seat, or the refusal that it would get now.
    ///
    /// Products that share a token pool are checked one by one. The caller's lingering seats count
    /// only if they cover the request.
    pub fn would_grant(
        &self,
        body: &Acquire,
        options: &[AcquireOption],
    ) -> Result<Option<&Terms>, Refusal> {
        self.check_caller_not_removed(options::caller(body, options))?;
        let lines = self.lines(body, options);
        self.check_subject_capacity(&body.subject, &lines).map_err(|blocked| blocked.refusal)?;
        let mut refusals = Vec::new();
        let mut terms = None;
        for Line { wanted, .. } in &lines {
            let demand = wanted.by(&body.subject);
            let admitted = self.admit_line(demand, Turn::of(wanted, u64::MAX), false);
            terms = terms.or(admitted.as_ref().ok().and_then(|it| self.terms(it.license)));
            match admitted {
                Err(blocked) if !(blocked.may_wait && self.lingering_for(demand).covers) => {
                    refusals.push(blocked);
                }
                _ if are_alternatives(&lines) => match self.check_not_frozen([wanted]) {
                    Ok(()) => return Ok(terms),
                    Err(frozen) => {
                        refusals.push(Blocked::temporary(frozen));
                        terms = None;
                    }
                },
                _ => {}
            }
        }
        // With alternatives, prefer a refusal that waiting can lift, since one product is enough.
        // With several products, prefer one that it cannot lift, since all are needed.
        let first = refusals.into_iter().min_by_key(|it| it.may_wait != are_alternatives(&lines));
        let needed = if are_alternatives(&lines) { &lines[..1] } else { &lines };
        let unfrozen = self.check_not_frozen(needed.iter().map(|line| &line.wanted));
        match first {
            Some(blocked) if !blocked.may_wait => Err(blocked.refusal),
            first => unfrozen.and(first.map_or(Ok(terms), |it| Err(it.refusal))),
        }
    }

    pub(crate) fn renew(&mut self, body: &Renew, entry: &mut Entry) -> Result<Outcome, Refusal> {
        self.renew_idle(body, 0, entry)
    }

    /// Renews a lease and records its idle time. It never revives or shortens a lease (S7).
    pub(crate) fn renew_idle(
        &mut self,
        body: &Renew,
        idle_ms: u64,
        entry: &mut Entry,
    ) -> Result<Outcome, Refusal> {
        self.expire_if_due(body.lease, entry);
        let lease = match self.authorized_state(body.lease, &body.subject, body.token)? {
            RequestState::Live(lease) => lease,
            RequestState::Ended { ending, .. } => {
                return Err(Refusal::LeaseEnded { ending: *ending });
            }
            _ => return Err(Refusal::NoSuchLease),
        };
        if let Some(ending) = lease.lingering() {
            return Err(Refusal::LeaseEnded { ending });
        }
        let (before, ttl) = (lease.deadline, lease.wanted.ttl());
        if let Some(by) = &lease.revoked {
            return Err(Refusal::SeatRevoked { by: by.clone(), deadline: before });
        }
        // After a restore, a holder that is still using its lease shows that the lease was
        // live when the cluster was lost. Any other lease may have expired, and its seat been
        // granted again.
        if body.hold_ended {
            self.check_not_from_backup(lease)?;
        }
        // Renewing a borrowed lease neither moves it to another license nor extends it.
        if lease.is_borrowed() {
            self.check_still_covered(lease, &body.subject)?;
            self.state.scalars.counters.renewed += 1;
            return Ok(Outcome::Renewed { deadline: before });
        }
        // The lease's station may have a seat on another license that does not serve at the moment.
        // The lease stays surplus until it can move there.
        let has_seat_elsewhere =
            lease.surplus && self.other_shared_licenses(lease, &body.subject).next().is_some();
        let covered = self.check_still_covered(lease, &body.subject);
        let stays = covered.is_ok();
        if idle_ms > 0 || lease.idle().is_some() {
            self.report_idle(body.lease, idle_ms, entry)?;
        }
        match covered {
            Ok(()) => self.leave_overdraft(body.lease, entry),
            Err(why) => self.move_to_other_licenses(body.lease, why, entry)?,
        }
        let needs_current_prices = |it: &WantedSeats| {
            it.payments.is_some()
                && it.checkout().release_lock.is_some()
                && !it.proofs_cover_tokens()
        };
        if self.state.demand(body.lease).is_some_and(|it| needs_current_prices(it.wanted)) {
            let gone = |_| Refusal::LicenseGone { deadline: before };
            self.charge_current_prices(body.lease, entry).map_err(gone)?;
        }
        self.note_late_renewal(body, before, ttl, entry);
        self.note_renewal_by_name(body.lease);
        self.note_caller(&body.subject);
        let deadline = before.max(self.clock().plus_millis(ttl.millis()));
        self.index.postpone(body.lease, before, deadline);
        self.update_lease(body.lease, |lease| {
            lease.deadline = deadline;
            lease.surplus = stays && has_seat_elsewhere;
        });
        self.state.scalars.counters.renewed += 1;
        Ok(Outcome::Renewed { deadline })
    }

    /// Records a renewal with less than a third of the TTL left. Clients renew with two thirds
    /// left.
    fn note_late_renewal(&self, body: &Renew, deadline: ClusterTime, ttl: Ttl, entry: &mut Entry) {
        let left_ms = deadline.millis_since(self.clock());
        if left_ms.saturating_mul(3) >= ttl.millis() {
            return;
        }
        if let Some(seat) = self.held(body.lease) {
            let silent_ms = ttl.millis() - left_ms;
            entry.note(Fact::RenewedLate { seat, silent_ms, left_ms });
        }
    }

    /// Releases a lease. It is idempotent, and a stale fencing token frees no seat (S6).
    pub(crate) fn release(
        &mut self,
        body: &Release,
        key: Option<&[u8; 32]>,
        entry: &mut Entry,
    ) -> Result<Outcome, Refusal> {
        self.expire_if_due(body.lease, entry);
        match self.authorized_state(body.lease, &body.subject, body.token)? {
            RequestState::Live(lease) if lease.lingering().is_none() => {
                lease.wanted.checkout().check_key(key)?;
                self.end_or_linger(body.lease, Ending::Released, entry);
                Ok(Outcome::Released)
            }
            // Releasing twice is a retry.
            RequestState::Live(_) | RequestState::Ended { .. } => Ok(Outcome::Released),
            _ => Err(Refusal::NoSuchLease),
        }
    }

    /// Withdraws a request in any state.
    pub(crate) fn cancel(
        &mut self,
        body: &Cancel,
        key: Option<&[u8; 32]>,
        entry: &mut Entry,
    ) -> Result<Outcome, Refusal> {
        self.expire_if_due(body.lease, entry);
        let Some(known) = self.state.requests.get(&body.lease) else {
            return self.cancel_unseen(body);
        };
        if known.subject != body.subject {
            return Err(Refusal::NoSuchLease);
        }
        match &known.state {
            RequestState::Live(lease) if lease.lingering().is_none() => {
                lease.wanted.checkout().check_key(key)?;
                self.end_or_linger(body.lease, Ending::Released, entry);
            }
            RequestState::Waiting(_) => self.end_wait(body.lease, Refusal::Withdrawn, entry),
            RequestState::Open => self.store_refusal(body.lease, Refusal::Withdrawn),
            RequestState::Live(_) | RequestState::Ended { .. } | RequestState::Refused { .. } => {}
        }
        Ok(Outcome::Cancelled)
    }

    /// Stores an unknown id as withdrawn, so that an acquire that is still in flight is refused.
    fn cancel_unseen(&mut self, body: &Cancel) -> Result<Outcome, Refusal> {
        self.check_fair_limit(&body.subject, Bound::Memories)?;
        Bound::Memories.check_capacity(self.state.requests.len())?;
        let not_after = self.clock().plus_millis(NOT_AFTER_AHEAD_MILLIS);
        let forget_at = Request::forget_at(not_after, self.clock());
        let state = RequestState::Refused { refusal: Box::new(Refusal::Withdrawn), forget_at };
        let subject = body.subject.clone();
        self.put(body.lease, Request { subject, digest: None, not_after, state });
        Ok(Outcome::Cancelled)
    }

    /// Stops a lease's renewals. Its seat stays taken until it is released or expires (S6).
    pub(crate) fn revoke(&mut self, body: &Revoke, entry: &mut Entry) -> Result<(), Refusal> {
        let missing = Refusal::NoSuchSeat { seat: body.seat };
        let Some(id) = self.index.seats.get(&body.seat).copied() else { return Err(missing) };
        self.expire_if_due(id, entry);
        if let Some((lease, _)) =
            self.state.lease(id).filter(|(lease, _)| lease.lingering().is_some())
        {
            let left_ms = lease.deadline.millis_since(self.clock());
            return Err(RuleRefusal::Lingering { left_ms }.into());
        }
        let revoke_once = |lease: &mut Lease| {
            lease.revoked.is_none().then(|| lease.revoked = Some(body.by.clone()))
        };
        match self.update_lease(id, revoke_once) {
            None => Err(missing),
            // Revoking twice is a retry; the first operator's name stays.
            Some(None) => Ok(()),
            Some(Some(())) => {
                entry.events.push(Event::Revoked { seat: body.seat, by: body.by.clone() });
                if let Some(seat) = self.held(id) {
                    entry.note(Fact::RevokeOrdered { seat, by: body.by.clone() });
                }
                Ok(())
            }
        }
    }

    /// Returns a live lease as history records identify it.
    fn held(&self, id: LeaseId) -> Option<Held> {
        self.state.lease(id).map(|(lease, subject)| lease.held(subject))
    }

    /// Returns the state of a granted request, if both the subject and the fencing token match.
    fn authorized_state(
        &self,
        id: LeaseId,
        subject: &Subject,
        token: Token,
    ) -> Result<&RequestState, Refusal> {
        let known = self.state.requests.get(&id).filter(|known| known.subject == *subject);
        let known = &known.ok_or(Refusal::NoSuchLease)?.state;
        let granted = match known {
            RequestState::Live(lease) => lease.grant.token,
            RequestState::Ended { grant, .. } => grant.token,
            _ => return Err(Refusal::NoSuchLease),
        };
        if granted == token { Ok(known) } else { Err(Refusal::NoSuchLease) }
    }

    /// Ends a lease. Does nothing if it is not live.
    pub(crate) fn end(&mut self, id: LeaseId, occasion: Ending, entry: &mut Entry) {
        let now = self.clock();
        let end =
            |request: &mut Request| Some((request.end(occasion, now)?, request.subject.clone()));
        let Some(((lease, ending), subject)) = self.change(id, end).flatten() else { return };
        let counters = &mut self.state.scalars.counters;
        match ending {
            Ending::Released => counters.released += 1,
            Ending::Expired => counters.expired += 1,
            Ending::Revoked => counters.revoked += 1,
        }
        let freed = self.mark_lease_removed(&lease, &subject, entry);
        let fact = Fact::Ended { seat: lease.held(&subject), ending, since: lease.grant.granted };
        entry.note_lease_context(&lease, &subject);
        entry.note_with(fact, self.optional_seat_detail(&lease, &subject, freed));
    }

    /// Changes a live lease without updating the indexes. Returns `None` if it is not live.
    pub(crate) fn update_lease<R>(
        &mut self,
        id: LeaseId,
        change: impl FnOnce(&mut Lease) -> R,
    ) -> Option<R> {
        let live = |request: &mut Request| match &mut request.state {
            RequestState::Live(lease) => Some(change(lease)),
            _ => None,
        };
        self.state.requests.update(&id, live).flatten()
    }

    /// Changes a request in place, and updates the indexes and its rows in the tagged tables.
    pub(crate) fn change<R>(
        &mut self,
        id: LeaseId,
        change: impl FnOnce(&mut Request) -> R,
    ) -> Option<R> {
        let (index, tagged) = (&mut self.index, &mut self.state.tagged);
        self.state.requests.update(&id, |request| {
            index.unlink(id, request);
            let before =
                (request.row().cloned(), request.accounting().cloned(), request.features());
            let (was_priced, was_counted) =
                (request.priced().is_some(), request.counted().is_some());
            let paid = request.payments().cloned();
            let had_rank = request.rank().is_some();
            let result = change(request);
            if had_rank && request.rank().is_none() {
                tagged.survivors.remove(&id);
            }
            match request.payments() {
                after if after == paid.as_ref() => {}
                Some(row) => tagged.payments.insert(id, row.clone()),
                None => drop(tagged.payments.remove(&id)),
            }
            if was_priced && request.priced().is_none() {
                tagged.priced.remove(&id);
            }
            if was_counted && request.counted().is_none() {
                tagged.counted.remove(&id);
            }
            match request.row() {
                after if after == before.0.as_ref() => {}
                Some(row) => tagged.checkouts.insert(id, row.clone()),
                None => drop(tagged.checkouts.remove(&id)),
            }
            match request.accounting() {
                after if after == before.1.as_ref() => {}
                Some(row) => tagged.accounting.insert(id, row.clone()),
                None => drop(tagged.accounting.remove(&id)),
            }
            match request.features() {
                after if after == before.2 => {}
                Some(features) => tagged.needed_features.insert(id, features),
                None => _ = tagged.needed_features.remove(&id),
            }
            index.link(id, request);
            result
        })
    }

    /// Stores and indexes a request, replacing any with the same id.
    pub(crate) fn put(&mut self, id: LeaseId, mut request: Request) {
        self.take(id);
        self.index.link(id, &request);
        if let Some(row) = request.wanted_mut().and_then(|wanted| wanted.row.as_mut()) {
            self.index.recent_rows.share(row);
            self.state.tagged.checkouts.insert(id, row.clone());
        }
        if let Some(row) = request.accounting() {
            self.state.tagged.accounting.insert(id, row.clone());
        }
        if let Some(row) = request.priced() {
            self.state.tagged.priced.insert(id, row.clone());
        }
        if let Some(row) = request.payments() {
            self.state.tagged.payments.insert(id, row.clone());
        }
        if let Some(row) = request.counted() {
            self.state.tagged.counted.insert(id, row.clone());
        }
        if let Some(features) = request.features() {
            self.state.tagged.needed_features.insert(id, features);
        }
        if let Some(rank) = request.rank() {
            self.state.tagged.survivors.insert(id, rank);
        }
        self.state.requests.insert(id, request);
    }

    /// Removes a request from the state and from every index.
    pub(crate) fn take(&mut self, id: LeaseId) -> Option<Request> {
        let request = self.state.requests.remove(&id)?;
        self.index.unlink(id, &request);
        if request.row().is_some() {
            self.state.tagged.checkouts.remove(&id);
        }
        if request.accounting().is_some() {
            self.state.tagged.accounting.remove(&id);
        }
        if request.priced().is_some() {
            self.state.tagged.priced.remove(&id);
        }
        if request.payments().is_some() {
            self.state.tagged.payments.remove(&id);
        }
        if request.counted().is_some() {
            self.state.tagged.counted.remove(&id);
        }
        if request.features().is_some() {
            self.state.tagged.needed_features.remove(&id);
        }
        if request.rank().is_some() {
            self.state.tagged.survivors.remove(&id);
        }
        if self.state.tagged.extended.len() > 0 {
            self.state.tagged.extended.remove(&id);
        }
        Some(request)
    }
}

/// Returns whether the request needs only one of its lines, and not all of them.
pub(crate) fn are_alternatives(lines: &[Line]) -> bool {
    lines.len() > 1 && lines[0].wanted.checkout().group.is_empty()
}

/// Returns the outcome for a granted request: the original grant and its current status.
pub(crate) fn granted_outcome(id: LeaseId, request: &Request) -> Outcome {
    match &request.state {
        RequestState::Live(lease) => {
            let live = Standing::Live { deadline: lease.deadline };
            Outcome::Granted(
                lease.grant.to_grant(id),
                lease.lingering().map_or(live, Standing::Ended),
            )
        }
        RequestState::Ended { grant, ending, .. } => {
            Outcome::Granted(grant.to_grant(id), Standing::Ended(*ending))
        }
        _ => Outcome::Refused(Refusal::NoSuchLease),
    }
}

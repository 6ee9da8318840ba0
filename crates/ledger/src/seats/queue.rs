//! The queues of requests that wait for seats, and the expiry of leases and requests (S9, S10).
//!
//! A request for several products has a position in each of their queues. Its positions are kept,
//! granted and removed together.

use std::collections::BTreeMap;

use crate::command::{Ending, LeaseId, Outcome, Place, Refusal};
use crate::event::Event;
use crate::ledger::{Entry, Ledger};
use crate::limits::{
    ACCOUNT_QUEUE_MAX, ENDINGS_PER_ENTRY, FORGETS_PER_ENTRY, QUEUE_MAX, SESSION_MILLIS,
};
use crate::seats::admission::{Blocked, Line};
use crate::seats::pool::Rank;
use crate::seats::requests::{Due, Request, RequestState, Waiting};
use crate::time::ClusterTime;
use crate::usage::detail::Detail;
use crate::usage::history::left_queue_record;

impl Ledger {
    pub(crate) fn check_queues(&self, lines: &[Line]) -> Result<(), Blocked> {
        let limit = lines[0].wanted.product.account().map_or(QUEUE_MAX, |_| ACCOUNT_QUEUE_MAX);
        let is_full = |line: &Line| {
            let mut pools = line.wanted.pools().filter_map(|it| self.index.pools.get(it));
            pools.any(|pool| pool.queue.len() >= limit as usize)
        };
        let Some(line) = lines.iter().position(is_full) else { return Ok(()) };
        let product = lines[line].wanted.product.bare();
        Err(Blocked { line, ..Blocked::permanent(Refusal::QueueFull { product, limit }) })
    }

    /// Queues a request that has just been found unable to get its seats.
    pub(crate) fn enqueue(
        &mut self,
        request: &Request,
        lines: Vec<Line>,
        wait_until: ClusterTime,
        rank: Rank,
    ) -> Outcome {
        let ask_before = self.clock().plus_millis(SESSION_MILLIS);
        let scalars = &mut self.state.scalars;
        scalars.last_ticket += 1;
        scalars.counters.queued += 1;
        let (ticket, since) = (scalars.last_ticket, scalars.clock);
        let ids: Vec<_> = lines.iter().map(|line| line.id).collect();
        let mut tickets = BTreeMap::new();
        for Line { id, wanted } in lines {
            // Products that share a token pool take consecutive positions in its queue.
            let ticket =
                *tickets.entry(wanted.product.clone()).and_modify(|it| *it += 1).or_insert(ticket);
            self.state.scalars.last_ticket = self.state.scalars.last_ticket.max(ticket);
            let waiting = Waiting { ticket, wanted, since, wait_until, ask_before, rank };
            self.put(id, request.with(RequestState::Waiting(Box::new(waiting))));
        }
        self.group_position(&ids)
    }

    /// Handles a poll of a queued request, which keeps its position for another `SESSION_MILLIS`.
    pub(crate) fn handle_poll(&mut self, id: LeaseId) -> Outcome {
        let ask_before = self.clock().plus_millis(SESSION_MILLIS);
        let group = self.group(id);
        for id in &group {
            self.change(*id, |known| {
                if let RequestState::Waiting(waiting) = &mut known.state {
                    waiting.ask_before = ask_before;
                }
            });
        }
        self.group_position(&group)
    }

    /// Returns the ids that wait together with this one, including it. The first is the id of the
    /// caller's request.
    pub(crate) fn group(&self, id: LeaseId) -> Vec<LeaseId> {
        let groups = self.state.demand(id).into_iter();
        let mut groups = groups.flat_map(|it| [&it.checkout().group[..], it.wanted.alternatives()]);
        groups.find(|group| group.contains(&id)).map_or_else(|| vec![id], <[_]>::to_vec)
    }

    pub(crate) fn waiting(&self, id: LeaseId) -> Option<(&Waiting, &Request)> {
        let request = self.state.requests.get(&id)?;
        match &request.state {
            RequestState::Waiting(waiting) => Some((waiting, request)),
            _ => None,
        }
    }

    /// Returns the worst position among several products, or the best among alternatives.
    fn group_position(&self, group: &[LeaseId]) -> Outcome {
        let waiters = group.iter().filter_map(|id| Some(self.waiting(*id)?.0));
        let places = waiters.clone().map(|waiting| self.place(waiting));
        let place = if waiters.clone().all(|waiting| waiting.wanted.alternatives().is_empty()) {
            places.max_by_key(|place| place.position)
        } else {
            places.min_by_key(|place| place.position)
        };
        place.map_or(Outcome::Refused(Refusal::NoSuchLease), Outcome::Queued)
    }

    fn place(&self, waiting: &Waiting) -> Place {
        let pool = self.index.pools.get(&waiting.wanted.product);
        let (ahead, length) =
            pool.map_or((0, 0), |pool| (pool.ahead_of(waiting.turn()), pool.queue.len()));
        Place {
            position: ahead as u32 + 1,
            length: length as u32,
            wait_until: waiting.wait_until,
            ask_before: waiting.ask_before,
        }
    }

    /// Ends the leases and queued requests that have expired, a bounded number per entry (S9).
    pub(crate) fn expire_due(&mut self, entry: &mut Entry) {
        for _ in 0..ENDINGS_PER_ENTRY {
            match self.index.deadlines.first() {
                Some((due, id)) if *due <= self.clock() => self.expire_if_due(*id, entry),
                _ => return,
            }
        }
    }

    /// Drops a bounded number of expired request records, bearer tokens and consumption ids (S26).
    pub(crate) fn forget_due(&mut self) {
        for _ in 0..FORGETS_PER_ENTRY {
            match self.index.forget_times.first() {
                Some((due, id)) if *due <= self.clock() => drop(self.take(*id)),
                _ => break,
            }
        }
        self.forget_bearers();
        self.forget_consumptions();
    }

    /// Expires one request if its time has passed. Commands call this first, so that they never see
    /// an expired lease that `expire_due` has not reached yet (S9).
    pub(crate) fn expire_if_due(&mut self, id: LeaseId, entry: &mut Entry) {
        let Some(known) = self.state.requests.get(&id) else { return };
        let now = self.clock();
        match (known.due(), &known.state) {
            (Due::Forgotten(due), _) if due <= now => drop(self.take(id)),
            (Due::Ends(due), RequestState::Live(_)) if due <= now => {
                self.end_or_linger(id, Ending::Expired, entry);
            }
            (Due::Ends(due), RequestState::Waiting(waiting)) if due <= now => {
                let refusal = self.timeout_refusal(waiting);
                self.end_wait(id, refusal, entry);
            }
            _ => {}
        }
    }

    /// Refuses a queued request, removes it from its queues, and emits the reply for its caller.
    pub(crate) fn end_wait(&mut self, id: LeaseId, refusal: Refusal, entry: &mut Entry) {
        let (group, log_id) = (self.group(id), entry.log_id());
        for id in &group {
            let Some((waiting, request)) = self.waiting(*id) else { continue };
            if waiting.wanted.alternatives().first().is_none_or(|first| first == id) {
                let demand = waiting.wanted.by(&request.subject);
                let fact =
                    left_queue_record(waiting, &request.subject, self.clock(), refusal.reason());
                self.unserved(demand, &refusal).into_iter().for_each(|it| entry.note_detail(it));
                entry.note_with(fact, self.request_detail(demand, &refusal).map(Detail::Request));
            }
            self.mark_waiter_leaving(*id, entry);
            self.store_refusal(*id, refusal.clone());
        }
        let reply = Box::new(entry.reply(log_id, Outcome::Refused(refusal)));
        entry.events.push(Event::Settled { lease: group[0], reply });
    }

    /// Marks a waiter's pools for a recheck before it leaves, if it may have claimed seats.
    pub(crate) fn mark_waiter_leaving(&self, id: LeaseId, entry: &mut Entry) {
        let Some((waiting, _)) = self.waiting(id) else { return };
        let pool = self.index.pools.get(&waiting.wanted.product);
        let is_capped = pool.is_some_and(|pool| pool.capped.contains_key(&waiting.turn()));
        if waiting.wanted.checkout().is_large() || is_capped || waiting.wanted.payments.is_some() {
            waiting.wanted.pools().for_each(|pool| entry.rechecks.mark_freed_seats(pool));
        }
    }

    /// Stores a refusal as the outcome of a known request.
    pub(crate) fn store_refusal(&mut self, id: LeaseId, refusal: Refusal) {
        let now = self.clock();
        self.change(id, |known| {
            let forget_at = Request::forget_at(known.not_after, now);
            known.state = RequestState::Refused { refusal: Box::new(refusal), forget_at };
        });
    }

    /// Returns the refusal for a queued request that has timed out. During the grant freeze it
    /// cites the freeze, however many seats are free.
    fn timeout_refusal(&self, waiting: &Waiting) -> Refusal {
        let poll_deadline: ClusterTime = waiting.ask_before;
        if waiting.wait_until > poll_deadline {
            return Refusal::Withdrawn;
        }
        // Of several products, name the first that is short of seats.
        let mut group =
            waiting.wanted.checkout().group.iter().filter_map(|id| self.state.demand(*id));
        let short = group.find(|demand| self.admit_line(*demand, waiting.turn(), false).is_err());
        let short = short.or_else(|| self.state.demand(*waiting.wanted.alternatives().first()?));
        let product = short.map_or(&waiting.wanted, |demand| demand.wanted).product.bare();
        let timed_out = Refusal::WaitedInVain { product };
        let others = waiting.wanted.checkout().group.iter().filter_map(|id| self.state.demand(*id));
        let products = others.map(|demand| demand.wanted).chain([&waiting.wanted]);
        self.check_not_frozen(products).err().unwrap_or(timed_out)
    }
}

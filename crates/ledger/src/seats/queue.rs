//! Waiting for a seat: places, sessions, and handing freed seats on (S10, L6).
//!
//! Between any two commands nobody waits who could be served. So a newcomer
//! may simply be tried: whatever it is given, nobody ahead of it could use.

use std::collections::{BTreeMap, BTreeSet};

use license::product::ProductName;
use license::terms::Counting;

use crate::command::{Acquire, Ending, LeaseId, Outcome, Place, Refusal, Standing};
use crate::event::Event;
use crate::ledger::{Entry, Ledger};
use crate::limits::{ENDINGS_PER_ENTRY, FORGETS_PER_ENTRY, QUEUE_MAX, SESSION_MILLIS};
use crate::seats::pool::{Highest, Pool, Queued};
use crate::seats::requests::{Due, Request, RequestState, Waiting, Wanted};
use crate::time::ClusterTime;
use crate::usage::history::gave_up;
use crate::usage::{Fact, Held};
use crate::view::Service;

impl Ledger {
    /// Queues a request that has just been found unable to get a seat.
    pub(crate) fn enqueue(
        &mut self,
        body: &Acquire,
        wanted: Wanted,
        entry: &mut Entry,
    ) -> Result<Outcome, Refusal> {
        let length = self.index.pools.get(&body.product).map_or(0, |pool| pool.queue.len());
        if length >= QUEUE_MAX as usize {
            let full = Refusal::QueueFull { product: body.product.clone(), limit: QUEUE_MAX };
            return Err(self.remember_refusal(body, full, entry));
        }
        let ask_before = self.clock().plus_millis(SESSION_MILLIS);
        let scalars = &mut self.state.scalars;
        scalars.last_ticket += 1;
        scalars.counters.queued += 1;
        let (ticket, since) = (scalars.last_ticket, scalars.clock);
        let wait_until = body.wait_until.unwrap_or(since);
        let waiting = Waiting { ticket, wanted, since, wait_until, ask_before };
        let request = self.request(body, RequestState::Waiting(Box::new(waiting.clone())));
        self.put(body.lease, request);
        Ok(Outcome::Queued(self.place(&waiting)))
    }

    /// A waiting caller asked again: it keeps its place and its session lives on.
    pub(crate) fn ask_again(&mut self, id: LeaseId) -> Outcome {
        let ask_before = self.clock().plus_millis(SESSION_MILLIS);
        self.change(id, |known| {
            if let RequestState::Waiting(waiting) = &mut known.state {
                waiting.ask_before = ask_before;
            }
        });
        match self.state.requests.get(&id).map(|known| &known.state) {
            Some(RequestState::Waiting(waiting)) => Outcome::Queued(self.place(waiting)),
            _ => Outcome::Refused(Refusal::NoSuchLease),
        }
    }

    fn place(&self, waiting: &Waiting) -> Place {
        let pool = self.index.pools.get(&waiting.wanted.product);
        let (ahead, length) =
            pool.map_or((0, 0), |pool| (pool.ahead_of(waiting.ticket), pool.queue.len()));
        Place {
            position: ahead as u32 + 1,
            length: length as u32,
            wait_until: waiting.wait_until,
            ask_before: waiting.ask_before,
        }
    }

    /// Ends what is due, a bounded number per entry (S9).
    pub(crate) fn end_due(&mut self, entry: &mut Entry) {
        for _ in 0..ENDINGS_PER_ENTRY {
            match self.index.ends.first() {
                Some((due, id)) if *due <= self.clock() => self.settle(*id, entry),
                _ => return,
            }
        }
    }

    /// Forgets what is due, a bounded number per entry (S26).
    pub(crate) fn forget_due(&mut self) {
        for _ in 0..FORGETS_PER_ENTRY {
            match self.index.forgets.first() {
                Some((due, id)) if *due <= self.clock() => self.forget(*id),
                _ => break,
            }
        }
        self.forget_bearers();
    }

    /// Lets time act on one request, due or overdue (S9: dead at once).
    pub(crate) fn settle(&mut self, id: LeaseId, entry: &mut Entry) {
        let Some(known) = self.state.requests.get(&id) else { return };
        let now = self.clock();
        match (known.due(), &known.state) {
            (Due::Forgotten(due), _) if due <= now => self.forget(id),
            (Due::Ends(due), RequestState::Live(_)) if due <= now => {
                self.end(id, Ending::Expired, entry);
            }
            (Due::Ends(due), RequestState::Waiting(waiting)) if due <= now => {
                let refusal = self.given_up(waiting);
                self.end_wait(id, refusal, entry);
            }
            _ => {}
        }
    }

    /// Takes a request out of its queue for good and tells the caller who waits.
    pub(crate) fn end_wait(&mut self, id: LeaseId, refusal: Refusal, entry: &mut Entry) {
        let left = self.state.requests.get(&id).and_then(|known| match &known.state {
            RequestState::Waiting(waiting) => {
                Some(gave_up(waiting, &known.subject, self.clock(), refusal.reason()))
            }
            _ => None,
        });
        self.refuse_known(id, refusal.clone());
        let log_id = entry.log_id();
        left.into_iter().for_each(|fact| entry.note(fact));
        let reply = Box::new(entry.reply(log_id, Outcome::Refused(refusal)));
        entry.events.push(Event::Settled { lease: id, reply });
    }

    /// Settles a known request as refused.
    pub(crate) fn refuse_known(&mut self, id: LeaseId, refusal: Refusal) {
        let now = self.clock();
        self.change(id, |known| {
            let forget_at = Request::forget_at(known.not_after, now);
            known.state = RequestState::Refused { refusal: Box::new(refusal), forget_at };
        });
    }

    /// Whether a free seat goes to who waits: not in the quiet after a restore,
    /// nor under a leader that grants nothing.
    pub fn hands_on(&self) -> bool {
        self.quiet_until().is_none() && !self.withholds()
    }

    /// Whether nothing is granted or renewed, because the leader may not be the one
    /// to grant.
    pub fn withholds(&self) -> bool {
        self.state.scalars.withheld
    }

    /// Once seats are handed on again, who waited meanwhile is served.
    pub(crate) fn hand_on_again(&mut self, entry: &mut Entry) {
        if self.hands_on() {
            self.index.pools.keys().for_each(|product| entry.chances.for_everybody(product));
        }
    }

    /// Notes that a seat came free.
    pub(crate) fn mark_seat_free(&self, seat: &Held, entry: &mut Entry) {
        let pool = self.index.pools.get(&seat.product);
        let charge = pool.and_then(|pool| pool.charges.get(&seat.license));
        // Nobody joined a station's seat while its license, shrunk, had too few of them.
        let fits_again = self.terms(seat.license).is_some_and(|terms| {
            let taken = charge.map_or(0, |charge| charge.seats(terms.counting));
            terms.counting == Counting::PerStation && taken == u64::from(terms.seats)
        });
        if fits_again {
            entry.chances.for_everybody(&seat.product);
        } else {
            entry.chances.for_the_next(&seat.product);
        }
    }

    /// Notes that a station is about to have a seat: who else waits there may share it, or,
    /// where a station has one at most, waits in vain.
    pub(crate) fn mark_station_seated(&self, seat: &Held, entry: &mut Entry) {
        let counting = self.counting(seat.license);
        if counting.is_some_and(counts_stations)
            && let Some(pool) = self.index.pools.get(&seat.product)
            // Whoever could share an earlier lease there does.
            && !pool.holds(seat.license, &seat.subject)
        {
            entry.chances.for_tickets(&seat.product, pool.tickets_of(&seat.subject));
        }
    }

    /// Hands seats that came free to who waits for them.
    pub(crate) fn hand_on(&mut self, entry: &mut Entry) {
        while let Some((product, chance)) = entry.chances.0.pop_first() {
            self.hand_on_in(&product, chance, entry);
        }
    }

    /// First come, first served; a request that no free seat suits is passed over.
    ///
    /// Costs the requests served. The whole queue is tried only where stations are counted
    /// and the licenses have changed, or one that shrank fits its seats again.
    fn hand_on_in(&mut self, product: &ProductName, mut chance: Chance, entry: &mut Entry) {
        let mut last = 0;
        while let Some(next) = self.next_in_turn(product, last, &chance) {
            chance.tickets.remove(&next.ticket);
            last = last.max(next.ticket);
            self.serve(next.lease, entry);
            // Serving somebody is news to that station's tickets alone.
            let others = entry.chances.0.remove(product);
            chance.tickets.extend(others.into_iter().flat_map(|chance| chance.tickets));
        }
    }

    /// The first in the queue who may be served: by a free seat, of those after the
    /// `last`, or else for a reason of its own.
    fn next_in_turn(&self, product: &ProductName, last: u64, chance: &Chance) -> Option<Queued> {
        let pool = self.index.pools.get(product).filter(|_| self.hands_on())?;
        let everybody = chance.everybody && self.counts_stations_in(pool);
        let vacancy = if everybody { Some(Highest::Unbounded) } else { self.vacancy(pool) };
        let suited = vacancy.and_then(|highest| {
            let mut after = pool.queue.range(pool.ahead_of(last + 1)..);
            after.find(|queued| highest.covers(queued.version))
        });
        let named = chance.tickets.iter().find_map(|ticket| pool.queued(*ticket));
        suited.into_iter().chain(named).min_by_key(|queued| queued.ticket).copied()
    }

    /// Whether who is served there depends on who has a seat.
    fn counts_stations_in(&self, pool: &Pool) -> bool {
        pool.licenses.iter().any(|id| {
            let standing = self.index.standing.get(id);
            standing.is_some_and(|standing| standing.service == Service::Serving)
                && self.counting(*id).is_some_and(counts_stations)
        })
    }

    /// S10: grants one waiting request if it is still wanted and can be served.
    fn serve(&mut self, id: LeaseId, entry: &mut Entry) {
        let Some(known) = self.state.requests.get(&id) else { return };
        let RequestState::Waiting(waiting) = &known.state else { return };
        if waiting.due() <= self.clock() {
            return self.settle(id, entry);
        }
        let wanted = &waiting.wanted;
        let license = match self.admit(&wanted.product, &known.subject, wanted.version) {
            Ok(license) => license,
            // As it would hear if it asked now.
            Err(refusal @ Refusal::StationHolds { .. }) => {
                return self.end_wait(id, refusal, entry);
            }
            Err(_) => return,
        };
        let Some(mut known) = self.take(id) else { return };
        let RequestState::Waiting(waiting) = known.state else { return };
        let log_id = entry.log_id();
        let waited_ms = Some(self.clock().millis_since(waiting.since));
        let lease = self.new_lease(waiting.wanted, license, log_id);
        let (seat, ttl) = (lease.held(&known.subject), lease.wanted.ttl);
        self.mark_station_seated(&seat, entry);
        entry.note(Fact::Granted { seat, ttl, waited_ms });
        let standing = Standing::Live { deadline: lease.deadline };
        let outcome = Outcome::Granted(lease.grant.told(id), standing);
        known.state = RequestState::Live(Box::new(lease));
        self.put(id, known);
        let reply = Box::new(entry.reply(log_id, outcome));
        entry.events.push(Event::Settled { lease: id, reply });
    }

    /// Why a request whose time has come no longer waits. In the quiet after a
    /// restore that is why no seat came, however many were free.
    fn given_up(&self, waiting: &Waiting) -> Refusal {
        let silent_since: ClusterTime = waiting.ask_before;
        if waiting.wait_until > silent_since {
            return Refusal::Withdrawn;
        }
        let in_vain = Refusal::WaitedInVain { product: waiting.wanted.product.clone() };
        self.check_not_quiet().err().unwrap_or(in_vain)
    }
}

/// Whether a station's seats have to do with each other.
fn counts_stations(counting: Counting) -> bool {
    matches!(counting, Counting::PerStation | Counting::ExclusivePerStation)
}

/// Who of those that wait may be served now and could not be before, by product.
#[derive(Default)]
pub(crate) struct Chances(BTreeMap<ProductName, Chance>);

/// Who in one queue may be served now: whoever a free seat suits, and those named here.
#[derive(Default)]
struct Chance {
    /// The licenses have changed, or what is charged to them.
    everybody: bool,
    /// Requests that have a reason of their own.
    tickets: BTreeSet<u64>,
}

impl Chances {
    /// A seat came free.
    fn for_the_next(&mut self, product: &ProductName) {
        self.of(product);
    }

    /// The licenses of a product, or what is charged to them, have changed.
    pub(crate) fn for_everybody(&mut self, product: &ProductName) {
        self.of(product).everybody = true;
    }

    fn for_tickets(&mut self, product: &ProductName, tickets: impl Iterator<Item = u64>) {
        let mut tickets = tickets.peekable();
        if tickets.peek().is_some() {
            self.of(product).tickets.extend(tickets);
        }
    }

    fn of(&mut self, product: &ProductName) -> &mut Chance {
        self.0.entry(product.clone()).or_default()
    }
}

//! The reference model of the ledger: a naive implementation with lists and linear searches.
//!
//! It shares no code with the ledger. It has no cryptography, so callers must leave out commands
//! whose signatures would not verify.
//!
//! Tests compare the ledger's replies with the model's. The ledger's tests do so on random
//! histories, and `chaos-tests` on the log of a simulated cluster.

#![forbid(unsafe_code)]

mod choices;
mod counts;
mod date;
mod devices;
mod freeze;
mod licenses;
mod order;
mod policy;
mod pools;
mod prices;
mod requests;
mod review;
mod terms;
mod types;
mod units;

use std::collections::{BTreeMap, BTreeSet};

pub use choices::{Choices, Placed};
use counts::Parts;
use date::Date;
pub use devices::DeviceOrder;
pub use freeze::Rank;
pub use policy::{Effect, Per, Rule};
pub use requests::{Item, Options};
pub use terms::{Station, Terms};
pub use types::{Ask, Edition, Extras, Id, Mode, Node, Said, Sold, Stands, Subject};

/// How far ahead a `not_after` may be, in milliseconds.
const NOT_AFTER_MAX_MS: u64 = 60_000;
/// The minimum time for which an ended request is remembered, in milliseconds.
const REMEMBER_MS: u64 = 60_000;
/// The time within which a waiter must repeat its request, in milliseconds.
const POLL_DEADLINE_MS: u64 = 15_000;
/// The refusals that remove a waiter from the queue.
const RULE_REFUSALS: [&str; 8] = [
    "policy_maximum",
    "station_holds",
    "count_too_high",
    "borrow_refused",
    "seats_reserved",
    "policy_denied",
    "usage_period_over",
    "feature_missing",
];

#[derive(Debug, Clone)]
struct Seat {
    token: u64,
    license: u32,
    at: u64,
    /// The deadline of the original grant.
    first: u64,
    deadline: u64,
    /// The licenses that it is charged to now. A renewal may move it to others.
    parts: Parts,
    /// Whether it exceeds the seat count of a license that has shrunk.
    surplus: bool,
    revoked: bool,
    /// Whether its last renewal was refused as idle.
    reclaiming: bool,
    /// How the lease ended, while its seat stays taken for the linger time.
    lingering: Option<&'static str>,
}

#[derive(Debug, Clone)]
enum RequestState {
    Open,
    Waiting { ask_before: u64 },
    Live(Seat),
    Ended(Seat, &'static str, u64),
    Refused(&'static str, u64),
}

#[derive(Debug, Clone)]
struct Request {
    id: Id,
    subject: Subject,
    /// The original request, which a retry must repeat.
    sent: Option<(Ask, Extras, Options)>,
    /// The request in effect. It differs from `sent` for an alternative or a token pool.
    ask: Option<Ask>,
    extras: Extras,
    options: Options,
    not_after: u64,
    state: RequestState,
}

/// The reference model of one cluster's ledger.
#[derive(Debug, Clone)]
pub struct Model {
    /// Cluster time, in milliseconds.
    pub clock: u64,
    term: u64,
    /// Whether the leader has suspended grants in this entry (S18, S21).
    withheld: bool,
    members: [Node; 3],
    /// The time and the counter of each node's last heartbeat. A restore clears the time.
    heard: BTreeMap<Node, (Option<u64>, u64)>,
    /// The last Raft term that each node has signed for all its shares.
    signed: BTreeMap<Node, u64>,
    date: Date,
    licenses: Vec<(Edition, Option<Edition>)>,
    known: BTreeMap<Id, Request>,
    /// The ids that hold seats.
    held: Vec<Id>,
    /// Waiting ids, in order of arrival.
    queue: Vec<Id>,
    /// Requests that found no free seat, with the time. Idle timeouts count them as waiters.
    refused: Vec<(Ask, Options, u64)>,
    /// The conditions of each product's last queue review. A queue without an entry is due for one.
    reviewed: BTreeMap<&'static str, review::Conditions>,
    /// The feature bits that requests have named, by product.
    named_bits: BTreeMap<&'static str, u32>,
    /// The products for which a client library may be replacing a lost lease.
    lost: BTreeSet<&'static str>,
    /// What the ledger has chosen in the current step, from level 7.
    choices: Choices,
    /// Whether any lease has expired.
    has_expired: bool,
    level: u16,
    tokens: u64,
    rules: Vec<Rule>,
    /// When the maintenance window ends.
    maintenance: u64,
    freeze: freeze::Freeze,
    /// The borrowing and unit terms, by license and serial.
    sold: BTreeMap<(u32, u64), Sold>,
    terms: BTreeMap<(u32, u64), Terms>,
    /// The usage state of each license.
    used: BTreeMap<u32, terms::Used>,
    /// The account and the allowed licenses of each account's device. `None` allows all licenses.
    access: BTreeMap<Subject, (&'static str, Option<Vec<u32>>)>,
    stocks: BTreeMap<&'static str, devices::Stock>,
    /// The digest of the vendor root, by license and serial.
    roots: BTreeMap<(u32, u64), [u8; 32]>,
    /// Units consumed, by license.
    spent: Parts,
    consumptions: BTreeMap<Id, units::Consumption>,
    /// The number of leases granted so far.
    pub granted: u64,
    /// The number of leases that have ended so far.
    pub ended: u64,
    /// The waits that ended in the current entry: each request's id and its reply.
    pub settled: Vec<(Id, Said)>,
}

impl Model {
    /// Creates a cluster of these nodes at feature level 1, without licenses.
    pub fn new(members: [Node; 3]) -> Self {
        Self {
            clock: 0,
            term: 0,
            withheld: false,
            members,
            heard: BTreeMap::new(),
            signed: BTreeMap::new(),
            date: Date::default(),
            licenses: Vec::new(),
            known: BTreeMap::new(),
            held: Vec::new(),
            queue: Vec::new(),
            refused: Vec::new(),
            reviewed: BTreeMap::new(),
            named_bits: BTreeMap::new(),
            lost: BTreeSet::new(),
            choices: Choices::default(),
            has_expired: false,
            level: 1,
            tokens: 0,
            rules: Vec::new(),
            maintenance: 0,
            freeze: freeze::Freeze::default(),
            sold: BTreeMap::new(),
            terms: BTreeMap::new(),
            used: BTreeMap::new(),
            access: BTreeMap::new(),
            stocks: BTreeMap::new(),
            roots: BTreeMap::new(),
            spent: Vec::new(),
            consumptions: BTreeMap::new(),
            granted: 0,
            ended: 0,
            settled: Vec::new(),
        }
    }

    /// Returns the current members.
    pub fn members(&self) -> [Node; 3] {
        self.members
    }

    /// Begins a log entry: advances the clock, ends the leases and waits that are due, and serves
    /// the queues. With `withheld`, the leader has suspended grants, so no queue is served.
    pub fn begin(&mut self, time: u64, term: u64, withheld: bool) {
        self.clock = self.clock.max(time);
        (self.term, self.withheld) = (term, withheld);
        self.settled.clear();
        let busy = self.busy().into_iter();
        let mut due: Vec<(u64, Id)> =
            busy.filter_map(|id| Some((self.ends_at(self.get(id)?)?, id))).collect();
        due.sort_unstable();
        for (at, id) in due {
            if at <= self.clock {
                self.expire(id);
            }
        }
        let clock = self.clock;
        self.known.retain(|_, known| match &known.state {
            RequestState::Open => clock <= known.not_after,
            RequestState::Ended(_, _, forget) | RequestState::Refused(_, forget) => clock < *forget,
            RequestState::Waiting { .. } | RequestState::Live(_) => true,
        });
        self.promote();
        self.hand_on();
    }

    fn ends_at(&self, known: &Request) -> Option<u64> {
        match &known.state {
            RequestState::Waiting { ask_before } => {
                Some(known.ask.as_ref()?.wait_until?.min(*ask_before))
            }
            RequestState::Live(seat) => Some(seat.deadline),
            _ => None,
        }
    }

    fn expire(&mut self, id: Id) {
        let known = self.get(id).unwrap().clone();
        match known.state {
            RequestState::Live(_) => {
                self.note_expiry(id);
                self.end_or_linger(id, "expired");
            }
            RequestState::Waiting { ask_before } => {
                let ask = known.ask.unwrap();
                let why = if self.is_frozen(ask.product) { "restored" } else { "waited_in_vain" };
                self.end_wait(
                    id,
                    if ask.wait_until.unwrap() <= ask_before { why } else { "withdrawn" },
                );
            }
            _ => {}
        }
    }

    fn end_wait(&mut self, id: Id, why: &'static str) {
        self.refuse(id, why);
        self.queue.retain(|waiting| *waiting != id);
        self.settled.push((id, Said::Refused(why)));
    }

    fn refuse(&mut self, id: Id, why: &'static str) {
        let clock = self.clock;
        let known = self.get_mut(id).unwrap();
        known.state = RequestState::Refused(why, (known.not_after + 1).max(clock + REMEMBER_MS));
    }

    fn end(&mut self, id: Id, how: &'static str) {
        let clock = self.clock;
        let known = self.get_mut(id).unwrap();
        let RequestState::Live(seat) = known.state.clone() else { panic!("only a live seat ends") };
        let how = seat.lingering.unwrap_or(if seat.revoked { "revoked" } else { how });
        known.state =
            RequestState::Ended(seat, how, (known.not_after + 1).max(clock + REMEMBER_MS));
        self.held.retain(|held| *held != id);
        self.ended += 1;
        self.has_expired |= how == "expired";
    }

    /// Renews a lease, which extends its deadline to one TTL from now. A borrow is not extended.
    /// The holder has been idle for `idle` milliseconds.
    pub fn renew(&mut self, id: Id, subject: Subject, token: u64, idle: u64) -> Said {
        let Some(known) = self.get(id).cloned() else { return Said::Refused("no_such_lease") };
        let mut seat = match &known.state {
            RequestState::Live(seat) | RequestState::Ended(seat, ..) if seat.token == token => {
                seat.clone()
            }
            _ => return Said::Refused("no_such_lease"),
        };
        if known.subject != subject {
            return Said::Refused("no_such_lease");
        }
        if matches!(known.state, RequestState::Ended(..)) || seat.lingering.is_some() {
            return Said::Refused("lease_ended");
        }
        if seat.revoked {
            return Said::Refused("seat_revoked");
        }
        let ask = known.ask.unwrap();
        let charged = self.current(seat.parts[0].0).clone();
        let holders = self.seats_on(charged.id, ask.product);
        let station = self.station(&charged, id);
        let has_two = holders.iter().filter(|holder| **holder == station).count() > 1;
        let editions = || seat.parts.iter().map(|(id, _)| self.current(*id));
        let over = editions().any(|it| {
            it.mode != Mode::Unlimited && self.taken(it.id, ask.product) > self.limit(it)
        }) || charged.mode == Mode::Exclusive && has_two
            || charged.mode == Mode::Station
                && self.shares_other_license(charged.id, &ask)
                && !self.is_frozen(ask.product);
        let carries = |it: &Edition| {
            let agrees = self.terms(it).features == self.terms(&charged).features;
            if agrees && self.covers(it, &ask).is_ok() {
                self.serves(it)
            } else {
                Err("license_gone")
            }
        };
        let why = editions().try_for_each(carries).and(if seat.surplus && over {
            Err("license_gone")
        } else {
            Ok(())
        });
        if known.extras.borrow.is_some() {
            return why.map_or_else(Said::Refused, |()| Said::Renewed(seat.deadline));
        }
        seat.reclaiming = self.reclaims(&ask, &seat, idle);
        self.seat_mut(id).reclaiming = seat.reclaiming;
        if seat.reclaiming {
            return Said::Refused("seat_idle");
        }
        let is_apart = charged.mode == Mode::Station && self.holds_other_license(charged.id, &ask);
        seat.surplus &= why.is_ok() && is_apart;
        if let Err(why) = why {
            if why == "term_unsigned" {
                return Said::Refused(why);
            }
            if self.is_frozen(ask.product) {
                return Said::Refused(if why == "shares_missing" { why } else { "restored" });
            }
            let before = self.get(id).unwrap().state.clone();
            self.get_mut(id).unwrap().state = RequestState::Open;
            let moved = self.fit(&ask, &Vec::new(), Some((token, charged.id)));
            self.get_mut(id).unwrap().state = before;
            match moved {
                Ok(parts) => seat.parts = parts,
                Err("term_unsigned") => return Said::Refused("term_unsigned"),
                Err(_) if why == "shares_missing" => return Said::Refused(why),
                Err(_) => return Said::Refused("license_gone"),
            }
        } else if self.chosen(&ask, Some(token)).is_some() {
            match self.out_of_overdraft(&ask, &seat) {
                Some(parts) => seat.parts = parts,
                None => return Said::Refused("invalid_placement"),
            }
        }
        seat.deadline = seat.deadline.max(self.clock + self.ttl(&ask));
        let deadline = seat.deadline;
        self.get_mut(id).unwrap().state = RequestState::Live(seat);
        Said::Renewed(deadline)
    }

    /// Releases a lease. Repeating a release is not an error.
    pub fn release(&mut self, id: Id, subject: Subject, token: u64) -> Said {
        let Some(known) = self.get(id).cloned() else { return Said::Refused("no_such_lease") };
        match &known.state {
            _ if known.subject != subject => Said::Refused("no_such_lease"),
            RequestState::Live(seat) if seat.token == token && seat.lingering.is_none() => {
                self.end_or_linger(id, "released");
                Said::Released
            }
            RequestState::Live(seat) | RequestState::Ended(seat, ..) if seat.token == token => {
                Said::Released
            }
            _ => Said::Refused("no_such_lease"),
        }
    }

    /// Cancels a request in any state. An unknown id is remembered, so that a late acquire fails.
    pub fn cancel(&mut self, id: Id, subject: Subject) -> Said {
        let clock = self.clock;
        let Some(known) = self.get(id).cloned() else {
            let state = RequestState::Refused("withdrawn", clock + NOT_AFTER_MAX_MS + 1);
            self.known.insert(
                id,
                Request {
                    id,
                    subject,
                    sent: None,
                    ask: None,
                    extras: Extras::default(),
                    options: Options::default(),
                    not_after: clock + NOT_AFTER_MAX_MS,
                    state,
                },
            );
            return Said::Cancelled;
        };
        if known.subject != subject {
            return Said::Refused("no_such_lease");
        }
        match known.state {
            RequestState::Live(Seat { lingering: None, .. }) => self.end_or_linger(id, "released"),
            RequestState::Waiting { .. } => self.end_wait(id, "withdrawn"),
            RequestState::Open => self.refuse(id, "withdrawn"),
            RequestState::Live(_) | RequestState::Ended(..) | RequestState::Refused(..) => {}
        }
        Said::Cancelled
    }

    /// Revokes the lease with this fencing token. It keeps its seats, but cannot be renewed.
    pub fn revoke(&mut self, token: u64) -> Said {
        for known in self.known.values_mut() {
            if let RequestState::Live(seat) = &mut known.state
                && seat.token == token
            {
                seat.revoked = true;
                return Said::Done;
            }
        }
        Said::Refused("no_such_seat")
    }

    /// Serves the queues, in order of product name, until no waiter can be served.
    pub fn hand_on(&mut self) {
        self.reprice();
        let reviewed = std::mem::take(&mut self.reviewed);
        if self.withheld {
            return;
        }
        let asked = |id: &Id| Some(self.get(*id)?.ask.as_ref()?.product);
        let mut products: Vec<&str> = self.queue.iter().filter_map(asked).collect();
        products.sort_unstable();
        products.dedup();
        for product in products {
            let conditions = self.conditions(product);
            let mut is_review = reviewed.get(product) != Some(&conditions);
            self.reviewed.insert(product, conditions);
            while self.serve(product, is_review) {
                // With per-station counting, a pass may stop early, so only the first is a review.
                is_review &= !self.counts_instances(product);
            }
        }
    }

    /// Makes one pass over a queue, and returns whether any waiter left it. With per-station
    /// counting, the pass stops after that waiter, because a grant can unblock an earlier one.
    fn serve(&mut self, product: &str, is_review: bool) -> bool {
        let before = self.queue.len();
        for id in self.queue_of(product) {
            let ask = self.get(id).unwrap().ask.clone().unwrap();
            match self.decide(&ask) {
                _ if self.is_blocked_by_freeze(&ask) => continue,
                Ok(parts) => {
                    self.queue.retain(|waiting| *waiting != id);
                    let granted = self.grant(id, parts);
                    self.settled.push((id, granted));
                }
                Err(("seats_reserved", _)) if !is_review && self.has_unsigned(product) => continue,
                Err((why, false)) if RULE_REFUSALS.contains(&why) => self.end_wait(id, why),
                Err(_) => continue,
            }
            if !self.counts_instances(product) {
                break;
            }
        }
        self.queue.len() < before
    }

    /// Returns the fencing token and the deadline of each live lease.
    pub fn seats(&self) -> impl Iterator<Item = (u64, u64)> {
        self.known.values().filter_map(|known| match &known.state {
            RequestState::Live(seat) => Some((seat.token, seat.deadline)),
            _ => None,
        })
    }

    /// Returns the number of live leases, including lingering ones.
    pub fn live(&self) -> u64 {
        self.seats().count() as u64
    }

    /// Returns the ids that hold a seat or wait for one.
    pub fn busy(&self) -> Vec<Id> {
        [&self.held[..], &self.queue].concat()
    }

    /// Returns the fencing token that was granted to an id, or 0 if none is remembered.
    pub fn token(&self, id: Id) -> u64 {
        match self.get(id).map(|known| &known.state) {
            Some(RequestState::Live(seat) | RequestState::Ended(seat, ..)) => seat.token,
            _ => 0,
        }
    }

    /// Returns the request with this id, if it is remembered.
    pub fn asked(&self, id: Id) -> Option<&Ask> {
        self.get(id)?.ask.as_ref()
    }

    fn get(&self, id: Id) -> Option<&Request> {
        self.known.get(&id)
    }

    fn get_mut(&mut self, id: Id) -> Option<&mut Request> {
        self.known.get_mut(&id)
    }

    fn seat_mut(&mut self, id: Id) -> &mut Seat {
        let RequestState::Live(seat) = &mut self.get_mut(id).unwrap().state else {
            panic!("a live seat")
        };
        seat
    }
}

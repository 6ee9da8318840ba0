//! The ledger as a person would keep it on paper: lists, and looking through
//! them. Shares no code with the ledger, and knows nothing of cryptography;
//! proofs that would not verify are not put to it.
//!
//! What the ledger answers is compared with it: on random histories in the
//! ledger's tests, and on the log of a whole simulated cluster in `chaos-tests`.

#![forbid(unsafe_code)]

mod counts;
mod date;
mod pools;
mod units;
mod words;

use std::collections::BTreeMap;

use counts::Parts;
use date::Date;
use pools::above;
pub use words::{Ask, Edition, Extras, Id, Mode, Node, Said, Sold, Stands, Subject};

/// How far ahead a `not_after` may be, in milliseconds.
const AHEAD: u64 = 60_000;
/// How long an ended request is remembered at least, in milliseconds.
const MEMORY: u64 = 60_000;
/// How long who waits may stay silent, in milliseconds.
const SESSION: u64 = 15_000;
/// The refusals that end a wait.
const RULES: [&str; 4] = ["station_holds", "count_too_high", "borrow_refused", "seats_reserved"];

#[derive(Debug, Clone)]
struct Seat {
    token: u64,
    license: u32,
    at: u64,
    /// The deadline at first.
    first: u64,
    deadline: u64,
    /// The licenses that count it now; a renewal may move it to others.
    parts: Parts,
    /// Its license shrank, and has no room for it.
    surplus: bool,
    revoked: bool,
}

#[derive(Debug, Clone)]
enum Fate {
    Open,
    Waiting { ask_before: u64 },
    Live(Seat),
    Ended(Seat, &'static str, u64),
    Refused(&'static str, u64),
}

#[derive(Debug, Clone)]
struct Known {
    id: Id,
    subject: Subject,
    ask: Option<Ask>,
    extras: Extras,
    not_after: u64,
    fate: Fate,
}

/// The ledger on paper.
#[derive(Debug, Clone)]
pub struct Model {
    /// Cluster time, in milliseconds.
    pub clock: u64,
    term: u64,
    /// The leader grants nothing.
    withheld: bool,
    members: [Node; 3],
    /// When each was heard last, and its count then.
    heard: BTreeMap<Node, (u64, u64)>,
    /// The last term that each has signed for all its shares.
    signed: BTreeMap<Node, u64>,
    date: Date,
    licenses: Vec<(Edition, Option<Edition>)>,
    known: Vec<Known>,
    /// Waiting ids, the head first.
    queue: Vec<Id>,
    tokens: u64,
    reservations: Vec<(&'static str, Subject, u64)>,
    /// By license and serial.
    sold: BTreeMap<(u32, u64), Sold>,
    /// Units consumed, by license.
    spent: Parts,
    consumptions: BTreeMap<Id, units::Consumption>,
    /// Seats granted so far.
    pub granted: u64,
    /// Seats ended so far.
    pub ended: u64,
    /// What was settled besides the answers: id and answer.
    pub settled: Vec<(Id, Said)>,
}

impl Model {
    /// A cluster of these nodes that has no license yet.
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
            known: Vec::new(),
            queue: Vec::new(),
            tokens: 0,
            reservations: Vec::new(),
            sold: BTreeMap::new(),
            spent: Vec::new(),
            consumptions: BTreeMap::new(),
            granted: 0,
            ended: 0,
            settled: Vec::new(),
        }
    }

    /// The three nodes.
    pub fn members(&self) -> [Node; 3] {
        self.members
    }

    /// The start of an entry: time acts, then seats are handed on, unless the leader
    /// grants nothing.
    pub fn begin(&mut self, time: u64, term: u64, withheld: bool) {
        self.clock = self.clock.max(time);
        (self.term, self.withheld) = (term, withheld);
        self.settled.clear();
        let mut due: Vec<(u64, Id)> =
            self.known.iter().filter_map(|k| Some((self.ends_at(k)?, k.id))).collect();
        due.sort_unstable();
        for (at, id) in due {
            if at <= self.clock {
                self.time_ends(id);
            }
        }
        let clock = self.clock;
        self.known.retain(|known| match &known.fate {
            Fate::Open => clock <= known.not_after,
            Fate::Ended(_, _, forget) | Fate::Refused(_, forget) => clock < *forget,
            Fate::Waiting { .. } | Fate::Live(_) => true,
        });
        self.promote();
        self.hand_on();
    }

    fn ends_at(&self, known: &Known) -> Option<u64> {
        match &known.fate {
            Fate::Waiting { ask_before } => Some(known.ask.as_ref()?.wait_until?.min(*ask_before)),
            Fate::Live(seat) => Some(seat.deadline),
            _ => None,
        }
    }

    fn time_ends(&mut self, id: Id) {
        let known = self.get(id).unwrap().clone();
        match known.fate {
            Fate::Live(_) => self.end(id, "expired"),
            Fate::Waiting { ask_before } => {
                let in_vain = known.ask.unwrap().wait_until.unwrap() <= ask_before;
                self.end_wait(id, if in_vain { "waited_in_vain" } else { "withdrawn" });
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
        known.fate = Fate::Refused(why, (known.not_after + 1).max(clock + MEMORY));
    }

    fn end(&mut self, id: Id, how: &'static str) {
        let clock = self.clock;
        let known = self.get_mut(id).unwrap();
        let Fate::Live(seat) = known.fate.clone() else { panic!("only a live seat ends") };
        let how = if seat.revoked { "revoked" } else { how };
        known.fate = Fate::Ended(seat, how, (known.not_after + 1).max(clock + MEMORY));
        self.ended += 1;
    }

    /// Takes a seat, or a place in the queue for one.
    pub fn acquire(&mut self, ask: &Ask) -> Said {
        self.acquire_with(ask, Extras::default())
    }

    /// The same with a count or a borrowing period.
    pub fn acquire_with(&mut self, ask: &Ask, extras: Extras) -> Said {
        if let Some(known) = self.get(ask.id).cloned() {
            if known.subject != ask.subject
                || known.ask.as_ref().is_some_and(|k| k != ask || known.extras != extras)
            {
                return Said::Refused("id_reused");
            }
            match known.fate {
                Fate::Open => {}
                Fate::Waiting { .. } => {
                    self.get_mut(ask.id).unwrap().fate =
                        Fate::Waiting { ask_before: self.clock + SESSION };
                    return self.place(ask.id);
                }
                Fate::Live(seat) => return told(&seat, Stands::Live(seat.deadline)),
                Fate::Ended(seat, how, _) => return told(&seat, Stands::Ended(how)),
                Fate::Refused(why, _) => return Said::Refused(why),
            }
        }
        if self.clock > ask.not_after {
            return Said::Refused("too_late");
        }
        if ask.not_after > self.clock + AHEAD {
            return Said::Refused("too_far_ahead");
        }
        self.known.retain(|known| known.id != ask.id);
        self.known.push(Known {
            id: ask.id,
            subject: ask.subject,
            ask: Some(ask.clone()),
            extras,
            not_after: ask.not_after,
            fate: Fate::Open,
        });
        match self.decide(ask) {
            Ok(parts) => self.grant(ask.id, parts),
            Err((_, true)) if ask.wait_until.is_some_and(|until| until > self.clock) => {
                let ask_before = self.clock + SESSION;
                self.get_mut(ask.id).unwrap().fate = Fate::Waiting { ask_before };
                self.queue.push(ask.id);
                self.place(ask.id)
            }
            Err((why @ "term_unsigned", _)) => Said::Refused(why),
            Err((why, _)) => {
                self.refuse(ask.id, why);
                Said::Refused(why)
            }
        }
    }

    fn grant(&mut self, id: Id, parts: Parts) -> Said {
        self.tokens += 1;
        self.granted += 1;
        let (token, at) = (self.tokens, self.clock);
        let (license, first) = (parts[0].0, at + self.lasts(self.asked(id).unwrap(), &parts));
        let known = self.get_mut(id).unwrap();
        let seat = Seat {
            token,
            license,
            at,
            first,
            deadline: first,
            parts,
            surplus: false,
            revoked: false,
        };
        known.fate = Fate::Live(seat.clone());
        told(&seat, Stands::Live(first))
    }

    fn place(&self, id: Id) -> Said {
        let product = self.get(id).unwrap().ask.as_ref().unwrap().product;
        let of_product =
            |other: &&Id| self.get(**other).unwrap().ask.as_ref().unwrap().product == product;
        let line: Vec<Id> = self.queue.iter().filter(of_product).copied().collect();
        let position = line.iter().position(|other| *other == id).unwrap() as u32 + 1;
        let Fate::Waiting { ask_before } = self.get(id).unwrap().fate else { panic!("waiting") };
        Said::Queued { position, length: line.len() as u32, ask_before }
    }

    /// Moves a deadline on.
    pub fn renew(&mut self, id: Id, subject: Subject, token: u64) -> Said {
        let Some(known) = self.get(id).cloned() else { return Said::Refused("no_such_lease") };
        let mut seat = match &known.fate {
            Fate::Live(seat) | Fate::Ended(seat, ..) if seat.token == token => seat.clone(),
            _ => return Said::Refused("no_such_lease"),
        };
        if known.subject != subject {
            return Said::Refused("no_such_lease");
        }
        if let Fate::Ended(..) = known.fate {
            return Said::Refused("lease_ended");
        }
        if seat.revoked {
            return Said::Refused("seat_revoked");
        }
        let ask = known.ask.unwrap();
        let charged = self.current(seat.parts[0].0).clone();
        let holders = self.seats_on(charged.id, ask.product);
        let has_two = holders.iter().filter(|holder| **holder == subject).count() > 1;
        let editions = || seat.parts.iter().map(|(id, _)| self.current(*id));
        let over = editions()
            .any(|it| it.mode != Mode::Unlimited && self.taken(it.id, ask.product) > it.seats)
            || charged.mode == Mode::Exclusive && has_two
            || charged.mode == Mode::Station && self.shares_beside(charged.id, &ask);
        let carries = |it: &Edition| {
            if above(ask.version, it.version) { Err("license_gone") } else { self.serves(it) }
        };
        let why = editions().try_for_each(carries).and(if seat.surplus && over {
            Err("license_gone")
        } else {
            Ok(())
        });
        if known.extras.borrow.is_some() {
            return why.map_or_else(Said::Refused, |()| Said::Renewed(seat.deadline));
        }
        let is_apart = charged.mode == Mode::Station && self.holds_beside(charged.id, &ask);
        seat.surplus &= why.is_ok() && is_apart;
        if let Err(why) = why {
            if why == "term_unsigned" {
                return Said::Refused(why);
            }
            let before = self.get(id).unwrap().fate.clone();
            self.get_mut(id).unwrap().fate = Fate::Open;
            let moved =
                self.fit(&ask, &Vec::new(), (known.extras.count == 1).then_some(charged.id));
            self.get_mut(id).unwrap().fate = before;
            match moved {
                Ok(parts) => seat.parts = parts,
                Err("term_unsigned") => return Said::Refused("term_unsigned"),
                Err(_) if why == "shares_missing" => return Said::Refused(why),
                Err(_) => return Said::Refused("license_gone"),
            }
        }
        seat.deadline = seat.deadline.max(self.clock + ask.ttl);
        let deadline = seat.deadline;
        self.get_mut(id).unwrap().fate = Fate::Live(seat);
        Said::Renewed(deadline)
    }

    /// Gives a seat back.
    pub fn release(&mut self, id: Id, subject: Subject, token: u64) -> Said {
        let Some(known) = self.get(id).cloned() else { return Said::Refused("no_such_lease") };
        match &known.fate {
            _ if known.subject != subject => Said::Refused("no_such_lease"),
            Fate::Live(seat) if seat.token == token => {
                self.end(id, "released");
                Said::Released
            }
            Fate::Ended(seat, ..) if seat.token == token => Said::Released,
            _ => Said::Refused("no_such_lease"),
        }
    }

    /// Withdraws a request.
    pub fn cancel(&mut self, id: Id, subject: Subject) -> Said {
        let clock = self.clock;
        let Some(known) = self.get(id).cloned() else {
            let fate = Fate::Refused("withdrawn", clock + AHEAD + 1);
            self.known.push(Known {
                id,
                subject,
                ask: None,
                extras: Extras::default(),
                not_after: clock + AHEAD,
                fate,
            });
            return Said::Cancelled;
        };
        if known.subject != subject {
            return Said::Refused("no_such_lease");
        }
        match known.fate {
            Fate::Live(_) => self.end(id, "released"),
            Fate::Waiting { .. } => self.end_wait(id, "withdrawn"),
            Fate::Open => self.refuse(id, "withdrawn"),
            Fate::Ended(..) | Fate::Refused(..) => {}
        }
        Said::Cancelled
    }

    /// Ends the renewal of a seat.
    pub fn revoke(&mut self, token: u64) -> Said {
        for known in &mut self.known {
            if let Fate::Live(seat) = &mut known.fate
                && seat.token == token
            {
                seat.revoked = true;
                return Said::Done;
            }
        }
        Said::Refused("no_such_seat")
    }

    /// Installs or updates a license.
    pub fn install(&mut self, edition: &Edition) -> Said {
        match self.licenses.iter_mut().find(|(current, _)| current.id == edition.id) {
            None => {
                self.licenses.push((edition.clone(), None));
                self.mark_surplus(edition.id);
            }
            Some((current, next)) => {
                let newest = next.as_ref().unwrap_or(current).serial;
                if newest > edition.serial {
                    return Said::Refused("package");
                }
                if newest < edition.serial {
                    if current.product != edition.product {
                        return Said::Refused("package");
                    }
                    *next = Some(edition.clone());
                }
            }
        }
        self.date.raise(edition.issued, self.clock);
        self.promote();
        Said::Done
    }

    /// A node proves its share.
    pub fn attest(&mut self, id: u32, serial: u64, node: Node) -> Said {
        if !self.members.contains(&node) {
            return Said::Refused("unknown_node");
        }
        self.edit(id, serial, |edition| {
            edition.attested.insert(node);
        })
    }

    /// Two shares sign a term.
    pub fn sign(&mut self, id: u32, serial: u64, term: u64, signers: [Node; 2]) -> Said {
        let (current, members) = (self.term, self.members);
        let mut are_in_service = false;
        let looked = self.edit(id, serial, |edition| {
            are_in_service =
                signers.iter().all(|node| members.contains(node) && edition.is_in_service(*node));
        });
        match looked {
            Said::Done if term != current => Said::Refused("term_signature_invalid"),
            Said::Done if !are_in_service => Said::Refused("signer_not_in_service"),
            Said::Done => self.edit(id, serial, |edition| edition.signed = Some(term)),
            refused => refused,
        }
    }

    /// A node signs a term for all its shares.
    pub fn sign_as_node(&mut self, node: Node, term: u64) {
        if term == self.term && self.members.contains(&node) {
            self.signed.insert(node, term);
            self.promote();
        }
    }

    /// An operator takes a node's share out of service.
    pub fn withdraw(&mut self, id: u32, node: Node) -> Said {
        let Some((current, next)) = self.licenses.iter_mut().find(|(c, _)| c.id == id) else {
            return Said::Refused("unknown_license");
        };
        let editions = [Some(current), next.as_mut()].into_iter().flatten();
        let of_it: Vec<_> = editions.filter(|edition| edition.holders.contains(&node)).collect();
        if of_it.is_empty() {
            return Said::Refused("repair");
        }
        for edition in of_it {
            edition.withdrawn.insert(node);
        }
        self.promote();
        Said::Done
    }

    /// A node says that it lives, with its count, and what its wall clock shows.
    pub fn beat(&mut self, node: Node, count: u64, wall: i64) -> Said {
        if !self.members.contains(&node) {
            return Said::Refused("unknown_node");
        }
        if self.heard.get(&node).is_some_and(|(_, last)| count <= *last) {
            return Said::Refused("heartbeat_stale");
        }
        self.heard.insert(node, (self.clock, count));
        self.date.hear(node, wall, self.clock, self.members);
        self.promote();
        Said::Done
    }

    /// A new node has the place of a member.
    pub fn replace(&mut self, old: Node, new: Node) -> Said {
        for member in self.members.iter_mut().filter(|member| **member == old) {
            *member = new;
        }
        self.heard.remove(&old);
        self.date.replace(old, self.clock);
        self.promote();
        Said::Done
    }

    fn edit(&mut self, id: u32, serial: u64, change: impl FnOnce(&mut Edition)) -> Said {
        let Some((current, next)) = self.licenses.iter_mut().find(|(c, _)| c.id == id) else {
            return Said::Refused("unknown_license");
        };
        match [Some(current), next.as_mut()].into_iter().flatten().find(|p| p.serial == serial) {
            Some(edition) => change(edition),
            None => return Said::Refused("other_serial"),
        }
        self.promote();
        Said::Done
    }

    fn promote(&mut self) {
        for place in 0..self.licenses.len() {
            let Some(next) = self.licenses[place].1.clone() else { continue };
            if self.serves(&next).is_ok() {
                let id = next.id;
                self.licenses[place] = (next, None);
                self.mark_surplus(id);
            }
        }
    }

    /// Until nobody who waits can be served: products in order, each from its head.
    pub fn hand_on(&mut self) {
        if self.withheld {
            return;
        }
        let asked = |id: &Id| Some(self.get(*id)?.ask.as_ref()?.product);
        let mut products: Vec<&str> = self.queue.iter().filter_map(asked).collect();
        products.sort_unstable();
        products.dedup();
        for product in products {
            while self.serve(product) {}
        }
    }

    /// One pass over a queue; whether anybody left it. Where stations count, a grant can
    /// matter to an earlier waiter, so it ends the pass.
    fn serve(&mut self, product: &str) -> bool {
        let before = self.queue.len();
        for id in self.queue.clone() {
            let ask = self.get(id).unwrap().ask.clone().unwrap();
            if ask.product != product {
                continue;
            }
            match self.decide(&ask) {
                Ok(parts) => {
                    self.queue.retain(|waiting| *waiting != id);
                    let granted = self.grant(id, parts);
                    self.settled.push((id, granted));
                }
                Err((why, false)) if RULES.contains(&why) => self.end_wait(id, why),
                Err(_) => continue,
            }
            if !self.counts_instances(product) {
                break;
            }
        }
        self.queue.len() < before
    }

    /// Seats that are held: each by its token, and until when.
    pub fn seats(&self) -> impl Iterator<Item = (u64, u64)> {
        self.known.iter().filter_map(|known| match &known.fate {
            Fate::Live(seat) => Some((seat.token, seat.deadline)),
            _ => None,
        })
    }

    /// How many are held.
    pub fn live(&self) -> u64 {
        self.seats().count() as u64
    }

    /// Ids that hold a seat or wait for one.
    pub fn busy(&self) -> Vec<Id> {
        let busy = |k: &&Known| matches!(k.fate, Fate::Live(_) | Fate::Waiting { .. });
        self.known.iter().filter(busy).map(|known| known.id).collect()
    }

    /// The token an id was granted, if it is remembered.
    pub fn token(&self, id: Id) -> u64 {
        match self.get(id).map(|known| &known.fate) {
            Some(Fate::Live(seat) | Fate::Ended(seat, ..)) => seat.token,
            _ => 0,
        }
    }

    /// The body an id was last asked with, if it is remembered.
    pub fn asked(&self, id: Id) -> Option<&Ask> {
        self.get(id)?.ask.as_ref()
    }

    fn get(&self, id: Id) -> Option<&Known> {
        self.known.iter().find(|known| known.id == id)
    }

    fn get_mut(&mut self, id: Id) -> Option<&mut Known> {
        self.known.iter_mut().find(|known| known.id == id)
    }
}

fn told(seat: &Seat, stands: Stands) -> Said {
    let Seat { token, license, at, first: deadline, .. } = *seat;
    Said::Granted { token, license, at, deadline, stands }
}

//! Requests for seats: retries, several products, alternatives, and release locks.

use std::cmp::Reverse;

use super::counts::{Parts, Refused};
use super::policy::{Effect, Rule};
use super::{
    Ask, Extras, Id, Model, NOT_AFTER_MAX_MS, POLL_DEADLINE_MS, Rank, Request, RequestState, Said,
    Seat, Stands, Subject,
};

/// The SHA-256 of 32 zero bytes.
const LOCK_OF_ZEROS: [u8; 32] = [
    0x66, 0x68, 0x7a, 0xad, 0xf8, 0x62, 0xbd, 0x77, 0x6c, 0x8f, 0xc1, 0x8b, 0x8e, 0x9f, 0x8e, 0x20,
    0x08, 0x97, 0x14, 0x85, 0x6e, 0xe2, 0x33, 0xb3, 0x90, 0x2a, 0x59, 0x1d, 0x0d, 0x5f, 0x29, 0x25,
];

/// The options of a request besides [`Ask`] and [`Extras`]. Users and machines are identified by
/// number, like subjects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// The requesting user, if the request names one.
    pub user: Option<Subject>,
    /// The requesting machine, if the request names one.
    pub machine: Option<Subject>,
    /// Whether a credential authenticates the user.
    pub is_user_proved: bool,
    /// The program's release date, in milliseconds since 1970.
    pub released: Option<i64>,
    /// The feature bits that the first product needs.
    pub features: u32,
    /// The release lock: the digest of the key that releases the lease.
    pub lock: Option<[u8; 32]>,
    /// Further products, granted all or none. The model cannot queue such a request.
    pub more: Vec<Item>,
    /// Products to take instead, in order of preference. The model cannot queue such a request.
    pub alternatives: Vec<Item>,
    /// The program's state after a restore.
    pub rank: Rank,
    /// The fencing token of the program's last lease.
    pub former_token: Option<u64>,
    /// Whether the program is starting, and so waits out the last minute of a freeze.
    pub is_start: bool,
    /// Set by the model: the requested product and count, if tokens pay for them.
    pub priced: Option<(&'static str, u64)>,
    /// Set by the model: the feature bits of the grant.
    pub granted_features: u32,
    /// Set by the model: whether the request arrived at level 5 or later.
    pub is_by_product: bool,
}

/// A further product, or an alternative.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The lease id. An alternative uses the id of its request instead.
    pub id: Id,
    /// The name of the pool.
    pub product: &'static str,
    /// The number of seats.
    pub count: u64,
    /// See [`Options::lock`].
    pub lock: Option<[u8; 32]>,
}

impl Model {
    /// Requests seats. The request is granted, queued or refused.
    pub fn acquire(&mut self, ask: &Ask, extras: Extras, options: Options) -> Said {
        let Options { lock, more, alternatives, .. } = options.clone();
        let sent =
            Some((ask.clone(), extras, Options { lock, more, alternatives, ..Options::default() }));
        if let Some(known) = self.get(ask.id).cloned() {
            if known.subject != ask.subject || known.sent.is_some() && known.sent != sent {
                return Said::Refused("id_reused");
            }
            match known.state {
                RequestState::Open => {}
                RequestState::Waiting { .. } => return self.wait(ask),
                RequestState::Live(seat) if self.is_frozen_backup_lease(ask, &seat) => {
                    return Said::Refused("restored");
                }
                RequestState::Live(seat) => return stored_reply(&seat, seat.lingering),
                RequestState::Ended(seat, how, _) => return stored_reply(&seat, Some(how)),
                RequestState::Refused(why, _) => return Said::Refused(why),
            }
        }
        if self.clock > ask.not_after {
            return Said::Refused("too_late");
        }
        if ask.not_after > self.clock + NOT_AFTER_MAX_MS {
            return Said::Refused("too_far_ahead");
        }
        if options.more.iter().any(|item| self.get(item.id).is_some()) {
            return Said::Refused("id_reused");
        }
        let who = |ask: &Ask, it: &Options| (ask.product, ask.subject, it.user, it.machine);
        self.refused.retain(|it| who(&it.0, &it.1) != who(ask, &options));
        let rank = self.rank(ask, &options);
        let ask = &Ask { wait_until: self.wait_until(ask, &options), ..ask.clone() };
        let known = Request {
            id: ask.id,
            subject: ask.subject,
            sent,
            ask: Some(ask.clone()),
            extras,
            options: Options { is_by_product: self.level >= 5, rank, ..options },
            not_after: ask.not_after,
            state: RequestState::Open,
        };
        let granted = match known.options.alternatives.is_empty() {
            true => self.grant_all(&known),
            false => self.grant_first(&known),
        };
        match granted {
            Ok(granted) => granted,
            Err((_, true)) if ask.wait_until.is_some_and(|until| until > self.clock) => {
                if self.level < 6 {
                    self.get_mut(ask.id).unwrap().options.rank = Rank::Newcomer;
                }
                self.queue.push(ask.id);
                self.wait(ask)
            }
            Err((why @ "term_unsigned", _)) => Said::Refused(why),
            Err((why, may_wait)) => {
                let counts_waiters =
                    |it: &Rule| matches!(it.effect, Effect::Idle { if_waiting: true, .. });
                if may_wait && self.level >= 4 && self.rules.iter().any(counts_waiters) {
                    self.refused.push((ask.clone(), known.options, self.clock));
                }
                self.refuse(ask.id, why);
                Said::Refused(why)
            }
        }
    }

    /// Stores a request for one product, and finds seats for it without granting them.
    fn try_line(&mut self, line: Request) -> Result<Parts, Refused> {
        let line = self.in_tokens(line);
        let ask = line.ask.clone().unwrap();
        self.known.insert(line.id, line);
        let decided = match self.decide(&ask) {
            Ok(_) | Err((_, true)) if self.is_blocked_by_freeze(&ask) => Err(("restored", true)),
            decided => decided,
        };
        if matches!(decided, Ok(_) | Err((_, true))) {
            let found_none = matches!(decided, Err(("no_seat_free", _)));
            self.note_bits(ask.product, self.options(ask.id).features, found_none);
        }
        decided
    }

    /// Grants all products or none. A refusal that waiting cannot change takes precedence.
    fn grant_all(&mut self, first: &Request) -> Result<Said, Refused> {
        let more = first.options.more.iter().map(|item| first.for_item(item));
        let lines = [first.clone()].into_iter().chain(more);
        let mut found: Vec<_> = lines.map(|line| (line.id, self.try_line(line))).collect();
        if found.len() > 1 && self.options(first.id).priced.is_some() {
            // Each product gets the tokens that the earlier ones leave.
            let mut rest = self.clone();
            for (id, parts) in &mut found {
                *parts = rest.decide(self.asked(*id).unwrap());
                parts.iter().for_each(|parts| _ = rest.grant(*id, parts.clone()));
            }
        }
        let refusals = found.iter().filter_map(|(_, parts)| parts.clone().err());
        if let Some(refusal) = refusals.min_by_key(|(_, may_wait)| *may_wait) {
            self.known.retain(|id, _| first.options.more.iter().all(|item| item.id != *id));
            return Err(refusal);
        }
        let grants = found.into_iter().map(|(id, parts)| self.grant(id, parts.unwrap()));
        Ok(grants.collect::<Vec<_>>().remove(0))
    }

    /// Grants the first alternative that is free, under the request's id and release lock.
    fn grant_first(&mut self, first: &Request) -> Result<Said, Refused> {
        let (id, lock) = (first.id, first.options.lock);
        let others = first.options.alternatives.iter();
        let others = others.map(|item| first.for_item(&Item { id, lock, ..item.clone() }));
        let mut refusals = Vec::new();
        for choice in [first.clone()].into_iter().chain(others) {
            match self.try_line(choice) {
                Ok(parts) => return Ok(self.grant(id, parts)),
                // At level 4, the reply has the reason of the cheapest choice in a token pool.
                Err(refusal) => {
                    let tokens = self
                        .options(id)
                        .priced
                        .filter(|_| refusal.1 && self.level < 5)
                        .map(|_| self.extras(id).count);
                    refusals.push((refusal, tokens));
                }
            }
        }
        let rank = |((why, may_wait), tokens): &(Refused, Option<u64>)| {
            (!may_wait, *tokens, *why != "term_unsigned", *why == "unknown_product")
        };
        Err(refusals.into_iter().min_by_key(rank).unwrap().0)
    }

    pub(super) fn grant(&mut self, id: Id, parts: Parts) -> Said {
        let ask = self.asked(id).unwrap().clone();
        if let Some((lingering, _)) = self.lingering_for(&ask) {
            self.end(lingering, "released");
        }
        parts.iter().for_each(|(license, _)| self.note_use(*license, &self.options(id).clone()));
        self.record_lease_duration(&ask);
        self.get_mut(id).unwrap().options.granted_features =
            self.terms(self.current(parts[0].0)).features;
        self.tokens += 1;
        self.granted += 1;
        let (token, at) = (self.tokens, self.clock);
        let (license, first) = (parts[0].0, at + self.duration_ms(&ask, &parts));
        let seat = Seat {
            token,
            license,
            at,
            first,
            deadline: first,
            parts,
            surplus: false,
            revoked: false,
            reclaiming: false,
            lingering: None,
        };
        self.get_mut(id).unwrap().state = RequestState::Live(seat.clone());
        self.held.push(id);
        stored_reply(&seat, None)
    }

    /// Starts or prolongs a wait.
    fn wait(&mut self, ask: &Ask) -> Said {
        let ask_before = self.clock + POLL_DEADLINE_MS;
        self.get_mut(ask.id).unwrap().state = RequestState::Waiting { ask_before };
        let mut line = self.queue_of(self.asked(ask.id).unwrap().product);
        // From level 5, the position counts only the waiters for the same listed product.
        let product = |id| self.options(id).priced.filter(|_| self.options(id).is_by_product);
        if let Some((own, _)) = product(ask.id) {
            line.retain(|id| product(*id).is_some_and(|it| it.0 == own));
        }
        let position = line.iter().position(|other| *other == ask.id).unwrap() as u32 + 1;
        Said::Queued { position, length: line.len() as u32, ask_before }
    }

    /// Returns a product's queue, ordered by rank, priority and arrival.
    pub(super) fn queue_of(&self, product: &str) -> Vec<Id> {
        let waiters = self.queue.iter().map(|id| self.asked(*id).unwrap());
        let mut line: Vec<_> = waiters.filter(|ask| ask.product == product).collect();
        line.sort_by_key(|ask| self.turn(ask));
        line.into_iter().map(|ask| ask.id).collect()
    }

    pub(super) fn turn(&self, ask: &Ask) -> (Rank, Reverse<i32>) {
        (self.options(ask.id).rank, Reverse(self.priority(ask)))
    }

    /// Releases a lease or, without a token, cancels a request. `shown` is the digest of the
    /// caller's release key.
    pub fn unlock(
        &mut self,
        id: Id,
        subject: Subject,
        token: Option<u64>,
        shown: Option<[u8; 32]>,
    ) -> Said {
        // From level 5, any credential can return a borrow with its release key. From level 6, the
        // default key of all zeros does not allow this.
        let borrow = self.get(id).filter(|it| {
            self.level >= 5
                && matches!(it.state, RequestState::Live(_))
                && it.extras.borrow.is_some()
                && shown.is_some()
                && (self.level < 6 || shown != Some(LOCK_OF_ZEROS))
                && it.options.lock == shown
        });
        let subject = borrow.map_or(subject, |it| it.subject);
        if let Some(Request { subject: owner, options, state: RequestState::Live(seat), .. }) =
            self.get(id)
            && (*owner, seat.token, seat.lingering) == (subject, token.unwrap_or(seat.token), None)
            && options.lock.is_some_and(|lock| Some(lock) != shown)
        {
            return Said::Refused("release_locked");
        }
        match token {
            Some(token) => self.release(id, subject, token),
            None => self.cancel(id, subject),
        }
    }

    pub(super) fn options(&self, id: Id) -> &Options {
        &self.get(id).unwrap().options
    }
}

impl Request {
    fn for_item(&self, item: &Item) -> Self {
        let (id, product) = (item.id, item.product);
        Self {
            id,
            ask: self.ask.clone().map(|ask| Ask { id, product, version: None, ..ask }),
            extras: Extras { count: item.count, ..self.extras },
            options: Options { lock: item.lock, features: 0, ..self.options.clone() },
            ..self.clone()
        }
    }
}

fn stored_reply(seat: &Seat, ending: Option<&'static str>) -> Said {
    let Seat { token, license, at, first: deadline, .. } = *seat;
    let stands = ending.map_or(Stands::Live(seat.deadline), Stands::Ended);
    Said::Granted { token, license, at, deadline, stands }
}

//! From level 7 the model does not rank licenses. It is told what the ledger has chosen, and checks
//! that the choice is allowed. It still decides by itself whether a request is served, unless that
//! depends on which seats are claimed.

use super::counts::{Parts, on};
use super::{Ask, Edition, Id, Model, RequestState, Seat};

/// The licenses that the ledger has chosen for one lease.
#[derive(Debug, Clone)]
pub struct Placed {
    /// The lease's fencing token.
    pub token: u64,
    /// The request's id, if it was granted from the queue.
    pub waiter: Option<Id>,
    /// Each license with its seats or tokens.
    pub parts: Vec<(u32, u64)>,
}

/// What the ledger has chosen at the beginning of an entry, or for one command.
#[derive(Debug, Clone, Default)]
pub struct Choices {
    /// The grants and moves, in order.
    pub seats: Vec<Placed>,
    /// The licenses that have paid units, with their numbers, in this step and later ones.
    pub units: Vec<(u32, u64)>,
    /// Whether the command was refused because of a reservation.
    pub is_reserved: bool,
}

impl Model {
    /// Tells the model the ledger's choices in the next step.
    pub fn observe(&mut self, choices: Choices) {
        let units = [std::mem::take(&mut self.choices.units), choices.units].concat();
        if self.level >= 7 {
            self.choices = Choices { units, ..choices };
        }
    }

    /// Returns the ledger's placement of a request, or of the lease with the token `moved`.
    pub(super) fn chosen(&self, ask: &Ask, moved: Option<u64>) -> Option<&Parts> {
        let waiter = self.queue.contains(&ask.id).then_some(ask.id);
        let is_its = |it: &&Placed| match (moved, waiter) {
            (Some(token), _) => it.token == token,
            (None, Some(_)) => it.waiter == waiter && it.token == self.tokens + 1,
            (None, None) => it.waiter.is_none() && it.token > self.tokens,
        };
        let has_count = |parts: &&Parts| {
            self.current(parts[0].0).product == ask.product
                && parts.iter().map(|it| it.1).sum::<u64>() == self.extras(ask.id).count
        };
        self.choices.seats.iter().filter(is_its).map(|it| &it.parts).find(has_count)
    }

    /// Returns whether a placement is within the free seats of one set of usable licenses.
    pub(super) fn is_allowed(&self, parts: &Parts, sets: &[Vec<&Edition>], claims: &Parts) -> bool {
        sets.iter().any(|set| {
            parts.iter().all(|(id, _)| {
                set.iter().any(|it| it.id == *id && on(parts, *id) <= self.free_on(it, claims))
            })
        })
    }

    /// Returns where the ledger has moved a lease that could have stayed, if that is allowed: the
    /// lease keeps its features, and the product's overdraft shrinks.
    pub(super) fn out_of_overdraft(&self, ask: &Ask, seat: &Seat) -> Option<Parts> {
        let with_state = |state| {
            let mut model = self.clone();
            model.get_mut(ask.id).unwrap().state = state;
            model
        };
        let from = Some((seat.token, seat.parts[0].0));
        let parts = with_state(RequestState::Open).fit(ask, &Parts::new(), from).ok()?;
        let moved = with_state(RequestState::Live(Seat { parts: parts.clone(), ..seat.clone() }));
        let overdraft = |model: &Self| {
            let editions = model.editions(ask.product).into_iter();
            editions.map(|it| model.taken(it.id, it.product).saturating_sub(it.seats)).sum::<u64>()
        };
        let features = |parts: &Parts| self.terms(self.current(parts[0].0)).features;
        let is_allowed = overdraft(&moved) < overdraft(self)
            && features(&parts) == features(&seat.parts)
            && !self.is_frozen(ask.product);
        is_allowed.then_some(parts)
    }

    /// Returns the most seats that may be claimed on each license for `waiters` and reservations,
    /// if the ledger's order decides which of them are.
    pub(super) fn possible_claims(&self, ask: &Ask, waiters: &[&Ask]) -> Option<Parts> {
        let editions = Vec::from_iter(self.unexpired(ask.product));
        let is_restricted = |it: &&Edition| {
            self.terms(it).named.is_some()
                || self.rules.iter().any(|rule| rule.licenses.contains(&it.id))
        };
        let reserved =
            if editions.iter().any(is_restricted) { self.reserved_against(ask, true) } else { 0 };
        let most = reserved + waiters.iter().map(|it| self.extras(it.id).count).sum::<u64>();
        let claims = editions.iter().map(|it| (it.id, most)).collect();
        (self.level >= 7 && editions.len() > 1 && most > 0).then_some(claims)
    }

    /// Returns the licenses that the ledger has taken `units` from, if they had that many `left`.
    pub(super) fn chosen_units(&mut self, mut units: u64, left: &Parts) -> Option<Parts> {
        let mut parts = Parts::new();
        while units > 0 && !self.choices.units.is_empty() {
            let (license, part) = self.choices.units.remove(0);
            units = units.checked_sub(part)?;
            parts.push((license, part));
        }
        (units == 0 && parts.iter().all(|it| on(&parts, it.0) <= on(left, it.0))).then_some(parts)
    }
}

//! Requests that take the first of several products that is free (level 3).
//!
//! Such a request waits in each product's queue as an independent waiter. The first position has
//! the request's id. The lease also has that id, whichever product is granted.

use std::slice;

use crate::command::{LeaseId, Refusal};
use crate::ledger::{Entry, Ledger};
use crate::name::Subject;
use crate::seats::admission::{Admitted, Blocked, Line};
use crate::seats::charge::Sharing;
use crate::seats::pool::Rank;
use crate::seats::requests::{RequestState, Waiting, WantedSeats};
use crate::seats::serve::is_rule_refusal;

impl WantedSeats {
    pub(crate) fn alternatives(&self) -> &[LeaseId] {
        self.accounting.as_ref().map_or(&[], |row| &row.alternatives)
    }
}

impl Ledger {
    /// Admits the first alternative that fits, and leaves only that one in `lines`. If none fits,
    /// it leaves those that are worth waiting for.
    pub(crate) fn admit_first(
        &mut self,
        subject: &Subject,
        lines: &mut Vec<Line>,
        rank: Rank,
    ) -> Result<Vec<Admitted>, Blocked> {
        let (id, mut refused) = (lines[0].id, Vec::new());
        for line in std::mem::take(lines) {
            match self.admit_new_request(subject, slice::from_ref(&line), rank) {
                Ok(admitted) => {
                    lines.push(Line { id, ..line });
                    return Ok(admitted);
                }
                Err(blocked) => refused.push((line, blocked)),
            }
        }
        if refused.iter().any(|(_, blocked)| blocked.may_wait) {
            refused.retain(|(_, blocked)| blocked.may_wait);
            // A request has one position in a token pool: the cheapest that no maximum blocks.
            let cost = |(Line { wanted, .. }, _): &(Line, _)| {
                let (pool, count) =
                    (self.index.pools.get(&wanted.product), wanted.checkout().count);
                let is_capped = pool.is_some_and(|it| {
                    it.quotas.exceeded(wanted.evaluation(), &Sharing::Alone, count).is_some()
                });
                (wanted.product.clone(), (is_capped, count))
            };
            let mut cheapest = Vec::from_iter(refused.iter().map(cost).zip(0..));
            cheapest.sort();
            cheapest.dedup_by_key(|((pool, _), _)| pool.clone());
            let mut is_kept = (0..).map(|at| cheapest.iter().any(|it| it.1 == at));
            refused.retain(|_| is_kept.next() == Some(true));
        }
        let (rest, reasons): (Vec<_>, Vec<_>) = refused.into_iter().unzip();
        *lines = link(id, rest);
        let reasons = reasons.into_iter().enumerate().map(|(line, it)| Blocked { line, ..it });
        let first = reasons.min_by_key(|blocked| match blocked.refusal {
            // The caller retries after this refusal, and may then be granted the product.
            Refusal::TermUnsigned { .. } => 0,
            Refusal::UnknownProduct { .. } => 2,
            _ => 1,
        });
        Err(first.unwrap_or(Blocked::permanent(Refusal::OptionsInvalid)))
    }

    /// Tries to grant the position `id`, or a preferred alternative at the head of its queue.
    pub(crate) fn serve_alternative(&mut self, id: LeaseId, entry: &mut Entry) {
        let group = self.group(id);
        let preferred = group.iter().copied().take_while(|member| *member != id);
        for member in preferred.chain([id]) {
            let Some((waiting, request)) = self.waiting(member) else { continue };
            let pool = self.index.pools.get(&waiting.wanted.product);
            if member != id && pool.is_some_and(|pool| pool.ahead_of(waiting.turn()) > 0)
                || self.is_frozen_for(&waiting.wanted.product, waiting.turn())
            {
                continue;
            }
            let (waiting, request) = (waiting.clone(), request.with(RequestState::Open));
            let line = Line { id: member, wanted: waiting.wanted.clone() };
            match self.admit(&request.subject, slice::from_ref(&line), waiting.turn()) {
                Ok(admitted) => {
                    self.leave_queues(&group, entry);
                    let lines = link(group[0], vec![line]);
                    return self.grant_waiter(&request, lines, admitted, waiting.since, entry);
                }
                Err(Blocked { may_wait: false, refusal, .. })
                    if member == id && is_rule_refusal(&refusal) =>
                {
                    let mut rest = self.leave_queues(&group, entry);
                    rest.retain(|line| line.id != id);
                    for Line { id, wanted } in link(group[0], rest) {
                        let waiting = Box::new(Waiting { wanted, ..waiting.clone() });
                        self.put(id, request.with(RequestState::Waiting(waiting)));
                    }
                }
                Err(_) => {}
            }
        }
    }

    /// Removes all queue positions of a request, and returns their lines.
    fn leave_queues(&mut self, group: &[LeaseId], entry: &mut Entry) -> Vec<Line> {
        let leave = |id: &LeaseId| {
            self.mark_waiter_leaving(*id, entry);
            Some(Line { id: *id, wanted: self.take(*id)?.demand()?.wanted.clone() })
        };
        group.iter().filter_map(leave).collect()
    }
}

/// Makes `lines` the alternatives of request `id`. A single line is an ordinary request.
fn link(id: LeaseId, mut lines: Vec<Line>) -> Vec<Line> {
    lines.iter_mut().take(1).for_each(|first| first.id = id);
    let ids: Vec<_> = lines.iter().map(|line| line.id).filter(|_| lines.len() > 1).collect();
    for line in &mut lines {
        line.wanted.edit_accounting(|row| row.alternatives.clone_from(&ids));
    }
    lines
}

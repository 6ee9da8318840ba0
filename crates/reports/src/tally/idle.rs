//! Idle time. The history says only afterwards since when a lease was idle, so each idle
//! period is credited as a whole when it ends.

use std::ops::Range;

use ledger::command::Token;
use ledger::time::ClusterTime;

use super::Tally;
use super::accounts::Kind;
use super::gauge::{Charge, Clock, Gauge, add};

/// The idle share of some leases. Each counts all its seats, also those that it shares.
#[derive(Debug, Default)]
pub(super) struct IdleShare {
    held: Gauge,
    idle_ms: u64,
}

impl IdleShare {
    /// Adds a lease (`sign` 1) or removes it (-1).
    pub(super) fn apply(&mut self, charges: &[Charge], sign: i64, now: Clock) {
        self.held.change(sign * i64::from(seats(charges)), now);
    }

    /// From 0 to 1.
    pub(super) fn at(&self, now: Clock) -> f64 {
        (self.idle_ms as f64 / self.held.at(now).total.max(1) as f64).min(1.0)
    }
}

/// A lease's idle state.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Idleness {
    since: Option<ClusterTime>,
    /// The end of the last idle period.
    credited: ClusterTime,
}

/// The part of the period that is in one month, in cluster time.
#[derive(Debug)]
pub(super) struct Span {
    time: Range<u64>,
    month: String,
}

fn seats(charges: &[Charge]) -> u32 {
    charges.iter().map(|charge| charge.count).fold(0, u32::saturating_add)
}

impl Tally<'_> {
    /// Notes that this cluster time was in the period and in the current month.
    pub(super) fn note_span(&mut self, time: Range<u64>) {
        match self.spans.last_mut() {
            Some(last) if last.month == self.month => last.time.end = time.end,
            _ => self.spans.push(Span { time, month: self.month.clone() }),
        }
    }

    pub(super) fn begin_idle(&mut self, token: Token, since: ClusterTime) {
        for live in self.live.get_mut(&token).into_iter().flatten() {
            live.idleness.since.get_or_insert(since.max(live.idleness.credited));
        }
    }

    pub(super) fn end_idle(&mut self, token: Token, end: ClusterTime) {
        for live in self.live.get_mut(&token).into_iter().flatten() {
            let Some(since) = live.idleness.since.take() else { return };
            live.idleness.credited = end;
            for Span { time, month } in
                self.spans.iter().rev().take_while(|it| it.time.end > since.0)
            {
                let millis = end.0.min(time.end).saturating_sub(since.0.max(time.start));
                let seat_ms = millis.saturating_mul(seats(&live.charges).into());
                add(&mut self.pools.entry(live.product.clone()).or_default().idle.idle_ms, seat_ms);
                if let Some((_, others)) = live.accounts.split_last() {
                    let month = self.accounts.row(Kind::Month, &live.product, month);
                    for row in others.iter().chain([&month]) {
                        add(&mut self.accounts.rows[*row].idle.idle_ms, seat_ms);
                    }
                }
            }
        }
    }
}

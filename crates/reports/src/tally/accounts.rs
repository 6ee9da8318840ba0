//! The running figures of users, groups, projects, machines and months.

use std::collections::BTreeMap;

use license::product::ProductName;

use super::gauge::{Charge, Clock, Gauge, HOUR_MS, Stations};
use super::idle::IdleShare;
use crate::report::Consumer;

/// Pairs of product and user that are told apart. The same limit applies to each other kind.
pub(super) const ROWS_MAX: usize = 100_000;
/// The row of all names beyond the limit.
pub(super) const OTHERS: &str = "(others)";
/// The row of the use without a project or machine.
pub(super) const NONE: &str = "(none)";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    User,
    Group,
    Project,
    Machine,
    Month,
    Token,
}

#[derive(Debug, Default)]
pub(super) struct Accounts {
    names: BTreeMap<(Kind, ProductName), BTreeMap<Box<str>, usize>>,
    counts: [usize; 6],
    /// The first spelling of each project.
    projects: BTreeMap<String, String>,
    pub(super) rows: Vec<Account>,
    pub(super) overflowed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Account {
    pub(super) granted: u64,
    pub(super) waited: u64,
    pub(super) true_denials: u64,
    pub(super) units: u64,
    pub(super) idle: IdleShare,
    pub(super) seat_ms: f64,
    seats: Gauge,
    stations: Stations,
}

impl Account {
    /// Adds a lease (`sign` 1) or removes it (-1).
    pub(super) fn apply(&mut self, charges: &[Charge], sign: i64, now: Clock) {
        let change = charges.iter().map(|charge| self.stations.apply(charge, sign)).sum();
        self.seats.change(change, now);
        self.idle.apply(charges, sign, now);
    }
}

impl Accounts {
    /// The one name under which all spellings of a project are listed.
    pub(super) fn project(&mut self, name: &str) -> std::borrow::Cow<'static, str> {
        if name == NONE {
            return NONE.into();
        }
        let key = ledger::policy::project_key(name);
        if self.projects.len() >= ROWS_MAX && !self.projects.contains_key(&key) {
            return key.into();
        }
        self.projects.entry(key).or_insert_with(|| name.to_owned()).clone().into()
    }

    /// The index of an account, which is opened if it is new.
    pub(super) fn row(&mut self, kind: Kind, product: &ProductName, mut name: &str) -> usize {
        let names = self.names.entry((kind, product.clone())).or_default();
        if let Some(row) = names.get(name) {
            return *row;
        }
        if self.counts[kind as usize] >= ROWS_MAX {
            (name, self.overflowed) = (OTHERS, true);
        }
        *names.entry(name.into()).or_insert_with(|| {
            self.counts[kind as usize] += 1;
            self.rows.push(Account::default());
            self.rows.len() - 1
        })
    }

    /// The accounts with any activity in the period, most hours first or else by month.
    pub(super) fn finish(&self, kind: Kind, now: Clock) -> Vec<Consumer> {
        let mut consumers = Vec::new();
        for ((_, product), names) in self.names.iter().filter(|(key, _)| key.0 == kind) {
            for (name, row) in names {
                let Account { granted, waited, true_denials, units, seats, seat_ms, .. } =
                    self.rows[*row];
                let (seats, idle_share) = (seats.at(now), self.rows[*row].idle.at(now));
                // Records before the first date are in no month.
                let is_listed = kind != Kind::Month || !name.is_empty();
                if is_listed && (seats.peak > 0 || true_denials > 0 || units > 0) {
                    consumers.push(Consumer {
                        product: product.to_string(),
                        name: name.to_string(),
                        granted,
                        peak_seats: seats.peak,
                        seat_hours: seat_ms / HOUR_MS,
                        true_denials,
                        waited,
                        units,
                        idle_hours: idle_share * (seat_ms / HOUR_MS),
                        idle_share,
                    });
                }
            }
        }
        consumers.sort_by(|one, other| match kind {
            Kind::Month => one.name.cmp(&other.name),
            _ => other.seat_hours.total_cmp(&one.seat_hours),
        });
        consumers
    }
}

//! The records of all feature levels, as `trine usage` lists them.

use std::collections::BTreeMap;
use std::time::Duration;

use common::dates::{show_date, show_millis};
use ledger::command::LogId;
use ledger::name::Name;
use ledger::policy::project_key;
use ledger::usage::detail::{Detail, DetailedPage};
use ledger::usage::{Fact, Held, Page};
use ledger::view::Flags;
use license::product::{LicenseId, ProductName};
use serde::Serialize;

use super::row::{self, Filter, Names, Row, Rows};

/// One record.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Entry {
    /// The fields of feature level 1.
    #[serde(flatten)]
    pub row: Row,
    /// The fields added at later levels.
    #[serde(flatten)]
    pub details: Details,
}

/// What feature levels 2 to 4 add to a record.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Details {
    /// The user; for an operator's change, the person.
    pub user: Option<String>,
    /// The machine.
    pub machine: Option<String>,
    /// Seats held or asked for.
    pub count: Option<u32>,
    /// Any of borrowed, overdraft, emergency and trial, separated by spaces.
    pub flags: Option<String>,
    /// Units consumed; for a license, units sold.
    pub units: Option<u64>,
    /// The policy rule behind a denial.
    pub rule: Option<String>,
    /// What the lease is charged to.
    pub project: Option<String>,
    /// For how many milliseconds the holder had been idle.
    pub idle_ms: Option<u64>,
    /// The product that a lease of a token pool pays for.
    pub paid_for: Option<String>,
    /// The tokens that a product's lease takes from each pool.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tokens: BTreeMap<String, u32>,
}

/// Turns pages into entries, in order. It holds them back for the window.
#[derive(Debug)]
pub struct Listing {
    filter: Filter,
    rows: Rows,
    products: BTreeMap<LicenseId, ProductName>,
    /// By seat, for the records that do not repeat them.
    live: BTreeMap<u64, Details>,
    /// The project of the units that are recorded next.
    units_project: Option<String>,
}

impl Listing {
    /// The entries that pass `filter`. A denial counts as served if a grant follows within `window`.
    pub fn new(mut filter: Filter, window: Duration) -> Self {
        filter.user = filter.user.as_deref().map(str::to_lowercase);
        filter.project = filter.project.as_deref().map(project_key);
        let (products, live, units_project) = Default::default();
        Self { filter, rows: Rows::new(window), products, live, units_project }
    }

    /// Reads a page, and returns the entries that are settled now.
    pub fn read(&mut self, detailed: &DetailedPage) -> Vec<Entry> {
        let page = &detailed.page;
        let (mut number, mut position, mut previous) = (page.first_record, 0, None);
        for (record, detail) in detailed.entries() {
            match record.map(|record| &record.fact) {
                Some(Fact::Granted { seat, .. }) => self.rows.serve(page.time, seat, names(detail)),
                Some(Fact::Licensed(it)) => {
                    _ = self.products.insert(it.license, it.product.clone())
                }
                _ => {}
            }
            // A restatement repeats `Idle` directly after `Carried`.
            let is_restated = matches!(
                (std::mem::replace(&mut previous, detail), detail),
                (Some(Detail::Carried { seat: carried, .. }), Some(Detail::Idle { seat, .. })) if carried == seat
            );
            let known = self.follow(record.map(|record| &record.fact), detail);
            if is_restated || !self.filter.dates.contain(page.date) {
                continue;
            }
            let row = match record {
                Some(record) => row::row(page, record, number),
                None => Row {
                    record: number,
                    log_id: LogId { epoch: page.epoch, index: page.index, position }.to_string(),
                    time_ms: page.time.0,
                    date: page.date.map(show_date),
                    ..Row::default()
                },
            };
            if let Some(record) = record {
                (number, position) = (number.saturating_add(1), record.position);
            }
            let mut entry = Entry { row, details: known };
            if let Some(license) = detail.and_then(|detail| entry.describe(page, detail)) {
                entry.row.license = text(license);
                entry.row.product = self.products.get(&license).and_then(text);
            }
            if !entry.row.what.is_empty() && self.takes(&entry) {
                self.rows.push(page.time, entry, names(detail));
            }
        }
        self.rows.settled(page.time)
    }

    /// The entries that are left after the last page.
    pub fn finish(self) -> impl Iterator<Item = Entry> {
        self.rows.finish()
    }

    /// Tracks the names of live leases, and returns those of the record's lease.
    fn follow(&mut self, fact: Option<&Fact>, detail: Option<&Detail>) -> Details {
        use Detail::{Active, Carried, Idle, Lingering, Project, Reclaimed, Reduced, Seat};
        let seat = match (fact.and_then(Fact::seat), detail) {
            (Some(seat), _) => seat,
            (
                _,
                Some(
                    Project { seat, .. }
                    | Carried { seat, .. }
                    | Idle { seat, .. }
                    | Active { seat, .. },
                ),
            ) => seat,
            (_, Some(Reclaimed { seat, .. } | Lingering { seat, .. } | Reduced { seat, .. })) => {
                seat
            }
            (_, Some(Detail::Priced { seat, priced })) => {
                self.live.entry(seat.0).or_default().paid_for = text(&priced.product);
                return Details::default();
            }
            (_, Some(Detail::Paid { seat, payments })) => {
                let tokens = payments.iter().map(|it| (it.pool.to_string(), it.tokens()));
                self.live.entry(seat.0).or_default().tokens = tokens.collect();
                return Details::default();
            }
            (_, Some(Detail::UnitsProject { project, .. })) => {
                self.units_project = text(project);
                return Details::default();
            }
            _ => return Details { project: self.units_project.take(), ..Details::default() },
        };
        let known = self.live.entry(seat.token.0).or_default();
        match detail {
            Some(Project { project, .. }) => known.project = text(project),
            Some(Seat(seat) | Carried { detail: seat, .. }) => {
                [known.user, known.machine] = [&seat.requester.user, &seat.requester.machine]
                    .map(|name| name.as_ref().and_then(text));
            }
            _ => {}
        }
        let known = known.clone();
        if matches!(fact, Some(Fact::Ended { .. })) {
            self.live.remove(&seat.token.0);
        }
        known
    }

    fn takes(&self, Entry { row, details }: &Entry) -> bool {
        let Filter { product, holder, subject, .. } = &self.filter;
        let mut names = [&details.user, &row.holder, &row.subject].into_iter().flatten();
        let user = names.find(|name| !name.is_empty());
        let account = row.product.as_deref().and_then(crate::accounts::of);
        product.as_ref().is_none_or(|it| {
            let names = [&row.product, &details.paid_for].into_iter().flatten();
            names.chain(details.tokens.keys()).any(|name| name == it.as_str())
        }) && self.filter.account.as_ref().is_none_or(|it| account == Some(it.as_str()))
            && holder.as_ref().is_none_or(|it| row.holder.as_deref() == Some(it.as_str()))
            && subject.as_ref().is_none_or(|it| row.subject.as_deref() == Some(it.as_str()))
            && (self.filter.project.is_none()
                || details.project.as_deref().map(project_key) == self.filter.project)
            && (self.filter.user.is_none()
                || user.map(|name| name.to_lowercase()) == self.filter.user)
    }
}

impl Entry {
    /// Adds a detail's fields. Returns its license, if it names one of its own.
    fn describe(&mut self, page: &Page, detail: &Detail) -> Option<LicenseId> {
        let Self { row, details } = self;
        let mut names = |user: Option<&Name>, machine: Option<&Name>| {
            (details.user, details.machine) = (user.and_then(text), machine.and_then(text));
        };
        let until = |end| Some(format!("until {}", show_date(end)));
        let license;
        (row.what, license) = match detail {
            Detail::Seat(seat) => {
                names(seat.requester.user.as_ref(), seat.requester.machine.as_ref());
                (details.count, details.flags) = (Some(seat.count), flags(seat.flags));
                return None;
            }
            Detail::Request(request) => {
                names(request.user.as_ref(), request.machine.as_ref());
                details.count = Some(request.count).filter(|count| *count > 0);
                (row.reason, details.rule) = (text(&request.reason), request.rule.clone());
                return None;
            }
            Detail::License(license) => {
                details.units = license.model.units;
                return None;
            }
            Detail::Idle { seat, since } => {
                details.idle_ms = Some(page.time.millis_since(*since));
                ("idle", of_seat(row, seat))
            }
            Detail::Active { seat, .. } => ("active", of_seat(row, seat)),
            Detail::Reclaimed { seat, idle_ms } => {
                details.idle_ms = Some(*idle_ms);
                ("reclaimed", of_seat(row, seat))
            }
            Detail::Lingering { seat, until } => {
                row.reason = Some(format!("for {}", show_millis(until.millis_since(page.time))));
                ("lingering", of_seat(row, seat))
            }
            Detail::Reduced { seat, from, detail, .. } => {
                names(detail.requester.user.as_ref(), detail.requester.machine.as_ref());
                details.count = Some(detail.count);
                row.reason = Some(format!("from {from} seats"));
                ("reduced", of_seat(row, seat))
            }
            Detail::UnitsConsumed { license, subject, requester, units, used, .. } => {
                names(requester.user.as_ref(), requester.machine.as_ref());
                (row.subject, details.units) = (text(subject), Some(*units));
                row.reason = Some(format!("{used} used in total"));
                ("consumed", Some(*license))
            }
            Detail::UnitsCarriedOver { license, used } => {
                row.reason = Some(format!("{used} used in total"));
                ("units-carried-over", Some(*license))
            }
            Detail::UsagePeriodStarted { license, end } => {
                row.reason = until(*end);
                ("usage-period-started", Some(*license))
            }
            Detail::EmergencyStarted { license, end, by } => {
                (row.reason, row.by) = (until(*end), text(by));
                ("emergency-started", Some(*license))
            }
            Detail::EmergencyEnded { license } => ("emergency-ended", Some(*license)),
            Detail::NamedUserAdded { license, user, machine, by } => {
                names(Some(user), machine.as_ref());
                row.by = by.as_ref().and_then(text);
                ("named-user-added", Some(*license))
            }
            Detail::NamedUserRemoved { license, user, by } => {
                names(Some(user), None);
                row.by = by.as_ref().and_then(text);
                ("named-user-removed", Some(*license))
            }
            Detail::PolicyApplied { revision, rules, by } => {
                (row.reason, row.by) =
                    (Some(format!("revision {revision}, {rules} rules")), text(by));
                ("policy-applied", None)
            }
            Detail::Action(action) => {
                row.reason = text(format!("{} {}", action.action, action.detail).trim_end());
                (row.by, details.user) = (text(&action.by), action.person.clone());
                ("change", None)
            }
            Detail::Restored => ("restored", None),
            // A segment's opening only repeats earlier records.
            _ => return None,
        };
        license
    }
}

/// Fills in a lease's fields, and returns its license.
fn of_seat(row: &mut Row, seat: &Held) -> Option<LicenseId> {
    (row.subject, row.holder) = (text(&seat.subject), text(&seat.holder));
    row.seat = Some(seat.token.0);
    Some(seat.license)
}

fn names(detail: Option<&Detail>) -> Names {
    let names = match detail {
        Some(Detail::Seat(seat)) => [&seat.requester.user, &seat.requester.machine],
        Some(Detail::Request(request)) => [&request.user, &request.machine],
        _ => return Names::default(),
    };
    names.map(|name| name.as_ref().and_then(text))
}

fn flags(Flags { borrowed, overdraft, emergency, trial, .. }: Flags) -> Option<String> {
    let all = [
        (borrowed, "borrowed"),
        (overdraft, "overdraft"),
        (emergency, "emergency"),
        (trial, "trial"),
    ];
    let set: Vec<_> = all.into_iter().filter_map(|(is_set, name)| is_set.then_some(name)).collect();
    (!set.is_empty()).then(|| set.join(" "))
}

fn text(value: impl ToString) -> Option<String> {
    Some(value.to_string())
}

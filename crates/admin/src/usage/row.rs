//! A usage record as `trine usage` shows it, and whether a denial was made good.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use common::dates::show_date;
use ledger::command::Ending;
use ledger::name::{HolderName, Subject};
use ledger::time::ClusterTime;
use ledger::usage::{Fact, Held, Page, Record};
use license::account::AccountName;
use license::product::{ProductName, WallTime};
use serde::Serialize;

use super::listing::Entry;
use super::source::Dates;

/// One record. The columns of `--csv` and the fields of `--json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Row {
    /// Its number in the history.
    pub record: u64,
    /// Its place in the log: epoch.index.position.
    pub log_id: String,
    /// Cluster time in milliseconds.
    pub time_ms: u64,
    /// RFC 3339, on the wall floor; absent before the first license.
    pub date: Option<String>,
    /// granted, denied, gave-up, renewed-late, moved, revoke-ordered, released,
    /// expired, revoked, licensed, service, retention, formed, part-begun
    pub what: &'static str,
    /// The seat's number: its fencing token.
    pub seat: Option<u64>,
    /// The product.
    pub product: Option<String>,
    /// The license.
    pub license: Option<String>,
    /// Who, proved.
    pub subject: Option<String>,
    /// What they call themselves.
    pub holder: Option<String>,
    /// Why it was denied or given up; the service or the license it moved to.
    pub reason: Option<String>,
    /// How often, for denials counted together.
    pub times: Option<u64>,
    /// Milliseconds in the queue.
    pub waited_ms: Option<u64>,
    /// Milliseconds a seat that ended was held.
    pub held_ms: Option<u64>,
    /// Milliseconds a holder was silent before a late renewal.
    pub silent_ms: Option<u64>,
    /// Seats licensed.
    pub seats: Option<u64>,
    /// The operator.
    pub by: Option<String>,
    /// For a denial: `same-pool` or `another-pool` when the same caller
    /// was granted a seat within the window, else `no`.
    pub served_later: Option<&'static str>,
    /// The product that was granted later.
    pub later_product: Option<String>,
    /// How much later, in milliseconds.
    pub later_ms: Option<u64>,
}

/// Which rows are asked for.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// Of these dates.
    pub dates: Dates,
    /// Of this product.
    pub product: Option<ProductName>,
    /// Of whoever calls themselves so.
    pub holder: Option<HolderName>,
    /// Of this subject.
    pub subject: Option<Subject>,
    /// Of this user, in any case.
    pub user: Option<String>,
    /// Of this project's leases.
    pub project: Option<String>,
    /// Of this account's products.
    pub account: Option<AccountName>,
}

/// Rows on their way out, in order. A denial waits until it is known whether
/// the same subject and holder were served within the window.
#[derive(Debug)]
pub(super) struct Rows {
    window: u64,
    waiting: VecDeque<(ClusterTime, Names, Entry)>,
    /// How many rows have left `waiting`.
    passed: usize,
    /// The positions of the waiting denials, by caller.
    denied: BTreeMap<Caller, VecDeque<usize>>,
}

/// The user and the machine, which level 2 records.
pub(super) type Names = [Option<String>; 2];
type Caller = (Option<String>, Option<String>, Names);

impl Rows {
    /// A denial counts as served if a grant follows within `window`.
    pub(super) fn new(window: Duration) -> Self {
        let window = u64::try_from(window.as_millis()).unwrap_or(u64::MAX);
        Self { window, waiting: VecDeque::new(), passed: 0, denied: BTreeMap::new() }
    }

    /// The rows that are left when nothing more comes.
    pub(super) fn finish(self) -> impl Iterator<Item = Entry> {
        self.waiting.into_iter().map(|(.., entry)| entry)
    }

    pub(super) fn push(&mut self, time: ClusterTime, entry: Entry, names: Names) {
        let row = &entry.row;
        if row.served_later.is_some() {
            let caller = (row.subject.clone(), row.holder.clone(), names.clone());
            let denied = self.denied.entry(caller).or_default();
            denied.push_back(self.passed + self.waiting.len());
        }
        self.waiting.push_back((time, names, entry));
    }

    /// Takes the rows whose window has ended.
    pub(super) fn settled(&mut self, now: ClusterTime) -> Vec<Entry> {
        let is_settled =
            |(time, ..): &mut (ClusterTime, _, _)| now.millis_since(*time) > self.window;
        let mut entries = Vec::new();
        while let Some((_, names, entry)) = self.waiting.pop_front_if(is_settled) {
            let row = &entry.row;
            if row.served_later == Some("no")
                && let caller = (row.subject.clone(), row.holder.clone(), names)
                && let Some(denied) = self.denied.get_mut(&caller)
            {
                denied.pop_front_if(|position| *position == self.passed);
                if denied.is_empty() {
                    self.denied.remove(&caller);
                }
            }
            self.passed += 1;
            entries.push(entry);
        }
        entries
    }

    pub(super) fn serve(
        &mut self,
        time: ClusterTime,
        Held { subject, holder, product, .. }: &Held,
        names: Names,
    ) {
        let caller = (Some(subject.to_string()), Some(holder.to_string()), names);
        for position in self.denied.remove(&caller).unwrap_or_default() {
            let (denied, _, Entry { row, .. }) = &mut self.waiting[position - self.passed];
            let later_ms = time.millis_since(*denied);
            if later_ms > self.window {
                continue;
            }
            let same_pool = row.product.as_deref() == Some(product.as_str());
            if !same_pool && !reports::is_fallback(holder, later_ms) {
                self.denied.entry(caller.clone()).or_default().push_back(position);
                continue;
            }
            row.served_later = Some(if same_pool { "same-pool" } else { "another-pool" });
            row.later_product = Some(product.to_string());
            row.later_ms = Some(later_ms);
        }
    }
}

pub(super) fn row(page: &Page, record: &Record, number: u64) -> Row {
    let fact = &record.fact;
    let seat = fact.seat();
    let mut row = Row {
        record: number,
        log_id: page.log_id(record).to_string(),
        time_ms: page.time.0,
        date: page.date.map(show_date),
        seat: seat.map(|seat| seat.token.0),
        product: fact.product().map(ToString::to_string),
        license: seat.map(|seat| seat.license.to_string()),
        subject: fact.subject().map(ToString::to_string),
        holder: fact.holder().map(ToString::to_string),
        ..Row::default()
    };
    match fact {
        Fact::Formed { .. } => row.what = "formed",
        Fact::PartBegun { .. } => row.what = "part-begun",
        Fact::Licensed(licensed) => {
            row.what = "licensed";
            row.license = Some(licensed.license.to_string());
            row.seats = Some(licensed.seats.into());
            row.reason = Some(format!("serial {}", licensed.serial.0));
        }
        Fact::ServiceChanged { license, service } => {
            row.what = "service";
            row.license = Some(license.to_string());
            row.reason = Some(service_name(*service).to_owned());
        }
        Fact::Granted { waited_ms, .. } => {
            row.what = "granted";
            row.waited_ms = *waited_ms;
        }
        Fact::Denied(denied) => {
            row.what = "denied";
            row.reason = Some(denied.denial.reason.label().to_owned());
            row.times = Some(denied.times);
            row.served_later = Some("no");
        }
        Fact::GaveUp { waited_ms, reason, .. } => {
            row.what = "gave-up";
            row.reason = Some(reason.label().to_owned());
            row.waited_ms = Some(*waited_ms);
            row.served_later = Some("no");
        }
        Fact::RenewedLate { silent_ms, .. } => {
            row.what = "renewed-late";
            row.silent_ms = Some(*silent_ms);
        }
        Fact::Moved { to, .. } => {
            row.what = "moved";
            row.reason = Some(format!("to {to}"));
        }
        Fact::RevokeOrdered { by, .. } => {
            row.what = "revoke-ordered";
            row.by = Some(by.to_string());
        }
        Fact::Ended { ending, since, .. } => {
            row.what = match ending {
                Ending::Released => "released",
                Ending::Expired => "expired",
                Ending::Revoked => "revoked",
            };
            row.held_ms = Some(page.time.millis_since(*since));
        }
        Fact::RetentionSet { retention, by } => {
            row.what = "retention";
            row.reason = Some(format!("{} days, {} MiB", retention.days(), retention.mebibytes()));
            row.by = Some(by.to_string());
        }
    }
    row
}

fn service_name(service: ledger::view::Service) -> &'static str {
    use ledger::view::Service;
    match service {
        Service::Serving => "serving",
        Service::TermUnsigned => "not yet signed for this term",
        Service::SharesMissing => "shares missing",
        Service::NotYetActive => "not yet active",
        Service::Expired => "expired",
    }
}

/// `date` a window later, so that what came after a denial is read too.
pub fn later(date: Option<WallTime>, window: Duration) -> Option<WallTime> {
    let millis = i64::try_from(window.as_millis()).unwrap_or(i64::MAX);
    date.map(|date| date.plus_millis(millis))
}

//! Replays the pages around a period, and keeps the clock that durations are measured by.
//!
//! Periods are given in dates, but durations are in cluster time, which stops in an outage.
//! The cluster time between two pages is placed directly after the date of the first.

use std::ops::Range;

use common::failure::Failure;
use ledger::reason::Reason;
use ledger::time::ClusterTime;
use ledger::usage::detail::Detail;
use ledger::usage::{Fact, Page};
use license::product::WallTime;

use crate::history::{self, History, Lease, Period};
use crate::opening::Opening;

/// A century. It bounds the work that a made-up file can cause.
const OBSERVED_MS_MAX: u64 = 100 * 366 * 24 * 3_600_000;
/// A restore epoch counts seconds from the start of 2020.
const EPOCH_ZERO: WallTime = WallTime(1_577_836_800_000);

/// When something happened.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Moment {
    pub(crate) time: ClusterTime,
    pub(crate) date: Option<WallTime>,
    /// Whether that is in the period.
    pub(crate) within: bool,
}

/// Receives a replay.
pub(crate) trait Reader: Send {
    /// A lease that was live before the first page, which is of `at`.
    fn carried(&mut self, at: Moment, lease: Lease);
    /// The cluster ran during these dates of the period, starting at the cluster time `since`.
    fn elapse(&mut self, dates: Range<i64>, since: ClusterTime);
    fn record(&mut self, at: Moment, fact: Option<&Fact>, detail: Option<&Detail>);
    /// Whether further pages are of no use.
    fn is_done(&self) -> bool {
        false
    }
}

/// What the history had of a period.
#[derive(Debug, Clone, Default)]
pub(crate) struct Coverage {
    /// The first and last date in the period at which the cluster ran.
    pub(crate) dates: Option<(i64, i64)>,
    pub(crate) observed_ms: u64,
    pub(crate) incomplete_before: Option<WallTime>,
    pub(crate) epoch: u64,
    pub(crate) date_set_back: bool,
    /// The last page read.
    pub(crate) last: Moment,
}

/// Replays `period`, and at least `after_ms` more.
pub(crate) async fn scan(
    history: &mut impl History,
    period: Period,
    after_ms: u64,
    reader: &mut impl Reader,
) -> Result<Coverage, Failure> {
    let to = period.to.map(|to| later(to, after_ms));
    let extent = history.extent(Period { to, ..period }, false).await?;
    let (kept, first) = (extent.kept, extent.dated.start);
    let mut opening = Some(Opening::find(history, first..kept.end).await?);
    // One more page on each side tells how much time passed at the period's edges.
    let all =
        first.saturating_sub(1).max(kept.start)..extent.dated.end.saturating_add(1).min(kept.end);
    let (mut rest, mut coverage) = (all.clone(), Coverage::default());
    while rest.start < rest.end && !reader.is_done() {
        for bytes in history::take(history, &mut rest).await? {
            let detailed = history::decode(&bytes)?;
            let Page { number, time, date, epoch, .. } = detailed.page;
            let at = Moment { time, date, within: period.contains(date) };
            if let Some(Opening { licenses, leases, .. }) = opening.take() {
                let before = Moment { within: false, ..at };
                for (fact, detail) in licenses {
                    reader.record(before, Some(&fact), detail.as_ref());
                }
                leases.into_values().for_each(|lease| reader.carried(before, lease));
                coverage.epoch = epoch;
                if first == kept.start && first > 0 {
                    coverage.incomplete_before = lost_until(&detailed.page, period);
                }
            }
            // A restored history lacks the records from its backup until the restore.
            if epoch > coverage.epoch && period.to.is_none_or(|to| date < Some(to)) {
                coverage.epoch = epoch;
                let lost = lost_until(&detailed.page, period);
                coverage.incomplete_before = coverage.incomplete_before.max(lost);
            }
            coverage.elapse(time, period, reader);
            coverage.date_set_back |= date < coverage.last.date;
            coverage.last = at;
            if let Some(date) = date.filter(|_| at.within) {
                coverage.include(date.0, date.0);
            }
            for (record, detail) in detailed.entries().filter(|_| number >= first) {
                reader.record(at, record.map(|record| &record.fact), detail);
            }
        }
        history.progress(rest.start - all.start, all.end - all.start);
    }
    if all.end == kept.end {
        coverage.elapse(extent.time, period, reader);
    }
    Ok(coverage)
}

impl Coverage {
    /// Lets the time pass from the last page until `time`.
    fn elapse(&mut self, time: ClusterTime, period: Period, reader: &mut impl Reader) {
        let Some(date) = self.last.date else { return };
        let millis = time.millis_since(self.last.time).min(OBSERVED_MS_MAX - self.observed_ms);
        let start = date.0.max(period.from.map_or(i64::MIN, |from| from.0));
        let end = later(date, millis).0.min(period.to.map_or(i64::MAX, |to| to.0));
        if start < end {
            self.observed_ms += end.abs_diff(start);
            self.include(start, end);
            reader.elapse(start..end, self.last.time.plus_millis(start.abs_diff(date.0)));
        }
    }

    fn include(&mut self, start: i64, end: i64) {
        let (first, last) = self.dates.unwrap_or((start, end));
        self.dates = Some((first.min(start), last.max(end)));
    }
}

/// Until when the period lacks records, if the pages before `oldest` are gone.
fn lost_until(oldest: &Page, period: Period) -> Option<WallTime> {
    // A restored cluster starts at the backup's date, but lacks all records up to the restore.
    let restored = (oldest.epoch > 0)
        .then(|| later(EPOCH_ZERO, oldest.epoch.saturating_add(1).saturating_mul(1_000)));
    let until = oldest.date.max(restored).filter(|until| Some(*until) > period.from)?;
    Some(period.to.map_or(until, |to| to.min(until)))
}

fn later(date: WallTime, millis: u64) -> WallTime {
    WallTime(date.0.saturating_add_unsigned(millis))
}

/// The most precise name of a denial's reason.
pub(crate) fn label(reason: Reason, detail: Option<&Detail>) -> &str {
    match detail {
        Some(Detail::Request(request)) if !request.reason.is_empty() => &request.reason,
        _ => reason.label(),
    }
}

/// Whether more seats would have prevented a denial with this reason. From feature level 7, the
/// history says so itself.
pub(crate) fn is_shortage(reason: &str) -> bool {
    ["no_seat_free", "count_too_high", "waited_in_vain", "queue_full", "seats_reserved"]
        .contains(&reason)
}

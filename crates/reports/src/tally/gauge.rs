//! Counts seats, and measures a count's peak and total time within the period.

use std::collections::BTreeMap;

use ledger::name::Name;
use license::product::LicenseId;

/// A clock that runs only within the period.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Clock {
    pub(super) millis: u64,
    /// Rises with each record and each span of time in the period.
    pub(super) steps: u64,
    /// Whether the current record is in the period.
    pub(super) within: bool,
    /// The step from which each license has an overdraft of its own (feature level 7).
    pub(super) own_overdrafts_since: Option<u64>,
}

/// A number that changes over time.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Gauge {
    pub(super) value: u64,
    pub(super) peak: u64,
    /// The value multiplied by milliseconds.
    pub(super) total: u64,
    since: Clock,
}

impl Gauge {
    pub(super) fn set(&mut self, value: u64, now: Clock) {
        *self = Self { value, ..self.at(now) };
        if now.within {
            self.peak = self.peak.max(value);
        }
    }

    pub(super) fn change(&mut self, by: i64, now: Clock) {
        self.set(self.value.saturating_add_signed(by), now);
    }

    /// The gauge, with the time up to `now` accounted for.
    pub(super) fn at(mut self, now: Clock) -> Self {
        add(&mut self.total, self.value.saturating_mul(now.millis - self.since.millis));
        if now.steps > self.since.steps {
            self.peak = self.peak.max(self.value);
        }
        Self { since: now, ..self }
    }

    /// Returns the measurement so far, and starts a new one.
    pub(super) fn restart(&mut self, now: Clock) -> Self {
        let measured = self.at(now);
        *self = Self { peak: 0, total: 0, ..measured };
        measured
    }
}

/// A lease's seats on one license.
#[derive(Debug)]
pub(super) struct Charge {
    pub(super) license: LicenseId,
    pub(super) count: u32,
    /// Set if the license lets a station's leases share seats.
    pub(super) station: Option<Name>,
}

/// How many leases of each count a station has. A station takes the largest count.
#[derive(Debug, Default)]
pub(super) struct Stations(BTreeMap<(LicenseId, Name, u32), i64>);

impl Stations {
    /// Adds a charge (`sign` 1) or removes it (-1), and returns the change in seats.
    pub(super) fn apply(&mut self, charge: &Charge, sign: i64) -> i64 {
        let Some(station) = &charge.station else { return sign * i64::from(charge.count) };
        let key = |count| (charge.license, station.clone(), count);
        let largest = |this: &Self| {
            let last = this.0.range(key(0)..=key(u32::MAX)).next_back();
            last.map_or(0, |((_, _, count), _)| i64::from(*count))
        };
        let before = largest(self);
        let leases = self.0.remove(&key(charge.count)).unwrap_or(0) + sign;
        if leases > 0 {
            self.0.insert(key(charge.count), leases);
        } else if self.0.is_empty() {
            // Frees the empty node, of which there could be one for each user.
            self.0.clear();
        }
        largest(self) - before
    }
}

/// Divides the seats of a station among its leases, in proportion to their counts.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Division {
    /// The sum of the counts.
    pub(super) asked: u64,
    pub(super) taken: u64,
    /// The seat milliseconds so far for each seat that was asked for.
    pub(super) millis: f64,
    since: u64,
}

impl Division {
    pub(super) fn at(self, now: Clock) -> Self {
        let passed =
            (now.millis - self.since) as f64 * self.taken as f64 / self.asked.max(1) as f64;
        Self { millis: self.millis + passed, since: now.millis, ..self }
    }
}

/// Saturates, because a file can make up any number.
pub(super) fn add(count: &mut u64, more: u64) {
    *count = count.saturating_add(more);
}

pub(super) const HOUR_MS: f64 = 3_600_000.0;

pub(super) fn hours(millis: u64) -> f64 {
    millis as f64 / HOUR_MS
}

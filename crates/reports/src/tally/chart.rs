//! Heat maps and timelines. Time is cut into slots that lie in one local hour and one step.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::gauge::{Gauge, add};
use crate::report::{Cell, Point, Product};

const HOUR: i64 = 3_600_000;
/// Step lengths in seconds. Each divides the next; after the last they double.
const STEPS: [i64; 12] = [1, 5, 15, 60, 300, 900, 1_800, 3_600, 10_800, 21_600, 43_200, 86_400];

#[derive(Debug, Clone)]
pub(super) struct Slot {
    pub(super) dates: Range<i64>,
    /// Hours since the start of Monday.
    hour: usize,
    /// How long the cluster ran in it.
    pub(super) millis: u64,
}

/// The steps of a timeline.
#[derive(Debug, Clone, Copy)]
pub(super) struct Grid {
    pub(super) step: i64,
    /// The time zone's offset at the first date, so that days start at local midnight.
    offset: i64,
}

impl Grid {
    fn floor(self, date: i64) -> i64 {
        date.saturating_sub(date.saturating_add(self.offset).rem_euclid(self.step))
    }
}

/// Cuts time into slots, and lengthens the step when there are too many points.
#[derive(Debug)]
pub(super) struct Calendar {
    zone: TimeZone,
    points_max: usize,
    points: BTreeSet<i64>,
    pub(super) grid: Grid,
}

impl Calendar {
    pub(super) fn new(zone: TimeZone, points: usize) -> Self {
        let grid = Grid { step: STEPS[0] * 1_000, offset: 0 };
        Self { zone, points_max: points.clamp(2, 10_000), points: BTreeSet::new(), grid }
    }

    /// The month of a date, such as `2026-11`.
    pub(super) fn month(&self, date: i64) -> String {
        let local = self.zone.to_datetime(Timestamp::from_millisecond(date).unwrap_or_default());
        format!("{:04}-{:02}", local.year(), local.month())
    }

    /// The slot that starts at `date`.
    pub(super) fn slot(&mut self, date: i64) -> Slot {
        let offset = self.zone.to_offset(Timestamp::from_millisecond(date).unwrap_or_default());
        let offset = i64::from(offset.seconds()) * 1_000;
        if self.points.is_empty() {
            self.grid.offset = offset;
        }
        self.points.insert(self.grid.floor(date));
        while self.points.len() > self.points_max && self.grid.step < i64::MAX / 2 {
            let longer = STEPS.iter().map(|step| step * 1_000).find(|step| *step > self.grid.step);
            self.grid.step = longer.unwrap_or(self.grid.step * 2);
            self.points = self.points.iter().map(|point| self.grid.floor(*point)).collect();
        }
        let end = |grid: Grid| grid.floor(date).saturating_add(grid.step);
        // 1970 began on a Thursday.
        let hour = (date.saturating_add(offset).div_euclid(HOUR) + 3 * 24).rem_euclid(7 * 24);
        let dates = date..end(self.grid).min(end(Grid { step: HOUR, offset }));
        Slot { dates, hour: hour as usize, millis: 0 }
    }
}

/// One product's heat map and timeline.
#[derive(Debug, Default)]
pub(super) struct Chart {
    hours: [[Bucket; 24]; 7],
    points: BTreeMap<i64, Bucket>,
    step: i64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Bucket {
    millis: u64,
    seat_ms: u64,
    peak: u64,
    capacity: Option<u64>,
}

impl Bucket {
    fn merge(&mut self, later: Self) {
        add(&mut self.millis, later.millis);
        add(&mut self.seat_ms, later.seat_ms);
        (self.peak, self.capacity) = (self.peak.max(later.peak), later.capacity);
    }

    fn mean(self) -> f64 {
        self.seat_ms as f64 / self.millis.max(1) as f64
    }
}

impl Chart {
    pub(super) fn add(&mut self, slot: &Slot, grid: Grid, seats: Gauge, capacity: Option<u64>) {
        if std::mem::replace(&mut self.step, grid.step) != grid.step {
            for (date, bucket) in std::mem::take(&mut self.points) {
                self.points.entry(grid.floor(date)).or_default().merge(bucket);
            }
        }
        let bucket =
            Bucket { millis: slot.millis, seat_ms: seats.total, peak: seats.peak, capacity };
        self.hours[slot.hour / 24][slot.hour % 24].merge(bucket);
        self.points.entry(grid.floor(slot.dates.start)).or_default().merge(bucket);
    }

    pub(super) fn fill(self, product: &mut Product) {
        let cell = |bucket: Bucket| Cell { mean: bucket.mean(), peak: bucket.peak };
        product.heat_map = self.hours.map(|day| day.map(cell));
        let point = |(at_ms, bucket): (i64, Bucket)| Point {
            at_ms,
            mean: bucket.mean(),
            peak: bucket.peak,
            capacity: bucket.capacity,
        };
        product.timeline = self.points.into_iter().map(point).collect();
    }
}

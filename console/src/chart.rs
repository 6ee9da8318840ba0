//! Charts. Coordinates are percentages, so they stretch to any width while text keeps its size.

use std::fmt::Write;

use askama::Template;
use askama::filters::HtmlSafe;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use reports::{Point, Product, Report};

use crate::show::{Count, DAY_MS};

const GRID_STEPS: u64 = 4;
const POINTS_MAX: usize = 1_000;
const HEAT_LEVELS: u64 = 5;

/// Seats in use over time, against capacity.
#[derive(Template)]
#[template(path = "timeline.html")]
pub(crate) struct Timeline {
    peak_seats: u64,
    zone: String,
    mean: String,
    peak: String,
    capacity: String,
    /// Position and label.
    rows: Vec<(u64, String)>,
    columns: Vec<(i64, String)>,
    /// One tooltip for each point.
    tips: Vec<String>,
}

impl HtmlSafe for Timeline {}

impl Timeline {
    pub(crate) fn new(report: &Report, product: &Product, zone: &TimeZone) -> Option<Self> {
        let points = without_gaps(&product.timeline, report.step_ms);
        let start = points.first()?.at_ms;
        let length = points.last()?.at_ms.saturating_add_unsigned(report.step_ms) - start;
        let highest = points.iter().map(|it| it.peak.max(it.capacity.unwrap_or(0))).max()?;
        let step = round_step(highest);
        let steps = highest.div_ceil(step).max(1);
        let top = (step * steps) as f64;
        let time = |millis, format| {
            let time = Timestamp::from_millisecond(millis).unwrap_or_default();
            time.to_zoned(zone.clone()).strftime(format).to_string()
        };
        let format = match length {
            ..600_000 => "%H:%M:%S",
            _ if length < 2 * DAY_MS => "%H:%M",
            _ if length < 6 * DAY_MS => "%a %H:%M",
            _ => "%b %-d",
        };
        let tip = |it: &Point| {
            format!("{}: peak {}, average {:.1}", time(it.at_ms, "%b %-d, %H:%M"), it.peak, it.mean)
        };
        Some(Self {
            peak_seats: product.peak_seats,
            zone: report.time_zone.clone(),
            mean: path(points.iter().map(|it| Some(it.mean)), top),
            peak: path(points.iter().map(|it| Some(it.peak as f64)), top),
            capacity: path(points.iter().map(|it| Some(it.capacity? as f64)), top),
            rows: (0..=steps)
                .map(|row| (100 - 100 * row / steps, (row * step).grouped()))
                .collect(),
            columns: [10, 30, 50, 70, 90]
                .map(|x| (x, time(start + length * x / 100, format)))
                .into(),
            tips: points.iter().map(tip).collect(),
        })
    }
}

/// Adds an empty point for each step in which the cluster did not run.
fn without_gaps(timeline: &[Point], step_ms: u64) -> Vec<Point> {
    let mut points: Vec<Point> = Vec::new();
    for point in timeline {
        while let Some(last) = points.last().filter(|_| points.len() < POINTS_MAX)
            && point.at_ms.abs_diff(last.at_ms) > step_ms + step_ms / 2
        {
            let at_ms = last.at_ms.saturating_add_unsigned(step_ms);
            points.push(Point { at_ms, ..Point::default() });
        }
        points.push(*point);
    }
    points
}

/// A stepped SVG path, one unit wide for each value, with a gap for each `None`.
fn path(values: impl Iterator<Item = Option<f64>>, top: f64) -> String {
    let (mut path, mut drawing) = (String::new(), false);
    for (x, value) in values.enumerate() {
        if let Some(value) = value {
            let (command, y) = (if drawing { 'L' } else { 'M' }, 100.0 - 100.0 * value / top);
            let _ = write!(path, "{command}{x} {y:.1}h1");
        }
        drawing = value.is_some();
    }
    path
}

/// The smallest of 1, 2, 5, 10, 20 and so on that reaches `highest` within the grid.
fn round_step(highest: u64) -> u64 {
    let mut steps = (0..18).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
    steps.find(|step| step * GRID_STEPS >= highest).unwrap_or(highest)
}

/// Peak use by weekday and hour.
#[derive(Template)]
#[template(path = "heat_map.html")]
pub(crate) struct HeatMap<'a> {
    pub(crate) product: &'a Product,
}

impl HtmlSafe for HeatMap<'_> {}

impl HeatMap<'_> {
    const DAYS: [&'static str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];

    fn level(&self, peak: &u64) -> u64 {
        (peak * HEAT_LEVELS).div_ceil(self.product.peak_seats.max(1)).min(HEAT_LEVELS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downtime_keeps_its_width() {
        let mut late = Point::default();
        (late.at_ms, late.peak) = (30, 7);
        let points = without_gaps(&[Point::default(), late], 10);
        let points: Vec<_> = points.iter().map(|it| (it.at_ms, it.peak)).collect();
        assert_eq!(points, [(0, 0), (10, 0), (20, 0), (30, 7)]);
    }

    #[test]
    fn a_path_is_scaled_and_skips_missing_values() {
        let values = [Some(0.0), Some(4.0), None, Some(1.0)];
        assert_eq!(path(values.into_iter(), 4.0), "M0 100.0h1L1 0.0h1M3 75.0h1");
        assert_eq!([0, 4, 5, 50, 1_000_000].map(round_step), [1, 1, 2, 20, 500_000]);
    }
}

//! The result of a report. Hours are in cluster time, and dates in milliseconds since 1970.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use serde::Serialize;

/// All figures of one period.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// The first date in the period that the history covers.
    pub from_ms: Option<i64>,
    /// The last.
    pub to_ms: Option<i64>,
    /// Set if records of the period before this date were dropped or lost in a restore.
    pub incomplete_before_ms: Option<i64>,
    /// How long the cluster ran in the period.
    pub observed_hours: f64,
    /// The time zone of the months and heat maps.
    pub time_zone: String,
    /// The length of each point of a timeline.
    pub step_ms: u64,
    /// By name.
    pub products: Vec<Product>,
    /// One row for each license that was valid or used in the period, by product and id.
    pub licenses: Vec<LicenseUse>,
    /// One row for each product and user, most hours first.
    pub users: Vec<Consumer>,
    /// The same for the groups of the site policy.
    pub groups: Vec<Consumer>,
    /// The same for projects. Leases without one are listed as `(none)`.
    pub projects: Vec<Consumer>,
    /// The same for machines.
    pub machines: Vec<Consumer>,
    /// The same for months, named as `2026-11` and in order.
    pub months: Vec<Consumer>,
    /// One row for each token pool and product that it paid for, counted in tokens.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<Consumer>,
    /// Sentences on what the figures leave out.
    pub notes: Vec<String>,
    #[serde(skip)]
    pub(crate) zone: Option<TimeZone>,
}

/// One product's use.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Product {
    /// Its name.
    pub product: String,
    /// Whether it is a token pool, whose seats are tokens.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub in_tokens: bool,
    /// The token pools that pay for it at the end of the period. Other products share them, so
    /// their figures show whether its capacity was enough.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<String>,
    /// Seats licensed at the end of the period, with those that tokens could pay for; `None` if
    /// unlimited.
    pub capacity: Option<u64>,
    /// Leases granted.
    pub granted: u64,
    /// The most leases at once.
    pub peak: u64,
    /// The total time that leases were held.
    pub lease_hours: f64,
    /// The most seats in use at once.
    pub peak_seats: u64,
    /// The total time that seats were in use.
    pub seat_hours: f64,
    /// The seats that would have served 95% of requests at once.
    pub seats_p95: u64,
    /// The same for 99%.
    pub seats_p99: u64,
    /// The same for all requests.
    pub peak_demand: u64,
    /// Denials without a grant of this product within the window, with retries counted once.
    pub true_denials: u64,
    /// The true denials by reason.
    pub denial_reasons: BTreeMap<String, u64>,
    /// Denied requests without a grant within the window, including retries.
    pub denied: u64,
    /// Denied requests followed by a grant of this product within the window.
    pub served_later: u64,
    /// The same with a grant of another product.
    pub served_by_another: u64,
    /// Leases granted after a wait in the queue.
    pub waited: u64,
    /// The mean of those waits.
    pub mean_wait_ms: u64,
    /// The longest of them.
    pub longest_wait_ms: u64,
    /// Requests that left the queue without a seat.
    pub gave_up: u64,
    /// Renewals with less than a third of the TTL left.
    pub renewed_late: u64,
    /// Leases that expired.
    pub expired: u64,
    /// Leases that ended revoked.
    pub revoked: u64,
    /// Leases granted for borrowing.
    pub borrowed: u64,
    /// Units consumed.
    pub units: u64,
    /// The most overdraft seats in use at once.
    pub overdraft_peak: u64,
    /// The part of `seat_hours` that was overdraft.
    pub overdraft_hours: f64,
    /// Leases granted in emergency mode.
    pub emergency_grants: u64,
    /// The part of `seat_hours` that was in emergency mode.
    pub emergency_hours: f64,
    /// The part of `seat_hours` in which holders reported that they were idle.
    pub idle_hours: f64,
    /// That part as a share, from 0 to 1.
    pub idle_share: f64,
    /// Leases that were taken back because they were idle.
    pub reclaimed: u64,
    /// Seats in use by weekday, Monday first, and hour.
    pub heat_map: [[Cell; 24]; 7],
    /// Seats in use over time. Steps in which the cluster did not run are left out.
    pub timeline: Vec<Point>,
}

/// One license's use, in tokens if it is a token pool's. The figures are those of [`Product`].
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[expect(missing_docs, reason = "`Product` describes the fields of the same names")]
pub struct LicenseUse {
    pub product: String,
    /// Its id.
    pub license: String,
    /// Its feature bits.
    pub feature_map: u32,
    /// Its seats when it was last valid in the period; `None` if unlimited.
    pub capacity: Option<u64>,
    /// Whether it was no longer valid at the end of the period.
    pub ended: bool,
    pub granted: u64,
    pub peak_seats: u64,
    pub seat_hours: f64,
    pub seats_p95: u64,
    pub seats_p99: u64,
    pub peak_demand: u64,
    /// By how many seats `seats_p99` exceeds `capacity`.
    pub seats_short: u64,
    /// Those of the requests for which it was the plainest suitable license.
    pub true_denials: u64,
    pub units: u64,
    pub overdraft_peak: u64,
    pub overdraft_hours: f64,
}

/// Seats in use in one hour of the week.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Cell {
    /// The mean over the time that the cluster ran.
    pub mean: f64,
    /// The most at once.
    pub peak: u64,
}

/// Seats in use in one step of a timeline.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Point {
    /// The start of the step.
    pub at_ms: i64,
    /// The mean over the time that the cluster ran.
    pub mean: f64,
    /// The most at once.
    pub peak: u64,
    /// Seats licensed at its end; `None` if unlimited.
    pub capacity: Option<u64>,
}

/// The use of one product by a user, group, project or machine, or in a month.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Consumer {
    /// The product.
    pub product: String,
    /// The user, group, project, machine or month.
    pub name: String,
    /// Leases granted.
    pub granted: u64,
    /// The most seats in use at once.
    pub peak_seats: u64,
    /// The total time that seats were in use. A station's seats are divided among its leases.
    pub seat_hours: f64,
    /// As in [`Product`].
    pub true_denials: u64,
    /// Leases granted after a wait in the queue.
    pub waited: u64,
    /// Units consumed.
    pub units: u64,
    /// As in [`Product`].
    pub idle_hours: f64,
    /// As in [`Product`].
    pub idle_share: f64,
}

//! The tables of a usage report. Their cells are in `reports.html`.

use std::cmp::Reverse;

use reports::{Consumer, LicenseUse, Product, Report};

use super::ROWS_MAX;
use crate::params::Params;
use crate::show::{Count, Label};
use crate::table::Table;

pub(super) struct ReportTables<'a> {
    report: &'a Report,
    pub(super) products: Table<'a, &'a Product>,
    pub(super) licenses: Table<'a, &'a LicenseUse>,
    pub(super) reasons: Table<'a, Reason<'a>>,
    pub(super) denied: Table<'a, &'a Consumer>,
    pub(super) waits: Table<'a, &'a Product>,
    pub(super) consumers: Vec<Consumers<'a>>,
    /// The products with use that a vendor may bill separately.
    pub(super) metered: Table<'a, &'a Product>,
}

/// A product's true denials for one reason.
#[derive(Clone, Copy)]
pub(super) struct Reason<'a> {
    pub(super) product: &'a str,
    pub(super) reason: &'a str,
    pub(super) denials: u64,
}

/// Use by user, group, project, machine or month.
pub(super) struct Consumers<'a> {
    /// Its name in the address of its CSV file.
    pub(super) view: String,
    pub(super) table: Table<'a, &'a Consumer>,
}

impl<'a> ReportTables<'a> {
    pub(super) fn new(report: &'a Report, params: &'a Params) -> Self {
        let products = || report.products.iter();
        let reasons = products().flat_map(|it| {
            let reasons = it.denial_reasons.iter();
            reasons.map(move |(reason, &denials)| Reason { product: &it.product, reason, denials })
        });
        // The table by user favors those who got seats.
        let mut denied: Vec<_> = report.users.iter().filter(|it| it.true_denials > 0).collect();
        denied.sort_by_key(|it| Reverse(it.true_denials));
        let waits = products().filter(|it| it.waited + it.gave_up > 0);
        let metered =
            products().filter(|it| it.units.max(it.overdraft_peak).max(it.emergency_grants) > 0);
        Self {
            report,
            products: capacity(report, params),
            licenses: licenses(report, params),
            reasons: Table::new("denials", params, reasons)
                .text("Product", |it| it.product)
                .text("Reason", |it| it.reason)
                .number("Denials", |it| it.denials),
            denied: Table::new("denied", params, denied)
                .text("Denied user", |it| &it.name)
                .text("Product", |it| &it.product)
                .number("Denials", |it| it.true_denials),
            waits: Table::new("waits", params, waits)
                .text("Product", |it| &it.product)
                .number("Waited", |it| it.waited)
                .number("Average", |it| it.mean_wait_ms)
                .number("Longest", |it| it.longest_wait_ms)
                .number("Gave up", |it| it.gave_up),
            consumers: vec![
                consumers("by-user", "User", &report.users, params),
                consumers("by-machine", "Machine", &report.machines, params),
                consumers("by-project", "Project", &report.projects, params),
                consumers("by-month", "Month", &report.months, params),
                consumers("by-group", "Group", &report.groups, params),
            ],
            metered: Table::new("metered", params, metered)
                .text("Product", |it| &it.product)
                .number("Units", |it| it.units)
                .number("Overdraft peak", |it| it.overdraft_peak)
                .decimal("Overdraft hours", |it| it.overdraft_hours)
                .number("Emergency grants", |it| it.emergency_grants),
        }
    }
}

/// By name or, if the products need several pages, the most used ones first.
fn capacity<'a>(report: &'a Report, params: &'a Params) -> Table<'a, &'a Product> {
    let mut products: Vec<_> = report.products.iter().collect();
    if products.len() > ROWS_MAX {
        products.sort_by(|a, b| b.seat_hours.total_cmp(&a.seat_hours));
    }
    let spare = |it: &Product| {
        it.capacity.map_or(i128::MAX, |seats| i128::from(seats) - i128::from(it.seats_p99))
    };
    Table::new("by-product", params, products)
        .text("Product", |it| &it.product)
        .number("Capacity", |it| it.capacity.unwrap_or(u64::MAX))
        .number("Peak", |it| it.peak_seats)
        .decimal("Seat hours", |it| it.seat_hours)
        .decimal("Idle", |it| it.idle_share)
        .number("Reclaimed", |it| it.reclaimed)
        .number("Grants", |it| it.granted)
        .number("True denials", |it| it.true_denials)
        .number("Seats for 95%", |it| it.seats_p95)
        .number("Seats for 99%", |it| it.seats_p99)
        .number("At 99%", spare)
}

/// Those that lack the most seats come first.
fn licenses<'a>(report: &'a Report, params: &'a Params) -> Table<'a, &'a LicenseUse> {
    let mut licenses: Vec<_> = report.licenses.iter().collect();
    licenses.sort_by_key(|it| (it.ended, Reverse(it.seats_short)));
    Table::new("by-license", params, licenses)
        .text("License", |it| &it.license)
        .text("Product", |it| &it.product)
        .number("Features", |it| it.feature_map)
        .number("Capacity", |it| it.capacity.unwrap_or(u64::MAX))
        .number("Peak", |it| it.peak_seats)
        .decimal("Seat hours", |it| it.seat_hours)
        .number("True denials", |it| it.true_denials)
        .decimal("Overdraft hours", |it| it.overdraft_hours)
        .number("Seats for 99%", |it| it.seats_p99)
        .number("At 99%", |it| {
            it.capacity.map_or(i128::MAX, |seats| i128::from(seats) - i128::from(it.seats_p99))
        })
}

fn consumers<'a>(
    id: &'static str,
    title: &'static str,
    rows: &'a [Consumer],
    params: &'a Params,
) -> Consumers<'a> {
    let table = Table::new(id, params, rows)
        .text(title, |it| &it.name)
        .text("Product", |it| &it.product)
        .number("Peak", |it| it.peak_seats)
        .decimal("Seat hours", |it| it.seat_hours)
        .decimal("Idle", |it| it.idle_share)
        .number("Denials", |it| it.true_denials);
    Consumers { view: title.to_lowercase(), table }
}

impl ReportTables<'_> {
    pub(super) fn license_margin(&self, license: &LicenseUse) -> Label {
        match (license.capacity, license.seats_short) {
            _ if license.ended => Label::new("", "Ended"),
            (None, _) => Label::new("", "Unlimited"),
            (Some(seats), 0) => {
                Label::new("good", format!("{} spare", (seats - license.seats_p99).grouped()))
            }
            (Some(_), short) => Label::new("warn", format!("{short} short")),
        }
    }

    /// The capacity, compared with 99% of demand. Products share a token pool, so only the pool can
    /// have something to spare.
    pub(super) fn margin(&self, product: &Product) -> Label {
        let needed = product.seats_p99;
        let is_short_pool = |it: &Product| {
            product.pools.contains(&it.product) && it.capacity.is_some_and(|all| all < it.seats_p99)
        };
        let own = self.report.licenses.iter().filter(|it| it.product == product.product);
        let lacking: u64 = own.filter(|it| !it.ended).map(|it| it.seats_short).sum();
        match product.capacity {
            Some(seats) if seats < needed => {
                Label::new("warn", format!("{} short", needed - seats))
            }
            _ if lacking > 0 => Label::new("warn", format!("{lacking} short on a license")),
            None => Label::new("", "Unlimited"),
            Some(_) if self.report.products.iter().any(is_short_pool) => {
                Label::new("warn", "Too few tokens")
            }
            Some(_) if !product.pools.is_empty() => {
                Label::new("", format!("See {}", product.pools.join(", ")))
            }
            Some(seats) => Label::new("good", format!("{} spare", (seats - needed).grouped())),
        }
    }
}

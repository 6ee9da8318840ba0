//! `trine usage --summary` and `--by`: reports as tables, CSV or JSON.

use std::collections::BTreeSet;

use admin::terminal::{Cell, Page, Tone};
use admin::usage::source::{Source, Told};
use common::dates::{show_date, show_millis};
use common::exit::Exit;
use common::failure::Failure;
use jiff::tz::TimeZone;
use license::product::WallTime;
use reports::{LicenseUse, Product, Query, Report, View, WEEKDAYS};
use serde::Serialize;

use super::List;
use super::progress::Progress;
use crate::commands::Call;

#[derive(Debug, Serialize)]
struct Summary {
    /// The report includes the history up to at least this log id and cluster time.
    as_of: String,
    as_of_ms: u64,
    #[serde(flatten)]
    report: Report,
}

impl List {
    pub(super) async fn summarize(
        self,
        call: &Call,
        source: &Source,
        told: &Told,
    ) -> Result<Exit, Failure> {
        let (pseudonyms, mut query) = (self.key.open(call)?, Query::default());
        (query.from, query.to, query.window) = (self.from, self.to, self.window);
        (query.product, query.user) = (self.product, self.user);
        (query.holder, query.subject) = (self.holder, self.subject);
        (query.zone, query.points) = (self.time_zone.unwrap_or(TimeZone::UTC), self.points.into());
        (query.project, query.account) = (self.project, self.account);
        let mut report = {
            let progress = Progress::new(call);
            let progress = &|read, total| progress.set(read, total);
            match source {
                Source::File(path) => admin::usage::report_file(path, &query, progress).await?,
                Source::Cluster(connection) | Source::Node(connection, _) => {
                    admin::usage::report(&connection.operator(), &query, progress).await?
                }
            }
        };
        if let Some(pseudonyms) = pseudonyms {
            for rows in [&mut report.users, &mut report.machines] {
                pseudonyms.replace(rows.iter_mut().map(|it| &mut it.name));
                // Rows with equal use were in the order of their real names.
                rows.sort_by(|one, other| {
                    other.seat_hours.total_cmp(&one.seat_hours).then(one.name.cmp(&other.name))
                });
            }
        }
        report.notes.iter().for_each(|note| call.console.progress(note));
        if self.by == Some(View::Month)
            && self.month.is_none()
            && query.from.or(query.to).is_some()
            && report.time_zone != "UTC"
        {
            call.console.progress(
                "--from and --to are in UTC; for whole months in the time zone, use --month",
            );
        }
        if let Some(view) = self.by.filter(|_| self.csv) {
            call.console.raw(report.csv(view).as_bytes())?;
            return Ok(Exit::Done);
        }
        let (as_of, as_of_ms) = (told.ends.log_id.to_string(), told.ends.time.0);
        let summary = Summary { as_of, as_of_ms, report };
        call.console.result(&summary, |page| show(&summary.report, self.by, page))?;
        Ok(Exit::Done)
    }
}

fn show(report: &Report, view: Option<View>, page: &mut Page) {
    if report.products.is_empty() {
        return page.line("No records.");
    }
    let Some(view) = view else { return show_leases(&report.products, page) };
    if let Some((from, to)) = report.from_ms.zip(report.to_ms) {
        let zone = if view == View::Month {
            format!(", months in {}", report.time_zone)
        } else {
            String::new()
        };
        page.line(format_args!(
            "{} to {}{zone}\n",
            show_date(WallTime(from)),
            show_date(WallTime(to))
        ));
    }
    match view {
        View::Product => show_seats(report, page),
        View::License => show_licenses(&report.licenses, page),
        View::Hour => report.products.iter().for_each(|it| show_week(it, &report.time_zone, page)),
        View::Group if report.groups.is_empty() => {
            page.line("No use by a group. Groups come from the cluster: see `trine policy show`.");
        }
        _ => {
            let table = report.table(view);
            let columns: Vec<_> = table.columns.iter().map(|name| name.replace('_', " ")).collect();
            page.table(&columns.iter().map(String::as_str).collect::<Vec<_>>(), table.rows);
        }
    }
}

type Column = (&'static str, fn(&Product) -> Cell);

fn table<'a>(page: &mut Page, products: impl IntoIterator<Item = &'a Product>, columns: &[Column]) {
    let header: Vec<_> = ["product"].into_iter().chain(columns.iter().map(|it| it.0)).collect();
    let row = |product: &Product| -> Vec<Cell> {
        [cell(&product.product)].into_iter().chain(columns.iter().map(|it| it.1(product))).collect()
    };
    page.table(&header, products.into_iter().map(row));
}

fn show_leases(products: &[Product], page: &mut Page) {
    let columns: &[Column] = &[
        ("granted", |it| cell(it.granted)),
        ("peak", |it| cell(it.peak)),
        ("hours", |it| hours(it.lease_hours)),
        ("denied", |it| alarm(it.denied)),
        ("served later", |it| cell(it.served_later)),
        ("by another", |it| cell(it.served_by_another)),
        ("waited", |it| cell(it.waited)),
        ("longest wait", |it| cell(show_millis(it.longest_wait_ms))),
        ("renewed late", |it| cell(it.renewed_late)),
        ("expired", |it| cell(it.expired)),
        ("revoked", |it| cell(it.revoked)),
    ];
    table(page, products, columns);
}

fn show_licenses(licenses: &[LicenseUse], page: &mut Page) {
    let row = |it: &LicenseUse| {
        let seats = it.capacity.map_or("unlimited".to_owned(), |seats| seats.to_string());
        vec![
            cell(&it.product),
            cell(&it.license),
            cell(format!("{:#x}", it.feature_map)),
            cell(if it.ended { format!("{seats}, ended") } else { seats }),
            cell(it.peak_seats),
            hours(it.seat_hours),
            cell(it.seats_p99),
            alarm(it.seats_short),
            alarm(it.true_denials),
            hours(it.overdraft_hours),
        ]
    };
    let columns = [
        "product",
        "license",
        "features",
        "capacity",
        "peak",
        "seat hours",
        "for 99%",
        "short",
        "true denials",
        "overdraft hours",
    ];
    page.table(&columns, licenses.iter().map(row));
}

fn show_seats(report: &Report, page: &mut Page) {
    let products = &report.products[..];
    let columns: &[Column] = &[
        ("capacity", |it| it.capacity.map_or(cell("unlimited"), cell)),
        ("peak", |it| cell(it.peak_seats)),
        ("seat hours", |it| hours(it.seat_hours)),
        ("for 95%", |it| cell(it.seats_p95)),
        ("for 99%", |it| cell(it.seats_p99)),
        ("granted", |it| cell(it.granted)),
        ("true denials", |it| alarm(it.true_denials)),
        ("waited", |it| cell(it.waited)),
        ("mean wait", |it| cell(show_millis(it.mean_wait_ms))),
    ];
    table(page, products, columns);
    for it in report.licenses.iter().filter(|it| it.seats_short > 0 && !it.ended) {
        let LicenseUse { license, product, seats_short, .. } = it;
        page.line(format_args!(
            "License {license} of {product} is {seats_short} short; see --by license."
        ));
    }
    for pool in BTreeSet::from_iter(products.iter().flat_map(|it| &it.pools)) {
        page.line(format_args!(
            "The products that {pool} pays for share its tokens. Its row shows whether they were enough."
        ));
    }
    let has_more = |it: &&Product| {
        [it.units, it.borrowed, it.overdraft_peak, it.emergency_grants] != [0; 4]
            || it.emergency_hours > 0.0
    };
    let columns: &[Column] = &[
        ("units", |it| cell(it.units)),
        ("borrowed", |it| cell(it.borrowed)),
        ("overdraft peak", |it| cell(it.overdraft_peak)),
        ("overdraft hours", |it| hours(it.overdraft_hours)),
        ("emergency grants", |it| cell(it.emergency_grants)),
        ("emergency hours", |it| hours(it.emergency_hours)),
    ];
    if products.iter().any(|it| has_more(&it)) {
        page.line("");
        table(page, products.iter().filter(has_more), columns);
    }
    let was_idle = |it: &&Product| it.idle_hours > 0.0 || it.reclaimed > 0;
    let columns: &[Column] = &[
        ("idle hours", |it| hours(it.idle_hours)),
        ("idle share", |it| cell(format!("{:.0}%", it.idle_share * 100.0))),
        ("reclaimed", |it| cell(it.reclaimed)),
    ];
    if products.iter().any(|it| was_idle(&it)) {
        page.line("");
        table(page, products.iter().filter(was_idle), columns);
    }
}

fn show_week(product: &Product, zone: &str, page: &mut Page) {
    let width = product.peak_seats.to_string().len().max(2) + 1;
    page.line(page.tone(Tone::Strong, &format!("{}: peak seats by hour, {zone}", product.product)));
    let hours: String = (0..24).map(|hour| format!("{hour:>width$}")).collect();
    page.line(page.tone(Tone::Quiet, &format!("   {hours}")));
    for (day, cells) in WEEKDAYS.iter().zip(&product.heat_map) {
        let cells = cells.iter().map(|cell| match (cell.peak, product.capacity) {
            (0, _) => page.tone(Tone::Quiet, &format!("{:>width$}", ".")),
            (peak, Some(all)) if peak >= all => page.tone(Tone::Bad, &format!("{peak:>width$}")),
            (peak, _) => format!("{peak:>width$}"),
        });
        page.line(format!("{day}{}", cells.collect::<String>()));
    }
    page.line("");
}

fn cell(value: impl ToString) -> Cell {
    value.to_string().into()
}

fn hours(hours: f64) -> Cell {
    format!("{hours:.1}").into()
}

fn alarm(count: u64) -> Cell {
    if count == 0 { cell(0) } else { Cell::toned(Tone::Bad, count.to_string()) }
}

//! The figures by license.

use std::collections::BTreeMap;

use futures_util::FutureExt as _;
use ledger::command::Batch;
use ledger::level::Level;
use license::report::{Body, Usage};
use license::terms::Terms;
use reports::{LicenseUse, Query, Totals, View};

use crate::history::History;
use crate::site::{DAY, HOUR, Site, cad, date, query};
use crate::{seats, support, with_model};

const HOUR_MS: u64 = 3_600_000;

fn edition(number: u32, seats: u32, map: u32, overdraft: u32) -> Terms {
    let mut terms = support::terms("cad", 1, number, 1, seats);
    terms.feature.map = map;
    with_model(terms, |model| model.overdraft = overdraft)
}

fn standard_and_premium(level: Level, overdraft: u32) -> Site {
    let mut site = Site::new(level, edition(1, 4, 1, overdraft));
    site.license(edition(2, 1, 3, overdraft));
    site
}

fn figures<T>(site: &mut Site, figure: impl Fn(&LicenseUse) -> T) -> Vec<T> {
    site.report(&query(0..DAY)).licenses.iter().map(figure).collect()
}

#[test]
fn a_short_edition_is_not_hidden_by_the_free_seats_of_another() {
    let site = &mut standard_and_premium(Level::SEVEN, 0);
    site.features = 2;
    ["ana", "bo", "cy"].iter().for_each(|user| _ = site.ask(user, 1));
    let report = site.at(HOUR).report(&query(0..HOUR));
    let rows = report.licenses.iter().map(|it| (it.seats_p99, it.seats_short, it.true_denials));
    assert_eq!(Vec::from_iter(rows), [(0, 0, 0), (3, 2, 2)]);
    assert_eq!((report.products[0].capacity, report.products[0].seats_p99), (Some(5), 3));
    let csv = report.csv(View::License);
    assert!(csv.ends_with("\ncad,6000010:1:2,3,1,false,1,1,1.000,3,3,3,2,2,0,0,0.000\n"), "{csv}");
}

#[test]
fn a_wait_for_one_edition_counts_for_it() {
    let site = &mut standard_and_premium(Level::SEVEN, 0);
    site.features = 2;
    let first = site.ask("ana", 1);
    site.request("bo", 1, Some(10_000));
    site.time = site.time.plus_millis(1_000);
    site.release(first);
    assert_eq!(figures(site.at(HOUR), |it| it.seats_short), [0, 1]);
}

#[test]
fn a_request_for_more_than_all_seats_is_demand() {
    for level in [Level::TWO, Level::SEVEN] {
        let site = &mut Site::new(level, seats(5));
        site.ask("ana", 1);
        for job in 1..=6 {
            site.at(job * HOUR).ask("bo", 8);
        }
        let report = site.at(DAY).report(&query(0..DAY));
        assert_eq!((report.products[0].seats_p99, report.licenses[0].seats_short), (9, 4));
    }
}

#[test]
fn a_denied_count_is_divided_among_licenses_of_one_edition() {
    let site = &mut Site::new(Level::SEVEN, edition(1, 5, 1, 0));
    site.license(edition(2, 5, 1, 0));
    site.ask("ana", 12);
    assert_eq!(figures(site.at(HOUR), |it| (it.seats_p99, it.seats_short)), [(7, 2), (5, 0)]);
}

#[test]
fn earlier_denials_are_said_to_be_missing() {
    let site = &mut standard_and_premium(Level::SIX, 0);
    site.ask("ana", 9);
    assert!(site.at(HOUR).report(&query(0..HOUR)).notes[0].contains("by license"));
}

/// Returns the peak and the hours of each license's overdraft, as the nodes sign them.
fn signed(site: &mut Site, hours: std::ops::Range<u64>) -> Vec<(u64, u64)> {
    let (from, to) = (date(hours.start * HOUR), date(hours.end * HOUR));
    let totals = Totals::compute(site, from, to).now_or_never().unwrap().unwrap();
    let statement = totals.full_statement_by_license(&cad(), seats(1).license);
    let (Body::Licenses(licenses), Body::Usage(all)) =
        (statement.body, totals.statement(&cad()).body)
    else {
        panic!("expected usage")
    };
    assert_eq!(licenses.iter().map(|it| it.1.overdraft_ms).sum::<u64>(), all.overdraft_ms);
    let figures = |usage: &Usage| (usage.overdraft_peak, usage.overdraft_ms / HOUR_MS);
    licenses.iter().map(|it| figures(&it.1)).collect()
}

#[test]
fn each_license_has_its_own_overdraft_from_the_raise_on() {
    let site = &mut standard_and_premium(Level::SIX, 2);
    site.features = 2;
    site.ask("ana", 3);
    site.at(HOUR).ask("bo", 9);
    let before = signed(site, 0..1);
    assert_eq!(before, [(0, 0)]);

    site.at(2 * HOUR).raise(Level::SEVEN);
    site.at(5 * HOUR).features = 0;
    site.ask("cy", 5);
    site.at(4 * DAY).ask("dee", 9);
    site.audit();
    assert_eq!(signed(site, 0..1), before);
    assert_eq!(signed(site, 0..5), [(2, 6)]);
    assert_eq!(signed(site, 0..6), [(1, 1), (2, 8)]);
    assert_eq!(signed(site, 72..73), [(1, 1), (2, 2)]);
    let report = site.report(&query(0..6 * HOUR));
    assert_eq!((report.products[0].overdraft_peak, report.products[0].overdraft_hours), (3, 9.0));
    assert_eq!(Vec::from_iter(report.licenses.iter().map(|it| it.overdraft_hours)), [1.0, 8.0]);
}

/// The ledger shows no charges for a removed license, so only the others are compared.
#[test]
fn reports_equal_the_ledgers_charges_on_random_sites() {
    let (mut overdrawn, mut compared) = (0, 0);
    for seed in 0..25 {
        let ((mut history, mut entry), mut site) =
            (History::new(seed, Level::SEVEN, true), Site::unformed());
        let (mut charged, mut removed) = (BTreeMap::<_, [u64; 2]>::new(), Vec::new());
        for _ in 0..150 {
            let Batch { stamp, commands } = entry;
            let elapsed = stamp.time.millis_since(site.ledger.clock());
            for id in history.licenses.iter().map(|it| it.license.terms().license) {
                let Some((view, license)) =
                    site.ledger.license(id).zip(site.ledger.entitlement(id))
                else {
                    removed.extend(charged.contains_key(&id.to_string()).then(|| id.to_string()));
                    continue;
                };
                let beyond = view.seats.saturating_sub(license.terms.seats.into());
                let overdraft = beyond.min(license.model.overdraft.into());
                let sums = charged.entry(id.to_string()).or_default();
                sums[0] += view.seats * elapsed;
                sums[1] += overdraft * elapsed * u64::from(license.emergency_end.is_none());
            }
            site.time = stamp.time;
            site.apply(commands);
            entry = history.next(&site.ledger).1;
        }
        let report = site.report(&Query::default());
        for (id, expected) in charged.iter().filter(|it| !removed.contains(it.0)) {
            let row = report.licenses.iter().find(|it| it.license == *id);
            let hours = row.map_or([0.0; 2], |it| [it.seat_hours, it.overdraft_hours]);
            assert_eq!(
                hours.map(|it| (it * HOUR_MS as f64).round() as u64),
                *expected,
                "seed {seed}, {id}"
            );
            (overdrawn, compared) = (overdrawn + expected[1], compared + expected[0]);
        }
    }
    assert!(overdrawn > 0 && compared > overdrawn);
}

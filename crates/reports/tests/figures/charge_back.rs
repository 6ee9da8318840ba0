//! Projects, machines, months and idle time.

use ledger::level::Level;
use license::model::Station;
use license::terms::{Counting, Terms};
use reports::{Consumer, Months, Query};

use crate::site::{DAY, HOUR, Site, query};
use crate::{rows, seats, with_model};

/// 2023-12-01, 00:00 UTC.
const DECEMBER: u64 = 11 * DAY;

fn in_zone(zone: &str, months: &str) -> Query {
    let zone = common::dates::time_zone(zone).unwrap();
    let (from, to) = months.parse::<Months>().unwrap().period(&zone);
    Query { zone, from, to, ..Query::default() }
}

fn idle(consumers: &[Consumer]) -> Vec<(&str, f64)> {
    consumers.iter().map(|it| (it.name.as_str(), (it.idle_hours * 60.0).round() / 60.0)).collect()
}

#[test]
fn a_lease_is_split_at_the_local_end_of_the_month() {
    let site = &mut Site::new(Level::THREE, seats(9));
    site.project = "apollo";
    let long = site.at(DECEMBER - 10 * HOUR).ask("ann", 2);
    (site.project, site.machine) = ("", "farm");
    let short = site.at(DECEMBER).ask("bob", 1);
    site.at(DECEMBER + HOUR).release(short);
    site.at(DECEMBER + 10 * HOUR).release(long);
    site.at(DECEMBER + DAY);

    let report = site.report(&in_zone("America/New_York", "2023-11..2023-12"));
    assert_eq!(rows(&report.months), [("2023-11", 3, 31.0), ("2023-12", 2, 10.0)]);
    assert_eq!(rows(&report.projects), [("apollo", 2, 40.0), ("(none)", 1, 1.0)]);
    assert_eq!(rows(&report.machines), [("ws", 2, 40.0), ("farm", 1, 1.0)]);
    assert_eq!(
        [&report.months[0], &report.months[1], &report.projects[1]].map(|it| it.granted),
        [2, 0, 1]
    );

    let mut december = in_zone("Asia/Kolkata", "2023-12");
    december.project = Some("apollo".into());
    assert_eq!(rows(&site.report(&december).users), [("ann", 2, 31.0)]);
}

#[test]
fn months_follow_daylight_saving_time() {
    let site = &mut Site::new(Level::THREE, seats(9));
    // From 28 February to 3 April 2024. Berlin's clocks skip an hour on 31 March.
    site.down_until(100 * DAY);
    site.project = "apollo";
    site.ask("ann", 1);
    site.at(135 * DAY);
    let report = site.report(&in_zone("Europe/Berlin", "2024-02..2024-04"));
    assert_eq!(
        rows(&report.months),
        [("2024-02", 1, 47.0), ("2024-03", 1, 743.0), ("2024-04", 1, 50.0)]
    );
    // The grant is in a segment that this report does not read.
    let report = site.report(&in_zone("Europe/Berlin", "2024-04"));
    assert_eq!(rows(&report.projects), [("apollo", 1, 50.0)]);
}

#[test]
fn idle_time_counts_from_its_start_and_is_cut_at_edges() {
    let site = &mut Site::new(Level::THREE, seats(9));
    let ann = site.at(DECEMBER - 4 * HOUR).ask("ann", 2);
    site.ask("bob", 2);
    site.idle_since.insert(ann, DECEMBER - HOUR);
    site.at(DECEMBER + HOUR);
    site.idle_since.insert(ann, DECEMBER + 2 * HOUR);
    site.at(DECEMBER + 2 * HOUR).at(DECEMBER + 3 * HOUR).at(DECEMBER + 4 * HOUR);

    let report = site.report(&Query::default());
    assert_eq!(idle(&report.months), [("2023-11", 2.0), ("2023-12", 8.0)]);
    assert_eq!(idle(&report.users), [("ann", 10.0), ("bob", 0.0)]);
    assert_eq!(report.products[0].idle_share, 10.0 / 32.0);
    let report = site.report(&query(DECEMBER + HOUR..DECEMBER + 3 * HOUR));
    assert_eq!(idle(&report.users), [("ann", 4.0), ("bob", 0.0)]);
}

#[test]
fn a_shared_seat_is_idle_in_proportion() {
    let terms = with_model(seats(9), |model| model.station = Some(Station::Machine));
    let site = &mut Site::new(Level::THREE, Terms { counting: Counting::PerStation, ..terms });
    let [ann, _bob] = ["ann", "bob"].map(|user| site.ask(user, 1));
    site.idle_since.insert(ann, 0);
    let product = site.at(HOUR).at(4 * HOUR).report(&Query::default()).products.remove(0);
    assert_eq!((product.seat_hours, product.idle_hours, product.idle_share), (4.0, 2.0, 0.5));
}

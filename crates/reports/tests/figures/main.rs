//! Each figure, from a real ledger's history, against a value worked out another way.

mod accounts;
mod charge_back;
#[path = "../../../ledger/tests/ledger/choice/history.rs"]
#[expect(dead_code, reason = "shared with the tests of the ledger")]
mod history;
mod licenses;
mod site;
#[path = "../../../ledger/tests/support/mod.rs"]
mod support;
mod tokens;

use futures_util::FutureExt as _;
use ledger::command::{Command, Consume, LeaseId, SetRetention, StartEmergency};
use ledger::level::Level;
use ledger::usage::Retention;
use license::model::{Model, Station};
use license::report::{Body, Statement, Usage};
use license::terms::{Counting, Terms};
use reports::{Access, Consumer, Outcome, Period, Query, Totals, View};
use site::{DAY, HOUR, Site, cad, date, query, requester};
use support::subject;

const LEVELS: [Level; 2] = [Level::LOWEST, Level::TWO];

fn seats(seats: u32) -> Terms {
    support::terms("cad", 1, 1, 1, seats)
}

fn with_model(mut terms: Terms, set: impl FnOnce(&mut Model)) -> Terms {
    let mut model = Model::default();
    set(&mut model);
    terms.set_model(&model);
    terms
}

fn rows(consumers: &[Consumer]) -> Vec<(&str, u64, f64)> {
    consumers.iter().map(|it| (it.name.as_str(), it.peak_seats, it.seat_hours)).collect()
}

fn statement(site: &mut Site, from: u64, to: u64) -> Option<Statement> {
    let totals = Totals::compute(site, date(from), date(to)).now_or_never().unwrap();
    Some(totals.ok()?.statement(&cad()))
}

fn retain(site: &mut Site, days: u32) {
    let retention = Retention::new(days, 64).unwrap();
    site.must(Command::SetRetention(SetRetention { retention, by: subject("ops") }));
}

#[test]
fn seats_that_linger_on_beside_a_smaller_lease_count_once_for_one_user() {
    let terms = with_model(seats(9), |model| model.linger_ms = 10 * 3_600_000);
    let site = &mut Site::new(Level::THREE, terms);
    let large = site.ask("Ann", 4);
    site.at(HOUR).release(large);
    site.at(2 * HOUR).ask("ann", 1);
    let report = site.at(5 * HOUR).report(&query(0..5 * HOUR));
    assert_eq!(rows(&report.users), [("ann", 4, 20.0)]);
    assert_eq!(report.products[0].granted, 2);
}

#[test]
fn leases_are_cut_at_the_edges_of_the_period() {
    for level in LEVELS {
        let site = &mut Site::new(level, seats(9));
        let [before, into, across, _still] = ["old", "ana", "al", "bo"].map(|it| site.ask(it, 1));
        site.at(3 * DAY - 1).release(before);
        site.at(3 * DAY + 2 * HOUR).release(into);
        let out = site.at(3 * DAY + 7 * HOUR).ask("cy", 1);
        site.at(3 * DAY + 10 * HOUR).ask("late", 1);
        site.at(7 * DAY).release(out);
        site.release(across);

        let asked = query(3 * DAY..3 * DAY + 10 * HOUR);
        let report = site.report(&asked);
        let cad = &report.products[0];
        assert_eq!((cad.granted, cad.peak_seats, cad.seat_hours), (1, 3, 25.0), "{level:?}");
        let users = [("al", 1, 10.0), ("bo", 1, 10.0), ("cy", 1, 3.0), ("ana", 1, 2.0)];
        assert_eq!(rows(&report.users), users);
        assert_eq!(rows(&report.groups), [("alpha", 2, 12.0)]);
        assert_eq!((report.observed_hours, report.notes.len()), (10.0, 0));

        let mut found = Vec::new();
        let mut take = |it: Access| {
            assert_eq!(it.outcome, Outcome::Granted);
            found.push((it.user, it.date, it.ended, it.held_ms / 3_600_000));
            true
        };
        let period = Period { from: asked.from, to: asked.to };
        reports::accesses(site, period, &mut take).now_or_never().unwrap().unwrap();
        found.sort();
        let expected = [
            ("al".into(), date(0), None, 10),
            ("ana".into(), date(0), Some(date(3 * DAY + 2 * HOUR)), 2),
            ("bo".into(), date(0), None, 10),
            ("cy".into(), date(3 * DAY + 7 * HOUR), None, 3),
        ];
        assert_eq!(found, expected);
    }
}

/// The cluster is upgraded halfway. The expected values come from a table of every hour.
#[test]
fn every_period_matches_a_count_by_the_hour() {
    let site = &mut Site::new(Level::LOWEST, seats(500));
    let (mut live, mut by_hour, mut dice) = (Vec::new(), Vec::new(), 7_usize);
    for hour in 0..200 {
        dice = dice * 75 % 65_537;
        if hour == 100 {
            site.raise(Level::TWO);
        }
        if dice % 7 < 2 {
            let count = if hour < 100 { 1 } else { dice as u32 % 5 + 1 };
            live.push((site.at(hour * HOUR).ask("ana", count), u64::from(count)));
        } else if dice % 7 == 2 && !live.is_empty() {
            site.at(hour * HOUR).release(live.remove(dice % live.len()).0);
        }
        by_hour.push(live.iter().map(|lease| lease.1).sum::<u64>());
    }
    site.at(200 * HOUR);
    for (first, last) in (0..170).flat_map(|hour| [(hour, hour), (hour, hour + 29)]) {
        let report = site.report(&query(first * HOUR + 30..(last + 1) * HOUR));
        let (cad, hours) = (&report.products[0], &by_hour[first as usize..=last as usize]);
        let total = hours.iter().sum::<u64>() as f64 - hours[0] as f64 / 2.0;
        let expected = (total, *hours.iter().max().unwrap());
        assert_eq!((cad.seat_hours, cad.peak_seats), expected, "hours {first} to {last}");
        for (hour, seats) in (first as usize..).zip(hours) {
            assert_eq!(cad.heat_map[hour / 24 % 7][hour % 24].mean, *seats as f64, "hour {hour}");
        }
    }
}

#[test]
fn later_history_is_not_read() {
    let site = &mut Site::new(Level::TWO, seats(99));
    let mut read_after = |days: std::ops::Range<u64>| {
        days.for_each(|day| _ = site.at(day * DAY).ask("ana", 1));
        [5, 9].map(|end| {
            site.report(&query(4 * DAY..end * DAY));
            site.pages_read
        })
    };
    let read = read_after(0..14);
    assert!(read[0] < read[1], "{read:?}");
    assert_eq!(read_after(14..30), read);
}

#[test]
fn a_station_takes_its_largest_count_once() {
    let per_station = Terms { counting: Counting::PerStation, ..seats(9) };
    let site = &mut Site::new(Level::LOWEST, per_station.clone());
    let _ = ["ana", "ana", "bo"].map(|user| site.ask(user, 1));
    let cad = &site.at(HOUR).report(&Query::default()).products[0];
    assert_eq!((cad.peak, cad.lease_hours, cad.peak_seats, cad.seat_hours), (3, 3.0, 2, 2.0));

    let per_machine = with_model(per_station, |model| model.station = Some(Station::Machine));
    let site = &mut Site::new(Level::TWO, per_machine);
    let (large, _small) = (site.ask("ana", 5), site.ask("al", 2));
    site.at(HOUR).release(large);
    let report = site.at(3 * HOUR).report(&Query::default());
    assert_eq!((report.products[0].peak_seats, report.products[0].seat_hours), (5, 9.0));
    // The first hour's five seats are divided 2 to 5, so the users add up to the product.
    let users = rows(&report.users).into_iter().map(|it| (it.0, it.1, (it.2 * 7.0).round()));
    assert_eq!(Vec::from_iter(users), [("al", 2, 10.0 + 28.0), ("ana", 5, 25.0)]);
    assert_eq!(rows(&report.groups), [("alpha", 5, 9.0)]);
}

#[test]
fn retries_are_one_true_denial_and_a_prompt_grant_makes_it_none() {
    for level in LEVELS {
        let site = &mut Site::new(level, seats(1));
        let held = site.ask("ana", 1);
        for minute in [1, 1, 1, 8, 15, 40] {
            site.at(minute).ask("bo", 1);
        }
        site.at(58).ask("cy", 1);
        site.at(63).release(held);
        site.ask("cy", 1);
        let report = site.report(&query(0..HOUR));
        let cad = &report.products[0];
        assert_eq!((cad.true_denials, cad.denied, cad.served_later), (2, 6, 1));
        assert_eq!((report.users[1].name.as_str(), report.users[1].true_denials), ("bo", 2));
        assert_eq!(cad.peak_demand, 2);
        assert_eq!(report.csv(View::Denial), "product,reason,true_denials\ncad,no_seat_free,2\n");
    }
}

#[test]
fn each_machine_of_a_user_is_denied_separately() {
    let site = &mut Site::new(Level::TWO, seats(1));
    let held = site.ask("app", 1);
    for machine in ["pod1", "pod2", "pod3"] {
        site.machine = machine;
        site.ask("app", 1);
    }
    site.release(held);
    site.ask("app", 1);
    let cad = &site.at(HOUR).report(&Query::default()).products[0];
    assert_eq!((cad.true_denials, cad.served_later, cad.peak_demand), (2, 1, 4));
}

#[test]
fn a_license_in_emergency_mode_hides_no_overdraft_of_another() {
    let site = &mut Site::new(Level::TWO, with_model(seats(2), |model| model.overdraft = 3));
    site.ask("ana", 4);
    let other = with_model(support::terms("cad", 1, 2, 1, 5), |model| model.emergencies = 1);
    site.license(other.clone());
    site.must(Command::StartEmergency(StartEmergency {
        license: other.license,
        by: subject("ops"),
    }));
    assert_eq!(site.at(HOUR).report(&Query::default()).products[0].overdraft_hours, 2.0);
}

#[test]
fn a_grant_of_another_product_hides_no_denial() {
    let site = &mut Site::new(Level::TWO, seats(1));
    let other = support::terms("fem", 2, 2, 1, 5);
    site.license(other.clone());
    let _ = ["ana", "bo", "cy"].map(|user| site.ask(user, 1));
    site.product = other.name;
    site.ask("bo", 1);
    site.at(1).ask("cy", 1);
    let cad = &site.at(HOUR).report(&Query::default()).products[0];
    // Without a holder, only bo's prompt grant is a possible substitute.
    assert_eq!((cad.true_denials, cad.denied, cad.served_by_another), (2, 1, 1));
}

#[test]
fn a_denial_stays_unmet_demand_until_its_own_product_is_granted() {
    let site = &mut Site::new(Level::TWO, seats(1));
    let other = support::terms("fem", 2, 2, 1, 5);
    site.license(other.clone());
    let held = site.ask("ana", 1);
    site.ask("bo", 1);
    site.product = other.name;
    site.ask("bo", 1);
    site.product = cad();
    site.at(1).ask("cy", 1);
    site.release(held);
    site.ask("bo", 1);
    let report = site.at(HOUR).report(&Query::default());
    assert_eq!((report.products[0].true_denials, report.products[0].peak_demand), (1, 3));
    let denied = report.users.iter().filter(|it| it.true_denials > 0);
    assert_eq!(Vec::from_iter(denied.map(|it| it.name.as_str())), ["cy"]);
}

#[test]
fn refused_units_are_denials() {
    let site = &mut Site::new(Level::TWO, with_model(seats(1), |model| model.units = Some(1)));
    let (id, requester, not_after) = (LeaseId(99), requester("bo"), site.time.plus_millis(9));
    let consume =
        Consume { id, subject: subject("bo"), requester, product: cad(), units: 2, not_after };
    site.apply(vec![Command::Consume(consume)]);
    site.ask("bo", 1);
    let csv = site.at(HOUR).report(&Query::default()).csv(View::Denial);
    assert_eq!(csv, "product,reason,true_denials\ncad,units_exhausted,1\n");
}

/// 95 requests need 1 seat. The other five need 2, 3, 4, 6 and 9.
#[test]
fn demand_includes_denied_requests() {
    let site = &mut Site::new(Level::TWO, seats(4));
    for _ in 0..94 {
        let lease = site.ask("ana", 1);
        site.release(lease);
    }
    for (user, count) in [("a", 1), ("b", 1), ("c", 1), ("d", 1), ("e", 2), ("f", 3)] {
        site.ask(user, count);
    }
    let cad = &site.report(&Query::default()).products[0];
    assert_eq!((cad.peak_seats, cad.seats_p95, cad.seats_p99, cad.peak_demand), (4, 1, 6, 9));
}

#[test]
fn demand_includes_the_queue() {
    let site = &mut Site::new(Level::TWO, seats(1));
    let requests = ["ana", "bo", "cy"].map(|user| site.request(user, 1, Some(20_000)));
    site.request("di", 1, Some(1_000));
    for request in &requests[..2] {
        site.time = site.time.plus_millis(200);
        site.release(*request);
    }
    let cad = &site.at(1).report(&Query::default()).products[0];
    assert_eq!((cad.waited, cad.mean_wait_ms, cad.longest_wait_ms), (2, 300, 400));
    assert_eq!((cad.gave_up, cad.true_denials, cad.peak_seats, cad.peak_demand), (1, 1, 1, 4));
}

#[test]
fn the_heat_map_and_timeline_follow_the_time_zone_and_the_capacity() {
    let site = &mut Site::new(Level::TWO, seats(4));
    let lease = site.at(HOUR).ask("=ana", 4);
    site.at(2 * HOUR).release(lease);
    site.license(support::terms("cad", 1, 2, 1, 3));
    let mut asked = query(0..3 * HOUR);
    (asked.zone, asked.points) = (common::dates::time_zone("-01:30").unwrap(), 4);
    let report = site.at(DAY).report(&asked);
    let heat = report.products[0].heat_map;
    assert_eq!(
        (heat[6][23].mean, heat[0][0].mean, heat[0][0].peak, heat[0][1].peak),
        (2.0, 2.0, 4, 0)
    );
    let expected = "product,time,mean,peak,capacity
cad,2023-11-19T22:00:00-01:30,0.000,0,4
cad,2023-11-19T23:00:00-01:30,2.000,4,4
cad,2023-11-20T00:00:00-01:30,2.000,4,7
cad,2023-11-20T01:00:00-01:30,0.000,0,7
";
    assert_eq!(report.csv(View::Time), expected);
    assert!(report.csv(View::User).ends_with("\ncad,'=ana,1,4,4.000,0,0,0,0.000,0.000\n"));

    // In this zone, 02:00 follows 00:59 on that Monday.
    asked.zone = jiff::tz::TimeZone::posix("AAA0BBB,M11.3.1/1,M12.3.1").unwrap();
    let monday = site.report(&asked).products[0].heat_map[0];
    assert_eq!((monday[1].mean, monday[2].mean), (0.0, 4.0));
}

#[test]
fn totals_have_units_overdraft_and_emergency_and_are_final() {
    let terms = with_model(seats(2), |model| {
        (model.overdraft, model.emergencies, model.units) = (3, 1, Some(100));
    });
    let site = &mut Site::new(Level::TWO, terms.clone());
    let (first, _) = (site.ask("ana", 2), site.ask("bo", 2));
    let (id, requester, not_after) = (LeaseId(99), requester("bo"), site.time.plus_millis(9));
    let consume =
        Consume { id, subject: subject("bo"), requester, product: cad(), units: 30, not_after };
    site.must(Command::Consume(consume));
    site.at(HOUR).release(first);
    let start = StartEmergency { license: terms.license, by: subject("ops") };
    site.at(2 * HOUR).must(Command::StartEmergency(start));
    let large = site.ask("cy", 10);
    assert_eq!(statement(site, 0, 3 * HOUR), None, "the period has not ended");
    site.at(4 * HOUR).release(large);
    let signed = statement(site, 0, 3 * HOUR).unwrap();
    let hour = 3_600_000;
    let expected = Usage {
        observed_ms: 3 * hour,
        granted: 3,
        peak_seats: 12,
        seat_ms: (4 + 2 + 12) * hour,
        units: 30,
        borrowed: 0,
        overdraft_peak: 2,
        overdraft_ms: 2 * hour,
        emergency_grants: 1,
        emergency_ms: 12 * hour,
    };
    assert_eq!(signed.body, Body::Usage(expected.clone()));
    let totals = Totals::compute(site, date(0), date(3 * HOUR)).now_or_never().unwrap().unwrap();
    let license = site.ledger.licenses_of(&cad())[0];
    let divided = totals.full_statement_by_license(&cad(), license);
    assert_eq!(divided.body, Body::Licenses(vec![(license, expected.clone())]));
    let released = Usage { overdraft_peak: 0, emergency_grants: 0, ..expected };
    assert_eq!(totals.statement_by_license(&cad()).body, Body::Licenses(vec![(license, released)]));
    assert_eq!(statement(site.at(4 * DAY), 0, 3 * HOUR), Some(signed));
    assert_eq!(site.report(&query(3 * DAY..4 * DAY)).products[0].emergency_hours, 48.0);
}

#[test]
fn an_outage_adds_no_hours() {
    let site = &mut Site::new(Level::TWO, seats(2));
    site.ask("ana", 1);
    site.at(HOUR).down_until(9 * HOUR);
    site.ask("bo", 1);
    let report = site.at(11 * HOUR).report(&query(0..10 * HOUR));
    assert_eq!((report.observed_hours, report.products[0].seat_hours), (2.0, 3.0));
}

#[test]
fn pruned_history_is_named_and_keeps_its_leases() {
    for level in LEVELS {
        let site = &mut Site::new(level, seats(2));
        retain(site, 2);
        site.ask("ana", 1);
        let report = site.at(9 * DAY).report(&query(0..9 * DAY));
        let start = report.incomplete_before_ms.unwrap();
        assert!((date(5 * DAY).0..date(8 * DAY).0).contains(&start));
        assert_eq!(rows(&report.users), [("ana", 1, (date(9 * DAY).0 - start) as f64 / 3.6e6)]);
        assert!(report.notes[0].contains("retention"));
        assert_eq!(site.report(&query(8 * DAY..9 * DAY)).incomplete_before_ms, None);
        assert_eq!(statement(site, 0, DAY).unwrap().incomplete_before, Some(date(DAY)));
    }
}

#[test]
fn history_is_incomplete_up_to_a_restore_not_only_up_to_its_backup() {
    for level in LEVELS {
        let site = &mut Site::new(level, seats(2));
        let lease = site.ask("ana", 1);
        site.at(HOUR).restore_at(5 * HOUR);
        retain(site, 400);
        site.at(8 * HOUR).release(lease);
        let report = site.report(&query(2 * HOUR..7 * HOUR));
        assert_eq!(rows(&report.users), [("ana", 1, 2.0)]);
        assert!(report.notes[0].contains("restore"));
        let signed = statement(site, 2 * HOUR, 7 * HOUR).unwrap();
        assert_eq!(signed.incomplete_before, Some(date(5 * HOUR).plus_millis(1_000)));
        let later = statement(site, 6 * HOUR, 7 * HOUR).unwrap();
        assert!(later.epoch > 0 && later.incomplete_before.is_none());
    }
}

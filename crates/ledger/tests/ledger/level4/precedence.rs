//! Level 7: a restored cluster waits for its applications, and survivors go first for a day.

use ledger::command::{AccessChange, AcquireOption, Action, Batch, Command, Refusal, Route, Token};
use ledger::level::Level;
use ledger::policy::{Effect, Rule};
use ledger::time::{ClusterTime, Stamp, Ttl};

use super::selling;
use super::survivors::{Site, three_products};
use super::tokens::pool;
use crate::level3::cluster::Cluster;
use crate::level3::requests::{Ask, DAY, HOUR, ask, product, short};
use crate::level3::site::for_everyone;
use crate::support::{golden, subject};

const MINUTE: u64 = 60_000;
const START: AcquireOption = AcquireOption::Start;
const PAUSED: AcquireOption = AcquireOption::Paused;
const EARLIER: AcquireOption = AcquireOption::FormerToken(Token(1));

pub(super) fn raise_to_level_7(cluster: &mut Cluster) {
    (1..=3).for_each(|node| cluster.world.upgrade(node, Level::SEVEN));
    cluster.pass(1);
    cluster.raise_to(Level::SEVEN);
}

fn site(seats: u32) -> Site {
    let mut site = Site::new(three_products(seats));
    raise_to_level_7(&mut site.cluster);
    site
}

/// Returns a site that was just restored. `cad` is frozen for a minute, and `render` for an hour.
fn restored(seats: u32) -> Site {
    let mut site = site(seats);
    site.use_once(101, "cad", MINUTE);
    site.use_once(102, "render", HOUR);
    site.restore();
    site
}

fn note(site: &mut Site, route: Route) {
    site.cluster.apply(Command::NoteRequest(route)).unwrap();
}

fn ask_with(site: &mut Site, ask: Ask, options: &[AcquireOption]) -> String {
    let command = site.cluster.changed(ask, |body| body.options.extend_from_slice(options));
    short(site.cluster.apply(command))
}

fn minimum_ttl(name: &str, millis: u64) -> Rule {
    Rule { products: vec![product(name)], ..for_everyone(Effect::MinimumTtl(millis)) }
}

#[test]
fn a_product_opens_a_minute_after_the_first_request_however_late_that_is() {
    for delay in [90_000, 3 * DAY] {
        let mut site = restored(1);
        site.cluster.pass(delay);
        assert_eq!(site.minutes_frozen(["cad"]), [1]);
        note(&mut site, Route::Usual);
        site.cluster.pass(50_000);
        note(&mut site, Route::Usual);
        site.cluster.expect(ask(1, "new").wait(), "queued");
        assert_eq!(site.ask_as(ask(2, "ann").wait(), PAUSED), "queued");
        site.cluster.pass(9_999);
        assert_eq!(site.cluster.seated(), []);
        site.cluster.pass(1);
        assert_eq!(site.cluster.seated(), [2]);
    }
}

#[test]
fn a_scheduler_sees_free_seats_once_only_the_first_request_is_missing() {
    let mut site = restored(2);
    assert_eq!(site.cluster.cad().free, Some(0));
    site.cluster.pass(MINUTE);
    assert_eq!(site.cluster.cad().free, Some(2));
    note(&mut site, Route::Usual);
    assert_eq!(site.cluster.cad().free, Some(0));
    site.cluster.pass(MINUTE);
    assert_eq!(site.cluster.cad().free, Some(2));
}

#[test]
fn a_request_past_the_balancers_opens_the_site_only_after_an_hour() {
    let mut site = restored(1);
    note(&mut site, Route::PastBalancers);
    site.cluster.pass(10 * MINUTE);
    assert_eq!(site.minutes_frozen(["cad"]), [50]);
    assert_eq!(site.ask_as(ask(1, "new"), START), "restored");
    golden("snapshot-2-level-7.bin", &site.cluster.ledger.snapshot());
    note(&mut site, Route::Usual);
    assert_eq!(site.minutes_frozen(["cad", "render"]), [1, 50]);

    site.restore();
    note(&mut site, Route::PastBalancers);
    site.cluster.pass(HOUR);
    site.cluster.expect(ask(2, "new"), "ok");
}

#[test]
fn a_start_waits_only_if_nothing_but_the_last_minute_holds_it() {
    let mut site = restored(2);
    site.cluster.pass(5_000);
    note(&mut site, Route::Usual);
    assert_eq!(site.ask_as(ask(1, "new"), START), "restored");
    site.cluster.pass(55_000);
    assert_eq!(site.ask_as(ask(2, "new").of("render"), START), "restored");
    assert_eq!(site.ask_as(ask(3, "new").and(4, "render", 1), START), "restored");
    site.cluster.expect(ask(5, "old-client"), "restored");
    assert_eq!(site.ask_as(ask(6, "new"), START), "queued");
    assert_eq!(site.ask_as(ask(7, "new").count(2), START), "queued");
    site.cluster.pass(5_000);
    assert_eq!(site.cluster.seated(), [6]);
    site.cluster.pass(2_000);
    assert_eq!(site.cluster.ledger.waiters(None).len(), 0, "a start does not wait for a seat");
}

#[test]
fn an_operator_can_end_or_forgo_the_wait_for_applications() {
    let mut site = restored(1);
    site.cluster.apply(Command::Access(AccessChange::EndFreeze.into())).unwrap();
    site.use_once(1, "cad", MINUTE);
    site.restore_for(59_000);
    site.cluster.pass(59_000);
    site.use_once(2, "cad", MINUTE);
    site.restore_for(10 * MINUTE);
    site.cluster.pass(HOUR);
    site.cluster.expect(ask(3, "new"), "restored");
}

#[test]
fn a_survivor_that_names_an_earlier_lease_goes_first_for_a_day_and_displaces_nobody() {
    let later = AcquireOption::FormerToken(Token(u64::MAX));
    let cases = [
        (HOUR, vec![PAUSED, EARLIER], 3),
        (HOUR, vec![AcquireOption::Reclaim, EARLIER], 3),
        (HOUR, vec![PAUSED], 2),
        (HOUR, vec![PAUSED, later], 2),
        (HOUR, vec![EARLIER], 2),
        (DAY, vec![PAUSED, EARLIER], 2),
    ];
    for (delay, options, next) in cases {
        let mut site = restored(1);
        note(&mut site, Route::Usual);
        site.cluster.pass(delay);
        site.take(1, "cad", MINUTE);
        site.cluster.expect(ask(2, "new").wait(), "queued");
        assert_eq!(ask_with(&mut site, ask(3, "ann").wait(), &options), "queued");
        assert_eq!(site.cluster.seated(), [1]);
        site.cluster.release(1);
        assert_eq!(site.cluster.seated(), [next], "{options:?} after {delay} ms");
    }
}

#[test]
fn a_survivor_claims_its_open_product_while_another_is_frozen() {
    let mut site = restored(1);
    note(&mut site, Route::Usual);
    site.cluster.pass(HOUR - 5_000);
    assert_eq!(site.ask_as(ask(1, "ann").and(2, "render", 1).wait(), PAUSED), "queued");
    site.cluster.expect(ask(3, "new").wait(), "queued");
    site.cluster.pass(5_000);
    assert_eq!(site.cluster.seated(), [1, 2]);
}

#[test]
fn a_minimum_ttl_counts_before_its_first_use() {
    for is_level_7 in [true, false] {
        let mut site = if is_level_7 { site(1) } else { Site::new(three_products(1)) };
        site.use_once(1, "cad", MINUTE);
        site.use_once(2, "render", 2 * MINUTE);
        site.cluster.set_rules([minimum_ttl("cad", 30 * MINUTE)]);
        site.restore();
        // Level 6 can only give every product the longest freeze.
        assert_eq!(site.minutes_frozen(["cad", "render"]), [30, if is_level_7 { 2 } else { 30 }]);
    }
}

#[test]
fn level_6_is_not_narrowed_below_a_minimum_ttl() {
    let mut site = Site::new(three_products(1));
    site.use_once(1, "cad", MINUTE);
    site.use_once(2, "render", HOUR);
    assert_eq!(site.cluster.ledger.shorter_freezes_ms().len(), 1);
    site.cluster.set_rules([minimum_ttl("cad", 30 * MINUTE)]);
    assert!(site.cluster.ledger.shorter_freezes_ms().is_empty());
}

#[test]
fn a_minimum_ttl_reaches_every_product_of_a_token_pool() {
    let tokens = pool(1, 100, &[("cad", 10)]);
    let mut site = Site::new(three_products(1).into_iter().chain([tokens]));
    raise_to_level_7(&mut site.cluster);
    site.use_once(1, "cad", MINUTE);
    site.use_once(2, "render", HOUR);
    site.cluster.set_rules([minimum_ttl("tokens", 30 * MINUTE)]);
    site.restore();
    assert_eq!(site.minutes_frozen(["cad", "tokens", "render"]), [30, 30, 60]);
}

#[test]
fn a_request_that_is_queued_in_the_backup_counts_as_a_lease() {
    let mut site = site(1);
    site.take(1, "cad", MINUTE);
    let ttl = Ttl::from_millis(3 * HOUR).unwrap();
    let waiter = site.cluster.changed(ask(2, "bob").wait(), |body| body.acquire.ttl = ttl);
    assert_eq!(short(site.cluster.apply(waiter)), "queued");
    site.restore();
    assert_eq!(site.minutes_frozen(["cad"]), [180]);
}

#[test]
fn only_a_site_that_never_granted_a_seat_is_frozen_for_an_hour() {
    let mut site = site(1);
    assert_eq!(site.cluster.ledger.default_freeze_ms(), HOUR);
    // No policy can ask for more than that hour.
    site.cluster.set_rules([minimum_ttl("cad", ledger::limits::MINIMUM_TTL_MILLIS_MAX)]);
    site.restore();
    assert_eq!(site.minutes_frozen(["cad", "render"]), [60, 60]);

    // Level 4 records no durations.
    let mut cluster = selling(three_products(1));
    assert_eq!(cluster.ledger.default_freeze_ms(), HOUR);
    cluster.expect(ask(1, "ann"), "ok");
    cluster.release(1);
    raise_to_level_7(&mut cluster);
    assert_eq!(cluster.ledger.default_freeze_ms(), DAY);
}

#[test]
fn level_6_refuses_the_commands_of_level_7() {
    let mut site = Site::new(three_products(1));
    let action =
        Action { by: subject("ops"), person: None, action: "revoke".into(), detail: "7".into() };
    let commands = vec![
        site.cluster.changed(ask(1, "ann"), |body| body.options.extend([EARLIER, START])),
        Command::NoteRequest(Route::PastBalancers),
        Command::RecordChange(action),
    ];
    for command in &commands {
        let too_low = Refusal::LevelTooLow { needs: Level::SEVEN, level: Level::SIX };
        assert_eq!(site.cluster.apply(command.clone()).err(), Some(too_low));
    }
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    golden("batch-2-level-7.bin", &Batch { stamp, commands }.encode().unwrap());
}

//! Single situations, each of which went wrong at level 6.

use ledger::command::{
    AcquireOption, Command, Consume, ExtendBorrow, LeaseId, NamedUser, Outcome, Renew,
};
use ledger::level::Level;
use ledger::name::Name;
use ledger::policy::{Effect, Policy, Rule, RuleId, RuleLicenses};
use ledger::usage::detail::{Detail, DetailedPage};
use license::model::{Model, NamedUsers, Station};
use license::product::{LicenseId, Version};
use license::terms::{Counting, Terms};

use crate::level3::cluster::{Cluster, request};
use crate::level3::requests::{Ask, DAY, HOUR, ask, product, short};
use crate::support::{ISSUED, World, golden, subject, terms};

const STANDARD: u32 = 1;
const PREMIUM: u32 = 3;
const START: AcquireOption = AcquireOption::Replaces(false);

/// Builds the terms of a license of `cad`. Its number is the last one of its id.
#[derive(Clone)]
struct Sold(Terms);

fn sold(number: u32, seats: u32, map: u32) -> Sold {
    let mut terms = terms("cad", 1, number, 1, seats);
    terms.feature.map = map;
    Sold(terms)
}

fn tokens(number: u32, count: u32, prices: &[(&str, u32)]) -> Sold {
    let mut terms = Terms { name: product("tokens"), ..sold(number, count, STANDARD).0 };
    let mut addendum = terms.addendum();
    addendum.prices = prices.iter().map(|it| (it.0.to_owned(), it.1)).collect();
    terms.set_addendum(&addendum);
    Sold(terms)
}

fn id(number: u32) -> LicenseId {
    sold(number, 1, 0).0.license
}

impl Sold {
    fn with(mut self, change: impl FnOnce(&mut Terms)) -> Self {
        change(&mut self.0);
        self
    }

    fn model(self, change: impl FnOnce(&mut Model)) -> Self {
        let mut model = self.0.model();
        change(&mut model);
        self.with(|terms| terms.set_model(&model))
    }

    fn ends(self, days: u64) -> Self {
        self.with(|it| it.expiration = Some(ISSUED.plus_millis((days * DAY) as i64)))
    }

    fn starts(self, days: u64) -> Self {
        self.with(|it| it.activation = Some(ISSUED.plus_millis((days * DAY) as i64)))
    }

    fn named(self, users: u32) -> Self {
        self.model(|it| it.named_users = Some(NamedUsers { users, devices: 2 }))
    }

    fn lending(self) -> Self {
        self.model(|it| it.borrow_max_ms = Some(30 * DAY))
    }

    fn serial(self, serial: u64) -> Self {
        self.with(|it| it.serial.0 = serial)
    }
}

fn site_at(level: Level, licenses: impl IntoIterator<Item = Sold>) -> Cluster {
    let mut cluster = Cluster::new();
    (1..=3).for_each(|node| cluster.world.upgrade(node, Level::SEVEN));
    cluster.pass(1);
    cluster.raise_to(level);
    licenses.into_iter().for_each(|it| drop(cluster.sell(it.0)));
    cluster
}

fn site(licenses: impl IntoIterator<Item = Sold>) -> Cluster {
    site_at(Level::SEVEN, licenses)
}

fn bits(mask: u32) -> AcquireOption {
    AcquireOption::Features(vec![mask])
}

impl Cluster {
    /// Returns the numbers of the licenses that a request gets, or else the short answer.
    fn launch(&mut self, ask: Ask, options: &[AcquireOption]) -> String {
        let Command::AcquireWith(mut body) = self.command(ask) else { panic!("not an acquire") };
        body.options.extend_from_slice(options);
        match self.apply(Command::AcquireWith(body)) {
            Ok(Outcome::Granted(grant, _)) => self.licenses_of(grant.lease.0),
            other => short(other),
        }
    }

    fn licenses_of(&self, lease: u128) -> String {
        let split = self.ledger.evidence(LeaseId(lease)).unwrap().split;
        Vec::from_iter(split.iter().map(|it| it.0.license.tmr.0.to_string())).join("+")
    }

    /// Starts a program and ends it. Returns its licenses.
    fn run_once(&mut self, who: &str, options: &[AcquireOption]) -> String {
        let lease = 1_000 + u128::from(self.ledger.applied());
        let result = self.launch(ask(lease, who), options);
        self.cancel(lease);
        result
    }

    fn users(&self, number: u32) -> Vec<String> {
        let users = self.ledger.named_users(id(number), None);
        let machines = |all: &[Name]| Vec::from_iter(all.iter().map(Name::as_str)).join(",");
        users.map(|(user, all)| format!("{user}@{}", machines(all))).collect()
    }

    fn reserve(&mut self, seats: u32, users: &[&str], kept: Option<(u32, &str)>) {
        let mut rules = vec![Rule::new(1, Effect::Reserve(seats))];
        rules[0].products.push(product("cad"));
        rules[0].members.users.extend(users.iter().map(ToString::to_string));
        let mut licenses = RuleLicenses::new();
        if let Some((number, user)) = kept {
            rules.push(Rule::new(2, Effect::Allow));
            rules[1].members.users.push(user.to_owned());
            licenses.insert(1, vec![id(number)]);
        }
        let revision = self.ledger.stored_policy().map_or(0, |it| it.revision);
        let policy = Policy { rules, ..Policy::default() };
        for command in policy.commands(&licenses, revision, &subject("ops")) {
            self.apply(command).unwrap();
        }
    }

    fn change_name(&mut self, change: fn(NamedUser) -> Command, number: u32, user: &str) {
        let (license, user) = (id(number), Name::parse(user).unwrap());
        self.apply(change(NamedUser { license, user, by: subject("ops") })).unwrap();
    }

    fn hours_left(&self, lease: u128) -> u64 {
        let deadline = self.ledger.evidence(LeaseId(lease)).unwrap().deadline;
        deadline.millis_since(self.ledger.clock()).div_ceil(HOUR)
    }

    fn extend_by(&mut self, lease: u128, period_ms: u64) -> String {
        let (lease, token) = (LeaseId(lease), self.ledger.grant(LeaseId(lease)).unwrap().0.token);
        let renew = Renew { lease, subject: subject("app"), token, hold_ended: false };
        short(self.apply(Command::ExtendBorrow(ExtendBorrow { renew, period_ms })))
    }

    fn unserved(&self) -> Vec<(Vec<u32>, bool)> {
        let mut found = Vec::new();
        for page in self.pages.iter().map(|it| DetailedPage::decode(&it.bytes).unwrap()) {
            found.extend(page.entries().filter_map(|(_, detail)| match detail? {
                Detail::Unserved { licenses, lacks_seats } => {
                    Some((licenses.iter().map(|it| it.tmr.0).collect(), *lacks_seats))
                }
                _ => None,
            }));
        }
        found
    }
}

#[test]
fn a_program_that_named_no_features_keeps_those_of_its_grant() {
    let text = sold(2, 1, STANDARD).ends(9).with(|it| it.feature.text = "premium".into());
    for premium in [sold(2, 1, PREMIUM), text] {
        let mut cluster = site([sold(1, 4, STANDARD), tokens(3, 9, &[("cad", 1)])]);
        let issued = cluster.sell(premium.0.clone());
        assert_eq!(cluster.launch(ask(1, "ann"), &[]), "2");
        cluster.remove(&issued).unwrap();
        assert_eq!(cluster.renew(1), "license_gone");
        cluster.sell(premium.with(|it| it.license = id(4)).0);
        assert_eq!((cluster.renew(1), cluster.licenses_of(1)), ("ok".into(), "4".into()));
    }
}

#[test]
fn an_update_that_removes_a_bit_ends_only_the_leases_that_may_use_it() {
    let mut cluster = site([sold(1, 2, PREMIUM)]);
    cluster.launch(ask(1, "ann"), &[]);
    cluster.launch(ask(2, "bob"), &[bits(STANDARD)]);
    cluster.sell(sold(1, 2, STANDARD).serial(2).0);
    assert_eq!([cluster.renew(1), cluster.renew(2)], ["license_gone", "ok"]);
}

#[test]
fn the_replacement_of_a_lease_makes_no_bit_scarce() {
    for mark in [AcquireOption::Replaces(true), AcquireOption::Paused] {
        let mut cluster = site([sold(1, 4, STANDARD), sold(2, 1, PREMIUM)]);
        assert_eq!(cluster.launch(ask(1, "bob"), &[START]), "2");
        assert_eq!(cluster.run_once("ann", &[bits(PREMIUM), mark]), "no_seat_free");
        cluster.release(1);
        assert_eq!(cluster.run_once("ann", &[bits(PREMIUM)]), "2", "an unmarked replacement");
        assert_eq!((cluster.run_once("eve", &[START]), cluster.cad().scarce_bits), ("2".into(), 0));
    }
}

#[test]
fn a_requested_bit_is_scarce_for_90_days() {
    for own in [vec![bits(PREMIUM), START], vec![bits(2)]] {
        let mut cluster = site([sold(1, 4, STANDARD), sold(2, 1, PREMIUM)]);
        assert_eq!(cluster.run_once("ann", &own), "2");
        cluster.pass(90 * DAY);
        assert_eq!((cluster.run_once("eve", &[]), cluster.cad().scarce_bits), ("1".into(), 2));
        cluster.pass(DAY);
        assert_eq!((cluster.run_once("eve", &[]), cluster.cad().scarce_bits), ("2".into(), 0));
    }
}

#[test]
fn the_raise_keeps_the_scarce_bits() {
    let mut cluster = site_at(Level::SIX, [sold(1, 4, STANDARD), sold(2, 1, PREMIUM).ends(9)]);
    cluster.run_once("ann", &[bits(2)]);
    cluster.raise_to(Level::SEVEN);
    assert_eq!(cluster.run_once("eve", &[]), "1");
}

#[test]
fn dates_do_not_choose_the_edition() {
    for (standard, premium) in [(10, 400), (400, 10)] {
        let mut cluster =
            site([sold(1, 4, STANDARD).ends(standard), sold(2, 1, PREMIUM).ends(premium)]);
        assert_eq!(cluster.cad().feature.map, PREMIUM);
        assert_eq!(cluster.run_once("ann", &[]), "2");
        assert_eq!(cluster.run_once("ann", &[bits(STANDARD), START]), "1");
        assert_eq!(cluster.run_once("ann", &[]), "2");
    }
}

#[test]
fn a_borrow_takes_the_license_that_covers_it() {
    let mut cluster =
        site([sold(1, 2, STANDARD).lending().ends(1), sold(2, 2, STANDARD).lending().ends(99)]);
    assert_eq!(cluster.launch(ask(1, "ann").borrow(10 * DAY), &[]), "2");
    assert_eq!(cluster.hours_left(1), 240);
    assert_eq!(cluster.launch(ask(2, "bob").borrow(HOUR), &[]), "1");
    assert_eq!(cluster.extend_by(2, 10 * DAY), "ok");
    assert_eq!((cluster.licenses_of(2), cluster.hours_left(2)), ("2".into(), 240));
    assert_eq!(cluster.launch(ask(3, "eve").borrow(10 * DAY), &[]), "1");
    assert_eq!((cluster.extend_by(3, 10 * DAY), cluster.hours_left(3)), ("ok".into(), 24));
}

#[test]
fn a_named_user_borrows_from_the_successor() {
    let named = |number| sold(number, 2, STANDARD).lending().named(2);
    let mut cluster = site([named(1).ends(1), named(2).ends(99)]);
    assert_eq!(cluster.run_once("ann@desk", &[]), "1");
    assert_eq!(cluster.launch(ask(1, "ann@desk").borrow(10 * DAY), &[]), "2");
}

#[test]
fn a_locked_lease_spans_and_moves_within_one_vendor_root() {
    let mut cluster = site([]);
    let first = cluster.sell(sold(1, 1, STANDARD).ends(5).0);
    cluster.sell(sold(3, 1, STANDARD).ends(99).0);
    cluster.rotate("acme", "next");
    cluster.license("next", sold(2, 2, STANDARD).ends(9).0).unwrap();
    let lock = AcquireOption::ReleaseLock([1; 32]);
    let Command::AcquireWith(mut body) = cluster.command(ask(2, "ann").count(2)) else { panic!() };
    body.options.insert(0, lock);
    let terms = cluster.ledger.would_grant(&body.acquire, &body.options).unwrap();
    assert_eq!(terms.unwrap().license, id(2));
    cluster.acquire_locked(request(1)).unwrap();
    cluster.remove(&first).unwrap();
    assert_eq!((cluster.renew(1), cluster.licenses_of(1)), ("ok".into(), "3".into()));
}

#[test]
fn a_reservation_keeps_seats_that_its_members_can_use() {
    let others = [sold(2, 3, STANDARD).named(1), sold(2, 3, STANDARD)];
    for (other, kept) in others.into_iter().zip([None, Some((2, "zoe"))]) {
        let mut cluster = site([sold(1, 3, STANDARD), other]);
        if kept.is_none() {
            cluster.change_name(Command::AddNamedUser, 2, "zoe");
        }
        cluster.reserve(2, &["ann", "bob"], kept);
        let mut start = |lease, who| cluster.launch(ask(lease, who), &[]);
        let strangers = [start(1, "x@a"), start(2, "y@b"), start(3, "z@c")];
        assert_eq!(strangers, ["1", "seats_reserved", "seats_reserved"]);
        assert_eq!([start(4, "zoe@d"), start(5, "ann@e"), start(6, "bob@f")], ["2", "1", "1"]);
    }
}

/// FlexNet's users report that a reservation counts once in each pool of a feature.
#[test]
fn a_reservation_of_named_users_leaves_the_floating_seats_to_others() {
    let mut cluster =
        site([sold(1, 2, STANDARD), sold(2, 2, STANDARD).named(2), sold(3, 1, PREMIUM).named(1)]);
    cluster.change_name(Command::AddNamedUser, 3, "zoe");
    cluster.change_name(Command::AddNamedUser, 2, "ann");
    cluster.reserve(1, &["ann"], None);
    assert_eq!([1, 2].map(|lease| cluster.launch(ask(lease, "x@a"), &[])), ["1", "1"]);
}

#[test]
fn names_and_machines_pass_to_the_successor() {
    // It begins at the end of the first, after a gap, or is bought only then.
    for (begins, is_installed) in [(10, true), (12, true), (10, false)] {
        let successor = sold(2, 2, STANDARD).named(2).starts(begins);
        let mut cluster = site([sold(1, 2, STANDARD).named(2).ends(10)]);
        is_installed.then(|| cluster.sell(successor.0.clone()));
        for who in ["ann@desk", "ann@laptop", "bob@desk"] {
            cluster.run_once(who, &[]);
        }
        (0..2).for_each(|_| cluster.pass(6 * DAY + 1));
        (!is_installed).then(|| cluster.sell(successor.0));
        assert_eq!(cluster.users(2), ["ann@desk,laptop", "bob@desk"]);
        assert_eq!(cluster.run_once("student@lab", &[]), "named_users_full");
    }
}

#[test]
fn the_most_recent_users_get_the_free_places_and_displace_nobody() {
    let mut cluster =
        site([sold(1, 3, STANDARD).named(3).ends(10), sold(2, 3, STANDARD).named(3).starts(10)]);
    cluster.change_name(Command::AddNamedUser, 2, "zoe");
    for who in ["carol@c", "ann@a", "bob@b", "carol@c"] {
        cluster.pass(1_000);
        cluster.run_once(who, &[]);
    }
    let ann = [Name::parse("ann").unwrap()];
    assert_eq!(cluster.ledger.users_without_place(&product("cad"))[&id(1)], ann);
    cluster.pass(10 * DAY);
    assert_eq!(cluster.users(2), ["bob@b", "carol@c", "zoe@"]);
    assert_eq!(cluster.ledger.users_without_place(&product("cad"))[&id(1)], ann);
    golden("snapshot-2-level-7-names.bin", &cluster.ledger.snapshot());

    cluster.change_name(Command::RemoveNamedUser, 2, "bob");
    cluster.sell(sold(2, 9, STANDARD).named(9).serial(2).0);
    assert_eq!(cluster.users(2), ["ann@a", "carol@c", "zoe@"], "a removed user does not return");
}

#[test]
fn a_late_renewal_takes_its_names_back() {
    let first = sold(1, 2, STANDARD).named(2);
    let mut cluster = site([first.clone().ends(10), sold(2, 2, STANDARD).named(2)]);
    assert_eq!(cluster.run_once("ann@desk", &[]), "1");
    cluster.pass(11 * DAY);
    assert_eq!(cluster.users(2), ["ann@desk"]);
    cluster.sell(first.serial(2).ends(375).0);
    assert_eq!([cluster.users(1).len(), cluster.users(2).len()], [1, 0]);
}

#[test]
fn removing_and_reinstalling_a_license_does_not_make_names_float() {
    let mut cluster = site([sold(2, 1, STANDARD).named(1)]);
    let cheap = cluster.sell(sold(1, 1, STANDARD).named(1).0);
    let mut served = 0;
    for user in ["a", "b", "c", "d", "e", "f", "g"] {
        cluster.change_name(Command::AddNamedUser, 1, user);
        cluster.remove(&cheap).unwrap();
        served += u32::from(cluster.run_once(&format!("{user}@pc"), &[]) == "2");
        cluster.apply(World::install(&cheap)).unwrap();
        cluster.change_name(Command::RemoveNamedUser, 1, user);
    }
    assert_eq!(served, 4, "one name and three removals");
}

#[test]
fn the_most_recent_users_of_all_ended_licenses_go_first() {
    let named = |number| sold(number, 1, STANDARD).named(1);
    let mut cluster = site([named(1).ends(10), named(2).ends(10), named(3).starts(10)]);
    for who in ["dormant@a", "active@b"] {
        cluster.pass(1_000);
        cluster.run_once(who, &[]);
    }
    cluster.pass(10 * DAY);
    assert_eq!(cluster.users(3), ["active@b"]);
}

#[test]
fn names_do_not_pass_to_a_license_that_is_kept_for_others() {
    let mut cluster = site([sold(1, 2, STANDARD).named(2).ends(10), sold(2, 2, STANDARD).named(2)]);
    for user in ["ann", "zoe"] {
        cluster.change_name(Command::AddNamedUser, 1, user);
    }
    cluster.reserve(1, &["zoe"], Some((2, "zoe")));
    cluster.pass(11 * DAY);
    assert_eq!(cluster.users(2), ["zoe@"]);
}

#[test]
fn removing_a_license_that_ended_long_ago_passes_no_names() {
    let mut cluster = site_at(Level::SIX, [sold(2, 2, STANDARD).named(2)]);
    let old = cluster.sell(sold(1, 2, STANDARD).named(2).ends(1).0);
    cluster.change_name(Command::AddNamedUser, 1, "former");
    (0..10).for_each(|_| cluster.pass(10 * DAY));
    cluster.raise_to(Level::SEVEN);
    cluster.remove(&old).unwrap();
    assert_eq!(cluster.users(2), [""; 0]);
}

#[test]
fn a_borrow_moves_only_to_a_license_that_runs_as_much() {
    let lending = |number, map| sold(number, 1, map).lending();
    let mut cluster = site([lending(1, STANDARD).ends(1), lending(2, PREMIUM).ends(5)]);
    assert_eq!(cluster.launch(ask(1, "ann").borrow(HOUR), &[bits(STANDARD)]), "1");
    assert_eq!((cluster.extend_by(1, 10 * DAY), cluster.licenses_of(1)), ("ok".into(), "2".into()));
    cluster.sell(lending(3, STANDARD).0);
    cluster.sell(lending(4, PREMIUM).model(|it| it.maintenance_until = Some(ISSUED)).0);
    assert_eq!((cluster.extend_by(1, 10 * DAY), cluster.licenses_of(1)), ("ok".into(), "2".into()));
    cluster.sell(lending(5, PREMIUM).model(|it| it.usage_period_ms = Some(7 * DAY)).0);
    assert_eq!(cluster.extend_by(1, 10 * DAY), "ok");
    assert_eq!((cluster.licenses_of(1), cluster.hours_left(1)), ("5".into(), 7 * 24));
}

#[test]
fn tokens_of_one_seat_move_to_the_license_that_pays_the_rest() {
    let pool = |number, count| tokens(number, count, &[("cad", 10)]);
    let mut cluster = site([pool(1, 6).ends(5)]);
    let second = cluster.sell(pool(2, 4).0);
    assert_eq!(cluster.launch(ask(1, "ann"), &[]), "1+2");
    cluster.sell(pool(1, 10).ends(5).serial(2).0);
    cluster.remove(&second).unwrap();
    assert_eq!((cluster.renew(1), cluster.licenses_of(1)), ("ok".into(), "1".into()));
}

#[test]
fn a_usage_period_that_starts_anyway_serves_the_whole_request() {
    let unstarted = sold(2, 2, STANDARD).model(|it| it.usage_period_ms = Some(DAY));
    let mut cluster = site([tokens(1, 2, &[("cad", 2)]), unstarted]);
    assert_eq!(cluster.launch(ask(1, "ann").count(2), &[]), "2");
}

#[test]
fn a_reservation_counts_shared_and_exclusive_leases_in_any_order() {
    let counted = |number, map, counting| sold(number, 2, map).with(|it| it.counting = counting);
    let mut cluster =
        site([counted(1, 1, Counting::PerStation), counted(2, 2, Counting::ExclusivePerStation)]);
    cluster.reserve(2, &["ann"], None);
    assert_eq!(cluster.launch(ask(1, "ann"), &[bits(2)]), "2");
    assert_eq!(cluster.launch(ask(2, "ann"), &[bits(1)]), "1");
    assert_eq!(cluster.ledger.reserved_in_use(&product("cad"), RuleId(0)), 2);
}

#[test]
fn a_scrapped_first_machine_gives_way_after_a_week() {
    let mut cluster = site([sold(1, 9, STANDARD).named(1)]);
    cluster.run_once("ann@old", &[]);
    cluster.pass(6 * DAY);
    cluster.launch(ask(1, "ann@laptop"), &[]);
    assert_eq!(cluster.run_once("ann@new", &[]), "too_many_devices");
    cluster.pass(DAY);
    assert_eq!(cluster.run_once("ann@new", &[]), "1");
    assert_eq!(cluster.users(1), ["ann@laptop,new"]);
}

#[test]
fn a_renewal_counts_as_a_use() {
    let mut cluster = site([sold(1, 9, STANDARD).named(1)]);
    cluster.launch(ask(1, "Ann@desk"), &[]);
    for _ in 0..2 {
        cluster.pass(HOUR / 2);
        assert_eq!(cluster.renew(1), "ok");
    }
    assert_eq!(cluster.ledger.last_use(id(1), &Name::parse("ann").unwrap()), cluster.ledger.wall());
}

#[test]
fn units_that_end_first_pay_first() {
    let units = |sold: Sold, units| sold.model(|it| it.units = Some(units));
    let versioned = sold(1, 1, 0).with(|it| it.version_max = Some(Version { major: 2, minor: 0 }));
    for lasting in [versioned, sold(1, 1, 0).named(5)] {
        let mut cluster = site([units(lasting, 1_000), units(sold(2, 1, 0).ends(7), 500)]);
        cluster.run_once("ann@desk", &[]);
        let (requester, not_after) = (ask(0, "ann@desk").requester, cluster.ledger.clock());
        let (subject, product) = (subject("app"), product("cad"));
        let order = Consume { id: LeaseId(9), subject, requester, product, units: 400, not_after };
        cluster.apply(Command::Consume(order)).unwrap();
        assert_eq!(Vec::from_iter(cluster.ledger.paid_by(LeaseId(9))), [id(2)]);
    }
}

#[test]
fn expired_units_are_not_left() {
    let mut cluster = site([sold(1, 1, 0).ends(7).model(|it| it.units = Some(1_000))]);
    cluster.pass(8 * DAY);
    assert_eq!((cluster.cad().units_total, cluster.cad().units_left), (Some(1_000), Some(0)));
}

#[test]
fn tokens_pay_before_a_new_name_is_taken() {
    let mut cluster = site([sold(1, 2, STANDARD).named(2), tokens(2, 100, &[("cad", 50)])]);
    cluster.change_name(Command::AddNamedUser, 1, "ann");
    assert_eq!(["x@a", "y@b", "ann@c"].map(|who| cluster.run_once(who, &[])), ["2", "2", "1"]);
}

#[test]
fn a_user_waits_for_the_own_license_instead_of_taking_a_second_name() {
    let mut cluster = site([sold(1, 1, STANDARD).named(1), sold(2, 2, PREMIUM).named(2)]);
    cluster.change_name(Command::AddNamedUser, 1, "ann");
    assert_eq!(cluster.launch(ask(1, "ann@desk"), &[]), "1");
    assert_eq!(cluster.run_once("ann@desk", &[]), "no_seat_free");
    assert_eq!(cluster.run_once("ann@desk", &[bits(2)]), "2");
}

#[test]
fn one_licenses_overdraft_leaves_the_seats_of_another_free() {
    let mut cluster =
        site([sold(1, 2, STANDARD), sold(2, 1, PREMIUM).model(|it| it.overdraft = 2)]);
    cluster.launch(ask(1, "ann").count(3), &[bits(2)]);
    assert_eq!(cluster.cad().free, Some(2));
    cluster.launch(ask(2, "bob"), &[]);
    assert_eq!([1, 2].map(|lease| cluster.lease(lease).flags.overdraft), [true, false]);
}

/// Returns a site whose only license is overdrawn by two leases, and adds `bought`.
fn overdrawn(counting: Counting, bought: Sold) -> Cluster {
    let own = sold(1, 1, STANDARD).model(|it| it.overdraft = 9);
    let by_user =
        |it: &mut Model| it.station = (counting == Counting::PerStation).then_some(Station::User);
    let mut cluster = site([own.with(|it| it.counting = counting).model(by_user)]);
    for (lease, who) in [(1, "ann@a"), (2, "bob@b"), (3, "eve@e")] {
        assert_eq!(cluster.launch(ask(lease, who), &[]), "1");
    }
    cluster.sell(bought.0);
    cluster
}

impl Cluster {
    fn licenses_after_renewing(&mut self, leases: impl IntoIterator<Item = u128>) -> Vec<String> {
        let renew = |lease| {
            assert_eq!(self.renew(lease), "ok");
            self.licenses_of(lease)
        };
        leases.into_iter().map(renew).collect()
    }
}

#[test]
fn renewals_leave_an_overdraft_until_it_has_ended() {
    for (bought, expected) in [
        (sold(2, 9, STANDARD), ["2", "2", "1"]),
        (sold(2, 1, STANDARD).model(|it| it.overdraft = 9), ["2", "1", "1"]),
        (tokens(2, 5, &[("cad", 2)]), ["2", "2", "1"]),
    ] {
        let mut cluster = overdrawn(Counting::PerInstance, bought);
        for _ in 0..2 {
            assert_eq!(cluster.licenses_after_renewing(1..=3), expected);
        }
        assert!(!cluster.lease(2).flags.overdraft || expected[1] == "1");
    }
}

#[test]
fn a_renewal_leaves_an_overdraft_only_for_a_license_that_changes_and_costs_nothing() {
    let other = || sold(2, 9, STANDARD);
    for bought in [
        sold(2, 9, PREMIUM),
        other().named(9),
        other().model(|it| it.trial = true).ends(9),
        other().model(|it| it.usage_period_ms = Some(DAY)),
        other().with(|it| it.version_max = Some(Version::parse("9").unwrap())),
    ] {
        let mut cluster = overdrawn(Counting::PerInstance, bought);
        assert_eq!(cluster.licenses_after_renewing(1..=3), ["1"; 3]);
    }
}

#[test]
fn a_large_lease_leaves_as_much_of_an_overdraft_as_it_can() {
    let mut cluster = site([sold(1, 2, STANDARD).model(|it| it.overdraft = 9)]);
    cluster.launch(ask(1, "ann").count(5), &[]);
    cluster.sell(sold(2, 2, STANDARD).0);
    cluster.renew(1);
    let split = cluster.ledger.evidence(LeaseId(1)).unwrap().split;
    assert_eq!(Vec::from_iter(split.iter().map(|it| it.1)), [3, 2]);
}

#[test]
fn leaving_an_overdraft_takes_no_seat_that_is_shared_claimed_or_reserved() {
    let mut shared = overdrawn(Counting::PerStation, sold(2, 9, STANDARD));
    assert_eq!(shared.launch(ask(4, "eve@e"), &[]), "1");
    assert_eq!(shared.licenses_after_renewing([3, 4, 2]), ["1", "1", "2"]);

    let mut claimed = overdrawn(Counting::PerInstance, sold(2, 1, STANDARD));
    claimed.expect(ask(4, "joe").count(11).wait(), "queued");
    assert_eq!(claimed.licenses_after_renewing(1..=3), ["1"; 3]);

    let mut reserved = overdrawn(Counting::PerInstance, sold(2, 1, STANDARD));
    reserved.reserve(1, &["mia"], Some((1, "ann")));
    assert_eq!(reserved.licenses_after_renewing([1]), ["1"]);
    assert_eq!(reserved.launch(ask(4, "mia"), &[]), "2");
}

#[test]
fn a_denial_records_the_licenses_that_suited() {
    let mut cluster = site([sold(1, 1, STANDARD), sold(2, 1, PREMIUM)]);
    cluster.launch(ask(1, "ann"), &[]);
    cluster.run_once("bob", &[bits(PREMIUM), AcquireOption::Paused]);
    cluster.launch(ask(2, "carol").count(8), &[]);
    cluster.run_once("dave", &[bits(4)]);
    let maximum =
        Rule { everyone: true, ..Rule::new(1, Effect::Maximum(1, ledger::policy::Per::User)) };
    cluster.set_rules([maximum]);
    cluster.run_once("ann", &[]);
    assert_eq!(cluster.unserved(), [(vec![2], true), (vec![1, 2], true), (vec![1, 2], false)]);
    golden("pages-1-level-7.bin", &cluster.pages.last().unwrap().bytes);
}

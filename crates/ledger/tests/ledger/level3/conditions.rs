//! Rules by vendor and version, exceptions, and seats that cannot be borrowed.

use ledger::command::Command;
use ledger::level::Level;
use ledger::policy::{Conditions, Effect, Group, Per, Policy, Rule};
use license::product::{FirmCode, Version};

use super::cluster::Cluster;
use super::requests::{DAY, ask, cad, first, short};
use super::site::for_everyone;
use crate::support::subject;

fn narrowed(effect: Effect, narrow: impl FnOnce(&mut Conditions)) -> Rule {
    let mut conditions = Box::<Conditions>::default();
    narrow(&mut conditions);
    Rule { conditions: Some(conditions), ..for_everyone(effect) }
}

fn lending(serial: u64, seats: u32) -> license::terms::Terms {
    cad(serial, seats, |model| model.borrow_max_ms = Some(7 * DAY))
}

#[test]
fn a_user_excepted_from_one_maximum_is_limited_only_by_the_other() {
    let mut cluster = Cluster::selling([lending(1, 9)]);
    let mut own = Rule::new(1, Effect::Maximum(5, Per::User));
    own.members.users.push("jan".into());
    let others = narrowed(Effect::Maximum(1, Per::User), |it| it.except.users.push("jan".into()));
    cluster.set_rules([own, others]);
    cluster.expect(ask(1, "Jan").count(5), "ok");
    cluster.expect(ask(2, "jan"), "policy_maximum");
    cluster.expect(ask(3, "bob").count(2), "policy_maximum");
    cluster.expect(ask(4, "bob"), "ok");
}

#[test]
fn a_maximum_for_a_version_also_counts_requests_without_one() {
    let mut cluster = Cluster::selling([lending(1, 9)]);
    let two = Version::parse("2").unwrap();
    cluster.set_rules([narrowed(Effect::Maximum(1, Per::Rule), |it| it.versions.push((two, two)))]);
    let steps = [("1", "ok"), ("", "ok"), ("2", "policy_maximum"), ("1", "ok")];
    for (id, (version, expected)) in (1..).zip(steps) {
        let Command::AcquireWith(mut body) = cluster.command(ask(id, "ann")) else { panic!() };
        body.acquire.version = Version::parse(version).ok();
        assert_eq!(short(cluster.apply(Command::AcquireWith(body))), expected, "{id}");
    }
}

/// Each step also compares the ledger with its restored snapshot.
#[test]
fn vendor_rules_follow_the_licenses_of_a_product() {
    let mut cluster = Cluster::new();
    let issued = cluster.sell(lending(1, 9));
    cluster.set_rules([
        narrowed(Effect::Maximum(1, Per::Rule), |it| it.vendor = Some(first().firm)),
        narrowed(Effect::Deny, |it| it.vendor = Some(FirmCode(first().firm.0 + 1))),
    ]);
    cluster.expect(ask(1, "ann"), "ok");
    cluster.expect(ask(2, "bob").wait(), "queued");
    cluster.remove(&issued).unwrap();
    cluster.install(&issued).unwrap();
    assert_eq!(cluster.seated(), [1]);
    cluster.release(1);
    assert_eq!(cluster.seated(), [2]);
}

#[test]
fn unborrowable_seats_stay_for_ordinary_use() {
    let mut cluster = Cluster::selling([lending(1, 4)]);
    cluster.set_rules([for_everyone(Effect::Unborrowable(2))]);
    cluster.expect(ask(1, "ann"), "ok");
    cluster.expect(ask(2, "bob").count(3).borrow(DAY), "policy_maximum");
    cluster.expect(ask(3, "bob").count(2).borrow(DAY), "ok");
    cluster.expect(ask(4, "cy").borrow(DAY), "policy_maximum");
    cluster.expect(ask(5, "cy"), "ok");
    cluster.sell(lending(2, 5));
    cluster.expect(ask(6, "di").borrow(DAY), "ok");
}

#[test]
fn a_maximum_of_borrowed_seats_ends_with_the_borrow() {
    let terms = cad(1, 9, |model| (model.borrow_max_ms, model.linger_ms) = (Some(DAY), DAY));
    let mut cluster = Cluster::selling([terms]);
    cluster.set_rules([narrowed(Effect::Maximum(1, Per::Rule), |it| it.borrowed = true)]);
    cluster.expect(ask(1, "ann").count(2), "ok");
    cluster.expect(ask(2, "bob").borrow(DAY), "ok");
    cluster.expect(ask(3, "cy").borrow(DAY), "policy_maximum");
    cluster.release(2);
    cluster.expect(ask(4, "cy").borrow(DAY), "ok");
}

#[test]
fn level_2_refuses_the_policy_features_of_level_3() {
    let mut cluster = Cluster::at_level_1();
    cluster.raise_to(Level::TWO);
    let idle = Effect::Idle { timeout_ms: DAY, if_waiting: false };
    let effects = [idle, Effect::MaximumTtl(DAY), Effect::ShowHolders, Effect::Unborrowable(1)];
    let rules = effects.map(for_everyone).into_iter().chain([narrowed(Effect::Deny, |_| {})]);
    let groups = Vec::from_iter(Group::settings(Vec::new(), Some("UTC".into())));
    let policies = rules.map(|rule| Policy { rules: vec![rule], ..Policy::default() });
    for policy in policies.chain([Policy { groups, ..Policy::default() }]) {
        let commands = policy.commands(&Default::default(), 0, &subject("ops")).into_iter();
        assert_eq!(commands.fold(String::new(), |_, it| short(cluster.apply(it))), "invalid");
    }
}

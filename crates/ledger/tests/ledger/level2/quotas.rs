//! Site policy in grants and queues.

use ledger::policy::{Effect, Per, Policy, Rule, RuleId};
use license::model::Station;
use license::terms::{Counting, Terms};

use super::cluster::Cluster;
use super::requests::{DAY, ask, cad, product, short};
use crate::support::{subject, terms};

impl Cluster {
    /// Applies rules for `cad`. Each names its users, or none for everyone.
    pub(crate) fn rules(&mut self, rules: &[(Effect, &str)]) {
        let rule = |(line, (effect, users)): (u32, &(Effect, &str))| {
            let mut rule = Rule::new(line, *effect);
            (rule.products, rule.everyone) = (vec![product("cad")], users.is_empty());
            rule.members.users = users.split_whitespace().map(str::to_owned).collect();
            rule
        };
        let policy = Policy { rules: (1..).zip(rules).map(rule).collect(), ..Policy::default() };
        let revision = self.ledger.stored_policy().map_or(0, |stored| stored.revision);
        for command in policy.commands(&Default::default(), revision, &subject("ops")) {
            self.apply(command).unwrap();
        }
    }
}

fn seats(seats: u32) -> Cluster {
    Cluster::selling([terms("cad", 1, 1, 1, seats), terms("sim", 2, 1, 1, 1)])
}

#[test]
fn a_new_policy_refuses_waiters_and_plain_acquires_but_evicts_nobody() {
    let mut cluster = seats(1);
    cluster.expect(ask(1, "ann"), "ok");
    cluster.expect(ask(2, "ann").wait(), "queued");
    cluster.rules(&[(Effect::Allow, "bob")]);
    cluster.expect(ask(2, "ann").wait(), "policy_denied");
    assert_eq!(short(cluster.acquire(3)), "policy_denied");
    assert_eq!(cluster.renew(1), "ok");
}

#[test]
fn the_policy_applies_to_borrowing_units_and_emergency_mode() {
    let mut cluster = Cluster::selling([cad(1, 1, |model| {
        (model.borrow_max_ms, model.units, model.emergencies) = (Some(DAY), Some(5), 1);
    })]);
    cluster.rules(&[
        (Effect::Deny, "ann"),
        (Effect::DenyBorrow, "bob"),
        (Effect::Maximum(2, Per::User), ""),
    ]);
    cluster.emergency();
    assert_eq!(cluster.consume(1, 1), "policy_denied");
    cluster.expect(ask(1, "bob").borrow(DAY), "policy_denied");
    cluster.expect(ask(2, "bob").count(2), "ok");
    cluster.expect(ask(3, "bob"), "policy_maximum");
}

#[test]
fn a_reservation_counts_present_holders_and_is_safe_from_large_waiters() {
    let mut cluster = seats(4);
    cluster.expect(ask(1, "ann"), "ok");
    cluster.rules(&[(Effect::Reserve(2), "ann bob")]);
    assert_eq!(cluster.ledger.reserved_in_use(&product("cad"), RuleId(0)), 1);
    cluster.expect(ask(2, "cy").count(3).wait(), "seats_reserved");
    cluster.expect(ask(3, "cy"), "ok");
    cluster.expect(ask(4, "cy").count(2).wait(), "queued");
    cluster.expect(ask(5, "bob"), "ok");
    cluster.release(1);
    assert_eq!(cluster.seated(), [3, 5]);
    cluster.rules(&[]);
    assert_eq!(cluster.seated(), [3, 4, 5]);
}

#[test]
fn members_share_the_seats_when_more_are_reserved_than_licensed() {
    let mut cluster = seats(2);
    cluster.rules(&[(Effect::Reserve(2), "ann"), (Effect::Reserve(2), "bob")]);
    cluster.expect(ask(1, "cy").wait(), "seats_reserved");
    cluster.expect(ask(2, "ann"), "ok");
    cluster.expect(ask(3, "bob"), "ok");
}

#[test]
fn a_waiter_at_its_maximum_blocks_nobody() {
    let mut cluster = seats(4);
    cluster.rules(&[(Effect::Maximum(2, Per::User), "")]);
    cluster.expect(ask(1, "ann").count(3).wait(), "policy_maximum");
    cluster.expect(ask(2, "ann"), "ok");
    cluster.expect(ask(3, "ann").count(2).and(4, "sim", 1).wait(), "queued");
    cluster.expect(ask(5, "bob").count(2).and(6, "sim", 1), "ok");
    cluster.release(6);
    cluster.release(2);
    assert_eq!(cluster.seated(), [3, 4, 5]);
}

#[test]
fn a_maximum_counts_shared_seats_once() {
    let terms = cad(1, 3, |model| model.station = Some(Station::Machine));
    let mut cluster = Cluster::selling([Terms { counting: Counting::PerStation, ..terms }]);
    cluster.rules(&[(Effect::Maximum(1, Per::User), "")]);
    (1..=2).for_each(|id| cluster.expect(ask(id, "ann@a"), "ok"));
    cluster.expect(ask(3, "ann@b"), "policy_maximum");
}

#[test]
fn a_higher_priority_overtakes_waiters_and_their_claims() {
    let mut cluster = seats(3);
    cluster.expect(ask(1, "ann"), "ok");
    cluster.expect(ask(2, "ann").count(3).wait(), "queued");
    cluster.expect(ask(3, "bob").wait(), "queued");
    cluster.rules(&[(Effect::Priority(5), "bob")]);
    cluster.expect(ask(4, "bob"), "ok");
    // A request for several products has the lowest of their priorities.
    cluster.expect(ask(5, "bob").and(6, "sim", 1).wait(), "queued");
    cluster.expect(ask(7, "bob").wait(), "queued");
    cluster.release(1);
    assert_eq!(cluster.seated(), [3, 4, 7]);
    [3, 4, 7, 2].into_iter().for_each(|id| cluster.release(id));
    assert_eq!(cluster.seated(), [5, 6]);
}

#[test]
fn small_requests_under_the_same_maximum_do_not_starve_a_large_one() {
    for gives_up in [false, true] {
        let mut cluster = seats(9);
        cluster.rules(&[(Effect::Maximum(3, Per::Rule), "ann bob")]);
        (1..=2).for_each(|id| cluster.expect(ask(id, "ann"), "ok"));
        cluster.expect(ask(3, "bob").count(3).wait(), "queued");
        cluster.expect(ask(4, "ann"), "no_seat_free");
        cluster.expect(ask(5, "ann").wait(), "queued");
        cluster.expect(ask(6, "cy"), "ok");
        cluster.release(1);
        assert_eq!(cluster.seated(), [2, 6]);
        cluster.cancel(if gives_up { 3 } else { 2 });
        assert_eq!(cluster.seated(), if gives_up { vec![2, 5, 6] } else { vec![3, 6] });
    }
}

#[test]
fn a_waiter_blocked_by_a_borrow_or_its_own_maximum_does_not_hold_back_its_group() {
    for (first, own_maximum) in [(ask(1, "bob").borrow(DAY), 9), (ask(1, "bob"), 3)] {
        let mut cluster = Cluster::selling([cad(1, 9, |model| model.borrow_max_ms = Some(DAY))]);
        cluster.rules(&[
            (Effect::Maximum(3, Per::Rule), "ann bob"),
            (Effect::Maximum(own_maximum, Per::User), ""),
        ]);
        cluster.expect(first, "ok");
        cluster.expect(ask(2, "bob").count(3).wait(), "queued");
        cluster.expect(ask(3, "ann"), "ok");
    }
}

#[test]
fn a_waiter_that_shares_a_seat_is_found_behind_waiters_at_their_maximum() {
    let terms = cad(1, 3, |model| model.station = Some(Station::Machine));
    let mut cluster = Cluster::selling([Terms { counting: Counting::PerStation, ..terms }]);
    cluster.rules(&[(Effect::Maximum(1, Per::User), "ann")]);
    (1..).zip(["ann@a", "bob@b", "cy@c"]).for_each(|(id, who)| cluster.expect(ask(id, who), "ok"));
    (4..)
        .zip(["ann@b", "ann@d"])
        .for_each(|(id, who)| cluster.expect(ask(id, who).wait(), "queued"));
    cluster.expect(ask(6, "bob@b").count(2).wait(), "queued");
    cluster.release(3);
    assert_eq!(cluster.seated(), [1, 2, 6]);
}

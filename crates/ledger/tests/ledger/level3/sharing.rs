//! Overlapping reservations, waiters under several maximums, and the seats shown as free.

use ledger::level::Level;
use ledger::policy::{Effect, Per, Policy, Rule, RuleId};

use super::cluster::Cluster;
use super::requests::{Ask, ask, product, short};
use crate::support::{subject, terms};

const OVERLAPPING: [(Effect, &str); 2] =
    [(Effect::Reserve(2), "ann al"), (Effect::Reserve(2), "ann bo")];

fn seats(seats: u32) -> Cluster {
    Cluster::selling([terms("cad", 1, 1, 1, seats), terms("sim", 2, 1, 1, seats)])
}

#[test]
fn overlapping_reservations_add_up() {
    for other in ["al", "bo", "ann"] {
        let mut cluster = seats(4);
        cluster.rules(&OVERLAPPING);
        cluster.expect(ask(1, "ann").count(2), "ok");
        let used = [0, 1].map(|rule| cluster.ledger.reserved_in_use(&product("cad"), RuleId(rule)));
        assert_eq!((cluster.cad().reserved, used[0] + used[1]), (2, 2));
        cluster.expect(ask(2, "cy"), "seats_reserved");
        cluster.expect(ask(3, other).count(2), "ok");
    }
}

#[test]
fn a_member_cannot_take_the_seats_of_the_other_reservation() {
    let mut cluster = seats(4);
    cluster.rules(&OVERLAPPING);
    cluster.expect(ask(1, "al").count(2), "ok");
    cluster.expect(ask(2, "ann"), "ok");
    cluster.expect(ask(3, "al"), "seats_reserved");
    cluster.expect(ask(4, "bo"), "ok");
}

#[test]
fn reservations_add_up_only_once_the_level_is_raised() {
    let mut cluster = Cluster::at_level_1();
    cluster.raise_to(Level::TWO);
    cluster.sell(terms("cad", 1, 1, 1, 4));
    cluster.rules(&OVERLAPPING);
    cluster.expect(ask(1, "ann").count(2), "ok");
    cluster.expect(ask(2, "cy"), "ok");
    cluster.raise();
    cluster.expect(ask(3, "cy"), "seats_reserved");
    cluster.expect(ask(4, "bo"), "ok");
}

/// Returns a cluster that limits the user `ann` and the host `hpc` to four seats of each product.
fn capped(per: [Per; 2]) -> Cluster {
    let mut rules = per.map(|per| Rule::new(1, Effect::Maximum(4, per)));
    rules[0].members.users.push("ann".into());
    rules[1].members.hosts.push("hpc".into());
    let (policy, mut cluster) = (Policy { rules: rules.into(), ..Policy::default() }, seats(20));
    for command in policy.commands(&Default::default(), 0, &subject("ops")) {
        cluster.apply(command).unwrap();
    }
    cluster
}

/// Keeps both maximums full of one-seat jobs, each started as soon as the oldest ends. Returns
/// whether `waiter` is served anyway.
fn is_served_among_small_jobs(mut cluster: Cluster, waiter: Ask, second_product: &str) -> bool {
    let job = |id| match id % 2 {
        0 => ask(id, "ann@ws"),
        _ => ask(id, "bob@hpc").of(second_product),
    };
    (10..18).for_each(|id| cluster.expect(job(id), "ok"));
    cluster.expect(waiter, "queued");
    for id in 10..40 {
        if cluster.seated().contains(&id) {
            cluster.release(id);
        }
        let _granted_or_held_back = cluster.apply(cluster.command(job(id + 8)));
    }
    cluster.seated().contains(&1)
}

#[test]
fn a_waiter_under_two_maximums_is_served() {
    for per in [[Per::Rule; 2], [Per::User, Per::Machine], [Per::Rule, Per::Machine]] {
        for count in [1, 4] {
            let waiter = ask(1, "ann@hpc").count(count).wait();
            assert!(is_served_among_small_jobs(capped(per), waiter, "cad"), "{per:?} {count}");
        }
    }
}

#[test]
fn a_waiter_under_maximums_of_two_products_is_served() {
    let waiter = ask(1, "ann@hpc").count(4).and(2, "sim", 4).wait();
    assert!(is_served_among_small_jobs(capped([Per::Rule; 2]), waiter, "sim"));
}

#[test]
fn capacity_claimed_by_a_waiter_goes_to_the_next_when_it_cancels() {
    let mut cluster = capped([Per::Rule; 2]);
    cluster.expect(ask(1, "ann@ws").count(4), "ok");
    cluster.expect(ask(2, "bob@hpc").count(3), "ok");
    cluster.expect(ask(3, "ann@hpc").wait(), "queued");
    cluster.expect(ask(4, "bob@hpc").wait(), "queued");
    cluster.cancel(3);
    assert_eq!(cluster.seated(), [1, 2, 4]);
}

#[test]
fn exactly_the_seats_shown_as_free_can_be_acquired() {
    for (held, wanted, free) in [(4, 8, 0), (0, 8, 2), (4, 2, 4)] {
        let mut cluster = seats(10);
        (1..=held).for_each(|id| cluster.expect(ask(id, "ann"), "ok"));
        // All of `sim` is taken, so the next request waits even if `cad` has free seats.
        cluster.expect(ask(20, "ann").of("sim").count(10), "ok");
        cluster.expect(ask(21, "bob").count(wanted).and(22, "sim", 1).wait(), "queued");
        assert_eq!(cluster.cad().free, Some(free));
        let granted = (30..40).map(|id| short(cluster.apply(cluster.command(ask(id, "cy")))));
        assert_eq!(granted.filter(|answer| answer == "ok").count() as u64, free);
    }
}

#[test]
fn no_seat_is_shown_free_during_the_freeze_after_a_restore() {
    let mut cluster = Cluster::new();
    let issued = cluster.sell(terms("cad", 1, 1, 1, 3));
    cluster.restore(5_000);
    cluster.install(&issued).unwrap();
    assert_eq!((cluster.cad().total, cluster.cad().free), (Some(3), Some(0)));
    cluster.pass(5_000);
    assert_eq!(cluster.cad().free, Some(3));
}

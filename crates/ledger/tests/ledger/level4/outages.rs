//! Level 5: restores, maintenance windows and idle timeouts that do not stop programs needlessly.
//!
//! The *freeze* is the period after a restore in which no new seats are granted.

use ledger::command::{
    AccessChange, AcquireOption, AcquireWith, Batch, Command, LeaseId, Refusal, Renew, RenewIdle,
    SetMaintenance,
};
use ledger::level::Level;
use ledger::policy::Effect;
use ledger::time::{ClusterTime, Stamp, Ttl};
use license::terms::Terms;

use super::selling;
use crate::level3::cluster::Cluster;
use crate::level3::requests::{Ask, DAY, ask, cad, short};
use crate::level3::site::for_everyone;
use crate::support::{golden, subject};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

fn site(license: Terms) -> Cluster {
    raised_to_level_5(selling([license]))
}

pub(super) fn raised_to_level_5(mut cluster: Cluster) -> Cluster {
    (1..=3).for_each(|node| cluster.world.upgrade(node, Level::FIVE));
    cluster.pass(1);
    cluster.raise_to(Level::FIVE);
    cluster
}

fn end_freeze() -> Command {
    Command::Access(AccessChange::EndFreeze.into())
}

/// Returns the command that sets a maintenance window of this length.
pub(super) fn window(length_ms: u64) -> Command {
    Command::SetMaintenance(SetMaintenance { length_ms })
}

impl Cluster {
    pub(super) fn changed(&self, ask: Ask, change: impl FnOnce(&mut AcquireWith)) -> Command {
        let Command::AcquireWith(mut body) = self.command(ask) else {
            panic!("expected an acquire")
        };
        change(&mut body);
        Command::AcquireWith(body)
    }

    fn take_for(&mut self, id: u128, ttl_ms: u64) {
        let ttl = Ttl::from_millis(ttl_ms).unwrap();
        self.apply(self.changed(ask(id, "ann"), |body| body.acquire.ttl = ttl)).unwrap();
    }

    /// Returns the request of a running program whose lease the backup lacks.
    fn reclaim(&self, id: u128) -> Command {
        self.changed(ask(id, "ann"), |body| body.options.push(AcquireOption::Reclaim))
    }

    fn renewal(&self, id: u128, hold_ended: bool) -> Renew {
        let token = self.ledger.grant(LeaseId(id)).unwrap().0.token;
        Renew { lease: LeaseId(id), subject: subject("app"), token, hold_ended }
    }

    fn extend(&mut self, id: u128) {
        let renew = self.renewal(id, false);
        self.apply(Command::RenewLonger(RenewIdle { renew, idle_ms: 0 })).unwrap();
    }

    /// Returns the leases whose holders would stop if all servers were down for the window.
    fn unsafe_to_stop(&self) -> Vec<u128> {
        self.ledger.unextended().map(|lease| lease.0).collect()
    }

    /// Restores a backup of the current state, and puts its license back in service.
    fn restore_serving(&mut self, seats: u32, freeze_ms: u64) {
        self.restore(freeze_ms);
        self.sell(cad(2, seats, |_| {}));
        for sign in [1, 2].map(|node| self.world.sign_as_node(node, self.term)) {
            self.apply(sign).unwrap();
        }
    }
}

#[test]
fn the_default_freeze_is_the_longest_lease_of_the_last_days_with_grants() {
    let mut cluster = site(cad(1, 9, |model| model.borrow_max_ms = Some(DAY)));
    assert_eq!(cluster.ledger.default_freeze_ms(), HOUR, "nothing was granted");
    cluster.take_for(1, 1_000);
    cluster.expect(ask(2, "bob").borrow(DAY), "ok");
    assert_eq!(cluster.ledger.default_freeze_ms(), MINUTE);
    cluster.take_for(3, HOUR);
    cluster.release(3);
    for day in 1..=8 {
        assert_eq!(cluster.ledger.default_freeze_ms(), HOUR, "on day {day}");
        cluster.pass(DAY);
        cluster.take_for(10 + day, 2 * MINUTE);
    }
    assert_eq!(cluster.ledger.default_freeze_ms(), 2 * MINUTE);
    cluster.set_rules([for_everyone(Effect::MinimumTtl(10 * MINUTE))]);
    assert_eq!(cluster.ledger.default_freeze_ms(), 10 * MINUTE);
    cluster.apply(window(HOUR)).unwrap();
    assert_eq!(cluster.ledger.default_freeze_ms(), 82 * MINUTE);
}

#[test]
fn a_holder_that_the_backup_lacks_is_counted_again_within_the_license() {
    let mut cluster = site(cad(1, 2, |_| {}));
    cluster.expect(ask(1, "known"), "ok");
    cluster.restore_serving(2, HOUR);
    cluster.expect(ask(2, "newcomer"), "restored");
    cluster.expect(ask(3, "waiter").wait(), "queued");
    let reclaim = cluster.reclaim(4);
    assert_eq!(short(cluster.apply(reclaim.clone())), "ok");
    assert_eq!(short(cluster.apply(reclaim)), "ok", "its reply may have been lost");
    assert_eq!(short(cluster.apply(cluster.reclaim(5))), "no_seat_free");
    // Only the lease from the backup may have lost its seat to another holder since.
    let late = [1, 4].map(|id| short(cluster.apply(Command::Renew(cluster.renewal(id, true)))));
    assert_eq!(late, ["restored", "ok"]);
}

#[test]
fn an_operator_ends_the_freeze_and_the_queue_is_served() {
    let mut cluster = site(cad(1, 1, |_| {}));
    cluster.restore_serving(1, HOUR);
    cluster.expect(ask(1, "ann").wait(), "queued");
    cluster.apply(end_freeze()).unwrap();
    assert_eq!((cluster.ledger.quiet_until(), cluster.seated()), (None, vec![1]));
}

#[test]
fn level_4_refuses_the_new_commands_and_stores_nothing_new() {
    let mut cluster = selling([cad(1, 2, |_| {})]);
    for command in [end_freeze(), cluster.reclaim(1)] {
        assert!(matches!(cluster.apply(command), Err(Refusal::LevelTooLow { .. })));
    }
    cluster.take_for(2, MINUTE);
    assert_eq!(cluster.ledger.default_freeze_ms(), DAY);
}

/// Cluster time does not advance while the servers are stopped, but the holders' clocks do.
#[test]
fn stopping_is_safe_only_after_a_renewal_in_this_window_and_term() {
    let mut cluster = site(cad(1, 2, |_| {}));
    cluster.take_for(1, MINUTE);
    cluster.take_for(2, 8 * HOUR);
    cluster.apply(window(4 * HOUR)).unwrap();
    assert_eq!(cluster.unsafe_to_stop(), [1]);
    cluster.extend(1);
    assert_eq!(cluster.unsafe_to_stop(), []);
    golden("snapshot-2-level-5.bin", &cluster.ledger.snapshot());
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    let batch = Batch { stamp, commands: vec![cluster.reclaim(3), end_freeze()] };
    golden("batch-2-level-5.bin", &batch.encode().unwrap());

    cluster.apply(window(HOUR)).unwrap();
    assert_eq!(cluster.unsafe_to_stop(), [1], "in a second window");
    cluster.extend(1);
    cluster.term += 1;
    cluster.pass(1_000);
    assert_eq!(cluster.unsafe_to_stop(), [1, 2], "after a restart");
    for sign in [1, 2].map(|node| cluster.world.sign_as_node(node, cluster.term)) {
        cluster.apply(sign).unwrap();
    }
    cluster.extend(1);
    assert_eq!(cluster.renew(2), "ok");
    assert_eq!(cluster.unsafe_to_stop(), []);
}

#[test]
fn an_idle_holder_is_stopped_for_a_waiter_only_if_its_seat_would_not_linger() {
    let mut cluster = site(cad(1, 1, |model| model.linger_ms = 10_000));
    cluster.set_rules([for_everyone(Effect::Idle { timeout_ms: 1_000, if_waiting: true })]);
    cluster.take_for(1, HOUR);
    cluster.expect(ask(2, "bob").wait(), "queued");
    cluster.pass(9_000);
    assert_eq!(cluster.idle(1, 9_000), "ok");
    cluster.pass(1_000);
    assert_eq!(cluster.idle(1, 10_000), "seat_idle");
    cluster.release(1);
    assert_eq!(cluster.seated(), [2]);
}

#[test]
fn would_grant_gives_the_same_answer_as_an_acquire() {
    let mut cluster = site(cad(1, 2, |model| model.linger_ms = HOUR));
    let asks = [
        ask(1, "ann@pc").count(3),
        ask(2, "ann@pc").of("cam"),
        ask(3, "ann@pc").count(2),
        ask(4, "bob@pc"),
        ask(5, "ann@pc"),
    ];
    for (id, ask) in (1..).zip(asks) {
        let command = cluster.command(ask);
        let Command::AcquireWith(body) = &command else { panic!("expected an acquire") };
        let checked = cluster.ledger.would_grant(&body.acquire, &body.options).map(drop);
        assert_eq!(checked, cluster.apply(command).map(drop), "request {id}");
        if id == 3 {
            cluster.release(3);
        }
    }
}

#[test]
fn a_policy_stays_in_force_during_the_raise_to_level_5() {
    let mut cluster = selling([super::license(1, 1, 2, super::BASIC)]);
    cluster.set_rules([for_everyone(Effect::Maximum(1, ledger::policy::Per::User))]);
    cluster.expect(ask(1, "ann"), "ok");
    raised_to_level_5(cluster).expect(ask(2, "ann"), "policy_maximum");
}

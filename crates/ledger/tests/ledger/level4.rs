//! The rules of feature level 4: required features, bought licenses before trials, and moves
//! between licenses. The submodules cover levels 4 to 7.

mod access;
mod jumps;
mod license_rules;
mod machines;
mod named;
mod order;
mod outages;
mod payments;
mod pinned_units;
mod precedence;
mod reclaim;
mod recorded;
mod shortages;
mod survivors;
mod tokens;
mod unborrowed;

use ledger::command::{
    AcquireOption, AcquireWith, Batch, Command, Item, LeaseId, Outcome, RecordPortal, Refusal,
    Renew, RenewIdle, SetMaintenance,
};
use ledger::level::Level;
use ledger::policy::Effect;
use ledger::time::{ClusterTime, Stamp};
use license::terms::Terms;

use crate::level3::cluster::{Cluster, request};
use crate::level3::requests::{Ask, DAY, ask, cad, product, short};
use crate::level3::site::for_everyone;
use crate::support::{golden, subject, terms};

const BASIC: u32 = 1;
const PRO: u32 = 3;

/// Returns the terms of license number `tmr` of `cad`, with this feature map.
fn license(tmr: u32, serial: u64, seats: u32, map: u32) -> Terms {
    let mut terms = terms("cad", 1, tmr, serial, seats);
    terms.feature.map = map;
    terms
}

/// Returns a cluster at level 4 with these licenses, which were installed at level 3.
fn selling(licenses: impl IntoIterator<Item = Terms>) -> Cluster {
    let mut cluster = Cluster::selling(licenses);
    cluster.raise_to_four();
    cluster
}

impl Cluster {
    fn raise_to_four(&mut self) {
        (1..=3).for_each(|node| self.world.upgrade(node, Level::FOUR));
        self.pass(1);
        self.raise_to(Level::FOUR);
    }

    /// Requests a seat with these features. Returns the number of the granted license, `queued`, or
    /// the reason of the refusal.
    fn needing(&mut self, ask: Ask, masks: &[u32]) -> String {
        match self.ask_with(ask, AcquireOption::Features(masks.to_vec())) {
            Ok(Outcome::Granted(grant, _)) => grant.license.tmr.0.to_string(),
            other => short(other),
        }
    }

    /// Returns the number of the license that a lease is charged to.
    fn charged(&self, id: u128) -> u32 {
        self.ledger.evidence(LeaseId(id)).unwrap().terms.license.tmr.0
    }
}

#[test]
fn a_request_gets_and_waits_for_only_a_license_with_its_features() {
    let mut cluster = selling([license(1, 1, 2, BASIC), license(2, 1, 1, PRO)]);
    assert_eq!(cluster.needing(ask(1, "ann"), &[2]), "2");
    assert_eq!(cluster.needing(ask(2, "bob"), &[2]), "no_seat_free");
    assert_eq!(cluster.needing(ask(3, "bob").wait(), &[6]), "feature_missing");
    assert_eq!(cluster.needing(ask(4, "bob").wait(), &[PRO]), "queued");
    assert_eq!(cluster.needing(ask(5, "eve"), &[BASIC]), "1");
    cluster.release(5);
    assert_eq!(cluster.seated(), [1]);
    cluster.release(1);
    assert_eq!(cluster.charged(4), 2);
}

#[test]
fn a_count_is_spread_only_over_licenses_with_the_features() {
    let mut cluster =
        selling([license(1, 1, 5, BASIC), license(2, 1, 1, PRO), license(3, 1, 1, PRO)]);
    assert_eq!(cluster.needing(ask(1, "ann").count(3).wait(), &[2]), "count_too_high");
    assert_eq!(cluster.needing(ask(2, "ann").count(2), &[2]), "2");
}

#[test]
fn each_further_product_and_alternative_has_its_own_features() {
    let mut cluster = selling([license(1, 1, 9, BASIC), terms("cam", 2, 7, 1, 9)]);
    let both = |id| ask(id, "ann").and(id + 10, "cam", 1);
    assert_eq!(cluster.needing(both(1), &[BASIC, 2]), "feature_missing");
    assert_eq!(cluster.needing(both(2), &[BASIC, 4]), "1");
    let too_few = cluster.ask_with(both(3), AcquireOption::Features(vec![BASIC]));
    assert_eq!(too_few, Err(Refusal::OptionsInvalid));

    let Command::AcquireWith(mut body) = cluster.command(ask(4, "ann")) else {
        panic!("expected an acquire")
    };
    let (lease, product) = (LeaseId(14), product("cam"));
    let cam = Item { lease, product, count: 1, version: None, release_lock: None };
    body.options.push(AcquireOption::Alternatives(vec![cam]));
    body.options.push(AcquireOption::Features(vec![2, 4]));
    cluster.apply(Command::AcquireWith(body)).unwrap();
    assert_eq!(cluster.charged(4), 7);
}

#[test]
fn a_lease_whose_license_loses_a_feature_moves_or_ends() {
    let mut cluster =
        selling([license(1, 1, 2, PRO), license(2, 1, 5, BASIC), license(3, 1, 1, PRO)]);
    (1..=2).for_each(|id| assert_eq!(cluster.needing(ask(id, "ann"), &[2]), "1"));
    cluster.sell(license(1, 2, 2, BASIC));
    assert_eq!([cluster.renew(1), cluster.renew(2)], ["ok", "license_gone"]);
    assert_eq!(cluster.charged(1), 3);

    assert_eq!(cluster.needing(ask(3, "bob").wait(), &[2]), "queued");
    cluster.sell(license(3, 2, 1, BASIC));
    assert_eq!(cluster.needing(ask(3, "bob").wait(), &[2]), "feature_missing");
}

#[test]
fn a_waiter_reclaims_only_idle_seats_that_have_its_features() {
    let mut cluster = selling([license(1, 1, 2, BASIC), license(2, 1, 1, PRO)]);
    cluster.set_rules([for_everyone(Effect::Idle { timeout_ms: 1_000, if_waiting: true })]);
    assert_eq!(cluster.needing(ask(1, "ann"), &[BASIC]), "1");
    assert_eq!(cluster.needing(ask(2, "bob"), &[PRO]), "2");
    assert_eq!(cluster.needing(ask(3, "eve").wait(), &[PRO]), "queued");
    cluster.pass(2_000);
    assert_eq!([cluster.idle(1, 2_000), cluster.idle(2, 2_000)], ["ok", "seat_idle"]);
}

#[test]
fn a_waiter_keeps_its_place_when_the_level_is_raised() {
    let mut cluster = Cluster::selling([license(1, 1, 1, PRO)]);
    assert_eq!(cluster.needing(ask(1, "ann"), &[2]), "level_too_low");
    cluster.expect(ask(1, "ann"), "ok");
    cluster.expect(ask(2, "bob").wait(), "queued");
    cluster.raise_to_four();
    assert_eq!(cluster.needing(ask(2, "bob").wait(), &[2]), "queued");
}

#[test]
fn a_trial_serves_last_from_level_4() {
    let trial = cad(1, 9, |model| (model.trial, model.usage_period_ms) = (true, Some(DAY)));
    let mut cluster = Cluster::selling([trial, license(2, 1, 1, BASIC)]);
    cluster.expect(ask(1, "ann"), "ok");
    cluster.raise_to_four();
    (2..=3).for_each(|id| cluster.expect(ask(id, "bob"), "ok"));
    assert_eq!([1, 2, 3].map(|id| cluster.charged(id)), [1, 2, 1]);
}

/// Three leases are on a license that shrinks to one seat or is revoked. Another license has one
/// free seat.
#[test]
fn surplus_leases_do_not_block_each_others_move_to_a_free_seat() {
    let mut revoked = license(1, 2, 3, BASIC);
    revoked.revoke();
    let cases = [(license(1, 2, 1, BASIC), ["ok", "ok"], 2), (revoked, ["ok", "license_gone"], 1)];
    for (update, renewals, moved) in cases {
        let mut cluster = Cluster::selling([license(1, 1, 3, BASIC), license(2, 1, 1, BASIC)]);
        (1..=3).for_each(|id| cluster.expect(ask(id, "ann"), "ok"));
        cluster.sell(update);
        assert_eq!(cluster.renew(moved), "license_gone");
        cluster.raise_to_four();
        cluster.expect(ask(4, "bob"), "no_seat_free");
        assert_eq!([cluster.renew(1), cluster.renew(2)], renewals);
        assert_eq!((cluster.charged(moved), cluster.renew(3).as_str()), (2, "license_gone"));
    }
}

#[test]
fn a_borrow_on_a_revoked_license_reduces_the_seats_that_leases_can_move_to() {
    let lending = cad(1, 3, |model| model.borrow_max_ms = Some(DAY));
    let mut revoked = license(1, 2, 3, BASIC);
    revoked.revoke();
    let mut cluster = selling([lending]);
    cluster.expect(ask(1, "ann").borrow(DAY), "ok");
    (2..=3).for_each(|id| cluster.expect(ask(id, "bob"), "ok"));
    cluster.sell(license(2, 1, 2, BASIC));
    cluster.sell(revoked);
    assert_eq!([cluster.renew(2), cluster.renew(3)], ["ok", "license_gone"]);
}

/// The snapshot has a lease, a waiter and a refusal.
#[test]
fn required_features_keep_their_encoding() {
    let mut cluster = selling([license(1, 1, 1, PRO)]);
    assert_eq!(cluster.needing(ask(1, "ann"), &[2]), "1");
    assert_eq!(cluster.needing(ask(2, "bob").wait(), &[1]), "queued");
    assert_eq!(cluster.needing(ask(3, "eve"), &[4]), "feature_missing");
    golden("snapshot-2-level-4-features.bin", &cluster.ledger.snapshot());

    let acquire = request(1);
    let options = vec![AcquireOption::Features(vec![0x8000_0003])];
    let commands = vec![Command::AcquireWith(AcquireWith { acquire, options })];
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    golden("batch-2-level-4-features.bin", &Batch { stamp, commands }.encode().unwrap());
}

#[test]
fn a_firms_portal_is_recorded_and_only_a_sync_renews_its_date() {
    let mut cluster = selling([license(1, 1, 1, PRO)]);
    let firm = license(1, 1, 1, PRO).license.firm;
    let portal = |synced| {
        let (url, ca) = ("https://portal.example.com".into(), String::new());
        Command::RecordPortal(RecordPortal { firm, url, ca, synced }.into())
    };
    let mut record = |synced| {
        cluster.pass(1_000);
        cluster.apply(portal(synced)).unwrap();
        let (record, date) = cluster.ledger.portal_of(firm).unwrap();
        (record.synced, *date)
    };
    let (activated, synced) = (record(false), record(true));
    assert!(!activated.0 && synced.0 && activated.1 < synced.1);
    assert_eq!(record(false), synced);

    golden("snapshot-2-level-4-portal.bin", &cluster.ledger.snapshot());
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    let batch = Batch { stamp, commands: vec![portal(true)] };
    golden("batch-2-level-4-portal.bin", &batch.encode().unwrap());
}

#[test]
fn a_maintenance_window_extends_a_lease_past_the_maximum_ttl_but_not_past_its_license() {
    const MINUTE: u64 = 60_000;
    let mut cluster = selling([license(1, 1, 2, PRO)]);
    let window = |length_ms| Command::SetMaintenance(SetMaintenance { length_ms });
    let longer = |cluster: &Cluster| {
        let token = cluster.ledger.grant(LeaseId(1)).unwrap().0.token;
        let renew = Renew { lease: LeaseId(1), subject: subject("app"), token, hold_ended: false };
        Command::RenewLonger(RenewIdle { renew, idle_ms: 0 })
    };
    let minutes_after = |cluster: &mut Cluster, passed: u64| {
        cluster.pass(passed * MINUTE);
        cluster.apply(longer(cluster)).unwrap();
        cluster.left_ms(1) / MINUTE
    };
    cluster
        .set_rules([Effect::MaximumTtl(MINUTE), Effect::MinimumTtl(5 * MINUTE)].map(for_everyone));
    cluster.expect(ask(1, "ann"), "ok");
    cluster.expect(ask(2, "bob"), "ok");
    assert_eq!(minutes_after(&mut cluster, 0), 1, "the maximum TTL overrides the minimum");

    cluster.apply(window(10 * MINUTE)).unwrap();
    assert_eq!(minutes_after(&mut cluster, 0), 13, "a window overrides the maximum TTL");
    assert_eq!(cluster.renew(2), "ok");
    assert_eq!(cluster.ledger.unextended().collect::<Vec<_>>(), [LeaseId(2)]);
    golden("snapshot-2-level-4-maintenance.bin", &cluster.ledger.snapshot());
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    let batch = Batch { stamp, commands: vec![window(MINUTE), longer(&cluster)] };
    golden("batch-2-level-4-maintenance.bin", &batch.encode().unwrap());

    cluster.apply(window(0)).unwrap();
    assert_eq!(minutes_after(&mut cluster, 3), 10, "ending the window shortens no deadline");
    let mut ending = license(1, 2, 2, PRO);
    ending.expiration = cluster.ledger.wall().map(|now| now.plus_millis(20 * MINUTE as i64));
    cluster.sell(ending);
    cluster.apply(window(60 * MINUTE)).unwrap();
    assert_eq!(minutes_after(&mut cluster, 0), 20);
}

#[test]
fn after_the_raise_a_running_node_has_the_policy_of_a_restarted_one() {
    let mut cluster = Cluster::selling([license(1, 1, 2, BASIC)]);
    cluster.set_rules([for_everyone(Effect::Priority(1))]);
    cluster.expect(ask(1, "ann"), "ok");
    cluster.raise_to_four();
    assert!(ledger::Ledger::restore(&cluster.ledger.snapshot()).unwrap() == cluster.ledger);
}

//! Level 6: after a restore, each product has its own grant freeze, and earlier holders go first.
//!
//! A *survivor* is a program that held a seat before the restore. It is either still running, or
//! paused because it has lost its seat.

use ledger::command::{
    AccessChange, AcquireOption, Batch, Command, LaterCommand, LeaseId, Refusal,
};
use ledger::level::Level;
use ledger::name::Subject;
use ledger::policy::{Effect, Members, Rule};
use ledger::time::{ClusterTime, Stamp, Ttl};
use license::terms::Terms;

use super::outages::raised_to_level_5;
use super::selling;
use super::tokens::pool;
use crate::level3::cluster::Cluster;
use crate::level3::requests::{Ask, DAY, HOUR, ask, cad, product, short};
use crate::level3::site::for_everyone;
use crate::support::{Issued, golden, terms};

const MINUTE: u64 = 60_000;
const RUNNING: AcquireOption = AcquireOption::Reclaim;
const PAUSED: AcquireOption = AcquireOption::Paused;

pub(super) struct Site {
    pub(super) cluster: Cluster,
    licenses: Vec<Issued>,
}

/// Returns the command that shortens the freeze of each product to that product's own length.
fn narrow() -> Command {
    Command::later(LaterCommand::NarrowFreeze)
}

/// Returns licenses for `seats` seats of `cad`, and one seat each of `render` and `unused`.
pub(super) fn three_products(seats: u32) -> [Terms; 3] {
    [cad(1, seats, |_| {}), terms("render", 2, 1, 1, 1), terms("unused", 3, 1, 1, 1)]
}

impl Site {
    fn at_level_5(licenses: impl IntoIterator<Item = Terms>) -> Self {
        let mut cluster = raised_to_level_5(selling([]));
        let licenses = licenses.into_iter().map(|terms| cluster.sell(terms)).collect();
        Self { cluster, licenses }
    }

    pub(super) fn new(licenses: impl IntoIterator<Item = Terms>) -> Self {
        let mut site = Self::at_level_5(licenses);
        site.raise();
        site
    }

    fn raise(&mut self) {
        (1..=3).for_each(|node| self.cluster.world.upgrade(node, Level::SIX));
        self.cluster.pass(1);
        self.cluster.raise_to(Level::SIX);
    }

    pub(super) fn take(&mut self, id: u128, name: &str, ttl_ms: u64) {
        let ttl = Ttl::from_millis(ttl_ms).unwrap();
        let command = self.cluster.changed(ask(id, "ann").of(name), |body| body.acquire.ttl = ttl);
        self.cluster.apply(command).unwrap();
    }

    /// Takes a lease and releases it, so that the backup has only the record of its TTL.
    pub(super) fn use_once(&mut self, id: u128, name: &str, ttl_ms: u64) {
        self.take(id, name, ttl_ms);
        self.cluster.release(id);
    }

    pub(super) fn restore_for(&mut self, freeze_ms: u64) {
        let cluster = &mut self.cluster;
        cluster.restore(freeze_ms);
        for issued in &self.licenses {
            for attest in [1, 2].map(|node| cluster.world.attest(issued, node)) {
                cluster.apply(attest).unwrap();
            }
        }
        for sign in [1, 2].map(|node| cluster.world.sign_as_node(node, cluster.term)) {
            cluster.apply(sign).unwrap();
        }
    }

    /// Restores with the default freeze, as `trine cluster restore` does without `--quiet`.
    pub(super) fn restore(&mut self) {
        self.restore_for(self.cluster.ledger.default_freeze_ms());
        self.cluster.apply(narrow()).unwrap();
    }

    pub(super) fn minutes_frozen<const N: usize>(&self, names: [&str; N]) -> [u64; N] {
        let ledger = &self.cluster.ledger;
        let left =
            |name| ledger.frozen_until(&product(name)).map(|it| it.millis_since(ledger.clock()));
        names.map(|name| left(name).unwrap_or(0) / MINUTE)
    }

    pub(super) fn ask_as(&mut self, ask: Ask, survivor: AcquireOption) -> String {
        short(self.cluster.ask_with(ask, survivor))
    }
}

#[test]
fn each_product_is_frozen_for_its_own_longest_lease() {
    let mut site = Site::new(three_products(1));
    site.use_once(1, "cad", 1_000);
    site.use_once(2, "render", 3 * HOUR);
    site.restore();
    assert_eq!(site.minutes_frozen(["cad", "render", "unused"]), [1, 180, 180]);
    site.cluster.pass(50_000);
    site.cluster.expect(ask(3, "bob").wait(), "queued");
    site.cluster.expect(ask(4, "bob").of("render").wait(), "queued");
    assert_eq!(site.cluster.used_and_free("cad"), (0, 0));
    site.cluster.pass(10_000);
    assert_eq!(site.cluster.seated(), [3]);
    site.cluster.release(3);
    assert_eq!(site.cluster.used_and_free("cad"), (0, 1));
    site.cluster.expect(ask(5, "bob").of("unused"), "restored");
    site.cluster.apply(Command::Access(AccessChange::EndFreeze.into())).unwrap();
    assert_eq!(site.cluster.seated(), [4]);
}

#[test]
fn a_window_and_a_minimum_ttl_lengthen_a_products_freeze() {
    let mut site = Site::new(three_products(1));
    site.take(1, "cad", MINUTE);
    site.use_once(2, "render", 3 * HOUR);
    site.cluster.set_rules([for_everyone(Effect::MinimumTtl(10 * MINUTE))]);
    site.cluster.apply(super::outages::window(HOUR)).unwrap();
    site.restore();
    assert_eq!(site.minutes_frozen(["cad", "render"]), [10 + 72, 180 + 72]);
}

#[test]
fn a_long_lease_is_forgotten_after_eight_days_of_use() {
    let mut site = Site::new(three_products(1));
    site.use_once(1, "cad", HOUR);
    for day in 1..=8 {
        let own = site.cluster.ledger.shorter_freezes_ms().get(&product("cad")).copied();
        assert_eq!(own, (day > 1).then_some(HOUR), "on day {day}");
        site.cluster.pass(DAY);
        site.use_once(10 + day, "cad", 2 * MINUTE);
        site.use_once(20 + day, "render", 3 * HOUR);
    }
    site.restore();
    assert_eq!(site.minutes_frozen(["cad", "render"]), [2, 180]);
}

#[test]
fn the_products_of_a_token_pool_share_one_freeze() {
    let tokens = pool(1, 100, &[("cad", 10), ("solver", 25)]);
    let mut site = Site::new(three_products(1).into_iter().chain([tokens]));
    site.use_once(1, "cad", MINUTE);
    site.use_once(2, "render", 3 * HOUR);
    assert!(site.cluster.ledger.shorter_freezes_ms().is_empty(), "solver has no recorded use");
    site.use_once(3, "solver", 10 * MINUTE);
    site.restore();
    assert_eq!(site.minutes_frozen(["cad", "solver", "tokens", "render"]), [10, 10, 10, 180]);

    // The tokens that a paused job needs do not go to a new job of another product.
    site.cluster.pass(10 * MINUTE - 1_000);
    site.cluster.expect(ask(4, "new").count(9).wait(), "queued");
    assert_eq!(site.ask_as(ask(5, "ann").of("solver").count(2).wait(), PAUSED), "queued");
    site.cluster.pass(1_000);
    assert_eq!(site.cluster.seated(), [5]);
}

#[test]
fn a_token_pool_that_the_backup_lacks_has_the_longest_freeze() {
    let mut site = Site::new(three_products(1));
    site.use_once(1, "cad", MINUTE);
    site.use_once(2, "render", 3 * HOUR);
    site.restore();
    site.cluster.sell(pool(1, 100, &[("cad", 10)]));
    assert_eq!(site.minutes_frozen(["cad", "tokens"]), [180, 180]);
}

#[test]
fn an_explicit_freeze_length_and_the_records_of_level_5_apply_to_every_product() {
    let mut site = Site::at_level_5(three_products(1));
    site.use_once(1, "cad", HOUR);
    assert!(matches!(site.cluster.apply(narrow()), Err(Refusal::LevelTooLow { .. })));
    assert_eq!(site.ask_as(ask(2, "ann"), PAUSED), "level_too_low");
    site.raise();
    site.use_once(3, "cad", MINUTE);
    site.use_once(4, "render", 3 * HOUR);
    site.restore();
    assert_eq!(site.minutes_frozen(["cad", "render"]), [60, 180]);

    // A second restore, of a backup from during the first freeze.
    site.restore_for(2 * HOUR);
    site.cluster.apply(narrow()).unwrap();
    assert_eq!(site.minutes_frozen(["cad", "render"]), [120, 120]);
    site.restore_for(3 * HOUR);
    assert_eq!(site.minutes_frozen(["cad", "render"]), [180, 180], "until it is narrowed");
}

#[test]
fn running_programs_go_first_then_paused_ones_then_newcomers_of_any_priority() {
    let mut site = Site::new(three_products(2));
    let members = Members { users: vec!["boss".to_owned()], ..Members::default() };
    site.cluster.set_rules([Rule {
        everyone: false,
        members,
        ..for_everyone(Effect::Priority(9))
    }]);
    // The programs with these two leases end after the backup, so they never renew.
    site.take(1, "cad", 55_000);
    site.take(2, "cad", 55_000);
    site.use_once(3, "render", 3 * HOUR);
    site.restore();
    site.cluster.pass(50_000);
    site.cluster.expect(ask(4, "boss").wait(), "queued");
    assert_eq!(site.ask_as(ask(5, "ann"), PAUSED), "restored");
    assert_eq!(site.ask_as(ask(6, "ann").wait(), PAUSED), "queued");
    assert_eq!(site.ask_as(ask(7, "bob").wait(), RUNNING), "queued");
    golden("snapshot-2-level-6.bin", &site.cluster.ledger.snapshot());
    let paused = site.cluster.changed(ask(8, "ann"), |body| body.options.push(PAUSED));
    let stamp = Stamp { time: ClusterTime(1_000), term: 1, withheld: false };
    golden(
        "batch-2-level-6.bin",
        &Batch { stamp, commands: vec![paused, narrow()] }.encode().unwrap(),
    );

    site.cluster.pass(5_000);
    assert_eq!(site.cluster.seated(), [7], "a running program is counted during the freeze");
    site.cluster.pass(5_000);
    assert_eq!(site.cluster.seated(), [6, 7]);
    // After the freeze, a paused program has no precedence.
    assert_eq!(site.ask_as(ask(9, "ann").wait(), PAUSED), "queued");
    site.cluster.release(6);
    assert_eq!(site.cluster.seated(), [4, 7]);
}

#[test]
fn level_5_keeps_a_queued_reclaim_in_the_order_of_arrival() {
    let mut site = Site::at_level_5(three_products(1));
    site.take(1, "cad", 5_000);
    site.restore_for(10_000);
    site.cluster.expect(ask(2, "new").wait(), "queued");
    assert_eq!(site.ask_as(ask(3, "ann").wait(), RUNNING), "queued");
    site.cluster.pass(5_000);
    assert_eq!(site.cluster.seated(), []);
    site.cluster.pass(5_000);
    assert_eq!(site.cluster.seated(), [2]);
}

#[test]
fn a_frozen_product_blocks_only_the_requests_that_need_it() {
    let mut site = Site::new(three_products(1));
    site.use_once(1, "cad", MINUTE);
    site.use_once(2, "render", 3 * HOUR);
    site.restore();
    site.cluster.pass(MINUTE);
    site.cluster.expect(ask(3, "ann").and(4, "render", 1).wait(), "queued");
    let cad = ledger::command::Item {
        lease: LeaseId(6),
        product: product("cad"),
        count: 1,
        version: None,
        release_lock: None,
    };
    let either = AcquireOption::Alternatives(vec![cad]);
    let command = site.cluster.changed(ask(5, "bob").of("render"), |it| it.options.push(either));
    let Command::AcquireWith(body) = &command else { panic!("expected an acquire") };
    assert!(site.cluster.ledger.would_grant(&body.acquire, &body.options).is_ok());
    assert_eq!(short(site.cluster.apply(command)), "ok");
    assert_eq!(site.cluster.used_and_free("cad"), (1, 0));
    site.cluster.release(5);
    assert_eq!(site.cluster.seated(), []);
}

#[test]
fn an_accounts_paused_request_needs_level_6() {
    let site = Site::at_level_5(three_products(1));
    let with = |option: AcquireOption| {
        site.cluster.changed(ask(1, "ann"), |body| {
            body.acquire.subject = Subject::parse("acct:acme/ann/laptop").unwrap();
            body.options.push(option);
        })
    };
    let too_low = Refusal::LevelTooLow { needs: Level::SIX, level: Level::FIVE };
    assert_eq!(site.cluster.ledger.permits(&with(PAUSED)), Err(too_low));
    assert_eq!(with(RUNNING).level(), Level::THREE, "0.1.4 decides so");
}

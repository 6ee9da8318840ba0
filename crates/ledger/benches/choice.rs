//! The ledger's time for an acquire and its release, with 1, 20 and 1,000 licenses of one product.
//!
//! The licenses differ in features, versions and ends. This file also compiles against 0.1.5.

#![expect(clippy::disallowed_methods, reason = "a benchmark reads the process's clock")]

#[path = "../tests/support/mod.rs"]
mod support;

use std::time::Instant;

use ledger::Ledger;
use ledger::command::{Acquire, Batch, Cancel, Command, LeaseId};
use ledger::name::HolderName;
use ledger::time::{ClusterTime, Stamp, Ttl};
use license::product::{ProductName, Version};
use support::{ISSUED, World, subject, terms};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SEATS: u32 = 2;
const PAIRS: u128 = 512;

fn apply(ledger: &mut Ledger, commands: Vec<Command>) {
    let stamp = Stamp { time: ClusterTime(1), term: 1, withheld: false };
    ledger.apply(ledger.applied() + 1, 1, &Batch { stamp, commands });
}

fn acquire(id: u128) -> Command {
    Command::Acquire(Acquire {
        lease: LeaseId(id),
        subject: subject("app"),
        product: ProductName::parse("cad").unwrap(),
        holder: HolderName::parse("ann@desk").unwrap(),
        version: None,
        ttl: Ttl::from_millis(60_000).unwrap(),
        not_after: ClusterTime(60_000),
        wait_until: None,
    })
}

fn site(licenses: u32) -> Ledger {
    let (mut world, mut ledger) = (World::new(5), Ledger::new());
    let Command::Genesis(mut genesis) = world.genesis() else { panic!("expected a genesis") };
    genesis.level = ledger::level::HIGHEST;
    let mut commands = vec![Command::Genesis(genesis)];
    for node in 1..=3 {
        world.upgrade(node, ledger::level::HIGHEST);
        commands.extend([world.beat(node, ISSUED, (0, [0; 32])), world.sign_as_node(node, 1)]);
    }
    apply(&mut ledger, commands);
    for number in 1..=licenses {
        let mut sold = terms("cad", 1, number, 1, SEATS);
        sold.feature.map = [1, 3, 7][number as usize % 3];
        sold.version_max = (number % 5 == 0).then_some(Version { major: 2, minor: 0 });
        sold.expiration = Some(ISSUED.plus_millis(i64::from(1 + number * 7 % 365) * 86_400_000));
        let issued = world.issue(sold);
        let [first, second] = [1, 2].map(|node| world.attest(&issued, node));
        apply(&mut ledger, vec![World::install(&issued), first, second]);
    }
    ledger
}

/// Returns the microseconds of a pair in the fastest of 40 rounds. An entry has 32 pairs.
fn measure(ledger: &Ledger) -> f64 {
    let round = |_| {
        let (mut ledger, granted) = (ledger.clone(), ledger.counters().granted);
        let pair = |id| {
            let cancel = Cancel { lease: LeaseId(id), subject: subject("app") };
            [acquire(id), Command::Cancel(cancel)]
        };
        let commands = Vec::from_iter((0..PAIRS).map(|id| id + 1_000_000).flat_map(pair));
        let entries = Vec::from_iter(commands.chunks(64).map(<[_]>::to_vec));
        let began = Instant::now();
        entries.into_iter().for_each(|commands| apply(&mut ledger, commands));
        let elapsed = began.elapsed();
        assert_eq!(u128::from(ledger.counters().granted - granted), PAIRS);
        elapsed.as_secs_f64() * 1e6 / PAIRS as f64
    };
    (0..40).map(round).fold(f64::MAX, f64::min)
}

fn main() {
    // `cargo test` also runs benchmarks, without this argument.
    if !std::env::args().any(|word| word == "--bench") {
        return;
    }
    for licenses in [1, 20, 1_000] {
        let mut ledger = site(licenses);
        let idle = measure(&ledger);
        for id in 1..licenses * SEATS {
            apply(&mut ledger, vec![acquire(id.into())]);
        }
        let busy = measure(&ledger);
        println!("{licenses:>5} licenses: {idle:7.2} µs if idle, {busy:7.2} µs for the last seat");
    }
}

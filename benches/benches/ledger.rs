//! What an entry costs the ledger, with few leases alive and with many.
//!
//! The cost may grow with the logarithm of the leases and no faster.

mod stage;

use std::time::{Duration, Instant};

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use ledger::Ledger;
use ledger::command::{Batch, Command, Outcome};
use stage::{TTL, acquire, batch, release, renewals, serving};

/// Commands that share an entry under load.
const TOGETHER: u64 = 64;

/// Live leases. A license has a million seats at most.
const SIZES: [u64; 3] = [1_000, 32_000, 990_000];

#[expect(clippy::disallowed_methods, reason = "a bench measures by the process's clock")]
fn apply(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply 64 commands");
    group.throughput(Throughput::Elements(TOGETHER));
    // Renewals move the ledger's clock, and without word from the nodes it serves three seconds.
    group.warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(1));
    for held in SIZES {
        let seats = u32::try_from(held + TOGETHER).expect("a number of seats");
        let mut ledger = serving(seats, held);
        let mut index = 1 << 32;
        let mut next = held;
        let mut entry = |ledger: &mut Ledger, batch: &Batch| {
            index += 1;
            ledger.apply(index, 1, batch)
        };
        let mut laps = 0..;
        group.bench_with_input(BenchmarkId::new("renew", held), &held, |bench, held| {
            bench.iter(|| {
                let lap = laps.next().expect("no end");
                entry(&mut ledger, &renewals(lap, TOGETHER, *held))
            });
        });
        let replies = entry(&mut ledger, &renewals(0, 1, held)).replies;
        let renewed = matches!(replies[0].outcome, Outcome::Renewed { .. });
        assert!(renewed, "the clock ran too far, and refusals were measured: {replies:?}");
        // Each lap leaves as many leases alive as it found, and more that are remembered.
        let mut lap = |ledger: &mut Ledger| {
            let ids = next + 1..=next + TOGETHER;
            next += TOGETHER;
            let taken: Vec<Command> = ids.clone().map(|id| acquire(id, "cad")).collect();
            let (taken, released) = (batch(2, taken), batch(2, ids.map(release).collect()));
            let began = Instant::now();
            entry(ledger, &taken);
            let between = Instant::now();
            entry(ledger, &released);
            [between - began, between.elapsed()]
        };
        for (which, name) in ["acquire", "release"].into_iter().enumerate() {
            group.bench_with_input(BenchmarkId::new(name, held), &held, |bench, _| {
                bench.iter_custom(|laps| (0..laps).map(|_| lap(&mut ledger)[which]).sum());
            });
        }
    }
    group.finish();
}

fn expire(criterion: &mut Criterion) {
    let held = 100_000;
    let snapshot = serving(100_000, held).snapshot();
    let fresh = || Ledger::restore(&snapshot).expect("its own snapshot");
    let later: Batch = batch(1 + TTL, Vec::new());
    let mut group = criterion.benchmark_group("expire");
    group.sample_size(10).throughput(Throughput::Elements(held));
    group.bench_function("100,000 leases at once", |bench| {
        // An entry ends a part of them only, so that none takes long.
        let apply = |mut ledger: Ledger| {
            for index in 1 << 32.. {
                ledger.apply(index, 1, &later);
                if !ledger.overdue() {
                    break;
                }
            }
            assert!(ledger.seats(None).is_empty());
            ledger
        };
        bench.iter_batched(fresh, apply, BatchSize::PerIteration);
    });
    group.finish();
}

fn snapshot(criterion: &mut Criterion) {
    let held = 1_000_000;
    let ledger = serving(1_000_000, held);
    let bytes = ledger.snapshot();
    let mut group = criterion.benchmark_group("a million leases");
    group.sample_size(10).throughput(Throughput::Elements(held));
    group.bench_function("write a snapshot", |bench| bench.iter(|| ledger.snapshot()));
    group.bench_function("start from it", |bench| {
        bench.iter(|| Ledger::restore(&bytes).expect("its own snapshot"));
    });
    group.finish();
}

criterion_group!(benches, apply, expire, snapshot);
criterion_main!(benches);

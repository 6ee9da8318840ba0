//! What a million leases cost a node: how long entries wait while a snapshot of them is
//! written, how soon it is read again, and what each command costs its ledger beside one
//! that has few. Ends with the goal for that, and whether it was reached. What they
//! cost a whole cluster is in `cluster.rs`.
//!
//! One node's part of each entry, on the engine of the build: written, synced, applied. Not
//! criterion's kind of figure: what counts is the worst, beside that of a quiet moment of
//! the same run.

mod stage;

use std::time::Duration;

use futures_util::stream;
use hdrhistogram::Histogram;
use ledger::Ledger;
use ledger::command::{Batch, Command};
use node::raft::{Entry, EntryPayload, log_id, seeded};
use node::store::log::Log;
use node::store::state_machine::Machine;
use node::store::{EngineKind, OpenError};
use openraft::storage::{
    RaftLogStorage as _, RaftLogStorageExt as _, RaftSnapshotBuilder as _, RaftStateMachine as _,
};
use stage::{TTL, acquire, batch, founding, release, renewals, serving};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// A license has a million seats at most, and some are taken and given back.
const HELD: u64 = 990_000;

/// Of these, how many end at once.
const ENDING: u64 = 100_000;

/// Commands of an entry while the ledger is filled.
const FILLING: u64 = 1_000;

/// Seats taken and given back by an entry under load.
const TOGETHER: u64 = 32;

/// What a million leases are compared with.
const FEW: u64 = 1_000;

/// Entries of each kind that the ledgers are compared by.
///
/// Few, because who gave a seat back is remembered for a while, and would soon outnumber
/// the few.
const LAPS: u64 = 100;

const QUIET: Duration = Duration::from_secs(3);

#[tokio::main]
async fn main() {
    // Cargo's tests run every bench once; this one has nothing that a test could see.
    if std::env::args().any(|word| word == "--test") {
        return;
    }
    seeded(1, measure()).await;
}

async fn measure() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut node = Node::open(dir.path()).await;
    node.commit(batch(0, founding(1_000_000))).await;
    for first in (1..=HELD).step_by(FILLING as usize) {
        let time = if first <= ENDING { 1 } else { 2 };
        let ids = first..first + FILLING;
        node.commit(batch(time, ids.map(|id| acquire(id, "cad")).collect())).await;
    }
    println!("{HELD} leases live; entries of {} commands, in milliseconds", 2 * TOGETHER);

    let until = Instant::now() + QUIET;
    report("nothing else", &node.work(|| Instant::now() >= until).await);

    let began = Instant::now();
    let writing = node.begin_snapshot().await;
    report("a snapshot is written", &node.work(|| writing.is_finished()).await);
    writing.await.expect("no panic");
    println!("{:30} {:.1} s", "the snapshot took", began.elapsed().as_secs_f64());

    // What it covers is deleted behind it, a little at a time.
    let until = Instant::now() + QUIET;
    report("its log is purged", &node.work(|| Instant::now() >= until).await);

    // What is shared with a snapshot is copied when it changes.
    let writing = node.begin_snapshot().await;
    let began = Instant::now();
    // An entry ends so many at most.
    while node.machine.view().look(Ledger::overdue)
        || node.machine.view().look(|it| it.clock().0 < TTL)
    {
        node.commit(batch(1 + TTL, Vec::new())).await;
    }
    let took = began.elapsed().as_secs_f64();
    println!("{:30} {took:.1} s", format!("{ENDING} ended at once in"));
    writing.await.expect("no panic");

    drop(node);
    // What it has left to write is written when it is gone.
    while let Err(OpenError::Locked { .. }) = node::store::open(dir.path(), EngineKind::default()) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let began = Instant::now();
    let node = Node::open(dir.path()).await;
    let started = began.elapsed().as_secs_f64();
    drop(node);
    println!("{:30} {started:.1} s", "opened and restored in");

    println!();
    let [few, many] = [FEW, HELD].map(cost);
    // A search among so many takes as many steps more.
    let allowed = (HELD as f64).log2() / (FEW as f64).log2();
    for (what, few, many) in
        [("seats taken and given back", few.0, many.0), ("renewals", few.1, many.1)]
    {
        let grown = many.as_secs_f64() / few.as_secs_f64();
        let reached = if grown <= allowed { "reached" } else { "missed" };
        println!(
            "{what} take {grown:.2} times as long with {HELD} leases as with {FEW}, at most {allowed:.2}: {reached}"
        );
    }
}

/// What an entry of seats taken and given back costs a ledger with so many leases, and one
/// of as many renewals; medians.
fn cost(held: u64) -> (Duration, Duration) {
    let seats = u32::try_from(held + TOGETHER).expect("a number of seats");
    let mut ledger = serving(seats, held);
    let mut index = 1 << 32;
    let mut apply = |batch: Batch| {
        index += 1;
        let began = Instant::now();
        ledger.apply(index, 1, &batch);
        began.elapsed()
    };
    let renewed = median((0..LAPS).map(|lap| apply(renewals(lap, 2 * TOGETHER, held))).collect());
    let turnover = (0..LAPS).map(|lap| {
        let ids = held + lap * TOGETHER + 1..=held + (lap + 1) * TOGETHER;
        let taken = ids.clone().map(|id| acquire(id, "cad"));
        apply(batch(2 + LAPS, taken.chain(ids.map(release)).collect()))
    });
    (median(turnover.collect()), renewed)
}

fn median(mut all: Vec<Duration>) -> Duration {
    all.sort();
    all[all.len() / 2]
}

/// What lies under Raft.
struct Node {
    log: Log,
    machine: Machine,
    index: u64,
    next_lease: u64,
}

impl Node {
    async fn open(dir: &std::path::Path) -> Self {
        let disk = node::store::open(dir, EngineKind::default()).expect("a disk");
        let log = Log::open(disk.clone(), |_| ()).await.expect("a whole log");
        let machine = Machine::open(disk).await.expect("a whole ledger");
        Self { log, machine, index: 0, next_lease: HELD + 1 }
    }

    /// Raft lets go of the entries that it covers.
    async fn begin_snapshot(&mut self) -> JoinHandle<()> {
        let mut builder = self.machine.get_snapshot_builder().await;
        let mut log = self.log.clone();
        tokio::spawn(async move {
            let covered = builder.build_snapshot().await.expect("a snapshot").meta.last_log_id;
            log.purge(covered.expect("entries")).await.expect("purged");
        })
    }

    async fn commit(&mut self, batch: Batch) {
        let payload = EntryPayload::Normal(batch.into());
        let entry = Entry { log_id: log_id(1, self.index), payload };
        self.index += 1;
        self.log.blocking_append([entry.clone()]).await.expect("a disk that works");
        self.machine.apply(stream::iter([Ok((entry, None))])).await.expect("applied");
    }

    /// Entries that leave as many leases as they found, one after the other.
    async fn work(&mut self, over: impl Fn() -> bool) -> Histogram<u64> {
        let mut latencies = Histogram::new(3).expect("three digits");
        while !over() {
            let ids = self.next_lease..self.next_lease + TOGETHER;
            self.next_lease = ids.end;
            let taken = ids.clone().map(|id| acquire(id, "cad"));
            let commands: Vec<Command> = taken.chain(ids.map(release)).collect();
            let began = Instant::now();
            self.commit(batch(2, commands)).await;
            let took = u64::try_from(began.elapsed().as_micros()).expect("a short time");
            latencies.record(took).expect("a histogram that grows");
        }
        latencies
    }
}

fn report(meanwhile: &str, latencies: &Histogram<u64>) {
    let at = |quantile| latencies.value_at_quantile(quantile) as f64 / 1_000.0;
    println!(
        "{meanwhile:30} p50 {:.1}  p99 {:.1}  worst {:.1}  ({} entries)",
        at(0.5),
        at(0.99),
        at(1.0),
        latencies.len()
    );
}

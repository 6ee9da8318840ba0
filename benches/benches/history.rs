//! What the usage history costs when an entry is applied.
//!
//! One entry grants, denies and takes back seats; the pages it gives are then
//! made once more from their records, on the same machine in the same run, so
//! that the two figures make a share.

mod stage;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use ledger::Ledger;
use ledger::command::Batch;
use ledger::usage::{Page, WrittenPage, hash};
use stage::{acquire, batch, release, serving};

/// Commands in the entry: as many grants as releases, and a denial for each four.
const COMMANDS: u64 = 144;

/// 64 releases, 64 grants, 16 denials.
fn entry() -> Batch {
    let released = (1..=64).map(release);
    let granted = (101..=164).map(|id| acquire(id, "cad"));
    let denied = (201..=216).map(|id| acquire(id, "cfd"));
    let commands: Vec<_> = released.chain(granted).chain(denied).collect();
    assert_eq!(commands.len() as u64, COMMANDS);
    batch(2, commands)
}

/// The records as the ledger makes them, names and all, their bytes and the hash.
fn write(pages: &[Page]) -> Vec<WrittenPage> {
    let write = |page: &Page| {
        let bytes = page.clone().encode();
        assert_ne!(hash(&bytes), [0; 32]);
        WrittenPage { number: page.number, bytes }
    };
    pages.iter().map(write).collect()
}

fn history(criterion: &mut Criterion) {
    let (snapshot, entry) = (serving(1_064, 64).snapshot(), entry());
    let fresh = || Ledger::restore(&snapshot).expect("its own snapshot");
    let written = fresh().apply(3, 1, &entry).pages;
    let pages: Vec<Page> =
        written.iter().map(|page| Page::decode(&page.bytes).expect("its own page")).collect();
    let records: usize = pages.iter().map(|page| page.records.len()).sum();
    assert_eq!(records as u64, COMMANDS, "every command is a record");
    assert_eq!(write(&pages), written);

    let mut group = criterion.benchmark_group("history");
    group.throughput(Throughput::Elements(COMMANDS));
    group.bench_function("apply an entry", |bench| {
        let apply = |mut ledger: Ledger| (ledger.apply(3, 1, &entry), ledger);
        bench.iter_batched(fresh, apply, BatchSize::SmallInput);
    });
    group.bench_function("make its pages alone", |bench| bench.iter(|| write(&pages)));
    group.finish();
}

criterion_group!(benches, history);
criterion_main!(benches);

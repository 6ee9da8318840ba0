//! Logs of levels 1 to 6 give the state hashes that 0.1.5 computed for them.
//!
//! 0.1.5 wrote the golden files by running this test with `UPDATE=1`. Each has several sites, of
//! which every second one is raised to the file's level from the level below.

use std::path::Path;

use ledger::Ledger;
use ledger::command::Batch;
use ledger::level::Level;

use super::history::{History, apply};

const LEVELS: [Level; 6] =
    [Level::LOWEST, Level::TWO, Level::THREE, Level::FOUR, Level::FIVE, Level::SIX];

/// The encoded entries of a site, each with the first bytes of the state hash after it.
type Log = Vec<(Vec<u8>, [u8; 4])>;

fn hash(ledger: &Ledger) -> [u8; 4] {
    *ledger.hash().first_chunk().unwrap()
}

fn record(seed: u64, at: usize) -> Log {
    let (from, to) = (LEVELS[at.saturating_sub(seed as usize % 2)], LEVELS[at]);
    let (mut history, mut batch) = History::new(seed, from, true);
    let mut ledger = Ledger::new();
    let entry = |step| {
        apply(&mut ledger, &batch);
        let entry = (batch.encode().unwrap(), hash(&ledger));
        batch = if step == 30 { history.raise(&ledger, to) } else { history.next(&ledger).1 };
        entry
    };
    (0..120).map(entry).collect()
}

#[test]
fn old_logs_give_the_recorded_hashes() {
    let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let folder = std::env::var_os("TRINE_OLD_LOGS").map_or(own, Into::into);
    for (at, sites) in [2, 3, 3, 5, 7, 12].into_iter().enumerate() {
        let path = folder.join(format!("logs-level-{}.bin", at + 1));
        if let Some(times) = std::env::var("UPDATE").ok().filter(|_| !path.exists()) {
            let seeds = (0..sites * times.parse().unwrap_or(1)).map(|it| 1_000 * at as u64 + it);
            let logs = Vec::from_iter(seeds.map(|seed| record(seed, at)));
            std::fs::write(&path, postcard::to_allocvec(&logs).unwrap()).unwrap();
        }
        let logs: Vec<Log> = postcard::from_bytes(&std::fs::read(&path).unwrap()).unwrap();
        for (site, log) in logs.into_iter().enumerate() {
            let mut ledger = Ledger::new();
            for (entry, (bytes, recorded)) in log.into_iter().enumerate() {
                apply(&mut ledger, &Batch::decode(&bytes).unwrap());
                assert_eq!(hash(&ledger), recorded, "{path:?}, site {site}, entry {entry}");
            }
            assert_eq!(ledger.level(), LEVELS[at]);
        }
    }
}

//! Runs random sequences of log operations and crashes against a reference model of the log.
//!
//! After a crash, the log must equal one of the model's states since the last acknowledged change.
//! So no acknowledged change is lost, no change is invented, and no changes are reordered.

use std::time::Duration;

use node::raft::{LogId, Vote, log_id};
use node::store::log::Log;
use node::store::sim_disk::{Platter, Survives};
use openraft::storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt};
use proptest::prelude::*;

use crate::bench::{LogContents, contents, entry, log};

#[derive(Debug, Clone)]
enum Step {
    /// Appends this many entries and waits for the acknowledgment.
    Append(u64),
    /// Appends this many entries and does not wait.
    AppendInFlight(u64),
    /// Saves a vote of the next term and waits.
    Vote,
    /// Truncates this many entries from the end, as a follower does on a conflict.
    Truncate(u64),
    /// Purges this many entries from the front.
    Purge(u64),
    /// Simulates a power failure that this many unsynced changes survive.
    Crash(usize),
    /// Kills the process. All unsynced changes survive.
    Kill,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (1..6_u64).prop_map(Step::Append),
        3 => (1..6_u64).prop_map(Step::AppendInFlight),
        1 => Just(Step::Vote),
        2 => (0..4_u64).prop_map(Step::Truncate),
        2 => (0..6_u64).prop_map(Step::Purge),
        2 => (0..9_usize).prop_map(Step::Crash),
        1 => Just(Step::Kill),
    ];
    prop::collection::vec(step, 1..40)
}

struct Harness {
    medium: Platter,
    log: Log,
    term: u64,
    /// The expected contents of the log.
    expected: LogContents,
    /// The states that a crash may leave: those since the last acknowledged change.
    possible: Vec<LogContents>,
}

impl Harness {
    async fn new() -> Self {
        let medium = Platter::new();
        medium.set_sync_time(Duration::from_millis(10));
        let log = log(&medium.open()).await;
        Self {
            medium,
            log,
            term: 1,
            expected: LogContents::default(),
            possible: vec![LogContents::default()],
        }
    }

    fn next(&self) -> u64 {
        self.last().map_or(0, |last| last.index + 1)
    }

    fn last(&self) -> Option<LogId> {
        self.expected.entries.last().map(|entry| entry.log_id).or(self.expected.purged)
    }

    fn append(&mut self, count: u64) -> Vec<node::raft::Entry> {
        let appended: Vec<_> =
            (self.next()..self.next() + count).map(|index| entry(self.term, index)).collect();
        for entry in &appended {
            self.expected.entries.push(entry.clone());
            self.possible.push(self.expected.clone());
        }
        appended
    }

    fn acknowledged(&mut self) {
        self.possible = vec![self.expected.clone()];
    }

    async fn reopen(&mut self) {
        self.log = log(&self.medium.open()).await;
        let found = contents(&mut self.log).await;
        assert!(
            self.possible.contains(&found),
            "found {found:#?}\nwhich is none of {:#?}",
            self.possible
        );
        self.expected = found;
        // The state that was read after a crash is already durable.
        self.possible = vec![self.expected.clone()];
    }

    async fn apply(&mut self, step: Step) {
        match step {
            Step::Append(count) => {
                let appended = self.append(count);
                self.log.blocking_append(appended).await.expect("appended");
                self.acknowledged();
            }
            Step::AppendInFlight(count) => {
                let appended = self.append(count);
                self.log.append(appended, IOFlushed::noop()).await.expect("appended");
            }
            Step::Vote => {
                self.term += 1;
                let vote = Vote::new_committed(self.term, 1);
                self.log.save_vote(&vote).await.expect("saved");
                self.expected.vote = Some(vote);
                self.acknowledged();
            }
            Step::Truncate(count) => {
                let count = count.min(self.expected.entries.len() as u64);
                let kept = self.expected.entries.len() - count as usize;
                self.expected.entries.truncate(kept);
                self.possible.push(self.expected.clone());
                self.log.truncate_after(self.last()).await.expect("truncated");
                self.term += 1;
            }
            Step::Purge(count) => {
                let count = (count as usize).min(self.expected.entries.len());
                let Some(last) = self.expected.entries.drain(..count).next_back() else { return };
                self.expected.purged = Some(log_id(last.log_id.leader_id.term, last.log_id.index));
                self.possible.push(self.expected.clone());
                self.log.purge(last.log_id).await.expect("purged");
            }
            Step::Crash(survive) => {
                // Let some of the queued changes reach the disk before the power fails.
                tokio::time::sleep(Duration::from_millis(survive as u64)).await;
                self.medium.crash(Survives::Changes(survive));
                self.reopen().await;
            }
            Step::Kill => {
                self.medium.crash(Survives::Everything);
                self.reopen().await;
            }
        }
        assert_eq!(contents(&mut self.log).await, self.expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn a_crash_neither_loses_acknowledged_changes_nor_invents_any(steps in steps()) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let mut harness = Harness::new().await;
            for step in steps {
                harness.apply(step).await;
            }
        });
    }
}

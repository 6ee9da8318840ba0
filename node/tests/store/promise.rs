//! Tests the acknowledged watermark (S21). A crash must never look like data loss, and an older
//! copy that lacks acknowledged data must always be detected.
//!
//! The property test runs random Raft operations on one node, while a peer records its watermark.
//! The reference model does not use the order of watermarks. It checks whether each acknowledged
//! vote and entry still exists.

use std::time::Duration;

use node::raft::{Entry, LogId, Vote, log_id};
use node::store::log::Log;
use node::store::peer_watermarks::{Memory, NODES_MAX};
use node::store::sim_disk::{Platter, Survives};
use node::store::watermark::Promise;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt};
use proptest::prelude::*;

use crate::bench::{contents, entries, entry, log};

/// The id of the node under test.
const NODE: u64 = 1;

#[derive(Debug, Clone)]
enum Step {
    /// Appends this many entries of the current term and acknowledges them.
    Append(u64),
    /// Appends this many entries and does not acknowledge them.
    AppendInFlight(u64),
    /// Votes in the next term.
    Vote,
    /// A leader of the next term truncates `cut` entries and appends `older` entries of the
    /// previous term, which the node acknowledges.
    NewLeader { cut: u64, older: u64 },
    /// Purges this many entries from the front, as after a snapshot.
    Purge(u64),
    /// Simulates a power failure that this many unsynced changes survive.
    Crash(usize),
    /// Kills the process. All unsynced changes survive.
    Kill,
    /// The operator copies the data directory.
    Copy,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (1..5_u64).prop_map(Step::Append),
        3 => (1..5_u64).prop_map(Step::AppendInFlight),
        2 => Just(Step::Vote),
        3 => (0..5_u64, 0..3_u64).prop_map(|(cut, older)| Step::NewLeader { cut, older }),
        1 => (0..6_u64).prop_map(Step::Purge),
        2 => (0..9_usize).prop_map(Step::Crash),
        1 => Just(Step::Kill),
        1 => Just(Step::Copy),
    ];
    prop::collection::vec(step, 1..40)
}

/// An acknowledged vote or entry.
enum Acknowledged {
    Vote(u64),
    /// An entry that was acknowledged to the leader of its own term.
    Entry(LogId),
}

struct Node {
    medium: Platter,
    log: Log,
    vote: u64,
    entries: Vec<LogId>,
    purged: Option<LogId>,
    /// The watermark that a peer has recorded.
    memory: Memory,
    /// The acknowledgments since the copy was made.
    acknowledgments: Vec<Acknowledged>,
    copy: Platter,
}

impl Node {
    async fn new() -> Self {
        let medium = Platter::new();
        medium.set_sync_time(Duration::from_millis(10));
        let copy = medium.copy();
        let log = log(&medium.open()).await;
        let memory = Memory::default();
        let (entries, acknowledgments) = (Vec::new(), Vec::new());
        Self { medium, log, vote: 0, entries, purged: None, memory, acknowledgments, copy }
    }

    fn last(&self) -> Option<LogId> {
        self.entries.last().copied().or(self.purged)
    }

    fn append(&mut self, term: u64, count: u64) -> Vec<Entry> {
        let next = self.last().map_or(0, |last| last.index + 1);
        let appended = entries(term, next..next + count);
        self.entries.extend(appended.iter().map(|entry| entry.log_id));
        appended
    }

    /// Acknowledges the whole log to the leader of the current term.
    fn acknowledge(&mut self) {
        let promise = Promise::new(self.vote, self.last());
        self.memory.note(NODE, promise);
        self.acknowledgments.push(Acknowledged::Vote(self.vote));
        if promise.held.is_some() {
            self.acknowledgments.extend(self.last().map(Acknowledged::Entry));
        }
        assert!(self.log.promise() >= promise, "the watermark must cover what was acknowledged");
    }

    async fn save_vote(&mut self, vote: Vote) {
        self.log.save_vote(&vote).await.expect("saved");
        self.vote += 1;
    }

    async fn reopen(&mut self) {
        self.log = log(&self.medium.open()).await;
        let found = contents(&mut self.log).await;
        self.vote = found.vote.map_or(0, |vote| vote.leader_id().term);
        self.entries = found.entries.iter().map(|entry| entry.log_id).collect();
        self.purged = found.purged;
        let (found, remembered) = (self.log.promise(), self.memory.of(NODE));
        assert!(
            found >= remembered,
            "a crash lowered the watermark: {found} is below {remembered}"
        );
    }

    async fn apply(&mut self, step: Step) {
        match step {
            // Raft appends nothing before the first vote.
            Step::Append(_) | Step::AppendInFlight(_) if self.vote == 0 => {}
            Step::Append(count) => {
                let appended = self.append(self.vote, count);
                self.log.blocking_append(appended).await.expect("appended");
                self.acknowledge();
            }
            Step::AppendInFlight(count) => {
                let appended = self.append(self.vote, count);
                self.log.append(appended, IOFlushed::noop()).await.expect("appended");
            }
            Step::Vote => {
                self.save_vote(Vote::new(self.vote + 1, 2)).await;
                self.memory.note(NODE, Promise::new(self.vote, None));
                self.acknowledgments.push(Acknowledged::Vote(self.vote));
            }
            Step::NewLeader { cut, older } => {
                let before = self.last().map_or(0, |last| last.leader_id.term).max(self.vote);
                self.save_vote(Vote::new_committed(self.vote + 1, 2)).await;
                let kept = self.entries.len().saturating_sub(cut as usize);
                if kept < self.entries.len() {
                    self.entries.truncate(kept);
                    self.log.truncate_after(self.last()).await.expect("truncated");
                }
                if before > 0 && older > 0 {
                    let appended = self.append(before, older);
                    self.log.blocking_append(appended).await.expect("appended");
                    self.acknowledge();
                }
            }
            Step::Purge(count) => {
                let count = (count as usize).min(self.entries.len());
                let Some(last) = self.entries.drain(..count).next_back() else { return };
                self.purged = Some(last);
                self.log.purge(last).await.expect("purged");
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
            Step::Copy => {
                self.copy = self.medium.copy();
                self.acknowledgments.clear();
            }
        }
    }

    /// Restores the copy. Returns whether the watermark indicates a loss, and whether acknowledged
    /// data is really lost.
    async fn restore_copy(mut self) -> (bool, bool) {
        self.medium.restore(&self.copy);
        let mut log = log(&self.medium.open()).await;
        let looks_lost = log.promise() < self.memory.of(NODE);
        let found = contents(&mut log).await;
        let vote = found.vote.map_or(0, |vote| vote.leader_id().term);
        let has = |id: &LogId| {
            found.entries.iter().any(|entry| entry.log_id == *id)
                || found.purged.is_some_and(|purged| id.index <= purged.index)
        };
        let is_lost = self.acknowledgments.drain(..).any(|acknowledged| match acknowledged {
            Acknowledged::Vote(term) => vote < term,
            Acknowledged::Entry(id) => !has(&id),
        });
        (looks_lost, is_lost)
    }
}

fn run_paused<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime");
    runtime.block_on(test)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn the_watermark_shows_a_loss_exactly_when_acknowledged_data_is_lost(steps in steps()) {
        let (looks_lost, is_lost) = run_paused(async {
            let mut node = Node::new().await;
            for step in steps {
                node.apply(step).await;
            }
            node.restore_copy().await
        });
        prop_assert_eq!(looks_lost, is_lost);
    }
}

/// Recording a peer's watermark causes no write or sync. The log's next sync makes it durable.
#[tokio::test]
async fn a_peers_watermark_is_written_with_the_next_sync() {
    let medium = Platter::new();
    let promise = Promise { term: 4, held: Some(17) };
    let mut before = log(&medium.open()).await;
    before.memory().note(2, promise);
    before.memory().note(2, Promise { term: 3, held: Some(99) });
    tokio::task::yield_now().await;
    assert_eq!(medium.unsynced(), 0, "recording a watermark causes no write");
    assert!(medium.durable_keys().is_empty());

    before.blocking_append([entry(4, 0)]).await.expect("appended");
    medium.crash(Survives::Nothing);
    let after = log(&medium.open()).await;
    assert_eq!(after.memory().of(2), promise);
    assert_eq!(after.memory().all(), [(2, promise)]);
}

/// If the log is idle, a peer's watermark is written within a second.
#[tokio::test(start_paused = true)]
async fn a_peers_watermark_is_written_within_a_second_on_an_idle_log() {
    let medium = Platter::new();
    let promise = Promise { term: 4, held: Some(17) };
    let before = log(&medium.open()).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(medium.durable_keys(), Vec::<Vec<u8>>::new(), "nothing to write");
    before.memory().note(2, promise);
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    medium.crash(Survives::Nothing);
    assert_eq!(log(&medium.open()).await.memory().of(2), promise);
}

/// A purge neither lowers this node's watermark nor deletes those recorded for its peers.
#[tokio::test]
async fn a_purge_keeps_the_own_and_the_peers_watermarks() {
    let medium = Platter::new();
    let mut before = log(&medium.open()).await;
    before.save_vote(&Vote::new_committed(2, 1)).await.expect("saved");
    before.memory().note(3, Promise { term: 2, held: Some(5) });
    before.blocking_append(entries(2, 0..9)).await.expect("appended");
    before.purge(log_id(2, 8)).await.expect("purged");
    let promise = Promise { term: 2, held: Some(8) };
    assert_eq!(before.promise(), promise);
    before.save_vote(&Vote::new_committed(2, 1)).await.expect("saved");
    medium.crash(Survives::Nothing);
    let after = log(&medium.open()).await;
    assert_eq!((after.promise(), after.memory().of(3).held), (promise, Some(5)));
}

/// A removed node's watermark does not count toward the limit, and stays deleted after a restart.
#[tokio::test]
async fn a_removed_nodes_watermark_is_deleted_permanently() {
    let medium = Platter::new();
    let mut before = log(&medium.open()).await;
    let promise = Promise { term: 1, held: None };
    (2..=NODES_MAX as u64 + 1).for_each(|node| before.memory().note(node, promise));
    before.save_vote(&Vote::new_committed(2, 1)).await.expect("saved");
    (4..=NODES_MAX as u64 + 1).for_each(|node| before.memory().forget(node));
    let newcomer = NODES_MAX as u64 + 2;
    before.memory().note(newcomer, promise);
    before.save_vote(&Vote::new_committed(3, 1)).await.expect("saved");
    medium.crash(Survives::Nothing);
    let after = log(&medium.open()).await.memory().all();
    assert_eq!(after, [2, 3, newcomer].map(|node| (node, promise)));
}

#[test]
fn the_number_of_recorded_watermarks_is_limited() {
    let memory = Memory::default();
    let promise = Promise { term: 1, held: None };
    (0..=NODES_MAX as u64).for_each(|node| memory.note(node, promise));
    assert_eq!(memory.all().len(), NODES_MAX);
    // The watermarks of known nodes still rise.
    memory.note(0, Promise { term: 2, held: None });
    assert_eq!(memory.of(0).term, 2);
}

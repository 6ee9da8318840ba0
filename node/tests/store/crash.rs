//! Tests the log and the snapshots against crashes, IO errors, a full disk and corruption.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use node::raft::{Endpoints, Entry, EntryPayload, Membership, TypeConfig, Vote, log_id};
use node::store::log::{Flush, Log};
use node::store::sim_disk::{Platter, Survives};
use node::store::state_machine::Machine;
use node::store::{Operation, keys};
use openraft::storage::{
    IOFlushed, RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder,
    RaftStateMachine,
};
use openraft::type_config::TypeConfigExt;
use tokio::time::{sleep, timeout};

use crate::bench::{contents, entries, entry, log, machine};

async fn apply(machine: &mut Machine, entries: Vec<Entry>) {
    let entries = entries.into_iter().map(|entry| Ok((entry, None)));
    machine.apply(futures_util::stream::iter(entries)).await.expect("applied");
}

async fn snapshot(machine: &mut Machine) -> io::Result<()> {
    machine.get_snapshot_builder().await.build_snapshot().await.map(drop)
}

/// Saves a vote and ten entries, simulates a power failure, and fails if any of them is lost.
async fn acknowledged_then_crashed(medium: &Platter) -> Result<(), String> {
    let mut before = log(&medium.open()).await;
    let vote = Vote::new_committed(3, 1);
    before.save_vote(&vote).await.map_err(|error| error.to_string())?;
    before.blocking_append(entries(3, 0..10)).await.map_err(|error| error.to_string())?;

    medium.crash(Survives::Nothing);

    let found = contents(&mut log(&medium.open()).await).await;
    if found.vote != Some(vote) {
        return Err(format!("the vote was forgotten: {:?}", found.vote));
    }
    if found.entries != entries(3, 0..10) {
        return Err(format!("{} of 10 entries are left", found.entries.len()));
    }
    Ok(())
}

#[tokio::test]
async fn acknowledged_data_survives_a_power_failure() {
    assert_eq!(acknowledged_then_crashed(&Platter::new()).await, Ok(()));
}

/// Shows that the test above would detect a missing sync.
#[tokio::test]
async fn the_power_failure_test_detects_a_missing_sync() {
    let medium = Platter::new();
    medium.set_syncs_lie(true);
    assert!(acknowledged_then_crashed(&medium).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn entries_are_readable_before_they_are_durable_and_acknowledged_only_after() {
    let medium = Platter::new();
    medium.set_sync_time(Duration::from_secs(1));
    let mut log = log(&medium.open()).await;
    let (flushed, mut acknowledged) = TypeConfig::oneshot();
    log.append(entries(1, 0..5), IOFlushed::signal(flushed)).await.expect("appended");

    assert_eq!(contents(&mut log).await.entries, entries(1, 0..5));
    tokio::time::sleep(Duration::from_millis(900)).await;
    assert!(acknowledged.try_recv().is_err());
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(matches!(acknowledged.try_recv(), Ok(Ok(()))));
}

/// Ten more appends arrive while the disk is busy with the first, so there are two syncs in all.
#[tokio::test(start_paused = true)]
async fn appends_that_wait_together_share_one_sync() {
    let medium = Platter::new();
    medium.set_sync_time(Duration::from_secs(1));
    let (count, mut flushes) = tokio::sync::mpsc::unbounded_channel();
    let observe = move |flush: Flush| count.send(flush.changes).expect("the test listens");
    let mut log = Log::open(medium.open(), observe).await.expect("opens");
    let mut waiting = Vec::new();
    for index in 0..11 {
        let (flushed, acknowledged) = TypeConfig::oneshot();
        log.append([entry(1, index)], IOFlushed::signal(flushed)).await.expect("appended");
        waiting.push(acknowledged);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    for acknowledged in waiting {
        acknowledged.await.expect("an answer").expect("durable");
    }
    assert_eq!((flushes.recv().await, flushes.recv().await), (Some(1), Some(10)));
}

#[tokio::test]
async fn a_failed_sync_is_reported_and_nothing_is_acknowledged_after_it() {
    let medium = Platter::new();
    let mut log = log(&medium.open()).await;
    log.blocking_append(entries(1, 0..3)).await.expect("a healthy disk");
    medium.fail(Operation::Sync, 0);
    let refused = log.blocking_append([entry(1, 3)]).await.expect_err("the disk failed");
    assert!(refused.to_string().contains("sync memory"), "{refused}");

    // The fault has passed, but writes still fail, because the disk's contents are unknown.
    assert!(log.blocking_append([entry(1, 4)]).await.is_err());
    assert!(log.save_vote(&Vote::new(9, 1)).await.is_err());

    medium.crash(Survives::Nothing);
    assert_eq!(
        contents(&mut crate::bench::log(&medium.open()).await).await.entries,
        entries(1, 0..3)
    );
}

#[tokio::test]
async fn a_full_disk_reports_the_remedy_and_loses_nothing_acknowledged() {
    let medium = Platter::new();
    let mut log = log(&medium.open()).await;
    log.blocking_append(entries(1, 0..3)).await.expect("the disk has space");
    medium.set_capacity(Some(200));
    let refused = log.blocking_append(entries(1, 3..100)).await.expect_err("the disk is full");
    assert!(refused.to_string().contains("free some space"), "{refused}");

    medium.crash(Survives::Nothing);
    medium.set_capacity(None);
    assert_eq!(
        contents(&mut crate::bench::log(&medium.open()).await).await.entries,
        entries(1, 0..3)
    );
}

#[tokio::test]
async fn a_corrupt_entry_fails_the_open_and_is_named() {
    let medium = Platter::new();
    log(&medium.open()).await.blocking_append(entries(1, 0..9)).await.expect("appended");
    medium.flip(&keys::entry(4), 77);
    let refused = Log::open(medium.open(), |_| {}).await.err().expect("refused");
    assert_eq!(refused.to_string(), "log entry 4 does not match its checksum");
}

#[tokio::test]
async fn a_corrupt_vote_fails_the_open_and_is_named() {
    let medium = Platter::new();
    log(&medium.open()).await.save_vote(&Vote::new(2, 1)).await.expect("saved");
    medium.flip(&keys::vote(), 20);
    let refused = Log::open(medium.open(), |_| {}).await.err().expect("refused");
    assert_eq!(refused.to_string(), "the vote does not match its checksum");
}

#[tokio::test]
async fn a_missing_entry_fails_the_open() {
    let medium = Platter::new();
    let disk = medium.open();
    log(&disk).await.blocking_append(entries(1, 0..9)).await.expect("appended");
    let mut writes = node::store::Writes::new();
    writes.delete(keys::entry(4));
    disk.write(writes).await.expect("written");
    let refused = Log::open(disk, |_| {}).await.err().expect("refused");
    assert_eq!(refused.to_string(), "log entry 4 is missing");
}

/// Writing the committed log id costs as much as writing an entry, and no caller waits for it.
#[tokio::test(start_paused = true)]
async fn the_committed_log_id_is_written_with_the_next_entry_or_within_a_second() {
    let disk = Platter::new().open();
    let mut log = log(&disk).await;
    let written = async || disk.get(keys::committed()).await.expect("a disk that works");
    log.blocking_append(entries(1, 0..2)).await.expect("appended");
    log.save_committed(Some(log_id(1, 0))).await.expect("the committed log id is queued");
    sleep(Duration::from_millis(10)).await;
    assert_eq!(written().await, None);
    log.blocking_append(entries(1, 2..3)).await.expect("appended");
    let first = written().await.expect("it is written with the next entry");
    log.save_committed(Some(log_id(1, 2))).await.expect("the committed log id is queued");
    sleep(Duration::from_millis(1_100)).await;
    assert_ne!(written().await.expect("it is written within a second"), first);
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_point_of_a_purge_leaves_a_log_without_gaps() {
    // The purge makes 13 changes: the purged log id, and the deletion of 12 entries.
    for kept in 0..=13 {
        let medium = Platter::new();
        let disk = medium.open();
        let mut before = log(&disk).await;
        before.blocking_append(entries(1, 0..20)).await.expect("appended");
        before.purge(log_id(1, 11)).await.expect("purged");
        // The purge is written in the background. Wait for all of its changes.
        while medium.unsynced() < 13 {
            sleep(Duration::from_millis(10)).await;
        }
        medium.crash(Survives::Changes(kept));

        let found = contents(&mut log(&medium.open()).await).await;
        let expected = if kept == 0 { entries(1, 0..20) } else { entries(1, 12..20) };
        assert_eq!(found.entries, expected, "{kept} changes kept");
    }
}

/// Entries are deleted a few at a time, so that an append does not wait for a thousand deletions.
/// After a crash, the next process deletes the rest.
#[tokio::test(start_paused = true)]
async fn purged_entries_are_eventually_deleted_even_after_a_crash() {
    let medium = Platter::new();
    let left = || {
        let keys = medium.durable_keys().into_iter();
        keys.filter_map(|key| keys::entry_index(&key)).collect::<Vec<_>>()
    };
    let mut before = log(&medium.open()).await;
    before.blocking_append(entries(1, 0..200)).await.expect("appended");
    before.purge(log_id(1, 179)).await.expect("purged");
    // The purge waits up to a second for another write to share.
    sleep(Duration::from_millis(1_100)).await;
    medium.crash(Survives::Everything);
    let cut_short = left();
    assert!((21..200).contains(&cut_short.len()), "{cut_short:?}");

    let after = log(&medium.open()).await;
    sleep(Duration::from_secs(2)).await;
    medium.crash(Survives::Everything);
    assert_eq!(left(), (180..200).collect::<Vec<_>>());
    drop(after);
}

/// A slow disk is never idle, and writes many entries at once.
#[tokio::test(start_paused = true)]
async fn purged_entries_are_deleted_faster_than_new_ones_are_appended() {
    let medium = Platter::new();
    let mut log = log(&medium.open()).await;
    log.blocking_append(entries(1, 0..1_000)).await.expect("appended");
    log.purge(log_id(1, 999)).await.expect("purged");
    for first in (1_000..2_000).step_by(50) {
        log.blocking_append(entries(1, first..first + 50)).await.expect("appended");
    }
    medium.crash(Survives::Everything);
    let left = medium.durable_keys().into_iter().filter_map(|key| keys::entry_index(&key));
    assert_eq!(left.collect::<Vec<_>>(), (1_000..2_000).collect::<Vec<_>>());
}

/// This happens after installing the leader's snapshot. Most of the purged entries never existed.
#[tokio::test(start_paused = true)]
async fn a_purge_far_beyond_the_end_of_the_log_finishes_quickly() {
    let medium = Platter::new();
    let mut log = log(&medium.open()).await;
    log.blocking_append(entries(1, 0..20)).await.expect("appended");
    log.purge(log_id(1, 1_000_000)).await.expect("purged");
    log.blocking_append(entries(1, 1_000_001..1_000_003)).await.expect("appended");
    sleep(Duration::from_secs(2)).await;
    medium.crash(Survives::Everything);
    let left = medium.durable_keys().into_iter().filter_map(|key| keys::entry_index(&key));
    assert_eq!(left.collect::<Vec<_>>(), [1_000_001, 1_000_002]);
}

#[tokio::test]
async fn a_snapshot_restores_the_ledger_and_the_membership() {
    let medium = Platter::new();
    let mut before = machine(&medium.open()).await;
    let members = Membership::new_with_defaults(vec![[1, 2, 3].into()], []);
    let joined = Entry { log_id: log_id(1, 0), payload: EntryPayload::Membership(members.clone()) };
    apply(&mut before, vec![joined]).await;
    apply(&mut before, entries(1, 1..40)).await;
    snapshot(&mut before).await.expect("saved");
    let hash = before.view().read(|applied| applied.ledger.hash());

    medium.crash(Survives::Nothing);

    let after = machine(&medium.open()).await;
    after.view().read(|applied| {
        assert_eq!(applied.last, Some(log_id(1, 39)));
        assert_eq!(applied.ledger.hash(), hash);
        assert_eq!(applied.membership.membership(), &members);
        assert_eq!(applied.membership.membership().get_node(&1), Some(&Endpoints::default()));
    });
}

/// A crash while a snapshot is saved leaves either the previous snapshot or the complete new one.
#[tokio::test]
async fn a_crash_while_saving_a_snapshot_leaves_the_old_or_the_complete_new_one() {
    let mut kept = 0;
    loop {
        let medium = Platter::new();
        let mut before = machine(&medium.open()).await;
        apply(&mut before, entries(1, 0..10)).await;
        snapshot(&mut before).await.expect("saved");
        apply(&mut before, entries(1, 10..20)).await;
        // The second snapshot's header is written and never synced.
        medium.fail(Operation::Sync, 1);
        assert!(snapshot(&mut before).await.is_err());
        let changes = medium.unsynced();
        medium.crash(Survives::Changes(kept));

        let last = machine(&medium.open()).await.view().read(|applied| applied.last);
        assert_eq!(last, Some(log_id(1, if kept == 0 { 9 } else { 19 })), "{kept} changes kept");
        kept += 1;
        if kept > changes {
            break;
        }
    }
}

#[tokio::test]
async fn the_last_two_snapshots_are_kept_and_no_more() {
    let medium = Platter::new();
    let mut machine = machine(&medium.open()).await;
    for round in 0..5 {
        apply(&mut machine, entries(1, round * 10..round * 10 + 10)).await;
        snapshot(&mut machine).await.expect("saved");
    }
    // Old chunks are deleted without a sync, so keep the unsynced changes.
    medium.crash(Survives::Everything);
    let headers = keys::snapshots();
    let kept: Vec<_> =
        medium.durable_keys().iter().filter_map(|key| keys::snapshot_id(key)).collect();
    assert_eq!(kept, [4, 5]);
    let chunks: Vec<_> =
        medium.durable_keys().into_iter().filter(|key| *key > headers.end).collect();
    assert_eq!(chunks, [keys::chunk(4, 0), keys::chunk(5, 0)]);
}

/// Raft requests a snapshot from the task that applies entries, so a wait would block them too.
#[tokio::test]
async fn the_current_snapshot_is_readable_while_the_next_is_written() {
    let medium = Platter::new();
    let mut machine = machine(&medium.open()).await;
    apply(&mut machine, entries(1, 0..10)).await;
    snapshot(&mut machine).await.expect("saved");
    apply(&mut machine, entries(1, 10..20)).await;
    let mut next = machine.get_snapshot_builder().await;
    medium.set_sync_time(Duration::from_secs(3_600));
    let writing = tokio::spawn(async move { next.build_snapshot().await });
    while medium.unsynced() == 0 {
        tokio::task::yield_now().await;
    }
    let current = timeout(Duration::from_secs(60), machine.get_current_snapshot()).await;
    let current = current
        .expect("the request does not wait for the write")
        .expect("readable")
        .expect("present");
    assert_eq!(current.meta.last_log_id, Some(log_id(1, 9)));
    // A second request shares the bytes while the first result is still held.
    let again = machine.get_current_snapshot().await.expect("readable").expect("present");
    assert!(
        Arc::ptr_eq(&current.snapshot.0, &again.snapshot.0),
        "both results must share their bytes"
    );
    writing.abort();
}

#[tokio::test]
async fn a_corrupt_snapshot_fails_the_open_and_is_named() {
    let medium = Platter::new();
    let mut before = machine(&medium.open()).await;
    apply(&mut before, entries(1, 0..10)).await;
    snapshot(&mut before).await.expect("saved");
    medium.flip(&keys::chunk(1, 0), 99);
    let refused = Machine::open(medium.open()).await.err().expect("refused");
    assert_eq!(refused.to_string(), "chunk 0 of snapshot 1 does not match its checksum");
}

#[tokio::test]
async fn a_snapshot_damaged_in_transit_is_not_installed() {
    let mut sender = machine(&Platter::new().open()).await;
    apply(&mut sender, entries(1, 0..10)).await;
    snapshot(&mut sender).await.expect("saved");
    let mut sent = sender.get_current_snapshot().await.expect("readable").expect("present");
    let mut bytes = sent.snapshot.0.to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    sent.snapshot.0 = bytes.into();

    let mut receiver = machine(&Platter::new().open()).await;
    let refused = receiver.install_snapshot(&sent.meta, sent.snapshot).await.expect_err("refused");
    assert!(refused.to_string().contains("damaged"), "{refused}");
    assert_eq!(receiver.view().read(|applied| applied.last), None);
}

#[tokio::test]
async fn an_old_process_cannot_write_after_the_disk_was_opened_anew() {
    let medium = Platter::new();
    let mut old = log(&medium.open()).await;
    let mut new = log(&medium.open()).await;
    assert!(old.blocking_append([entry(1, 0)]).await.is_err());
    new.blocking_append([entry(1, 0)]).await.expect("appended");
}

#[tokio::test]
async fn entries_evicted_from_the_cache_are_read_from_the_disk() {
    let medium = Platter::new();
    let mut log = log(&medium.open()).await;
    // More entries than the log's cache holds.
    for from in (0..20_000).step_by(500) {
        log.blocking_append(entries(1, from..from + 500)).await.expect("appended");
    }
    let mut reader = log.get_log_reader().await;
    assert_eq!(reader.try_get_log_entries(5..20_000).await.expect("read"), entries(1, 5..20_000));
    let some = reader.limited_get_log_entries(100, 20_000).await.expect("read");
    assert!(!some.is_empty() && some.len() < 19_900);
    assert_eq!(some, entries(1, 100..100 + some.len() as u64));
}

//! Crash points. A node can crash before a write, between the write and its sync, or after the
//! sync but before the sync returns.
//!
//! A wrapper around the disk detects the armed crash point. It then blocks the disk call forever,
//! and the simulator crashes the machine before the next step.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use node::store::sim_disk::Survives;
use node::store::{Disk, DiskFuture, Key, Limit, Pair, Write, Writes, entry, keys};
use openraft::EntryPayload;

/// The kind of data that a write changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WriteKind {
    /// The Raft vote.
    Vote,
    /// Log entries.
    Entry,
    /// A log entry that changes the membership.
    Membership,
    /// A truncation or purge of the log.
    Removal,
    /// The committed log id.
    Committed,
    /// The last purged log id.
    Purged,
    /// A peer's acknowledged watermark: the term and log index that the peer has acknowledged.
    Promise,
    /// A chunk of a snapshot.
    Chunk,
    /// The header of a snapshot, which makes its chunks valid.
    Snapshot,
    /// A page of the usage history.
    Page,
    /// The marker for missing history pages.
    Missing,
}

impl WriteKind {
    pub(crate) const ALL: [Self; 11] = [
        Self::Vote,
        Self::Entry,
        Self::Membership,
        Self::Removal,
        Self::Committed,
        Self::Purged,
        Self::Promise,
        Self::Chunk,
        Self::Snapshot,
        Self::Page,
        Self::Missing,
    ];

    /// Returns whether the fault schedule waits 30 s instead of 5 s for such a write.
    pub(crate) fn is_rare(self) -> bool {
        !matches!(self, Self::Vote | Self::Entry | Self::Committed | Self::Promise)
    }

    fn of(write: &Write) -> Option<Self> {
        let key = match write {
            Write::Put(key, value) if is_membership(key, value) => return Some(Self::Membership),
            Write::Put(key, _) => key,
            Write::Delete(key) | Write::DeleteRange(Range { start: key, .. })
                if keys::entry_index(key).is_some() =>
            {
                return Some(Self::Removal);
            }
            Write::Delete(_) | Write::DeleteRange(_) => return None,
        };
        Some(match *key.first()? {
            keys::VOTE => Self::Vote,
            keys::COMMITTED => Self::Committed,
            keys::PURGED => Self::Purged,
            keys::MEMORY => Self::Promise,
            keys::ENTRY => Self::Entry,
            keys::SNAPSHOT => Self::Snapshot,
            keys::CHUNK => Self::Chunk,
            keys::PAGE => Self::Page,
            keys::MISSING => Self::Missing,
            _ => return None,
        })
    }
}

fn is_membership(key: &Key, value: &[u8]) -> bool {
    let entry = keys::entry_index(key).and_then(|index| entry::decode(index, value).ok());
    entry.is_some_and(|entry| matches!(entry.payload, EntryPayload::Membership(_)))
}

/// The phase of a write at which the node crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Point {
    /// Before the write reaches the disk.
    BeforeWrite,
    /// Written, not synced.
    BeforeSync,
    /// Synced, but the sync has not returned.
    AfterSync,
}

impl Point {
    pub(crate) const ALL: [Self; 3] = [Self::BeforeWrite, Self::BeforeSync, Self::AfterSync];
}

/// The number of crashes at each crash point, by a name such as `Entry BeforeSync`.
pub type CrashPointCounts = BTreeMap<String, u64>;

/// The number of distinct crash points.
pub const CRASH_POINTS: usize = WriteKind::ALL.len() * Point::ALL.len();

/// A machine's armed and triggered crash point. Clones share their state.
#[derive(Debug, Clone, Default)]
pub(crate) struct CrashTrigger(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    armed: Option<(WriteKind, Point, Survives)>,
    triggered: Option<(WriteKind, Point, Survives)>,
    /// The kinds of data written since the last sync.
    unsynced: BTreeSet<WriteKind>,
}

impl CrashTrigger {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Arms a crash point, and replaces any that was armed.
    pub(crate) fn arm(&self, kind: WriteKind, point: Point, survives: Survives) {
        self.state().armed = Some((kind, point, survives));
    }

    pub(crate) fn disarm(&self) {
        self.state().armed = None;
    }

    /// Returns and clears the crash point that was triggered, if any.
    pub(crate) fn take_triggered(&self) -> Option<(WriteKind, Point, Survives)> {
        self.state().triggered.take()
    }

    /// Wraps the disk for a process that is starting.
    pub(crate) fn wrap(&self, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        self.state().unsynced.clear();
        Arc::new(CrashPointDisk { disk, crash_trigger: self.clone() })
    }

    /// Triggers the armed crash point and never returns, if it matches `kinds` and `reached`.
    async fn crash_if_armed(&self, kinds: &BTreeSet<WriteKind>, reached: Point) {
        {
            let mut state = self.state();
            match state.armed {
                Some((kind, point, _)) if point == reached && kinds.contains(&kind) => {
                    state.triggered = state.armed.take();
                }
                _ => return,
            }
        }
        pending().await
    }
}

struct CrashPointDisk {
    disk: Arc<dyn Disk>,
    crash_trigger: CrashTrigger,
}

impl Disk for CrashPointDisk {
    fn get(&self, key: Key) -> DiskFuture<'_, Option<Vec<u8>>> {
        self.disk.get(key)
    }

    fn scan(&self, range: Range<Key>, limit: Limit) -> DiskFuture<'_, Vec<Pair>> {
        self.disk.scan(range, limit)
    }

    fn write(&self, writes: Writes) -> DiskFuture<'_, ()> {
        Box::pin(async move {
            let kinds: BTreeSet<WriteKind> = writes.iter().filter_map(WriteKind::of).collect();
            self.crash_trigger.crash_if_armed(&kinds, Point::BeforeWrite).await;
            self.disk.write(writes).await?;
            self.crash_trigger.state().unsynced.extend(kinds);
            Ok(())
        })
    }

    fn sync(&self) -> DiskFuture<'_, ()> {
        Box::pin(async move {
            let kinds = std::mem::take(&mut self.crash_trigger.state().unsynced);
            self.crash_trigger.crash_if_armed(&kinds, Point::BeforeSync).await;
            self.disk.sync().await?;
            self.crash_trigger.crash_if_armed(&kinds, Point::AfterSync).await;
            Ok(())
        })
    }
}

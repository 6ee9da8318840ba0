//! The Raft log on a [`Disk`]: the entries, the vote, and the committed and purged log ids.
//!
//! Every change goes through one queue to the [`flusher`]. It writes all queued changes, syncs once
//! and completes them in order (group commit). Votes and appends therefore reach the disk in the
//! order in which Raft issued them, and are acknowledged only when they are durable.
//!
//! Recent entries are cached in memory, so replication rarely reads from the disk.

mod flusher;
mod purge_queue;
mod sync_time;
mod window;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::flusher::{Done, Pending, Progress};
use self::purge_queue::PurgeQueue;
use self::window::Window;
use super::frame::Damaged;
use super::{Disk, Key, Limit, Writes, entry, keys};
use crate::base::raft_types::format::{Encoded, Record};
use crate::base::raft_types::{Entry, LogId, TypeConfig, Vote};
use crate::store::peer_watermarks::Memory;
use crate::store::watermark::Promise;

/// The size of one message to a lagging follower. Messages are pipelined, so small ones fill a fast
/// link too, and on a slow link each answer shows progress.
const REPLICATION_LIMIT: Limit = Limit { pairs: 512, bytes: 64 << 10 };
/// The size of one scan while the log is loaded.
const LOAD_LIMIT: Limit = Limit { pairs: 4_096, bytes: 8 << 20 };

/// The statistics of one synced flush, for metrics.
#[derive(Debug, Clone, Copy)]
pub struct Flush {
    /// How many changes shared the sync.
    pub changes: usize,
    /// The time to write and sync the changes.
    pub took: Duration,
}

/// The log. Clones share it.
#[derive(Clone)]
pub struct Log(Arc<Shared>);

/// Reads the log for replication and for applying.
#[derive(Clone)]
pub struct LogReader(Arc<Shared>);

struct Shared {
    disk: Arc<dyn Disk>,
    progress: Arc<Progress>,
    memory: Memory,
    state: Mutex<State>,
}

/// The log as Raft sees it, including changes that the flusher has not written yet.
struct State {
    vote: Option<Vote>,
    /// When a vote last became durable, and how long that took.
    voted: Option<(Instant, Duration)>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    /// Index of the first entry; `None` when there are no entries.
    first: Option<u64>,
    /// The id of the last entry or, if there are no entries, of the last purged one.
    last: Option<LogId>,
    window: Window,
    /// The number of truncations, by which a read detects a concurrent one.
    truncations: u64,
    /// The sequence number of the latest append.
    appends: u64,
    queue: mpsc::UnboundedSender<Pending>,
}

impl Log {
    /// Opens the log on `disk`, checking every entry.
    ///
    /// `observe` is called after each flush that was synced.
    ///
    /// # Errors
    /// The disk fails, or a record is damaged or missing. The node must then not start, because it
    /// may have lost data that it acknowledged.
    pub async fn open(
        disk: Arc<dyn Disk>,
        observe: impl Fn(Flush) + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (queue, pending) = mpsc::unbounded_channel();
        let mut state = State {
            vote: read_record(&*disk, keys::vote()).await?,
            voted: None,
            committed: read_record(&*disk, keys::committed()).await?,
            purged: read_record(&*disk, keys::purged()).await?,
            first: None,
            last: None,
            window: Window::new(),
            truncations: 0,
            appends: 0,
            queue,
        };
        state.last = state.purged;
        load(&*disk, &mut state).await?;
        let memory = Memory::load(&*disk).await?;
        // The previous process may have left unsynced writes. Sync them, because from here on they
        // count toward the watermark.
        let progress = Arc::new(Progress::default());
        progress.sync_time.measure(disk.sync()).await?;
        progress.advance_durable(state.last);
        tokio::spawn(flusher::run(
            Arc::clone(&disk),
            pending,
            Arc::clone(&progress),
            memory.clone(),
            Box::new(observe),
        ));
        if let Some(purged) = state.purged {
            // Finish the previous process's purge. No append is waiting yet, so delete all at once.
            state.send(delete(..=purged.index), false, Done::Nobody)?;
        }
        Ok(Self(Arc::new(Shared { disk, progress, memory, state: Mutex::new(state) })))
    }

    /// Returns this node's watermark, which covers only durable data.
    pub fn promise(&self) -> Promise {
        // Read the log id first. A vote that is saved in between outranks all earlier entries. In
        // the other order, entries of a term whose vote was not read would give too low a result.
        let last = self.0.progress.durable();
        let term = self.0.state().vote.map_or(0, |vote| vote.leader_id().term);
        Promise::new(term, last)
    }

    /// Returns the last saved vote. Its `committed` flag may not be durable yet.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.0.state().vote
    }

    /// Returns whether the election of this node's last vote may still succeed. The other voters
    /// need `round_trip`, and up to two syncs that take as long as this node's did.
    pub(crate) fn is_electing(&self, round_trip: Duration) -> bool {
        let state = self.0.state();
        let syncs = if state.vote.is_some_and(|vote| vote.is_committed()) { 0 } else { 2 };
        state.voted.is_some_and(|(at, took)| at.elapsed() < round_trip + syncs * took)
    }

    pub(crate) fn sync_time(&self) -> &sync_time::SyncTime {
        &self.0.progress.sync_time
    }

    /// Returns the first log id in `entries` for which this log has a different entry. That shows
    /// data loss on the leader, because a term has one leader and it writes each log id once.
    ///
    /// Only the cached entries are compared, so this never reads from the disk.
    pub(crate) fn contradicts(&self, entries: &[Entry]) -> Option<LogId> {
        let state = self.0.state();
        let differs = |entry: &&Entry| {
            let held = state.window.get(entry.log_id.index);
            held.is_some_and(|held| held.log_id == entry.log_id && held != *entry)
        };
        entries.iter().find(differs).map(|entry| entry.log_id)
    }

    /// Returns the watermarks that this node has recorded for its peers. The flusher writes them
    /// with the log's next sync.
    pub fn memory(&self) -> Memory {
        self.0.memory.clone()
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the consecutive entries of `range` that the log has, up to `limit`.
    async fn read(&self, range: impl RangeBounds<u64>, limit: Limit) -> io::Result<Vec<Entry>> {
        loop {
            let (wanted, tail, truncations) = {
                let state = self.state();
                let Some(range) = state.present(&range) else {
                    return Ok(Vec::new());
                };
                let in_memory = state.window.first().unwrap_or(range.end).min(range.end);
                if range.start >= in_memory {
                    return Ok(state.window.read(range, limit));
                }
                let tail = if limit == Limit::NONE && in_memory < range.end {
                    state.window.read(in_memory..range.end, limit)
                } else {
                    Vec::new()
                };
                (range.start..in_memory, tail, state.truncations)
            };
            let pairs = self.disk.scan(keys::entries(wanted.clone()), limit).await?;
            {
                let state = self.state();
                let purged = state.purged.is_some_and(|purged| purged.index >= wanted.start);
                if purged || state.truncations != truncations {
                    // A concurrent purge or truncation may have made the scan inconsistent. Retry.
                    continue;
                }
            }
            let mut entries = Vec::with_capacity(pairs.len() + tail.len());
            for (index, (key, value)) in wanted.clone().zip(pairs) {
                if keys::entry_index(&key) != Some(index) {
                    return Err(Damaged::missing(&keys::entry(index)).into());
                }
                entries.push(entry::decode(index, &value)?);
            }
            let next_index = wanted.start + entries.len() as u64;
            if entries.is_empty() || (limit == Limit::NONE && next_index < wanted.end) {
                return Err(Damaged::missing(&keys::entry(next_index)).into());
            }
            entries.extend(tail);
            return Ok(entries);
        }
    }
}

impl State {
    /// Returns the part of `range` that the log has, if any.
    fn present(&self, range: &impl RangeBounds<u64>) -> Option<Range<u64>> {
        let (first, last) = (self.first?, self.last?);
        let start = match range.start_bound() {
            Bound::Included(&index) => index,
            Bound::Excluded(&index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&index) => index.saturating_add(1),
            Bound::Excluded(&index) => index,
            Bound::Unbounded => u64::MAX,
        };
        let present = start.max(first)..end.min(last.index + 1);
        (!present.is_empty()).then_some(present)
    }

    /// Queues `writes` after all earlier changes.
    fn send(&self, writes: Writes, sync: bool, done: Done) -> io::Result<()> {
        self.queue_up(Pending { writes, sync, done, append: 0, last: None, purged: None })
    }

    fn queue_up(&self, pending: Pending) -> io::Result<()> {
        self.queue
            .send(pending)
            .map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, "the log's flusher has stopped"))
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + openraft::OptionalSend,
    {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        self.0.read(range, Limit::NONE).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.0.read(start..end, REPLICATION_LIMIT).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.0.state().vote)
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.0.state();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader(Arc::clone(&self.0))
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let key = keys::vote();
        let mut writes = Writes::new();
        writes.put(key.clone(), entry::encode_record(&key, &Record(*vote))?);
        self.0.progress.check()?;
        // Only the `committed` flag changes, so do not block Raft on a sync. A node that loses the
        // flag in a crash still cannot vote twice.
        if self.vote().is_some_and(|own| own.leader_id() == vote.leader_id()) {
            let mut state = self.0.state();
            state.vote = Some(*vote);
            return state.send(writes, false, Done::Deferred);
        }
        let began = Instant::now();
        let (done, saved) = oneshot::channel();
        self.0.state().send(writes, true, Done::Answer(done))?;
        saved.await.map_err(|_| {
            io::Error::new(io::ErrorKind::BrokenPipe, "the log's flusher has stopped")
        })??;
        let mut state = self.0.state();
        state.vote = Some(*vote);
        state.voted = Some((Instant::now(), began.elapsed()));
        Ok(())
    }

    /// Defers the write until the next flush, because a separate write costs as much as an entry's.
    /// Losing the value only delays a restarted node briefly. Committed entries are on a quorum's
    /// disks, and linearizable reads wait for them.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let key = keys::committed();
        let mut writes = Writes::new();
        match committed {
            Some(id) => writes.put(key.clone(), entry::encode_record(&key, &Record(id))?),
            None => writes.delete(key),
        }
        self.0.progress.check()?;
        let mut state = self.0.state();
        state.committed = committed;
        state.send(writes, false, Done::Deferred)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.0.state().committed)
    }

    /// Returns once the entries are readable; `callback` is called once they
    /// are durable.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + openraft::OptionalSend,
        I::IntoIter: openraft::OptionalSend,
    {
        self.0.progress.check()?;
        let mut writes = Writes::new();
        let mut encoded = Vec::new();
        for entry in entries {
            let value = entry::encode(&entry)?;
            encoded.push((entry.clone(), value.len()));
            writes.put(keys::entry(entry.log_id.index), value);
        }
        let mut state = self.0.state();
        let mut last = state.last;
        for (entry, _) in &encoded {
            // Raft never leaves a gap, but one could not be repaired later.
            if last.is_some_and(|last| entry.log_id.index != last.index + 1) {
                let why = format!("log entry {} would not follow {last:?}", entry.log_id.index);
                return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
            }
            last = Some(entry.log_id);
        }
        state.appends += 1;
        let append = state.appends;
        for (entry, bytes) in encoded {
            state.first.get_or_insert(entry.log_id.index);
            state.window.push(entry, bytes, append);
        }
        state.last = last;
        state.window.trim(self.0.progress.appended());
        let done = Done::Flushed(callback);
        state.queue_up(Pending { writes, sync: true, done, append, last, purged: None })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.0.progress.check()?;
        let mut state = self.0.state();
        let from = last.map_or(0, |last| last.index + 1);
        state.window.truncate(from);
        state.truncations += 1;
        state.first = state.first.filter(|first| *first < from);
        // The log may already end before `last`.
        state.last = state.last.min(last).max(state.purged);
        state.send(delete(from..), false, Done::Nobody)
    }

    async fn purge(&mut self, id: LogId) -> io::Result<()> {
        self.0.progress.check()?;
        let key = keys::purged();
        let mut writes = Writes::new();
        // Write only the purged log id. The flusher deletes the entries after that, so a crash in
        // between can leave extra entries, but never a gap.
        writes.put(key.clone(), entry::encode_record(&key, &Record(id))?);
        // The purged entries are in a snapshot, which is durable before the purge.
        self.0.progress.advance_durable(Some(id));
        let mut state = self.0.state();
        state.purged = Some(id);
        let on_disk = state.present(&(..=id.index)).unwrap_or_default();
        let purged = Some(PurgeQueue::new(on_disk, state.window.purge(id.index)));
        if state.last.is_none_or(|last| last.index <= id.index) {
            state.last = Some(id);
            state.first = None;
        } else {
            state.first = state.first.map(|first| first.max(id.index + 1));
        }
        let done = Done::Deferred;
        state.queue_up(Pending { writes, sync: false, done, append: 0, last: None, purged })
    }
}

fn delete(range: impl RangeBounds<u64>) -> Writes {
    let mut writes = Writes::new();
    writes.delete_range(keys::entries(range));
    writes
}

async fn read_record<T: Encoded>(disk: &dyn Disk, key: Key) -> io::Result<Option<T>> {
    let value = disk.get(key.clone()).await?;
    let record = value.map(|value| entry::decode_record(&key, &value)).transpose()?;
    Ok(record.map(|Record(value)| value))
}

/// Reads and checks every entry, and caches the latest in the window.
async fn load(disk: &dyn Disk, state: &mut State) -> io::Result<()> {
    let mut next = state.purged.map_or(0, |purged| purged.index + 1);
    loop {
        let pairs = disk.scan(keys::entries(next..), LOAD_LIMIT).await?;
        if pairs.is_empty() {
            return Ok(());
        }
        for (key, value) in pairs {
            if keys::entry_index(&key) != Some(next) {
                return Err(Damaged::missing(&keys::entry(next)).into());
            }
            let entry = entry::decode(next, &value)?;
            if state.last.is_some_and(|last| last > entry.log_id) {
                return Err(Damaged::body(&key, "its term is older than its predecessor's").into());
            }
            state.first.get_or_insert(next);
            state.last = Some(entry.log_id);
            state.window.push(entry, value.len(), 0);
            state.window.trim(0);
            next += 1;
        }
    }
}

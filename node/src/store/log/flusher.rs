//! The one writer of the log: drains the queue, writes and syncs once, answers in order.
//!
//! What has time goes with the next change that somebody waits for.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::Flush;
use super::leftovers::Leftovers;
use super::sync_time::SyncTime;
use crate::base::raft_types::{LogId, TypeConfig};
use crate::store::peer_watermarks::Memory;
use crate::store::{Disk, DiskError, Writes};

/// Changes that share one sync at most, so that the first does not wait for a flood.
const MERGED_MAX: usize = 1_024;

/// What has time, and notes about the others' promises, are taken to the disk after so
/// long when nothing else carries them there.
const REST_MAX: Duration = Duration::from_secs(1);

/// From one sweep of what was purged to the next while nothing else is written.
const SWEEP_EVERY: Duration = Duration::from_millis(20);

/// A change on its way to the disk.
pub(super) struct Pending {
    pub(super) writes: Writes,
    /// Whether it counts only once it is durable.
    pub(super) sync: bool,
    pub(super) done: Done,
    /// Number of the append, 0 for other changes.
    pub(super) append: u64,
    /// The last entry that an append brings.
    pub(super) last: Option<LogId>,
    /// What a purge lets go of.
    pub(super) purged: Option<Leftovers>,
}

impl Pending {
    fn has_time(&self) -> bool {
        matches!(self.done, Done::Whenever)
    }
}

/// Who is told.
pub(super) enum Done {
    /// Raft, which waits for entries to be durable.
    Flushed(IOFlushed<TypeConfig>),
    /// The caller.
    Answer(oneshot::Sender<Result<(), DiskError>>),
    /// Nobody waits; a failure shows in whatever comes after.
    Nobody,
    /// Nobody waits, and nothing that is written elsewhere leans on it.
    Whenever,
}

impl Done {
    fn tell(self, result: Result<(), DiskError>) {
        match self {
            Self::Flushed(callback) => callback.io_completed(result.map_err(Into::into)),
            Self::Answer(caller) => drop(caller.send(result)),
            Self::Nobody | Self::Whenever => {}
        }
    }
}

/// How far the flusher has come.
#[derive(Default)]
pub(super) struct Progress {
    appended: AtomicU64,
    /// The greatest log id that was ever durable. Entries may have been cut off
    /// since; those of the current term never are, and only they are promised.
    durable: Mutex<Option<LogId>>,
    failed: OnceLock<DiskError>,
    pub(super) sync_time: SyncTime,
}

impl Progress {
    /// Number of the last append that is on the disk.
    pub(super) fn appended(&self) -> u64 {
        self.appended.load(Ordering::Acquire)
    }

    /// The greatest log id that was ever durable.
    pub(super) fn durable(&self) -> Option<LogId> {
        *self.durable.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Everything up to `last` is durable.
    pub(super) fn reach(&self, last: Option<LogId>) {
        let mut durable = self.durable.lock().unwrap_or_else(PoisonError::into_inner);
        *durable = (*durable).max(last);
    }

    /// The disk has failed, for good.
    fn fail(&self, error: &DiskError) {
        if self.failed.set(error.clone()).is_ok() {
            tracing::error!(%error, "the log cannot be written; this node must stop");
        }
    }

    /// Refuses once the disk has failed: nothing after that can be promised.
    pub(super) fn check(&self) -> Result<(), DiskError> {
        self.failed.get().cloned().map_or(Ok(()), Err)
    }
}

/// Runs until the last [`super::Log`] and reader are gone.
pub(super) async fn run(
    disk: Arc<dyn Disk>,
    mut queue: mpsc::UnboundedReceiver<Pending>,
    progress: Arc<Progress>,
    memory: Memory,
    observe: Box<dyn Fn(Flush) + Send + Sync>,
) {
    let (mut pending, mut leftovers) = (Vec::new(), Leftovers::default());
    let mut rest_ends = Instant::now() + REST_MAX;
    loop {
        let sweeps = (!leftovers.is_empty()).then(|| Instant::now() + SWEEP_EVERY);
        let wakes = sweeps.map_or(rest_ends, |sweeps| sweeps.min(rest_ends));
        let arrived = queue.recv_many(&mut pending, MERGED_MAX);
        match tokio::time::timeout_at(wakes, arrived).await {
            Ok(0) if pending.is_empty() => return,
            Ok(1..) if pending.iter().all(Pending::has_time) => continue,
            Err(_) if wakes < rest_ends => {
                let swept = leftovers.sweep(0);
                if progress.check().is_ok()
                    && let Err(error) = progress.sync_time.measure(disk.write(swept)).await
                {
                    progress.fail(&error);
                }
                continue;
            }
            Ok(_) | Err(_) => rest_ends = Instant::now() + REST_MAX,
        }
        if pending.is_empty() && !memory.has_unwritten() {
            continue;
        }
        let changes = pending.iter().map(|change| change.writes.iter().count()).sum();
        let swept = leftovers.sweep(changes);
        let result = match progress.check() {
            Ok(()) => {
                let flush = flush(&*disk, swept, &mut pending, &memory, &*observe);
                progress.sync_time.measure(flush).await
            }
            failed => failed,
        };
        match &result {
            Ok(()) => {
                let purges = pending.iter_mut().filter_map(|change| change.purged.take());
                purges.for_each(|purged| leftovers.add(purged));
                progress.reach(pending.iter().filter_map(|change| change.last).max());
                if let Some(append) = pending.iter().map(|change| change.append).max() {
                    progress.appended.fetch_max(append, Ordering::Release);
                }
            }
            Err(error) => progress.fail(error),
        }
        pending.drain(..).for_each(|change| change.done.tell(result.clone()));
    }
}

async fn flush(
    disk: &dyn Disk,
    mut writes: Writes,
    pending: &mut [Pending],
    memory: &Memory,
    observe: &(dyn Fn(Flush) + Send + Sync),
) -> Result<(), DiskError> {
    for change in pending.iter_mut() {
        writes.append(std::mem::take(&mut change.writes));
    }
    let notes_too = pending.iter().all(Pending::has_time) && memory.has_unwritten();
    if !notes_too && !pending.iter().any(|change| change.sync) {
        return disk.write(writes).await;
    }
    memory.write_behind(&mut writes);
    let begun = Instant::now();
    disk.commit(writes).await?;
    observe(Flush { changes: pending.len(), took: begun.elapsed() });
    Ok(())
}

//! An in-memory disk with fault injection, for the simulator and the crash tests.
//!
//! A [`Platter`] is the storage medium, which outlives processes. [`Platter::open`] returns the
//! [`Disk`] of one process. A test keeps the `Platter` to inject faults: crashes that lose or tear
//! unsynced writes, IO errors, a full disk, flipped bits and slow syncs.
//!
//! This module starts no thread and uses only tokio's clock.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{Disk, DiskError, DiskFuture, Key, Limit, Operation, Pair, Write, Writes};

/// A simulated storage medium, and the handle for injecting faults. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Platter(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    durable: BTreeMap<Key, Vec<u8>>,
    /// The contents that reads return: `durable` with `unsynced` applied.
    visible: BTreeMap<Key, Vec<u8>>,
    unsynced: Vec<Write>,
    /// The number of changes that were written before the first of `unsynced`.
    unsynced_offset: usize,
    syncs: u64,
    /// A generation number. Each open, crash or restore raises it, which invalidates older handles.
    generation: u64,
    failed: Option<DiskError>,
    faults: Faults,
}

#[derive(Debug, Default)]
struct Faults {
    operations: BTreeMap<Operation, u64>,
    capacity: Option<usize>,
    sync_time: Duration,
    syncs_lie: bool,
    /// The number of coming nonempty reads that return only half of each value.
    short_reads: u64,
}

/// How many of the unsynced changes survive a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survives {
    /// None of them.
    Nothing,
    /// This many, from the oldest on, even if that splits a batch.
    Changes(usize),
    /// All of them, as when the process dies but the machine keeps running.
    Everything,
}

impl Platter {
    /// Returns an empty disk without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens the disk for a new process. Operations on earlier handles fail from now on.
    pub fn open(&self) -> Arc<dyn Disk> {
        let mut state = self.state();
        state.generation += 1;
        state.failed = None;
        Arc::new(Handle { generation: state.generation, medium: self.clone() })
    }

    /// Simulates a power failure. Unsynced changes are lost, except those that `survives` selects.
    pub fn crash(&self, survives: Survives) {
        let mut state = self.state();
        let unsynced = std::mem::take(&mut state.unsynced);
        state.unsynced_offset += unsynced.len();
        let kept = match survives {
            Survives::Nothing => 0,
            Survives::Changes(changes) => changes.min(unsynced.len()),
            Survives::Everything => unsynced.len(),
        };
        unsynced.into_iter().take(kept).for_each(|change| apply(&mut state.durable, change));
        state.visible = state.durable.clone();
        state.generation += 1;
    }

    /// Returns an independent copy of the durable contents, like a backup of the data directory.
    pub fn copy(&self) -> Self {
        let durable = self.state().durable.clone();
        let visible = durable.clone();
        Self(Arc::new(Mutex::new(State { durable, visible, ..State::default() })))
    }

    /// Replaces the contents with the durable contents of `copy`, and invalidates open handles.
    pub fn restore(&self, copy: &Self) {
        let durable = copy.state().durable.clone();
        let mut state = self.state();
        state.unsynced_offset += state.unsynced.len();
        state.unsynced.clear();
        state.visible = durable.clone();
        state.durable = durable;
        state.generation += 1;
    }

    /// Returns the number of changes that a crash could lose now.
    pub fn unsynced(&self) -> usize {
        self.state().unsynced.len()
    }

    /// Makes `operation` fail with EIO once, after `successes` more successes.
    pub fn fail(&self, operation: Operation, successes: u64) {
        self.state().faults.operations.insert(operation, successes);
    }

    /// Limits the disk to `bytes` of keys and values. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<usize>) {
        self.state().faults.capacity = bytes;
    }

    /// Makes the next `reads` nonempty reads return only half of each value.
    pub fn shorten_reads(&self, reads: u64) {
        self.state().faults.short_reads = reads;
    }

    /// Cancels the pending faults of [`fail`](Self::fail) and
    /// [`shorten_reads`](Self::shorten_reads).
    pub fn mend(&self) {
        let mut state = self.state();
        state.faults.operations.clear();
        state.faults.short_reads = 0;
    }

    /// Returns whether a write has failed with ENOSPC since the disk was last opened.
    pub fn is_full(&self) -> bool {
        let state = self.state();
        state.failed.as_ref().is_some_and(|error| error.kind() == io::ErrorKind::StorageFull)
    }

    /// Returns the total size of the keys and values, including unsynced changes.
    pub fn bytes(&self) -> usize {
        self.state().bytes()
    }

    /// Sets the duration of every sync.
    pub fn set_sync_time(&self, time: Duration) {
        self.state().faults.sync_time = time;
    }

    /// Returns the number of completed syncs.
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// Makes syncs report success without making anything durable. This simulates a missing sync,
    /// so a valid durability test must fail with it.
    pub fn set_syncs_lie(&self, lie: bool) {
        self.state().faults.syncs_lie = lie;
    }

    /// Flips bit `bit` (modulo its size) of the value under `key`, if there is one.
    pub fn flip(&self, key: &[u8], bit: usize) {
        let mut state = self.state();
        let State { durable, visible, .. } = &mut *state;
        for map in [durable, visible] {
            if let Some(value) = map.get_mut(key).filter(|value| !value.is_empty()) {
                let bit = bit % (value.len() * 8);
                value[bit / 8] ^= 1 << (bit % 8);
            }
        }
    }

    /// Replaces the value under `key` with `to` if it equals `from`. The durable value and the
    /// readable value are compared separately.
    pub fn exchange(&self, key: &[u8], from: &[u8], to: &[u8]) {
        let mut state = self.state();
        let State { durable, visible, .. } = &mut *state;
        for map in [durable, visible] {
            if let Some(value) = map.get_mut(key).filter(|value| value.as_slice() == from) {
                *value = to.to_vec();
            }
        }
    }

    /// Returns the durable value under `key`.
    pub fn durable(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.state().durable.get(key).cloned()
    }

    /// Returns the last durable key in `range`.
    pub fn last_durable(&self, range: Range<Key>) -> Option<Key> {
        self.state().durable.range(range).next_back().map(|(key, _)| key.clone())
    }

    /// Returns all durable keys, in order.
    pub fn durable_keys(&self) -> Vec<Key> {
        self.state().durable.keys().cloned().collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Fails if the handle is stale, the disk has failed, or an injected fault is due.
    fn admit(&mut self, generation: u64, operation: Operation) -> Result<(), DiskError> {
        if generation != self.generation {
            return Err(error(operation, io::ErrorKind::Other, "this process has crashed"));
        }
        if operation != Operation::Read
            && let Some(failed) = &self.failed
        {
            return Err(failed.clone());
        }
        match self.faults.operations.get_mut(&operation) {
            None => Ok(()),
            Some(0) => {
                self.faults.operations.remove(&operation);
                Err(self.fail(operation, io::ErrorKind::Other, "input/output error (EIO)"))
            }
            Some(successes) => {
                *successes -= 1;
                Ok(())
            }
        }
    }

    fn fail(&mut self, operation: Operation, kind: io::ErrorKind, why: &str) -> DiskError {
        let failed = error(operation, kind, why);
        if operation != Operation::Read {
            self.failed = Some(failed.clone());
        }
        failed
    }

    /// Halves the values in `found` if a short read is due.
    fn read(&mut self, found: impl IntoIterator<Item = Pair>) -> impl Iterator<Item = Pair> {
        let mut found = found.into_iter().peekable();
        let short = found.peek().is_some() && self.faults.short_reads > 0;
        self.faults.short_reads -= u64::from(short);
        found.map(move |(key, mut value)| {
            value.truncate(if short { value.len() / 2 } else { value.len() });
            (key, value)
        })
    }

    fn bytes(&self) -> usize {
        self.visible.iter().map(|(key, value)| key.len() + value.len()).sum()
    }
}

/// One process's handle to a [`Platter`].
#[derive(Debug)]
struct Handle {
    medium: Platter,
    generation: u64,
}

impl Disk for Handle {
    fn get(&self, key: Key) -> DiskFuture<'_, Option<Vec<u8>>> {
        Box::pin(async move {
            let mut state = self.medium.state();
            state.admit(self.generation, Operation::Read)?;
            let found = state.visible.get(&key).cloned();
            Ok(state.read(found.map(|value| (key, value))).next().map(|(_, value)| value))
        })
    }

    fn scan(&self, range: Range<Key>, limit: Limit) -> DiskFuture<'_, Vec<Pair>> {
        Box::pin(async move {
            let mut state = self.medium.state();
            state.admit(self.generation, Operation::Read)?;
            if range.is_empty() {
                return Ok(Vec::new());
            }
            let pairs = state.visible.range(range).map(|(key, value)| (key.clone(), value.clone()));
            let found: Vec<_> = limit.take(pairs).collect();
            Ok(state.read(found).collect())
        })
    }

    fn write(&self, writes: Writes) -> DiskFuture<'_, ()> {
        Box::pin(async move {
            let mut state = self.medium.state();
            state.admit(self.generation, Operation::Write)?;
            for change in writes {
                apply(&mut state.visible, change.clone());
                state.unsynced.push(change);
                if state.faults.capacity.is_some_and(|capacity| state.bytes() > capacity) {
                    let full = "no space left on device (ENOSPC)";
                    return Err(state.fail(Operation::Write, io::ErrorKind::StorageFull, full));
                }
            }
            Ok(())
        })
    }

    fn sync(&self) -> DiskFuture<'_, ()> {
        Box::pin(async move {
            let (covered, time) = {
                let mut state = self.medium.state();
                state.admit(self.generation, Operation::Sync)?;
                (state.unsynced_offset + state.unsynced.len(), state.faults.sync_time)
            };
            if !time.is_zero() {
                tokio::time::sleep(time).await;
            }
            let mut state = self.medium.state();
            if state.generation != self.generation {
                return Err(error(
                    Operation::Sync,
                    io::ErrorKind::Other,
                    "this process has crashed",
                ));
            }
            state.syncs += 1;
            if !state.faults.syncs_lie {
                // A sync that ran meanwhile may have covered some of these already.
                let changes = covered.saturating_sub(state.unsynced_offset);
                let synced: Vec<_> = state.unsynced.drain(..changes).collect();
                state.unsynced_offset += changes;
                synced.into_iter().for_each(|change| apply(&mut state.durable, change));
            }
            Ok(())
        })
    }
}

fn apply(map: &mut BTreeMap<Key, Vec<u8>>, change: Write) {
    match change {
        Write::Put(key, value) => {
            map.insert(key, value);
        }
        Write::Delete(key) => {
            map.remove(&key);
        }
        Write::DeleteRange(range) if range.is_empty() => {}
        Write::DeleteRange(range) => {
            let keys: Vec<_> = map.range(range).map(|(key, _)| key.clone()).collect();
            keys.iter().for_each(|key| {
                map.remove(key);
            });
        }
    }
}

fn error(operation: Operation, kind: io::ErrorKind, why: &str) -> DiskError {
    DiskError::new(operation, Path::new("memory"), kind, why)
}

//! Durable storage for the Raft log, the vote, snapshots and usage history.
//!
//! openraft drives [`log`] and [`state_machine`]. Both write through the [`Disk`] trait, which
//! RocksDB, redb and the simulator's [`sim_disk`] implement.
//!
//! Ids such as S20 refer to `docs/internals/invariants.md`. A *feature level*, or *level*, is the
//! version of the ledger's rules, which an operator raises after an upgrade.

pub(crate) mod directory;
pub mod entry;
pub mod frame;
pub mod history;
pub(crate) mod history_reader;
mod journal;
pub mod keys;
pub mod log;
pub(crate) mod monitor;
pub mod peer_watermarks;
pub mod recovery;
mod redb;
#[cfg(feature = "rocksdb")]
mod rocks;
pub mod salvage;
pub mod sim_disk;
mod snapshots;
pub mod state_machine;
mod thread;
pub mod watermark;

use std::future::Future;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::{fmt, io};

use serde::{Deserialize, Serialize};

pub use self::directory::{OpenError, open};
pub use crate::base::engine::EngineKind;

/// A key; [`keys`] lists them all. Ordered by its bytes.
pub type Key = Vec<u8>;
/// A key and its value.
pub type Pair = (Key, Vec<u8>);

/// The boxed future that a disk operation returns.
pub type DiskFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, DiskError>> + Send + 'a>>;

/// A persistent, ordered key-value store.
///
/// A write is readable as soon as [`Disk::write`] completes. It is durable only after a
/// [`Disk::sync`] that began later. Writes take effect in the order of the calls.
///
/// A crash preserves all synced changes and a prefix of the later ones. The prefix may end inside
/// a batch. The real engines keep batches atomic, but callers must not rely on that.
///
/// After a failed write or sync, the contents of the disk are unknown, so every later write and
/// sync fails too. The process must stop and open the disk again (S20).
///
/// The futures are boxed so that the trait is object-safe, because a node selects its engine at
/// startup. One allocation is negligible next to a sync. The engines block, but the trait is
/// asynchronous so that a slow simulated disk does not block the simulator's only thread.
pub trait Disk: Send + Sync + 'static {
    /// Returns the value under `key`.
    fn get(&self, key: Key) -> DiskFuture<'_, Option<Vec<u8>>>;

    /// Returns the first pairs within `range`, in key order, up to `limit`.
    fn scan(&self, range: Range<Key>, limit: Limit) -> DiskFuture<'_, Vec<Pair>>;

    /// Applies `writes` atomically. They are readable when this completes, but not yet durable.
    fn write(&self, writes: Writes) -> DiskFuture<'_, ()>;

    /// Makes all earlier writes durable.
    fn sync(&self) -> DiskFuture<'_, ()>;

    /// Performs [`Disk::write`] and then [`Disk::sync`], as one operation if the engine can.
    fn commit(&self, writes: Writes) -> DiskFuture<'_, ()> {
        Box::pin(async move {
            self.write(writes).await?;
            self.sync().await
        })
    }

    /// Lets the engine use a journal from now on. Builds below feature level 3 cannot read it.
    fn allow_journal(&self) {}
}

/// The limits of a scan. The first pair is returned even if it exceeds `bytes`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// The maximum number of pairs.
    pub pairs: usize,
    /// The maximum total size of the values.
    pub bytes: usize,
}

impl Limit {
    /// No limit.
    pub const NONE: Self = Self { pairs: usize::MAX, bytes: usize::MAX };

    /// Returns the longest prefix of `pairs` that is within the limits.
    fn take(self, pairs: impl Iterator<Item = Pair>) -> impl Iterator<Item = Pair> {
        let mut bytes = 0;
        pairs.take(self.pairs).take_while(move |(_, value)| {
            let fits = bytes == 0 || bytes + value.len() <= self.bytes;
            bytes += value.len().max(1);
            fits
        })
    }
}

/// A write batch: changes that take effect together, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Writes(Vec<Write>);

/// One change. Its encoding is part of the journal's format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// Puts a value under a key, replacing any previous value.
    Put(Key, Vec<u8>),
    /// Deletes one key, present or not.
    Delete(Key),
    /// Deletes every key from `start` (inclusive) to `end` (exclusive).
    DeleteRange(Range<Key>),
}

impl Writes {
    /// Returns an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Puts `value` under `key`.
    pub fn put(&mut self, key: Key, value: Vec<u8>) {
        self.0.push(Write::Put(key, value));
    }

    /// Deletes `key`.
    pub fn delete(&mut self, key: Key) {
        self.0.push(Write::Delete(key));
    }

    /// Deletes every key within `range`.
    pub fn delete_range(&mut self, range: Range<Key>) {
        self.0.push(Write::DeleteRange(range));
    }

    /// Appends the changes of `later` to this batch.
    pub fn append(&mut self, mut later: Self) {
        self.0.append(&mut later.0);
    }

    /// Returns whether the batch has no changes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the changes in order.
    pub fn iter(&self) -> impl Iterator<Item = &Write> {
        self.0.iter()
    }
}

impl IntoIterator for Writes {
    type Item = Write;
    type IntoIter = std::vec::IntoIter<Write>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// A disk operation that failed.
///
/// It is `Clone` because one failed sync is reported to every caller that waited for it.
#[derive(Debug, Clone)]
pub struct DiskError {
    operation: Operation,
    path: PathBuf,
    kind: io::ErrorKind,
    source: Arc<dyn std::error::Error + Send + Sync>,
}

impl DiskError {
    /// Creates the error for a failure of `operation` at `path`.
    pub fn new(
        operation: Operation,
        path: &Path,
        kind: io::ErrorKind,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self { operation, path: path.to_owned(), kind, source: Arc::from(source.into()) }
    }

    /// Returns the operation that failed.
    pub fn operation(&self) -> Operation {
        self.operation
    }

    /// Returns the category of the failure. `InvalidData` means that the data is damaged.
    pub fn kind(&self) -> io::ErrorKind {
        self.kind
    }
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot {} {}: {}", self.operation, self.path.display(), self.source)?;
        match self.kind {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                f.write_str("; free some space there and start the node again")
            }
            io::ErrorKind::PermissionDenied => {
                f.write_str("; give the node's user read and write access to it")
            }
            io::ErrorKind::InvalidData => f.write_str(
                "; the data is damaged: check the disk, then replace this node by a new one (`trine cluster replace`)",
            ),
            _ => Ok(()),
        }
    }
}

impl std::error::Error for DiskError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&*self.source)
    }
}

impl From<DiskError> for io::Error {
    fn from(error: DiskError) -> Self {
        io::Error::new(error.kind, error)
    }
}

/// A kind of disk operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Opening the database.
    Open,
    /// A get or a scan.
    Read,
    /// A write without a sync.
    Write,
    /// A sync, including any writes that were combined with it.
    Sync,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "open",
            Self::Read => "read",
            Self::Write => "write to",
            Self::Sync => "sync",
        })
    }
}

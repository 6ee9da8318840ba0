//! The replicated machine: hands committed entries to the ledger, in order.
//!
//! The ledger lives in memory. After a restart it is rebuilt from the last
//! snapshot and the log behind it. Everyone else looks at it through a
//! [`View`] and hears of what happened through its events.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use futures_util::{Stream, StreamExt};
use ledger::command::{Command, Restore};
use ledger::level::Level;
use ledger::{CodecError, Event, Ledger, Still};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use tokio::sync::{broadcast, watch};
use tokio::task::spawn_blocking;

use super::Disk;
use super::frame::{self, Damaged};
use super::history::History;
pub use super::snapshots::SnapshotBytes;
use super::snapshots::Snapshots;
use crate::base::raft_types::format::{Encoded as _, Record};
use crate::base::raft_types::{Entry, LogId, Replies, SnapshotMeta, StoredMembership, TypeConfig};

/// A snapshot and what it covers.
pub type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotBytes>;

/// Events that a slow listener may fall behind before it loses the oldest.
const EVENTS_KEPT: usize = 4_096;
/// Above this size, a snapshot is encoded and decoded, and a backup decoded, on another thread.
const LARGE_BYTES: u64 = 4 << 20;
/// What a snapshot's bytes are framed for, in place of a key.
const FRAMED_FOR: &[u8] = b"snapshot";

/// The ledger at one moment of the log.
#[derive(Default)]
pub struct Applied {
    /// Who holds what.
    pub ledger: Ledger,
    /// The last entry that was applied.
    pub last: Option<LogId>,
    /// The last membership that was applied.
    pub membership: StoredMembership,
}

/// What one entry brought about beside the replies to its proposer.
#[derive(Debug, Clone)]
pub struct Happened {
    /// The entry. After a restart the entries since the last snapshot are
    /// applied, and reported, once more.
    pub log_id: LogId,
    /// In order; never empty.
    pub events: Arc<[Event]>,
}

/// A window on the ledger. Clones share it.
#[derive(Clone)]
pub struct View(Arc<Shared>);

struct Shared {
    snapshots: Snapshots,
    /// Commands applied since the latest snapshot. An empty batch counts as one.
    commands_uncovered: AtomicU64,
    applied: RwLock<Applied>,
    progress: watch::Sender<Option<LogId>>,
    events: broadcast::Sender<Happened>,
    history: History,
    on_release_key: OnceLock<KeyListener>,
}

type KeyListener = Box<dyn Fn(&[u8; 32]) + Send + Sync>;

impl View {
    /// Looks at the ledger as it is now. Entries wait meanwhile, so be quick.
    pub fn read<T>(&self, look: impl FnOnce(&Applied) -> T) -> T {
        look(&self.0.applied.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Looks at the ledger alone.
    pub fn look<T>(&self, look: impl FnOnce(&Ledger) -> T) -> T {
        self.read(|applied| look(&applied.ledger))
    }

    /// The last entry that the ledger has seen.
    pub fn applied(&self) -> Option<LogId> {
        self.read(|applied| applied.last)
    }

    /// The last entry that the latest snapshot covers.
    pub(crate) fn covered(&self) -> Option<LogId> {
        self.0.snapshots.covered()
    }

    /// The size of the latest snapshot, and the number of commands applied since.
    pub(crate) fn snapshot_bytes_and_commands(&self) -> (u64, u64) {
        (self.0.snapshots.bytes(), self.0.commands_uncovered.load(Ordering::Relaxed))
    }

    /// The usage records of all that was applied.
    pub fn history(&self) -> &History {
        &self.0.history
    }

    /// The last applied entry, as it moves.
    pub fn progress(&self) -> watch::Receiver<Option<LogId>> {
        self.0.progress.subscribe()
    }

    /// Calls `listener` with each release key in the log, while its entry is applied.
    pub(crate) fn on_release_key(&self, listener: impl Fn(&[u8; 32]) + Send + Sync + 'static) {
        assert!(self.0.on_release_key.set(Box::new(listener)).is_ok(), "there is one listener");
    }

    /// What happens from now on. A listener that lags is told so, and should
    /// look at the ledger instead.
    pub fn events(&self) -> broadcast::Receiver<Happened> {
        self.0.events.subscribe()
    }
}

/// The machine that openraft drives.
pub struct Machine {
    view: View,
    disk: Arc<dyn Disk>,
}

/// A snapshot that cannot be restored from.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// Its checksum does not hold.
    #[error(
        "the snapshot is damaged: {0}; check the disk, then replace this node by a new one (`trine cluster replace`)"
    )]
    Damaged(#[from] Damaged),
    /// The ledger refuses it.
    #[error("the snapshot does not decode: {0}")]
    Undecodable(#[from] CodecError),
    /// It was announced as another.
    #[error("the snapshot was announced with {said} and has {found}; nothing was installed")]
    OtherPlace {
        /// What it was said to cover.
        said: Box<SnapshotMeta>,
        /// What it covers.
        found: Box<SnapshotMeta>,
    },
}

impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

impl Machine {
    /// The machine as of the last snapshot on `disk`, or an empty one.
    ///
    /// # Errors
    /// When the disk fails or the snapshot is damaged: the node must not start.
    pub async fn open(disk: Arc<dyn Disk>) -> io::Result<Self> {
        let snapshots = Snapshots::open(Arc::clone(&disk)).await?;
        let applied = match snapshots.current().await? {
            Some(Snapshot { meta, snapshot }) => restore(&meta, &snapshot)?,
            None => Applied::default(),
        };
        let history = History::open(Arc::clone(&disk), &applied.ledger.history()).await?;
        let view = View(Arc::new(Shared {
            snapshots,
            commands_uncovered: AtomicU64::new(0),
            history,
            on_release_key: OnceLock::new(),
            progress: watch::Sender::new(applied.last),
            events: broadcast::Sender::new(EVENTS_KEPT),
            applied: RwLock::new(applied),
        }));
        Ok(Self { view, disk })
    }

    /// A window on its ledger.
    pub fn view(&self) -> View {
        self.view.clone()
    }

    /// Applies the end of a large restore to a copy of the ledger. Checking its licenses can
    /// take half a minute, during which the node must still answer probes.
    async fn apply_aside(&self, entry: &Entry) -> io::Result<Option<(Ledger, ledger::Applied)>> {
        let EntryPayload::Normal(proposal) = &entry.payload else { return Ok(None) };
        let is_finish = |command: &Command| matches!(command, Command::Restore(Restore::Finish(_)));
        if !proposal.batch().commands.iter().any(is_finish) {
            return Ok(None);
        }
        let is_large =
            |it: &Ledger| it.restoring().is_some_and(|(plan, _)| plan.bytes > LARGE_BYTES);
        let Some(mut ledger) = self.view.look(|it| is_large(it).then(|| it.clone())) else {
            return Ok(None);
        };
        let (LogId { leader_id, index }, batch) = (entry.log_id, proposal.batch().clone());
        let apply = move || {
            let outcome = ledger.apply(index, leader_id.term, &batch);
            (ledger, outcome)
        };
        Ok(Some(spawn_blocking(apply).await?))
    }

    /// Also returns the first page that the entry wrote, if it finished a restore.
    fn apply_entry(
        &self,
        entry: Entry,
        aside: Option<(Ledger, ledger::Applied)>,
    ) -> (Replies, Option<Vec<u8>>) {
        let mut resumed = None;
        let (replies, events) = {
            let shared = &self.view.0;
            let mut applied = shared.applied.write().unwrap_or_else(PoisonError::into_inner);
            applied.last = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => Default::default(),
                EntryPayload::Membership(membership) => {
                    applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Default::default()
                }
                EntryPayload::Normal(proposal) => {
                    let LogId { leader_id, index } = entry.log_id;
                    let was_restoring = applied.ledger.restoring().is_some();
                    let outcome = if let Some((ledger, outcome)) = aside {
                        applied.ledger = ledger;
                        outcome
                    } else {
                        applied.ledger.apply(index, leader_id.term, proposal.batch())
                    };
                    if was_restoring {
                        resumed = outcome.pages.first().map(|page| page.bytes.clone());
                    }
                    let commands = proposal.batch().commands.len().max(1) as u64;
                    shared.commands_uncovered.fetch_add(commands, Ordering::Relaxed);
                    if applied.ledger.level() >= Level::THREE {
                        self.disk.allow_journal();
                    }
                    for command in &proposal.batch().commands {
                        if let Command::Unlock(unlock) = command
                            && let Some(listener) = shared.on_release_key.get()
                        {
                            listener(&unlock.key);
                        }
                    }
                    // Before anybody else can see how far the ledger's history reaches.
                    shared.history.append(outcome.pages, applied.ledger.history().kept);
                    (outcome.replies, outcome.events)
                }
            }
        };
        // Whoever waits for this index finds the ledger there before the proposer is answered.
        self.view.0.progress.send_replace(Some(entry.log_id));
        if !events.is_empty() {
            let happened = Happened { log_id: entry.log_id, events: events.into() };
            // Nobody may be listening.
            drop(self.view.0.events.send(happened));
        }
        (Replies(replies), resumed)
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotBytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok(self.view.read(|applied| (applied.last, applied.membership.clone())))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            self.view.history().room().await?;
            let aside = self.apply_aside(&entry).await?;
            let (replies, resumed) = self.apply_entry(entry, aside);
            if let Some(first) = resumed {
                self.view.history().resume(&first, self.view.look(Ledger::history)).await?;
            }
            if !self.view.look(Ledger::is_within_reach) {
                // What this build knows of the entries behind it is not all of it.
                return Err(io::Error::other("the feature level is above this build's"));
            }
            if let Some(responder) = responder {
                responder.send(replies);
            }
        }
        Ok(())
    }

    /// Takes the ledger as it is now; writing it is the builder's work, beside further
    /// entries.
    async fn get_snapshot_builder(&mut self) -> Builder {
        self.view.0.commands_uncovered.store(0, Ordering::Relaxed);
        self.view.read(|applied| Builder {
            view: self.view.clone(),
            pages: applied.ledger.history().pages,
            meta: SnapshotMeta {
                last_log_id: applied.last,
                last_membership: applied.membership.clone(),
            },
            ledger: Some(applied.ledger.still()),
        })
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotBytes,
    ) -> io::Result<()> {
        let restored = if snapshot.0.len() as u64 > LARGE_BYTES {
            let (meta, snapshot) = (meta.clone(), snapshot.clone());
            spawn_blocking(move || restore(&meta, &snapshot)).await??
        } else {
            restore(meta, &snapshot)?
        };
        let have = self.view.look(|ledger| ledger.history().pages);
        self.view.history().skip(have, &restored.ledger.history()).await?;
        // On disk before in memory: the log before it may be purged next.
        self.view.0.snapshots.save(meta, &snapshot).await?;
        *self.view.0.applied.write().unwrap_or_else(PoisonError::into_inner) = restored;
        self.view.0.commands_uncovered.store(0, Ordering::Relaxed);
        self.view.0.progress.send_replace(meta.last_log_id);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.view.0.snapshots.current().await
    }
}

/// Writes one snapshot to disk.
pub struct Builder {
    view: View,
    /// Pages of history that it covers.
    pages: u64,
    meta: SnapshotMeta,
    /// Until it is written.
    ledger: Option<Still>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotBytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let ledger = self.ledger.take().ok_or_else(|| io::Error::other("written already"))?;
        let snapshot = pack(ledger, &self.meta).await?;
        // Saving syncs them; from then on the log may forget their entries.
        self.view.history().until_written(self.pages).await?;
        self.view.0.snapshots.save(&self.meta, &snapshot).await?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot })
    }
}

/// `what it covers · the ledger's own encoding`, framed. The latter carries the
/// ledger's hash, which restoring compares (S19).
async fn pack(ledger: Still, meta: &SnapshotMeta) -> io::Result<SnapshotBytes> {
    let mut framed =
        postcard::to_extend(&meta.to_format(), frame::OPEN.to_vec()).map_err(io::Error::other)?;
    let mut pieces = ledger.into_pieces();
    let is_large = !write_until(LARGE_BYTES, &mut pieces, |piece| framed.extend(piece)).await;
    let finish = move || {
        pieces.for_each(|piece| framed.extend(piece));
        frame::close(FRAMED_FOR, &mut framed);
        SnapshotBytes(framed.into())
    };
    // Growing the buffer and summing it would each stop Raft's thread for tens of milliseconds.
    Ok(if is_large { spawn_blocking(finish).await? } else { finish() })
}

/// Between two turns of everybody else; to write so much takes about a millisecond.
const TURN_BYTES: u64 = 256 << 10;

/// Gives `write` a ledger piece by piece. A million leases take most of a second.
pub(crate) async fn write_out(ledger: Still, write: impl FnMut(&[u8])) {
    write_until(u64::MAX, ledger.into_pieces(), write).await;
}

/// Stops after about `bytes_max`. True if the pieces ended first.
async fn write_until(
    bytes_max: u64,
    pieces: impl Iterator<Item = Vec<u8>>,
    mut write: impl FnMut(&[u8]),
) -> bool {
    let (mut written, mut turn_ends) = (0, TURN_BYTES);
    for piece in pieces {
        write(&piece);
        written += piece.len() as u64;
        if written > bytes_max {
            return false;
        } else if written >= turn_ends {
            turn_ends = written + TURN_BYTES;
            tokio::task::yield_now().await;
        }
    }
    true
}

fn restore(meta: &SnapshotMeta, snapshot: &SnapshotBytes) -> Result<Applied, SnapshotError> {
    let body = frame::open(FRAMED_FOR, &snapshot.0)?;
    let (Record(covers), bytes): (Record<SnapshotMeta>, _) =
        postcard::take_from_bytes(body).map_err(|error| Damaged::body(FRAMED_FOR, error))?;
    if covers != *meta {
        return Err(SnapshotError::OtherPlace {
            said: Box::new(meta.clone()),
            found: Box::new(covers),
        });
    }
    let ledger = Ledger::restore(bytes)?;
    Ok(Applied { ledger, last: meta.last_log_id, membership: meta.last_membership.clone() })
}

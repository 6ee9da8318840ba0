//! The peer handshake: decides from which process of each peer this node accepts messages (S21).
//!
//! Each process draws a random *incarnation* id when it starts, and sends it with every call.
//! Before a node accepts an incarnation, it dials the caller's member address on a new connection
//! and must find that incarnation there. If a node and its clone both run, only the one at the
//! member address is accepted. Once a newer process is accepted, the older one is rejected.
//!
//! In the handshake, each node reports the [watermark](crate::store::watermark) of its disk and
//! the one that it has recorded for the other. This node rejects a peer that has lost data which
//! it acknowledged. This node stops if a peer has recorded more than this node's disk holds. Every
//! peer makes this check, not only the first to answer, which is more than S21 requires.
//!
//! A virtual machine that is rolled back with its memory keeps its incarnation id. Every Raft
//! message and reply therefore carries both watermarks too. The receiver compares them
//! ([`PeerHandshakes::compare`]) before it acts on the message or counts the reply.
//!
//! A peer whose release is too old is refused in both directions ([`version`]).
//!
//! Watermarks are compared only within one cluster and one restore epoch ([`origin`]).
//!
//! In these modules, a watermark has the type `Promise`. It is called `kept` if it is on a node's
//! own disk, `remembered` if another node recorded it, and `shown` if a message carries it. The
//! `witness` is the peer that reports on this node.

mod dial_back;
mod error;
mod hello;
pub(crate) mod origin;
mod origin_mismatch;
mod origin_reports;
mod version;
mod watermarks;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use license::product::NodeId;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) use self::error::HandshakeError;
use self::origin::KnownOrigin;
pub(crate) use self::origin_mismatch::Outdated;
use self::origin_reports::OriginReports;
use self::watermarks::EarlierWatermark;
use crate::base::raft_types::LogId;
use crate::peer::fencing::Fencing;
use crate::peer::pool::{Incarnation, Peers};
use crate::store::log::Log;
use crate::store::peer_watermarks::Memory;

/// The state of this node's handshakes with its peers. Clones share it.
#[derive(Clone)]
pub(crate) struct PeerHandshakes {
    inner: Arc<Inner>,
}

struct Inner {
    node: NodeId,
    incarnation: Incarnation,
    peers: Peers,
    log: Log,
    memory: Memory,
    origin: Box<dyn Fn() -> KnownOrigin + Send + Sync>,
    fencing: Fencing,
    known: Mutex<BTreeMap<u64, PeerState>>,
    origin_reports: Mutex<OriginReports>,
    /// When this process began to send hello requests.
    began: OnceLock<Instant>,
    /// Wakes the startup task when a peer needs another hello request.
    hello_needed: Notify,
}

/// The handshake state of one peer.
#[derive(Clone, Default)]
struct PeerState {
    /// The accepted incarnation.
    accepted_incarnation: Option<Incarnation>,
    /// Serializes the handshakes with this peer. Each handshake begins after the call that it
    /// decides on has arrived, so its result is newer than that call.
    handshake_lock: Arc<tokio::sync::Mutex<()>>,
    /// Whether the peer has accepted this process's hello request.
    answered: bool,
    /// Whether the first grant need not wait for this peer: it rejected a hello request, or it
    /// refused the connection.
    skip_waiting: bool,
    /// Since when the peer has reported another process at this node's address.
    duplicate_since: Option<Instant>,
    /// The incarnation that sent two different entries with one log id, and that log id.
    rewrote: Option<(Incarnation, LogId)>,
    /// The refusal of the peer's release, if it is too old.
    too_old: Option<HandshakeError>,
    /// The watermark that was recorded for the peer a short time ago.
    earlier: EarlierWatermark,
}

impl PeerHandshakes {
    pub(crate) fn new(
        node: NodeId,
        incarnation: Incarnation,
        peers: Peers,
        log: Log,
        origin: impl Fn() -> KnownOrigin + Send + Sync + 'static,
        fencing: Fencing,
    ) -> Self {
        let origin = Box::new(origin);
        let memory = log.memory();
        let (known, origin_reports, hello_needed) =
            (Mutex::default(), Mutex::default(), Notify::new());
        Self {
            inner: Arc::new(Inner {
                node,
                incarnation,
                peers,
                log,
                memory,
                origin,
                fencing,
                known,
                origin_reports,
                began: OnceLock::new(),
                hello_needed,
            }),
        }
    }

    /// Returns this process's incarnation id in hexadecimal, by which tools detect a restart.
    pub(crate) fn own_process(&self) -> String {
        let Incarnation(bytes) = self.inner.incarnation;
        format!("{:032x}", u128::from_be_bytes(bytes))
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<u64, PeerState>> {
        self.inner.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn origin_reports(&self) -> MutexGuard<'_, OriginReports> {
        self.inner.origin_reports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;

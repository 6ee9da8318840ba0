//! Sends, compares and records the acknowledged watermarks that every Raft message carries.

use std::time::Duration;

use license::product::NodeId;
use openraft::vote::RaftLeaderId as _;
use tokio::time::Instant;
use wire::peer::{self, Packed};

use super::origin::Origin;
use super::{HandshakeError, PeerHandshakes};
use crate::base::raft_types::{LogId, Vote};
use crate::peer::fencing::Denial;
use crate::store::watermark::Promise;

/// The longest delay that reordering of messages explains. If a peer reports an outdated
/// watermark for longer, it may have lost data.
pub(super) const REORDER_MAX: Duration = Duration::from_secs(1);

/// An earlier value of a peer's recorded watermark. With steady traffic, its age is between one
/// and two times [`REORDER_MAX`]. Otherwise it is older.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct EarlierWatermark {
    sampled_at: Option<Instant>,
    previous: Promise,
    latest: Promise,
}

impl EarlierWatermark {
    /// Returns the earlier watermark. `remembered` is the one that is recorded at `now`.
    fn at(&mut self, now: Instant, remembered: Promise) -> Promise {
        let is_sample_due =
            self.sampled_at.is_none_or(|sampled_at| now - sampled_at >= REORDER_MAX);
        if is_sample_due {
            *self = Self { sampled_at: Some(now), previous: self.latest, latest: remembered };
        }
        self.previous
    }
}

impl PeerHandshakes {
    /// Returns the watermarks for a Raft message: this node's own, and those recorded for peers.
    ///
    /// Followers record the leader's own. The others let the receiver check itself for data loss.
    /// They also let a third node detect a loss after this node is gone.
    pub(crate) fn watermarks(&self) -> Vec<peer::NodePromise> {
        let own = (self.inner.node.0, self.inner.log.promise());
        let peers = self.inner.peers.ids();
        let others = self.inner.memory.all().into_iter().filter(|(node, _)| peers.contains(node));
        std::iter::once(own).chain(others).map(node_watermark).collect()
    }

    /// Returns the watermarks for a reply to `caller`. Call it when the message arrives, because
    /// handling the message can raise this node's watermark and hide an earlier loss.
    pub(crate) fn watermarks_for(&self, caller: u64) -> Vec<peer::NodePromise> {
        let own = (self.inner.node.0, self.inner.log.promise());
        [own, (caller, self.inner.memory.of(caller))].map(node_watermark).into()
    }

    /// Returns the watermark that this node has recorded for `node`.
    pub(crate) fn remembered(&self, node: u64) -> Promise {
        self.inner.memory.of(node)
    }

    /// Stops this node if its disk is below `remembered`, the watermark that `witness` recorded
    /// for it. `origin` is the origin of `witness`.
    pub(crate) fn check_own_watermark(
        &self,
        witness: u64,
        remembered: Promise,
        origin: Option<Origin>,
    ) {
        let kept = self.inner.log.promise();
        if kept < remembered {
            let (node, witness) = (self.inner.node, NodeId(witness));
            let epoch = origin.map(|origin| origin.epoch);
            let denial = Denial::LostData { node, witness, remembered, kept, epoch };
            self.inner.fencing.deny(denial);
        }
    }

    /// Checks the origin and the watermarks in a message or reply from `node`, as a handshake does.
    /// Fails if either side is below the watermark that the other has recorded for it.
    ///
    /// `remembered` is the watermark recorded for `node` when the message arrived or, for a reply,
    /// before the request was sent. A healthy peer's reply is never below that, even if replies
    /// arrive out of order.
    pub(crate) fn compare(
        &self,
        node: u64,
        Packed { promises, origin, .. }: &Packed,
        remembered: Promise,
    ) -> Result<(), HandshakeError> {
        let origin = Origin::from_wire(origin.as_ref());
        self.record_origin(node, origin)?;
        self.check_own_watermark(node, watermark_of(self.inner.node.0, promises), origin);
        self.require_cleared()?;
        let shown = watermark_of(node, promises);
        if shown < remembered {
            self.known().entry(node).or_default().accepted_incarnation = None;
            let unmet =
                HandshakeError::WatermarkRegressed { node: NodeId(node), remembered, shown };
            tracing::debug!(%unmet, "peer message rejected");
            return Err(unmet);
        }
        Ok(())
    }

    /// Like [`Self::compare`], for a message that a later one may have overtaken. That happens
    /// because heartbeats are sent separately from the stream of entries.
    ///
    /// A message whose watermark was current a short time ago is rejected, but does not cause a
    /// new handshake, which would interrupt a healthy leader's stream. A new handshake is required
    /// if the watermark is older than that (see [`EarlierWatermark`]).
    pub(crate) fn compare_message(
        &self,
        node: u64,
        message: &Packed,
    ) -> Result<(), HandshakeError> {
        let Packed { promises, origin, .. } = message;
        let origin = Origin::from_wire(origin.as_ref());
        self.record_origin(node, origin)?;
        let remembered = self.remembered(node);
        let shown = watermark_of(node, promises);
        let earlier = self.known().entry(node).or_default().earlier.at(Instant::now(), remembered);
        if (earlier..remembered).contains(&shown) {
            self.check_own_watermark(node, watermark_of(self.inner.node.0, promises), origin);
            self.require_cleared()?;
            tracing::debug!(node, %shown, %remembered, "out-of-order peer message ignored");
            return Err(HandshakeError::Overtaken { node: NodeId(node) });
        }
        self.compare(node, message, remembered)
    }

    /// Like [`Self::compare_message`], but accepts any watermark from `opened_at` on, which was
    /// recorded for `node` when the message's stream opened.
    pub(crate) fn compare_streamed(
        &self,
        node: u64,
        message: &Packed,
        opened_at: Promise,
    ) -> Result<(), HandshakeError> {
        if watermark_of(node, &message.promises) < opened_at {
            return self.compare_message(node, message);
        }
        self.compare(node, message, opened_at)
    }

    /// Fails unless this node is cleared. A denial thus also ends messages that are in progress.
    pub(crate) fn require_cleared(&self) -> Result<(), HandshakeError> {
        if self.inner.fencing.is_cleared() { Ok(()) } else { Err(HandshakeError::NotCleared) }
    }

    /// Records the watermarks of known peers from a Raft message that `sender` sent with `vote`.
    ///
    /// A sender's own watermark is always recorded. Its reports about other nodes are trusted only
    /// within limits. Otherwise a faulty or hostile node could exclude another forever by
    /// reporting a watermark that is too high.
    ///
    /// - A leader is trusted for watermarks of its own term or an earlier one.
    /// - From any other report only the term is recorded, and only if this node has reached that
    ///   term. The leader of a later term reports the watermarks with its first append.
    pub(crate) fn record_watermarks(&self, sender: u64, vote: &Vote, message: &Packed) {
        if !(self.inner.origin)().may_record(Origin::from_wire(message.origin.as_ref())) {
            return;
        }
        let term = vote.leader_id().term;
        let own = self.inner.log.vote();
        let own_term = own.map_or(0, |own| own.leader_id().term);
        // A term has one leader, and this node may know that it is not the sender.
        let is_possible = own.is_none_or(|own| {
            term > own_term
                || (term == own_term && own.leader_id().node_id() == vote.leader_id().node_id())
        });
        let leads = vote.is_committed() && is_possible;
        for reported in message
            .promises
            .iter()
            .filter(|reported| self.inner.peers.calls(reported.node).is_some())
        {
            let promise = promise(reported.promise);
            if reported.node == sender || (leads && promise.term <= term) {
                self.note(reported.node, promise);
            } else if promise.term <= own_term {
                self.note(reported.node, Promise { held: None, ..promise });
            }
        }
    }

    /// Records a watermark that `node` has acknowledged.
    pub(crate) fn note(&self, node: u64, promise: Promise) {
        self.inner.memory.note(node, promise);
    }
}

/// Describes a log id for error messages.
pub(super) fn describe_log_id(at: LogId) -> String {
    format!("log entry {} of term {}", at.index, at.leader_id.term)
}

/// Returns the watermark of `node` in `promises`, or the lowest watermark if there is none.
fn watermark_of(node: u64, promises: &[peer::NodePromise]) -> Promise {
    promise(
        promises
            .iter()
            .find(|reported| reported.node == node)
            .and_then(|reported| reported.promise),
    )
}

pub(super) fn promise(reported: Option<peer::Promise>) -> Promise {
    reported.map_or_else(Promise::default, |reported| Promise {
        term: reported.term,
        held: reported.held,
    })
}

pub(super) fn node_watermark((node, promise): (u64, Promise)) -> peer::NodePromise {
    peer::NodePromise { node, promise: Some(to_wire(promise)) }
}

pub(super) fn to_wire(promise: Promise) -> peer::Promise {
    peer::Promise { term: promise.term, held: promise.held }
}

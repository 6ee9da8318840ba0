//! The errors of the peer handshake and of the checks on each Raft message.

use license::product::{ClusterId, NodeId};
use tonic::Status;

use super::version::OLDEST_PEER;
use super::watermarks::describe_log_id;
use crate::base::raft_types::LogId;
use crate::store::watermark::Promise;

/// The reason why a peer's process or message is rejected. In each variant, `node` is the peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HandshakeError {
    /// The call carries no incarnation id.
    #[error("the caller did not identify its process; run matching versions")]
    NoIncarnation,
    /// The peer's release is too old for a rolling upgrade.
    #[error(
        "{node} runs Trine {version}, which is older than {OLDEST_PEER}; upgrade {node}. From such a release, stop all nodes, upgrade them, and then start them"
    )]
    TooOld { node: NodeId, version: String },
    /// No process answers at the member address.
    #[error(
        "{node} is unreachable at {address}: {reason}; the other nodes must be able to reach it at its member address"
    )]
    Unreached { node: NodeId, address: String, reason: String },
    /// A process other than the caller answers at the member address.
    #[error("another process runs as {node} at {address}")]
    Elsewhere { node: NodeId, address: String },
    /// Another process answers at the member address, but has lost data. The caller need not stop.
    #[error(
        "the process that answers as {node} at {address} acknowledged {remembered} but has stored {kept}"
    )]
    LostDataThere {
        node: NodeId,
        address: String,
        /// The watermark that this node recorded.
        remembered: Promise,
        /// The watermark that the process at the address reports.
        kept: Promise,
    },
    /// The peer has lost data that it acknowledged.
    #[error("{node} acknowledged {remembered} but has stored {kept}")]
    LostData {
        node: NodeId,
        /// The watermark that this node recorded.
        remembered: Promise,
        /// The watermark that the peer reports.
        kept: Promise,
    },
    /// A message or reply is below the recorded watermark. A delayed message can be too, so this
    /// only requires a new handshake.
    #[error(
        "{node} reports {shown} but acknowledged {remembered}; the peer handshake must be repeated"
    )]
    WatermarkRegressed {
        node: NodeId,
        /// The watermark that this node recorded.
        remembered: Promise,
        /// The watermark in the message or reply.
        shown: Promise,
    },
    /// A later message from the peer arrived first.
    #[error("a later message of {node} came before this one")]
    Overtaken { node: NodeId },
    /// The peer's data is from before a restore.
    #[error(
        "{node}'s data is from before the cluster was restored: it has epoch {theirs}, and a later one is known here"
    )]
    BeforeRestore {
        node: NodeId,
        /// The peer's epoch.
        theirs: u64,
    },
    /// The peer reports a later restore epoch than this node's.
    #[error(
        "this node's data has an earlier epoch than {node}'s, {theirs}: the cluster was restored since"
    )]
    AfterRestore {
        node: NodeId,
        /// The peer's epoch.
        theirs: u64,
    },
    /// The peer belongs to another cluster. Each node rejects the other, and this node cannot know
    /// which of them is misconfigured.
    #[error(
        "{node} belongs to cluster {theirs}, and this node's data belongs to cluster {ours}; they \
         ignore each other. Correct the address of {node} in [[members]], or start the misplaced \
         node with the data directory of the right cluster"
    )]
    OtherCluster {
        node: NodeId,
        /// This node's cluster.
        ours: ClusterId,
        /// The peer's cluster.
        theirs: ClusterId,
    },
    /// The peer sent two different entries with one log id, so it has lost the first.
    #[error("{node} sent a different {} than it sent before", describe_log_id(*at))]
    Rewrote { node: NodeId, at: LogId },
    /// This node has not passed startup fencing, or has been denied since.
    #[error("this node is not participating in the cluster")]
    NotCleared,
}

impl From<HandshakeError> for Status {
    /// Uses `UNAUTHENTICATED`, which makes the peer send a hello request and learn the reason.
    /// An overtaken message gets `ABORTED`, because it needs no new handshake.
    fn from(error: HandshakeError) -> Self {
        match error {
            HandshakeError::Overtaken { .. } => Self::aborted(error.to_string()),
            _ => Self::unauthenticated(error.to_string()),
        }
    }
}

//! Verifies a caller by dialing the member address of the node that it claims to be.

use std::time::Duration;

use futures_util::future::try_join;
use license::product::NodeId;
use wire::peer::{BuildRequest, PresentReply, PresentRequest};

use super::origin::Origin;
use super::watermarks::{promise, to_wire};
use super::{HandshakeError, PeerHandshakes};
use crate::base::raft_types::Entry;
use crate::peer::pool::Incarnation;
use crate::store::watermark::Promise;

/// The timeout of the call to the member address. A running node answers much sooner.
const DIAL_BACK_MAX: Duration = Duration::from_secs(1);

impl PeerHandshakes {
    /// Accepts `claimed` as the incarnation of `node`, if that process runs at the member address
    /// and has lost no data.
    pub(crate) async fn verify_incarnation(
        &self,
        node: u64,
        claimed: Option<Incarnation>,
    ) -> Result<(), HandshakeError> {
        let claimed = claimed.ok_or(HandshakeError::NoIncarnation)?;
        if self.is_accepted(node, claimed) {
            return Ok(());
        }
        let rewrote = self.known().get(&node).and_then(|known| known.rewrote);
        if let Some((_, at)) = rewrote.filter(|(process, _)| *process == claimed) {
            return Err(HandshakeError::Rewrote { node: NodeId(node), at });
        }
        let handshake_lock = self.known().entry(node).or_default().handshake_lock.clone();
        let _one_at_a_time = handshake_lock.lock().await;
        if self.is_accepted(node, claimed) {
            return Ok(());
        }
        // Read this first. A later value could exceed the watermark in the reply of a healthy peer.
        let remembered = self.inner.memory.of(node);
        let (address, reply) = self.dial_back(node).await?;
        let origin = Origin::from_wire(reply.origin.as_ref());
        self.record_origin(node, origin)?;
        self.check_own_watermark(node, promise(reply.remembered), origin);
        let kept = promise(reply.promise);
        let is_claimed = Incarnation::from_wire(&reply.incarnation) == Some(claimed);
        check_caller(NodeId(node), is_claimed, &address, remembered, kept)?;
        self.known().entry(node).or_default().accepted_incarnation = Some(claimed);
        tracing::debug!(node, %address, %kept, "peer handshake completed");
        Ok(())
    }

    /// Returns whether `claimed` is already the accepted incarnation of `node`.
    pub(crate) fn is_accepted(&self, node: u64, claimed: Incarnation) -> bool {
        self.known().get(&node).is_some_and(|known| known.accepted_incarnation == Some(claimed))
    }

    /// Calls the process at the member address of `node`. Returns the address and the reply.
    async fn dial_back(&self, node: u64) -> Result<(String, PresentReply), HandshakeError> {
        let unreached = |address: &str, reason: String| HandshakeError::Unreached {
            node: NodeId(node),
            address: address.to_owned(),
            reason,
        };
        let Some((mut client, address)) = self.inner.peers.new_connection(node) else {
            return Err(unreached(
                "an address",
                "it is not a known member of this cluster".to_owned(),
            ));
        };
        let mut other = client.clone();
        let calls = try_join(client.present(PresentRequest {}), other.build(BuildRequest {}));
        match tokio::time::timeout(DIAL_BACK_MAX, calls).await {
            Ok(Ok((reply, build))) => {
                self.check_build(node, build.into_inner())?;
                Ok((address, reply.into_inner()))
            }
            Ok(Err(status)) => Err(unreached(&address, status.message().to_owned())),
            Err(_) => Err(unreached(&address, "no answer in time".to_owned())),
        }
    }

    /// Answers a peer that verifies this node.
    pub(crate) fn present(&self, caller: u64) -> PresentReply {
        PresentReply {
            incarnation: self.inner.incarnation.to_wire(),
            promise: Some(to_wire(self.inner.log.promise())),
            remembered: Some(to_wire(self.inner.memory.of(caller))),
            origin: self.origin(),
        }
    }

    /// Fails if one of `entries` differs from a stored entry with the same log id. The leader's
    /// process is then rejected permanently, and learns why from its next hello request.
    pub(crate) fn require_same_entries(
        &self,
        node: u64,
        process: Incarnation,
        entries: &[Entry],
    ) -> Result<(), HandshakeError> {
        let Some(at) = self.inner.log.contradicts(entries) else { return Ok(()) };
        let mut known = self.known();
        let it = known.entry(node).or_default();
        (it.accepted_incarnation, it.rewrote) = (None, Some((process, at)));
        let unmet = HandshakeError::Rewrote { node: NodeId(node), at };
        tracing::error!(%unmet, "a leader has lost log entries that it wrote; it is told to stop");
        Err(unmet)
    }
}

/// Decides whether to accept a caller that claims to be `node`. `is_claimed` says whether the
/// process at the member address is the caller, and `kept` is that process's watermark.
///
/// Another process at the address does not displace the caller if it has lost data. That process
/// is clearly the copy, and must stop itself.
pub(super) fn check_caller(
    node: NodeId,
    is_claimed: bool,
    address: &str,
    remembered: Promise,
    kept: Promise,
) -> Result<(), HandshakeError> {
    let address = address.to_owned();
    match (is_claimed, kept < remembered) {
        (true, false) => Ok(()),
        (true, true) => Err(HandshakeError::LostData { node, remembered, kept }),
        (false, false) => Err(HandshakeError::Elsewhere { node, address }),
        (false, true) => Err(HandshakeError::LostDataThere { node, address, remembered, kept }),
    }
}

//! The cluster's members and their addresses.
//!
//! The ledger's `Charter` lists the members, and Raft's membership has their addresses. The
//! configuration supplies both until the cluster is formed, or while a new node catches up.

use ledger::cluster::membership::{Charter, Departure};
use license::product::NodeId;
use openraft::async_runtime::WatchReceiver as _;
use tonic::Status;

use crate::base::notify::changed_throttled;
use crate::peer::handshake::origin::KnownOrigin;
use crate::peer::pool::removed_status;
use crate::raft::{Endpoints, Raft};
use crate::store::peer_watermarks::Memory;
use crate::store::state_machine::View;

/// One node's view of the members and their addresses. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Roster {
    configured: Vec<(NodeId, Endpoints)>,
    /// The nodes of a single server that the members replace. They take no part in bootstrap.
    replaces: Vec<(NodeId, Endpoints)>,
    raft: Raft,
    view: View,
}

impl Roster {
    pub(crate) fn new(
        configured: Vec<(NodeId, Endpoints)>,
        replaces: Vec<(NodeId, Endpoints)>,
        raft: Raft,
        view: View,
    ) -> Self {
        Self { configured, replaces, raft, view }
    }

    /// Returns the members in the configuration, from which the cluster is bootstrapped.
    pub(crate) fn configured(&self) -> &[(NodeId, Endpoints)] {
        &self.configured
    }

    /// Returns the nodes in Raft's membership, or the configured nodes while that is empty.
    pub(crate) fn all(&self) -> Vec<(NodeId, Endpoints)> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let logged = metrics.membership_config.membership().nodes();
        let current = |id, logged| (id, self.configured_for(id).unwrap_or(logged));
        let logged: Vec<_> =
            logged.map(|(id, endpoints)| current(NodeId(*id), endpoints.clone())).collect();
        if logged.is_empty() { [&self.configured[..], &self.replaces].concat() } else { logged }
    }

    pub(crate) fn endpoints(&self, node: NodeId) -> Option<Endpoints> {
        self.configured_for(node).or_else(|| self.logged(node.0))
    }

    /// Returns a configured address. It overrides the logged one, because a node may have moved.
    fn configured_for(&self, node: NodeId) -> Option<Endpoints> {
        let mut configured = self.configured.iter().chain(&self.replaces);
        configured.find(|(id, _)| *id == node).map(|(_, endpoints)| endpoints.clone())
    }

    fn logged(&self, node: u64) -> Option<Endpoints> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&node).cloned()
    }

    /// Checks that `node` may call this node as a peer.
    ///
    /// A node is admitted if Raft's membership or the configuration has it, even if this ledger
    /// does not. The ledger may be behind, and the caller may be the leader that updates it.
    pub(crate) fn admit(&self, node: NodeId) -> Result<(), Status> {
        let (belongs, departed) = self.view.look(|ledger| {
            let charter = ledger.charter();
            let belongs = charter.is_some_and(|charter| charter.belonging(node).is_some());
            let departure = charter.and_then(|charter| departure(charter, node));
            (belongs, KnownOrigin::of(ledger).to_report().zip(departure))
        });
        if let Some((ours, departure)) = departed {
            return Err(removed_status(ours, gone(node, departure)));
        }
        if belongs || self.endpoints(node).is_some() {
            return Ok(());
        }
        Err(Status::permission_denied("only this cluster's nodes are served here"))
    }
}

/// Returns how `node` left the cluster, if it did.
pub(crate) fn departure(charter: &Charter, node: NodeId) -> Option<Departure> {
    charter.retired.get(&node).map(|retired| retired.departure)
}

/// Returns the message for the operator of a removed node.
pub(crate) fn gone(node: NodeId, departure: Departure) -> String {
    format!(
        "{node} {departure}; it is no longer a member of this cluster: wipe its data directory, \
         and if the machine is to serve again, give it an id that was never used and add it with \
         `trine cluster replace`"
    )
}

/// Deletes the watermarks of removed nodes, whose ids are never reused. Never returns.
pub(crate) async fn forget_departed(view: View, memory: Memory) {
    let mut progress = view.progress();
    loop {
        let remembered = memory.all();
        let departed: Vec<u64> = view.look(|ledger| {
            let charter = ledger.charter();
            let is_gone = |node: &u64| {
                charter.is_some_and(|charter| departure(charter, NodeId(*node)).is_some())
            };
            remembered.into_iter().map(|(node, _)| node).filter(is_gone).collect()
        });
        departed.into_iter().for_each(|node| memory.forget(node));
        changed_throttled(&mut progress).await;
    }
}

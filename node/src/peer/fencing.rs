//! Whether this node may take part: vote, acknowledge, lead, speak in its own
//! name (S21).
//!
//! A node that starts may not. It is cleared when another node has said what it
//! remembers of it and has reached it at its member address; it is denied for
//! good when what is remembered is more than its disk holds, or when another
//! process is found at that address. Only a restart lifts a denial.

use std::sync::Arc;
use std::time::Duration;

use license::product::NodeId;
use tokio::sync::watch;

use crate::base::notify::or_never;
use crate::store::watermark::Promise;

/// What an operator reads while it is not cleared.
pub(crate) const WAITS: &str = "waits for a peer to confirm that it has lost no data";

/// How to get a node back that may never vote again. It cannot know whether the others serve.
fn replacement(node: NodeId) -> String {
    format!(
        "if the other two nodes serve, replace it (trine cluster replace {} NEW); that needs their \
         quorum, so if a second node is lost too, restore the cluster instead (see \
         docs/operate/troubleshooting.md#two-nodes-are-lost)",
        node.0
    )
}

/// What an operator must know besides who empties all three nodes on purpose: the
/// one that remembers is to be put aside too, unless it is of the restore.
fn if_restoring(witness: NodeId, kept: &Promise, epoch: Option<u64>) -> String {
    match epoch {
        _ if !kept.is_none() => String::new(),
        Some(0) => format!(
            "; if you are restoring the whole cluster from a backup, {witness} still has its old \
             data: stop it, move its data directory aside too, and start this one again"
        ),
        Some(epoch) => format!(
            "; if you restored the whole cluster and that created epoch {epoch}, {witness} belongs \
             to the restored cluster: leave it as it is; only if {epoch} is the epoch of an \
             earlier restore and you are restoring again, stop {witness} and move its data \
             directory aside too"
        ),
        None => format!(
            "; if you are restoring the whole cluster from a backup, this node was emptied after \
             the restore began: if `trine cluster restore` still runs, let it finish, then replace \
             this node; if it does not, stop {witness} and the third node too, move their data \
             directories aside except for the containers, start all three and restore again"
        ),
    }
}

/// Why a node may never take part again as it is.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// Amnesia.
    #[error(
        "{node} has lost data: {witness} recorded that it acknowledged {remembered}, but its data \
         directory holds {kept}; the directory was emptied, restored from an older copy, or its \
         disk lost synced writes. It must not vote under this identity again: leave it stopped (see \
         docs/operate/troubleshooting.md#lost-data); {}{}",
        replacement(*node),
        if_restoring(*witness, kept, *epoch)
    )]
    LostData {
        /// This node.
        node: NodeId,
        /// Who remembers.
        witness: NodeId,
        /// What it saw acknowledged.
        remembered: Promise,
        /// What is left of it.
        kept: Promise,
        /// The restore epoch of who remembers; absent where no cluster is formed.
        epoch: Option<u64>,
    },
    /// It wrote a log id twice.
    #[error(
        "{node} has lost data: {witness} holds a different {at} than this node has, and {node} \
         wrote both; its machine was rolled back to an earlier state while it was leader. It must \
         not vote under this identity again: leave it stopped (see \
         docs/operate/troubleshooting.md#lost-data); {}",
        replacement(*node)
    )]
    Rewrote {
        /// This node.
        node: NodeId,
        /// Who holds what it wrote first.
        witness: NodeId,
        /// The entry, in words.
        at: String,
    },
    /// Its data is from before the cluster was restored.
    #[error(
        "{node}'s data directory is from before the cluster was restored: it has epoch {ours}, and \
         {} and {} have epoch {theirs}. Its contents are obsolete. Move it aside and start with \
         the directory that this node was restored with; if there is none, wipe this one except \
         for the container and its certificate, and start it; if it then says that it has lost \
         data, replace the node (trine cluster replace {} NEW; see \
         docs/operate/troubleshooting.md#data-from-before-a-restore)",
        by[0], by[1], node.0
    )]
    BeforeRestore {
        /// This node.
        node: NodeId,
        /// Who told so.
        by: [NodeId; 2],
        /// Of its data.
        ours: u64,
        /// The cluster's.
        theirs: u64,
    },
    /// A clone, or the original of one that took its address over.
    #[error(
        "another process runs as {node} at {address}, where {witness} contacted it: this node's \
         data directory and keys exist twice. Only one of the two may run; leave this one stopped, \
         find out which is the copy and destroy it (see \
         docs/operate/troubleshooting.md#duplicate-node)"
    )]
    RunsElsewhere {
        /// This node.
        node: NodeId,
        /// Who looked.
        witness: NodeId,
        /// Where the other process answers.
        address: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Waiting,
    Given,
    Denied(Denial),
}

/// The node's clearance. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Clearance(Arc<watch::Sender<State>>);

impl Clearance {
    /// Of a node that has just started.
    pub(crate) fn new() -> Self {
        Self(Arc::new(watch::Sender::new(State::Waiting)))
    }

    /// Whether the node may take part now.
    pub(crate) fn is_given(&self) -> bool {
        *self.0.borrow() == State::Given
    }

    /// Resolves once it may.
    pub(crate) async fn given(&self) {
        // The sender is in `self`, so waiting never fails.
        drop(self.0.subscribe().wait_for(|state| *state == State::Given).await);
    }

    /// Whether it may, now or within `patience`.
    pub(crate) async fn given_within(&self, patience: Duration) -> bool {
        tokio::time::timeout(patience, self.given()).await.is_ok()
    }

    /// Why it never will. Resolves when there is a reason.
    pub(crate) async fn denied(&self) -> Denial {
        let mut states = self.0.subscribe();
        loop {
            if let State::Denied(denial) = &*states.borrow_and_update() {
                return denial.clone();
            }
            or_never(states.changed()).await;
        }
    }

    /// Clears the node, unless it is denied. Says whether that is news.
    pub(crate) fn give(&self) -> bool {
        self.0.send_if_modified(|state| {
            let is_news = *state == State::Waiting;
            if is_news {
                *state = State::Given;
            }
            is_news
        })
    }

    /// Denies it for good; the first reason stands.
    pub(crate) fn deny(&self, denial: Denial) {
        self.0.send_if_modified(|state| {
            let is_news = !matches!(state, State::Denied(_));
            if is_news {
                *state = State::Denied(denial);
            }
            is_news
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Followed to the end, the advice for a node from before would take a restored
    /// cluster apart.
    #[test]
    fn an_emptied_node_is_told_to_put_aside_only_who_is_from_before() {
        let told = |kept, epoch| {
            let remembered = Promise { term: 5, held: Some(40) };
            let (node, witness) = (NodeId(2), NodeId(1));
            Denial::LostData { node, witness, remembered, kept, epoch }.to_string()
        };
        let nothing = Promise::default();
        assert!(told(nothing, Some(0)).contains("node-1 still has its old data: stop it"));
        let restored = told(nothing, Some(9));
        assert!(
            restored.contains("epoch 9, node-1 belongs to the restored cluster: leave it as it is")
        );
        assert!(restored.contains("only if 9 is the epoch of an earlier restore"), "{restored}");
        let interrupted = told(nothing, None);
        assert!(interrupted.contains("still runs, let it finish"), "{interrupted}");
        assert!(interrupted.contains("stop node-1 and the third node too"), "{interrupted}");
        let some = Promise { term: 4, held: Some(12) };
        assert!(!told(some, Some(0)).contains("restoring"));
    }

    #[tokio::test]
    async fn a_denial_stands_for_good() {
        let clearance = Clearance::new();
        assert!(clearance.give() && clearance.is_given());
        assert!(!clearance.give(), "no news");
        let (node, witness) = (NodeId(2), NodeId(1));
        let denial = Denial::RunsElsewhere { node, witness, address: "b:22451".into() };
        clearance.deny(denial.clone());
        assert!(!clearance.give() && !clearance.is_given());
        assert_eq!(clearance.denied().await, denial);
    }
}

//! A node's view of its own state, for health checks, status, metrics and draining.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{Instant as _, ServerState};

use crate::base::outcome::LeaderHint;
use crate::peer::fencing::FENCED_STATUS;
use crate::peer::links::Links;
use crate::raft::speed::Speeds;
use crate::raft::timing::LEADER_LEASE;
use crate::raft::{LogId, Raft, leader_hint};
use crate::store::state_machine::View;

/// A node's view of its own state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// The node's id.
    pub id: u64,
    /// Its role in Raft.
    pub role: RaftRole,
    /// Its current Raft term.
    pub term: u64,
    /// The leader that it knows of, which may be itself.
    pub leader: Option<LeaderHint>,
    /// The last entry in its log.
    pub last_log_index: u64,
    /// The last entry its ledger has applied.
    pub applied_index: u64,
    /// The last entry its snapshot covers.
    pub snapshot_index: u64,
    /// On the leader, the match index of each node.
    pub matched: BTreeMap<u64, u64>,
    /// Whether a follower has recently heard from its leader, or a quorum has confirmed a leader
    /// within its lease. Draining does not affect it.
    pub has_quorum: bool,
    /// The reason if the node is not ready to serve.
    pub unready: Option<&'static str>,
}

/// A node's role in Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftRole {
    /// Proposes entries.
    Leader,
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests votes in an election.
    Candidate,
    /// Receives entries but does not vote.
    Learner,
    /// Raft has stopped.
    Down,
}

impl RaftRole {
    /// Returns the role's name in health checks, status and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Down => "down",
        }
    }
}

/// The inputs of [`NodeStatus`] that do not come from Raft.
#[derive(Clone, Copy)]
pub(crate) struct ProcessStatus<'a> {
    /// Whether the node has passed startup fencing.
    pub(crate) is_cleared: bool,
    pub(crate) catch_up: &'a CatchUp,
    /// Whether the node has recently heard from its leader.
    pub(crate) hears_leader: bool,
    /// Whether the node is shutting down.
    pub(crate) is_draining: bool,
    pub(crate) speeds: &'a Speeds,
    pub(crate) links: &'a Links,
}

/// The commit index when this process first had all committed entries. The node is not ready until
/// it has applied them, so a rolling restart waits until the node can help form a quorum.
#[derive(Debug, Default)]
pub(crate) struct CatchUp(OnceLock<u64>);

impl CatchUp {
    /// Records that this node has the log up to `held`, and that the leader has `committed`.
    pub(crate) fn heard(&self, held: Option<LogId>, committed: Option<LogId>) {
        if held >= committed {
            let _ = self.0.set(index(committed));
        }
    }

    /// Marks the catch-up as done, because an elected leader has all committed entries.
    pub(crate) fn elected(&self) {
        let _ = self.0.set(0);
    }

    fn is_done(&self, applied: u64) -> bool {
        self.0.get().is_some_and(|goal| applied >= *goal)
    }
}

impl NodeStatus {
    /// Returns the current status of node `id`.
    pub(crate) fn of(id: u64, raft: &Raft, view: &View, process: ProcessStatus<'_>) -> Self {
        let ProcessStatus { is_cleared, catch_up, hears_leader, is_draining, speeds, links } =
            process;
        let is_formed = view.look(|ledger| ledger.charter().is_some());
        let applied_index = view.read(|applied| index(applied.last));
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = leader_hint(metrics.current_leader, &metrics.membership_config);
        let role = match (&metrics.running_state, metrics.state) {
            (Err(_), _) | (_, ServerState::Shutdown) => RaftRole::Down,
            (_, ServerState::Leader) => RaftRole::Leader,
            (_, ServerState::Follower) => RaftRole::Follower,
            (_, ServerState::Candidate) => RaftRole::Candidate,
            (_, ServerState::Learner) => RaftRole::Learner,
        };
        let (is_confirmed, unconfirmed) = match role {
            RaftRole::Leader => (
                metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() <= LEADER_LEASE),
                "no quorum confirms this leader",
            ),
            // It may be cut off from the leader alone, which the others still follow.
            _ => (hears_leader, "no contact with the leader"),
        };
        // Raft reports a new leader only after it has saved its vote, which needs the disk.
        let is_stalled = speeds.is_disk_stalled();
        let (role, leader) = match role {
            RaftRole::Leader if is_stalled && !is_confirmed => (RaftRole::Follower, None),
            _ => (role, leader),
        };
        // A follower forwards requests on a connection that it opens.
        let is_linked = role == RaftRole::Leader
            || metrics.current_leader.is_some_and(|leader| links.to(leader).outbound);
        let unready = match () {
            () if is_draining => Some("shutting down"),
            () if role == RaftRole::Down => Some("raft has stopped"),
            () if speeds.are_disks_stuck() => Some("the disks do not finish their syncs"),
            () if is_stalled => Some("the disk does not complete writes"),
            () if !is_cleared => Some(FENCED_STATUS),
            () if !is_formed => Some("the cluster is not formed"),
            () if leader.is_none() => Some("no leader is known"),
            () if !is_confirmed => Some(unconfirmed),
            () if !is_linked => Some("cannot dial the leader"),
            () if links.client_ports.is_stuck() => Some("the client port does not answer"),
            () if role != RaftRole::Leader && speeds.is_to_be_avoided() => Some("short of CPU"),
            () if !catch_up.is_done(applied_index) => Some("catching up with the leader"),
            () => None,
        };
        let matched = metrics.replication.iter().flatten();
        Self {
            id,
            role,
            term: metrics.current_term,
            has_quorum: is_cleared && role != RaftRole::Down && leader.is_some() && is_confirmed,
            leader,
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index,
            snapshot_index: index(metrics.snapshot),
            matched: matched.map(|(node, log_id)| (*node, index(*log_id))).collect(),
            unready,
        }
    }
}

fn index(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;

    #[test]
    fn catch_up_ends_when_the_committed_entries_are_held_and_applied() {
        let catch_up = CatchUp::default();
        assert!(!catch_up.is_done(90), "no leader was heard yet");
        catch_up.heard(Some(log_id(2, 95)), Some(log_id(2, 100)));
        assert!(!catch_up.is_done(95));
        catch_up.heard(Some(log_id(2, 101)), Some(log_id(2, 101)));
        assert!(!catch_up.is_done(100), "it holds the entry and has not applied it");
        assert!(catch_up.is_done(101));
        // Later lag is normal replication delay.
        catch_up.heard(Some(log_id(2, 200)), Some(log_id(2, 200)));
        assert!(catch_up.is_done(101));
    }

    #[test]
    fn an_elected_leader_has_caught_up() {
        let catch_up = CatchUp::default();
        catch_up.elected();
        assert!(catch_up.is_done(0));
    }
}

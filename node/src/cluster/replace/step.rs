//! Chooses the next step of a node replacement. It does no IO.
//!
//! Each step depends only on the current state, so a new leader can continue after a crash.

use std::collections::{BTreeMap, BTreeSet};

use ledger::cluster::membership::Departure;
use license::product::NodeId;

/// How many entries a learner may lag when it is promoted to voter.
const LAG_MAX: u64 = 64;

/// The leader's view of the ledger and of Raft.
#[derive(Debug, Clone, Default)]
pub(super) struct LeaderView {
    pub(super) leader: u64,
    /// The members, and whether each is live: it has logged a heartbeat within three seconds.
    pub(super) members: BTreeMap<u64, bool>,
    /// How the old and the new node left, if they did.
    pub(super) departed: [Option<Departure>; 2],
    /// The ids of the old and the new node of the pending replacement.
    pub(super) pending: Option<(u64, u64)>,
    /// Raft's voters. There are two sets during joint consensus.
    pub(super) voters: Vec<BTreeSet<u64>>,
    /// All voters and learners in Raft's membership.
    pub(super) nodes: BTreeSet<u64>,
    /// The log index of that membership.
    pub(super) membership_index: u64,
    /// Raft's commit index.
    pub(super) committed_index: u64,
    /// The index of the leader's last entry.
    pub(super) last_index: u64,
    /// The match index of each node.
    pub(super) matched: BTreeMap<u64, u64>,
    /// The nodes that replied to the leader within three seconds.
    pub(super) answering: BTreeSet<u64>,
}

impl LeaderView {
    /// Returns the members other than `old`.
    pub(super) fn survivors(&self, old: u64) -> impl Iterator<Item = u64> {
        self.members.keys().copied().filter(move |node| *node != old)
    }
}

/// The next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Nothing is left to do.
    Done,
    /// A member that must stay is down, so removing the old node would leave only one.
    NeedSurvivor { node: u64 },
    /// Verify the new node's container, and record the replacement in the ledger.
    Begin,
    /// Transfer leadership away from the old node.
    HandOver { to: u64 },
    /// Add the new node as a learner.
    Teach,
    /// Wait for the new node, or a member that stays, to catch up.
    Wait { node: u64, behind: u64 },
    /// The new node does not reply. It is not promoted, even if it has caught up.
    NeedNewcomer { behind: u64 },
    /// Replace the old node with the new one among the voters.
    Switch { voters: BTreeSet<u64> },
    /// Wait for the new set of voters to be committed.
    Settle,
    /// Record in the ledger that the replacement is complete.
    Finish,
    /// Too late to undo: the new node votes already.
    TooLate,
    /// Remove the learner.
    Dismiss,
    /// Record in the ledger that the replacement is canceled.
    Abandon,
}

impl Step {
    /// Returns the name of the step's stage for scripts (see cluster.proto), and a description for
    /// the operator.
    pub(super) fn describe(&self, old: NodeId, new: NodeId) -> (&'static str, String) {
        match self {
            Self::NeedSurvivor { node } => (
                "waiting",
                format!(
                    "node-{node} is not responding, and without {old} only one node would be left: \
                     bring node-{node} back first; if it is node-{node} that is lost, replace that \
                     one"
                ),
            ),
            Self::Begin => ("begun", format!("checking the identity of {new}")),
            Self::HandOver { to } => {
                ("handing-over", format!("transferring leadership from {old} to node-{to}"))
            }
            Self::Teach => ("joining", format!("replicating the log to {new}")),
            Self::Wait { node, behind } => {
                ("catching-up", format!("node-{node} is {behind} entries behind"))
            }
            Self::NeedNewcomer { behind } => (
                "catching-up",
                format!(
                    "{new} does not answer (is it started?) and is {behind} entries behind: start \
                     it, or cancel with --undo"
                ),
            ),
            Self::Switch { .. } => ("switching", format!("the vote of {old} goes to {new}")),
            Self::Settle => {
                ("switching", format!("{new} becomes a voter once a quorum commits the change"))
            }
            Self::Finish => {
                ("switching", format!("{new} is a voter; recording that in the ledger"))
            }
            Self::Done => ("done", format!("{new} has replaced {old}")),
            Self::TooLate => ("switching", format!("{new} votes already")),
            Self::Dismiss => ("leaving", format!("stopping replication to {new}")),
            Self::Abandon => ("undone", format!("{old} stays, and {new} is removed")),
        }
    }
}

/// Returns the next step toward replacing `old` with `new`.
pub(super) fn forward(view: &LeaderView, old: u64, new: u64) -> Step {
    if view.departed[0] == Some(Departure::ReplacedBy(NodeId(new))) {
        return Step::Done;
    }
    let survivors = || view.survivors(old);
    let has_voters = |voters: &BTreeSet<u64>| voters.contains(&new) && !voters.contains(&old);
    let is_pending = view.pending == Some((old, new));
    if is_pending && matches!(&view.voters[..], [voters] if has_voters(voters)) {
        // Until the change is committed, a new leader could discard it.
        let is_settled = view.membership_index <= view.committed_index;
        return if is_settled { Step::Finish } else { Step::Settle };
    }
    // If `old` is not a member, let `Begin` report that, even if another node is down.
    if !is_pending && !view.members.contains_key(&old) {
        return Step::Begin;
    }
    // Joint consensus must complete even if a member is down. That member may need to be replaced
    // next.
    let is_joint = is_pending && view.voters.len() > 1;
    let is_missing = |node: &u64| view.members.get(node) != Some(&true);
    if let Some(node) = survivors().find(is_missing).filter(|_| !is_joint) {
        return Step::NeedSurvivor { node };
    }
    // `Begin` makes all checks that can refuse, so it comes before any transfer of leadership.
    if !is_pending {
        return Step::Begin;
    }
    if view.leader == old {
        let match_index = |node: &u64| view.matched.get(node).copied().unwrap_or(0);
        return match survivors().max_by_key(match_index) {
            Some(to) => Step::HandOver { to },
            None => Step::NeedSurvivor { node: old },
        };
    }
    if !view.nodes.contains(&new) {
        return Step::Teach;
    }
    let match_index_of = |node: u64| match node {
        leader if leader == view.leader => view.last_index,
        other => view.matched.get(&other).copied().unwrap_or(0),
    };
    let behind = view.last_index.saturating_sub(match_index_of(new));
    if !is_joint && !view.answering.contains(&new) {
        return Step::NeedNewcomer { behind };
    }
    if !is_joint && (match_index_of(new) < view.membership_index || behind > LAG_MAX) {
        return Step::Wait { node: new, behind: behind.max(1) };
    }
    // A member that stays must know of the new node, or it would refuse that node's calls.
    let is_behind = |node: &u64| match_index_of(*node) < view.membership_index;
    if let Some(node) = survivors().find(is_behind).filter(|_| !is_joint) {
        return Step::Wait {
            node,
            behind: view.last_index.saturating_sub(match_index_of(node)).max(1),
        };
    }
    Step::Switch { voters: survivors().chain([new]).collect() }
}

/// Returns the pending replacement if the new node already votes, so that it cannot be undone.
pub(super) fn irreversible_replacement(view: &LeaderView) -> Option<(u64, u64)> {
    let (old, new) = view.pending?;
    (back(view, old, new) == Step::TooLate).then_some((old, new))
}

/// Returns the next step toward undoing the replacement.
pub(super) fn back(view: &LeaderView, old: u64, new: u64) -> Step {
    let is_abandoned = view.departed[1] == Some(Departure::Abandoned { stays: NodeId(old) });
    if is_abandoned && !view.nodes.contains(&new) {
        return Step::Done;
    }
    if view.departed[0] == Some(Departure::ReplacedBy(NodeId(new)))
        || view.voters.iter().any(|voters| voters.contains(&new))
    {
        return Step::TooLate;
    }
    // A concurrent forward step may have added the learner again after the replacement was
    // abandoned. If no such replacement is pending, the ledger refuses `Abandon` with a reason.
    let is_pending = view.pending == Some((old, new));
    if (is_pending || is_abandoned) && view.nodes.contains(&new) {
        return Step::Dismiss;
    }
    Step::Abandon
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 1 leads. Node 3 is down, and node 4 is to replace it.
    fn view() -> LeaderView {
        LeaderView {
            leader: 1,
            members: BTreeMap::from([(1, true), (2, true), (3, false)]),
            voters: vec![BTreeSet::from([1, 2, 3])],
            nodes: BTreeSet::from([1, 2, 3]),
            membership_index: 1,
            last_index: 1_000,
            committed_index: 1_000,
            matched: BTreeMap::from([(2, 1_000)]),
            ..LeaderView::default()
        }
    }

    fn learning(match_index: u64) -> LeaderView {
        let mut view = view();
        view.pending = Some((3, 4));
        view.nodes.insert(4);
        view.membership_index = 990;
        view.matched.insert(4, match_index);
        view.answering = BTreeSet::from([2, 4]);
        view
    }

    const SWITCHED: [u64; 3] = [1, 2, 4];

    #[test]
    fn a_replacement_goes_through_its_steps_in_order() {
        assert_eq!(forward(&view(), 3, 4), Step::Begin);
        let begun = LeaderView { pending: Some((3, 4)), ..view() };
        assert_eq!(forward(&begun, 3, 4), Step::Teach);
        assert_eq!(forward(&learning(0), 3, 4), Step::Wait { node: 4, behind: 1_000 });
        assert_eq!(forward(&learning(980), 3, 4), Step::Wait { node: 4, behind: 20 });
        assert_eq!(forward(&learning(995), 3, 4), Step::Switch { voters: SWITCHED.into() });
        let switched = LeaderView { voters: vec![SWITCHED.into()], ..learning(1_000) };
        assert_eq!(forward(&switched, 3, 4), Step::Finish);
        let departed = [Some(Departure::ReplacedBy(NodeId(4))), None];
        assert_eq!(forward(&LeaderView { departed, ..switched }, 3, 4), Step::Done);
    }

    /// With the ids swapped, the voters look like the result of a replacement that never began.
    #[test]
    fn a_replacement_that_never_began_is_not_finished() {
        let mut view = view();
        view.members.insert(3, true);
        assert_eq!(forward(&view, 4, 3), Step::Begin, "Begin reports the non-member");
    }

    #[test]
    fn replacing_a_non_member_goes_to_begin_even_if_a_member_is_down() {
        let view = view();
        assert_eq!(forward(&view, 4, 3), Step::Begin, "Begin reports the non-member");
        assert_eq!(forward(&view, 7, 4), Step::Begin, "Begin reports the non-member");
        assert_eq!(forward(&view, 2, 4), Step::NeedSurvivor { node: 3 });
    }

    #[test]
    fn the_new_node_is_promoted_once_it_lags_by_at_most_64_entries() {
        let behind = |entries: u64| LeaderView { membership_index: 1, ..learning(1_000 - entries) };
        assert_eq!(forward(&behind(65), 3, 4), Step::Wait { node: 4, behind: 65 });
        assert_eq!(forward(&behind(64), 3, 4), Step::Switch { voters: SWITCHED.into() });
    }

    #[test]
    fn a_replacement_finishes_only_after_the_new_voters_are_committed() {
        let voters = vec![SWITCHED.into()];
        let mut appended = LeaderView { voters, committed_index: 989, ..learning(1_000) };
        assert_eq!(forward(&appended, 3, 4), Step::Settle);
        appended.committed_index = 990;
        assert_eq!(forward(&appended, 3, 4), Step::Finish);
    }

    #[test]
    fn a_pending_replacement_is_irreversible_once_the_new_node_votes() {
        assert_eq!(irreversible_replacement(&view()), None);
        assert_eq!(irreversible_replacement(&learning(1_000)), None);
        let joint = vec![BTreeSet::from([1, 2, 3]), SWITCHED.into()];
        let half_way = LeaderView { voters: joint, ..learning(1_000) };
        assert_eq!(irreversible_replacement(&half_way), Some((3, 4)));
        let switched = LeaderView { voters: vec![SWITCHED.into()], ..learning(1_000) };
        assert_eq!(irreversible_replacement(&switched), Some((3, 4)));
        let finished = LeaderView { pending: None, ..switched };
        assert_eq!(irreversible_replacement(&finished), None);
    }

    /// One operator undoes the replacement while another's forward step adds the learner again.
    #[test]
    fn undo_removes_a_learner_that_was_added_again_after_abandonment() {
        let departed = [None, Some(Departure::Abandoned { stays: NodeId(3) })];
        let again = LeaderView { pending: None, departed, ..learning(10) };
        assert_eq!(back(&again, 3, 4), Step::Dismiss);
        let gone = LeaderView { nodes: BTreeSet::from([1, 2, 3]), ..again };
        assert_eq!(back(&gone, 3, 4), Step::Done);
    }

    /// A replacement that is interrupted in joint consensus continues, even if a node lags.
    #[test]
    fn joint_consensus_continues_and_cannot_be_undone() {
        let voters = vec![BTreeSet::from([1, 2, 3]), SWITCHED.into()];
        let joint = LeaderView { voters, ..learning(0) };
        assert_eq!(forward(&joint, 3, 4), Step::Switch { voters: SWITCHED.into() });
        assert_eq!(back(&joint, 3, 4), Step::TooLate);
    }

    /// Otherwise a member that fails during joint consensus could never be replaced.
    #[test]
    fn joint_consensus_does_not_wait_for_a_failed_member() {
        let voters = vec![BTreeSet::from([1, 2, 3]), SWITCHED.into()];
        let members = BTreeMap::from([(1, true), (2, false), (3, true)]);
        let lost = LeaderView { voters, members, ..learning(1_000) };
        let lost = LeaderView { matched: BTreeMap::from([(2, 0), (4, 1_000)]), ..lost };
        assert_eq!(forward(&lost, 3, 4), Step::Switch { voters: SWITCHED.into() });
    }

    #[test]
    fn a_replacement_waits_for_a_remaining_member_that_is_down_or_lags() {
        let mut without_2 = view();
        without_2.members = BTreeMap::from([(1, true), (2, false), (3, true)]);
        assert_eq!(forward(&without_2, 3, 4), Step::NeedSurvivor { node: 2 });
        let mut behind = learning(1_000);
        behind.matched.insert(2, 989);
        assert_eq!(forward(&behind, 3, 4), Step::Wait { node: 2, behind: 11 });
    }

    /// The new node caught up and then failed. Promoting it would add a dead voter.
    #[test]
    fn a_new_node_that_does_not_answer_gets_no_vote() {
        let mut silent = learning(1_000);
        silent.answering.remove(&4);
        assert_eq!(forward(&silent, 3, 4), Step::NeedNewcomer { behind: 0 });
        assert_eq!(back(&silent, 3, 4), Step::Dismiss);
    }

    /// A stopped node never catches up, so the operator must be told that it does not reply.
    #[test]
    fn a_stopped_new_node_is_reported_as_unresponsive_while_it_lags() {
        let mut stopped = learning(10);
        stopped.answering.remove(&4);
        assert_eq!(forward(&stopped, 3, 4), Step::NeedNewcomer { behind: 990 });
    }

    #[test]
    fn the_old_node_transfers_leadership_only_after_the_replacement_is_recorded() {
        let mut old_leads = view();
        (old_leads.leader, old_leads.matched) = (3, BTreeMap::from([(1, 900), (2, 1_000)]));
        old_leads.members.insert(3, true);
        assert_eq!(forward(&old_leads, 3, 4), Step::Begin, "Begin may refuse, so it comes first");
        old_leads.pending = Some((3, 4));
        assert_eq!(forward(&old_leads, 3, 4), Step::HandOver { to: 2 });
    }

    #[test]
    fn before_the_new_node_votes_everything_can_be_undone() {
        assert_eq!(back(&learning(1_000), 3, 4), Step::Dismiss);
        let dismissed = LeaderView { pending: Some((3, 4)), ..view() };
        assert_eq!(back(&dismissed, 3, 4), Step::Abandon);
        let departed = [None, Some(Departure::Abandoned { stays: NodeId(3) })];
        assert_eq!(back(&LeaderView { departed, ..view() }, 3, 4), Step::Done);
        let switched = LeaderView { voters: vec![SWITCHED.into()], ..learning(1_000) };
        assert_eq!(back(&switched, 3, 4), Step::TooLate);
    }
}

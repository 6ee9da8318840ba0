//! Coverage: situations that a set of seeds must reach at least once ("sometimes assertions").

use std::collections::{BTreeMap, BTreeSet};

use ledger::command::ShareState;
use node::raft::LogId;
use node::store::sim_disk::{Platter, Survives};
use node::store::{entry, keys};
use serde::{Deserialize, Serialize};

use super::history::{Answer, AttemptId, EventKind, Op, RequestId};
use crate::faults::crash_points::{Point, WriteKind};
use crate::invariants::{NodeState, StepState};

/// A situation that a large set of seeds must reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each says what it is")]
pub enum Sometimes {
    PoolFull,
    FullWithWaiters,
    ExpiryInTheEntryOfAGrant,
    /// A renewal was refused because its lease had ended.
    RenewalAfterTheEnd,
    /// A lease was released after its deadline.
    ReleaseAfterTheEnd,
    /// One acquire was sent under two different leaders.
    OneRequestTwoLeaders,
    /// A leader repeated a grant that it knew only from a snapshot that it had installed.
    AnsweredFromMemoryBehindASnapshot,
    SnapshotInstalled,
    LeaderChanged,
    LeaderChangedBetweenStampAndCommit,
    TwoBelieveTheyLead,
    BothBalancersActive,
    OneWayCut,
    UnsyncedWritesLost,
    /// A crash kept some of the unsynced writes, but not all.
    TornTail,
    CrashBetweenAppendAndSync,
    VoteLost,
    DiskFullOnTheLeader,
    QuorumLostAndBack,
    LateDuplicateRefused,
    OneShareLive,
    /// The license's seat count was lowered.
    Shrunk,
    /// A node was replaced while all seats were taken.
    ReplacedWhileFull,
    /// Seats that were held throughout an outage were renewed after it.
    SilenceOutlived,
    /// A node stopped because its disk was rolled back.
    OldDiskFound,
    /// A node stopped because it read corrupt data.
    DamageFound,
}

impl Sometimes {
    /// All variants.
    pub const ALL: [Self; 26] = [
        Self::PoolFull,
        Self::FullWithWaiters,
        Self::ExpiryInTheEntryOfAGrant,
        Self::RenewalAfterTheEnd,
        Self::ReleaseAfterTheEnd,
        Self::OneRequestTwoLeaders,
        Self::AnsweredFromMemoryBehindASnapshot,
        Self::SnapshotInstalled,
        Self::LeaderChanged,
        Self::LeaderChangedBetweenStampAndCommit,
        Self::TwoBelieveTheyLead,
        Self::BothBalancersActive,
        Self::OneWayCut,
        Self::UnsyncedWritesLost,
        Self::TornTail,
        Self::CrashBetweenAppendAndSync,
        Self::VoteLost,
        Self::DiskFullOnTheLeader,
        Self::QuorumLostAndBack,
        Self::LateDuplicateRefused,
        Self::OneShareLive,
        Self::Shrunk,
        Self::ReplacedWhileFull,
        Self::SilenceOutlived,
        Self::OldDiskFound,
        Self::DamageFound,
    ];
}

/// Returns the situations that a crash with `unsynced` unsynced changes covers.
pub(crate) fn of_crash(unsynced: usize, survives: Survives) -> Vec<Sometimes> {
    let lost = match survives {
        Survives::Nothing => unsynced > 0,
        Survives::Changes(kept) => kept < unsynced,
        Survives::Everything => false,
    };
    let torn = matches!(survives, Survives::Changes(kept) if kept > 0 && kept < unsynced);
    let lost = lost.then_some(Sometimes::UnsyncedWritesLost);
    lost.into_iter().chain(torn.then_some(Sometimes::TornTail)).collect()
}

/// Returns the situation that a crash at this crash point covers, if any.
pub(crate) fn of_crash_point(
    kind: WriteKind,
    point: Point,
    survives: Survives,
) -> Option<Sometimes> {
    match (kind, point, survives) {
        (WriteKind::Entry, Point::BeforeSync, _) => Some(Sometimes::CrashBetweenAppendAndSync),
        (WriteKind::Vote, Point::BeforeSync, Survives::Nothing) => Some(Sometimes::VoteLost),
        _ => None,
    }
}

/// The number of occurrences of each situation.
pub type CoverageCounts = BTreeMap<Sometimes, u64>;

/// A node's state at one step.
#[derive(Clone, Copy)]
struct NodeProgress {
    applied: Option<LogId>,
    last_log: Option<u64>,
    granted: u64,
    expired: u64,
}

/// Detects and counts the situations in one run.
#[derive(Default)]
pub(crate) struct CoverageTracker {
    pub(crate) tally: CoverageCounts,
    /// The last observed leader.
    pub(crate) leader: Option<u64>,
    /// The last observed state, by node and start number.
    before: BTreeMap<(u64, u64), NodeProgress>,
    without_quorum: bool,
    /// The calls that have no reply yet.
    open: BTreeMap<AttemptId, Op>,
    /// The leaders under which each acquire was sent.
    leaders_by_request: BTreeMap<RequestId, BTreeSet<u64>>,
    /// For each node, the last index of the latest snapshot that it received from a peer.
    installed: BTreeMap<u64, u64>,
    /// Each lease's deadline according to the replies, in milliseconds of cluster time.
    deadlines: BTreeMap<RequestId, u64>,
    /// The highest log id that any node has applied.
    highest_applied: Option<LogId>,
    /// The last observed seat count.
    in_force: Option<u32>,
    /// The changes of the seat count, as (earliest index, latest index, new count).
    pub(crate) count_changes: Vec<(u64, u64, u32)>,
    /// The nodes whose disks were full at the last check.
    full_disks: BTreeSet<u64>,
}

impl CoverageTracker {
    pub(crate) fn count(&mut self, what: Sometimes) {
        *self.tally.entry(what).or_default() += 1;
    }

    pub(crate) fn observe(&mut self, state: &StepState<'_>) {
        for node in state.nodes.iter().filter(|node| node.has_advanced) {
            self.observe_ledger(node, state.seats);
        }
        for node in state.nodes {
            self.observe_disk(node, state);
            if node.applied > self.highest_applied {
                self.observe_commit(node, state);
            }
        }
        let leaders: Vec<_> = state.nodes.iter().filter(|node| node.standing.leads).collect();
        if leaders.len() > 1 {
            self.count(Sometimes::TwoBelieveTheyLead);
        }
        let leader = leaders.iter().max_by_key(|node| node.standing.term).map(|node| node.node);
        // A leader that is the only running node has no quorum.
        let leader = leader.filter(|_| state.nodes.len() >= 2);
        if leader.is_some() && leader != self.leader {
            if self.leader.is_some() {
                self.count(Sometimes::LeaderChanged);
            }
            self.leader = leader;
            if std::mem::take(&mut self.without_quorum) {
                self.count(Sometimes::QuorumLostAndBack);
            }
        }
        if state.nodes.len() < 2 {
            (self.without_quorum, self.leader) = (true, None);
        }
        for event in state.events {
            self.observe_event(&event.what);
        }
    }

    /// Counts the moment at which the leader's disk becomes full.
    fn observe_disk(&mut self, node: &NodeState<'_>, state: &StepState<'_>) {
        let disk = state.disk_of(node.node);
        if !disk.is_some_and(Platter::is_full) {
            self.full_disks.remove(&node.node);
        } else if self.full_disks.insert(node.node) && self.leader == Some(node.node) {
            self.count(Sometimes::DiskFullOnTheLeader);
        }
    }

    /// Handles entries that were applied for the first time. Records a change of the seat count,
    /// and counts an entry that was committed in a later term than its own.
    fn observe_commit(&mut self, node: &NodeState<'_>, state: &StepState<'_>) {
        let before = std::mem::replace(&mut self.highest_applied, node.applied);
        let in_force = node.summary().licenses.first().map(|one| one.terms.seats);
        let (Some(before), Some(now)) = (before, node.applied) else { return };
        if let Some(seats) = in_force
            && let Some(known) = self.in_force.replace(seats)
            && known != seats
        {
            self.count_changes.push((before.index + 1, now.index, seats));
            if seats < known {
                self.count(Sometimes::Shrunk);
            }
        }
        if before.leader_id.term == now.leader_id.term {
            return;
        }
        let next = before.index + 1;
        let framed = state.disk_of(node.node).and_then(|disk| disk.durable(&keys::entry(next)));
        let of_old_term = framed
            .and_then(|framed| entry::decode(next, &framed).ok())
            .is_some_and(|entry| entry.log_id.leader_id.term < now.leader_id.term);
        if of_old_term {
            self.count(Sometimes::LeaderChangedBetweenStampAndCommit);
        }
    }

    fn observe_ledger(&mut self, node: &NodeState<'_>, seats: u32) {
        let summary = node.summary();
        let now = NodeProgress {
            applied: node.applied,
            last_log: node.standing.last_log,
            granted: summary.counters.granted,
            expired: summary.counters.expired,
        };
        for pool in summary.pools.iter().filter(|pool| seats > 0 && pool.seats == u64::from(seats))
        {
            self.count(Sometimes::PoolFull);
            if pool.waiting > 0 {
                self.count(Sometimes::FullWithWaiters);
            }
        }
        let live = |state: ShareState| matches!(state, ShareState::Live);
        for license in &summary.licenses {
            if license.shares.iter().filter(|share| live(share.state)).count() == 1 {
                self.count(Sometimes::OneShareLive);
            }
        }
        let Some(before) = self.before.insert((node.node, node.start), now) else { return };
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let is_next = index(before.applied) + 1 == index(now.applied);
        if is_next && now.granted > before.granted && now.expired > before.expired {
            self.count(Sometimes::ExpiryInTheEntryOfAGrant);
        }
        let snapshot = node.standing.snapshot.map(|id| id.index);
        if let Some(snapshot) =
            snapshot.filter(|snapshot| Some(*snapshot) > before.last_log && !is_next)
        {
            self.installed.insert(node.node, snapshot);
            self.count(Sometimes::SnapshotInstalled);
        }
    }

    fn observe_event(&mut self, what: &EventKind) {
        match what {
            EventKind::Invoke { attempt, op, .. } => {
                if let (Op::Acquire { request, .. }, Some(leader)) = (op, self.leader) {
                    let leaders = self.leaders_by_request.entry(*request).or_default();
                    if leaders.insert(leader) && leaders.len() == 2 {
                        self.count(Sometimes::OneRequestTwoLeaders);
                    }
                }
                self.open.insert(*attempt, op.clone());
            }
            EventKind::Answer { attempt, answer } => {
                let Some(op) = self.open.remove(attempt) else { return };
                match (op, answer) {
                    (Op::Renew { .. }, Answer::Refused { reason, .. })
                        if reason == "LEASE_ENDED" =>
                    {
                        self.count(Sometimes::RenewalAfterTheEnd);
                    }
                    // Releasing an expired lease succeeds like any other release.
                    (Op::Release { request, .. }, Answer::Released { at })
                        if self.deadlines.get(&request).is_some_and(|end| *end <= at.stamp_ms) =>
                    {
                        self.count(Sometimes::ReleaseAfterTheEnd);
                    }
                    (Op::Renew { request, .. }, Answer::Renewed { deadline_ms, .. }) => {
                        self.deadlines.insert(request, *deadline_ms);
                    }
                    (Op::Acquire { .. }, Answer::Refused { reason, .. })
                        if reason == "TOO_LATE" =>
                    {
                        self.count(Sometimes::LateDuplicateRefused);
                    }
                    (Op::Acquire { request, .. }, Answer::Granted { at, grant, .. })
                        if at.log_id == grant.granted.log_id =>
                    {
                        self.deadlines.insert(request, grant.deadline_ms);
                    }
                    (Op::Acquire { .. }, Answer::Granted { grant, .. }) => {
                        let installed = self.leader.and_then(|leader| self.installed.get(&leader));
                        if installed >= Some(&grant.granted.log_id.index) {
                            self.count(Sometimes::AnsweredFromMemoryBehindASnapshot);
                        }
                    }
                    _ => {}
                }
            }
            EventKind::Note { .. } => {}
        }
    }
}

//! S17: Raft's safety properties, as far as the nodes' status and disks show them.

use std::collections::BTreeMap;

use node::raft::LogId;
use node::server::inspect::Standing;
use node::store::sim_disk::Platter;
use node::store::{entry, keys};

use super::{CheckResult, Invariant, NodeState, StepState};

/// How many of the latest committed entries are looked up in a new leader's log.
const ENTRIES_COMPARED: usize = 64;

/// The values that must never decrease while a process runs.
#[derive(Debug, Clone, Copy)]
struct Reached {
    term: u64,
    committed: Option<LogId>,
    applied: Option<LogId>,
}

#[derive(Default)]
pub(super) struct RaftSafety {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The latest values of each process, by node id and start count.
    last: BTreeMap<(u64, u64), Reached>,
    /// The term of each committed entry, by index.
    committed: BTreeMap<u64, u64>,
}

impl Invariant for RaftSafety {
    fn name(&self) -> &'static str {
        "S17"
    }

    fn description(&self) -> &'static str {
        "Each term has at most one leader, which has all earlier committed entries. On each node, purged <= snapshot <= applied <= committed <= last log index. The term, commit index and applied index never decrease. A committed entry never changes."
    }

    fn step(&mut self, state: &StepState<'_>) -> CheckResult {
        for node in state.nodes {
            self.check_node(node, state.disk_of(node.node))
                .map_err(|how| format!("node-{}: {how}", node.node))?;
        }
        Ok(())
    }
}

impl RaftSafety {
    fn check_node(&mut self, node: &NodeState<'_>, disk: Option<&Platter>) -> CheckResult {
        let standing = &node.standing;
        if standing.leads {
            match self.leaders.insert(standing.term, node.node) {
                Some(leader) if leader != node.node => {
                    let term = standing.term;
                    return Err(format!("it and node-{leader} are both leaders of term {term}"));
                }
                Some(_) => {}
                None => self.check_leader_completeness(standing, disk)?,
            }
        }
        let chain = [standing.purged, standing.snapshot, standing.applied, standing.committed];
        let ordered = chain.windows(2).all(|pair| pair[0] <= pair[1]);
        let in_log = standing.committed.map(|id| id.index) <= standing.last_log;
        if !ordered || !in_log {
            return Err(format!("its log positions are out of order: {standing:?}"));
        }
        let (term, committed, applied) = (standing.term, standing.committed, node.applied);
        let now = Reached { term, committed, applied };
        if let Some(before) = self.last.insert((node.node, node.start), now)
            && (before.term > term || before.committed > committed || before.applied > applied)
        {
            return Err(format!("its state regressed from {before:?} to {now:?}"));
        }
        if let Some(applied) = node.applied.filter(|_| node.has_advanced) {
            let term = applied.leader_id.term;
            let known = *self.committed.entry(applied.index).or_insert(term);
            if known != term {
                return Err(format!(
                    "entry {} was committed in term {known} but has term {term} here",
                    applied.index
                ));
            }
        }
        Ok(())
    }

    /// Checks leader completeness for the entries after the leader's snapshot. Entries that the
    /// snapshot covers are skipped: they can remain on disk, and may never have been committed.
    fn check_leader_completeness(
        &self,
        standing: &Standing,
        disk: Option<&Platter>,
    ) -> CheckResult {
        let in_snapshot = standing.snapshot.max(standing.purged).map_or(0, |id| id.index);
        for (index, term) in self.committed.range(in_snapshot + 1..).rev().take(ENTRIES_COMPARED) {
            if standing.last_log < Some(*index) {
                return Err(format!("it is the leader but lacks committed entry {index}"));
            }
            let framed = disk.and_then(|disk| disk.durable(&keys::entry(*index)));
            let entry = framed.and_then(|framed| entry::decode(*index, &framed).ok());
            if let Some(other) = entry.map(|entry| entry.log_id.leader_id.term)
                && other != *term
            {
                return Err(format!(
                    "it is the leader and its entry {index} has term {other}, but the committed entry has term {term}"
                ));
            }
        }
        Ok(())
    }
}

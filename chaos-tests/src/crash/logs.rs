//! Checks the invariants on the logs that the nodes leave on their disks.
//!
//! The test cannot inspect the ledger of a running process. But each disk holds the whole log, so
//! replaying it reproduces every state of the node's ledger. Equal hashes at the end confirm that.
//! The simulator's invariants are checked after each replayed entry.

use std::cell::OnceCell;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use admin::report::hex;
use futures_util::stream;
use node::raft::Entry;
use node::server::inspect::Standing;
use node::store::sim_disk::Platter;
use node::store::state_machine::Machine;
use node::store::{entry, keys};
use openraft::EntryPayload;
use openraft::storage::RaftStateMachine as _;

use super::cluster::SNAPSHOTS;
use crate::checker::linearizability::Linearizability;
use crate::checker::log_order::Verdict;
use crate::invariants::{
    InvariantViolation, Invariants, NodeState, Recovery, RunRecord, StepState,
};
use crate::report::history::{Event, EventKind};

/// A ledger's identity at one log position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct State {
    /// The index of the last entry that had an effect.
    pub(super) index: u64,
    /// The hash of the whole ledger.
    pub(super) hash: String,
}

/// The result of the replay.
pub(super) struct Findings {
    /// A line that says how many entries were replayed, and where the snapshots were.
    pub(super) summary: String,
    /// The violated invariants.
    pub(super) broken: Vec<InvariantViolation>,
}

/// The replay of one node's log.
struct Node<'a> {
    id: u64,
    disk: &'a Platter,
    /// A new state machine that applies the entries from `disk`.
    machine: Machine,
    /// The state that the node's last snapshot restores.
    snapshot: State,
}

/// Replays the log on each disk in `disks`, and checks the invariants. The replay ends at `agreed`,
/// or at the last entry in a reply if that is later.
///
/// # Errors
/// A snapshot cannot be restored, or an entry cannot be read or applied.
pub(super) async fn check(
    disks: &[Platter],
    agreed: &State,
    history: &[Event],
    seats: u32,
) -> anyhow::Result<Findings> {
    let mut nodes = Vec::new();
    for (id, disk) in (1..).zip(disks) {
        let machine = Machine::open(Platter::new().open()).await?;
        // Use a copy, because a state machine writes to its disk.
        let snapshot = state(&Machine::open(disk.copy().open()).await?);
        nodes.push(Node { id, disk, machine, snapshot });
    }
    let snapshots: Vec<u64> = nodes.iter().map(|node| node.snapshot.index).collect();
    let summary = format!("{} entries, the last snapshots at {snapshots:?}", agreed.index);
    let mut invariants = Invariants::default();
    let (mut rest, mut at) = (history, Duration::ZERO);
    let last_replied = history.iter().filter_map(reply_index).max().unwrap_or(0);
    for index in 1..=last_replied.max(agreed.index) {
        let (events, later) = rest.split_at(events_until_reply(rest, index));
        rest = later;
        at = events.last().map_or(at, |event| Duration::from_micros(event.at_us));
        if let Err(broken) =
            replay_entry(&mut nodes, index, at, events, seats, &mut invariants).await?
        {
            return Ok(Findings { summary, broken: vec![broken] });
        }
        for Node { id, machine, snapshot, .. } in &nodes {
            let now = state(machine);
            let differs = |from: &State| from.index == now.index && *from != now;
            for (invariant, what, then) in
                [("S18", "ledger", agreed), ("S19", "snapshot", snapshot)]
            {
                if differs(then) {
                    let how =
                        format!("the {what} of node-{id} differs from the replay at entry {index}");
                    return Ok(Findings {
                        summary,
                        broken: vec![InvariantViolation { law: invariant.into(), how }],
                    });
                }
            }
        }
    }
    Ok(Findings { summary, broken: check_end(&mut invariants, history, seats) })
}

/// Returns the log index in a reply.
fn reply_index(event: &Event) -> Option<u64> {
    let EventKind::Answer { answer, .. } = &event.what else { return None };
    Some(answer.place()?.log_id.index)
}

/// Counts the events up to the first reply from entry `index` or a later one, inclusive. The entry
/// was committed by then.
fn events_until_reply(events: &[Event], index: u64) -> usize {
    let is_reached = |event| reply_index(event) >= Some(index);
    events.iter().position(is_reached).map_or(events.len(), |position| position + 1)
}

/// Applies entry `index` on every node that has it, and checks the invariants.
async fn replay_entry(
    nodes: &mut [Node<'_>],
    index: u64,
    at: Duration,
    events: &[Event],
    seats: u32,
    invariants: &mut Invariants,
) -> anyhow::Result<Result<(), InvariantViolation>> {
    let mut entries = Vec::new();
    for node in nodes.iter_mut() {
        // The last entries may have reached only two disks before the power loss.
        let Some(entry) = read(node.disk, index)? else { continue };
        node.machine.apply(stream::iter([Ok((entry.clone(), None))])).await?;
        entries.push((node.id, node.machine.view(), entry));
    }
    if entries.len() < 2 {
        let how = format!("entry {index} was applied, but is on only {} disks", entries.len());
        return Ok(Err(InvariantViolation { law: "S20".into(), how }));
    }
    let node_states = entries.iter().map(|(node, view, entry)| NodeState {
        node: *node,
        start: 1,
        standing: Standing {
            leads: false,
            term: entry.log_id.leader_id.term,
            last_log: Some(index),
            committed: Some(entry.log_id),
            applied: Some(entry.log_id),
            snapshot: None,
            purged: None,
        },
        applied: Some(entry.log_id),
        has_advanced: true,
        view,
        summary: OnceCell::new(),
    });
    let node_states: Vec<_> = node_states.collect();
    let disks: Vec<_> = nodes.iter().map(|node| vec![(node.id, node.disk)]).collect();
    Ok(invariants.step(&StepState {
        at,
        nodes: &node_states,
        disks: &disks,
        newly_applied: &[(&node_states[0], entries[0].2.clone())],
        events,
        in_use: &[],
        seats,
        jumps: 0,
        snapshots: SNAPSHOTS,
    }))
}

/// Runs the end-of-run checks, except for liveness, because processes on a shared machine cannot
/// meet its time limits. The log-order and linearizability checks have already run.
fn check_end(
    invariants: &mut Invariants,
    history: &[Event],
    seats: u32,
) -> Vec<InvariantViolation> {
    let log = invariants.take_log();
    let mut broken = invariants.end(&RunRecord {
        log: &log,
        site: None,
        verdict: &Verdict::default(),
        recovery: &Recovery::default(),
        linearizability: &Linearizability::Ordered,
        history,
        seats,
        is_complete: true,
    });
    broken.retain(|broken| !broken.is_liveness());
    broken
}

/// Writes each node's log as text, for debugging.
///
/// # Errors
/// A file cannot be written.
pub(super) fn dump_logs(disks: &[Platter], dir: &Path) -> anyhow::Result<()> {
    for (id, disk) in (1..).zip(disks) {
        let mut text = String::new();
        for index in disk.durable_keys().iter().filter_map(|key| keys::entry_index(key)) {
            match read(disk, index) {
                Ok(Some(Entry { log_id, payload: EntryPayload::Normal(proposal) })) => {
                    writeln!(text, "{log_id} {:?}", proposal.batch())?;
                }
                other => writeln!(text, "{index} {other:?}")?,
            }
        }
        std::fs::write(dir.join(format!("node-{id}/log-entries.txt")), text)?;
    }
    Ok(())
}

fn read(disk: &Platter, index: u64) -> anyhow::Result<Option<Entry>> {
    let framed = disk.durable(&keys::entry(index));
    Ok(framed.map(|framed| entry::decode(index, &framed)).transpose()?)
}

fn state(machine: &Machine) -> State {
    machine.view().look(|ledger| State { index: ledger.applied(), hash: hex(&ledger.hash()) })
}

//! Checks the invariants after every simulation step.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

use node::raft::{Entry, LogId};
use node::store::sim_disk::Platter;
use node::store::{entry, keys};

use crate::invariants::{InvariantViolation, Invariants, NodeState, StepState};
use crate::report::coverage::CoverageTracker;
use crate::sim::Inner;
use crate::workload::replacement::Replacement;

/// The interval between checks while no node applies an entry and the history does not grow.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// The invariant checkers and coverage counters of one run.
#[derive(Default)]
pub(crate) struct Inspector {
    pub(crate) invariants: Invariants,
    pub(crate) coverage: CoverageTracker,
    /// The number of history events that were checked.
    events: usize,
    /// The last applied entry of each node, at the previous step.
    applied: BTreeMap<u64, Option<LogId>>,
    /// The highest log index that any node has applied.
    highest_applied: u64,
    checked_at: Duration,
}

impl Inspector {
    /// Collects the state after a step, counts coverage and checks the invariants.
    pub(crate) fn check(&mut self, sim: &Inner, at: Duration) -> Result<(), InvariantViolation> {
        let machines = sim.machines.borrow();
        let windows: Vec<_> = machines.iter().map(|machine| machine.window()).collect();
        let mut nodes = Vec::with_capacity(3);
        for (slot, machine) in machines.iter().enumerate() {
            let Some(window) = windows[slot].as_ref() else { continue };
            let applied = window.view().applied();
            let has_advanced = applied != self.applied.insert(machine.id(), applied).flatten();
            nodes.push(NodeState {
                node: machine.id(),
                start: machine.starts(),
                standing: window.standing(),
                applied,
                has_advanced,
                view: window.view(),
                summary: OnceCell::new(),
            });
        }
        let events = sim.history.since(self.events);
        self.events += events.len();
        let has_advanced = nodes.iter().any(|node| node.has_advanced);
        if !has_advanced && events.is_empty() && at < self.checked_at + CHECK_EVERY {
            return Ok(());
        }
        self.checked_at = at;
        let in_use: Vec<u64> =
            sim.client_hosts.borrow().iter().flat_map(|client_host| client_host.in_use()).collect();
        let replaced = sim.replacement.borrow();
        let replaced = replaced.as_ref().and_then(Replacement::pending);
        // An answer in flight when a disk was damaged or replaced refers to the disk as it was.
        let earlier: Vec<_> =
            machines.iter().map(|machine| machine.disks_before_faults()).collect();
        let disks: Vec<_> = machines
            .iter()
            .zip(&earlier)
            .map(|(machine, earlier)| {
                let old_machine =
                    replaced.filter(|(_, new)| *new == machine.id()).map(|(old, _)| old);
                let both = [machine].into_iter().chain(old_machine);
                let current = both.map(|machine| (machine.id(), machine.disk()));
                let before_faults = earlier.iter().map(|disk| (machine.id(), disk));
                current.chain(before_faults).collect()
            })
            .collect();
        let newly_applied = self.newly_applied(&nodes, &disks);
        let state = StepState {
            at,
            nodes: &nodes,
            disks: &disks,
            newly_applied: &newly_applied,
            events: &events,
            in_use: &in_use,
            seats: sim.licensed_seats.get().unwrap_or(0),
            snapshots: sim.snapshots,
            jumps: machines.iter().map(|machine| machine.clock().jumps()).sum(),
        };
        let previous_leader = self.coverage.leader;
        self.coverage.observe(&state);
        if self.coverage.leader != previous_leader {
            sim.trace.end("leader", None);
            if let Some(leader) = self.coverage.leader {
                sim.trace.begin("leader", format_args!("node-{leader}"));
            }
        }
        self.invariants.step(&state)
    }

    /// Reads from disk the entries that were applied for the first time. Returns each with the
    /// node that applied it.
    fn newly_applied<'a>(
        &mut self,
        nodes: &'a [NodeState<'a>],
        disks: &[Vec<(u64, &Platter)>],
    ) -> Vec<(&'a NodeState<'a>, Entry)> {
        let read =
            |disk: &Platter, index| entry::decode(index, &disk.durable(&keys::entry(index))?).ok();
        let mut entries = Vec::new();
        for node in nodes.iter().filter(|node| node.has_advanced) {
            let Some(applied) = node.applied.filter(|applied| applied.index > self.highest_applied)
            else {
                continue;
            };
            // By log matching, a disk with this entry has the committed entries before it too.
            let has_entry =
                |disk: &&Platter| read(disk, applied.index).is_some_and(|e| e.log_id == applied);
            let disks: Vec<_> =
                disks.iter().flatten().map(|(_, disk)| *disk).filter(has_entry).collect();
            for index in self.highest_applied + 1..=applied.index {
                // The entry may already have been purged after a snapshot.
                let entry = disks.iter().find_map(|disk| read(disk, index));
                entries.extend(entry.map(|entry| (node, entry)));
            }
            self.highest_applied = applied.index;
        }
        entries
    }
}

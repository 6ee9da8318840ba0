//! S20: votes and entries are durable before they are acknowledged.

use std::collections::BTreeSet;

use node::raft::{LogId, Vote};
use node::store::sim_disk::Platter;
use node::store::watermark::Promise;
use node::store::{entry, keys};

use super::{CheckResult, Invariant, StepState};
use crate::report::history::{Answer, EventKind};

#[derive(Default)]
pub(super) struct Durability {
    /// The highest log index in a reply that was checked.
    checked_index: u64,
    /// The terms whose leader's votes were checked.
    checked_terms: BTreeSet<u64>,
}

impl Invariant for Durability {
    fn name(&self) -> &'static str {
        "S20"
    }

    fn description(&self) -> &'static str {
        "An entry is durable on two nodes before a client gets a reply from it. A leader's votes are durable on two nodes."
    }

    fn step(&mut self, state: &StepState<'_>) -> CheckResult {
        for node in state.nodes.iter().filter(|node| node.standing.leads) {
            let term = node.standing.term;
            if !self.checked_terms.insert(term) {
                continue;
            }
            // A vote in a later term has overwritten this term's vote, so accept it.
            let is_for_leader = |vote: Vote| match vote.leader_id() {
                voted if voted.term == term => voted.voted_for == node.node,
                voted => voted.term > term,
            };
            let votes = state.count_disks(|disk| vote(disk).is_some_and(is_for_leader));
            if votes < 2 {
                return Err(format!(
                    "node-{} is the leader of term {term}, but only {votes} disks have a vote for it",
                    node.node
                ));
            }
        }
        for event in state.events {
            let EventKind::Answer { answer, .. } = &event.what else { continue };
            let Some(place) = answer.place() else { continue };
            // A listing names the last entry that it includes, not an entry of its own.
            let index = place.log_id.index;
            if index <= self.checked_index || matches!(answer, Answer::Seats { .. }) {
                continue;
            }
            self.checked_index = index;
            // Only entries of the same term count as copies of each other.
            let terms = state.disks.iter().flatten().filter_map(|(_, disk)| term(disk, index));
            let copies = |term| state.count_disks(|disk| holds(disk, index, term));
            let durable = terms.chain([0]).map(copies).max().unwrap_or(0);
            if durable < 2 {
                return Err(format!(
                    "entry {index} was acknowledged but is durable on only {durable} disks: {answer:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Returns the durable vote on `disk`.
fn vote(disk: &Platter) -> Option<Vote> {
    let key = keys::vote();
    entry::decode_record(&key, &disk.durable(&key)?).ok()
}

/// Returns the acknowledged watermark that `disk` has recorded for the peer `node`.
pub(crate) fn peer_watermark(disk: &Platter, node: u64) -> Promise {
    let key = keys::memory(node);
    let record = disk.durable(&key).and_then(|record| entry::decode_record(&key, &record).ok());
    record.unwrap_or_default()
}

/// Returns the watermark of `disk` itself: the term of its vote, and its last durable entry.
pub(crate) fn own_watermark(disk: &Platter) -> Promise {
    let last = disk.last_durable(keys::entries(..)).and_then(|key| {
        let index = keys::entry_index(&key)?;
        Some(entry::decode(index, &disk.durable(&key)?).ok()?.log_id)
    });
    // Purged entries can remain on disk for a while.
    let term = vote(disk).map_or(0, |vote| vote.leader_id().term);
    Promise::new(term, last.max(purged(disk)))
}

/// Returns the last entry that was purged in favor of a snapshot.
fn purged(disk: &Platter) -> Option<LogId> {
    let key = keys::purged();
    entry::decode_record(&key, &disk.durable(&key)?).ok()
}

/// Returns the term of the durable entry at `index`.
fn term(disk: &Platter, index: u64) -> Option<u64> {
    let framed = disk.durable(&keys::entry(index))?;
    Some(entry::decode(index, &framed).ok()?.log_id.leader_id.term)
}

/// Returns whether `disk` has that entry, or has purged it in favor of a snapshot.
fn holds(disk: &Platter, index: u64, of_term: u64) -> bool {
    term(disk, index) == Some(of_term) || purged(disk).is_some_and(|purged| purged.index >= index)
}

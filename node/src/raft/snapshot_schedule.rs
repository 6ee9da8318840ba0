//! Staggers the nodes' snapshots.
//!
//! A snapshot of a million leases takes most of a second of CPU time, and as much disk time.
//! openraft starts one after a fixed number of entries, so all nodes would write at once and no
//! quorum would be fast. Each node therefore triggers its snapshots at different log indexes, its
//! *turns*. It skips a turn if the snapshot is large and few commands were applied. A leader also
//! skips it while a follower catches up over a slow link, because the follower would need another
//! snapshot once the log is purged. openraft's policy remains as an upper bound.

use super::speed::Speeds;
use super::{LogId, Raft};
use crate::store::state_machine::{Applied, View};

/// Raft writes a snapshot by itself after this many turns without one.
pub(crate) const TURNS_MAX: u64 = 10;

/// A smaller snapshot is written at every turn.
const LARGE_BYTES: u64 = 16 << 20;

/// A larger snapshot waits until one command was applied for each this many bytes of its size.
const BYTES_PER_COMMAND: u64 = 1 << 10;

/// Triggers a snapshot at each turn of node `own`, once in `every` entries. Never returns.
pub(crate) async fn run(own: u64, every: u32, raft: Raft, view: View, speeds: Speeds) {
    let every = every.into();
    let mut progress = view.progress();
    let mut turn = 0;
    loop {
        // Wait until this node is a member. The view owns the channel, so it cannot close.
        drop(progress.wait_for(|_| view.read(|applied| position_of(own, applied)).is_some()).await);
        let Some(position) = view.read(|applied| position_of(own, applied)) else { continue };
        turn = next_turn(turn.max(index(view.covered())), every, position);
        drop(progress.wait_for(|applied| index(*applied) >= turn).await);
        // Raft may have just written a snapshot itself, or installed a later one from the leader.
        let (bytes, commands) = view.snapshot_bytes_and_commands();
        if index(view.covered()) + every / 10 < turn
            && is_worth_writing(bytes, commands)
            && !speeds.has_slow_transfer()
        {
            // Raft refuses while it writes another snapshot, or after it has stopped.
            drop(raft.trigger().snapshot().await);
        }
    }
}

fn is_worth_writing(bytes: u64, commands: u64) -> bool {
    bytes < LARGE_BYTES || commands >= bytes / BYTES_PER_COMMAND
}

fn index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index)
}

/// Returns this node's position among the members, and the number of members.
fn position_of(own: u64, applied: &Applied) -> Option<(u64, u64)> {
    let members: Vec<_> = applied.membership.nodes().map(|(id, _)| *id).collect();
    let position = members.iter().position(|id| *id == own)?;
    Some((position as u64, members.len() as u64))
}

/// Returns the first turn after index `last` for the node at `position` among `members` nodes.
fn next_turn(last: u64, every: u64, (position, members): (u64, u64)) -> u64 {
    let first = every * position / members;
    last + every - (last + every - first) % every
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_turns_of_three_nodes_are_evenly_spaced() {
        let turns = |position| {
            let turn = |last: &u64| Some(next_turn(*last, 300, (position, 3)));
            std::iter::successors(Some(0), turn).skip(1).take(3).collect::<Vec<_>>()
        };
        assert_eq!(
            [turns(0), turns(1), turns(2)],
            [[300, 600, 900], [100, 400, 700], [200, 500, 800]]
        );
    }

    #[test]
    fn only_a_large_ledger_with_few_commands_skips_a_turn() {
        // An idle cluster logs three heartbeats in each of a turn's 20,000 entries.
        let idle = [1, 2, 3].map(|turns| is_worth_writing(170_000_000, turns * 60_000));
        assert_eq!(idle, [false, false, true]);
        assert!(is_worth_writing(170_000_000, 20_000 * 10));
        assert!(is_worth_writing(1_000_000, 100));
    }

    #[test]
    fn a_node_returns_to_its_own_turns_after_installing_a_snapshot() {
        assert_eq!(next_turn(600, 300, (1, 3)), 700);
        assert_eq!(next_turn(800, 300, (1, 3)), 1_000);
    }
}

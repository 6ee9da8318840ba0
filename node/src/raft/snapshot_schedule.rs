//! The nodes write their snapshots in turn.
//!
//! A million leases take a node most of a second of a processor, and the disk as long.
//! Raft has a node write once it has applied so many entries since its last snapshot: all
//! of them at the same entry, and no quorum is quick meanwhile. So each asks for its
//! snapshot at entries of its own. A node skips its turn if the snapshot is large and little
//! has happened. Raft's rule stays as an upper bound.

use super::{LogId, Raft};
use crate::store::state_machine::{Applied, View};

/// Raft writes a snapshot by itself after this many turns without one.
pub(crate) const TURNS_MAX: u64 = 10;

/// A smaller snapshot is written at every turn.
const LARGE_BYTES: u64 = 16 << 20;

/// A larger one waits until it costs at most this much for each command since the last.
const BYTES_PER_COMMAND: u64 = 1 << 10;

/// Has node `own` write a snapshot whenever its turn has come, once in `every` entries.
/// Never ends.
pub(crate) async fn run(own: u64, every: u32, raft: Raft, view: View) {
    let every = every.into();
    let mut progress = view.progress();
    let mut turn = 0;
    loop {
        // The first entries make the members. Nobody ends what tells of progress: it is the view's.
        drop(progress.wait_for(|_| view.read(|applied| place(own, applied)).is_some()).await);
        let Some(place) = view.read(|applied| place(own, applied)) else { continue };
        turn = next(turn.max(index(view.covered())), every, place);
        drop(progress.wait_for(|applied| index(*applied) >= turn).await);
        // Raft may have been a moment quicker, or the node was given one that reaches further.
        let (bytes, commands) = view.snapshot_bytes_and_commands();
        if index(view.covered()) + every / 10 < turn && is_worth_writing(bytes, commands) {
            // Refused while it writes another, and when it has ended and the node with it.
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

/// This node's place among the members, and how many they are.
fn place(own: u64, applied: &Applied) -> Option<(u64, u64)> {
    let members: Vec<_> = applied.membership.nodes().map(|(id, _)| *id).collect();
    let place = members.iter().position(|id| *id == own)?;
    Some((place as u64, members.len() as u64))
}

/// The first entry after `last` at which the node at `place` of so many writes.
fn next(last: u64, every: u64, (place, of): (u64, u64)) -> u64 {
    let first = every * place / of;
    last + every - (last + every - first) % every
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_nodes_write_at_equal_distances() {
        let turns = |place| {
            let turn = |last: &u64| Some(next(*last, 300, (place, 3)));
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
    fn a_node_that_was_given_anothers_snapshot_is_back_in_its_own_turn_with_the_next() {
        assert_eq!(next(600, 300, (1, 3)), 700);
        assert_eq!(next(800, 300, (1, 3)), 1_000);
    }
}

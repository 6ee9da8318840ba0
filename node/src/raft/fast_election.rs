//! A leader whose process has ended is not waited for.
//!
//! When a process ends, its machine refuses connections to it at once. A follower
//! that misses its leader's heartbeat looks at the leader's address, and if it is
//! refused there it voids the leader lease, as it would if the leader handed over.
//! It then asks whether it would be elected (pre-vote): that takes a second node
//! which has found the same in this term, so nobody is unseated by what one node
//! sees. A leader that is cut off, frozen or without power refuses nothing, and is
//! missed as ever.

use std::convert::Infallible;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use openraft::vote::RaftLeaderId as _;
use tokio::time::sleep;

use super::timing::{HEARTBEAT, MISSED, MOMENT, TURN};
use super::{Raft, Vote};
use crate::peer::fencing::Clearance;
use crate::peer::pool::Peers;

/// Watches the leaders that node `own` follows, once it is cleared. Never resolves.
pub(crate) async fn run(own: u64, raft: &Raft, peers: &Peers, clearance: &Clearance) -> Infallible {
    clearance.given().await;
    // Each is given up once: if nobody replaces it then, an election is due anyway.
    let mut given_up = None;
    loop {
        let Some(sign) = Sign::last(raft).await else { return std::future::pending().await };
        let leader = sign.leader().filter(|leader| *leader != own && given_up != Some(sign.vote));
        match leader {
            Some(_) if sign.age < MISSED => sleep(MISSED - sign.age).await,
            // It may have been heard while it was dialed.
            Some(leader) if peers.is_refused(leader).await && is_missed(sign.vote, raft).await => {
                given_up = Some(sign.vote);
                stand_in_turn(own, leader, sign.vote, raft).await;
            }
            _ => sleep(HEARTBEAT).await,
        }
    }
}

/// The last that this node heard of whom it voted for or follows.
struct Sign {
    vote: Vote,
    age: Duration,
}

impl Sign {
    /// `None` when Raft has ended, and the node ends with it.
    async fn last(raft: &Raft) -> Option<Self> {
        let look = raft.with_raft_state(|state| (*state.vote_ref(), state.vote_last_modified()));
        let (vote, at) = look.await.ok()?;
        Some(Self { vote, age: at.map(|at| at.elapsed()).unwrap_or_default() })
    }

    /// Who leads, if it was elected.
    fn leader(&self) -> Option<u64> {
        self.vote.is_committed().then(|| *self.vote.leader_id().node_id())
    }
}

/// Lets go of `leader`, whose vote this is, and stands for election in its turn.
async fn stand_in_turn(own: u64, leader: u64, vote: Vote, raft: &Raft) {
    tracing::info!(leader, "the leader's process has ended: connections to it are refused");
    // A lease is voided by the word of the leader that hands over, and this one can
    // say no more. It names itself, so that nobody here stands without asking.
    let handed_over = TransferLeaderRequest::new(vote, leader, None);
    if raft.handle_transfer_leader(handed_over).await.is_err() {
        return;
    }
    let Some(turn) = turn(own, leader, raft) else { return };
    sleep(MOMENT + TURN * turn).await;
    // Unless another stands, or leads, by now, or this one was heard again.
    if is_missed(vote, raft).await {
        drop(raft.trigger().elect(true).await);
    }
}

/// Whether this is still the last vote that this node knows, and its leader silent.
async fn is_missed(vote: Vote, raft: &Raft) -> bool {
    Sign::last(raft).await.is_some_and(|sign| sign.vote == vote && sign.age >= MISSED)
}

/// How many stand before this node: the voters with lower numbers.
fn turn(own: u64, leader: u64, raft: &Raft) -> Option<u32> {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let voters = metrics.membership_config.membership().voter_ids();
    let place = voters.filter(|voter| *voter != leader).position(|voter| voter == own)?;
    u32::try_from(place).ok()
}

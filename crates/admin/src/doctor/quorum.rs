//! Tells a leader that this machine cannot reach from a lost quorum.
//!
//! A node may name a leader that is long gone. But it applies only committed entries, so a
//! new entry that it applies proves a quorum. This works with nodes of every release.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use trine_client::{Endpoint, Reason};
use wire::v1;

use super::finding::Finding;
use super::observations::{Observations, Problem, name};
use crate::connection::Connection;

/// The code of the finding.
pub const LEADER_UNREACHABLE: &str = "LEADER_UNREACHABLE";

/// An idle cluster commits heartbeats every second.
const WATCH_MAX: Duration = Duration::from_millis(2_500);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Watches the nodes at `addresses` after the leader has not answered. If the cluster commits,
/// returns the problem that [`finding`] recognizes.
pub async fn confirm(connection: &Connection, addresses: Vec<String>) -> Option<Problem> {
    let nodes = addresses.iter().filter_map(|address| Endpoint::parse(address).ok());
    let watch_node = |address| async move {
        let node = &connection.operator().at(address);
        watch(|| async move { node.node_status().await.ok() }).await
    };
    let mut watches: FuturesUnordered<_> = nodes.map(watch_node).collect();
    while let Some(watched) = watches.next().await {
        if watched.is_some() {
            return watched;
        }
    }
    None
}

async fn watch<F>(mut ask: impl FnMut() -> F) -> Option<Problem>
where
    F: Future<Output = Option<v1::NodeStatusReply>>,
{
    let watching = async {
        let first = ask().await.filter(|node| node.formed)?;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // A balancer's address may lead to another node next time.
            let node = ask().await.filter(|node| node.id == first.id)?;
            let (leader, address) = (name(node.leader?), node.leader_address?);
            if node.applied_index > first.last_log_index {
                let message = format!(
                    "it has a quorum, but its leader, {leader}, does not answer this machine at {address}"
                );
                return Some(Problem { reason: Reason::NotLeader, message });
            }
        }
    };
    tokio::time::timeout(WATCH_MAX, watching).await.ok()?
}

/// The finding for a cluster that commits while its leader does not answer here.
pub fn finding(seen: &Observations) -> Option<Finding> {
    let problem = seen.cluster.as_ref().err().filter(|it| it.reason == Reason::NotLeader)?;
    // Only the leader takes `transfer-leader`, so that cannot be the advice.
    Some(Finding::error(
        LEADER_UNREACHABLE,
        "cluster",
        format!(
            "{}. The other nodes forward seat requests to it; operator commands fail, and licenses cannot be checked",
            problem.message
        ),
        "open that client port, or restart that node so that another one leads; just after an election, check again",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each reply is a node's id, its last log index and its applied index. The last one repeats.
    async fn proves_quorum(replies: &[(u64, u64, u64)]) -> bool {
        let mut replies = replies.iter().chain(replies.last().into_iter().cycle());
        let ask = || {
            std::future::ready(replies.next().map(|&(id, last_log_index, applied_index)| {
                v1::NodeStatusReply {
                    id,
                    last_log_index,
                    applied_index,
                    formed: true,
                    leader: Some(1),
                    leader_address: Some("a:22450".into()),
                    ..Default::default()
                }
            }))
        };
        watch(ask).await.is_some()
    }

    #[tokio::test]
    async fn only_a_new_committed_entry_proves_a_quorum() {
        let proved = tokio::join!(
            proves_quorum(&[(2, 7, 7), (2, 8, 7), (2, 8, 8)]),
            // It names a leader that is gone, as in rqlite issue 937 and Patroni issue 1379.
            proves_quorum(&[(2, 7, 7)]),
            // A leader that is cut off appends and cannot commit.
            proves_quorum(&[(1, 7, 7), (1, 9, 7)]),
            // A restarted node replays its own log.
            proves_quorum(&[(2, 7, 3), (2, 7, 7)]),
            // A balancer switches to a node with a longer log.
            proves_quorum(&[(2, 7, 7), (3, 9, 9)]),
            proves_quorum(&[]),
        );
        assert_eq!(proved, (true, false, false, false, false, false));
    }
}

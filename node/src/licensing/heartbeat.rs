//! A node's signed sign of life, once a second: its wall clock, its boot, its ledger's hash.
//!
//! A share is live while its node is heard (S11); the wall floor and
//! the comparison of ledgers (S18) feed on the same message.

use std::sync::Arc;
use std::time::Duration;

use ledger::Ledger;
use ledger::time::ClusterTime;
use license::container::Heartbeat;
use license::product::{Epoch, NodeId};
use tokio::time::Instant;

use crate::base::clock::Clock;
use crate::licensing::shares::Shares;
use crate::raft::service::Service;

/// Three are lost before a share counts as silent.
const INTERVAL: Duration = Duration::from_millis(900);

/// One that was not logged is followed so soon: while nobody led, shares were silent for
/// long already, and a license must not miss them when somebody does.
const AGAIN: Duration = Duration::from_millis(100);

/// The longest time between two heartbeats, while a node falls in step with the others.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Signs and submits heartbeats. Runs for ever.
pub(crate) async fn run(
    node: NodeId,
    boot: [u8; 16],
    service: Service,
    shares: Shares,
    clock: Arc<dyn Clock>,
    ca: impl Fn() -> [u8; 32] + Send,
) {
    let mut beats = tokio::time::interval(INTERVAL);
    beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut sent = 0;
    let build = crate::base::build::ours();
    loop {
        beats.tick().await;
        let began = Instant::now();
        let Some((cluster, epoch, logged, checkpoint)) = service.peek(|ledger| {
            let charter = ledger.charter()?;
            // A node on its way in says nothing yet, and one that is gone nothing more.
            charter.member(node)?;
            let (cluster, epoch) = (charter.cluster, Epoch(ledger.epoch()));
            let checkpoint = ledger.checkpoint().unwrap_or_default();
            Some((cluster, epoch, logged_count(ledger, node), checkpoint))
        }) else {
            continue;
        };
        let (count, wall) = (next_count(logged, sent), clock.wall());
        let applied = service.node_status().applied_index;
        let ca = ca();
        let heartbeat =
            Heartbeat { cluster, node, count, wall, boot, applied, checkpoint, build, ca };
        let signed = shares.container().sign_heartbeat(epoch, heartbeat);
        sent = count;
        // A leader that is gone is not waited for.
        let logged = service.submit_heartbeat(signed, shares.missing_term());
        match tokio::time::timeout(INTERVAL, logged).await {
            Ok(Ok(reply)) => {
                let next = Instant::now() + until_next(reply.stamp);
                beats.reset_at(next.min(began + INTERVAL_MAX));
                continue;
            }
            Ok(Err(reason)) => tracing::debug!(%reason, "heartbeat not logged"),
            Err(_) => tracing::debug!("heartbeat not answered"),
        }
        beats.reset_after(AGAIN);
    }
}

/// All nodes beat at multiples of the interval in cluster time, so one entry carries all three.
fn until_next(logged: ClusterTime) -> Duration {
    let past = Duration::from_millis(logged.0 % INTERVAL.as_millis() as u64);
    (INTERVAL - past).max(AGAIN)
}

/// The count of this node's last heartbeat in its own ledger.
fn logged_count(ledger: &Ledger, node: NodeId) -> u64 {
    ledger.members().iter().find(|member| member.node == node).map_or(0, |member| member.count)
}

/// Above all that the log has and all that may still reach it.
///
/// A node that has just started remembers nothing, and its ledger may not have
/// caught up: until it has, its heartbeats are refused as sent before.
fn next_count(logged: u64, sent: u64) -> u64 {
    logged.max(sent).saturating_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_that_were_logged_apart_are_next_sent_together() {
        for logged in [9_000, 9_120, 9_790] {
            assert_eq!(logged + until_next(ClusterTime(logged)).as_millis() as u64, 9_900);
        }
        assert_eq!(until_next(ClusterTime(9_899)), AGAIN);
    }

    #[test]
    fn a_count_is_above_what_was_sent_and_what_is_logged() {
        assert_eq!(next_count(0, 0), 1);
        assert_eq!(next_count(4, 7), 8, "three are on their way");
        assert_eq!(next_count(7, 0), 8, "after a restart");
    }
}

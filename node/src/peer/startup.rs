//! Sends a starting node's hello requests. The node neither votes nor acknowledges entries until
//! one peer has confirmed that it has lost no data (S21).

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join;
use tokio_util::task::AbortOnDropHandle;
use wire::peer::{BuildRequest, HelloRequest};

use crate::base::raft_types::spawn;
use crate::peer::fencing::{FENCED_STATUS, Fencing};
use crate::peer::handshake::PeerHandshakes;
use crate::peer::pool::{Peers, is_answer, is_refused};

/// The timeout of a hello request. It includes the peer's call back to this node.
const ANSWER_MAX: Duration = Duration::from_millis(2_500);

/// The first retry delay. It is short, so that three nodes that start together are soon cleared.
const RETRY_MIN: Duration = Duration::from_millis(25);

/// The limit of the exponential backoff, so that a peer that stays down costs little.
const RETRY_MAX: Duration = Duration::from_secs(1);

/// The interval between checks for peers that need a hello request.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Sends hello requests to every peer until it accepts, and again whenever a peer no longer
/// recognizes this process. Never returns.
///
/// One acceptance clears the node. The other peers are still asked, because each may have recorded
/// a higher watermark.
pub(crate) async fn run(handshakes: PeerHandshakes, peers: Peers, fencing: Fencing) {
    tracing::info!("{FENCED_STATUS}");
    handshakes.begin();
    let mut hello_tasks: BTreeMap<u64, AbortOnDropHandle<()>> = BTreeMap::new();
    loop {
        hello_tasks.retain(|_, task| !task.is_finished());
        for peer in peers.ids().into_iter().filter(|peer| !handshakes.has_answered(*peer)) {
            hello_tasks.entry(peer).or_insert_with(|| {
                let task = send_hellos(peer, handshakes.clone(), peers.clone(), fencing.clone());
                AbortOnDropHandle::new(spawn(task))
            });
        }
        drop(tokio::time::timeout(POLL_INTERVAL, handshakes.hello_needed()).await);
    }
}

/// Sends hello requests to one peer until it gives a final answer or is no longer a member.
async fn send_hellos(peer: u64, handshakes: PeerHandshakes, peers: Peers, fencing: Fencing) {
    let mut failures = 0_u32;
    let mut last_logged = String::new();
    loop {
        let Some(mut client) = peers.calls(peer) else {
            // A former member's report of a duplicate process no longer counts.
            handshakes.withdraw_duplicate_report(peer);
            return;
        };
        let hello = HelloRequest { origin: handshakes.origin() };
        let mut other = client.clone();
        let calls = try_join(client.hello(hello), other.build(BuildRequest {}));
        let answer = tokio::time::timeout(ANSWER_MAX, calls).await;
        // Only an answer or a refused connection shows whether the peer is running.
        let is_conclusive = answer.as_ref().is_ok_and(|answer| {
            answer.as_ref().err().is_none_or(|status| is_answer(status) || is_refused(status))
        });
        let rejection = match answer {
            Ok(Ok((reply, build))) => match handshakes.check_build(peer, build.into_inner()) {
                Ok(()) => match handshakes.answered(peer, reply.into_inner()) {
                    Ok(()) => return peers.probe(peer).await,
                    Err(why) => why,
                },
                Err(too_old) => {
                    handshakes.withdraw_duplicate_report(peer);
                    let reason = too_old.to_string();
                    if reason != last_logged {
                        tracing::error!(peer, reason, "a peer is refused");
                        last_logged.clone_from(&reason);
                    }
                    reason
                }
            },
            Ok(Err(status)) => {
                handshakes.withdraw_duplicate_report(peer);
                peers.record_removal_notice(&status);
                status.message().to_owned()
            }
            Err(_) => {
                handshakes.withdraw_duplicate_report(peer);
                "no answer in time".to_owned()
            }
        };
        if is_conclusive {
            handshakes.stop_waiting_for(peer);
        }
        // Until the node is cleared, this explains to the operator why it is waiting.
        if rejection != last_logged && failures > 0 && !fencing.is_cleared() {
            tracing::info!(peer, reason = rejection, "a peer has not answered yet");
            last_logged = rejection;
        }
        tokio::time::sleep(common::backoff::exponential(RETRY_MIN, RETRY_MAX, failures)).await;
        failures = failures.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use license::product::NodeId;
    use wire::peer::HelloReply;
    use wire::peer::hello_reply::Verdict;

    use super::*;
    use crate::peer::handshake::origin::KnownOrigin;
    use crate::peer::pool::{Dial, Dialing, Incarnation};
    use crate::store::log::Log;
    use crate::store::sim_disk::Platter;

    struct RefusingDialer;

    impl Dial for RefusingDialer {
        fn dial(&self, _: u64, _: &str) -> Dialing {
            Box::pin(async { Err(io::Error::from(io::ErrorKind::ConnectionRefused)) })
        }
    }

    /// A peer that is replaced while it reports a duplicate gets no more hello requests. Unless
    /// its report is withdrawn, the node would never be cleared.
    #[tokio::test(start_paused = true)]
    async fn a_removed_peers_duplicate_report_is_withdrawn() {
        let address = |node: u64| (node, format!("node-{node}:22451"));
        let incarnation = Incarnation([1; 16]);
        let peers = Peers::new(1, [2, 3].map(address), Arc::new(RefusingDialer), incarnation);
        let log = Log::open(Platter::new().open(), |_| {}).await.expect("an empty disk");
        let fencing = Fencing::new();
        let node = NodeId(1);
        let (links, origin) = (peers.clone(), KnownOrigin::default);
        let handshakes =
            PeerHandshakes::new(node, incarnation, links, log, origin, fencing.clone());
        let receive_verdict = |witness: u64, verdict: Verdict| {
            let reply = HelloReply { verdict: verdict.into(), ..HelloReply::default() };
            handshakes.answered(witness, reply)
        };
        receive_verdict(3, Verdict::RunsElsewhere).expect_err("node 3 reports a duplicate");
        receive_verdict(2, Verdict::Welcome).expect("the hello is accepted");
        assert!(!fencing.is_cleared(), "a duplicate report keeps the node fenced");
        peers.set_peers([address(2)]);
        send_hellos(3, handshakes.clone(), peers, fencing.clone()).await;
        assert!(fencing.is_cleared());
    }
}

//! Keeps the service running while a firewall closes peer links.
//!
//! Raft keeps a leader whose own connections work, even if no follower can dial it. Followers
//! therefore add two things to their answers to that leader:
//!
//! - A share heartbeat and a term signature that are not logged yet, so that the licenses serve.
//! - Their number of two-way links. A leader with fewer transfers leadership, so that all nodes
//!   can forward calls.

use std::convert::Infallible;
use std::time::Duration;

use ledger::command::Command;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::{Instant, sleep};
use tonic::metadata::{MetadataMap, MetadataValue};

use super::leader_transfer::transfer_leadership;
use super::service::Service;
use super::{Raft, spawn};
use crate::peer::links::Links;
use crate::peer::pool::Peers;

const LINKS_HEADER: &str = "trine-links";
const HEARTBEAT_HEADER: &str = "trine-heartbeat-bin";

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a follower must be better connected before it gets the leadership. Nodes notice a
/// change at different moments.
const TRANSFER_DELAY: Duration = Duration::from_millis(1_500);

/// The delay for a leader without a two-way link, to which no node can forward a call.
const URGENT_TRANSFER_DELAY: Duration = Duration::from_millis(750);

/// A follower that is better connected than the leader.
#[derive(Clone, Copy)]
struct Successor {
    node: u64,
    since: Instant,
    /// The match index that it needs. Otherwise the transfer would only interrupt the service.
    needs_index: u64,
}

/// Probes the peers, submits the heartbeats that followers could not send, and transfers
/// leadership to a better connected follower. Never resolves.
pub(crate) async fn run(raft: &Raft, service: &Service, peers: &Peers) -> Infallible {
    let mut successor: Option<Successor> = None;
    loop {
        for peer in peers.ids().into_iter().filter(|peer| peers.links().is_probe_due(*peer)) {
            drop(spawn(peers.clone().probe(peer)));
        }
        sleep(CHECK_INTERVAL).await;
        for bytes in peers.links().take_relayed() {
            if let Ok((heartbeat, missing_term)) = postcard::from_bytes(&bytes) {
                let service = service.clone();
                drop(spawn(async move {
                    drop(service.submit_lazily(Command::Heartbeat(heartbeat)).await);
                    if let Some(term) = missing_term {
                        drop(service.submit_here(Command::SignNodeTerm(term)).await);
                    }
                }));
            }
        }

        let Some(node) = better_connected(raft, service, peers.links()) else {
            successor = None;
            continue;
        };
        let status = service.node_status();
        let first_seen =
            Successor { node, since: Instant::now(), needs_index: status.applied_index };
        let Successor { since, needs_index, .. } =
            *successor.insert(successor.filter(|it| it.node == node).unwrap_or(first_seen));
        let own = two_way_links(raft, peers.links());
        let is_due = match own {
            0 => since.elapsed() >= URGENT_TRANSFER_DELAY,
            _ => {
                since.elapsed() >= TRANSFER_DELAY && status.matched.get(&node) >= Some(&needs_index)
            }
        };
        if is_due {
            let closed: Vec<_> =
                service.links().into_iter().filter(|it| !it.1.is_two_way()).collect();
            tracing::warn!(to = node, ?closed, "a follower has more working peer links");
            drop(transfer_leadership(raft, service, Some(node)).await);
            successor = None;
        }
    }
}

/// Returns a follower with more two-way links than this node, if this node leads.
fn better_connected(raft: &Raft, service: &Service, links: &Links) -> Option<u64> {
    service.leading_term()?;
    let own = two_way_links(raft, links);
    // A follower that is short of CPU would transfer leadership back.
    let is_eligible = |node: u64| own == 0 || service.speeds().is_healthy(node);
    (other_voters(raft).into_iter())
        .filter(|node| {
            links.to(*node).outbound && links.two_way_of(*node) > own && is_eligible(*node)
        })
        .max_by_key(|node| (links.two_way_of(*node), service.speeds().is_healthy(*node)))
}

/// Returns whether `node` is another voter with at least as many two-way links as this node.
pub(super) fn is_no_worse_connected(raft: &Raft, links: &Links, node: u64) -> bool {
    other_voters(raft).contains(&node) && links.two_way_of(node) >= two_way_links(raft, links)
}

pub(super) fn term(raft: &Raft) -> u64 {
    raft.server_metrics().borrow_watched().vote.leader_id().term
}

fn two_way_links(raft: &Raft, links: &Links) -> usize {
    other_voters(raft).into_iter().filter(|node| links.to(*node).is_two_way()).count()
}

fn other_voters(raft: &Raft) -> Vec<u64> {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    metrics.membership_config.voter_ids().filter(|node| *node != metrics.id).collect()
}

pub(crate) fn add_reply_headers(raft: &Raft, links: &Links, answer: &mut MetadataMap) {
    answer.insert(LINKS_HEADER, two_way_links(raft, links).into());
    links.client_ports.add_reply_headers(term(raft), answer);
    if let Some(heartbeat) = links.unlogged() {
        answer.insert_bin(HEARTBEAT_HEADER, MetadataValue::from_bytes(&heartbeat));
    }
}

pub(super) fn read_reply_headers(follower: u64, links: &Links, answer: &MetadataMap) {
    let reported = answer.get(LINKS_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    links.client_ports.read_reply_headers(follower, answer);
    links.note_two_way(follower, reported.unwrap_or(0));
    if let Some(Ok(heartbeat)) = answer.get_bin(HEARTBEAT_HEADER).map(MetadataValue::to_bytes) {
        links.offered_by(follower, &heartbeat);
    }
}

//! Whether the cluster keeps serving if one node stops now.

use std::time::Duration;

use common::failure::Failure;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use trine_client::Endpoint;
use wire::v1;
use wire::v2::revision::Phase;

use super::diagnose::disks::data_lost;
use super::gather::gather;
use super::observations::{Observations, name};
use crate::connection::Connection;
use crate::summary::some_of;
use crate::validity;

/// How long the other nodes get to confirm a new log entry. That takes three syncs.
const CONFIRM_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// Holders would lose their seats if every commit had to wait for a slower disk.
const SYNC_MAX_US: u64 = 4_000_000;

/// The answer for one node.
#[derive(Debug, Serialize)]
pub struct Answer {
    /// The node's id.
    pub node: u64,
    /// Whether the cluster keeps serving without it.
    pub may_stop: bool,
    /// Whether a leader answered. Otherwise nothing else is known.
    pub leader_answers: bool,
    /// Why it may not stop.
    pub reasons: Vec<String>,
}

/// Asks the cluster until `node` may stop, or until `wait` has passed. `waiting` gets each new
/// list of reasons. `seeds` are the addresses of the nodes, as far as they are known.
///
/// # Errors
/// The caller is refused, or `node` is not a member.
pub async fn ask(
    connection: &Connection,
    seeds: &[Endpoint],
    node: u64,
    wait: Duration,
    waiting: impl Fn(&str),
) -> Result<Answer, Failure> {
    let (began, mut told) = (Instant::now(), Vec::new());
    loop {
        let answer = ask_once(connection, seeds, node).await?;
        if answer.may_stop || began.elapsed() >= wait {
            return Ok(answer);
        }
        if answer.reasons != told {
            waiting(&answer.reasons.join("; "));
            told = answer.reasons;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn ask_once(
    connection: &Connection,
    seeds: &[Endpoint],
    node: u64,
) -> Result<Answer, Failure> {
    let mut first = None;
    loop {
        let seen = gather(connection, seeds, &[]).await;
        seen.require_admitted()?;
        let status = match &seen.cluster {
            Ok(status) => status,
            Err(problem) => {
                let reasons = vec![format!("no leader answers: {}", problem.message)];
                return Ok(Answer { node, may_stop: false, leader_answers: false, reasons });
            }
        };
        if status.replacement.is_none() && !status.nodes.iter().any(|it| it.id == node) {
            return Err(Failure::usage(format!("{} is not a member of this cluster", name(node)))
                .next("`trine cluster status` lists the members"));
        }
        let index = status.as_of.map_or(0, |as_of| as_of.index);
        let (index, began) = *first.get_or_insert((index, Instant::now()));
        let mut reasons = obstacles(&seen, status, node);
        if reasons.is_empty() {
            reasons = behind(status, node, index);
            if !reasons.is_empty() && began.elapsed() < CONFIRM_MAX {
                sleep(POLL_INTERVAL).await;
                continue;
            }
        }
        return Ok(Answer { node, may_stop: reasons.is_empty(), leader_answers: true, reasons });
    }
}

/// Returns what would stop the service together with `node`, or keep `node` from starting again.
pub(super) fn obstacles(seen: &Observations, status: &v1::StatusReply, node: u64) -> Vec<String> {
    if let Some(v1::Replacement { old_node, new_node, .. }) = status.replacement {
        let (old, new) = (name(old_node), name(new_node));
        return vec![format!("{new} is replacing {old}; finish or undo that first")];
    }
    let (own, others): (Vec<_>, Vec<_>) = status.nodes.iter().partition(|it| it.id == node);
    if others.iter().any(|it| own.iter().any(|own| own.client_address == it.client_address)) {
        let reason = "a single server's nodes stop together; use `trine cluster maintenance`";
        return vec![reason.to_owned()];
    }
    let faults = others.iter().filter_map(|other| fault(seen, other, &others));
    let lost = seen.answering().filter_map(data_lost);
    let lost = lost.map(|finding| format!("{}: {}", finding.about, finding.what));
    lost.chain(faults).chain(missing_shares(seen, status, node)).collect()
}

/// Returns why `member` could not serve together with the other nodes that `stay`.
fn fault(seen: &Observations, member: &v1::Node, stay: &[&v1::Node]) -> Option<String> {
    let who = name(member.id);
    let Some(answer) = seen.answering().find(|it| it.id == member.id) else {
        return Some(format!("{who} does not answer at {}", member.client_address));
    };
    let mut peers = answer.checkup.iter().flat_map(|checkup| &checkup.members);
    let unreached = peers.find(|it| !it.problem.is_empty() && stay.iter().any(|s| s.id == it.id));
    let sync_us = answer.checkup.as_ref().and_then(|it| it.syncs).map_or(0, |it| it.median_us);
    match unreached {
        Some(peer) => Some(format!("{who} does not reach {}: {}", name(peer.id), peer.problem)),
        None if sync_us > SYNC_MAX_US => Some(format!("the disk of {who} has stalled")),
        None if !member.alive => Some(format!("{who} sends the leader no heartbeats")),
        None if member.ledger_differs => Some(format!("the ledger of {who} differs")),
        None => None,
    }
}

/// Names the licenses that serve on two shares, one of which is that of `node`.
fn missing_shares(seen: &Observations, status: &v1::StatusReply, node: u64) -> Option<String> {
    let validities = validity::by_license(&seen.validity);
    let needs_node = |license: &&v1::License| {
        let live: Vec<_> = license.shares.iter().filter(|share| share.state == "live").collect();
        let is_required = validities.get(license.id.as_str()).is_none_or(|it| {
            it.required && it.current.is_none_or(|revision| revision.phase() != Phase::Expired)
        });
        is_required && live.len() == 2 && live.iter().any(|share| share.node == node)
    };
    let ids: Vec<_> = status.licenses.iter().filter(needs_node).map(|it| &it.id).collect();
    (!ids.is_empty())
        .then(|| format!("only one share would stay live of license {}", some_of(&ids)))
}

/// Names the other nodes that have not yet stored, applied and reported an entry after `index`.
/// The leader's other facts may describe a process that has just been restarted.
pub(super) fn behind(status: &v1::StatusReply, node: u64, index: u64) -> Vec<String> {
    let others = status.nodes.iter().filter(|it| it.id != node);
    others
        .filter(|it| it.matched_index.min(it.applied_index) <= Some(index))
        .map(|it| format!("{} has not caught up with the leader", name(it.id)))
        .collect()
}

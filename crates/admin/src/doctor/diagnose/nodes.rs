//! The nodes: there or not, of one cluster and one ledger, and within reach of
//! one another.

use std::collections::BTreeMap;

use common::dates::show_millis;
use trine_client::Reason;
use wire::v1;
use wire::v1::checkup::Member;

use super::super::finding::{FORM, Finding, INSTALL_CERTIFICATE};
use super::super::observations::{Observations, Problem, Seen, name};
use super::disks::disk_stalled;
use crate::doctor::before_restore::FromBefore;
use crate::doctor::settling::is_unheard;
use crate::doctor::{other_cluster, quorum};

/// Entries a node may be behind: those of a few busy seconds.
const LAG_MAX: u64 = 20_000;

pub(super) fn findings(seen: &Observations) -> Vec<Finding> {
    let mut findings: Vec<Finding> =
        quorum::finding(seen).or_else(|| cluster(seen)).into_iter().chain(quiet(seen)).collect();
    let from_before = FromBefore::among(seen.answering());
    findings.extend(before_restore(from_before.as_ref()));
    findings.extend(seen.nodes.iter().filter_map(|node| absent(seen, node)));
    let others = of_other_clusters(seen);
    findings.extend(strangers(others.as_ref(), seen));
    findings.extend(revoked(seen));
    findings.extend(unreached(seen));
    findings.extend(replacement(seen));
    if let Ok(status) = &seen.cluster {
        // Who is of another epoch or cluster is not heard: that is said, and the way out.
        let leader = status.leader;
        let parted = |node: u64| {
            let by_restore = from_before.as_ref().is_some_and(|it| it.part(leader, node));
            by_restore || others.as_ref().is_some_and(|(_, others)| others.contains_key(&node))
        };
        let heard = status.nodes.iter().filter(|node| !parted(node.id));
        findings.extend(heard.flat_map(|node| as_the_leader_sees(seen, status, node)));
    }
    findings
}

/// Nobody leads.
fn cluster(seen: &Observations) -> Option<Finding> {
    let problem = seen.cluster.as_ref().err()?;
    if problem.reason == Reason::Restoring {
        return Some(Finding::error(
            "RESTORING",
            "cluster",
            "a restore is incomplete: the cluster is not formed and serves nothing",
            "repeat the interrupted restore command, with the same arguments, to resume",
        ));
    }
    let answering: Vec<_> = seen.answering().collect();
    // A node that has a log has been formed, and only has not read it yet; or is
    // being formed, and has a leader that says so.
    let says_so = problem.reason == Reason::NotFormed;
    let is_new =
        |node: &&v1::NodeStatusReply| !node.formed && (says_so || node.last_log_index == 0);
    if !answering.is_empty() && answering.iter().all(is_new) {
        return Some(Finding::error(
            "NOT_FORMED",
            "cluster",
            "the nodes that answer are not formed into a cluster",
            format!("{FORM}; to restore a backup instead, see docs/operate/backup.md#restore"),
        ));
    }
    if answering.is_empty() && problem.reason.is_not_allowed() {
        // Whether there is one nobody says; each node has a finding of its own.
        return None;
    }
    let what = match problem.reason {
        // Its message names the last leader, which may be down.
        Reason::NoQuorum => "no quorum: no leader answers".to_owned(),
        _ => format!("no quorum: {}", problem.message),
    };
    let running = seen.nodes.iter().filter(|node| node.id.is_some_and(|id| seen.is_running(id)));
    let advice = if running.count() >= 2 {
        "enough nodes are running: fix the findings below, so that two of them can dial each other"
    } else {
        "bring back the nodes below: any two of the three are enough. If two have lost their data, \
         neither can be replaced: restore the cluster (docs/operate/troubleshooting.md#two-nodes-are-lost)"
    };
    Some(Finding::error("NO_QUORUM", "cluster", what, advice))
}

/// One that was begun and not ended, which nothing else tells.
fn replacement(seen: &Observations) -> Option<Finding> {
    let pending = seen.cluster.as_ref().ok()?.replacement.as_ref()?;
    let v1::Replacement { old_node, new_node, new_address, detail, .. } = pending;
    Some(Finding::warning(
        "REPLACEMENT_UNDER_WAY",
        "cluster",
        format!("{} is replacing {}, at {new_address}; {detail}", name(*new_node), name(*old_node)),
        format!(
            "unless the command is still running, resume with `trine cluster replace {old_node} {new_node}`, or cancel with --undo before {} becomes a voter",
            name(*new_node)
        ),
    ))
}

/// Nodes that run under a certificate that the others refuse.
fn revoked(seen: &Observations) -> Vec<Finding> {
    let shown = seen.answering().filter(|node| seen.shows_revoked(node.id));
    let finding = |node: &v1::NodeStatusReply| {
        Finding::error(
            "NODE_REVOKED",
            name(node.id),
            "its certificate was revoked: it cannot communicate with the other nodes",
            format!(
                "to keep the node, run `trine pki renew {}`, then {INSTALL_CERTIFICATE}; if its key was compromised, replace the node (docs/operate/replace-node.md)",
                name(node.id)
            ),
        )
    };
    shown.map(finding).collect()
}

/// A restored cluster that grants nothing yet.
fn quiet(seen: &Observations) -> Option<Finding> {
    let status = seen.cluster.as_ref().ok()?;
    let left = status.quiet_ms.filter(|left| *left > 0)?;
    let last_minute = match status.level {
        ..7 => "",
        _ => {
            " (its last minute begins with the first request of an application, through a balancer if there are any)"
        }
    };
    Some(Finding::warning(
        "RESTORED",
        "cluster",
        format!(
            "it was restored from a backup, and its grant freeze has up to {} of cluster time left{last_minute}: new requests for a frozen product get RESTORED, and its paused programs wait; running programs keep their seats",
            show_millis(left)
        ),
        "the freeze ends automatically, and queued requests are then served; `trine cluster status` shows whether it ends earlier for some products; if no program from after the backup can still be running, `trine cluster end-freeze` ends it now",
    ))
}

/// A node that does not answer; the others may know more.
fn absent(seen: &Observations, node: &Seen<v1::NodeStatusReply>) -> Option<Finding> {
    let Problem { reason, message } = node.answer.as_ref().err()?;
    let about = Observations::name_of(node);
    if reason.is_not_allowed() {
        return Some(Finding::error(
            "NODE_NOT_TRUSTED",
            about,
            format!("certificate verification fails at {}: {message}", node.address),
            "either the node's certificates (see its log, and `trine pki list` for their dates) or yours (TRINE_CA, TRINE_CERT, TRINE_KEY; try another machine) are expired or from another CA. Also check that the address is its client port",
        ));
    }
    let what = format!("it does not answer at {}: {message}", node.address);
    let advice = match reason {
        Reason::NoAnswer => {
            "the port accepts connections but does not respond: the process may be paused or its disk stuck. Check `systemctl status trine-node` and its log, then restart it"
                .to_owned()
        }
        _ if node.id.is_some_and(|id| seen.is_running(id)) => format!(
            "the other nodes reach it, so it is running: check that {} is its client port and that no firewall blocks this machine",
            node.address
        ),
        _ => "the other nodes do not reach it either: check that it is running (systemctl status trine-node) and read its log. After exit code 6, leave it stopped and follow the instructions in its log; otherwise start or restart it. If that does not help, open its client and peer ports".to_owned(),
    };
    Some(Finding::error("NODE_DOWN", about, what, advice))
}

/// Nodes that were started with what they had before a restore.
fn before_restore(from_before: Option<&FromBefore>) -> Vec<Finding> {
    let Some(from_before) = from_before else { return Vec::new() };
    let about = |(node, epoch): (&u64, &u64)| {
        Finding::error("BEFORE_RESTORE", name(*node), from_before.of(*epoch), from_before.advice())
    };
    from_before.nodes.iter().map(about).collect()
}

/// This cluster's id, and who is of another one.
fn of_other_clusters(seen: &Observations) -> Option<(String, BTreeMap<u64, String>)> {
    let of = |node: &v1::NodeStatusReply| node.formed.then(|| node.cluster_id.clone());
    let ours = match &seen.cluster {
        Ok(status) => status.cluster_id.clone(),
        Err(_) => seen.answering().find_map(of)?,
    };
    let others = other_cluster::among(seen.answering(), &ours);
    Some((ours, others))
}

/// Nodes of another cluster, or of none.
fn strangers(known: Option<&(String, BTreeMap<u64, String>)>, seen: &Observations) -> Vec<Finding> {
    let Some((ours, others)) = known else { return Vec::new() };
    let of_another = others.iter().map(|(node, theirs)| {
        let what = format!("it belongs to cluster {theirs}, and this is cluster {ours}");
        Finding::error("OTHER_CLUSTER", name(*node), what, other_cluster::ADVICE)
    });
    let of_none = seen.answering().filter(|node| !node.formed).map(|node| {
        Finding::warning(
            "NOT_CAUGHT_UP",
            name(node.id),
            "it has not joined the cluster yet",
            "it should join within seconds; if it does not, check that its peer port is reachable",
        )
    });
    of_another.chain(of_none).collect()
}

/// Nodes that run and do not reach one another.
fn unreached(seen: &Observations) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in seen.answering() {
        let members = node.checkup.iter().flat_map(|checkup| &checkup.members);
        // Who is revoked has a finding of its own, and no firewall is to blame.
        let is_sound = |id| !seen.shows_revoked(node.id) && !seen.shows_revoked(id);
        let missed = |m: &&Member| !m.problem.is_empty() && seen.is_running(m.id) && is_sound(m.id);
        for member in members.filter(missed) {
            findings.push(Finding::error(
                "PEER_UNREACHED",
                name(node.id),
                format!(
                    "it does not reach the peer port of {} at {}: {}",
                    name(member.id),
                    member.peer_address,
                    member.problem
                ),
                format!(
                    "allow traffic to {} between the nodes, and check that [[members]] matches in both configurations",
                    member.peer_address
                ),
            ));
        }
    }
    findings
}

/// What only the leader can tell of a node.
fn as_the_leader_sees(
    seen: &Observations,
    status: &v1::StatusReply,
    node: &v1::Node,
) -> Vec<Finding> {
    // A stalled disk has a finding of its own, which explains the silence and the lag.
    let answers = seen.answering().any(|it| it.id == node.id && disk_stalled(it).is_none());
    let mut findings = Vec::new();
    if node.ledger_differs {
        findings.push(Finding::error(
            "LEDGER_DIFFERS",
            name(node.id),
            format!("its ledger differs from that of the leader, {}", name(status.leader)),
            "one of the two is damaged: compare versions and check both disks. Start the third node if it is down; the node that it contradicts then exits, and you can replace that one (docs/operate/replace-node.md)",
        ));
    }
    if answers && is_unheard(status, node) {
        findings.push(Finding::not_known_yet(
            "NOT_HEARD_YET",
            name(node.id),
            "it responds here, but the leader has had no heartbeat from it since the cluster was formed or restored, or since it joined: its shares do not count yet",
        ));
    } else if answers && !node.alive && !seen.shows_revoked(node.id) {
        findings.push(Finding::error(
            "NODE_SILENT",
            name(node.id),
            "it responds here, but the leader has had no heartbeat from it for three seconds or more: its shares do not count",
            "check that it and the leader reach each other's peer ports, and that it is not out of memory or disk space",
        ));
    }
    let last = status.nodes.iter().filter_map(|node| node.matched_index).max();
    if let (Some(last), Some(matched)) = (last, node.matched_index)
        && answers
        && last.saturating_sub(matched) > LAG_MAX
    {
        findings.push(Finding::warning(
            "LAGGING",
            name(node.id),
            format!("its log is {} entries behind the leader's", last - matched),
            "it catches up by itself; if the lag grows, its disk or its network is too slow",
        ));
    }
    findings
}

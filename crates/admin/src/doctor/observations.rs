//! What was seen of a cluster, before anybody judges it.

use std::collections::BTreeSet;

use common::failure::Failure;
use serde::Deserialize;
use trine_client::{CallError, Reason};
use wire::{v1, v2};

/// Everything that was seen.
#[derive(Debug, Clone)]
pub struct Observations {
    /// The cluster as its leader sees it. The reason `NotLeader` means that the cluster has a
    /// quorum, and that only other nodes answer.
    pub cluster: Result<v1::StatusReply, Problem>,
    /// The dates of its licenses; empty if the leader does not report them.
    pub validity: Vec<v2::Validity>,
    /// Every node that anybody named, asked itself.
    pub nodes: Vec<Seen<v1::NodeStatusReply>>,
    /// The ways in that are no nodes, such as balancers: which node answered there.
    pub doors: Vec<Seen<v1::NodeStatusReply>>,
    /// The balancers' health listeners.
    pub balancers: Vec<Seen<BalancerStatus>>,
    /// SHA-256 of the certificates that the cluster refuses, as far as it says so.
    pub revoked: BTreeSet<String>,
}

/// One server, and what it said.
#[derive(Debug, Clone)]
pub struct Seen<T> {
    /// Its number, where the cluster says whose address it is.
    pub id: Option<u64>,
    /// Where it was asked.
    pub address: String,
    /// What it said.
    pub answer: Result<T, Problem>,
}

/// Why there is no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The stable reason code.
    pub reason: Reason,
    /// For people.
    pub message: String,
}

/// `/status` of a balancer, as far as it matters here.
#[derive(Debug, Clone, Deserialize)]
pub struct BalancerStatus {
    /// Whether it can route clients.
    pub ready: bool,
    /// The leader, if it knows one.
    pub leader: Option<BalancerLeader>,
    /// The nodes it probes.
    pub nodes: Vec<BalancerNode>,
}

/// Whom a balancer leads clients to.
#[derive(Debug, Clone, Deserialize)]
pub struct BalancerLeader {
    /// The leader's node id.
    pub node: u64,
}

/// A node as a balancer sees it.
#[derive(Debug, Clone, Deserialize)]
pub struct BalancerNode {
    /// The node id.
    pub id: u64,
    /// Address of the client listener.
    pub client: String,
    /// Address of the health listener.
    pub health: String,
    /// Why its last probe failed.
    pub error: Option<String>,
}

impl From<&CallError> for Problem {
    fn from(error: &CallError) -> Self {
        let what = error.failure();
        Self { reason: what.reason, message: what.text() }
    }
}

impl<T> Seen<T> {
    /// Where it was asked.
    pub fn address(&self) -> &str {
        &self.address
    }
}

impl Observations {
    /// Whether nothing at all takes connections where the caller said that the
    /// cluster is: then it may be elsewhere, and nothing is known of its nodes.
    pub fn is_nobody_there(&self) -> bool {
        let is_there = |answer: Result<(), &Problem>| {
            answer.err().is_none_or(|problem| problem.reason != Reason::Unreachable)
        };
        let asked = self.nodes.iter().chain(&self.doors);
        let mut answers = asked.map(|seen| seen.answer.as_ref().map(drop));
        let a_balancer = self.balancers.iter().any(|balancer| balancer.answer.is_ok());
        !a_balancer && self.cluster.is_err() && !answers.any(is_there)
    }

    /// The nodes that answered, with what they said.
    pub fn answering(&self) -> impl Iterator<Item = &v1::NodeStatusReply> {
        self.nodes.iter().filter_map(|node| node.answer.as_ref().ok())
    }

    /// Whether a node answers here or on its peer port.
    pub(crate) fn is_running(&self, id: u64) -> bool {
        self.answering().any(|node| {
            let mut members = node.checkup.iter().flat_map(|checkup| &checkup.members);
            node.id == id || members.any(|member| member.id == id && member.problem.is_empty())
        })
    }

    /// Whether a node still shows a certificate that was revoked: the others hear
    /// it no more, and neither do they let it hear them.
    pub fn shows_revoked(&self, id: u64) -> bool {
        let shown = self.answering().filter(|node| node.id == id);
        let mut shown = shown.flat_map(|node| &node.certificates);
        shown.any(|shown| shown.which != "ca" && self.revoked.contains(&shown.fingerprint))
    }

    /// What was said to us when everybody who said anything judged us: then
    /// nothing else can be told, and it says nothing of the nodes. One that lets
    /// us in, or is not believed by us, may itself be what is at fault.
    pub fn turned_away(&self) -> Option<&Problem> {
        // A node is asked once, and may hang up before it is heard why; the leader
        // is looked for until somebody says.
        let answers = self.nodes.iter().chain(&self.doors).map(|seen| seen.answer.as_ref().err());
        let mut said: Vec<Option<&Problem>> = answers.collect();
        said.push(self.cluster.as_ref().err());
        let is_doubtful = |said: &Option<&Problem>| {
            said.is_none_or(|problem| problem.reason == Reason::Untrusted)
        };
        if said.iter().any(is_doubtful) {
            return None;
        }
        said.into_iter().flatten().find(|problem| problem.reason.is_about_the_caller())
    }

    /// Fails if the servers have refused the caller's credentials.
    pub fn require_admitted(&self) -> Result<(), Failure> {
        let Some(refused) = self.turned_away() else { return Ok(()) };
        Err(Failure::not_allowed(refused.reason.as_str(), &refused.message)
            .next("check your credentials: this command needs an unexpired operator or viewer certificate from this cluster's CA (TRINE_CERT, TRINE_KEY, TRINE_CA)"))
    }

    /// `node-2`, or the address of one whose number nobody knows.
    pub fn name_of(seen: &Seen<v1::NodeStatusReply>) -> String {
        let id = seen.id.or_else(|| Some(seen.answer.as_ref().ok()?.id));
        id.map_or_else(|| seen.address.clone(), name)
    }
}

/// `node-2`.
pub fn name(id: u64) -> String {
    format!("node-{id}")
}

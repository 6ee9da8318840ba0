//! Asking everybody at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join, join_all};
use trine_client::{CallError, Endpoint, Reason};
use wire::{v1, v2};

use super::observations::{BalancerStatus, Observations, Problem, Seen};
use super::{direct, quorum, single_server};
use crate::connection::Connection;
use crate::{health, validity};

/// How long a leader is looked for: a cluster that has one finds it in less.
const CLUSTER_MAX: Duration = Duration::from_secs(4);

/// Asks the leader, every node that `seeds` or the cluster name, every other
/// host of the target, and the balancers' health listeners.
pub async fn gather(
    connection: &Connection,
    seeds: &[Endpoint],
    balancers: &[Endpoint],
) -> Observations {
    let (mut cluster, first) = join(status(connection), checkups(connection, seeds)).await;
    let mut bypass = None;
    if cluster.is_err() {
        let answers = first.iter().filter_map(|(at, it)| Some((at.to_string(), it.as_ref().ok()?)));
        bypass = direct::connect(connection, answers.collect()).await;
    }
    if let Some(bypass) = &bypass {
        cluster = status(bypass).await;
    }
    let (mut cluster, mut validity) = match cluster {
        Ok((status, validity)) => (Ok(status), validity),
        // A node that names a leader does not prove a quorum.
        Err(problem) if problem.reason == Reason::NotLeader => {
            (Err(Problem { reason: Reason::NoQuorum, ..problem }), Vec::new())
        }
        Err(problem) => (Err(problem), Vec::new()),
    };
    // Without a leader there is nobody to ask.
    let revoked = match &cluster {
        Ok(_) => revoked(bypass.as_ref().unwrap_or(connection)).await,
        Err(_) => BTreeSet::new(),
    };
    let answering = first.iter().find_map(|(asked, answer)| Some((asked, answer.as_ref().ok()?)));
    if let Some((asked, node)) = answering
        && let Some(address) = single_server::address_in(node)
    {
        // The address in credentials files may differ from the one that was asked.
        let public = Endpoint::parse(address).ok().filter(|public| public != asked);
        let doors = ways_in(connection, public.as_slice()).await.into_iter();
        let doors = doors.map(|(at, answer)| Seen { id: None, address: at.to_string(), answer });
        let nodes =
            vec![Seen { id: Some(node.id), address: asked.to_string(), answer: Ok(node.clone()) }];
        return Observations {
            cluster,
            validity,
            nodes,
            doors: doors.collect(),
            balancers: Vec::new(),
            revoked,
        };
    }
    let members = members(cluster.as_ref().ok(), &first);
    let is_member = |address: &Endpoint| members.is_empty() || members.contains_key(address);
    // With no member known, who was named as a node is taken for one.
    let (mut nodes, _): (Vec<_>, Vec<_>) =
        first.into_iter().partition(|(address, _)| is_member(address));
    let missing: Vec<Endpoint> = members
        .keys()
        .filter(|address| !nodes.iter().any(|(asked, _)| asked == *address))
        .cloned()
        .collect();
    let hosts = &connection.target.hosts;
    let doors: Vec<Endpoint> = hosts
        .iter()
        .filter(|host| !is_member(host) || (members.is_empty() && !seeds.contains(host)))
        .cloned()
        .collect();
    let (more, (doors, balancers)) = join(
        checkups(connection, &missing),
        join(ways_in(connection, &doors), join_all(balancers.iter().map(balancer))),
    )
    .await;
    nodes.extend(more);
    let seen = |(address, answer): (Endpoint, Result<v1::NodeStatusReply, Problem>)| Seen {
        id: members.get(&address).copied(),
        address: address.to_string(),
        answer,
    };
    let mut nodes: Vec<_> = nodes.into_iter().map(seen).collect();
    nodes.sort_by_key(|node| (node.id, node.address.clone()));
    let doors: Vec<_> = doors.into_iter().map(seen).collect();
    if let Err(problem) = &mut cluster {
        let answering = nodes.iter().chain(&doors).filter(|it| it.answer.is_ok());
        let addresses = answering.map(|it| it.address.clone()).collect();
        if let Some(unreachable) = quorum::confirm(connection, addresses).await {
            // The first call may have met an election or an overload.
            match status(bypass.as_ref().unwrap_or(connection)).await {
                Ok(found) => (cluster, validity) = (Ok(found.0), found.1),
                Err(again) if again.reason == Reason::Overloaded => *problem = again,
                Err(_) => *problem = unreachable,
            }
        }
    }
    Observations { cluster, validity, nodes, doors, balancers, revoked }
}

async fn revoked(connection: &Connection) -> BTreeSet<String> {
    let operator = connection.operator();
    match tokio::time::timeout(CLUSTER_MAX, operator.list_revoked()).await {
        Ok(Ok(listed)) => listed.certificates.into_iter().map(|it| it.fingerprint).collect(),
        Ok(Err(_)) | Err(_) => BTreeSet::new(),
    }
}

async fn status(connection: &Connection) -> Result<(v1::StatusReply, Vec<v2::Validity>), Problem> {
    let operator = connection.operator();
    let Ok(found) = tokio::time::timeout(CLUSTER_MAX, operator.status_without_licenses()).await
    else {
        let message = "no leader answered in time".to_owned();
        return Err(Problem { reason: Reason::NoQuorum, message });
    };
    // Listing many licenses may take longer than finding the leader.
    let both = async {
        found?;
        let status = operator.status().await?;
        let validity = match validity::fetch(&operator).await {
            // The finding about the leader's build says what to do. The cluster has a quorum.
            Err(error) if error.reason() == Reason::UnknownCall => Vec::new(),
            listed => listed?,
        };
        Ok::<_, CallError>((status, validity))
    };
    both.await.map_err(|error| Problem::from(&error))
}

type Answers = Vec<(Endpoint, Result<v1::NodeStatusReply, Problem>)>;

async fn checkups(connection: &Connection, nodes: &[Endpoint]) -> Answers {
    let ask = |node: &Endpoint| {
        let (operator, node) = (connection.operator(), node.clone());
        async move {
            let answer = operator.at(node.clone()).checkup().await;
            (node, answer.map_err(|error| Problem::from(&error)))
        }
    };
    join_all(nodes.iter().map(ask)).await
}

async fn ways_in(connection: &Connection, doors: &[Endpoint]) -> Answers {
    let ask = |door: &Endpoint| {
        let (operator, door) = (connection.operator(), door.clone());
        async move {
            let answer = operator.at(door.clone()).node_status().await;
            (door, answer.map_err(|error| Problem::from(&error)))
        }
    };
    join_all(doors.iter().map(ask)).await
}

/// Where the members are, in the leader's words, or else in any node's.
fn members(cluster: Option<&v1::StatusReply>, first: &Answers) -> BTreeMap<Endpoint, u64> {
    let from_leader = cluster.into_iter().flat_map(|status| &status.nodes);
    let from_leader = from_leader.map(|node| (node.client_address.as_str(), node.id));
    let words = first.iter().filter_map(|(_, answer)| answer.as_ref().ok()?.checkup.as_ref());
    let from_nodes = words.flat_map(|checkup| &checkup.members);
    let from_nodes = from_nodes.map(|member| (member.client_address.as_str(), member.id));
    let known: Vec<_> = from_leader.collect();
    let chosen = if known.is_empty() { from_nodes.collect() } else { known };
    chosen.into_iter().filter_map(|(text, id)| Some((Endpoint::parse(text).ok()?, id))).collect()
}

async fn balancer(endpoint: &Endpoint) -> Seen<BalancerStatus> {
    let answer = match health::get_from(endpoint.host(), endpoint.port(), "/status").await {
        None => Err("no response from this address".to_owned()),
        Some(answer) => serde_json::from_str(&answer.body)
            .map_err(|_| "this address is not a balancer's health listener".to_owned()),
    };
    let problem = |message| Problem { reason: Reason::Unreachable, message };
    Seen { id: None, address: endpoint.to_string(), answer: answer.map_err(problem) }
}

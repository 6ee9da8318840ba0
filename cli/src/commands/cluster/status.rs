//! `trine cluster status`: who leads, who lives, what is licensed.

mod page;

use std::collections::{BTreeMap, BTreeSet};

use admin::connection::Connection;
use admin::context::Target;
use admin::doctor::before_restore::FromBefore;
use admin::doctor::settling::is_unheard;
use admin::doctor::{direct, other_cluster, quorum, single_server};
use admin::report;
use admin::validity::{self, PendingUpdate};
use clap::Args;
use common::dates::show_date;
use common::exit::Exit;
use common::failure::Failure;
use futures_util::future::join_all;
use license::product::WallTime;
use serde::Serialize;
use trine_client::{CallError, Endpoint};
use wire::v1;

use super::Call;
use super::freezes::Freezes;

/// Show the leader, node health and the live shares of each license
///
/// Reads the current status from the leader. If no leader answers, shows whether there is
/// a quorum and each reachable node's own status, and exits with code 4. That requires the
/// node addresses, from --host or the context. More than 20 licenses are summarized, except in JSON.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster status
  trine --host node1,node2,node3 cluster status
  trine --json cluster status | jq '.nodes[] | {id, role, alive}'

Columns:
  term     Raft term reported by the node
  log      last entry the leader knows the node has
  applied  last entry the node reported as applied
  heard    cluster time since its last heartbeat
  offset   its wall clock minus the leader's")]
pub(super) struct Status {}

/// `trine cluster status --json`
#[derive(Debug, Serialize)]
struct Report {
    /// Whether the cluster has a quorum.
    quorum: bool,
    /// Why no leader answered. Then only `nodes` is filled, with each node's own status.
    problem: Option<String>,
    /// What the cluster as a whole says.
    cluster: Option<Whole>,
    /// The nodes.
    nodes: Vec<Node>,
    /// Nodes whose data is from before a restore of this cluster; while they are
    /// up nothing is granted or renewed by them.
    before_restore: Vec<u64>,
    #[serde(skip)]
    from_before: Option<FromBefore>,
    #[serde(skip)]
    ledgers_differ: bool,
    /// Nodes of another cluster, by number, and which.
    other_cluster: BTreeMap<u64, String>,
    /// The installed licenses.
    licenses: Vec<report::License>,
    /// Installed updates that have not taken effect.
    pending_updates: Vec<PendingUpdate>,
    #[serde(skip)]
    validity: Vec<wire::v2::Validity>,
}

#[derive(Debug, Serialize)]
struct Whole {
    /// 32 hexadecimal digits.
    id: String,
    /// The container that users see, 131-…
    virtual_container: String,
    /// What the members' containers have in common; a node that joins is given it.
    activation_id: u32,
    /// The address of a single server, whose three nodes share one process; else null.
    single_server: Option<String>,
    /// The leading node.
    leader: u64,
    /// Raft's term.
    term: u64,
    /// The feature level.
    level: u32,
    /// Cluster time in milliseconds.
    cluster_time_ms: u64,
    /// The clock that license dates run on, RFC 3339; null before it is known.
    wall_floor: Option<String>,
    /// The same for each vendor's licenses: only a vendor turns it back.
    firm_dates: Vec<FirmDate>,
    /// The ledger's hash at this moment.
    state_hash: String,
    /// Seats granted since the cluster was formed.
    granted: u64,
    /// Given back.
    released: u64,
    /// Ended at their deadline.
    expired: u64,
    /// Revoked.
    revoked: u64,
    /// Held now.
    live: u64,
    /// The restore epoch; 0 until a backup was restored.
    epoch: u64,
    /// After a restore: what is left of the longest grant freeze, in milliseconds of cluster time.
    quiet_ms: Option<u64>,
    /// The same for each product, if the products differ; else empty.
    freeze_ms: Freezes,
    /// The replacement of a member that is under way, or null.
    replacement: Option<Replacement>,
    /// Whether nothing is granted or renewed, though licenses serve.
    withheld: bool,
}

/// A member that goes, and the node that comes.
#[derive(Debug, Serialize)]
struct Replacement {
    /// The member.
    old: u64,
    /// The node that is to take its place.
    new: u64,
    /// Where the other nodes reach that one.
    at: String,
    /// What is next, as in `trine cluster replace --status`.
    stage: String,
    /// The same for people.
    detail: String,
}

/// The clock of one vendor's licenses.
#[derive(Debug, Serialize)]
struct FirmDate {
    /// The firm code.
    firm: u32,
    /// RFC 3339.
    wall_floor: String,
    /// Serial of the last clock reset that counted; 0 before the first.
    last_reset: u64,
    /// Whether it differs from the common clock by more than a moment.
    #[serde(skip)]
    differs: bool,
}

/// Fields are null where nobody could say.
#[derive(Debug, Default, Serialize)]
struct Node {
    /// The node.
    id: Option<u64>,
    /// Where it was, or would be, asked.
    address: String,
    /// leader, follower, candidate, learner, down; or unreachable.
    role: String,
    /// Heard by the leader within three seconds; null as well when it could not
    /// be heard yet, because the cluster was formed or restored, or a member
    /// replaced, less than ten seconds ago.
    alive: Option<bool>,
    /// Its build.
    version: Option<String>,
    /// The highest feature level that build knows.
    highest_level: Option<u32>,
    /// Its storage engine.
    engine: Option<String>,
    /// 130-…
    container: Option<String>,
    /// Its Raft term, in its own words.
    term: Option<u64>,
    /// The last log entry it is known to hold.
    log_index: Option<u64>,
    /// The last it applied.
    applied_index: Option<u64>,
    /// How long ago the leader heard it, in milliseconds of cluster time.
    heard_ms_ago: Option<u64>,
    /// Its wall clock less the leader's, in milliseconds.
    clock_offset_ms: Option<i64>,
    /// Its wall clock less the clock that license dates run on, in milliseconds.
    clock_ahead_ms: Option<i64>,
    /// The restore epoch of its data, in its own words.
    epoch: Option<u64>,
    /// The certificates that its connections stand on.
    certificates: Vec<InUse>,
    /// Why it did not answer, if it did not.
    problem: Option<String>,
}

/// A certificate of one node, or the CA it believes.
#[derive(Debug, Serialize)]
struct InUse {
    /// client, peer or ca.
    which: String,
    /// SHA-256 of the certificate (DER).
    fingerprint: String,
    /// RFC 3339.
    expires: String,
    #[serde(skip)]
    expires_at: WallTime,
}

impl From<v1::CertificateInUse> for InUse {
    fn from(one: v1::CertificateInUse) -> Self {
        let expires_at = WallTime(one.expires_ms);
        let expires = show_date(expires_at);
        Self { which: one.which, fingerprint: one.fingerprint, expires, expires_at }
    }
}

impl Status {
    pub(super) async fn run(self, call: &Call, target: Target) -> Result<Exit, Failure> {
        let mut connection = Connection::to(target).await?;
        let nodes = super::nodes(&connection.target, call);
        let mut status = tokio::select! {
            status = read(&connection) => status,
            // A leader is waited for, but not where there can be none.
            () = unformed(&connection, &nodes) => {
                return Err(Failure::refused("NOT_FORMED", "the cluster is not formed")
                    .next("form a new one with `trine cluster form`, or without a plan with `trine --host NODE cluster init`; or, to restore a backup, `trine --host NODE,NODE,NODE cluster restore FILE` without `init`"));
            }
        };
        let (mut words, mut confirmed) = (Vec::new(), None);
        if status.as_ref().is_err_and(|error| connection.unread(error).exit() == Exit::Unreachable)
        {
            words = in_own_words(&connection, &nodes).await;
            let answers = words.iter().filter_map(|(at, it)| Some((at.clone(), it.as_ref().ok()?)));
            if let Some(direct) = direct::connect(&connection, answers.collect()).await
                && let Ok(found) = read(&direct).await
            {
                call.console.progress("Warning: the nodes answer, but not through the balancers; run `trine cluster doctor`");
                (connection, status) = (direct, Ok(found));
            } else {
                let answering = words.iter().filter(|(_, said)| said.is_ok());
                let addresses = answering.map(|(address, _)| address.clone()).collect();
                confirmed = quorum::confirm(&connection, addresses).await;
                // The first call may have met an election.
                if confirmed.is_some() {
                    status = read(&connection).await;
                }
            }
        }
        match status {
            Ok((status, validity)) => {
                let mut report = Report::whole(&connection, status, validity).await;
                if let Some(whole) = report.cluster.as_mut().filter(|it| it.quiet_ms.is_some()) {
                    whole.freeze_ms = Freezes::read(&connection).await;
                }
                call.console.result(&report, |page| report.show(page, call.world.wall_time()))?;
                Ok(Exit::Done)
            }
            Err(error) => {
                let failure = connection.unread(&error);
                if failure.exit() != Exit::Unreachable {
                    return Err(failure);
                }
                let mut report = Report::pieces(words, &error);
                if let Some(problem) = confirmed {
                    (report.quorum, report.problem) = (true, Some(problem.message));
                }
                if report.nodes.iter().all(|node| node.problem.is_some()) {
                    return Err(failure);
                }
                call.console.result(&report, |page| report.show(page, call.world.wall_time()))?;
                Ok(Exit::Unreachable)
            }
        }
    }
}

async fn read(
    connection: &Connection,
) -> Result<(v1::StatusReply, Vec<wire::v2::Validity>), CallError> {
    let operator = connection.operator();
    Ok((operator.status().await?, validity::fetch(&operator).await?))
}

impl Report {
    async fn whole(
        connection: &Connection,
        status: v1::StatusReply,
        validity: Vec<wire::v2::Validity>,
    ) -> Self {
        let single_server = single_server::address(&status).map(str::to_owned);
        let addresses: Vec<String> =
            status.nodes.iter().map(|it| it.client_address.clone()).collect();
        let endpoints: Vec<Endpoint> = match single_server {
            Some(_) => connection.target.hosts.clone(),
            None => addresses.iter().filter_map(|address| Endpoint::parse(address).ok()).collect(),
        };
        let own_words = in_own_words(connection, &endpoints).await;
        let from_before = from_before(&own_words);
        let other_cluster = other_cluster::among(said(&own_words), &status.cluster_id);
        let own_words = own_words.into_iter().map(Node::from);
        let mut by_id: BTreeMap<u64, Node> =
            own_words.filter_map(|node| Some((node.id?, node))).collect();
        let counts = status.counts.unwrap_or_default();
        let common = status.wall_floor_ms;
        let firm_date = |date: &v1::FirmDate| FirmDate {
            firm: date.firm,
            wall_floor: show_date(WallTime(date.wall_floor_ms)),
            last_reset: date.last_reset,
            differs: common.is_some_and(|common| date.wall_floor_ms.abs_diff(common) > 1_000),
        };
        let unheard: BTreeSet<u64> =
            status.nodes.iter().filter(|node| is_unheard(&status, node)).map(|n| n.id).collect();
        let whole = Whole {
            id: status.cluster_id,
            virtual_container: status.virtual_container,
            activation_id: status.act,
            single_server,
            leader: status.leader,
            term: status.term,
            level: status.level,
            cluster_time_ms: status.as_of.map_or(0, |as_of| as_of.stamp_ms),
            wall_floor: status.wall_floor_ms.map(|date| show_date(WallTime(date))),
            firm_dates: status.firm_dates.iter().map(firm_date).collect(),
            state_hash: status.state_hash,
            granted: counts.granted,
            released: counts.released,
            expired: counts.expired,
            revoked: counts.revoked,
            live: counts.live,
            epoch: status.as_of.map_or(0, |as_of| as_of.epoch),
            quiet_ms: status.quiet_ms,
            freeze_ms: Freezes::default(),
            replacement: status.replacement.map(|pending| Replacement {
                old: pending.old_node,
                new: pending.new_node,
                at: pending.new_address,
                stage: pending.stage,
                detail: pending.detail,
            }),
            withheld: status.withheld,
        };
        let node = |seen: v1::Node| {
            // Only one of a single server's nodes answers at its address.
            let is_shared = addresses.iter().filter(|it| **it == seen.client_address).count() > 1;
            let role = if is_shared && seen.alive { "follower" } else { "unreachable" };
            let own = by_id
                .remove(&seen.id)
                .unwrap_or_else(|| Node { role: role.to_owned(), ..Node::default() });
            Node {
                id: Some(seen.id),
                address: seen.client_address,
                role: if seen.leader { "leader".to_owned() } else { own.role },
                alive: (!unheard.contains(&seen.id)).then_some(seen.alive),
                container: Some(seen.container),
                log_index: seen.matched_index.or(own.log_index),
                applied_index: seen.applied_index.or(own.applied_index),
                heard_ms_ago: seen.heard_ms_ago,
                clock_offset_ms: seen.clock_offset_ms,
                clock_ahead_ms: seen.clock_ahead_ms,
                // Its own words first: it may have been upgraded since it was heard.
                version: own.version.or(Some(seen.version).filter(|text| !text.is_empty())),
                highest_level: own
                    .highest_level
                    .or(Some(seen.highest_level).filter(|level| *level > 0)),
                ..own
            }
        };
        Self {
            quorum: true,
            problem: None,
            cluster: Some(whole),
            ledgers_differ: status.nodes.iter().any(|node| node.ledger_differs),
            nodes: status.nodes.into_iter().map(node).collect(),
            before_restore: before(from_before.as_ref()),
            from_before,
            other_cluster,
            licenses: status.licenses.into_iter().map(report::License::from).collect(),
            pending_updates: PendingUpdate::list(&validity),
            validity,
        }
    }

    fn pieces(words: OwnWords, error: &CallError) -> Self {
        let from_before = from_before(&words);
        Self {
            quorum: false,
            ledgers_differ: false,
            problem: Some(error.failure().text()),
            cluster: None,
            nodes: words.into_iter().map(Node::from).collect(),
            before_restore: before(from_before.as_ref()),
            from_before,
            // Which is the right one nobody can say who leads none.
            other_cluster: BTreeMap::new(),
            licenses: Vec::new(),
            pending_updates: Vec::new(),
            validity: Vec::new(),
        }
    }
}

/// Ends when every node that answers says that it is not formed; else never. One
/// that has a log has been, and only has not read it yet.
async fn unformed(connection: &Connection, nodes: &[Endpoint]) {
    let ask = |node: &Endpoint| {
        let node = connection.operator().at(node.clone());
        async move { node.node_status().await }
    };
    let answers = join_all(nodes.iter().map(ask)).await;
    let mut answers = answers.into_iter().flatten().peekable();
    if answers.peek().is_none() || answers.any(|answer| answer.formed || answer.last_log_index > 0)
    {
        std::future::pending().await
    }
}

/// Who is from before a restore.
fn before(from_before: Option<&FromBefore>) -> Vec<u64> {
    from_before.iter().flat_map(|from_before| from_before.nodes.keys().copied()).collect()
}

/// What each node said of itself, by where it was asked.
type OwnWords = Vec<(String, Result<v1::NodeStatusReply, CallError>)>;

/// Asks each node how it sees itself, all at once.
async fn in_own_words(connection: &Connection, nodes: &[Endpoint]) -> OwnWords {
    let ask = |endpoint: Endpoint| async move {
        let address = endpoint.to_string();
        (address, connection.operator().at(endpoint).node_status().await)
    };
    join_all(nodes.iter().cloned().map(ask)).await
}

/// The answers among them.
fn said(words: &OwnWords) -> impl Iterator<Item = &v1::NodeStatusReply> {
    words.iter().filter_map(|(_, said)| said.as_ref().ok())
}

fn from_before(words: &OwnWords) -> Option<FromBefore> {
    FromBefore::among(said(words))
}

impl From<(String, Result<v1::NodeStatusReply, CallError>)> for Node {
    fn from((address, said): (String, Result<v1::NodeStatusReply, CallError>)) -> Self {
        match said {
            Ok(own) => Self {
                id: Some(own.id),
                address,
                role: own.role,
                certificates: own.certificates.into_iter().map(InUse::from).collect(),
                version: Some(own.version),
                highest_level: Some(own.highest_level),
                engine: Some(own.engine),
                container: Some(own.container),
                term: Some(own.term),
                log_index: Some(own.last_log_index),
                applied_index: Some(own.applied_index),
                epoch: own.epoch,
                ..Self::default()
            },
            Err(error) => Self {
                address,
                role: "unreachable".to_owned(),
                problem: Some(error.failure().text()),
                ..Self::default()
            },
        }
    }
}

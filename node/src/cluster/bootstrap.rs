//! Forming the cluster: three containers under one new identity, once.

pub(crate) mod restore;

use std::sync::Arc;
use std::time::Duration;

use ledger::command::{Command, Genesis, GenesisRefusal, Member, Outcome, Refusal, Reply};
use ledger::level::{HIGHEST, Level};
use ledger::{CodecError, Ledger};
use license::container::{ContainerIdentity, VirtualSerial};
use license::hosting::Hosting;
use license::product::{ClusterId, NodeId, WallTime};
use license::request::{ClusterRequest, ContainerRequest};
use license::trust::VendorRoot;
use openraft::errors::{InitializeError, RaftError};
use pki::{Ca, ContainerRefusal, Fingerprint};
use tokio::time::Instant;
use tonic::Code;
use wire::peer::ContainerReply;

use crate::base::clock::Clock;
use crate::base::entropy::Entropy;
use crate::base::outcome::NotAnswered;
use crate::licensing::shares::Shares;
use crate::peer::fencing::{Clearance, WAITS};
use crate::peer::pool::{Client, Peers};
use crate::raft::membership::Roster;
use crate::raft::service::Service;
use crate::raft::{Endpoints, Raft};
use enrollment::{self, NotVouched};

/// How long a member may take to show its container.
const MEMBER_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long the first election may take.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(5);

/// Between two tries to reach all members, or to write genesis.
const PAUSE: Duration = Duration::from_millis(50);

/// What a node knows of the cluster it belongs to before that is formed.
pub(crate) struct Formation {
    pub(crate) node: NodeId,
    pub(crate) roster: Roster,
    pub(crate) ca: Ca,
    pub(crate) vendor_roots: Vec<VendorRoot>,
    pub(crate) raft: Raft,
    pub(crate) service: Service,
    pub(crate) peers: Peers,
    pub(crate) shares: Shares,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) clearance: Clearance,
}

/// The cluster that was formed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Formed {
    /// Its identity.
    pub cluster: ClusterId,
    /// The container that users see.
    pub virtual_container: VirtualSerial,
}

/// Why the cluster was not formed, or why its request cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum FormationError {
    /// Once only.
    #[error("the cluster is already formed")]
    AlreadyFormed,
    /// Forming needs all three.
    #[error(
        "{node} at {address} did not present its container: {reason}; all three nodes must be up"
    )]
    MemberMissing {
        /// Who.
        node: NodeId,
        /// Where.
        address: String,
        /// What happened.
        reason: String,
    },
    /// Nobody has said yet that this node lost nothing.
    #[error("this node {WAITS}; all three nodes must be up and reach one another")]
    NotCleared,
    /// A node that is to join must be up, and know who asks it.
    #[error(
        "{node} at {address} did not present its container: {reason}; start it with a configuration that names itself and the two nodes that stay, and check the address"
    )]
    Newcomer {
        /// Who.
        node: NodeId,
        /// Where.
        address: String,
        /// What happened.
        reason: String,
    },
    /// A backup is restored into nodes that have nothing to lose.
    #[error(
        "{node} belongs to a formed cluster: a restore needs three empty nodes (stop all three, move their data directories aside, start them with empty ones)"
    )]
    MemberFormed {
        /// Who.
        node: NodeId,
    },
    /// Two builds could read the backup differently.
    #[error(
        "{node} runs version {theirs} and this node {ours}: restore with one version on all three nodes"
    )]
    OtherVersion {
        /// Who.
        node: NodeId,
        /// Its version.
        theirs: String,
        /// This node's.
        ours: String,
    },
    /// Tokens of seats that the backup does not know could be met again.
    #[error(
        "epoch {asked} is too low: tokens issued after the backup could be issued again; leave --epoch out, or give {lowest} or more, and more than any earlier restore of this backup had"
    )]
    EpochTooLow {
        /// What the operator gave.
        asked: u64,
        /// The lowest that is taken.
        lowest: u64,
    },
    /// It is no backup, or of another build.
    #[error("{0}")]
    Backup(#[from] CodecError),
    /// A container's request, or all three together, do not hold.
    #[error("the containers cannot form a cluster: {0}")]
    Containers(String),
    /// The cluster CA does not vouch for a container.
    #[error(transparent)]
    NotVouched(#[from] NotVouched),
    /// Raft did not start.
    #[error("the nodes did not elect a leader: {0}")]
    Raft(String),
    /// The ledger refused.
    #[error("{0}")]
    Refused(Refusal),
    /// The ledger was not reached.
    #[error("{0}")]
    NotAnswered(#[from] NotAnswered),
}

impl Formation {
    /// Forms the cluster of the configured members.
    ///
    /// May be repeated after a failure half way: Raft's membership is the same
    /// each time, and the ledger takes the first genesis and refuses others.
    ///
    /// # Errors
    /// [`FormationError`]; nothing is formed unless it returns the cluster.
    pub(crate) async fn form(&self) -> Result<Formed, FormationError> {
        if self.service.peek(|ledger| ledger.charter().is_some()) {
            return Err(FormationError::AlreadyFormed);
        }
        if !self.clearance.given_within(MEMBER_WAIT_MAX).await {
            return Err(FormationError::NotCleared);
        }
        let mut cluster = [0; 16];
        self.entropy.fill(&mut cluster);
        let cluster = ClusterId(cluster);
        let members = once_all_are_up(|| self.members(cluster)).await?;
        if let Some((odd, act)) = odd_one(&members) {
            return Err(FormationError::Containers(format!(
                "the container of {odd} has a different activation id from the others: move its \
                 data directory aside and start it with an empty one and `act = {act}` in its \
                 configuration"
            )));
        }

        self.start_raft().await?;
        let genesis = Genesis {
            cluster,
            ca: self.ca.der().to_vec(),
            vendor_roots: self.vendor_roots.clone(),
            members,
            formed: self.clock.wall(),
            level: self.level().await?,
        };
        match self.submit_first(Command::Genesis(genesis)).await?.outcome {
            Outcome::Refused(Refusal::Genesis(GenesisRefusal::AlreadyFormed)) => {
                Err(FormationError::AlreadyFormed)
            }
            Outcome::Refused(refusal) => Err(FormationError::Refused(refusal)),
            _ => Ok(Formed { cluster, virtual_container: VirtualSerial::of(&cluster) }),
        }
    }

    /// The nodes of the configuration, as they show their containers now; the
    /// cluster CA vouches for each.
    async fn members(&self, cluster: ClusterId) -> Result<Vec<Member>, FormationError> {
        let configured: Vec<_> = self.roster.configured().iter().map(|(node, _)| *node).collect();
        let requests = self.containers(cluster, &configured).await?;
        let ours = self.ca.digest();
        enrollment::check_all(&requests, |ca| *ca == ours, self.clock.wall())?;
        let member = |request: &ContainerRequest| Member {
            node: request.node(),
            container: request.identity().clone(),
        };
        let members: Vec<Member> = requests.iter().map(member).collect();
        Ok(members)
    }

    /// Gives Raft its first members.
    async fn start_raft(&self) -> Result<(), FormationError> {
        // A single server's address may change at any start, and clients would follow the logged one.
        let logged = |found: &Endpoints| match self.shares.hosting() {
            Hosting::Cluster => found.clone(),
            _ => Endpoints::default(),
        };
        let nodes: std::collections::BTreeMap<_, _> =
            self.roster.configured().iter().map(|(node, found)| (node.0, logged(found))).collect();
        match self.raft.initialize(nodes).await {
            // Someone began before and did not finish.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(FormationError::Raft(error.to_string())),
        }
    }

    /// Submits the first command of a log. The first election takes a moment;
    /// while there is no leader nothing is done.
    async fn submit_first(&self, command: Command) -> Result<Reply, FormationError> {
        let give_up = Instant::now() + ELECTION_WAIT_MAX;
        loop {
            match self.service.submit(command.clone()).await {
                Err(why) if why.is_slow_disks() => return Err(why.into()),
                // A slow machine reports a missing quorum as overload.
                Err(
                    NotAnswered::NoQuorum { .. }
                    | NotAnswered::NotFormed
                    | NotAnswered::Overloaded
                    | NotAnswered::LeaderChanged,
                ) if Instant::now() < give_up => {
                    tokio::time::sleep(PAUSE).await;
                }
                answer => return Ok(answer?),
            }
        }
    }

    /// The request for a license, to send to the vendor.
    ///
    /// # Errors
    /// [`FormationError`] when a member does not show its container.
    pub(crate) async fn request_license(&self) -> Result<ClusterRequest, FormationError> {
        let charter = self
            .service
            .peek(|ledger| ledger.charter().cloned())
            .ok_or(FormationError::NotAnswered(NotAnswered::NotFormed))?;
        let members: Vec<_> = charter.members.iter().map(|member| member.node).collect();
        let requests = self.containers(charter.cluster, &members).await?;
        for request in &requests {
            let known = charter.member(request.node());
            if known.is_none_or(|member| member.container != *request.identity()) {
                let what = format!(
                    "{} presents a different container from the one the cluster was formed with",
                    request.node()
                );
                return Err(FormationError::Containers(what));
            }
            self.check_not_revoked(request.node(), request.chain())?;
        }
        let counts = |ca: &[u8; 32]| charter.trusts_ca(ca);
        let ca = self.in_date(|now| enrollment::check_all(&requests, counts, now))?;
        ClusterRequest::new(charter.cluster, ca.digest(), requests)
            .map_err(|refusal| FormationError::Containers(refusal.to_string()))
    }

    async fn containers(
        &self,
        cluster: ClusterId,
        nodes: &[NodeId],
    ) -> Result<[ContainerRequest; 3], FormationError> {
        let mut requests = Vec::new();
        for node in nodes {
            let address = self.roster.endpoints(*node).unwrap_or_default().peer;
            let missing = |reason: String| FormationError::MemberMissing {
                node: *node,
                address: address.clone(),
                reason,
            };
            let request = if *node == self.node {
                self.shares.container_request(cluster).map_err(missing)?
            } else {
                let client = self.peers.calls(node.0);
                let client = client.ok_or_else(|| missing("its address is not known".into()))?;
                ask(client, cluster).await.map_err(missing)?.0
            };
            if request.node() != *node || request.cluster() != cluster {
                return Err(missing("it presented a container of another node or cluster".into()));
            }
            requests.push(request);
        }
        <[ContainerRequest; 3]>::try_from(requests)
            .map_err(|_| FormationError::Containers("a cluster has three nodes".into()))
    }

    /// The highest feature level that the builds of all three nodes know.
    async fn level(&self) -> Result<Level, FormationError> {
        let mut level = HIGHEST;
        let others = self.roster.configured().iter().filter(|(node, _)| *node != self.node);
        for (node, endpoints) in others {
            let highest = self.ask_level(*node).await;
            level = level.min(highest.map_err(|reason| FormationError::MemberMissing {
                node: *node,
                address: endpoints.peer.clone(),
                reason,
            })?);
        }
        Ok(level)
    }

    async fn ask_level(&self, node: NodeId) -> Result<Level, String> {
        let mut client = self.peers.calls(node.0).ok_or("it is not in this node's config")?;
        let answer =
            tokio::time::timeout(MEMBER_WAIT_MAX, client.build(wire::peer::BuildRequest {}))
                .await
                .map_err(|_| "no answer in time".to_owned())?
                .map_err(|status| status.message().to_owned())?;
        let highest = u16::try_from(answer.into_inner().highest_level).ok().and_then(Level::new);
        highest.ok_or_else(|| "it does not report which feature levels it supports".to_owned())
    }

    /// Asks a node that is no member for its container, and for the address
    /// where clients reach it. It knows the nodes that stay and no other: where
    /// this one does not, the first of `through` that is told something asks.
    pub(crate) async fn visit(
        &self,
        node: NodeId,
        address: &str,
        through: &[u64],
    ) -> Result<(ContainerRequest, String), FormationError> {
        let missing =
            |reason: String| FormationError::Newcomer { node, address: address.to_owned(), reason };
        let charter = self.service.peek(|ledger| ledger.charter().cloned());
        let charter = charter.ok_or(FormationError::NotAnswered(NotAnswered::NotFormed))?;
        let shown = match through {
            [] => ask(self.peers.visit(node.0, address), charter.cluster).await,
            [first, others @ ..] => {
                let mut shown = self.visit_through(*first, node, address, charter.cluster).await;
                for stays in others {
                    if shown.is_ok() {
                        break;
                    }
                    shown = self.visit_through(*stays, node, address, charter.cluster).await;
                }
                shown
            }
        };
        let shown = shown.map_err(missing)?;
        if shown.0.node() != node || shown.0.cluster() != charter.cluster {
            return Err(missing("it presented a container of another node or cluster".into()));
        }
        let counts = |ca: &[u8; 32]| charter.trusts_ca(ca);
        self.check_container(node, shown.0.identity(), shown.0.chain(), counts)?;
        Ok(shown)
    }

    /// As `stays` is told there.
    async fn visit_through(
        &self,
        stays: u64,
        node: NodeId,
        address: &str,
        cluster: ClusterId,
    ) -> Result<(ContainerRequest, String), String> {
        let mut client =
            self.peers.calls(stays).ok_or_else(|| format!("node-{stays} is not a peer"))?;
        let (cluster, address) = (cluster.0.to_vec(), address.to_owned());
        let request = wire::peer::VisitRequest { cluster, node: node.0, address };
        let answer = tokio::time::timeout(MEMBER_WAIT_MAX, client.visit(request))
            .await
            .map_err(|_| format!("node-{stays} did not report its check of the new node in time"))?
            .map_err(|status| match status.code() {
                Code::FailedPrecondition => format!("node-{stays} asked it: {}", status.message()),
                _ => format!("node-{stays} did not ask it: {}", status.message()),
            })?;
        shown(answer.into_inner())
    }

    /// Checks one container's chain, including revocation.
    pub(crate) fn check_container(
        &self,
        node: NodeId,
        container: &ContainerIdentity,
        chain: &[Vec<u8>],
        counts: impl Fn(&[u8; 32]) -> bool,
    ) -> Result<(), NotVouched> {
        self.in_date(|now| enrollment::check_chain(node, container, chain, &counts, now))?;
        self.check_not_revoked(node, chain)
    }

    fn check_not_revoked(&self, node: NodeId, chain: &[Vec<u8>]) -> Result<(), NotVouched> {
        let signer = chain.get(1).map(|der| Fingerprint::of(&der.as_slice().into()));
        if signer.is_some_and(|signer| self.service.peek(|ledger| ledger.is_revoked(&signer.0))) {
            let reason =
                "its enroller's certificate was revoked, so a new enroller is needed".to_owned();
            return Err(NotVouched::Container { node, why: ContainerRefusal::Refused { reason } });
        }
        Ok(())
    }

    /// By this node's clock or the cluster's date.
    fn in_date<T>(
        &self,
        verify: impl Fn(WallTime) -> Result<T, NotVouched>,
    ) -> Result<T, NotVouched> {
        enrollment::in_date(self.clock.wall(), self.service.peek(Ledger::wall), verify)
    }
}

/// Tries again while a member is missing: it may have started only just now.
async fn once_all_are_up<T, F>(attempt: impl Fn() -> F) -> Result<T, FormationError>
where
    F: Future<Output = Result<T, FormationError>>,
{
    let give_up = Instant::now() + MEMBER_WAIT_MAX;
    loop {
        match attempt().await {
            Err(FormationError::MemberMissing { .. }) if Instant::now() < give_up => {
                tokio::time::sleep(PAUSE).await;
            }
            ended => return ended,
        }
    }
}

/// A node's container, and where clients reach the node.
async fn ask(mut client: Client, cluster: ClusterId) -> Result<(ContainerRequest, String), String> {
    let request = wire::peer::ContainerRequest { cluster: cluster.0.to_vec() };
    let answer = tokio::time::timeout(MEMBER_WAIT_MAX, client.container(request))
        .await
        .map_err(|_| "no answer in time".to_owned())?
        .map_err(|status| status.message().to_owned())?;
    shown(answer.into_inner())
}

fn shown(answer: ContainerReply) -> Result<(ContainerRequest, String), String> {
    let request = ContainerRequest::decode(&answer.request).map_err(|error| error.to_string())?;
    Ok((request, answer.client_address))
}

/// The node whose container's activation id is not that of the others, and theirs.
///
/// Nodes get it with their containers, from the cluster CA of the time: one that is new
/// after a rotation has another unless it is told.
fn odd_one(members: &[Member]) -> Option<(NodeId, u32)> {
    let act = |member: &Member| member.container.act();
    let is_odd = |one: &&Member| members.iter().filter(|other| act(other) == act(one)).count() == 1;
    let odd = members.iter().find(is_odd)?;
    let other = members.iter().find(|other| act(other) != act(odd))?;
    Some((odd.node, act(other).0))
}

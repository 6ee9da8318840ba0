//! Keeping a plan in step with its running cluster.

use std::time::Duration;

use admin::certificates;
use admin::connection::Connection;
use admin::context::Target;
use common::failure::Failure;
use license::product::WallTime;
use trine_client::Endpoint;
use wire::v1;

use crate::directory::{PlanDir, Planned};
use crate::spec::{Host, Port, Spec, endpoint};

/// How TLS says that one side does not know the other's CA. An expired certificate is not
/// among them: renewing it needs a plan.
const OTHER_CA: [&str; 4] = ["UnknownIssuer", "BadSignature", "UnknownCA", "DecryptError"];

/// How long a command that also works offline waits for the cluster.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// What came of asking the cluster.
#[derive(Debug, Default)]
pub struct Followed {
    /// Whether it is formed and has answered.
    pub is_up: bool,
    /// Why a cluster that was formed could not be asked.
    pub warning: Option<String>,
}

/// A formed cluster that answers.
#[derive(Debug)]
pub struct Live {
    /// As the plan's operator.
    pub connection: Connection,
    /// Without licenses.
    pub status: v1::StatusReply,
}

impl Live {
    /// `None` if a node answers that the cluster is not formed.
    pub(crate) async fn find(spec: &Spec, mut target: Target) -> Result<Option<Self>, Failure> {
        // The balancers may know nodes that the plan does not.
        let front = spec.virtual_ip.iter().map(|host| spec.socket(host, Port::Balancer));
        target.hosts.extend(front.map(endpoint));
        let probe = Connection::to(target.clone()).await?;
        let (mut unformed, mut failure) = (false, None);
        for (index, host) in probe.target.hosts.iter().enumerate() {
            match probe.operator().at(host.clone()).node_status().await {
                Ok(node) if node.formed => {
                    target.hosts.drain(..index);
                    let connection = Connection::to(target).await?;
                    let status = connection.operator().status_without_licenses().await;
                    let status = status.map_err(|error| connection.unread(&error))?;
                    return Ok(Some(Self { connection, status }));
                }
                Ok(_) => unformed = true,
                Err(error) if OTHER_CA.iter().any(|it| error.failure().message.contains(it)) => {
                    failure = Some(other_ca(&host.to_string()));
                }
                Err(error) => failure = failure.or(Some(probe.unread(&error))),
            }
        }
        match failure {
            Some(failure) if !unformed || is_stale(&failure) => Err(failure),
            _ => Ok(None),
        }
    }

    /// The trusted CAs, with the nodes that use each.
    pub(crate) async fn cas(&self) -> Result<Vec<v1::TrustAnchor>, Failure> {
        let listed = self.connection.operator().list_trust().await;
        let anchors = listed.map_err(|error| self.connection.unread(&error))?.anchors;
        Ok(anchors.into_iter().filter(|anchor| anchor.kind == "ca").collect())
    }

    /// Refuses a cluster in which a node uses a CA other than these.
    pub(crate) async fn check_cas(&self, known: &[String]) -> Result<(), Failure> {
        let others = self.cas().await?.into_iter().filter(|ca| !known.contains(&ca.digest));
        match others.flat_map(|ca| ca.nodes).next() {
            Some(node) => Err(other_ca(&format!("node-{node}"))),
            None => Ok(()),
        }
    }
}

fn other_ca(node: &str) -> Failure {
    Failure::refused("PLAN_STALE", format!("{node} uses a CA that this plan does not have")).next(
        "if the CA was rotated, name the new CA's directory: `trine cluster rotate-ca --from DIR`",
    )
}

fn is_stale(failure: &Failure) -> bool {
    failure.reason() == "PLAN_STALE"
}

impl PlanDir<'_> {
    /// Follows the cluster if it answers.
    pub async fn follow_if_up(self, now: WallTime) -> Result<Followed, Failure> {
        if !self.exists() || !self.context().exists() {
            return Ok(Followed::default());
        }
        match self.follow(now).await {
            Ok(_) => Ok(Followed { is_up: true, warning: None }),
            Err(failure) if is_stale(&failure) => {
                Err(failure.or("add --offline to plan without asking the cluster"))
            }
            Err(_) if self.containers()?.is_empty() => Ok(Followed::default()),
            Err(failure) => {
                let warning = format!(
                    "the plan was not compared with the cluster, so it lacks any node replacement \
                     or CA rotation made without it: {}",
                    failure.message()
                );
                Ok(Followed { is_up: false, warning: Some(warning) })
            }
        }
    }

    /// Asks the cluster, adopts its members and refuses a CA that the plan does not have.
    pub async fn follow(self, now: WallTime) -> Result<Live, Failure> {
        let _lock = self.lock()?;
        let mut spec = self.load()?;
        let live = Live::find(&spec, self.target()?).await?.ok_or_else(not_formed)?;
        let mut known = vec![self.certificates(now).ca_digest(&spec.operator()?)?];
        known.extend(spec.history.retired_cas.last().filter(|_| self.is_rotating()).cloned());
        live.check_cas(&known).await?;
        self.adopt_members(&mut spec, &live.status, now)?;
        self.record_revocations(&live.connection).await?;
        Ok(live)
    }

    /// Records the cluster's revocations if it is formed and answers.
    pub async fn follow_revocations(self) -> Result<(), Failure> {
        let _lock = self.lock()?;
        let target = self.target()?;
        if self.containers()?.is_empty() {
            return Ok(());
        }
        match Connection::to(target).await {
            Ok(connection) => self.record_revocations(&connection).await,
            Err(_) => Ok(()),
        }
    }

    /// A client's certificate may have been revoked without this directory, as in the console.
    async fn record_revocations(self, connection: &Connection) -> Result<(), Failure> {
        let listed = tokio::time::timeout(ANSWER_MAX, connection.operator().list_revoked()).await;
        let revoked = listed.ok().and_then(Result::ok).unwrap_or_default().certificates;
        if revoked.is_empty() {
            return Ok(());
        }
        for filed in certificates::all(&self.pki())? {
            let identity = filed.certificate.identity.as_ref();
            let is_client = identity.is_ok_and(|it| it.role() != pki::Role::Peer);
            let fingerprint = filed.certificate.fingerprint.to_string();
            if is_client && !filed.revoked && revoked.iter().any(|it| it.fingerprint == fingerprint)
            {
                certificates::note_revoked(&self.pki(), &filed)?;
            }
        }
        Ok(())
    }

    pub(crate) fn adopt_members(
        self,
        spec: &mut Spec,
        status: &v1::StatusReply,
        now: WallTime,
    ) -> Result<(), Failure> {
        let is_member = |id: &u64| status.nodes.iter().any(|node| node.id == *id);
        let is_growing = spec.origin.iter().flat_map(|origin| &origin.nodes).any(is_member);
        if is_growing || spec.ids().iter().all(is_member) {
            return Ok(());
        }
        let mut nodes = [0, 1, 2].map(|slot| (spec.ids()[slot], spec.nodes[slot].clone()));
        let newcomers = status.nodes.iter().filter(|node| spec.host_of(node.id).is_none());
        for (slot, node) in nodes.iter_mut().filter(|slot| !is_member(&slot.0)).zip(newcomers) {
            let joining = spec.history.joining.as_ref().filter(|joining| joining.id == node.id);
            *slot =
                (node.id, joining.map_or_else(|| host_of(spec, node), |it| Ok(it.host.clone()))?);
        }
        let next = spec.with_nodes(nodes)?;
        *spec = self.change_nodes(spec, next, status.act, now)?;
        Ok(())
    }

    /// Makes `ids` the plan's nodes, at `hosts` or else where they are, without asking the
    /// cluster. For a restore.
    pub fn relocate(
        self,
        ids: [u64; 3],
        act: u32,
        hosts: Option<&[String]>,
        now: WallTime,
    ) -> Result<Planned, Failure> {
        let _lock = self.lock()?;
        let spec = self.load()?;
        let known = |id: u64| {
            let joining = spec.history.joining.as_ref().filter(|joining| joining.id == id);
            spec.host_of(id).or(joining.map(|joining| &joining.host)).cloned().ok_or_else(|| {
                Failure::usage(format!("the plan has no address for node-{id}"))
                    .next("name the three hosts with --nodes")
            })
        };
        let [a, b, c] = match hosts {
            Some(list) => crate::spec::hosts("--nodes", list, spec.virtual_ip.as_ref())?,
            None => [known(ids[0])?, known(ids[1])?, known(ids[2])?],
        };
        // A node that stays keeps its place, and so its balancer and its recorded container.
        let mut nodes = [(ids[0], a), (ids[1], b), (ids[2], c)];
        for (slot, id) in spec.ids().into_iter().enumerate() {
            if let Some(at) = nodes.iter().position(|node| node.0 == id) {
                nodes.swap(slot, at);
            }
        }
        let next = self.change_nodes(&spec, spec.with_nodes(nodes)?, act, now)?;
        for client in [next.operator()?, next.application()?] {
            self.certificates(now).set_aside_if_unfit(&client)?;
        }
        self.write_all(&next, now)
    }

    /// Saves `next`, after putting away the files of `spec` that no longer fit.
    fn change_nodes(
        self,
        spec: &Spec,
        mut next: Spec,
        act: u32,
        now: WallTime,
    ) -> Result<Spec, Failure> {
        let certificates = self.certificates(now);
        let subjects = next.node_subjects()?;
        for (slot, (before, id)) in spec.ids().into_iter().zip(next.ids()).enumerate() {
            if before != id {
                self.record_container(slot, "")?;
                self.retire(before, now)?;
            }
            certificates.set_aside_if_unfit(&subjects[slot])?;
        }
        next.history.revise(act, now);
        self.save(&next)?;
        Ok(next)
    }
}

pub(crate) fn not_formed() -> Failure {
    Failure::refused("NOT_FORMED", "the plan's cluster is not formed")
        .next("change the plan with `trine cluster plan`, or run `trine cluster form`")
}

/// The host of a member that joined without the plan.
fn host_of(spec: &Spec, node: &v1::Node) -> Result<Host, Failure> {
    let stale = |why: &str| {
        let message = format!("node-{} at {} {why}", node.id, node.peer_address);
        Failure::refused("PLAN_STALE", message)
    };
    let [peer, client] = [&node.peer_address, &node.client_address].map(|it| Endpoint::parse(it));
    let (Ok(peer), Ok(client)) = (peer, client) else { return Err(stale("has no address")) };
    let is_ipv4 = spec.nodes[0].address.is_ipv4();
    let host = Host::resolve(peer.host(), |address| address.is_ipv4() == is_ipv4)
        .map_err(|failure| stale(&format!("cannot be planned: {}", failure.message())))?;
    let ports = [Port::Peer, Port::Client].map(|port| spec.socket(&host, port).port());
    if [peer.port(), client.port()] != ports {
        return Err(stale("does not use the plan's ports").next(format!(
            "give it the peer port {} and the client port {}, in every node's configuration",
            ports[0], ports[1]
        )));
    }
    Ok(host)
}

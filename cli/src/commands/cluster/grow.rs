//! `trine cluster grow`: three planned nodes replace those of a single server.

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::connection::Connection;
use admin::context::Target;
use admin::doctor::lost_share::WITHOUT_SHARE;
use admin::summary::some_of;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use plan::{Forming, Origin, PlanDir, PlannedGrowth, if_unreachable, not_ready};
use serde_json::json;
use server::serve::{Growth, NewNode, ServerDir};
use trine_client::Endpoint;
use wire::v1;

use super::Call;
use super::plan::quoted;
use super::replace::Replacing;
use crate::commands::license::repair::repair;

/// Grow a single server into the three nodes of a plan
///
/// Run it on the server's machine, after `trine cluster plan --from-server` and `trine
/// cluster install` on the new nodes. It checks everything first, then replaces the
/// server's nodes one by one. Seats, history and credentials files stay valid throughout.
/// Afterwards the server forwards connections to the cluster. If interrupted, run it again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster plan --from-server --nodes n1,n2,n3 --balancers b1,b2 --virtual-ip 10.0.0.100
  trine cluster grow")]
pub(super) struct Grow {
    /// The directory from `trine cluster plan --from-server`
    #[arg(long, default_value = "cluster", value_name = "DIR")]
    dir: PathBuf,
    /// Accept only these three containers, as `trine cluster install` printed them
    #[arg(long, value_name = "FINGERPRINTS", value_delimiter = ',')]
    expect: Vec<String>,
    /// How long to wait for a node at each step
    #[arg(long, default_value = "2m", value_name = "DURATION", value_parser = common::dates::parse_duration)]
    wait: Duration,
}

/// What a plan needs to know about the running server in `dir`.
pub(super) async fn origin(dir: Option<&Path>) -> Result<Origin, Failure> {
    let dir = ServerDir::new(dir)?;
    let state = dir.started()?;
    if dir.is_rotating() {
        return Err(Failure::usage("the server is changing its CA")
            .next("first run `trine serve rotate-ca --finish`"));
    }
    let connection = Connection::to(Target::operator_of(&dir.context())?).await?;
    let status = status(&connection).await?;
    let listed = connection.operator().list_firms().await;
    Ok(Origin {
        sync: admin::sync::settings_of(&listed.map_err(|error| connection.unread(&error))?),
        dir: dir.path().to_owned(),
        cluster: status.cluster_id,
        act: status.act,
        nodes: state.nodes,
        peer_ports: state.peer_ports(),
        first_node: state.next_node,
        listen: state.listen,
        address: state.address,
        names: state.names,
    })
}

/// One run of the command.
struct Growing<'a> {
    args: &'a Grow,
    call: &'a Call,
    plan: PlannedGrowth,
    /// The plan's operator, at the server's address.
    target: Target,
}

impl Grow {
    pub(super) async fn run(self, call: &Call) -> Result<Exit, Failure> {
        if !matches!(self.expect.len(), 0 | 3) {
            return Err(Failure::usage("--expect takes the fingerprints of all three nodes"));
        }
        let dir = PlanDir(&self.dir);
        let plan = dir.growth()?;
        let server = ServerDir::new(Some(&plan.origin.dir))?;
        let state = server.started().map_err(|it| it.next("run this on the server's machine"))?;
        if state.cluster.as_ref() != Some(&plan.origin.cluster)
            || state.listen != plan.origin.listen
        {
            return Err(Failure::usage("the server has changed since the plan was made")
                .next("run `trine cluster plan --from-server` and install the bundles again"));
        }
        let nodes =
            plan.nodes.iter().map(|it| NewNode { id: it.id, client: it.client, health: it.health });
        let growth = Growth { nodes: nodes.collect(), source: plan.source, done: false };
        let before = server.growth()?;
        if before.as_ref().is_some_and(|before| before.nodes != growth.nodes) {
            return Err(Failure::refused(
                "OTHER_CLUSTER",
                "the server is growing into other nodes",
            )
            .next("name the plan that it began with, with --dir"));
        }
        let target = Target { hosts: vec![state.local()], ..Target::operator_of(&dir.context())? };
        let growing = Growing { args: &self, call, plan, target };

        let changed = !before.as_ref().is_some_and(|before| before.done);
        if changed {
            if before.is_none() {
                growing.retry(async || growing.check_licenses().await).await?;
            }
            growing.retry(async || growing.enroll().await).await?;
            server.set_growth(Some(&growth))?;
            if let Err(failure) = growing.retry(async || growing.check_network().await).await {
                if before.is_none() {
                    server.set_growth(None)?;
                }
                return Err(failure);
            }
            for index in 0..3 {
                growing.retry(async || growing.replace(index).await).await?;
            }
            dir.adopt(&growing.plan.origin, call.world.wall_time())?;
            server.set_growth(Some(&Growth { done: true, ..growth }))?;
            growing.retry(async || growing.check_forwarding().await).await?;
        }
        let (context, origin) = (dir.context(), &growing.plan.origin);
        let nodes: Vec<u64> = growing.plan.nodes.iter().map(|node| node.id).collect();
        let result = json!({ "cluster": origin.cluster, "nodes": nodes, "changed": changed });
        call.console.result(&result, |page| {
            page.line("The single server has grown into a cluster, and forwards connections to it.");
            page.line("Next:");
            page.line(format_args!("- operate it with --context {}", quoted(&context)));
            page.line(format_args!("- delete {}/node-* and its pki: they hold all three shares and the CA", origin.dir.display()));
            page.line(format_args!("- point {} at the virtual IP or the nodes, or hand out files from `trine cluster credentials`; then stop the server", origin.address));
            page.line("- send the vendor a new `trine license request`: it must record the server's containers as gone before the next renewal");
        })?;
        Ok(Exit::Done)
    }
}

impl Growing<'_> {
    /// Repeats a step while something is unreachable or not ready, for `--wait` at most.
    async fn retry(&self, step: impl AsyncFn() -> Result<(), Failure>) -> Result<(), Failure> {
        let waiting = |why: &str| self.call.console.progress(format_args!("waiting: {why}"));
        plan::retry(self.args.wait, step, waiting).await.map_err(if_unreachable(
            "see that the server and the three nodes run and reach each other, then run this again",
        ))
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        self.plan.nodes.iter().map(plan::PlannedNode::endpoint).collect()
    }

    /// A license that serves on two shares would stop halfway.
    async fn check_licenses(&self) -> Result<(), Failure> {
        let status = status(&Connection::to(self.target.clone()).await?).await?;
        if let Some(node) = status.nodes.iter().find(|node| !node.alive) {
            return Err(not_ready(format!("node-{} of the server is down; see its log", node.id)));
        }
        let weak = status.licenses.iter().filter(|license| live_shares(license) == 2);
        let weak: Vec<String> = weak.map(|license| license.id.clone()).collect();
        if weak.is_empty() {
            return Ok(());
        }
        Err(not_ready(format!(
            "{} has only two shares; see `trine cluster doctor`",
            some_of(&weak)
        )))
    }

    /// Checks that the planned nodes answer, and certifies their containers.
    async fn enroll(&self) -> Result<(), Failure> {
        let connection = Connection::to(self.target.clone()).await?;
        for node in &self.plan.nodes {
            node.check(&connection, &self.plan.origin.cluster).await?;
        }
        let forming = Forming {
            target: Target { nodes: self.endpoints(), ..self.target.clone() },
            dir: &self.args.dir,
            expected: &self.args.expect,
            wait: self.args.wait,
            now: self.call.world.wall_time(),
        };
        forming.enroll().await.map(drop)
    }

    /// Checks that, before the first of them joins, each new node reaches all six.
    async fn check_network(&self) -> Result<(), Failure> {
        let connection = Connection::to(self.target.clone()).await?;
        let mut problem = None;
        for endpoint in self.endpoints() {
            let node = connection.operator().at(endpoint).checkup().await;
            let node = node.map_err(|error| connection.unread(&error))?;
            if node.formed {
                return Ok(());
            }
            let members = node.checkup.into_iter().flat_map(|checkup| checkup.members);
            problem = problem.or(members
                .filter(|it| !it.problem.is_empty())
                .map(|it| {
                    format!("node-{} does not reach {}: {}", node.id, it.peer_address, it.problem)
                })
                .next());
        }
        problem.map_or(Ok(()), |problem| Err(not_ready(problem)))
    }

    /// Replaces one node, and waits until its successor has the shares and the history.
    async fn replace(&self, index: usize) -> Result<(), Failure> {
        let (old, new) = (self.plan.origin.nodes[index], &self.plan.nodes[index]);
        let endpoints = self.endpoints();
        // A node that has not joined would answer that the cluster is not formed.
        let hosts = endpoints[..index].iter().chain(&self.target.hosts).cloned().collect();
        let connection = Connection::to(Target { hosts, ..self.target.clone() }).await?;
        let members = status(&connection).await?.nodes;
        if let Some(node) = members.iter().find(|node| node.id != old && !node.alive) {
            return Err(not_ready(format!("node-{} has sent no heartbeat", node.id)));
        }
        Replacing::of(old, new.id, new.peer.to_string()).drive(self.call, &connection).await?;

        let lacks = |license: &&v1::License| {
            let mut shares = license.shares.iter();
            shares.any(|it| it.node == new.id && it.state == WITHOUT_SHARE)
                && license
                    .shares
                    .iter()
                    .filter(|it| ["live", "silent"].contains(&&*it.state))
                    .count()
                    == 2
        };
        let licenses = status(&connection).await?.licenses;
        let ids: Vec<_> = licenses.iter().filter(lacks).map(|it| it.id.clone()).collect();
        repair(self.call, &connection, &ids).await?;

        // The node refuses this while it is still fetching older pages.
        let all = v1::UsagePagesRequest {
            own: true,
            from_page: Some(0),
            until_page: Some(u64::MAX),
            ..Default::default()
        };
        let pages = connection.operator().at(endpoints[index].clone()).usage_pages(all).await;
        pages.map_err(|error| connection.unread(&error))?;
        self.call.console.progress(format_args!("node-{} has replaced node-{old}", new.id));
        Ok(())
    }

    async fn check_forwarding(&self) -> Result<(), Failure> {
        let connection = Connection::to(self.target.clone()).await?;
        let node = connection.operator().at(self.target.hosts[0].clone()).node_status().await;
        match node {
            Ok(node) if node.id >= self.plan.origin.first_node => Ok(()),
            _ => Err(not_ready("the server does not forward connections yet")),
        }
    }
}

async fn status(connection: &Connection) -> Result<v1::StatusReply, Failure> {
    connection.operator().status().await.map_err(|error| connection.unread(&error))
}

fn live_shares(license: &v1::License) -> usize {
    license.shares.iter().filter(|share| share.state == "live").count()
}

//! Enrolling three nodes over the network and forming their cluster.

use std::path::Path;
use std::time::Duration;

use admin::connection::Connection;
use admin::context::Target;
use admin::enroll::{self, Enrolled};
use common::failure::Failure;
use license::product::WallTime;
use serde::Serialize;
use trine_client::Reason;

use crate::directory::PlanDir;
use crate::retry::{if_unreachable, retry};

/// Covers the first election.
const ANSWER_MAX: Duration = Duration::from_secs(15);

/// A cluster to form.
#[derive(Debug)]
pub struct Forming<'a> {
    /// The operator's identity and the three nodes.
    pub target: Target,
    /// A plan, or a directory with the key of the CA or of an enroller.
    pub dir: &'a Path,
    /// If not empty, the only container fingerprints to accept.
    pub expected: &'a [String],
    /// How long to retry while a node is unreachable.
    pub wait: Duration,
    /// The time of day.
    pub now: WallTime,
}

/// A formed cluster.
#[derive(Debug, Serialize)]
pub struct Formed {
    /// 32 hexadecimal digits.
    pub cluster: String,
    /// The container that users see.
    pub virtual_container: String,
    /// False if it was formed already.
    pub changed: bool,
    /// The nodes' containers. Empty if it was formed already.
    pub nodes: Vec<Enrolled>,
}

impl Forming<'_> {
    /// Forms the cluster unless it is formed. `waiting` hears each new reason for a retry.
    pub async fn run(mut self, waiting: impl Fn(&str)) -> Result<Formed, Failure> {
        if self.target.nodes.len() != 3 {
            return Err(Failure::usage("forming a cluster needs the addresses of its three nodes")
                .next("list them with --host A,B,C"));
        }
        if !matches!(self.expected.len(), 0 | 3) {
            return Err(Failure::usage("--expect takes the fingerprints of all three nodes"));
        }
        if PlanDir(self.dir).spec()?.is_some_and(|spec| spec.origin.is_some()) {
            return Err(Failure::usage("this plan continues the cluster of a single server")
                .next("run `trine cluster grow` instead"));
        }
        // A balancer has no leader to route to yet.
        self.target.hosts = self.target.nodes.clone();
        retry(self.wait, async || self.attempt().await, waiting).await.map_err(if_unreachable(
            "check that all three nodes run and that their client and peer ports are open, then run this again",
        ))
    }

    async fn attempt(&self) -> Result<Formed, Failure> {
        let connection = Connection::patient(self.target.clone(), ANSWER_MAX).await?;
        let operator = connection.operator();
        // A formed cluster has fixed its containers, so no other may be certified.
        if !self.is_formed(&connection).await? {
            let nodes = self.enroll().await?;
            match operator.at(self.target.nodes[0].clone()).init().await {
                Ok(reply) => {
                    let (cluster, virtual_container) = (reply.cluster_id, reply.virtual_container);
                    return Ok(Formed { cluster, virtual_container, changed: true, nodes });
                }
                Err(error) if error.failure().reason == Reason::AlreadyFormed => {}
                Err(error) => return Err(connection.failed(&error)),
            }
        }
        let status = operator.status().await.map_err(|error| connection.unread(&error))?;
        let (cluster, virtual_container) = (status.cluster_id, status.virtual_container);
        Ok(Formed { cluster, virtual_container, changed: false, nodes: Vec::new() })
    }

    /// One node can tell that the cluster is formed; it takes all three to tell that it is not.
    async fn is_formed(&self, connection: &Connection) -> Result<bool, Failure> {
        let mut result = Ok(false);
        for node in &self.target.nodes {
            match connection.operator().at(node.clone()).node_status().await {
                Ok(status) if status.formed => return Ok(true),
                Ok(_) => {}
                Err(error) => result = result.and(Err(connection.unread(&error))),
            }
        }
        result
    }

    /// Certifies the containers of `target.nodes`.
    pub async fn enroll(&self) -> Result<Vec<Enrolled>, Failure> {
        let plan = Some(PlanDir(self.dir)).filter(|plan| plan.exists());
        let keys = plan.map_or(self.dir.to_owned(), PlanDir::pki);
        let enroller = enroll::open_enroller(&keys, self.now)?;
        let known = plan.map(PlanDir::containers).transpose()?.unwrap_or_default();
        let confirmed = !self.expected.is_empty();
        let mut nodes = Vec::new();
        for (index, host) in self.target.nodes.iter().enumerate() {
            let expected = if confirmed {
                self.expected
            } else {
                known.get(index..=index).filter(|it| !it[0].is_empty()).unwrap_or_default()
            };
            let node = enroll::enroll_node(&self.target, host, &enroller, expected, confirmed, self.now)
                .await
                .map_err(|failure| match failure.reason() {
                    "CONTAINER_CHANGED" => failure.next(
                        "find out why; to accept it, pass --expect with the three fingerprints that `trine cluster install` prints on the nodes",
                    ),
                    _ => failure,
                })?;
            if let Some(plan) = plan {
                plan.record_container(index, &node.fingerprint)?;
            }
            nodes.push(node);
        }
        Ok(nodes)
    }
}

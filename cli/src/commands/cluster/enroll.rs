//! `trine cluster enroll`: enrollment of running nodes.

use std::path::PathBuf;

use admin::context::Target;
use admin::enroll::{Enrolled, enroll_node, open_enroller};
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use serde::Serialize;

use super::{Call, nodes};

/// Certify the containers of running nodes
///
/// Pass the nodes as --host, not a balancer. Each node proves its id with its TLS
/// certificate and stores the result itself. Repeat this after renewing the enroller
/// certificate or changing the CA; otherwise repeating it changes nothing.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine --host node1,node2,node3 cluster enroll --dir pki")]
pub(super) struct Enroll {
    /// The directory with ca.pem, and ca.key or enroller.pem and enroller.key
    #[arg(long, default_value = "pki", value_name = "DIR")]
    dir: PathBuf,
    /// Certify only containers with these fingerprints, from `trine node enroll`
    #[arg(long, value_name = "FINGERPRINT", value_delimiter = ',')]
    expect: Vec<String>,
    /// Always install a new certificate, even if a node's container has changed
    #[arg(long)]
    force: bool,
}

/// `trine cluster enroll --json`
#[derive(Debug, Serialize)]
struct Report {
    /// In the order of the hosts.
    containers: Vec<Enrolled>,
}

impl Enroll {
    pub(super) async fn run(self, call: &Call, target: Target) -> Result<Exit, Failure> {
        let now = call.world.wall_time();
        let enroller = open_enroller(&self.dir, now)?;
        let mut containers: Vec<Enrolled> = Vec::new();
        for host in nodes(&target, call) {
            let one = enroll_node(&target, &host, &enroller, &self.expect, self.force, now).await?;
            if containers.iter().any(|other| other.node == one.node) {
                return Err(Failure::usage(format!("two hosts lead to node-{}", one.node))
                    .next("pass each node once as --host, and no balancer"));
            }
            containers.push(one);
        }
        let report = Report { containers };
        call.console.result(&report, |page| {
            let row = |one: &Enrolled| {
                let state = if one.changed { "enrolled" } else { "already enrolled" };
                let node = format!("node-{}", one.node);
                vec![node, one.container.clone(), one.fingerprint.clone(), state.to_owned()]
            };
            let rows = report.containers.iter().map(row);
            page.table(&["node", "container", "fingerprint", "state"], rows);
        })?;
        Ok(Exit::Done)
    }
}

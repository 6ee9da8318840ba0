//! `trine cluster form`

use std::path::PathBuf;
use std::time::Duration;

use admin::authority::DAYS_MAX;
use admin::context::{Purpose, Target};
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use plan::{Forming, PlanDir};

use super::Call;
use super::plan::quoted;

/// Wait for the three nodes, enroll them and form the cluster
///
/// A plan supplies the nodes and the operator's identity. Without one, list the nodes in
/// --host and use your own identity. If the cluster is already formed, nothing changes.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster form
  trine --host n1,n2,n3 cluster form --dir pki --wait 10m")]
pub(super) struct Form {
    /// A plan, or a directory with ca.pem and the key of the CA or an enroller
    #[arg(long, default_value = "cluster", value_name = "DIR")]
    dir: PathBuf,
    /// Accept only these three containers, as `trine cluster install` printed them
    #[arg(long, value_name = "FINGERPRINTS", value_delimiter = ',')]
    expect: Vec<String>,
    /// How long to wait for the nodes
    #[arg(long, default_value = "2m", value_name = "DURATION", value_parser = common::dates::parse_duration)]
    wait: Duration,
}

impl Form {
    pub(super) async fn run(self, call: &Call) -> Result<Exit, Failure> {
        let plan = PlanDir(&self.dir);
        if !self.dir.exists() {
            return Err(plan.missing());
        }
        let mut next = "trine license request".to_owned();
        let target = if plan.exists() {
            let mut target =
                Target::operator_of(call.global.context.as_ref().unwrap_or(&plan.context()))?;
            if let Some(hosts) = &call.global.host {
                target.nodes = trine_client::Endpoint::parse_list(hosts).map_err(Failure::usage)?;
            }
            next = format!("{next} --context {}", quoted(&plan.context()));
            target
        } else {
            Target::resolve(&call.global, Purpose::Operator)?
        };
        let now = call.world.wall_time();
        let forming =
            Forming { target, dir: &self.dir, expected: &self.expect, wait: self.wait, now };
        let formed =
            forming.run(|why| call.console.progress(format_args!("waiting: {why}"))).await?;
        call.console.result(&formed, |page| {
            let state = if formed.changed { "formed" } else { "already formed" };
            page.line(format_args!("The cluster is {state}"));
            page.facts(&[
                ("cluster", formed.cluster.clone()),
                ("virtual container", formed.virtual_container.clone()),
            ]);
            if formed.changed {
                let rows = formed.nodes.iter().map(|one| {
                    vec![
                        format!("node-{}", one.node),
                        one.container.clone(),
                        one.fingerprint.clone(),
                    ]
                });
                page.table(&["node", "container", "fingerprint"], rows);
                if self.expect.is_empty() {
                    page.line("Compare the fingerprints with those printed on the nodes.");
                }
                page.line(format_args!("Next: {next}"));
                if plan.has_external_ca() || plan.days().is_ok_and(|days| days < DAYS_MAX) {
                    page.line(
                        "Set up the renewal of certificates: see docs/operate/certificates.md",
                    );
                }
            }
        })?;
        Ok(Exit::Done)
    }
}

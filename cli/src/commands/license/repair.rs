//! `trine license repair`: a lost share made again, without the vendor.

use std::time::Duration;

use admin::connection::Connection;
use admin::doctor::lost_share::WITHOUT_SHARE;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use license::product::LicenseId;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::Call;

/// Three nodes settle it among themselves in well under a second.
const REPAIR_MAX: Duration = Duration::from_secs(20);

/// Rebuild a lost share from the other two nodes
///
/// Use this when a replacement node (`trine cluster replace`) has no share of the
/// license yet. Both other nodes must be up. The rebuilt share is identical to the lost
/// one. If the old node's disk may be compromised, have the vendor reissue the license
/// instead.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license repair 6000010:1:1")]
pub(super) struct Repair {
    /// License id: FIRM:PRODUCT:TMR
    #[arg(value_parser = super::parse_license)]
    license: LicenseId,
}

/// `trine license repair --json`
#[derive(Debug, Serialize)]
struct Repaired {
    license: String,
    /// Whose share was made again.
    nodes: Vec<u64>,
}

impl Repair {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let license = self.license.to_string();
        let nodes = repair(call, connection, &license).await?;
        let repaired = Repaired { license, nodes };
        call.console.result(&repaired, |page| match &repaired.nodes[..] {
            [] => page.line(format_args!("No share of {} is lost", repaired.license)),
            nodes => {
                let nodes: Vec<String> = nodes.iter().map(|node| format!("node-{node}")).collect();
                page.line(format_args!(
                    "{} has its share of {}",
                    nodes.join(", "),
                    repaired.license
                ));
            }
        })?;
        Ok(Exit::Done)
    }
}

/// Orders it and waits until it is done. Gives whose share it was.
pub(crate) async fn repair(
    call: &Call,
    connection: &Connection,
    license: &str,
) -> Result<Vec<u64>, Failure> {
    let ordered = connection.operator().repair_license(license).await;
    let nodes = ordered.map_err(|error| connection.failed(&error))?.nodes;
    let deadline = Instant::now() + REPAIR_MAX;
    for node in &nodes {
        call.console.progress(format_args!("repairing: node-{node}'s share of {license}"));
    }
    loop {
        let status = connection.operator().status().await;
        let licenses = status.map_err(|error| connection.unread(&error))?.licenses;
        let shares = licenses.iter().filter(|found| found.id == license);
        let mut shares = shares.flat_map(|license| &license.shares);
        if !shares.any(|share| nodes.contains(&share.node) && share.state == WITHOUT_SHARE) {
            return Ok(nodes);
        }
        if Instant::now() >= deadline {
            return Err(Failure::unreachable(
                "NOT_REPAIRED",
                format!("the repair of the lost share of {license} was requested but did not finish in time"),
            )
            .next(
                "both other nodes must be up (see `trine cluster status`); the repair stays \
                 pending and runs as soon as they are",
            ));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

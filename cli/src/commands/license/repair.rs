//! `trine license repair`: a lost share made again, without the vendor.

use std::collections::BTreeSet;
use std::time::Duration;

use admin::connection::Connection;
use admin::doctor::lost_share::WITHOUT_SHARE;
use admin::summary::some_of;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use license::product::LicenseId;
use serde_json::json;

use super::{Call, batch};

/// How long to wait without progress. One repair takes well under a second.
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
  trine license repair 6000010:1:1
  trine license repair --all")]
pub(super) struct Repair {
    /// License id: FIRM:PRODUCT:TMR
    #[arg(value_parser = super::parse_license, required_unless_present = "all")]
    license: Option<LicenseId>,
    /// Repair every license that lacks a share
    #[arg(long, conflicts_with = "license")]
    all: bool,
}

impl Repair {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let ids = match self.license {
            Some(license) => vec![license.to_string()],
            None => lacking(connection, "").await?,
        };
        let nodes = repair(call, connection, &ids).await?;
        let (repaired, which) = match &ids[..] {
            [id] if !self.all => (json!({ "license": id, "nodes": nodes }), id.clone()),
            [] => (json!({ "licenses": ids, "nodes": nodes }), "any license".to_owned()),
            _ => (json!({ "licenses": ids, "nodes": nodes }), some_of(&ids)),
        };
        let nodes: Vec<String> = nodes.iter().map(|node| format!("node-{node}")).collect();
        call.console.result(&repaired, |page| match nodes.join(", ").as_str() {
            "" => page.line(format_args!("No share of {which} is lost")),
            nodes => page.line(format_args!("{nodes} has its share of {which}")),
        })?;
        Ok(Exit::Done)
    }
}

/// Orders the repairs and waits until they are done. Returns the nodes that got shares.
pub(crate) async fn repair(
    call: &Call,
    connection: &Connection,
    licenses: &[String],
) -> Result<BTreeSet<u64>, Failure> {
    let order = async |id: &String| match connection.operator().repair_license(id).await {
        Ok(reply) => Ok((id.clone(), reply.nodes)),
        Err(error) => Err((connection.failed(&error), id.clone())),
    };
    let batch = batch::run(call, "Requesting repairs", licenses, order).await;
    let ordered: BTreeSet<_> = batch.done.iter().map(|(id, _)| id).collect();
    let nodes: BTreeSet<u64> = batch.done.iter().flat_map(|(_, nodes)| nodes).copied().collect();
    let only = if let [license] = licenses { license } else { "" };
    let look = async || {
        let mut left =
            if nodes.is_empty() { Vec::new() } else { lacking(connection, only).await? };
        left.retain(|id| ordered.contains(id));
        Ok((some_of(&left), left.len()))
    };
    let settled =
        admin::installed::settle(call, ("Repairing", ordered.len()), REPAIR_MAX, look).await;
    batch.check("accepted for repair")?;
    match settled? {
        (_, 0) => Ok(nodes),
        (left, _) => Err(Failure::unreachable(
            "NOT_REPAIRED",
            format!(
                "the repair of the lost share of {left} was requested but did not finish in time"
            ),
        )
        .next(
            "both other nodes must be up (see `trine cluster status`); the repair stays \
             pending and runs as soon as they are",
        )),
    }
}

/// The licenses of which a member has no share, among those that `only` selects.
async fn lacking(connection: &Connection, only: &str) -> Result<Vec<String>, Failure> {
    let status = connection.operator().only(only).status().await;
    let licenses = status.map_err(|error| connection.unread(&error))?.licenses.into_iter();
    let lacking = licenses.filter(|it| it.shares.iter().any(|share| share.state == WITHOUT_SHARE));
    Ok(lacking.map(|license| license.id).collect())
}

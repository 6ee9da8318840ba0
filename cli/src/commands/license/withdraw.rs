//! `trine license withdraw-share`: takes a node's shares out of service.

use admin::connection::Connection;
use admin::doctor::lost_share::lost_place;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use license::product::LicenseId;
use serde_json::json;
use wire::v1;

use super::{Call, batch, parse_license};

/// Take one node's share of a license out of service
///
/// Until an update of the license is installed the node's share counts as
/// missing. With two shares left the license serves; with one it does not.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license withdraw-share 6000010:1:1 --node 3
  trine license withdraw-share --all --node 3 --yes")]
pub(super) struct WithdrawShare {
    /// License id: FIRM:PRODUCT:TMR
    #[arg(value_parser = parse_license, required_unless_present = "all")]
    license: Option<LicenseId>,
    /// Withdraw all shares that the node has lost, or else all that it holds
    #[arg(long, conflicts_with = "license")]
    all: bool,
    /// The node whose share to withdraw
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl WithdrawShare {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let (node, operator) = (self.node, connection.operator());
        let (ids, which) = match self.license {
            Some(license) => (vec![license.to_string()], license.to_string()),
            None => {
                let status = operator.status().await.map_err(|error| connection.unread(&error))?;
                let is_lost = |it: &&v1::License| {
                    lost_place(&status, it).is_some_and(|place| place.node == node)
                };
                let is_held = |it: &&v1::License| it.places.iter().any(|place| place.node == node);
                // After a restore, a node can have lost some shares and hold newer ones.
                let has_lost = status.licenses.iter().any(|it| is_lost(&it));
                let held = status.licenses.iter();
                let held = held.filter(|it| if has_lost { is_lost(it) } else { is_held(it) });
                let ids: Vec<_> = held.map(|license| license.id.clone()).collect();
                if ids.is_empty() {
                    return Err(Failure::usage(format!("node-{node} has no share of any license"))
                        .next("`trine cluster doctor` names the node whose shares are lost"));
                }
                let which = format!("each of {} licenses", ids.len());
                (ids, which)
            }
        };
        if !self.yes {
            let question = format!(
                "node-{node}'s share of {which} stays out of service until the license is updated.\nWithdraw it?"
            );
            call.console.confirm(&question, "add --yes to confirm")?;
        }
        let withdraw = async |id: &String| {
            let reply = operator.withdraw_share(id, node).await;
            reply.map_err(|error| (connection.failed(&error), id.clone()))
        };
        batch::run(call, "Withdrawing", &ids, withdraw).await.check("without that share")?;
        let withdrawn = match self.all {
            true => json!({ "licenses": ids, "node": node, "withdrawn": true }),
            false => json!({ "license": which, "node": node, "withdrawn": true }),
        };
        call.console.result(&withdrawn, |page| {
            page.line(format_args!("node-{node}'s share of {which} is withdrawn"));
        })?;
        Ok(Exit::Done)
    }
}

//! `trine license remove`: takes a license out of service.

use admin::connection::Connection;
use admin::summary::some_of;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use license::product::LicenseId;
use serde_json::json;

use super::{Call, batch, parse_license};

/// Remove licenses
///
/// The license stops granting at once. Each held seat moves to another license of the
/// product, or ends at its deadline. Install the same file to bring the license back;
/// that resets no serial, date or withdrawn share. If the server sends reports to the
/// vendor's portal, the use up to now is reported first.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license remove 6000010:1:1
  trine license remove 6000010:1:1 6000010:2:1 --yes")]
pub(super) struct Remove {
    /// License ids: FIRM:PRODUCT:TMR
    #[arg(value_name = "LICENSE", value_parser = parse_license, required = true)]
    licenses: Vec<LicenseId>,
    /// Do not send a last report, for example because the portal no longer exists
    #[arg(long)]
    without_report: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Remove {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let ids: Vec<_> = self.licenses.iter().map(LicenseId::to_string).collect();
        let which = some_of(&ids);
        if !self.yes {
            let question = format!(
                "Holders of license {which} lose their seats unless another license has room.\nRemove it?"
            );
            call.console.confirm(&question, "add --yes to confirm")?;
        }
        if !self.without_report {
            admin::sync::report_before_removal(call, connection, &self.licenses).await?;
        }
        let remove = async |id: &String| {
            let reply = connection.operator().remove_license(id).await;
            reply.map_err(|error| (connection.failed(&error), id.clone()))
        };
        batch::run(call, "Removing", &ids, remove).await.check("removed")?;
        let (removed, line) = match &ids[..] {
            [id] => (json!({ "license": id, "removed": true }), format!("License {id} is removed")),
            _ => (
                json!({ "licenses": ids, "removed": true }),
                format!("Licenses {which} are removed"),
            ),
        };
        call.console.result(&removed, |page| page.line(line))?;
        Ok(Exit::Done)
    }
}

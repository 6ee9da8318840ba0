//! `trine license emergency`: starts a license's emergency mode.

use admin::connection::Connection;
use clap::Args;
use common::dates::{show_date, show_end};
use common::exit::Exit;
use common::failure::Failure;
use license::product::WallTime;
use serde_json::json;
use wire::v2::LicenseTerms;

use super::{Call, select};

/// Start ten days of emergency mode, if the vendor allows it
///
/// Lifts the license's seat limit, end date and usage period. Site policy still applies.
/// Applications are told, and the usage history records it. It cannot be stopped, and
/// another start needs a license update. Repeating the command meanwhile changes nothing.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license emergency cad-pro
  trine license emergency 6000010:1:1 --yes")]
pub(super) struct Emergency {
    /// License id (FIRM:PRODUCT:TMR) or product name
    license: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Emergency {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let allows =
            |terms: &LicenseTerms| terms.emergencies_left > 0 || terms.emergency_end_ms.is_some();
        let LicenseTerms { license, product, emergencies_left, .. } =
            select::license(connection, &self.license, allows).await?;
        if !self.yes && emergencies_left > 0 {
            let question = format!(
                "Emergency mode of {product} ({license}) lasts ten days and cannot be stopped. Starts left: {emergencies_left}.\nStart it?"
            );
            call.console.confirm(&question, "add --yes to confirm")?;
        }
        let reply = connection.operator().start_emergency(&license).await;
        let end = WallTime(reply.map_err(|error| connection.failed(&error))?.end_ms);
        let (end, last) = (show_date(end), show_end(end));
        call.console.result(&json!({ "license": license, "emergency_end": end }), |page| {
            page.line(format_args!("{product} ({license}) is in emergency mode until {last}"));
        })?;
        Ok(Exit::Done)
    }
}

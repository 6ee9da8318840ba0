//! `trine license remove`: takes a license out of service.

use admin::connection::Connection;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use license::product::LicenseId;
use serde::Serialize;

use super::{Call, parse_license};

/// Remove a license
///
/// The license stops granting at once. Each held seat moves to another license of the
/// product, or ends at its deadline. Install the same file to bring the license back;
/// that resets no serial, date or withdrawn share. Needs feature level 2.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license remove 6000010:1:1
  trine license remove 6000010:1:1 --yes")]
pub(super) struct Remove {
    /// License id: FIRM:PRODUCT:TMR
    #[arg(value_parser = parse_license)]
    license: LicenseId,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// `trine license remove --json`
#[derive(Debug, Serialize)]
struct Removed {
    /// FIRM:PRODUCT:TMR
    license: String,
    /// Always true.
    removed: bool,
}

impl Remove {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let license = self.license.to_string();
        if !self.yes {
            let question = format!(
                "Holders of license {license} lose their seats unless another license has room.\nRemove it?"
            );
            call.console.confirm(&question, "add --yes to confirm")?;
        }
        let reply = connection.operator().remove_license(&license).await;
        reply.map_err(|error| connection.failed(&error))?;
        let removed = Removed { license, removed: true };
        call.console.result(&removed, |page| {
            page.line(format_args!("License {} is removed", removed.license));
        })?;
        Ok(Exit::Done)
    }
}

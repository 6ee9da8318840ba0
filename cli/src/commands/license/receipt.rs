//! `trine license receipt`: proof for the vendor of which revision is in force.

use std::path::PathBuf;

use admin::connection::Connection;
use admin::receipts::Signer;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use serde_json::json;

use super::{Call, matching};

/// Write a receipt for an installed license, to upload to the vendor's portal
///
/// Two nodes sign it with their shares. It shows which revision is in force, also a
/// revocation, and contains no usage. `trine license activate` and `sync` send receipts
/// themselves.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license receipt cad-pro
  trine license receipt 6000010:1:1482093317 --armor -o cad-pro.receipt")]
pub(super) struct Receipt {
    /// License id (FIRM:PRODUCT:TMR) or product name
    license: String,
    /// Output file
    #[arg(short, long, value_name = "FILE", default_value = "license.receipt")]
    output: PathBuf,
    /// Write the text form, for mail
    #[arg(long)]
    armor: bool,
    /// Overwrite an existing file
    #[arg(long)]
    force: bool,
}

impl Receipt {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let existing = Existing::forced(self.force);
        files::must_be_new("receipt", &self.output, existing)?;
        let (mut file, mut licenses) = (Vec::new(), Vec::new());
        let mut signer = Signer::new(connection);
        for license in matching(connection, &self.license).await? {
            file.extend(signer.receipt(&license.product, &license.id).await?);
            licenses.push(json!({ "license": license.id, "serial": license.serial }));
        }
        let file = files::armored_if(self.armor, &file);
        files::write("receipt", &self.output, &file, Access::Shared, existing)?;
        let output = self.output.display().to_string();
        call.console.result(&json!({ "receipt": output, "licenses": licenses }), |page| {
            page.line(format_args!("Upload {output} to the vendor's portal"));
        })?;
        Ok(Exit::Done)
    }
}

//! `trine license receipt`: proof for the vendor of which revision is in force.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use admin::connection::Connection;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::product::WallTime;
use serde_json::json;
use trine_activation::RECEIPT_PERIOD;
use wire::v2::SignReportRequest;

use super::{Call, matching};

/// Write a receipt for an installed license, to upload to the vendor's portal
///
/// Two nodes sign it with their shares. It shows which revision is in force, also a
/// revocation, and contains no usage. `trine license activate` and `sync` send receipts
/// themselves. Needs feature level 2.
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

/// Has the nodes sign receipts and usage reports.
pub(super) struct Signer<'a> {
    connection: &'a Connection,
    /// The nodes read their history once for all products of a job.
    jobs: BTreeMap<(i64, i64), u64>,
}

impl<'a> Signer<'a> {
    pub(super) fn new(connection: &'a Connection) -> Self {
        Self { connection, jobs: BTreeMap::new() }
    }

    /// A receipt for the revision in force.
    pub(super) async fn receipt(
        &mut self,
        product: &str,
        license: &str,
    ) -> Result<Vec<u8>, Failure> {
        // A revocation is in force before the nodes have opened their shares of it.
        for _ in 0..50 {
            let status = self.connection.operator().only(license).status().await;
            let status = status.map_err(|error| self.connection.unread(&error))?;
            let shares =
                status.licenses.iter().filter(|it| it.id == license).flat_map(|it| &it.shares);
            if shares.filter(|share| share.state == "live").count() >= 2 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        self.report(product, license, RECEIPT_PERIOD).await
    }

    /// The product's usage report for a period, signed with `license`.
    pub(super) async fn report(
        &mut self,
        product: &str,
        license: &str,
        (WallTime(from_ms), WallTime(to_ms)): (WallTime, WallTime),
    ) -> Result<Vec<u8>, Failure> {
        let (product, license) = (product.to_owned(), license.to_owned());
        // A job that fails is not used again.
        let job = self.jobs.remove(&(from_ms, to_ms)).unwrap_or(0);
        let mut request = SignReportRequest { product, license, from_ms, to_ms, job };
        loop {
            let reply = self.connection.operator().sign_report(&request).await;
            let reply = reply.map_err(|error| self.connection.unread(&error))?;
            if !reply.report.is_empty() {
                self.jobs.insert((from_ms, to_ms), reply.job);
                return Ok(reply.report);
            }
            request.job = reply.job;
        }
    }
}

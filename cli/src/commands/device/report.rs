//! `trine device report`: a quota's figures for one period, signed by two nodes.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use admin::connection::Connection;
use admin::context::Purpose;
use clap::Args;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::product::{LicenseId, ProductName};
use license::report::{self, REPORTS_MAX};
use serde::Serialize;
use wire::v2::DeviceQuota;

use crate::commands::Call;
use crate::commands::vendor::verify_report::Contents;

/// Write the devices granted, issued and remaining for the vendor, signed by two nodes
///
/// A report covers the period from the previous report until now, and is chained to that
/// report. The vendor needs every one. The file names no device.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine device report sensor -o sensor-november.report
  trine device report sensor --number 3-5 --armor -o resent.report")]
pub(super) struct ReportArgs {
    /// The product [default: all that have a device quota]
    #[arg(value_parser = common::text::parse_product)]
    product: Option<ProductName>,
    /// Write these earlier reports again, instead of ending the period: 3, or 3-5
    #[arg(long, value_name = "N[-M]", value_parser = numbers)]
    number: Option<RangeInclusive<u32>>,
    /// Output file
    #[arg(long, short, value_name = "FILE", default_value = "devices.report")]
    output: PathBuf,
    /// Write text that survives email
    #[arg(long)]
    armor: bool,
    /// Overwrite the output file
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Serialize)]
struct Written {
    file: String,
    #[serde(flatten)]
    contents: Contents,
}

impl ReportArgs {
    pub(super) async fn run(self, call: &Call) -> Result<(), Failure> {
        let existing = Existing::forced(self.force);
        files::must_be_new("report", &self.output, existing)?;
        let connection = Connection::find(&call.global, Purpose::Operator).await?;
        let operator = connection.operator();
        let quotas = operator.device_quotas(self.product.as_ref().map(ProductName::as_str)).await;
        let mut quotas = quotas.map_err(|error| connection.unread(&error))?;
        for removed in quotas.extract_if(.., |quota| !quota.installed) {
            call.console.progress(format_args!(
                "warning: license {} is left out; install it again to report on it",
                removed.license
            ));
        }

        let mut file = Vec::new();
        for (license, number) in self.wanted(&quotas)? {
            call.console.progress(format_args!("Signing report {number} of license {license}"));
            let report = operator.device_report(license, number).await;
            file.extend(report.map_err(|error| connection.failed(&error))?);
        }
        let contents = Contents::listing(report::read_unverified(&file).map_err(Failure::failed)?);
        let file = files::armored_if(self.armor, &file);
        files::write("report", &self.output, &file, Access::Shared, existing).map_err(
            |failure| failure.next("the cluster keeps the report; fetch it with --number"),
        )?;
        let written = Written { file: self.output.display().to_string(), contents };
        call.console.result(&written, |page| {
            written.contents.show(page);
            page.line(format_args!("Wrote {}; send it to the vendor.", written.file));
        })
    }

    /// The license and number of each report. One file never has two vendors' products.
    fn wanted<'a>(&self, quotas: &'a [DeviceQuota]) -> Result<Vec<(&'a str, u32)>, Failure> {
        let Some(latest) = quotas.iter().map(|quota| quota.reports).max() else {
            return Err(Failure::refused(
                "NO_DEVICE_QUOTA",
                "there is no device quota to report on",
            )
            .next("see `trine device status`"));
        };
        let (mut wanted, mut firms) = (Vec::new(), BTreeSet::new());
        for quota in quotas {
            firms.insert(LicenseId::parse(&quota.license).map_err(Failure::failed)?.firm);
            let numbers = match &self.number {
                Some(asked) => *asked.start()..=quota.reports.min(*asked.end()),
                None => quota.reports + 1..=quota.reports + 1,
            };
            wanted.extend(numbers.map(|number| (quota.license.as_str(), number)));
        }
        if firms.len() > 1 {
            Err(Failure::usage("the quotas belong to several firms").next("name a product"))
        } else if wanted.is_empty() {
            Err(Failure::usage(format!("there is no such report; {latest} have been made"))
                .next("omit --number to make the next one"))
        } else if wanted.len() > REPORTS_MAX {
            Err(Failure::usage(format!("a file holds at most {REPORTS_MAX} reports"))
                .next("give --number a shorter range"))
        } else {
            Ok(wanted)
        }
    }
}

fn numbers(text: &str) -> Result<RangeInclusive<u32>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u32>(), last.parse()) {
        (Ok(first), Ok(last)) if (1..=last).contains(&first) => Ok(first..=last),
        _ => Err("write a report number from 1, or an ascending range such as 3-5"),
    }
}

//! `trine usage`: what became of every seat, and whether the records hold.

mod changes;
mod export;
mod list;
mod progress;
mod pseudonyms;
mod report;
mod retain;
mod summary;
mod verify;

use std::path::PathBuf;
use std::time::Duration;

use admin::connection::{self, Connection};
use admin::context::Purpose;
use admin::usage::row::Filter;
use admin::usage::source::{Dates, Source};
use clap::{Args, Subcommand};
use common::dates::{parse_date, parse_duration};
use common::exit::Exit;
use common::failure::Failure;
use ledger::name::{HolderName, Subject};
use license::account::AccountName;
use license::product::{ProductName, WallTime};

use super::Call;

/// Show, summarize, export and verify the usage history
///
/// The cluster records every grant, denial, wait, late renewal, idle period, move, release,
/// expiry and revocation. A hash chain makes altered, missing or added records detectable.
/// Every node has the same history.
///
/// A denial counts as served later if the same subject, holder, user and machine got a seat
/// within the window, of the same product (same-pool) or another (another-pool). It is a
/// true denial unless the same product was granted.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  trine usage
  trine usage --from 2026-11-01 --to 2026-12-01 --product cad-pro
  trine usage --from 2026-11-01 --summary
  trine usage --from 2026-11-01 --by product
  trine usage --from 2026-11-01 --by user --csv > users.csv
  trine usage --month 2026-11 --by project
  trine usage --by hour --time-zone Europe/Berlin
  trine usage --holder night-build --csv > usage.csv
  trine usage changes
  trine usage report --from 2026-11-01 --to 2026-12-01 -o november.report
  trine usage verify
  trine usage export history.trine
  trine usage retain --days 730

Dates are the cluster's date (UTC), which also determines license validity.
Wait and hold times are in cluster time, which pauses during an outage."
)]
pub struct Usage {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    list: List,
}

#[derive(Debug, Subcommand)]
enum Action {
    Verify(verify::Verify),
    Export(export::Export),
    Retain(retain::Retain),
    Changes(changes::Changes),
    Report(report::Report),
}

#[derive(Debug, Args)]
struct List {
    /// Start date or time: 2026-11-01, or 2026-11-01T18:00:00Z
    #[arg(long, value_name = "DATE", value_parser = parse_date)]
    from: Option<WallTime>,
    /// End date or time, exclusive
    #[arg(long, value_name = "DATE", value_parser = parse_date)]
    to: Option<WallTime>,
    /// Whole months in the time zone: 2026-11, or 2026-01..2026-12
    #[arg(long, value_name = "MONTH", conflicts_with_all = ["from", "to"])]
    month: Option<reports::Months>,
    /// Filter by project
    #[arg(long)]
    project: Option<String>,
    /// Filter by account
    #[arg(long)]
    account: Option<AccountName>,
    /// Filter by product
    #[arg(long, value_parser = admin::accounts::parse_pool)]
    product: Option<ProductName>,
    /// Filter by user
    #[arg(long)]
    user: Option<String>,
    /// Filter by holder
    #[arg(long, value_parser = HolderName::parse)]
    holder: Option<HolderName>,
    /// Filter by subject, as `trine seats` shows it
    #[arg(long, value_parser = Subject::parse)]
    subject: Option<Subject>,
    /// Comma-separated values with a header, for spreadsheets; for totals, add --by
    #[arg(long, conflicts_with = "summary")]
    csv: bool,
    /// Add the columns user, machine, count, flags, units, rule, project, idle_ms and paid_for to the CSV of records
    #[arg(long, requires = "csv", conflicts_with = "by")]
    details: bool,
    /// Show a report by product, license, user, group, project, machine, month, token, denial (its reason), hour (of the week) or time
    #[arg(long, value_name = "VIEW")]
    by: Option<reports::View>,
    /// Time zone of months and hours: Europe/Berlin, or +02:00 [default: the site policy's, or UTC]
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true, value_parser = common::dates::time_zone)]
    time_zone: Option<jiff::tz::TimeZone>,
    /// Most rows per product in the report by time, 2 to 10000
    #[arg(long, value_name = "N", default_value_t = 48, value_parser = clap::value_parser!(u16).range(2..=10_000))]
    points: u16,
    /// Show totals of leases per product: peaks, hours, denials
    #[arg(long)]
    summary: bool,
    /// Count a denial as served later if a grant follows within this time
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    window: Duration,
    /// Number of latest records to show; --csv and --json print all
    #[arg(long, value_name = "N", default_value_t = 200)]
    last: usize,
    /// Read a file from `trine usage export` instead of the cluster; an altered file is rejected
    /// (exit code 9)
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    key: pseudonyms::KeyArg,
}

impl List {
    fn filter(&self) -> Filter {
        Filter {
            dates: Dates { from: self.from, to: self.to },
            product: self.product.clone(),
            holder: self.holder.clone(),
            subject: self.subject.clone(),
            user: self.user.clone(),
            project: self.project.clone(),
            account: self.account.clone(),
        }
    }
}

impl Usage {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::block_on(async {
            match self.action {
                Some(Action::Verify(verify)) => verify.run(call).await,
                Some(Action::Export(export)) => export.run(call).await,
                Some(Action::Retain(retain)) => retain.run(call).await,
                Some(Action::Changes(changes)) => changes.run(call).await,
                Some(Action::Report(report)) => report.run(call).await,
                None => self.list.run(call).await,
            }
        })
    }
}

/// A file if one is named, else the cluster.
async fn source(call: &Call, file: Option<PathBuf>) -> Result<Source, Failure> {
    Ok(match file {
        Some(file) => Source::File(file),
        None => Source::Cluster(Box::new(Connection::find(&call.global, Purpose::Operator).await?)),
    })
}

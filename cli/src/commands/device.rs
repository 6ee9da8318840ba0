//! `trine device`: one counted license for each device made.

mod access;
mod format;
mod ids;
mod issue;
mod list;
mod provision;
mod report;
mod serve;
mod source;
mod station;
mod verify;

use admin::connection;
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
use license::device::DeviceId;
use serde_json::json;

use super::Call;

/// License devices on a production line
///
/// The vendor sells a quota. Each device id is counted once, and its firmware checks the
/// license offline.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine device status
  trine device issue sensor --id 00124b0001a2b3c4 -o device.lic
  trine device verify device.lic --id 00124b0001a2b3c4 --vendor-root vendor.root")]
pub struct Device {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Issue(issue::Issue),
    Provision(provision::Provision),
    Serve(Box<serve::Serve>),
    Verify(verify::Verify),
    Status(list::Status),
    List(list::List),
    Report(report::ReportArgs),
    Allow(access::Allow),
    #[command(subcommand)]
    Deny(access::Deny),
    #[command(subcommand)]
    Station(station::Action),
}

impl Device {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::block_on(async {
            match self.action {
                Action::Issue(issue) => issue.run(call).await,
                Action::Provision(provision) => provision.run(call).await,
                Action::Serve(serve) => serve.run(call).await,
                Action::Verify(verify) => verify.run(call),
                Action::Status(status) => status.run(call).await,
                Action::List(list) => list.run(call).await,
                Action::Report(report) => report.run(call).await,
                Action::Allow(allow) => allow.run(call).await,
                Action::Deny(deny) => deny.run(call).await,
                Action::Station(station) => station.run(call).await,
            }
        })?;
        Ok(Exit::Done)
    }
}

/// Prints a list that `--csv` can read.
fn show_ids(call: &Call, ids: &[DeviceId]) -> Result<(), Failure> {
    if ids.is_empty() {
        call.console.progress("The list is empty.");
    }
    let ids: Vec<_> = ids.iter().map(DeviceId::to_string).collect();
    call.console.result(&json!({ "ids": ids }), |page| {
        ids.iter().for_each(|id| page.line(format_args!("0x{id}")));
    })
}

fn kind(development: bool) -> String {
    if development { "development" } else { "invoiced" }.to_owned()
}

fn signer(draw: Option<u32>) -> String {
    draw.map_or_else(|| "cluster".to_owned(), |draw| format!("station, draw {draw}"))
}

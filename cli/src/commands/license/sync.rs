//! `trine license sync`: installs the portal's updates, and sends receipts and reports.

mod service;

use std::path::PathBuf;
use std::time::Duration;

use admin::connection::Connection;
use admin::context::Purpose;
use admin::summary;
use admin::sync::{self, Outcome, RETRY_AFTER, ReportArgs, Schedule, Synced, Unknown};
use admin::terminal::Page;
use clap::Args;
use common::dates::parse_short_duration;
use common::exit::Exit;
use common::failure::Failure;
use trine_activation::Portal;

use super::Call;

/// Fetch renewals, refills and revocations from the vendor's portal
///
/// A server does this by itself every hour, unless that is turned off. Updates the installed
/// licenses that the portal manages, and sends a receipt for each. Sends the totals of licenses
/// that are billed by use. Names the vendor's licenses that the portal does not know. Works with
/// one node down. An outage of the portal does not affect seats.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license sync
  sudo trine license sync --install-service
  trine license sync --portal https://portal.example.com --send-reports usage,production --every 1h")]
pub(super) struct SyncLicenses {
    /// The vendor's portal; HTTPS, except on loopback [default: all where tickets were activated]
    #[arg(long, value_name = "URL", env = "TRINE_PORTAL")]
    portal: Option<String>,
    /// PEM file with the CA of --portal [default: the system's CAs]
    #[arg(long, value_name = "FILE", env = "TRINE_PORTAL_CA")]
    portal_ca: Option<PathBuf>,
    #[command(flatten)]
    reports: ReportArgs,
    /// Report up to this moment, without waiting for the end of the UTC day
    #[arg(long)]
    until_now: bool,
    /// Repeat with this pause (at least 1s) until stopped, also after a failure
    #[arg(long, value_name = "DURATION", value_parser = parse_short_duration, conflicts_with = "until_now")]
    every: Option<Duration>,
    /// Sync once, then set up and start the systemd service trine-sync with this identity
    #[arg(long, conflicts_with = "until_now")]
    install_service: bool,
}

impl SyncLicenses {
    pub(super) async fn run(mut self, call: &Call) -> Result<Exit, Failure> {
        self.reports.until_now = self.until_now;
        let given =
            self.portal.as_ref().map(|url| super::portal::open(url, self.portal_ca.as_deref()));
        let given = given.transpose()?;
        if self.install_service {
            let service = service::Service::prepare()?;
            self.once(call, given.as_ref()).await?;
            let connection = Connection::find(&call.global, Purpose::Operator).await?;
            service.install(&connection, given.as_ref(), (&self.reports, self.every)).await?;
            call.console.progress("The service trine-sync now keeps the licenses current.");
            return Ok(Exit::Done);
        }
        let mut schedule = Schedule::default();
        loop {
            let outcome = self.once(call, given.as_ref()).await;
            if let Some(url) = given.as_ref().and_then(Portal::moved_to) {
                call.console.progress(format_args!("The portal has moved; use --portal {url}"));
            }
            let Some(mut pause) = self.every else { return outcome.map(|()| Exit::Done) };
            if let Err(failure) = outcome {
                match failure.exit() {
                    Exit::Usage | Exit::Done => return Err(failure),
                    Exit::Unreachable => pause = pause.min(RETRY_AFTER),
                    _ => {}
                }
                call.console.failure(&failure);
            }
            let connection = Connection::find(&call.global, Purpose::Operator).await;
            schedule.wait(connection.ok(), pause).await;
        }
    }

    async fn once(&self, call: &Call, given: Option<&Portal>) -> Result<(), Failure> {
        let connection = Connection::find(&call.global, Purpose::Operator).await?;
        let Outcome { licenses, unknown, failure } = &match given {
            Some(portal) => sync::sync(call, &connection, portal, &self.reports).await?,
            None => sync::sync_all(call, &connection, &self.reports).await?.ok_or_else(|| {
                Failure::usage("the cluster has recorded no portal").next("name it with --portal")
            })?,
        };
        call.console.result(
            &serde_json::json!({ "licenses": licenses, "unknown": unknown }),
            |page| {
                show(licenses, page);
                show_unknown(unknown, page);
            },
        )?;
        failure.clone().map_or(Ok(()), Err)
    }
}

fn show(licenses: &[Synced], page: &mut Page) {
    if licenses.is_empty() {
        return page.line(
            "The portal manages no installed license. Redeem a ticket with `trine license activate`.",
        );
    }
    if licenses.len() > summary::ROWS_MAX {
        let by_status = summary::groups(licenses.iter().map(|it| (it.status, &it.product)));
        for (status, products) in by_status {
            page.line(format_args!("{} {status}: {}", products.len(), summary::some_of(&products)));
        }
        let reports: u64 = licenses.iter().map(|it| u64::from(it.reports)).sum();
        page.line(format_args!("{reports} reports sent"));
    } else {
        let row = |it: &Synced| {
            let (serial, reports) = (it.serial.to_string(), it.reports.to_string());
            vec![it.product.clone(), it.license.clone(), serial, it.status.to_owned(), reports]
        };
        let header = ["product", "license", "serial", "status", "reports sent"];
        page.table(&header, licenses.iter().map(row));
    }
    // The first error is the command's own.
    let errors = licenses.iter().filter_map(|it| Some((it.error.clone()?, it.license.clone())));
    summary::lines(errors.skip(1)).iter().for_each(|line| page.line(line));
}

fn show_unknown(unknown: &[Unknown], page: &mut Page) {
    if unknown.len() > summary::ROWS_MAX {
        let products: Vec<_> = unknown.iter().map(|it| &it.product).collect();
        return page.line(format_args!(
            "warning: the portal does not know {}, so they get no renewals or updates; ask the vendor to run `trine-portal import`",
            summary::some_of(&products)
        ));
    }
    for Unknown { license, product } in unknown {
        page.line(format_args!(
            "warning: the portal does not know {product} ({license}), so it gets no renewals or updates; send the vendor the file from `trine license receipt {license}`"
        ));
    }
}

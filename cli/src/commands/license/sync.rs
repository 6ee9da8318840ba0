//! `trine license sync`: installs the portal's updates, and sends receipts and reports.

mod reports;

use std::collections::BTreeSet;
use std::time::Duration;

use admin::connection::Connection;
use admin::context::Purpose;
use admin::terminal::Page;
use admin::validity;
use clap::Args;
use common::dates::parse_short_duration;
use common::exit::Exit;
use common::failure::Failure;
use license::package::Package;
use license::product::WallTime;
use license::trust::VendorRoot;
use serde::Serialize;
use serde_json::json;
use trine_activation::{Contact, File, Offer, Portal, printable};
use wire::v2::Validity;

use self::reports::ReportArgs;
use super::portal::PortalArgs;
use super::{Call, Installed, receipt, warn_of_surplus};

/// The longest pause after a round in which the portal or the cluster did not answer.
const RETRY_AFTER: Duration = Duration::from_mins(5);

/// Fetch renewals, refills and revocations from the vendor's portal
///
/// Updates the installed licenses that the portal manages, and sends a receipt for each.
/// Names the vendor's licenses that the portal does not know.
/// Sends no usage unless you add --send-reports. Works with one node down. The nodes never
/// contact the portal, so its outage does not affect seats. Needs feature level 2.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license sync --portal https://portal.example.com
  trine license sync --portal https://portal.example.com --send-reports usage,production --every 1h")]
pub(super) struct SyncLicenses {
    #[command(flatten)]
    portal: PortalArgs,
    #[command(flatten)]
    reports: ReportArgs,
    /// Repeat with this pause (at least 1s) until stopped, also after a failure
    #[arg(long, value_name = "DURATION", value_parser = parse_short_duration, conflicts_with = "until_now")]
    every: Option<Duration>,
}

/// One license in `trine license sync --json`.
#[derive(Debug, Default, Serialize)]
struct Synced {
    license: String,
    product: String,
    /// The revision in force.
    serial: u64,
    /// current, updated, pending, revoked or failed.
    status: &'static str,
    /// How many reports were sent.
    reports: u32,
    error: Option<String>,
}

/// A license under the portal's root for which it has no ticket.
#[derive(Debug, Serialize)]
struct Unknown {
    license: String,
    product: String,
}

/// One contact with the portal.
struct Round<'a> {
    call: &'a Call,
    portal: &'a Portal,
    allowed: &'a ReportArgs,
    connection: Connection,
    root: VendorRoot,
    cluster: String,
    /// The cluster date.
    now: WallTime,
    /// The products whose usage was reported in this round.
    reported: BTreeSet<String>,
}

impl SyncLicenses {
    pub(super) async fn run(self, call: &Call) -> Result<Exit, Failure> {
        let portal = self.portal.open()?;
        loop {
            let outcome = self.once(call, &portal).await;
            let Some(mut pause) = self.every else { return outcome.map(|()| Exit::Done) };
            if let Err(failure) = outcome {
                match failure.exit() {
                    Exit::Usage | Exit::Done => return Err(failure),
                    Exit::Unreachable => pause = pause.min(RETRY_AFTER),
                    _ => {}
                }
                call.console.failure(&failure);
            }
            tokio::time::sleep(pause.max(Duration::from_secs(1))).await;
        }
    }

    async fn once(&self, call: &Call, portal: &Portal) -> Result<(), Failure> {
        let connection = Connection::find(&call.global, Purpose::Operator).await?;
        let (operator, unread) = (connection.operator(), |error| connection.unread(&error));
        let root = VendorRoot::decode(&portal.vendor_root().await?);
        let root = root.map_err(|why| portal.invalid_reply(why))?;
        let status = operator.status().await.map_err(unread)?;
        let request = match status.nodes.iter().all(|node| node.alive) {
            true => operator.request_license().await.ok().map(|reply| File(reply.request)),
            false => None,
        };
        let containers = status.nodes.into_iter().map(|node| node.container).collect();
        let contact = Contact { cluster: status.cluster_id, containers, request };
        let offers = portal.sync(&contact).await?.licenses;
        let installed = validity::fetch(&connection).await.map_err(unread)?;
        let roots = operator.list_license_roots().await.map_err(unread)?.roots;
        let mut unknown = Vec::new();
        for own in installed.iter().filter(|own| offers.iter().all(|it| it.license != own.license))
        {
            if roots
                .iter()
                .any(|it| it.license == own.license && it.fingerprint == root.fingerprint())
            {
                unknown
                    .push(Unknown { license: own.license.clone(), product: own.product.clone() });
            }
        }

        let mut round = Round {
            call,
            portal,
            allowed: &self.reports,
            connection,
            root,
            cluster: contact.cluster,
            now: WallTime(status.wall_floor_ms.unwrap_or(0)),
            reported: BTreeSet::new(),
        };
        let (mut licenses, mut failed) = (Vec::new(), None);
        // A license that the operator removed stays removed.
        for own in installed {
            let Some(offer) = offers.iter().find(|it| it.license == own.license) else { continue };
            let mut synced = Synced {
                license: own.license.clone(),
                product: own.product.clone(),
                serial: own.current.unwrap_or_default().serial,
                status: "failed",
                ..Synced::default()
            };
            if let Err(failure) = round.sync(&own, offer, &mut synced).await {
                synced.error = Some(failure.message().to_owned());
                // The command line is not at fault, so a service must keep running.
                let exit = Some(failure.exit()).filter(|exit| *exit != Exit::Usage);
                failed.get_or_insert(
                    failure.with_exit(exit.unwrap_or(Exit::Failed)).during(&own.product),
                );
            }
            licenses.push(synced);
        }
        call.console.result(&json!({ "licenses": licenses, "unknown": unknown }), |page| {
            show(&licenses, page);
            for Unknown { license, product } in &unknown {
                page.line(format_args!(
                    "warning: the portal does not know {product} ({license}), so it gets no renewals or updates; send the vendor the file from `trine license receipt {license}`"
                ));
            }
        })?;
        failed.map_or(Ok(()), Err)
    }
}

impl Round<'_> {
    async fn sync(
        &mut self,
        own: &Validity,
        offer: &Offer,
        synced: &mut Synced,
    ) -> Result<(), Failure> {
        if let Some(File(file)) = &offer.package {
            let package = self.verify(file, &own.license)?;
            let (terms, newest) =
                (package.claimed_terms(), own.pending.or(own.current).unwrap_or_default());
            let differs = (newest.seats, newest.expiration_ms.map(WallTime))
                != (u64::from(terms.seats), terms.expiration);
            let is_behind =
                terms.serial.0 < newest.serial || (terms.serial.0 == newest.serial && differs);
            if !is_behind {
                self.install(own, &package, synced).await?;
            }
            self.require_root(&own.license).await?;
            if offer.confirmed < synced.serial && terms.serial.0 <= synced.serial {
                let receipt = receipt::sign(&self.connection, &own.product, &own.license).await?;
                self.portal.upload(receipt).await?;
            }
            self.send_reports(terms, offer, synced).await?;
            if is_behind {
                let what =
                    format!("the portal does not know the installed serial {}", newest.serial);
                return Err(Failure::refused("PORTAL_BEHIND", what)
                    .next("sync again; if this persists, ask the vendor to update the ticket"));
            }
        }
        let Some(problem) = &offer.problem else { return Ok(()) };
        synced.status = "failed";
        Err(Failure::refused("PORTAL_REFUSED", printable(problem)))
    }

    /// A portal gets receipts and reports only for a license of which it holds a genuine
    /// revision, so that it cannot ask for those of another vendor.
    fn verify(&self, file: &[u8], license: &str) -> Result<Package, Failure> {
        let invalid = |why| self.portal.invalid_reply(why);
        let package = Package::decode(file).map_err(invalid)?;
        package.verify_signatures(std::slice::from_ref(&self.root)).map_err(invalid)?;
        let terms = package.claimed_terms();
        if terms.license.to_string() != license || terms.cluster.to_string() != self.cluster {
            return Err(self.portal.invalid_reply("it sent another license"));
        }
        Ok(package)
    }

    async fn require_root(&self, license: &str) -> Result<(), Failure> {
        let listed = self.connection.operator().list_license_roots().await;
        let roots = listed.map_err(|error| self.connection.unread(&error))?.roots;
        if roots.iter().any(|it| it.license == license && it.fingerprint == self.root.fingerprint())
        {
            return Ok(());
        }
        let what = "the license in force is not under the portal's vendor root";
        Err(Failure::refused("PORTAL_ROOT_DIFFERS", what).next("see `trine trust list`"))
    }

    async fn install(
        &self,
        own: &Validity,
        package: &Package,
        synced: &mut Synced,
    ) -> Result<(), Failure> {
        let (connection, terms) = (&self.connection, package.claimed_terms());
        let (serial, newest) = (terms.serial.0, own.pending.map_or(synced.serial, |it| it.serial));
        let mut status = if own.pending.is_some() { "pending" } else { "current" };
        let has_expired = terms.expiration.is_some_and(|end| end <= self.now);
        if serial > newest && (terms.is_revocation() || !has_expired) {
            let reply = connection.operator().install_license(package.encode()).await;
            reply.map_err(|error| connection.failed(&error))?;
            let outcome = Installed::await_outcome(connection, own.license.clone(), serial).await?;
            warn_of_surplus(self.call, connection, &own.license).await;
            status = "pending";
            if outcome.serving || terms.is_revocation() {
                (synced.serial, status) = (serial, "updated");
            }
        }
        synced.status = if terms.is_revocation() { "revoked" } else { status };
        Ok(())
    }
}

fn show(licenses: &[Synced], page: &mut Page) {
    if licenses.is_empty() {
        return page.line(
            "The portal manages no installed license. Redeem a ticket with `trine license activate`.",
        );
    }
    let row = |it: &Synced| {
        let (serial, reports) = (it.serial.to_string(), it.reports.to_string());
        vec![it.product.clone(), it.license.clone(), serial, it.status.to_owned(), reports]
    };
    page.table(
        &["product", "license", "serial", "status", "reports sent"],
        licenses.iter().map(row),
    );
    // The first error is the command's own.
    for (license, error) in
        licenses.iter().filter_map(|it| Some((&it.license, it.error.as_ref()?))).skip(1)
    {
        page.line(format_args!("{license}: {error}"));
    }
}

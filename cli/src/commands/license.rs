//! `trine license`: the customer's side.

mod activate;
mod bundle;
mod emergency;
mod portal;
mod receipt;
mod remove;
pub(crate) mod repair;
mod roots;
mod select;
mod sync;
mod users;

use std::path::PathBuf;

use admin::connection::{self, Connection, SERVING_MAX};
use admin::context::Purpose;
use admin::report;
use admin::terminal::Tone;
use admin::validity::{self, PendingUpdate};
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::product::LicenseId;
use serde::Serialize;
use trine_client::CallError;
use vendor::directory::FILE_BYTES_MAX;
use wire::v2::Validity;

use super::Call;

/// Request, install and inspect licenses
///
/// A license is sold to one cluster: the cluster writes a request, the vendor answers
/// with a package, split so that each node gets one share and any two make the license
/// work.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license activate TICKET --portal https://portal.example.com
  trine license request -o our-cluster.request
  trine license install cad-pro.license
  trine license list
  trine license show cad-pro")]
pub struct License {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Activate(activate::Activate),
    Sync(sync::SyncLicenses),
    Request(Request),
    Install(Install),
    Receipt(receipt::Receipt),
    List(List),
    Show(Show),
    WithdrawShare(WithdrawShare),
    Repair(repair::Repair),
    Remove(remove::Remove),
    Users(users::Users),
    Emergency(emergency::Emergency),
}

/// Write the cluster's request for a license, to send to the vendor
///
/// All three nodes must be up. Give the vendor the fingerprint over a separate channel
/// so that they can verify the request.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license request
  trine license request -o our-cluster.request")]
struct Request {
    /// Output file
    #[arg(short, long, value_name = "FILE", default_value = "cluster.request")]
    output: PathBuf,
    /// Write the text form, for mail and version control
    #[arg(long)]
    armor: bool,
    /// Overwrite an existing file
    #[arg(long)]
    force: bool,
}

/// Install or update a license
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license install cad-pro.license")]
struct Install {
    /// The vendor's file, with one license or several
    file: PathBuf,
}

/// List the installed licenses
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license list
  trine --json license list | jq '.licenses[] | select(.serving | not)'")]
struct List {}

/// Show one license, or all of one product
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license show cad-pro
  trine license show 6000010:1:1")]
struct Show {
    /// License id (FIRM:PRODUCT:TMR) or product name
    license: String,
}

/// Take one node's share of a license out of service
///
/// Until an update of the license is installed the node's share counts as
/// missing. With two shares left the license serves; with one it does not.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license withdraw-share 6000010:1:1 --node 3
  trine license withdraw-share 6000010:1:1 --node 3 --yes")]
struct WithdrawShare {
    /// License id: FIRM:PRODUCT:TMR
    #[arg(value_parser = parse_license)]
    license: LicenseId,
    /// The node whose share to withdraw
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

fn parse_license(text: &str) -> Result<LicenseId, String> {
    LicenseId::parse(text).map_err(|error| error.to_string())
}

/// `trine license request --json`
#[derive(Debug, Serialize)]
struct Requested {
    /// The file written.
    request: PathBuf,
    /// To tell the vendor by another way.
    fingerprint: String,
    /// Of the cluster CA, to tell the vendor by another way.
    ca_fingerprint: String,
    /// 131-…
    virtual_container: String,
}

/// `trine license install --json`
#[derive(Debug, Serialize)]
struct Installed {
    /// Whether two shares of it serve already.
    serving: bool,
    /// FIRM:PRODUCT:TMR
    license: String,
    /// Which update.
    serial: u64,
    /// By its dates: not-yet-active, active or expired; null if the leader does not say.
    phase: Option<&'static str>,
    /// Why it does not serve, or null.
    reason: Option<String>,
}

/// `trine license list --json`
#[derive(Debug, Serialize)]
struct Listed<'a> {
    /// By product and id.
    licenses: Vec<roots::WithRoot<'a>>,
    /// Ids of those that are installed and not there for users, because fewer
    /// than two of their shares are live.
    hidden: Vec<String>,
    /// Installed updates that have not taken effect.
    pending_updates: Vec<PendingUpdate>,
}

/// `trine license show --json`
#[derive(Debug, Serialize)]
struct Shown<'a> {
    /// By product and id.
    licenses: Vec<roots::WithRoot<'a>>,
    /// Installed updates that have not taken effect.
    pending_updates: Vec<PendingUpdate>,
}

/// `trine license withdraw-share --json`
#[derive(Debug, Serialize)]
struct Withdrawn {
    /// FIRM:PRODUCT:TMR
    license: String,
    /// Whose share.
    node: u64,
    /// Always true.
    withdrawn: bool,
}

impl License {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::runtime()?.block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator);
            match self.action {
                Action::Activate(activate) => activate.run(call, &connection.await?).await,
                Action::Sync(sync) => sync.run(call).await,
                Action::Receipt(receipt) => receipt.run(call, &connection.await?).await,
                Action::Request(request) => request.run(call, &connection.await?).await,
                Action::Install(install) => install.run(call, &connection.await?).await,
                Action::List(List {}) => list(call, &connection.await?).await,
                Action::Show(show) => show.run(call, &connection.await?).await,
                Action::WithdrawShare(withdraw) => withdraw.run(call, &connection.await?).await,
                Action::Repair(repair) => repair.run(call, &connection.await?).await,
                Action::Users(users) => users.run(call, &connection.await?).await,
                Action::Emergency(emergency) => emergency.run(call, &connection.await?).await,
                Action::Remove(remove) => remove.run(call, &connection.await?).await,
            }
        })
    }
}

impl Request {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let existing = Existing::forced(self.force);
        files::must_be_new("request", &self.output, existing)?;
        let reply = connection.operator().request_license().await;
        let reply = reply.map_err(|error| connection.failed(&error))?;
        // Read back what is sent on: the fingerprint is of these very bytes.
        let request = license::request::ClusterRequest::decode(&reply.request)
            .map_err(|error| Failure::refused("REQUEST_REFUSED", error))?;
        let file = files::armored_if(self.armor, &reply.request);
        files::write("request", &self.output, &file, Access::Shared, existing)?;
        let (fingerprint, ca_fingerprint) = vendor::directory::fingerprints(&request);
        let requested = Requested {
            request: self.output,
            fingerprint,
            ca_fingerprint,
            virtual_container: request.virtual_serial().to_string(),
        };
        call.console.result(&requested, |page| {
            let title = format!("Send {} to the vendor", requested.request.display());
            let title = page.tone(Tone::Strong, &title);
            page.line(title);
            page.facts(&[
                (
                    "fingerprint",
                    format!(
                        "{}  (give it to the vendor over a separate channel)",
                        requested.fingerprint
                    ),
                ),
                (
                    "CA fingerprint",
                    format!(
                        "{}  (give it to the vendor over a separate channel)",
                        requested.ca_fingerprint
                    ),
                ),
                ("container", requested.virtual_container.clone()),
            ]);
        })?;
        Ok(Exit::Done)
    }
}

impl Install {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let package = files::read("license package", &self.file, FILE_BYTES_MAX)?;
        if package.starts_with(license::bundle::MAGIC) {
            let packages = vendor::file::packages(&self.file, &package)?;
            return bundle::install(call, connection, &packages).await;
        }
        let installed = connection.operator().install_license(package).await;
        let installed = installed.map_err(|error| not_installed(connection, &error))?;
        let (license, serial) = (installed.license, installed.serial);
        let outcome = Installed::await_outcome(connection, license.clone(), serial).await;
        let installed = outcome.map_err(|failure| {
            failure.after(&format!("license {license} serial {serial} is installed"))
        })?;
        call.console.result(&installed, |page| {
            page.line(format_args!("License {license} serial {serial} is installed"));
            page.line(match &installed.reason {
                None => "and serves".to_owned(),
                Some(reason) => format!("and does not serve: {reason}"),
            });
        })?;
        warn_of_surplus(call, connection, &license).await;
        Ok(Exit::Done)
    }
}

/// A vendor who simply issues again would get past this refusal, with outdated terms.
fn not_installed(connection: &Connection, error: &CallError) -> Failure {
    let failure = connection.failed(error);
    if !failure.message().contains("is not newer than the installed serial") {
        return failure;
    }
    failure.next(
        "if this file is new, the vendor's records lack your license; send them the file from `trine license receipt` for `trine vendor recover`",
    )
}

/// Best effort: the license is installed whether or not its status can be read.
async fn warn_of_surplus(call: &Call, connection: &Connection, license: &str) {
    let licenses = connection.operator().status().await.unwrap_or_default().licenses;
    if let Some(found) = licenses.iter().find(|found| found.id == license)
        && (1..found.seats_held).contains(&found.seats)
    {
        call.console.progress(format_args!(
            "warning: {} seats are held and the license has {}; the newest holders lose theirs unless another license has free seats",
            found.seats_held, found.seats
        ));
    }
}

impl Installed {
    /// Waits for the revision to serve, unless its dates rule that out.
    async fn await_outcome(
        connection: &Connection,
        license: String,
        serial: u64,
    ) -> Result<Self, Failure> {
        let all = validities(connection).await?;
        let own = all.into_iter().find(|found| found.license == license).unwrap_or_default();
        let revision = own.current.into_iter().chain(own.pending).find(|it| it.serial == serial);
        let starts_soon = revision.and_then(|revision| {
            let millis = revision.activation_ms?.checked_sub(own.date_ms?)?;
            Some(u128::try_from(millis).ok()? < SERVING_MAX.as_millis())
        });
        let reason = match revision.as_ref().and_then(validity::why_inactive) {
            Some(why) if starts_soon != Some(true) => Some(match own.current {
                Some(current) if current.serial != serial => {
                    format!("it {why}; serial {} is still in effect", current.serial)
                }
                _ => format!("it {why}"),
            }),
            _ => connection.serving(&license, serial, SERVING_MAX).await?,
        };
        let serving = reason.is_none();
        let phase =
            if serving { Some("active") } else { revision.as_ref().map(validity::phase_name) };
        Ok(Self { serving, license, serial, phase, reason })
    }
}

async fn validities(connection: &Connection) -> Result<Vec<Validity>, Failure> {
    validity::fetch(connection).await.map_err(|error| connection.unread(&error))
}

/// All that are installed, those too that are not there for users.
async fn installed(connection: &Connection) -> Result<Vec<report::License>, Failure> {
    let status = connection.operator().status().await;
    let licenses = status.map_err(|error| connection.unread(&error))?.licenses;
    let mut licenses: Vec<report::License> = licenses.into_iter().map(Into::into).collect();
    licenses.sort_by(|a, b| (&a.product, &a.id).cmp(&(&b.product, &b.id)));
    Ok(licenses)
}

/// The license with this id, or all licenses of this product.
async fn matching(connection: &Connection, name: &str) -> Result<Vec<report::License>, Failure> {
    let mut licenses = installed(connection).await?;
    licenses.retain(|license| license.product.eq_ignore_ascii_case(name) || license.id == name);
    if licenses.is_empty() {
        return Err(Failure::refused(
            "UNKNOWN_LICENSE",
            format!("no license or product {name:?} is installed"),
        )
        .next("see `trine license list`"));
    }
    Ok(licenses)
}

async fn list(call: &Call, connection: &Connection) -> Result<Exit, Failure> {
    let serving = connection.operator().list_licenses().await;
    let serving = serving.map_err(|error| connection.unread(&error))?.licenses;
    let there = |id: &str| serving.iter().any(|license| license.id == id);
    let (licenses, hidden): (Vec<_>, Vec<_>) =
        installed(connection).await?.into_iter().partition(|license| there(&license.id));
    let hidden = hidden.into_iter().map(|license| license.id).collect();
    let validity = validities(connection).await?;
    let listed = Listed {
        licenses: roots::fetch(connection, &licenses, &validity).await?,
        hidden,
        pending_updates: PendingUpdate::list(&validity),
    };
    call.console.result(&listed, |page| {
        match (&licenses[..], &listed.hidden[..]) {
            ([], []) => page.line(
                "No licenses are installed. Ask the vendor for one with `trine license request`.",
            ),
            ([], _) => {}
            (licenses, _) => report::license_table_with(licenses, &validity, false, page),
        }
        listed.pending_updates.iter().for_each(|update| update.show(page));
        roots::show(&listed.licenses, page);
        if !listed.hidden.is_empty() {
            page.line(format_args!(
                "Installed, but unavailable with fewer than two live shares: {} (see `trine cluster status`)",
                listed.hidden.join(", ")
            ));
        }
    })?;
    Ok(Exit::Done)
}

impl Show {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let licenses = matching(connection, &self.license).await?;
        let validity = validities(connection).await?;
        let mut pending_updates = PendingUpdate::list(&validity);
        pending_updates.retain(|update| licenses.iter().any(|shown| shown.id == update.license));
        let shown = Shown {
            licenses: roots::fetch(connection, &licenses, &validity).await?,
            pending_updates,
        };
        call.console.result(&shown, |page| {
            licenses.iter().for_each(|license| license.show_with(&validity, page));
            roots::show(&shown.licenses, page);
            shown.pending_updates.iter().for_each(|update| update.show(page));
        })?;
        Ok(Exit::Done)
    }
}

impl WithdrawShare {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        if !self.yes {
            self.confirm(call)?;
        }
        let license = self.license.to_string();
        let withdrawn = connection.operator().withdraw_share(&license, self.node).await;
        withdrawn.map_err(|error| connection.failed(&error))?;
        let withdrawn = Withdrawn { license, node: self.node, withdrawn: true };
        call.console.result(&withdrawn, |page| {
            page.line(format_args!(
                "node-{}'s share of {} is withdrawn",
                withdrawn.node, withdrawn.license
            ));
        })?;
        Ok(Exit::Done)
    }

    fn confirm(&self, call: &Call) -> Result<(), Failure> {
        let question = format!(
            "node-{}'s share of {} stays out of service until the license is updated.\nWithdraw it?",
            self.node, self.license
        );
        call.console.confirm(&question, "add --yes to confirm")
    }
}

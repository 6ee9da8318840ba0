//! `trine license`: the customer's side.

mod activate;
mod batch;
mod deactivate;
mod emergency;
mod install;
mod portal;
mod receipt;
mod remove;
pub(crate) mod repair;
mod roots;
mod select;
mod sync;
mod users;
mod withdraw;

use std::path::PathBuf;

use admin::connection::{self, Connection};
use admin::context::Purpose;
use admin::terminal::Tone;
use admin::validity::{self, PendingUpdate};
use admin::{report, summary};
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use license::account::AccountName;
use license::product::LicenseId;
use serde::Serialize;
use trine_client::Operator;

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
    Deactivate(deactivate::Deactivate),
    Request(Request),
    Install(install::Install),
    Receipt(receipt::Receipt),
    List(List),
    Show(Show),
    WithdrawShare(withdraw::WithdrawShare),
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

/// List the installed licenses
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license list
  trine --json license list | jq '.licenses[] | select(.serving | not)'")]
struct List {
    /// Show only this account
    #[arg(long)]
    account: Option<AccountName>,
}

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

impl License {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator);
            match self.action {
                Action::Activate(activate) => activate.run(call, &connection.await?).await,
                Action::Sync(sync) => sync.run(call).await,
                Action::Deactivate(deactivate) => deactivate.run(call, &connection.await?).await,
                Action::Receipt(receipt) => receipt.run(call, &connection.await?).await,
                Action::Request(request) => request.run(call, &connection.await?).await,
                Action::Install(install) => install.run(call, &connection.await?).await,
                Action::List(List { account }) => list(call, &connection.await?, account).await,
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

/// The installed licenses, by product and id, including those that are not there for users.
async fn installed(
    connection: &Connection,
    operator: &Operator,
) -> Result<Vec<report::License>, Failure> {
    let status = operator.status().await;
    let licenses = status.map_err(|error| connection.unread(&error))?.licenses;
    let mut licenses: Vec<report::License> = licenses.into_iter().map(Into::into).collect();
    licenses.sort_by(|a, b| (&a.product, &a.id).cmp(&(&b.product, &b.id)));
    Ok(licenses)
}

/// The license with this id, or all licenses of this product.
async fn matching(connection: &Connection, name: &str) -> Result<Vec<report::License>, Failure> {
    let mut licenses = installed(connection, &connection.operator().only(name)).await?;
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

async fn list(
    call: &Call,
    connection: &Connection,
    account: Option<AccountName>,
) -> Result<Exit, Failure> {
    let operator = admin::accounts::operator(connection, account.as_ref()).await?;
    // The status tells this cause from others only by its reason.
    let lacks_shares =
        |it: &report::License| it.reason.as_ref().is_some_and(|why| why.contains(" shares live "));
    let (hidden, licenses): (Vec<_>, Vec<_>) =
        installed(connection, &operator).await?.into_iter().partition(lacks_shares);
    let unread = |error| connection.unread(&error);
    let validity = validity::fetch(&operator).await.map_err(unread)?;
    let listed = Listed {
        licenses: roots::fetch(&operator, &licenses, &validity).await.map_err(unread)?,
        hidden: hidden.into_iter().map(|license| license.id).collect(),
        pending_updates: PendingUpdate::list(&validity),
    };
    let is_single = admin::doctor::single_server::is_reached(connection).await;
    call.console.result(&listed, |page| {
page.is_single_server = is_single;
        match (&licenses[..], &listed.hidden[..]) {
            ([], []) => page.line(
                "No licenses are installed. Ask the vendor for one with `trine license request`.",
            ),
            ([], _) => {}
            (licenses, _) => report::license_table(licenses, &validity, false, page),
        }
        PendingUpdate::show_all(&listed.pending_updates, page);
        roots::show(&listed.licenses, page);
        if !listed.hidden.is_empty() {
            page.line(format_args!(
                "Installed, but unavailable with fewer than two live shares: {} (see `trine cluster status`)",
                summary::some_of(&listed.hidden)
            ));
        }
    })?;
    Ok(Exit::Done)
}

impl Show {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let licenses = matching(connection, &self.license).await?;
        let operator = connection.operator().only(&self.license);
        let unread = |error| connection.unread(&error);
        let validity = validity::fetch(&operator).await.map_err(unread)?;
        let mut pending_updates = PendingUpdate::list(&validity);
        pending_updates.retain(|update| licenses.iter().any(|shown| shown.id == update.license));
        let shown = Shown {
            licenses: roots::fetch(&operator, &licenses, &validity).await.map_err(unread)?,
            pending_updates,
        };
        let is_single = admin::doctor::single_server::is_reached(connection).await;
        call.console.result(&shown, |page| {
            page.is_single_server = is_single;
            shown.licenses.iter().for_each(|it| it.as_counted().show(&validity, page));
            roots::show(&shown.licenses, page);
            shown.pending_updates.iter().for_each(|update| update.show(page));
        })?;
        Ok(Exit::Done)
    }
}

//! `trine units`: the counters of pay-per-use licenses.

use admin::connection::{self, Connection};
use admin::context::Purpose;
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
use launcher::checkout::Requester;
use launcher::connect::{Pinned, connect};
use license::account::AccountName;
use serde::Serialize;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use trine_client::{CallError, Consumed, LeaseId, Reason};

use super::Call;

/// List or consume the units of pay-per-use licenses
///
/// To top up a counter, install the vendor's license update.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine units list
  trine units consume render 25")]
pub struct Units {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the units sold, used and left of each license (operators)
    #[command(after_help = "Examples:\n  trine units list")]
    List {
        /// Show only this account
        #[arg(long)]
        account: Option<AccountName>,
    },
    Consume(Consume),
}

/// Use up units, all or none
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine units consume render 25
  trine units consume render 25 --id render-job-4711
  trine units consume render 25 --vendor-root vendor.root")]
#[command(mut_arg("vendor_root", |it| it.help(
    "Use only the licenses under this vendor's root; repeat to accept several"
)))]
struct Consume {
    /// The product
    #[arg(value_parser = super::product_name)]
    product: String,
    /// How many units
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    units: u64,
    /// Any text unique to this request; repeating it within 24h consumes nothing more
    #[arg(long, value_parser = request_id)]
    id: Option<LeaseId>,
    /// What the use is charged to in reports [default: TRINE_PROJECT]
    #[arg(long, value_name = "NAME")]
    project: Option<String>,
    #[command(flatten)]
    pinned: Pinned,
    /// Fail without a proof, which is the default; a server that cannot give one charges nothing
    #[arg(long, requires = "vendor_root")]
    require_proof: bool,
    /// Accept a charge that the server cannot prove
    #[arg(long, requires = "vendor_root", conflicts_with = "require_proof")]
    allow_unproved: bool,
    #[command(flatten)]
    requester: Requester,
}

/// 32 hexadecimal digits are the id itself. Other text is hashed.
fn request_id(text: &str) -> Result<LeaseId, &'static str> {
    if text.is_empty() {
        return Err("the id is empty");
    }
    let hash = Sha256::digest(text);
    Ok(text.parse().unwrap_or(LeaseId(u128::from_be_bytes(std::array::from_fn(|at| hash[at])))))
}

/// One entry of `trine units list --json`.
#[derive(Debug, Serialize)]
struct Counter {
    product: String,
    license: String,
    sold: u64,
    used: u64,
    remaining: u64,
    /// The units that were unused when the license ended.
    expired: u64,
}

impl Units {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let runtime = connection::runtime()?;
        match self.action {
            Action::List { account } => runtime.block_on(list(call, account.as_ref()))?,
            Action::Consume(consume) => runtime.block_on(consume.run(call))?,
        }
        Ok(Exit::Done)
    }
}

async fn list(call: &Call, account: Option<&AccountName>) -> Result<(), Failure> {
    let connection = Connection::find(&call.global, Purpose::Operator).await?;
    let licenses =
        admin::terms::fetch(&admin::accounts::operator(&connection, account).await?).await;
    let counters =
        licenses.map_err(|error| connection.unread(&error))?.into_iter().filter_map(|terms| {
            let (sold, used) = (terms.units?, terms.units_used);
            let (product, license, unused) =
                (terms.product, terms.license, sold.saturating_sub(used));
            let (remaining, expired) = if terms.expired { (0, unused) } else { (unused, 0) };
            Some(Counter { product, license, sold, used, remaining, expired })
        });
    let counters: Vec<_> = counters.collect();
    call.console.result(&json!({ "counters": counters }), |page| {
        if counters.is_empty() {
            return page.line("No license has a unit counter.");
        }
        let rows = counters.into_iter().map(|it| {
            let counts = [it.sold, it.used, it.remaining, it.expired].map(|it| it.to_string());
            Vec::from_iter([it.product, it.license].into_iter().chain(counts))
        });
        page.table(&["product", "license", "sold", "used", "remaining", "expired"], rows);
    })
}

impl Consume {
    async fn run(self, call: &Call) -> Result<(), Failure> {
        let Self { product, units, id, project, pinned, allow_unproved, requester, .. } = self;
        let connection = connect(call, &pinned, &[], &[]).await?;
        let is_pinned = !pinned.roots()?.is_empty();
        let id = id.unwrap_or_else(|| connection.client.mint());
        let mut request = connection.client.consume(&product, units).id(id);
        if allow_unproved {
            request = request.allow_unproved();
        }
        if let Some(project) = project {
            request = request.project(project);
        }
        if let Some(user) = requester.user {
            request = request.user(user);
        }
        if let Some(machine) = requester.machine {
            request = request.machine(machine);
        }
        let retry =
            format!("the units may have been consumed; retry with --id {id} to pay only once");
        let sent = connection::until_interrupted(async { Ok(request.send().await) }).await;
        let Consumed { remaining, proved, .. } =
            match sent.map_err(|interrupted| interrupted.next(&retry))? {
                Ok(consumed) => consumed,
                Err(error @ CallError::Unknown(_)) => {
                    return Err(connection.failed(&error).next(retry));
                }
                Err(error) if error.reason() == Reason::IdReused => {
                    return Err(connection
                        .failed(&error)
                        .next("repeat the same product and units, or use a new --id"));
                }
                Err(error) => return Err(connection.failed(&error)),
            };
        let consumed = json!({
            "id": id.to_string(),
            "product": product,
            "units": units,
            "remaining": remaining,
            "proved": proved,
        });
        call.console.result(&consumed, |page| {
            page.line(format_args!("Units of {product}: {units} consumed, {remaining} remaining"));
            if is_pinned && !proved {
                page.line("The charge has no proof.");
            }
        })
    }
}

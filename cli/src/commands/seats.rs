//! `trine seats`: who holds what since when until when.

mod listing;

use admin::connection::{self, Connection};
use admin::context::Purpose;
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
use license::account::AccountName;
use serde::Serialize;
use trine_client::Operator;
use wire::v2::ListSeatsRequest;

use self::listing::Listed;
use super::Call;

/// List held seats and queued requests, or revoke a seat
///
/// A seat is identified by its token. Operators see its count, user, machine, holder,
/// subject, start, deadline, project and idle time. The lease id is the holder's secret and
/// is never shown.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  trine seats
  trine seats cad-pro
  trine seats --user alice
  trine seats --search ci-
  trine seats revoke 42
  trine --json seats | jq '.seats[] | select(.holder | startswith(\"ci-\"))'"
)]
pub struct Seats {
    /// Filter by product
    product: Option<String>,
    /// Show only this account
    #[arg(long)]
    account: Option<AccountName>,
    /// Filter by text in the user, machine, holder or subject, ignoring case
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Show only this user's seats, of all products
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Show only this machine's seats
    #[arg(long, value_name = "NAME")]
    machine: Option<String>,
    /// Show only borrowed seats
    #[arg(long)]
    borrowed: bool,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    Revoke(Revoke),
}

/// Revoke a seat; it becomes free when it is released or reaches its deadline
///
/// Recorded in the ledger with the operator's name. A connected holder is told within a
/// minute and may use the seat until the deadline it was granted, so no seat is ever
/// granted twice. The seat is free as soon as the holder releases it. To bound the wait,
/// limit the TTL with a [[max_ttl]] rule of the site policy.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine seats revoke 42")]
struct Revoke {
    /// The seat's number, as `trine seats` shows it
    seat: u64,
}

/// `trine seats revoke --json`
#[derive(Debug, Serialize)]
struct Revoked {
    /// The seat.
    seat: u64,
    /// Always true.
    revoked: bool,
}

impl Seats {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator).await?;
            match self.action {
                Some(Action::Revoke(revoke)) => revoke.run(call, &connection).await,
                None => {
                    let filter = ListSeatsRequest {
                        product: self.product.unwrap_or_default(),
                        search: self.search.unwrap_or_default(),
                        borrowed_only: self.borrowed,
                        limit: 1_000,
                        user: self.user.unwrap_or_default(),
                        machine: self.machine.unwrap_or_default(),
                        ..ListSeatsRequest::default()
                    };
                    let operator =
                        admin::accounts::operator(&connection, self.account.as_ref()).await?;
                    list(call, &connection, &operator, &filter).await
                }
            }
        })
    }
}

impl Revoke {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let revoked = connection.operator().revoke(self.seat).await;
        revoked.map_err(|error| connection.failed(&error))?;
        let revoked = Revoked { seat: self.seat, revoked: true };
        call.console.result(&revoked, |page| {
            page.line(format_args!(
                "Seat {} can no longer be renewed; it ends at its deadline at the latest",
                revoked.seat
            ));
        })?;
        Ok(Exit::Done)
    }
}

async fn list(
    call: &Call,
    connection: &Connection,
    operator: &Operator,
    filter: &ListSeatsRequest,
) -> Result<Exit, Failure> {
    let is_by_name = !filter.user.is_empty() || !filter.machine.is_empty();
    let is_searching = is_by_name || !filter.search.is_empty() || filter.borrowed_only;
    let listed =
        Listed::fetch(operator, filter).await.map_err(|error| connection.unread(&error))?;
    if is_by_name && !listed.filters_names {
        return Err(Failure::refused(
            "UNKNOWN_CALL",
            "the leader is too old for --user and --machine",
        )
        .next("upgrade the nodes"));
    }
    if !filter.product.is_empty() && listed.is_empty() {
        require_licensed(connection, operator, &filter.product).await?;
    }
    let if_none = if is_searching { "No seats match." } else { "No seats are held." };
    call.console.result(&listed, |page| listed.show(page, if_none))?;
    Ok(Exit::Done)
}

/// Tells a misspelled product from an idle one.
async fn require_licensed(
    connection: &Connection,
    operator: &Operator,
    product: &str,
) -> Result<(), Failure> {
    // Unlike the license list, the status includes licenses that lack shares.
    let listed = operator.only(product).status().await;
    let licenses = listed.map_err(|error| connection.unread(&error))?.licenses;
    // `only` also matches the id of a license.
    let is_it =
        |pool: &str| admin::accounts::of(pool).is_some() || pool.eq_ignore_ascii_case(product);
    if licenses.iter().any(|license| is_it(&license.product)) {
        return Ok(());
    }
    Err(Failure::refused("UNKNOWN_PRODUCT", format!("there is no product {product:?}"))
        .next("`trine license list` shows the licensed products"))
}

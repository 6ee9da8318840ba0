//! `trine account`: the customers that share a cluster.

use admin::connection::{self, Connection};
use admin::context::Purpose;
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
use license::account::AccountName;
use serde::Serialize;
use serde_json::json;
use wire::v2;

use super::Call;

/// List or remove the accounts of a cluster that serves several customers
///
/// An account begins with its first license (`trine vendor issue --account`). Its tokens
/// (`trine token issue --account`) reach only its own licenses. Other listings name its
/// products ACCOUNT/PRODUCT, and take --account.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine account list
  trine account remove acme")]
pub struct Account {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the accounts that have a license, a token or a lease
    #[command(after_help = "Examples:\n  trine account list")]
    List,
    Remove(Remove),
}

/// Remove an account's licenses and tokens, and revoke its seats
///
/// Its usage history stays. A portal that hosts the account installs it again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine account remove acme --yes")]
struct Remove {
    /// The account
    account: AccountName,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// One entry of `trine account list --json`.
#[derive(Debug, Serialize)]
struct Listed {
    name: String,
    /// The ids of its installed licenses.
    licenses: Vec<String>,
    tokens: u64,
    leases: u64,
    borrowed: u64,
    waiting: u64,
}

impl Account {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator).await?;
            match self.action {
                Action::List => list(call, &connection).await?,
                Action::Remove(remove) => remove.run(call, &connection).await?,
            }
            Ok(Exit::Done)
        })
    }
}

async fn list(call: &Call, connection: &Connection) -> Result<(), Failure> {
    let accounts = connection.operator().list_accounts().await;
    let accounts = accounts.map_err(|error| connection.unread(&error))?;
    let mut accounts: Vec<_> = accounts.into_iter().map(Listed::from).collect();
    accounts.retain(|it| !it.licenses.is_empty() || it.tokens > 0 || it.leases > 0);
    call.console.result(&json!({ "accounts": accounts }), |page| {
        if accounts.is_empty() {
            return page.line("No accounts.");
        }
        let row = |it: &Listed| {
            let counts = [it.licenses.len() as u64, it.tokens, it.leases, it.borrowed, it.waiting];
            [it.name.clone()].into_iter().chain(counts.map(|n| n.to_string())).collect::<Vec<_>>()
        };
        let columns = ["account", "licenses", "tokens", "leases", "borrowed", "waiting"];
        page.table(&columns, accounts.iter().map(row));
    })
}

impl Remove {
    async fn run(self, call: &Call, connection: &Connection) -> Result<(), Failure> {
        let operator = admin::accounts::operator(connection, Some(&self.account)).await?;
        let name = self.account.as_str();
        if !self.yes {
            let question = format!("All users of {name} lose their seats.\nRemove the account?");
            call.console.confirm(&question, "add --yes to confirm")?;
        }
        operator.remove_account(name).await.map_err(|error| connection.failed(&error))?;
        call.console.result(&json!({ "account": name, "removed": true }), |page| {
            page.line(format_args!("Account {name} is removed"));
        })
    }
}

impl From<v2::Account> for Listed {
    fn from(account: v2::Account) -> Self {
        let v2::Account { name, licenses, tokens, leases, borrowed, waiting, .. } = account;
        let licenses = licenses.into_iter().filter(|it| !it.removed).map(|it| it.license).collect();
        Self { name, licenses, tokens, leases, borrowed, waiting }
    }
}

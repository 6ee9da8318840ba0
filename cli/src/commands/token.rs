//! `trine token`: letting applications in by bearer token.

use std::time::Duration;

use admin::authority::ClientRole;
use admin::connection::{self, Connection};
use admin::context::Purpose;
use clap::{Args, Subcommand};
use common::dates::show_date;
use common::exit::Exit;
use common::failure::Failure;
use ledger::name::Subject;
use license::account::AccountName;
use license::product::WallTime;
use serde::Serialize;

use super::Call;

/// Manage bearer tokens, an alternative to application certificates
///
/// Tokens never grant the operator role. A token is valid on all nodes until it expires
/// or is revoked. Revocation takes effect immediately. The cluster stores only the
/// token's digest.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine token issue ci-runner --days 30 > ci-runner.token
  trine token list
  trine token revoke ci-runner")]
pub struct Token {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Issue(Issue),
    List(List),
    Revoke(Revoke),
}

/// Issue a token; it is printed once and stored nowhere
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine token issue ci-runner > ci-runner.token && chmod 600 ci-runner.token
  TRINE_TOKEN_FILE=ci-runner.token trine acquire cad-pro
  trine token issue grafana --role viewer
  trine token issue laptop --account acme --user ann@acme.example")]
struct Issue {
    #[command(flatten)]
    holder: Holder,
    /// Days until the token expires
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=365))]
    days: u32,
}

/// List active tokens, without their secrets
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine token list
  trine --json token list")]
struct List {
    /// List this account's tokens instead of those outside accounts
    #[arg(long)]
    account: Option<AccountName>,
}

/// Revoke every token of an application, at once and on all nodes
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine token revoke ci-runner")]
struct Revoke {
    #[command(flatten)]
    holder: Holder,
}

#[derive(Debug, Args)]
struct Holder {
    /// The holder's name
    name: String,
    /// The holder's role
    #[arg(long, value_enum, default_value_t)]
    role: ClientRole,
    /// The account that the token belongs to; NAME is then a device, which has one token
    #[arg(long, conflicts_with = "role")]
    account: Option<AccountName>,
    /// The user of every request made with the account's token
    #[arg(long, requires = "account")]
    user: Option<String>,
}

impl Holder {
    /// As the cluster lists its leases.
    fn subject(&self) -> Result<String, Failure> {
        let Some(account) = &self.account else {
            return Ok(match self.role {
                ClientRole::Application => format!("app:{}", self.name),
                _ => self.name()?.replacen('/', ":", 1),
            });
        };
        let subject = Subject::in_account(account, self.user.as_deref(), &self.name);
        Ok(subject.map_err(Failure::usage)?.as_str().to_owned())
    }

    /// As the cluster lists it.
    fn name(&self) -> Result<String, Failure> {
        if self.account.is_some() {
            return Ok(account_token_name(&self.subject()?));
        }
        Ok(match self.role {
            ClientRole::Application => self.name.clone(),
            ClientRole::Viewer => format!("viewer/{}", self.name),
            ClientRole::Backup => format!("backup/{}", self.name),
        })
    }
}

/// `account/ACCOUNT/[USER/]DEVICE`
fn account_token_name(subject: &str) -> String {
    subject.replacen("acct:", "account/", 1)
}

/// `trine token issue --json`
#[derive(Debug, Serialize)]
struct Issued {
    /// The application.
    name: String,
    /// The token. Shown once.
    token: String,
    /// RFC 3339.
    expires: String,
}

/// `trine token list --json`
#[derive(Debug, Serialize)]
struct Listed {
    /// By name.
    tokens: Vec<Listing>,
}

#[derive(Debug, Serialize)]
struct Listing {
    /// The application.
    name: String,
    /// RFC 3339.
    expires: String,
}

/// `trine token revoke --json`
#[derive(Debug, Serialize)]
struct Revoked {
    /// The application.
    name: String,
    /// Always true.
    revoked: bool,
}

impl Token {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator).await?;
            match self.action {
                Action::Issue(issue) => issue.run(call, &connection).await,
                Action::List(List { account }) => list(call, &connection, account.as_ref()).await,
                Action::Revoke(revoke) => revoke.run(call, &connection).await,
            }
        })
    }
}

impl Issue {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let lifetime = Duration::from_secs(u64::from(self.days) * 24 * 60 * 60);
        let name = self.holder.name()?;
        let operator = admin::accounts::operator(connection, self.holder.account.as_ref()).await?;
        let issued = operator.issue_token(&name, lifetime).await;
        let issued = issued.map_err(|error| connection.failed(&error))?;
        let expires = show_date(WallTime(issued.expires_ms));
        let issued = Issued { name, token: issued.secret, expires };
        // On stderr, so that stdout can go straight into a file.
        call.console.progress(format_args!(
            "A token for {} until {}. It is shown once; keep it secret.",
            issued.name, issued.expires
        ));
        call.console.result(&issued, |page| page.line(&issued.token))?;
        Ok(Exit::Done)
    }
}

/// The tokens of an account, or those outside accounts.
async fn tokens(
    connection: &Connection,
    account: Option<&AccountName>,
) -> Result<Vec<Listing>, Failure> {
    let operator = admin::accounts::operator(connection, account).await?;
    let listing = |name, expires_ms| Listing { name, expires: show_date(WallTime(expires_ms)) };
    let unread = |error| connection.unread(&error);
    let Some(account) = account else {
        let tokens = operator.list_tokens().await.map_err(unread)?.tokens.into_iter();
        return Ok(tokens.map(|it| listing(it.subject, it.expires_ms)).collect());
    };
    let tokens = operator.list_account_tokens(account.as_str()).await.map_err(unread)?.into_iter();
    Ok(tokens.map(|it| listing(account_token_name(&it.subject), it.expires_ms)).collect())
}

async fn list(
    call: &Call,
    connection: &Connection,
    account: Option<&AccountName>,
) -> Result<Exit, Failure> {
    let listed = Listed { tokens: tokens(connection, account).await? };
    call.console.result(&listed, |page| {
        if listed.tokens.is_empty() {
            return page.line("No active tokens.");
        }
        let row = |token: &Listing| vec![token.name.clone(), token.expires.clone()];
        page.table(&["application", "expires"], listed.tokens.iter().map(row));
    })?;
    Ok(Exit::Done)
}

impl Revoke {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let name = self.holder.name()?;
        let listed = tokens(connection, self.holder.account.as_ref()).await?;
        let is_active = listed.iter().any(|token| token.name == name);
        if is_active {
            let account = self.holder.account.as_ref().map(AccountName::as_str);
            super::seats_at_stake::warn(call, connection, &self.holder.subject()?, account).await;
        }
        let revoked = connection.operator().revoke_token(&name).await;
        revoked.map_err(|error| connection.failed(&error))?;
        // Revoked all the same: one may have been issued since.
        if !is_active {
            let what = format!("{name} has no active token");
            let flag = self.holder.account.map(|it| format!(" --account {it}")).unwrap_or_default();
            return Err(Failure::refused("UNKNOWN_TOKEN", what)
                .next(format!("see `trine token list{flag}` for the active tokens")));
        }
        let revoked = Revoked { name, revoked: true };
        call.console.result(&revoked, |page| {
            page.line(format_args!("All tokens of {} are revoked", revoked.name));
        })?;
        Ok(Exit::Done)
    }
}

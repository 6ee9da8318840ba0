//! `trine token`: letting applications in by bearer token.

use std::time::Duration;

use admin::authority::ClientRole;
use admin::connection::{self, Connection};
use admin::context::Purpose;
use clap::{Args, Subcommand};
use common::dates::show_date;
use common::exit::Exit;
use common::failure::Failure;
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
  trine token issue grafana --role viewer")]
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
struct List {}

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
}

impl Holder {
    /// As the cluster lists it.
    fn name(self) -> String {
        match self.role {
            ClientRole::Application => self.name,
            ClientRole::Viewer => format!("viewer/{}", self.name),
            ClientRole::Backup => format!("backup/{}", self.name),
        }
    }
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
        connection::runtime()?.block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator).await?;
            match self.action {
                Action::Issue(issue) => issue.run(call, &connection).await,
                Action::List(List {}) => list(call, &connection).await,
                Action::Revoke(revoke) => revoke.run(call, &connection).await,
            }
        })
    }
}

impl Issue {
    async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let lifetime = Duration::from_secs(u64::from(self.days) * 24 * 60 * 60);
        let name = self.holder.name();
        let issued = connection.operator().issue_token(&name, lifetime).await;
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

async fn list(call: &Call, connection: &Connection) -> Result<Exit, Failure> {
    let listed = connection.operator().list_tokens().await;
    let tokens = listed.map_err(|error| connection.unread(&error))?.tokens;
    let listing = |token: wire::v1::list_tokens_reply::Token| Listing {
        name: token.subject,
        expires: show_date(WallTime(token.expires_ms)),
    };
    let listed = Listed { tokens: tokens.into_iter().map(listing).collect() };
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
        let listed = connection.operator().list_tokens().await;
        let listed = listed.map_err(|error| connection.unread(&error))?.tokens;
        let name = self.holder.name();
        let revoked = connection.operator().revoke_token(&name).await;
        revoked.map_err(|error| connection.failed(&error))?;
        // Revoked all the same: one may have been issued since.
        if !listed.iter().any(|token| token.subject == name) {
            let what = format!("{name} has no active token");
            return Err(Failure::refused("UNKNOWN_TOKEN", what)
                .next("see `trine token list` for the active tokens"));
        }
        let revoked = Revoked { name, revoked: true };
        call.console.result(&revoked, |page| {
            page.line(format_args!("All tokens of {} are revoked", revoked.name));
        })?;
        Ok(Exit::Done)
    }
}

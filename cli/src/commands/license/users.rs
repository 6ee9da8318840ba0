//! `trine license users`: the named users of a license.

use admin::connection::Connection;
use clap::{Args, Subcommand};
use common::dates::show_date;
use common::exit::Exit;
use common::failure::Failure;
use license::product::WallTime;
use serde_json::json;
use trine_client::Reason;
use wire::v2::{LicenseTerms, NamedUser};

use super::{Call, select};

/// List, add or remove the users of a named-user license
///
/// While the license has room, a user is also added by their first grant.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license users list cad-pro
  trine license users add cad-pro alice
  trine license users remove cad-pro alice")]
pub(super) struct Users {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the named users, their machines and their last use
    #[command(after_help = "Examples:\n  trine license users list cad-pro")]
    List {
        /// License id (FIRM:PRODUCT:TMR) or product name
        license: String,
    },
    /// Assign users before their first use
    #[command(after_help = "Examples:\n  trine license users add cad-pro alice bob")]
    Add {
        /// License id (FIRM:PRODUCT:TMR) or product name
        license: String,
        /// User names, separated by spaces
        #[arg(required = true, value_name = "USER")]
        users: Vec<String>,
    },
    /// Remove a user, forget their machines and revoke their seats
    #[command(after_help = "Examples:\n  trine license users remove cad-pro alice --yes")]
    Remove {
        /// License id (FIRM:PRODUCT:TMR) or product name
        license: String,
        /// The user, as listed
        user: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

impl Users {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let (Action::List { license }
        | Action::Add { license, .. }
        | Action::Remove { license, .. }) = &self.action;
        let mut found =
            select::licenses(connection, license, |terms| terms.named_users.is_some()).await?;
        if found.iter().any(|terms| terms.named_users.is_none()) {
            let message = format!("{license} is not licensed to named users");
            return Err(Failure::refused(Reason::NamedUserRefused.as_str(), message)
                .next("`trine license list` shows each license's terms"));
        }
        if !matches!(self.action, Action::List { .. }) && found.iter().any(|it| !it.expired) {
            found.retain(|it| !it.expired);
        }
        match &self.action {
            Action::List { .. } => list(call, connection, &found).await?,
            Action::Add { users, .. } => {
                add(call, connection, &select::only(license, found)?.license, users).await?
            }
            Action::Remove { user, yes, .. } => {
                remove(call, connection, &select::only(license, found)?.license, user, *yes).await?
            }
        }
        Ok(Exit::Done)
    }
}

async fn list(
    call: &Call,
    connection: &Connection,
    licenses: &[LicenseTerms],
) -> Result<(), Failure> {
    let mut lists = Vec::new();
    for terms in licenses {
        let users = connection.operator().list_named_users(&terms.license).await;
        lists.push((terms, users.map_err(|error| connection.unread(&error))?));
    }
    let last_use = |named: &NamedUser| named.last_use_ms.map(|date| show_date(WallTime(date)));
    let rows = lists.iter().flat_map(|(terms, users)| {
        users.iter().map(|named| {
            let (license, NamedUser { user, machines, .. }) = (&terms.license, named);
            json!({ "user": user, "machines": machines, "license": license, "last_use": last_use(named) })
        })
    });
    let only = licenses.first().filter(|_| licenses.len() == 1);
    let in_force = licenses.iter().filter(|it| only.is_some() || !it.expired);
    let listed = json!({
        "license": only.map(|it| &it.license),
        "limit": in_force.filter_map(|it| it.named_users).sum::<u32>(),
        "devices_per_user": only.map(|it| it.devices_per_user),
        "users": rows.collect::<Vec<_>>(),
    });
    call.console.result(&listed, |page| {
        for (terms, users) in &lists {
            let LicenseTerms { license, product, devices_per_user, .. } = terms;
            let (assigned, limit) = (users.len(), terms.named_users());
            let ended = if terms.expired { "; it has ended" } else { "" };
            page.line(format_args!(
                "{product} ({license}): {assigned} of {limit} named users{ended}"
            ));
            let rows = users.iter().map(|named| {
                let devices = format!("{} of {devices_per_user}", named.machines.len());
                let last_use = last_use(named).unwrap_or_default();
                vec![named.user.clone(), devices, named.machines.join(", "), last_use]
            });
            if !users.is_empty() {
                page.table(&["user", "devices", "machines", "last use"], rows);
            }
        }
    })
}

async fn add(
    call: &Call,
    connection: &Connection,
    license: &str,
    users: &[String],
) -> Result<(), Failure> {
    for (done, user) in users.iter().enumerate() {
        connection.operator().add_named_user(license, user).await.map_err(|error| {
            connection.failed(&error).during(&format!("added {done} of {} users", users.len()))
        })?;
    }
    call.console.result(&json!({ "license": license, "added": users }), |page| {
        page.line(format_args!("Added to {license}: {}", users.join(", ")));
    })
}

async fn remove(
    call: &Call,
    connection: &Connection,
    license: &str,
    user: &str,
    yes: bool,
) -> Result<(), Failure> {
    let operator = connection.operator();
    // The cluster decides which spellings are one user. These are all that could be.
    let candidates = async || {
        let users =
            operator.list_named_users(license).await.map_err(|error| connection.unread(&error))?;
        let spelled = user.trim().to_lowercase();
        let may_be = |name: &str| {
            let name = name.trim().to_lowercase();
            name == spelled || spelled.split(['@', '\\']).any(|part| part.trim() == name)
        };
        Ok::<_, Failure>(users.iter().filter(|named| may_be(&named.user)).count())
    };
    let before = candidates().await?;
    if before > 0 {
        if !yes {
            let question = format!(
                "{user:?} loses any seats of {license}, and removals are limited.\nRemove the user?"
            );
            call.console.confirm(&question, "add --yes to confirm")?;
        }
        operator
            .remove_named_user(license, user)
            .await
            .map_err(|error| connection.failed(&error))?;
    }
    let is_named = candidates().await? < before;
    call.console.result(&json!({ "license": license, "user": user, "removed": is_named }), |page| {
        let result = if is_named { "is no longer" } else { "was not" };
        page.line(format_args!("{user:?} {result} a named user of {license}"));
    })
}

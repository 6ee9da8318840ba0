//! `trine policy sync`: copies LDAP group members into the policy.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use common::dates::parse_short_duration;
use common::exit::Exit;
use common::failure::Failure;
use common::files;
use ledger::policy::{Effect, Policy};
use policy::ldap::{self, Directory, Membership};
use serde::Serialize;
use serde_json::json;
use wire::v2::DirectoryGroup;
use zeroize::Zeroizing;

use super::{Call, connect, uploader};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Copy group members from LDAP or Active Directory
///
/// Updates every group that has an `ldap` key in the policy in force, including members of
/// nested groups. A group that cannot be read keeps its members and is marked as stale; the
/// others are still updated. The nodes never contact the directory or see its password.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine policy sync --url ldaps://dc1.example.com --base dc=example,dc=com --dry-run
  trine policy sync --url ldaps://dc1.example.com --base dc=example,dc=com \\
      --bind-dn trine@example.com --password-file ldap.password --every 15m")]
pub(super) struct SyncGroups {
    /// The server: ldaps://HOST[:PORT], or ldap://HOST[:PORT] for StartTLS
    #[arg(long)]
    url: String,
    /// Where to search for users and groups
    #[arg(long, value_name = "DN")]
    base: String,
    /// The account to bind as [default: anonymous]
    #[arg(long, value_name = "DN", requires = "password_file")]
    bind_dn: Option<String>,
    /// File whose first line is the account's password
    #[arg(long, value_name = "FILE", requires = "bind_dn")]
    password_file: Option<PathBuf>,
    /// PEM file with the server's CA [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    ldap_ca: Option<PathBuf>,
    /// Use ldap:// without StartTLS; this exposes the password and the answers
    #[arg(long, conflicts_with = "ldap_ca")]
    insecure_plaintext: bool,
    /// Which entries are users
    #[arg(long, value_name = "FILTER", default_value = ldap::USER_FILTER)]
    user_filter: String,
    /// Attributes with the login name; the first that an entry has is used
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "sAMAccountName,uid")]
    user_attribute: Vec<String>,
    /// Accept a group that is empty or has lost more than half its users
    #[arg(long)]
    allow_shrink: bool,
    /// Change nothing
    #[arg(long)]
    dry_run: bool,
    /// Repeat with this pause (at least 1s) until stopped, also after a failure
    #[arg(long, value_name = "DURATION", value_parser = parse_short_duration)]
    every: Option<Duration>,
}

/// One group in `trine policy sync --json`.
#[derive(Debug, Serialize)]
struct Change {
    ldap: String,
    users: usize,
    added: Vec<String>,
    removed: Vec<String>,
    skipped: usize,
    /// Why the group is stale.
    stale: Option<String>,
}

impl SyncGroups {
    pub(super) async fn run(self, call: &Call) -> Result<(), Failure> {
        let Some(pause) = self.every else { return self.once(call).await };
        loop {
            match self.once(call).await {
                Err(failure) if matches!(failure.exit(), Exit::Usage | Exit::Done) => {
                    return Err(failure);
                }
                Err(failure) => call.console.failure(&failure),
                Ok(()) => {}
            }
            tokio::time::sleep(pause.max(Duration::from_secs(1))).await;
        }
    }

    async fn once(&self, call: &Call) -> Result<(), Failure> {
        let (directory, connection) = (self.directory()?, connect(call).await?);
        let admin::policy::Current { mut revision, policy, stale, .. } =
            admin::policy::current(&connection.operator()).await?;
        let names: BTreeSet<&str> =
            policy.groups.iter().filter_map(|it| it.ldap.as_deref()).collect();
        if names.is_empty() {
            return Err(Failure::refused(
                "NO_LDAP_GROUPS",
                "the policy in force has no LDAP group",
            )
            .next("add ldap = \"GROUP\" to a group, then run `trine policy apply`"));
        }
        call.console.progress("Reading the directory");
        let (mut answer, outage) = match directory.read(&names, call.world.wall_time()).await {
            Ok(answer) => (answer, None),
            Err(error @ ldap::Error::Settings(_)) => return Err(Failure::usage(error)),
            Err(error) => (ldap::Answer::default(), Some(unread(error))),
        };
        let restricted = restricted_groups(&policy);
        let (mut changes, mut updates, mut failures) = (Vec::new(), Vec::new(), Vec::new());
        for ldap in names {
            let stored = policy.directory.get(ldap);
            let before: BTreeSet<String> = stored.into_iter().flatten().cloned().collect();
            let counts = |user: &String| {
                restricted.contains(ldap) || !answer.disabled.contains(&user.to_lowercase())
            };
            let (Membership { mut users, mut skipped, .. }, mut failure) =
                match answer.groups.remove(ldap).transpose() {
                    Ok(members) => (members.unwrap_or_default(), None),
                    Err(error) => (Membership::default(), Some(unread(error))),
                };
            skipped += users.extract_if(.., |user| !counts(user)).count();
            // A disabled account is a known leaver, not a sign of a directory fault.
            let expected: Vec<String> = before.iter().filter(|it| counts(it)).cloned().collect();
            if !self.allow_shrink
                && ldap::is_suspicious(stored.map(|_| expected.len()), users.len())
            {
                failure = failure.or_else(|| Some(shrank(before.len(), users.len())));
            }
            let is_stale = failure.is_some() || outage.is_some();
            if is_stale {
                users.extend(expected);
            }
            changes.push(Change {
                ldap: ldap.to_owned(),
                users: users.len(),
                added: users.difference(&before).cloned().collect(),
                removed: before.difference(&users).cloned().collect(),
                skipped,
                stale: failure.as_ref().map(|failure| failure.message().to_owned()),
            });
            failures.extend(failure.map(|it| it.during(&format!("{ldap:?} was not synced"))));
            let has_changed = match stored {
                Some(_) => users != before || is_stale != stale.contains(ldap),
                None => !is_stale,
            };
            if has_changed {
                let (ldap, users) = (ldap.to_owned(), users.into_iter().collect());
                updates.push(DirectoryGroup { ldap, users, stale: is_stale });
            }
        }
        let applied = !self.dry_run && !updates.is_empty();
        if applied {
            let connection = uploader(connection.target).await?;
            let reply =
                connection.operator().apply_policy_with(&policy.source, revision, &updates).await;
            revision = reply.map_err(|error| connection.failed(&error))?.revision;
        }
        if let Some(outage) = outage {
            return Err(outage.during("nothing was synced"));
        }
        report(call, &changes, revision, applied)?;
        failures.into_iter().min_by_key(|it| it.exit() != Exit::Unreachable).map_or(Ok(()), Err)
    }

    /// Reads the files at every sync, so that a new password needs no restart.
    fn directory(&self) -> Result<Directory, Failure> {
        let password = self.password_file.as_deref().map(read_password).transpose()?;
        let ca = self.ldap_ca.as_ref().map(|path| files::read_raw("CA file", path, FILE_BYTES_MAX));
        Ok(Directory {
            url: self.url.clone(),
            plaintext: self.insecure_plaintext,
            ca: ca.transpose()?,
            login: self.bind_dn.clone().zip(password),
            base: self.base.clone(),
            user_filter: self.user_filter.clone(),
            user_attributes: self.user_attribute.clone(),
        })
    }
}

/// The LDAP groups that a rule bans or limits. They keep their disabled accounts, because
/// disabling an account must not give its name more access.
fn restricted_groups(policy: &Policy) -> BTreeSet<&str> {
    let restricts = |effect| match effect {
        Effect::Allow
        | Effect::AllowBorrow
        | Effect::Reserve(_)
        | Effect::ShowHolders
        | Effect::MinimumTtl(_) => false,
        Effect::Priority(level) => level < 0,
        Effect::Deny
        | Effect::RequireProject
        | Effect::DenyBorrow
        | Effect::Maximum(..)
        | Effect::MaximumBorrow(_)
        | Effect::Require { .. }
        | Effect::Idle { .. }
        | Effect::MaximumTtl(_)
        | Effect::Unborrowable(_) => true,
    };
    let groups = policy.rules.iter().flat_map(|rule| match restricts(rule.effect) {
        true => &rule.groups[..],
        false => rule.except_groups(),
    });
    groups.filter_map(|group| policy.groups[*group as usize].ldap.as_deref()).collect()
}

fn unread(error: ldap::Error) -> Failure {
    Failure::unreachable("LDAP_FAILED", error)
}

fn shrank(before: usize, after: usize) -> Failure {
    Failure::refused("LDAP_GROUP_SHRANK", format!("the group has {after} users, and had {before}"))
        .next("check --base and the account's rights; if it is correct, add --allow-shrink")
}

fn read_password(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let text = Zeroizing::new(files::read_text("password file", path, FILE_BYTES_MAX)?);
    Ok(text.lines().next().unwrap_or_default().to_owned().into())
}

fn report(call: &Call, changes: &[Change], revision: u64, applied: bool) -> Result<(), Failure> {
    let result = json!({ "revision": revision, "applied": applied, "groups": changes });
    call.console.result(&result, |page| {
        let row = |it: &Change| {
            let counts = [it.users, it.added.len(), it.removed.len(), it.skipped];
            [&[it.ldap.clone()][..], &counts.map(|count| count.to_string())].concat()
        };
        page.table(
            &["ldap group", "users", "added", "removed", "skipped"],
            changes.iter().map(row),
        );
        for Change { ldap, stale, .. } in changes {
            if let Some(why) = stale {
                page.line(format_args!("{ldap:?} is stale: {why}"));
            }
        }
        match applied {
            true => page.line(format_args!("Applied revision {revision}")),
            false => page.line("Nothing was changed"),
        }
    })
}

//! The commands `backup` and `restore`.

use std::path::{Path, PathBuf};

use clap::Args;
use common::failure::Failure;
use common::files::Existing;
use serde_json::{Value, json};

use crate::db::{self, Tx};
use crate::domain::Actor;
use crate::error::Error;
use crate::portal::{Portal, system_clock};

#[derive(Args)]
pub(crate) struct Backup {
    /// The file to write
    file: PathBuf,
    /// Replace the file if it exists
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub(crate) struct Restore {
    /// A file from `trine-portal backup`
    #[arg(required_unless_present = "in_place")]
    file: Option<PathBuf>,
    /// Complete a restore by the database's own tools or provider, instead of reading a file
    #[arg(long, conflicts_with = "file")]
    pub in_place: bool,
    /// Suspend all API keys, and disable staff, resellers and users with rights
    #[arg(long)]
    suspend_access: bool,
}

impl Backup {
    pub(super) async fn run(
        &self,
        dir: &Path,
        url: Option<&str>,
    ) -> Result<(String, Value), Failure> {
        let contents =
            db::backup(dir, url, &self.file, Existing::forced(self.force), system_clock()).await?;
        // Opening an older database would upgrade it under the portal that is serving it.
        if contents.has_current_schema()
            && let Err(failure) =
                record(dir, url, async |tx| tx.audit("portal.backup", 0, json!(contents)).await)
                    .await
        {
            tracing::warn!(%failure, "the backup is complete, but not in the audit log");
        }
        let text = format!(
            "Wrote {} rows to {}.\n\
             Keep it private: it holds ticket codes, webhook secrets and the encrypted firm key.\n\
             It does not hold the firm key's passphrase or the root key. Keep the passphrase and \
             the vendor directory in another place.",
            contents.rows,
            self.file.display(),
        );
        Ok((text, json!(contents)))
    }
}

impl Restore {
    pub(super) async fn run(
        &self,
        dir: &Path,
        url: Option<&str>,
    ) -> Result<(String, Value), Failure> {
        let contents = match &self.file {
            Some(file) => db::restore(dir, url, file, system_clock()).await?,
            None => db::restore_in_place(dir, url, system_clock()).await?,
        };
        let recorded = record(dir, url, async |tx| {
            tx.audit("portal.restore", 0, json!(contents)).await?;
            tx.record_restore(&contents.created_at).await?;
            tx.restored_access(self.suspend_access).await
        });
        let access = recorded.await.map_err(|failure| {
            Failure::failed(format!("the backup was restored, but: {}", failure.message()))
                .next("correct that, and repeat this command with --in-place instead of the file")
        })?;
        let rows =
            self.file.as_ref().map_or("the database".into(), |_| format!("{} rows", contents.rows));
        let mut lines = vec![
            format!("Restored {rows} as of {}.", contents.created_at),
            "Repeat later cancellations, and changes of prices and customers with their times in `royalty_since` and `since`.".to_owned(),
            "If you host seats, also register later clusters again, then sync each cluster.".to_owned(),
            "These keys and users may have been removed since:".to_owned(),
        ];
        let state = |suspended| if suspended { ", suspended" } else { "" };
        for key in &access.keys {
            lines.push(format!("  key {} of {}{}", key.name, key.user, state(key.suspended)));
        }
        for user in &access.users {
            lines.push(format!("  {} {}{}", user.role, user.email, state(user.suspended)));
        }
        lines.push(String::from(if self.suspend_access {
            "Get back in with `trine-portal admin EMAIL`, then enable users and reinstate keys."
        } else {
            "To suspend the keys and sellers, run `trine-portal restore --in-place --suspend-access`."
        }));
        let text = format!(
            "{}\nStop the old portal for good, then run `trine-portal serve` with the firm key's \
             passphrase of that time. If you have replaced the firm key since, import it again.",
            lines.join("\n"),
        );
        let mut outcome = json!(contents);
        outcome["access"] = json!(access);
        Ok((text, outcome))
    }
}

/// Updates the schema, and runs one transaction.
async fn record<T>(
    dir: &Path,
    url: Option<&str>,
    write: impl AsyncFnOnce(&mut Tx) -> Result<T, Error>,
) -> Result<T, Failure> {
    let portal = Portal::open(dir, url).await?;
    let mut tx = portal.write(&Actor::system("command line")).await?;
    let outcome = write(&mut tx).await?;
    tx.commit().await?;
    portal.db.close().await;
    Ok(outcome)
}

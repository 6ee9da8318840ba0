//! The commands `backup` and `restore`.

use std::path::{Path, PathBuf};

use clap::Args;
use common::failure::Failure;
use common::files::Existing;
use serde_json::{Value, json};

use crate::db;
use crate::domain::Actor;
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
    file: PathBuf,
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
            && let Err(failure) = record(dir, url, "portal.backup", json!(contents)).await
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
        let contents = db::restore(dir, url, &self.file, system_clock()).await?;
        let recorded = record(dir, url, "portal.restore", json!(contents)).await;
        recorded.map_err(|failure| {
            Failure::failed(format!("the backup was restored, but: {}", failure.message()))
                .next("correct that, and run `trine-portal serve`")
        })?;
        let text = format!(
            "Restored {} rows as of {}.\n\
             Stop the old portal for good, then run `trine-portal serve` with the firm key's \
             passphrase of that time. If you have replaced the firm key since, import it again.",
            contents.rows, contents.created_at,
        );
        Ok((text, json!(contents)))
    }
}

/// Updates the schema and writes the audit log.
async fn record(dir: &Path, url: Option<&str>, action: &str, detail: Value) -> Result<(), Failure> {
    let portal = Portal::open(dir, url).await?;
    let mut tx = portal.write(&Actor::system("command line")).await?;
    tx.audit(action, 0, detail).await?;
    tx.commit().await?;
    portal.db.close().await;
    Ok(())
}

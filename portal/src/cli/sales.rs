//! The commands `import-sales` and `export-sales`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::domain::{Actor, ImportOptions};
use crate::error::Error;
use crate::portal::Portal;

const FILE_BYTES_MAX: u64 = 256 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Args)]
pub(super) struct Import {
    /// A CSV file with the columns key, customer and item, and any of paid_through and the terms
    file: PathBuf,
    #[command(flatten)]
    options: ImportOptions,
}

#[derive(Args)]
pub(super) struct Export {
    /// The CSV file to write; it holds all ticket codes
    file: PathBuf,
    /// Replace the file if it exists
    #[arg(long)]
    force: bool,
}

impl Import {
    pub(super) async fn run(
        &self,
        portal: &Portal,
        actor: &Actor,
    ) -> Result<(String, Value), Failure> {
        let (file, mut shown) =
            (files::read_raw("file of sales", &self.file, FILE_BYTES_MAX)?, Instant::now());
        let progress = |step: String| {
            if shown.elapsed() >= PROGRESS_INTERVAL {
                tracing::info!("{step}");
                shown = Instant::now();
            }
        };
        match portal.import_sales(actor, &file, self.options, progress).await {
            Ok(outcome) => Ok((outcome.to_string(), json!(outcome))),
            Err(Error::Invalid(errors)) => {
                let lines = errors
                    .iter()
                    .map(|it| format!("\n  {}", common::text::visible(&it.to_string())));
                Err(Failure::usage(format!("nothing was imported:{}", String::from_iter(lines))))
            }
            Err(other) => Err(other.into()),
        }
    }
}

impl Export {
    pub(super) async fn run(
        &self,
        portal: &Portal,
        actor: &Actor,
    ) -> Result<(String, Value), Failure> {
        let csv = portal.read(actor).await?.export_sales().await?;
        let existing = if self.force { Existing::Replace } else { Existing::Keep };
        files::write("file of sales", &self.file, &csv, Access::Secret, existing)?;
        let file = self.file.display().to_string();
        Ok((format!("Wrote {file}"), json!({"file": file})))
    }
}

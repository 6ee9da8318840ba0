//! `trine usage export`: the history in a file, for an auditor.

use std::path::PathBuf;

use admin::report::hex;
use admin::usage::file::Writer;
use admin::usage::source::{Dates, Source};
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use ledger::usage::audit::Ends;
use serde::Serialize;

use super::pseudonyms::{KeyArg, Pseudonyms};
use super::source;
use crate::commands::Call;

/// Export the whole history to a file for offline verification
///
/// The file contains the original records and their hash. Over a separate channel,
/// compare that hash with the one from `trine usage verify` on the cluster. With --pseudonyms, the
/// records and so the hash differ from the cluster's.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine usage export history.trine
  trine usage verify --file history.trine")]
pub(super) struct Export {
    /// Output file; must not exist
    file: PathBuf,
    #[command(flatten)]
    key: KeyArg,
}

/// `trine usage export --json`
#[derive(Debug, Serialize)]
struct Exported {
    /// The file.
    file: String,
    /// Pages in it.
    pages: u64,
    /// SHA-256 of the last page.
    head: String,
}

impl Export {
    pub(super) async fn run(self, call: &Call) -> Result<Exit, Failure> {
        let source = source(call, None).await?;
        let (mut ends, pseudonyms) =
            (source.told(Dates::default()).await?.ends, self.key.open(call)?);
        if let Some(pseudonyms) = &pseudonyms {
            // The file begins with the hash of its last page.
            ends.head = renamed(&source, &ends, pseudonyms, |_| Ok(())).await?;
            ends.live.values_mut().for_each(|it| it.subject = pseudonyms.of(it.subject.as_str()));
        }
        let mut writer = Writer::create(&self.file, &ends)?;
        let written = match &pseudonyms {
            Some(it) => renamed(&source, &ends, it, |page| writer.page(page)).await.map(drop),
            None => source.each(ends.first..ends.pages, |page| writer.page(page)).await,
        };
        if let Err(failure) = written.and_then(|()| writer.finish()) {
            // Half a history is none; the first error is the one to tell.
            let _ = std::fs::remove_file(&self.file);
            return Err(failure);
        }
        let exported = Exported {
            file: self.file.display().to_string(),
            pages: ends.pages - ends.first,
            head: hex(&ends.head),
        };
        call.console.result(&exported, |page| {
            page.line(format_args!("{} pages in {}", exported.pages, exported.file));
            page.line(format_args!("head {}", exported.head));
        })?;
        Ok(Exit::Done)
    }
}

/// Hands over the pages with pseudonyms, in a hash chain of their own. Returns its end.
async fn renamed(
    source: &Source,
    ends: &Ends,
    pseudonyms: &Pseudonyms,
    mut take: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<[u8; 32], Failure> {
    let mut head = ends.previous;
    let rename = |bytes: &[u8]| {
        let mut detailed = reports::decode(bytes)?;
        detailed.rename(&|name| pseudonyms.of(name));
        detailed.page.previous = head;
        let bytes = detailed.encode();
        head = ledger::usage::hash(&bytes);
        take(&bytes)
    };
    source.each(ends.first..ends.pages, rename).await?;
    Ok(head)
}

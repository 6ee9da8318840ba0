//! `trine device issue`: licenses as files.

use std::path::{Path, PathBuf};

use admin::connection::until_interrupted;
use admin::progress::Progress;
use clap::Args;
use common::failure::Failure;
use common::files::Existing;
use license::device::DeviceId;
use serde::Serialize;
use serde_json::json;
use trine_device::Issued;
use trine_device::ids::{IdList, check_plausible};
use trine_device::output::{Totals, Writer};

use super::format::FormatArgs;
use super::ids::{CsvArgs, NotationArgs, Sample};
use super::source::Source;
use crate::commands::{Call, product_name};

/// Count a device and write its license
///
/// A known id gets the same license at no cost, so an interrupted command can be repeated.
/// With --csv, the rows, the stock and the output directory are checked before anything is
/// counted. An empty quota or a denied id gives exit code 3.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine device issue sensor --id 00124b0001a2b3c4 -o device.lic
  trine device issue sensor --id 00124b0001a2b3c4 --address 0xff000 -o device.hex
  trine device issue sensor --csv lot-7.csv -o lot-7")]
pub(super) struct Issue {
    /// The product
    #[arg(value_parser = product_name)]
    product: String,
    /// The device id: up to 32 hexadecimal digits
    #[arg(long, value_name = "HEX", required_unless_present = "csv")]
    id: Option<String>,
    #[command(flatten)]
    csv: CsvArgs,
    #[command(flatten)]
    notation: NotationArgs,
    /// Check the CSV file and show its cost, without counting
    #[arg(long, conflicts_with = "id")]
    dry_run: bool,
    /// The file to write; with --csv, the directory
    #[arg(short, long, value_name = "PATH", required_unless_present = "dry_run")]
    output: Option<PathBuf>,
    /// Replace a file that is not this device's license
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    source: Source,
}

#[derive(Serialize)]
struct Listed<'a> {
    #[serde(flatten)]
    totals: &'a Totals,
    #[serde(flatten)]
    sample: &'a Sample,
}

impl Issue {
    pub(super) async fn run(self, call: &Call) -> Result<(), Failure> {
        let id = self.id.as_deref().map(|text| {
            check_plausible(text).map_err(|why| Failure::usage(format!("--id: {why}")))?;
            self.notation.parse(text)
        });
        let (id, list) = (id.transpose()?, self.csv.read(&self.notation)?);
        let format = self.format.resolve(id.and(self.output.as_deref()))?;
        let issuer = self.source.issuer(call).await?;
        let writer = Writer::new(&issuer, &self.product, format, Existing::forced(self.force));
        match (&list, id, &self.output) {
            (Some(list), ..) => self.issue_list(call, &writer, list).await,
            (_, Some(id), Some(file)) => {
                let issued = repeatable(writer.write_one(id, file)).await?;
                show(call, &self.product, id, &issued, Some(file))
            }
            _ => Err(Failure::usage("give --id with --output, or --csv")),
        }
    }

    async fn issue_list(
        &self,
        call: &Call,
        writer: &Writer<'_>,
        list: &IdList,
    ) -> Result<(), Failure> {
        let sample = Sample::of(list);
        call.console.progress(&sample);
        let bar = Progress::new(call);
        let progress = |step, done: usize| bar.set(step, done as u64, list.ids.len() as u64);
        let (totals, title) = match &self.output {
            Some(dir) if !self.dry_run => (
                repeatable(writer.write_all(list, dir, progress)).await?,
                format!("Licenses written to {}: {}", dir.display(), list.ids.len()),
            ),
            _ => (writer.estimate(list, progress).await?, "Dry run: nothing was counted".into()),
        };
        drop(bar);
        let Totals { new, known, repeated, offline, remaining, development, .. } = totals;
        call.console.result(&Listed { totals: &totals, sample: &sample }, |page| {
            page.line(title);
            let mut facts = vec![
                ("kind", super::kind(development)),
                ("new", new.to_string()),
                ("known, at no cost", known.to_string()),
                ("repeated rows", repeated.to_string()),
                ("left afterward", remaining.to_string()),
            ];
            facts.extend((offline > 0).then(|| ("from the station", offline.to_string())));
            page.facts(&facts);
        })
    }
}

/// Runs `work` until a signal arrives.
pub(super) async fn repeatable<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let result = until_interrupted(async { Ok(work.await) }).await;
    result.map_err(|signal| signal.next("repeat the command; nothing is counted twice"))?
}

/// Prints a license that went to `file`, or else to the device.
pub(super) fn show(
    call: &Call,
    product: &str,
    id: DeviceId,
    issued: &Issued,
    file: Option<&Path>,
) -> Result<(), Failure> {
    let Issued { new, remaining, offline, development, .. } = *issued;
    let file = file.map(Path::to_string_lossy);
    let result = json!({
        "product": product,
        "id": id.to_string(),
        "file": file,
        "new": new,
        "remaining": remaining,
        "offline": offline,
        "development": development,
    });
    call.console.result(&result, |page| {
        let what = if development { "Development license" } else { "License" };
        let done = file.map_or("flashed and read back".into(), |file| format!("written to {file}"));
        page.line(format_args!("{what} of {product} for {id} {done}"));
        let cost = if new { "New device" } else { "Known device, at no cost" };
        let place = if offline { " at this station" } else { "" };
        page.line(format_args!("{cost}; {remaining} left{place}"));
    })
}

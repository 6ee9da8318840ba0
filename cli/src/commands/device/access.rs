//! `trine device allow` and `deny`: who may issue, and which devices get no license.

use clap::{Args, Subcommand};
use common::failure::Failure;
use license::device::BATCH_MAX;
use serde::Serialize;
use serde_json::json;

use super::ids::{CsvArgs, NotationArgs, Sample};
use super::source::connect;
use crate::commands::{Call, product_name};

/// Let a line's application credential issue a product's licenses (operators)
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine device allow sensor line-1
  trine device allow sensor line-1 --remove")]
pub(super) struct Allow {
    /// The product
    #[arg(value_parser = product_name)]
    product: String,
    /// The application's name in its token or certificate
    application: String,
    /// Withdraw the permission
    #[arg(long)]
    remove: bool,
}

const DENY_EXAMPLES: &str = "\
Examples:
  trine device deny add sensor --id 00124b0001a2b3c4
  trine device deny remove sensor --csv repaired.csv
  trine device deny list sensor";

/// Manage the ids that get no license
///
/// A license that is already on a device stays valid, and nothing is credited. A station
/// copies the list at each draw and sync.
#[derive(Debug, Subcommand)]
#[command(after_help = DENY_EXAMPLES)]
pub(super) enum Deny {
    /// Put ids on the deny list (operators)
    #[command(after_help = DENY_EXAMPLES)]
    Add(Change),
    /// Take ids off the deny list (operators)
    #[command(after_help = DENY_EXAMPLES)]
    Remove(Change),
    /// Print the deny list, one id on each line
    #[command(after_help = DENY_EXAMPLES)]
    List {
        /// The product
        #[arg(value_parser = product_name)]
        product: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct Change {
    /// The product
    #[arg(value_parser = product_name)]
    product: String,
    /// A device id; repeat for several
    #[arg(long, value_name = "HEX", required_unless_present = "csv")]
    id: Vec<String>,
    #[command(flatten)]
    csv: CsvArgs,
    #[command(flatten)]
    notation: NotationArgs,
}

#[derive(Serialize)]
struct Changed<'a> {
    product: &'a str,
    count: usize,
    #[serde(flatten)]
    sample: Option<&'a Sample>,
}

impl Allow {
    pub(super) async fn run(self, call: &Call) -> Result<(), Failure> {
        let Self { product, application, remove } = self;
        let cluster = connect(call).await?;
        let changed = cluster.operator().allow_line(&product, &application, !remove).await;
        changed.map_err(|error| cluster.failed(&error))?;
        let result = json!({ "product": product, "application": application, "allowed": !remove });
        call.console.result(&result, |page| {
            let may = if remove { "may not" } else { "may" };
            page.line(format_args!("{application} {may} issue device licenses of {product}"));
        })
    }
}

impl Deny {
    pub(super) async fn run(self, call: &Call) -> Result<(), Failure> {
        match self {
            Self::Add(change) => change.run(call, true).await,
            Self::Remove(change) => change.run(call, false).await,
            Self::List { product } => {
                let cluster = connect(call).await?;
                let ids = cluster.operator().denied_devices(&product).await;
                super::show_ids(call, &ids.map_err(|error| cluster.unread(&error))?)
            }
        }
    }
}

impl Change {
    async fn run(self, call: &Call, denied: bool) -> Result<(), Failure> {
        let Self { product, id, csv, notation } = self;
        let (sample, ids) = match csv.read(&notation)? {
            Some(list) => (Some(Sample::of(&list)), list.ids),
            None => (None, id.iter().map(|id| notation.parse(id)).collect::<Result<_, _>>()?),
        };
        sample.iter().for_each(|sample| call.console.progress(sample));
        let (cluster, count) = (connect(call).await?, ids.len());
        for (done, batch) in (0..).step_by(BATCH_MAX).zip(ids.chunks(BATCH_MAX)) {
            cluster.operator().deny_devices(&product, batch, denied).await.map_err(|error| {
                cluster.failed(&error).during(&format!("stopped after {done} of {count}"))
            })?;
        }
        call.console.result(
            &Changed { product: &product, count, sample: sample.as_ref() },
            |page| {
                let change = if denied { "put on" } else { "taken off" };
                page.line(format_args!("Ids {change} the deny list of {product}: {count}"));
            },
        )
    }
}

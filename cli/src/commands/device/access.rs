//! `trine device allow` and `deny`: who may issue, and which devices get no license.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use common::failure::Failure;
use license::device::{BATCH_MAX, DeviceId};
use serde_json::json;
use trine_device::ids;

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
    #[arg(long, value_name = "HEX", value_parser = ids::parse, required_unless_present = "csv")]
    id: Vec<DeviceId>,
    /// A CSV file of ids, or one id on each line
    #[arg(long, value_name = "FILE", conflicts_with = "id")]
    csv: Option<PathBuf>,
    /// The CSV column of the ids: a name, or a number from 1
    #[arg(long, conflicts_with = "id")]
    column: Option<String>,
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
        let Self { product, id, csv, column } = self;
        let ids = match csv {
            Some(csv) => ids::read(&csv, column.as_deref())?.ids,
            None => id,
        };
        let (cluster, count) = (connect(call).await?, ids.len());
        for (done, batch) in (0..).step_by(BATCH_MAX).zip(ids.chunks(BATCH_MAX)) {
            cluster.operator().deny_devices(&product, batch, denied).await.map_err(|error| {
                cluster.failed(&error).during(&format!("stopped after {done} of {count}"))
            })?;
        }
        call.console.result(&json!({ "product": product, "count": count }), |page| {
            let change = if denied { "put on" } else { "taken off" };
            page.line(format_args!("Ids {change} the deny list of {product}: {count}"));
        })
    }
}

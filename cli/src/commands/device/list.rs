//! `trine device status` and `list`: the stock and the devices counted.

use admin::connection::Connection;
use admin::progress::Progress;
use admin::terminal::{Cell, Page, Tone};
use clap::Args;
use common::dates::show_date;
use common::failure::Failure;
use license::product::WallTime;
use serde::Serialize;
use serde_json::{Value, json};
use wire::v2::{DeviceQuota, ListDevicesRequest};

use super::ids::NotationArgs;
use super::source::connect;
use super::{kind, signer};
use crate::commands::{Call, product_name};

/// Show the stock of each quota, and what stations hold
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  trine device status\n  trine device status sensor")]
pub(super) struct Status {
    /// Only this product
    #[arg(value_parser = product_name)]
    product: Option<String>,
}

/// List the devices counted, oldest first (operators)
///
/// A station's devices appear after its next sync or return.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine device list sensor --last 20
  trine device list sensor --id 00124b0001a2b3c4
  trine device list sensor --csv > devices.csv")]
pub(super) struct List {
    /// Only this product
    #[arg(value_parser = product_name)]
    product: Option<String>,
    /// Only this device
    #[arg(long, value_name = "HEX")]
    id: Option<String>,
    #[command(flatten)]
    notation: NotationArgs,
    /// Only the newest devices of each quota
    #[arg(long, value_name = "N", conflicts_with = "id")]
    last: Option<u32>,
    /// Print CSV, which `trine device issue --csv` can read
    #[arg(long)]
    csv: bool,
}

#[derive(Serialize)]
struct Listing<'a> {
    devices: &'a [Row<'a>],
}

#[derive(Serialize)]
struct Row<'a> {
    id: String,
    product: &'a str,
    license: &'a str,
    development: bool,
    counted: String,
    draw: Option<u32>,
    denied: bool,
}

impl Status {
    pub(super) async fn run(self, call: &Call) -> Result<(), Failure> {
        let quotas = quotas(&connect(call).await?, self.product.as_deref()).await?;
        let result = json!({ "quotas": Value::from_iter(quotas.iter().map(quota_json)) });
        call.console.result(&result, |page| show_quotas(page, &quotas))
    }
}

impl List {
    pub(super) async fn run(mut self, call: &Call) -> Result<(), Failure> {
        let id = self.id.as_deref().map(|id| self.notation.parse(id)).transpose()?;
        self.id = id.map(|id| id.to_string());
        let cluster = connect(call).await?;
        let quotas = quotas(&cluster, self.product.as_deref()).await?;
        let mut rows = Vec::new();
        for quota in &quotas {
            rows.extend(self.read(call, &cluster, quota).await?);
        }
        // Plain lines, because there may be millions.
        call.console.result(&Listing { devices: &rows }, |page| {
            if self.csv {
                page.line("id,product,license,development,counted,draw,denied");
            } else if rows.is_empty() {
                page.line("No devices found.");
            }
            for Row { id, product, license, development, counted, draw, denied } in &rows {
                page.line(if self.csv {
                    // The prefix keeps spreadsheets from reading an id as a number.
                    let draw = draw.map(|draw| draw.to_string()).unwrap_or_default();
                    format!("0x{id},{product},{license},{development},{counted},{draw},{denied}")
                } else {
                    let (kind, signer) = (kind(*development), signer(*draw));
                    let denied = if *denied { "  denied" } else { "" };
                    format!("{id}  {counted}  {product}  {kind}  signed by {signer}{denied}")
                });
            }
        })
    }

    async fn read<'a>(
        &self,
        call: &Call,
        cluster: &Connection,
        quota: &'a DeviceQuota,
    ) -> Result<Vec<Row<'a>>, Failure> {
        let mut request = ListDevicesRequest {
            license: quota.license.clone(),
            after: self.last.map_or(0, |last| quota.issued.saturating_sub(last)),
            limit: 0,
            id: self.id.clone().unwrap_or_default(),
        };
        let (mut rows, progress) = (Vec::new(), Progress::new(call));
        while request.after < quota.issued {
            progress.set("Listing", request.after.into(), quota.issued.into());
            let devices = cluster.operator().list_devices(&request).await;
            let devices = devices.map_err(|error| cluster.unread(&error))?;
            let last = devices.last().filter(|_| self.id.is_none());
            request.after = last.map_or(quota.issued, |last| last.position);
            rows.extend(devices.into_iter().map(|device| Row {
                id: device.id,
                product: &quota.product,
                license: &quota.license,
                development: quota.development,
                counted: format!("{:.10}", show_date(WallTime(device.day_ms))),
                draw: Some(device.draw).filter(|draw| *draw != 0),
                denied: device.denied,
            }));
        }
        Ok(rows)
    }
}

async fn quotas(cluster: &Connection, product: Option<&str>) -> Result<Vec<DeviceQuota>, Failure> {
    let quotas = cluster.operator().device_quotas(product).await;
    match (quotas.map_err(|error| cluster.unread(&error))?, product) {
        (quotas, Some(product)) if quotas.is_empty() => {
            Err(Failure::refused("NO_DEVICE_QUOTA", format!("{product} has no device quota"))
                .next("`trine device status` lists the quotas"))
        }
        (quotas, _) => Ok(quotas),
    }
}

fn quota_json(quota: &DeviceQuota) -> Value {
    let draws = quota.draws.iter().map(|draw| {
        json!({
            "draw": draw.draw,
            "station": draw.station,
            "count": draw.count,
            "reported": draw.reported,
            "date": show_date(WallTime(draw.date_ms)),
        })
    });
    json!({
        "product": quota.product,
        "license": quota.license,
        "development": quota.development,
        "installed": quota.installed,
        "stations_allowed": quota.stations,
        "granted": quota.granted,
        "issued": quota.issued,
        "held": quota.held,
        "remaining": quota.remaining,
        "low": quota.low,
        "lines": quota.lines,
        "draws": Value::from_iter(draws),
    })
}

fn show_quotas(page: &mut Page, quotas: &[DeviceQuota]) {
    if quotas.is_empty() {
        return page.line("No device quotas. Add one with `trine license install`.");
    }
    let rows = quotas.iter().map(|quota| {
        let stock = match quota {
            DeviceQuota { installed: false, .. } => Cell::toned(Tone::Quiet, "removed"),
            DeviceQuota { remaining: 0, .. } => Cell::toned(Tone::Bad, "empty"),
            DeviceQuota { low: true, .. } => Cell::toned(Tone::Warning, "low"),
            _ => Cell::toned(Tone::Good, "ok"),
        };
        let names = [quota.product.clone(), quota.license.clone(), kind(quota.development)];
        let counts = [quota.granted, quota.issued, quota.held, quota.remaining];
        let cells = names.into_iter().chain(counts.map(|count| count.to_string()));
        cells.map(Cell::from).chain([stock]).collect()
    });
    let header =
        ["product", "license", "kind", "granted", "issued", "at stations", "left", "stock"];
    page.table(&header, rows);
    for DeviceQuota { product, draws, lines, .. } in quotas {
        for it in draws {
            let date = show_date(WallTime(it.date_ms));
            page.line(format_args!(
                "{product}: station {} drew {} on {date:.10} and has reported {} (draw {})",
                it.station, it.count, it.reported, it.draw
            ));
        }
        if !lines.is_empty() {
            page.line(format_args!("{product}: may be issued by {}", lines.join(", ")));
        }
    }
}

//! Books use to its ticket, with the customer, item and price of that time.

use common::dates::parse_date;
use license::product::WallTime;
use license::report::{Body, Statement, Usage};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::upload::refuse;
use crate::db::Tx;
use crate::domain::{Activation, Day, Owner, Price, cluster_spelling};
use crate::error::Result;

/// Keeps figures exact in JSON.
const FIGURE_MAX: u64 = 10_u64.pow(15);

/// Who pays how much for a row of use.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Payer {
    ticket_id: i64,
    #[serde(flatten)]
    owner: Owner,
    reseller_id: Option<i64>,
    #[serde(flatten)]
    price: Price,
    /// The product, unless it is the item's own.
    product: Option<String>,
    /// The use may have been booked before a restore.
    recovered: bool,
}

/// A row of `reports`.
#[derive(Serialize)]
pub(super) struct UseRow {
    pub file_id: i64,
    pub series: String,
    pub from_ms: WallTime,
    pub to_ms: WallTime,
    pub booked_ms: WallTime,
    /// `null` in all but one of a report's rows in a series.
    pub statement_json: String,
    #[serde(flatten)]
    pub payer: Payer,
    #[serde(flatten)]
    pub figures: Figures,
}

/// The columns that billing sums.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Figures {
    Devices {
        number: u32,
        held: u32,
        devices: i64,
        development_devices: u32,
    },
    Usage {
        leases: u64,
        peak_seats: u64,
        seat_seconds: u64,
        overdraft_seconds: u64,
        emergency_seconds: u64,
        units: u64,
    },
}

impl Tx {
    /// The payer at the end of a period in which a product was used. `item` replaces that time's.
    pub(crate) async fn payer(
        &mut self,
        ticket_id: i64,
        (product, display_name): (&str, &str),
        (from, to): (WallTime, WallTime),
        item: Option<i64>,
    ) -> Result<Payer> {
        let mut owner = self.owner_before(ticket_id, to).await?;
        let sql = "SELECT name FROM products WHERE id = $1";
        let item = item.unwrap_or(owner.product_id);
        let names: Vec<String> = self.column(sql, json!([item])).await?;
        let mut own = names.iter().any(|it| cluster_spelling(it) == product).then_some(item);
        if own.is_none() {
            // A replaced product serves until its jobs have finished, as the item that it was.
            let sql = "SELECT p.id FROM former_owners o JOIN products p ON p.id = o.product_id \
                       WHERE o.ticket_id = $1 AND LOWER(REPLACE(p.name, '*', '.')) = $2 \
                       AND (SELECT includes_json FROM products WHERE id = $3) = '[]' \
                       ORDER BY o.id DESC LIMIT 1";
            own = self.number(sql, json!([ticket_id, product, item])).await?;
        }
        owner.product_id = own.unwrap_or(item);
        // The first line of a later transfer names the reseller until then.
        let sql = "SELECT reseller_id, 0 AS rank, id FROM sales WHERE ticket_id = $2 AND kind = 'transfer' \
                   AND listed_flag = 1 AND customer_id = $1 AND booked_ms >= $3 \
                   UNION ALL SELECT reseller_id, 1, id FROM customers WHERE id = $1 ORDER BY 2, 3 LIMIT 1";
        Ok(Payer {
            ticket_id,
            owner,
            reseller_id: self.number(sql, json!([owner.customer_id, ticket_id, to])).await?,
            price: self.price_before(owner.product_id, to).await?,
            product: own.is_none().then(|| display_name.into()),
            recovered: self.was_restored_since(from).await?,
        })
    }

    /// A machine reports only its total, so new units get the price at the time of its contact,
    /// or of its activation's end. Their item is that of the revision that it has.
    pub(super) async fn add_machine_units(
        &mut self,
        site: &Activation,
        (product, serial): (&str, u64),
        units: u64,
    ) -> Result<()> {
        if units == 0 {
            return Ok(());
        }
        let ended = site.ended_at.as_deref().and_then(|it| parse_date(it).ok());
        let (series, time) = (format!("machine/{}/{product}", site.id), ended.unwrap_or(self.now));
        let (period, usage) = ((time, time.plus_millis(1)), Usage { units, ..Usage::default() });
        let history = self.history(site, product).await?;
        let item = match history.iter().rfind(|it| it.line.serial == serial) {
            Some(held) if held.product_id.is_none() => {
                let issued = WallTime(held.line.issued_ms + 1);
                Some(self.owner_before(site.ticket_id, issued).await?.product_id)
            }
            held => held.and_then(|it| it.product_id),
        };
        let contact = site.contact_at.as_deref().and_then(|it| parse_date(it).ok());
        let since = (contact.unwrap_or(WallTime(0)), period.1);
        let payer = self.payer(site.ticket_id, (product, product), since, item).await?;
        self.add_unsigned_usage(&series, &payer, period, usage).await
    }

    /// Adds use within one day to the last row of `series`, or starts a row for a new day or payer.
    pub(crate) async fn add_unsigned_usage(
        &mut self,
        series: &str,
        payer: &Payer,
        (mut from, to): (WallTime, WallTime),
        mut sum: Usage,
    ) -> Result<()> {
        #[derive(Deserialize)]
        struct Row {
            id: i64,
            file_id: i64,
            booked_ms: WallTime,
            correction: Option<i64>,
            statement: Statement,
            #[serde(flatten)]
            payer: Payer,
        }
        let sql = "SELECT r.*, (SELECT MAX(id) FROM reports WHERE corrects_id = r.id) AS correction \
                   FROM reports r WHERE series = $1 ORDER BY to_ms DESC, id DESC LIMIT 1";
        let mut last = self.first::<Row>(sql, json!([series])).await?;
        let file = match &last {
            Some(last) => last.file_id,
            None => self.insert("report_files", json!({"content": ""})).await?,
        };
        last.take_if(|it| {
            [it.statement.from, it.booked_ms].map(Day::of) != [from, self.now].map(Day::of)
                || it.payer != *payer
                || it.correction.is_some()
        });
        if let Some(Statement { from: start, body: Body::Usage(old), .. }) =
            last.as_ref().map(|it| &it.statement)
        {
            from = *start;
            sum = Usage {
                granted: sum.granted + old.granted,
                peak_seats: sum.peak_seats.max(old.peak_seats),
                seat_ms: sum.seat_ms.saturating_add(old.seat_ms),
                overdraft_ms: sum.overdraft_ms.saturating_add(old.overdraft_ms),
                units: sum.units.saturating_add(old.units).min(FIGURE_MAX),
                ..Usage::default()
            };
        }
        let statement =
            Statement { from, to, epoch: 0, incomplete_before: None, body: Body::Usage(sum) };
        let row = json!(UseRow {
            file_id: file,
            series: series.into(),
            from_ms: from,
            to_ms: to,
            booked_ms: self.now,
            statement_json: json!(statement).to_string(),
            payer: payer.clone(),
            figures: figures(&statement.body, 0)?,
        });
        match last {
            Some(last) => self.update("reports", last.id, row).await,
            None => self.insert("reports", row).await.map(drop),
        }
    }
}

/// `credited` is the number of devices that the vendor has credited.
pub(super) fn figures(body: &Body, credited: u32) -> Result<Figures> {
    let exact = |it| {
        (it <= FIGURE_MAX)
            .then_some(it)
            .ok_or_else(|| refuse("The report has a figure above 10^15."))
    };
    let seconds = |millis: u64| exact(millis.saturating_add(500) / 1_000);
    match body {
        Body::Usage(usage) => Ok(Figures::Usage {
            leases: exact(usage.granted)?,
            peak_seats: exact(usage.peak_seats)?,
            seat_seconds: seconds(usage.seat_ms)?,
            overdraft_seconds: seconds(usage.overdraft_ms)?,
            emergency_seconds: seconds(usage.emergency_ms)?,
            units: exact(usage.units)?,
        }),
        Body::Devices(devices) => Ok(Figures::Devices {
            number: devices.number,
            held: devices.closing.held,
            devices: i64::from(devices.invoiced()) - i64::from(credited),
            development_devices: devices.issued() - devices.invoiced(),
        }),
        _ => Err(refuse("The portal does not know this kind of report.")),
    }
}

//! Books use to its ticket, with the customer, item and price of that time.

use common::dates::{parse_date, show_date};
use license::product::WallTime;
use license::report::{Body, Statement, Usage};
use serde::Deserialize;
use serde_json::{Value, json};

use super::upload::refuse;
use crate::db::Tx;
use crate::domain::{Activation, AuditEntry, Day, cluster_spelling};
use crate::error::Result;

/// Keeps figures exact in JSON.
const FIGURE_MAX: u64 = 10_u64.pow(15);
/// An SQL condition on the audit log: the entry may change who pays how much.
const SALE_CHANGES: &str = "action IN ('ticket.change_item', 'ticket.transfer', 'product.update')";
const SALE_COLUMNS: [&str; 4] = ["royalty", "currency", "product_id", "customer_id"];

impl Tx {
    /// Adds the ticket's customer, item and price just before `end`. The audit log has their history.
    pub(super) async fn add_sale_columns(
        &mut self,
        row: &mut Value,
        ticket: i64,
        (product, display_name): (&str, &str),
        end: WallTime,
    ) -> Result<()> {
        let sql = "SELECT product_id, customer_id FROM tickets WHERE id = $1";
        let mut sale: Value = self.first(sql, json!([ticket])).await?.unwrap_or_default();
        let is_later = |entry: &AuditEntry| parse_date(&entry.created_at).is_ok_and(|it| it >= end);
        for entry in self
            .sale_entries(&format!("ticket/{ticket}"))
            .await?
            .iter()
            .rev()
            .filter(|it| is_later(it))
        {
            match &entry.detail["before"] {
                customer @ Value::Number(_) => sale["customer_id"] = customer.clone(),
                before => sale["product_id"] = before["product_id"].clone(),
            }
        }
        let sql = "SELECT name, royalty, currency FROM products WHERE id = $1";
        let item: Value = self.first(sql, json!([sale["product_id"]])).await?.unwrap_or_default();
        let prices = self.sale_entries(&format!("product/{}", sale["product_id"])).await?;
        let price = match prices.iter().position(is_later) {
            Some(later) => &prices[later.saturating_sub(1)].detail,
            None => &item,
        };
        (row["royalty"], row["currency"]) = (price["royalty"].clone(), price["currency"].clone());
        (row["product_id"], row["customer_id"]) =
            (sale["product_id"].take(), sale["customer_id"].take());
        row["ticket_id"] = ticket.into();
        if item["name"].as_str().map(cluster_spelling).as_deref() != Some(product) {
            row["product"] = json!(display_name);
        }
        Ok(())
    }

    async fn sale_entries(&mut self, subject: &str) -> Result<Vec<AuditEntry>> {
        let sql = format!(
            "SELECT * FROM audit_log WHERE subject = $1 \
             AND ({SALE_CHANGES} OR action = 'product.create') ORDER BY id"
        );
        self.all(&sql, json!([subject])).await
    }

    /// The times after `from` at which a ticket's customer, item or price changed.
    pub(super) async fn sale_changes(
        &mut self,
        ticket: i64,
        from: WallTime,
    ) -> Result<Vec<WallTime>> {
        let mut entries = self.sale_entries(&format!("ticket/{ticket}")).await?;
        let sql = "SELECT DISTINCT product_id FROM sales WHERE ticket_id = $1";
        for product in self.column::<i64>(sql, json!([ticket])).await? {
            let mut prices = self.sale_entries(&format!("product/{product}")).await?;
            prices.dedup_by_key(|it| [it.detail["royalty"].clone(), it.detail["currency"].clone()]);
            entries.extend(prices.into_iter().skip(1));
        }
        let times = entries.iter().filter_map(|it| parse_date(&it.created_at).ok());
        Ok(times.filter(|time| *time > from).collect())
    }

    /// The first such time of any ticket.
    pub(crate) async fn next_sale_change(&mut self, from: WallTime) -> Result<Option<WallTime>> {
        let sql = format!(
            "SELECT MIN(created_at) FROM audit_log WHERE {SALE_CHANGES} AND created_at > $1"
        );
        let next: Vec<Option<String>> = self.column(&sql, json!([show_date(from)])).await?;
        Ok(next.into_iter().flatten().find_map(|it| parse_date(&it).ok()))
    }

    /// A machine reports only its total, so new units get the price at the time of its contact,
    /// or of its activation's end.
    pub(super) async fn add_machine_units(
        &mut self,
        site: &Activation,
        product: &str,
        units: u64,
    ) -> Result<()> {
        if units == 0 {
            return Ok(());
        }
        let ended = site.ended_at.as_deref().and_then(|it| parse_date(it).ok());
        let (series, time) = (format!("machine/{}/{product}", site.id), ended.unwrap_or(self.now));
        let (period, usage) = ((time, time.plus_millis(1)), Usage { units, ..Usage::default() });
        self.add_unsigned_usage(&series, (site.ticket_id, product), period, usage).await
    }

    /// Adds use within one day to the last row of `series`, or starts a row for a new day or sale.
    pub(crate) async fn add_unsigned_usage(
        &mut self,
        series: &str,
        (ticket, product): (i64, &str),
        (mut from, to): (WallTime, WallTime),
        mut sum: Usage,
    ) -> Result<()> {
        #[derive(Deserialize)]
        struct Row {
            id: i64,
            file_id: i64,
            statement: Statement,
            #[serde(flatten)]
            columns: Value,
        }
        let sql = "SELECT * FROM reports WHERE series = $1 ORDER BY to_ms DESC, id DESC LIMIT 1";
        let (mut last, mut row) =
            (self.first::<Row>(sql, json!([series])).await?, json!({"series": series}));
        self.add_sale_columns(&mut row, ticket, (product, product), to).await?;
        row["file_id"] = match &last {
            Some(last) => last.file_id.into(),
            None => self.insert("report_files", json!({"content": ""})).await?.into(),
        };
        last.take_if(|it| {
            Day::of(it.statement.from) != Day::of(from)
                || SALE_COLUMNS.iter().any(|column| it.columns[column] != row[column])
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
        for (column, figure) in figures(&statement.body)?.as_object().into_iter().flatten() {
            row[column] = figure.clone();
        }
        (row["from_ms"], row["to_ms"], row["statement"]) =
            (json!(from), json!(to), json!(statement));
        match last {
            Some(last) => self.update("reports", last.id, row).await,
            None => self.insert("reports", row).await.map(drop),
        }
    }
}

/// The columns that billing sums.
pub(super) fn figures(body: &Body) -> Result<Value> {
    let seconds = |millis: u64| millis.saturating_add(500) / 1_000;
    let figures = match body {
        Body::Usage(usage) => vec![
            ("leases", usage.granted),
            ("peak_seats", usage.peak_seats),
            ("seat_seconds", seconds(usage.seat_ms)),
            ("overdraft_seconds", seconds(usage.overdraft_ms)),
            ("emergency_seconds", seconds(usage.emergency_ms)),
            ("units", usage.units),
        ],
        Body::Devices(devices) => vec![
            ("number", devices.number.into()),
            ("held", devices.closing.held.into()),
            ("development_devices", (devices.issued() - devices.invoiced()).into()),
        ],
        _ => return Err(refuse("The portal does not know this kind of report.")),
    };
    if figures.iter().any(|(_, figure)| *figure > FIGURE_MAX) {
        return Err(refuse("The report has a figure above 10^15."));
    }
    Ok(figures.into_iter().collect())
}

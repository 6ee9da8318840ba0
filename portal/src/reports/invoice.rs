//! All that is to be invoiced or credited, by the day on which it entered the books.

use std::collections::BTreeMap;

use license::product::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{NAMES, PERIODS, ROWS_MAX, Selection, TOTAL, Table, too_many_rows};
use crate::db::Tx;
use crate::domain::{Day, LineKind, RECOVERY, Terms};
use crate::error::{Error, Result};

const COLUMNS: &str = "reseller customer customer_reference booked_on kind item ticket_id reference \
    quantity unit starts_on ends_on units devices emergencies royalty amount currency recovered terms note";
const RECOVERED: &str = "The rows marked `recovered` were booked again after a restore. Compare \
    them with the invoices that you wrote before it.";
/// The columns of `reports` that can be billed. The item's royalty applies to the first two.
const USE: [&str; 4] = ["units", "devices", "overdraft_seconds", "emergency_seconds"];

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Row {
    reseller: Option<String>,
    customer: String,
    customer_id: i64,
    customer_reference: Option<String>,
    booked_on: Option<Day>,
    kind: String,
    item: String,
    product_id: i64,
    ticket_id: i64,
    reference: Option<String>,
    quantity: i64,
    unit: String,
    starts_on: Option<Day>,
    ends_on: Option<Day>,
    units: Option<i64>,
    devices: Option<i64>,
    emergencies: Option<i64>,
    royalty: Option<i64>,
    amount: Option<i64>,
    currency: Option<String>,
    recovered: bool,
    terms: Option<Terms>,
    note: Option<String>,
}

impl Row {
    fn read(row: &Value) -> Result<Self> {
        let mut own = Self::deserialize(row).map_err(Error::internal)?;
        own.recovered |= row["actor"] == RECOVERY;
        // The only imports here are changes that a site brought back after a restore.
        if own.kind == LineKind::Import.to_string() {
            (own.kind, own.recovered) = (LineKind::Change.to_string(), true);
        }
        Ok(own)
    }
}

impl Tx {
    pub(super) async fn invoice(&mut self, selection: &Selection) -> Result<Table> {
        let mut rows = self.invoiced_sales(selection).await?;
        rows.extend(self.invoiced_periods(selection).await?);
        rows.extend(self.invoiced_use(selection).await?);
        if rows.len() > ROWS_MAX {
            return Err(too_many_rows());
        }
        rows.sort_by_cached_key(|it| {
            (it.reseller.clone(), it.customer_id, it.ticket_id, it.booked_on)
        });
        let (mut notes, mut totals) =
            (self.findings(selection, "%").await?, BTreeMap::<_, i128>::new());
        notes.extend(rows.iter().any(|it| it.recovered).then(|| RECOVERED.to_owned()));
        for (currency, amount) in rows.iter().filter_map(|it| it.currency.as_ref().zip(it.amount)) {
            *totals.entry(currency).or_default() += i128::from(amount);
        }
        notes.extend(totals.iter().map(|(currency, total)| format!("{TOTAL}{currency}: {total}")));
        Ok(Table { notes, ..Table::new(COLUMNS, rows.iter().map(|it| json!(it))) })
    }

    async fn invoiced_sales(&mut self, selection: &Selection) -> Result<Vec<Row>> {
        let billed = format!(
            "(l.kind IN ('sale', 'renewal', 'change', 'refill', 'correction') \
             OR l.kind = 'import' AND l.actor = '{RECOVERY}') AND NOT (t.public_trial_flag = 1 AND {})",
            crate::domain::has_term("l", "trial_days")
        );
        let mut rows = Vec::new();
        for line in self.sales_lines(selection, &billed).await? {
            let row = Row::read(&line)?;
            let changes_subscription = row.kind == LineKind::Change.to_string()
                && row.starts_on.is_none()
                && row.terms.as_ref().is_some_and(|it| it.subscription.is_some());
            rows.extend(if changes_subscription {
                self.beyond_periods(row, &line).await?
            } else {
                Some(row)
            });
        }
        Ok(rows)
    }

    /// A subscription's quantity and item are billed for each period. This is the rest of a change.
    async fn beyond_periods(&mut self, row: Row, line: &Value) -> Result<Option<Row>> {
        let sql = "SELECT product_id, terms_json FROM sales WHERE ticket_id = $1 AND id < $2 \
                   AND kind <> 'correction' ORDER BY id DESC LIMIT 1";
        let before: Row =
            self.first(sql, json!([row.ticket_id, line["id"]])).await?.unwrap_or_default();
        let rest =
            |it: &Row| it.terms.clone().map(|it| Terms { seats: None, machines: None, ..it });
        let is_same_item = before.product_id == row.product_id;
        // Releases before 0.1.4 booked added machines in no period.
        if line["booked_ms"].is_null() && is_same_item && row.unit == "machines" && row.quantity > 0
        {
            return Ok(Some(row));
        }
        let has_more = row.quantity == 0
            || (is_same_item && rest(&before) != rest(&row))
            || row.units.or(row.devices).or(row.emergencies).is_some();
        Ok(has_more.then_some(Row { quantity: 0, ..row }))
    }

    /// With another item or unit, one row takes back the old quantity and one adds the new.
    async fn invoiced_periods(&mut self, selection: &Selection) -> Result<Vec<Row>> {
        let select = format!(
            "SELECT l.*, r.name AS reseller, {NAMES}, b.unit AS unit_before, \
             (SELECT item FROM products WHERE id = b.product_id) AS item_before \
             FROM {PERIODS} JOIN period_lines b ON b.id = (SELECT MAX(id) FROM period_lines \
             WHERE ticket_id = l.ticket_id AND starts_on = l.starts_on AND id < l.id)"
        );
        let rest = "l.kind IN ('change', 'import') AND l.booked_on >= $1 AND l.booked_on < $2 ORDER BY l.booked_on, l.id";
        let (visible, mut rows) = (self.actor.visible_sales(), Vec::new());
        for line in
            self.rows_where(&visible, selection, &select, rest, json!(selection.days())).await?
        {
            let mut new = Row::read(&line)?;
            new.starts_on = new.starts_on.max(new.booked_on).min(new.ends_on);
            let [item, unit] =
                ["item_before", "unit_before"].map(|it| crate::table::text(&line[it]));
            let quantity = -line["quantity_before"].as_i64().unwrap_or(0);
            if (&item, &unit) != (&new.item, &new.unit) {
                rows.extend([Row { item, unit, quantity, ..new.clone() }, new]);
            } else if new.quantity + quantity != 0 {
                rows.push(Row { quantity: new.quantity + quantity, ..new });
            }
        }
        Ok(rows)
    }

    /// A row for each ticket, payer, price and kind of use.
    async fn invoiced_use(&mut self, selection: &Selection) -> Result<Vec<Row>> {
        let kind = "CASE WHEN l.corrects_id IS NULL THEN 'use' ELSE 'correction' END";
        let sums = USE.map(|it| format!("CAST(SUM(l.{it}) AS BIGINT) AS used_{it}")).join(", ");
        let select = format!(
            "SELECT r.name AS reseller, {NAMES}, c.id AS customer_id, t.id AS ticket_id, {kind} AS kind, \
             l.royalty, l.currency, l.recovered_flag, MAX(l.booked_ms) AS booked_ms, \
             MIN(l.from_ms) AS first_ms, MAX(l.to_ms) - 1 AS last_ms, {sums} \
             FROM reports l JOIN tickets t ON t.id = l.ticket_id \
             JOIN customers c ON c.id = l.customer_id JOIN products p ON p.id = l.product_id \
             LEFT JOIN resellers r ON r.id = l.reseller_id"
        );
        let rest = format!(
            "l.booked_ms >= $1 AND l.booked_ms < $2 AND ({}) \
             GROUP BY r.id, c.id, p.id, t.id, l.royalty, l.currency, l.recovered_flag, {kind} \
             ORDER BY MIN(l.id)",
            USE.map(|it| format!("l.{it} <> 0")).join(" OR ")
        );
        let (visible, mut rows) = (self.actor.visible_sales(), Vec::new());
        for line in
            self.rows_where(&visible, selection, &select, &rest, json!(selection.period)).await?
        {
            let [booked_on, starts_on, ends_on] = ["booked_ms", "first_ms", "last_ms"]
                .map(|it| line[it].as_i64().map(WallTime).map(Day::of));
            let used = Row { booked_on, starts_on, ends_on, ..Row::read(&line)? };
            for unit in USE {
                let quantity = line[format!("used_{unit}")].as_i64().unwrap_or(0);
                let royalty =
                    used.royalty.filter(|_| self.actor.is_seller() && USE[..2].contains(&unit));
                rows.extend((quantity != 0).then(|| Row {
                    quantity,
                    unit: unit.into(),
                    royalty,
                    amount: royalty.map(|it| it.saturating_mul(quantity)),
                    currency: royalty.and(used.currency.clone()),
                    ..used.clone()
                }));
            }
        }
        Ok(rows)
    }
}

//! The dated prices of items, the dated customers and items of tickets, and the corrections of
//! booked use when one of these is backdated.

use common::dates::{parse_date, show_date};
use license::product::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Day, Ticket};
use crate::db::Tx;
use crate::error::{Error, Result};

/// For each device or unit.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Price {
    pub royalty: Option<u32>,
    pub currency: Option<String>,
}

/// A ticket's customer and item at some time.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub customer_id: i64,
    pub product_id: i64,
}

/// A row of `prices`. An item's first has an empty time.
#[derive(Serialize)]
struct PriceRow<'a> {
    product_id: i64,
    from_at: String,
    #[serde(flatten)]
    price: &'a Price,
}

impl Tx {
    /// The price just before `end`.
    pub(crate) async fn price_before(&mut self, product: i64, end: WallTime) -> Result<Price> {
        let sql = "SELECT royalty, currency FROM prices WHERE product_id = $1 AND from_at <= $2 \
                   ORDER BY id DESC LIMIT 1";
        Ok(self
            .first(sql, json!([product, show_date(end.plus_millis(-1))]))
            .await?
            .unwrap_or_default())
    }

    /// The owner just before `end`.
    pub(crate) async fn owner_before(&mut self, ticket: i64, end: WallTime) -> Result<Owner> {
        let [customer, product] = ["customer_id", "product_id"].map(|it| {
            format!(
                "COALESCE((SELECT {it} FROM former_owners WHERE ticket_id = $1 AND until_at > $2 \
                 AND {it} IS NOT NULL ORDER BY id LIMIT 1), {it}) AS {it}"
            )
        });
        let sql = format!("SELECT {customer}, {product} FROM tickets WHERE id = $1");
        self.first(&sql, json!([ticket, show_date(end.plus_millis(-1))]))
            .await?
            .ok_or(Error::NotFound("ticket"))
    }

    /// The time in a field that backdates a change.
    pub(super) fn past_time(&self, field: &str, text: Option<&str>) -> Result<Option<WallTime>> {
        let time = text.map(parse_date).transpose().map_err(|why| Error::field(field, why))?;
        if time > Some(self.now) {
            return Err(Error::field(field, "Enter a time that has passed, in UTC."));
        }
        Ok(time.map(|it| WallTime(it.0.max(0) / 1_000 * 1_000)))
    }

    /// Without `from`, it is the item's first price.
    pub(super) async fn book_price(
        &mut self,
        product: i64,
        price: &Price,
        from: Option<WallTime>,
    ) -> Result<()> {
        let from_at = from.map(show_date).unwrap_or_default();
        self.insert("prices", json!(PriceRow { product_id: product, from_at, price }))
            .await
            .map(drop)
    }

    /// Records that the ticket has had another customer or item since a time.
    pub(crate) async fn book_owner(
        &mut self,
        before: &Ticket,
        after: &Ticket,
        since: WallTime,
    ) -> Result<()> {
        let row = json!({
            "ticket_id": after.id, "until_at": show_date(since),
            "customer_id": (before.customer_id != after.customer_id).then_some(before.customer_id),
            "product_id": (before.product_id != after.product_id).then_some(before.product_id),
        });
        self.insert("former_owners", row).await.map(drop)
    }

    /// When the ticket got its present item, unless that is its first.
    pub(crate) async fn item_since(&mut self, ticket: i64) -> Result<Option<WallTime>> {
        let sql = "SELECT until_at FROM former_owners WHERE ticket_id = $1 \
                   AND product_id IS NOT NULL ORDER BY id DESC LIMIT 1";
        Ok(self.times(sql, json!([ticket])).await?.pop())
    }

    /// The times after `from` at which a ticket's customer, item or price changed.
    pub(crate) async fn sale_changes(
        &mut self,
        ticket: i64,
        from: WallTime,
    ) -> Result<Vec<WallTime>> {
        let sql = "SELECT until_at FROM former_owners WHERE ticket_id = $1 AND until_at > $2 \
                   UNION SELECT from_at FROM prices WHERE from_at > $2 AND product_id IN \
                   (SELECT product_id FROM former_owners WHERE ticket_id = $1 \
                   UNION SELECT product_id FROM tickets WHERE id = $1)";
        self.times(sql, json!([ticket, show_date(from)])).await
    }

    /// Whether a ticket has had an overdraft, or units or devices at a royalty, since `from`.
    pub(crate) async fn is_billed_by_use(&mut self, ticket: i64, from: WallTime) -> Result<bool> {
        let overdraft = "CAST(json(l.terms_json) ->> 'overdraft' AS BIGINT) > 0";
        let sql = format!(
            "SELECT id FROM tickets l WHERE id = $1 AND {overdraft} \
             UNION ALL SELECT id FROM sales l WHERE ticket_id = $1 AND {overdraft} AND NOT EXISTS \
             (SELECT 1 FROM sales WHERE ticket_id = $1 AND id > l.id AND terms_json <> '{{}}' AND booked_on < $3) \
             UNION ALL SELECT id FROM prices p WHERE royalty > 0 AND product_id IN \
             (SELECT product_id FROM former_owners WHERE ticket_id = $1 AND until_at > $2 \
             UNION SELECT product_id FROM tickets WHERE id = $1) \
             AND NOT EXISTS (SELECT 1 FROM prices WHERE product_id = p.product_id AND id > p.id AND from_at <= $2) \
             AND EXISTS (SELECT 1 FROM sales WHERE ticket_id = $1 AND (units > 0 OR devices > 0)) LIMIT 1"
        );
        // A site may use its overdraft until it has synced, and reports that on the next day.
        let args = json!([ticket, show_date(from), Day::of(from).plus(-1)]);
        Ok(self.number(&sql, args).await?.is_some())
    }

    /// The first such time of any ticket.
    pub(crate) async fn next_sale_change(&mut self, from: WallTime) -> Result<Option<WallTime>> {
        let sql = "SELECT until_at FROM former_owners WHERE until_at > $1 \
                   UNION SELECT from_at FROM prices WHERE from_at > $1 ORDER BY 1 LIMIT 1";
        Ok(self.times(sql, json!([show_date(from)])).await?.pop())
    }

    async fn times(&mut self, sql: &str, args: serde_json::Value) -> Result<Vec<WallTime>> {
        let times: Vec<String> = self.column(sql, args).await?;
        times.iter().map(|it| parse_date(it).map_err(Error::internal)).collect()
    }

    /// Books an item's use since a time at its present price.
    pub(super) async fn correct_prices(&mut self, product: i64, since: WallTime) -> Result<()> {
        let differs = "p.id = $3 AND (l.royalty IS DISTINCT FROM p.royalty \
                       OR l.currency IS DISTINCT FROM p.currency)";
        self.correct_use(
            differs,
            (product, since),
            "l.customer_id, l.reseller_id, p.royalty, p.currency",
        )
        .await
    }

    /// Books a ticket's use since a time to its present customer.
    pub(super) async fn correct_customer(&mut self, ticket: i64, since: WallTime) -> Result<()> {
        let differs = "t.id = $3 AND l.customer_id <> t.customer_id";
        self.correct_use(
            differs,
            (ticket, since),
            "t.customer_id, t.reseller_id, l.royalty, l.currency",
        )
        .await
    }

    /// Adds two rows with today's date for each row `r` of use that `differs`. The first takes it back
    /// as it was last booked in `l`, and the second has the `new` payer and price.
    async fn correct_use(
        &mut self,
        differs: &str,
        (id, since): (i64, WallTime),
        new: &str,
    ) -> Result<()> {
        let last = self.number("SELECT MAX(id) FROM reports", json!([])).await?.unwrap_or(0);
        for (sign, columns) in
            [("-", "l.customer_id, l.reseller_id, l.royalty, l.currency"), ("", new)]
        {
            let sql = format!(
                "INSERT INTO reports (corrects_id, file_id, ticket_id, series, statement_json, number, \
                 product_id, product, from_ms, to_ms, booked_ms, units, devices, \
                 customer_id, reseller_id, royalty, currency) \
                 SELECT r.id, r.file_id, t.id, 'correction', 'null', r.number, p.id, r.product, \
                 r.from_ms, $1 + 1, $1, {sign}r.units, {sign}r.devices, {columns} \
                 FROM reports r JOIN tickets t ON t.id = r.ticket_id JOIN products p ON p.id = r.product_id \
                 JOIN reports l ON l.id = COALESCE( \
                 (SELECT MAX(id) FROM reports WHERE corrects_id = r.id AND id <= $4), r.id) \
                 WHERE r.to_ms > $2 AND r.corrects_id IS NULL AND (r.units <> 0 OR r.devices <> 0) \
                 AND {differs} ORDER BY r.id"
            );
            self.execute(&sql, json!([self.now, since, id, last])).await?;
        }
        Ok(())
    }
}

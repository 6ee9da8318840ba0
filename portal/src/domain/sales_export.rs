//! Writes all tickets in the format that the import of sales reads.

use std::collections::{BTreeMap, BTreeSet};

use common::text::csv_field;
use serde_json::{Value, json};

use super::{COLUMNS_MAX, SALE_COLUMNS};
use crate::db::Tx;
use crate::error::{Error, Result};
use crate::table::text;

const TICKETS: &str = r#"SELECT t.id, t.code AS "key", c.name AS customer, p.item,
    c.reference AS customer_reference, r.name AS reseller, u.email AS "user", t.reference, t.status,
    t.starts_on, t.ends_on AS paid_through, t.terms_json, p.defaults_json, t.metadata_json,
    c.metadata_json AS customer_metadata_json
    FROM tickets t JOIN customers c ON c.id = t.customer_id JOIN products p ON p.id = t.product_id
    LEFT JOIN resellers r ON r.id = t.reseller_id LEFT JOIN users u ON u.id = t.user_id
    WHERE t.id > $1 ORDER BY t.id LIMIT 1000"#;

type Cells = BTreeMap<String, String>;

impl Tx {
    pub(crate) async fn export_sales(&mut self) -> Result<Vec<u8>> {
        self.actor.require_admin()?;
        let mut used = BTreeSet::new();
        self.each_sale(|cells| {
            used.extend(cells.into_keys());
            let why = || format!("The export would have over {COLUMNS_MAX} columns. Use fewer names for private fields.");
            if used.len() > COLUMNS_MAX { Err(Error::Conflict(why())) } else { Ok(()) }
        })
        .await?;
        let further = used.iter().map(String::as_str).filter(|it| !SALE_COLUMNS.contains(it));
        let columns = Vec::from_iter(SALE_COLUMNS.into_iter().chain(further));
        // Excel reads UTF-8 only after a byte order mark.
        let mut writer = csv::Writer::from_writer(Vec::from("\u{feff}"));
        writer.write_record(columns.iter().map(|it| csv_field(it))).map_err(Error::internal)?;
        self.each_sale(|cells| {
            let row = columns.iter().map(|it| csv_field(cells.get(*it).map_or("", String::as_str)));
            writer.write_record(row).map_err(Error::internal)
        })
        .await?;
        writer.into_inner().map_err(Error::internal)
    }

    async fn each_sale(&mut self, mut take: impl FnMut(Cells) -> Result<()>) -> Result<()> {
        let mut after = json!(0);
        loop {
            let rows: Vec<Value> = self.all(TICKETS, json!([after])).await?;
            let Some(last) = rows.last() else { return Ok(()) };
            after = last["id"].clone();
            rows.iter().map(cells).try_for_each(&mut take)?;
        }
    }
}

fn cells(row: &Value) -> Cells {
    let pairs = |field: &str| row[field].as_object().into_iter().flatten();
    let mut cells = Cells::from(SALE_COLUMNS.map(|it| (it.into(), text(&row[it]))));
    // An empty cell would stand for the item's default.
    cells.extend(pairs("defaults").map(|(name, _)| (name.clone(), "none".into())));
    for (field, prefix) in
        [("terms", ""), ("metadata", "ticket."), ("customer_metadata", "customer.")]
    {
        cells.extend(pairs(field).map(|(name, value)| (format!("{prefix}{name}"), text(value))));
    }
    cells
}

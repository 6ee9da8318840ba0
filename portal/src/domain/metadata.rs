//! Private fields: named values on customers and tickets, which only the vendor sees.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;

use super::{Actor, Select, Ticket, json_pattern, permit};
use crate::db::Tx;
use crate::error::{Checks, Result};

const FIELDS_MAX: usize = 50;

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MetadataInput {
    /// Up to 50 names and values of 200 characters each.
    pub metadata: BTreeMap<String, String>,
}

pub(super) fn check_metadata(
    checks: &mut Checks,
    field: &str,
    pairs: &mut BTreeMap<String, String>,
) {
    checks.require(field, pairs.len() <= FIELDS_MAX, format!("Use at most {FIELDS_MAX} fields."));
    for (name, value) in pairs {
        let is_pair = !name.is_empty() && name.trim() == name && !name.contains('=');
        let why = "Give each name one value, as in crm_id = 4711.";
        checks.require(field, is_pair && !value.trim().is_empty(), why);
        checks.line(field, &mut name.clone());
        checks.line(field, value);
    }
}

impl Actor {
    /// Follows `t.*` in a query, and replaces the fields that the actor may not see.
    pub(super) fn metadata_mask(&self) -> &'static str {
        if self.is_vendor() { "" } else { ", CAST('{}' AS TEXT) AS metadata_json" }
    }
}

impl Select {
    /// Requires a private field to contain `text`. Only for the vendor.
    pub(super) fn search_metadata(self, text: &str) -> Self {
        let condition =
            "t.metadata_json <> '{}' AND LOWER(t.metadata_json) LIKE LOWER(?) ESCAPE '!'";
        self.and(condition, json_pattern(text))
    }
}

impl Tx {
    pub(crate) async fn set_ticket_metadata(
        &mut self,
        id: i64,
        input: MetadataInput,
    ) -> Result<Ticket> {
        self.ticket(id).await?;
        permit(self.actor.is_vendor(), "the vendor")?;
        self.store_metadata("tickets", id, Some(input.metadata)).await?;
        self.audit("ticket.set_metadata", id, json!({})).await?;
        self.ticket(id).await
    }

    /// The values stay out of the audit log, and so out of webhooks.
    pub(super) async fn store_metadata(
        &mut self,
        table: &str,
        id: i64,
        pairs: Option<BTreeMap<String, String>>,
    ) -> Result<()> {
        // Others read an empty map, and may send it back.
        let pairs = pairs.filter(|it| self.actor.is_vendor() || !it.is_empty());
        let Some(mut pairs) = pairs else { return Ok(()) };
        permit(self.actor.is_vendor(), "the vendor, because it sets private fields")?;
        let mut checks = Checks::default();
        check_metadata(&mut checks, "metadata", &mut pairs);
        checks.finish()?;
        self.update(table, id, json!({"metadata": pairs})).await
    }
}

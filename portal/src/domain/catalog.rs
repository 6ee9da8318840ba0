//! Products and their groups.

use std::collections::BTreeMap;

use common::text::parse_product;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::allowed::{check_allowed, check_rules};
use super::{Filter, List, Select, Terms};
use crate::db::Tx;
use crate::error::{Checks, Error, Result};

/// A product group or a reseller.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Named {
    pub id: i64,
    pub name: String,
}

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NameInput {
    pub name: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Product {
    pub id: i64,
    pub product_group_id: i64,
    pub product_group: String,
    pub item: String,
    pub name: String,
    pub code: u32,
    pub defaults: Terms,
    pub allowed: BTreeMap<String, String>,
    pub royalty: Option<u32>,
    pub currency: Option<String>,
    pub archived: bool,
}

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProductInput {
    pub product_group_id: i64,
    /// The unique item number or title in the catalog.
    pub item: String,
    /// The name that applications request. Several items may share it. Fixed once sold.
    pub name: String,
    /// The product code in licenses; by default that of the name, or the next. Fixed once sold.
    pub code: Option<u32>,
    #[serde(default)]
    pub defaults: Terms,
    /// For each restricted term, its values and ranges: `5, 30, 60..90, none`.
    #[serde(default)]
    pub allowed: BTreeMap<String, String>,
    /// For each device or unit, in the currency's minor unit.
    pub royalty: Option<u32>,
    /// Such as `EUR`.
    pub currency: Option<String>,
    /// Stops new sales. Existing subscriptions still renew.
    #[serde(default)]
    pub archived: bool,
}

impl Tx {
    fn select_product_groups(&self) -> Select {
        let visible = self.actor.vendor_or("t.id", &self.actor.user.product_groups());
        Select::new("SELECT * FROM product_groups t", &visible)
    }

    pub(crate) async fn product_groups(&mut self, filter: &Filter) -> Result<List<Named>> {
        self.select_product_groups().search("name", filter).page(self, filter).await
    }

    pub(crate) async fn product_group(&mut self, id: i64) -> Result<Named> {
        self.select_product_groups().get(self, "product group", id).await
    }

    pub(crate) async fn save_product_group(
        &mut self,
        id: Option<i64>,
        input: NameInput,
    ) -> Result<Named> {
        let id = self.save_name("product_group", id, input).await?;
        self.product_group(id).await
    }

    pub(super) async fn save_name(
        &mut self,
        noun: &str,
        id: Option<i64>,
        mut input: NameInput,
    ) -> Result<i64> {
        self.actor.require_admin()?;
        let mut checks = Checks::default();
        checks.line("name", &mut input.name);
        checks.finish()?;
        self.require_unique(&format!("{noun}s"), id, "name", &input.name).await?;
        self.save(noun, id, json!(input)).await
    }

    fn select_products(&self) -> Select {
        let prices = if self.actor.is_seller() { "royalty, currency," } else { "" };
        Select::new(
            &format!(
                "SELECT t.id, product_group_id, item, t.name, code, defaults_json, allowed_json, \
                 {prices} archived_flag, g.name AS product_group FROM products t \
                 JOIN product_groups g ON g.id = t.product_group_id"
            ),
            &self.actor.vendor_or("g.id", &self.actor.user.product_groups()),
        )
    }

    pub(crate) async fn products(&mut self, filter: &Filter) -> Result<List<Product>> {
        self.select_products().search("t.item || ' ' || t.name", filter).page(self, filter).await
    }

    pub(crate) async fn product(&mut self, id: i64) -> Result<Product> {
        self.select_products().get(self, "product", id).await
    }

    pub(crate) async fn save_product(
        &mut self,
        id: Option<i64>,
        mut input: ProductInput,
    ) -> Result<Product> {
        self.actor.require_admin()?;
        let mut checks = Checks::default();
        checks.line("item", &mut input.item);
        checks.line("name", &mut input.name);
        checks.ok("name", parse_product(&input.name.replace('*', ".")));
        checks.optional_line("currency", &mut input.currency);
        input.currency = input.currency.map(|code| code.to_ascii_uppercase());
        let is_code = |it: &str| it.len() == 3 && it.bytes().all(|it| it.is_ascii_uppercase());
        let valid = input.currency.as_deref().map_or(input.royalty.is_none(), is_code);
        checks.require("currency", valid, "Enter a currency code such as EUR.");
        if let Some(id) = id {
            let before = self.product(id).await?;
            input.code = input.code.or((input.name == before.name).then_some(before.code));
            let sold = "SELECT MIN(id) FROM tickets WHERE product_id = $1";
            if self.number(sold, json!([id])).await?.is_some() {
                let message = "This cannot change once sold. Add another product.";
                checks.require("name", input.name == before.name, message);
                checks.require("code", input.code.is_none_or(|it| it == before.code), message);
            }
        }
        checks.finish()?;
        check_rules(&input.allowed).map_err(|it| it.at("allowed"))?;
        input
            .defaults
            .check_as_defaults()
            .and_then(|()| check_allowed(&input.allowed, &input.defaults, Some(&Terms::default())))
            .map_err(|it| it.at("defaults"))?;
        self.product_group(input.product_group_id).await.map_err(|it| it.at("product_group_id"))?;
        self.require_unique("products", id, "item", &input.item).await?;
        input.code = Some(self.product_code(id, &input).await?);
        let id = self.save("product", id, json!(input)).await?;
        self.product(id).await
    }

    async fn product_code(&mut self, id: Option<i64>, input: &ProductInput) -> Result<u32> {
        let same_name = "LOWER(REPLACE(name, '*', '.')) = LOWER(REPLACE($1, '*', '.'))";
        if let Some(code) = input.code {
            let sql =
                format!("SELECT id FROM products WHERE NOT {same_name} AND code = $2 AND id <> $3");
            let other = self.number(&sql, json!([input.name, code, id.unwrap_or(0)])).await?;
            return other
                .map_or(Ok(code), |_| Err(Error::field("code", "Another name has this code.")));
        }
        let sql = format!(
            "SELECT COALESCE(MAX(code) FILTER (WHERE {same_name}), MAX(code) + 1) FROM products"
        );
        let code = self.number(&sql, json!([input.name])).await?.unwrap_or(1);
        code.try_into().map_err(|_| Error::field("code", "Enter an unused product code."))
    }
}

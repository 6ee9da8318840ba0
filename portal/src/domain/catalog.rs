//! Products and their groups.

use std::collections::BTreeMap;

use common::dates::show_date;
use common::text::parse_product;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::allowed::{check_allowed, check_rules};
use super::{Filter, List, Price, Right, Select, Terms, check_instructions};
use crate::db::Tx;
use crate::error::{Checks, Error, Result};

/// With the item's own, as many licenses as one file of receipts confirms.
const INCLUDES_MAX: usize = 63;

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
    pub unrestricted: bool,
    pub unrestricted_keys: bool,
    pub includes: Vec<i64>,
    pub royalty: Option<u32>,
    pub currency: Option<String>,
    pub archived: bool,
    pub public_trial: bool,
    /// Empty if buyers get the default.
    pub activation_instructions: String,
}

impl Product {
    pub(super) fn check_prices(&self, terms: &Terms) -> Result<()> {
        let checked = license::addendum::check_prices(
            &terms.addendum().prices,
            &cluster_spelling(&self.name),
        );
        checked.map_err(|why| Error::field("prices", why))
    }
}

/// A further product of a suite, with the terms that it keeps from its own item.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Included {
    #[serde(rename = "product")]
    pub name: String,
    #[serde(rename = "product_code")]
    pub code: u32,
    pub version_max: Option<String>,
    pub feature_map: Option<u32>,
    pub text: Option<String>,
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
    /// For each term that may differ from its default: `5, 30, 60..90, none`, or `any`.
    #[serde(default)]
    pub allowed: BTreeMap<String, String>,
    /// Lets sellers set every term that has no rule. If omitted, it stays, or starts as false.
    pub unrestricted: Option<bool>,
    /// Allows the same to the API keys of the vendor's administrators and staff. If omitted, it is
    /// false when `unrestricted` is given. Otherwise it stays, or starts as true.
    pub unrestricted_keys: Option<bool>,
    /// Makes a suite: the ids of up to 63 other products that each ticket also licenses.
    /// If omitted, they stay.
    pub includes: Option<Vec<i64>>,
    /// For each device or unit, in the currency's minor unit.
    pub royalty: Option<u32>,
    /// Such as `EUR`.
    pub currency: Option<String>,
    /// The past day or time from which this royalty applies; by default now. Use that is booked
    /// already gets a correction.
    #[serde(skip_serializing)]
    pub royalty_since: Option<String>,
    /// Gives its defaults to any machine once, without a ticket. If omitted, it stays.
    pub public_trial: Option<bool>,
    /// Plain text of up to 2,000 characters for the buyer's page and mail. `{code}` becomes the
    /// ticket's code, and `{portal}` the portal's address. An empty text selects the default for
    /// where the license runs. If omitted, it stays.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub activation_instructions: Option<String>,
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
                 {prices} archived_flag, unrestricted_flag, unrestricted_keys_flag, includes_json, \
                 public_trial_flag, activation_instructions, g.name AS product_group \
                 FROM products t \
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

    /// The product in the field `product_id`, if the actor may sell it.
    pub(super) async fn product_for_sale(&mut self, id: i64) -> Result<Product> {
        let product = self.product(id).await.map_err(|it| it.at("product_id"))?;
        self.actor.require_right(Right::Create, product.product_group_id)?;
        if product.archived {
            return Err(Error::field("product_id", "This product is archived."));
        }
        Ok(product)
    }

    /// A seller of the suite needs no rights in the groups of these.
    pub(crate) async fn included_products(&mut self, suite: &Product) -> Result<Vec<Included>> {
        #[derive(Deserialize)]
        struct Row {
            name: String,
            code: u32,
            defaults: Terms,
        }
        let mut included = Vec::<Included>::new();
        for id in &suite.includes {
            let sql = "SELECT name, code, defaults_json FROM products WHERE id = $1";
            let row: Option<Row> = self.first(sql, json!([id])).await?;
            let Row { name, code, defaults } = row.ok_or(Error::NotFound("product"))?;
            let is_same = |other: &str| cluster_spelling(other) == cluster_spelling(&name);
            if is_same(&suite.name) || included.iter().any(|it| is_same(&it.name)) {
                return Err(Error::field("includes", format!("The suite has {name} twice.")));
            }
            let Terms { version_max, feature_map, text, .. } = defaults;
            included.push(Included { name, code, version_max, feature_map, text });
        }
        Ok(included)
    }

    async fn check_suite(&mut self, suite: &Product) -> Result<()> {
        let mut checks = Checks::default();
        for id in &suite.includes {
            let part = self.product(*id).await.map_err(|it| it.at("includes"))?;
            let message = format!("{} is a suite. Include its products instead.", part.item);
            checks.require("includes", part.includes.is_empty(), message);
        }
        checks.finish()?;
        self.included_products(suite).await.map(drop)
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
        let fits = input.includes.as_ref().is_none_or(|ids| ids.len() <= INCLUDES_MAX);
        checks.require("includes", fits, format!("Choose at most {INCLUDES_MAX} products."));
        if let Some(text) = &mut input.activation_instructions {
            check_instructions(&mut checks, text);
        }
        if input.unrestricted.is_some() {
            input.unrestricted_keys.get_or_insert(false);
        }
        if let Some(id) = id {
            let before = self.product(id).await?;
            input.unrestricted_keys.get_or_insert(before.unrestricted_keys);
            input.unrestricted.get_or_insert(before.unrestricted);
            input.includes.get_or_insert(before.includes);
            input.public_trial.get_or_insert(before.public_trial);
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
        input.unrestricted.get_or_insert(false);
        // An item that the API creates with neither field lets the vendor's keys sell any terms.
        input.unrestricted_keys.get_or_insert(true);
        input.includes.get_or_insert_default();
        input.public_trial.get_or_insert(false);
        let since = self.past_time("royalty_since", input.royalty_since.as_deref())?;
        let (from, id) =
            (id.and(since.or(Some(self.now))), self.save("product", id, json!(input)).await?);
        let price = Price { royalty: input.royalty, currency: input.currency };
        if since.is_some() || self.price_before(id, self.now.plus_millis(1)).await? != price {
            self.book_price(id, &price, from).await?;
        }
        if let Some(since) = since {
            self.audit("product.backdate", id, json!({"price": price, "since": show_date(since)}))
                .await?;
            self.correct_prices(id, since).await?;
        }
        let product = self.product(id).await?;
        self.check_suite(&product).await?;
        product.check_prices(&product.defaults).map_err(|it| it.at("defaults"))?;
        self.check_public_trial(&product).await?;
        Ok(product)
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

/// A product's name as clusters spell it.
pub(crate) fn cluster_spelling(name: &str) -> String {
    name.replace('*', ".").to_ascii_lowercase()
}

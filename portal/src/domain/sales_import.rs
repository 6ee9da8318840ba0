//! Imports customers and their keys from another licensing system.
//!
//! All rows are checked first. They are then written in batches, so that the portal keeps serving.
//! Known keys are skipped, so repeating an interrupted import completes it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use common::dates::show_date;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::erasure::ERASED_CUSTOMER;
use super::{
    Actor, CustomerInput, DateOrder, Day, Included, Product, Role, SaleRow, SalesFile, Status,
    Terms, TicketInput, guessable_lines, key_symbols, tickets::normal_code,
};
use crate::db::Tx;
use crate::error::{Checks, Error, FieldError, Result, parse};
use crate::portal::{Portal, compute};

const ROWS_MAX: usize = 1_000_000;
const ROWS_AT_ONCE: usize = 250;
/// Another process that waits for SQLite's lock tries every 100 ms.
const PAUSE: Duration = Duration::from_millis(110);
const ERRORS_MAX: usize = 1_000;

#[derive(Debug, Clone, Copy, Deserialize, clap::Args)]
pub(crate) struct ImportOptions {
    /// Check the file and count, but change nothing
    #[arg(long)]
    #[serde(default)]
    pub dry_run: bool,
    /// Whether a date such as 03/04/2027 starts with the day or the month
    #[arg(long)]
    pub date_order: Option<DateOrder>,
}

/// What an import has added, or would add.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct SalesImported {
    pub dry_run: bool,
    pub tickets: usize,
    pub customers: usize,
    /// Rows whose keys the portal has already. Their tickets do not change.
    pub skipped: usize,
    /// The lines whose keys could be guessed.
    pub guessable_lines: Vec<u64>,
    /// The lines without a customer number that add another user to a customer of the same name.
    pub namesake_lines: Vec<u64>,
    /// The columns that the portal does not know, and does not import.
    pub ignored_columns: Vec<String>,
    /// The file is not Unicode, and its code page is a guess.
    pub encoding_guessed: bool,
    /// The name of that code page.
    #[serde(skip)]
    pub encoding: Option<&'static str>,
}

/// The items that a file has named so far.
type Items = BTreeMap<String, (Product, Vec<Included>)>;

/// A checked row whose key is new.
struct NewSale {
    row: SaleRow,
    terms: Terms,
    reseller_id: Option<i64>,
    customer_id: Option<i64>,
}

impl Portal {
    pub(crate) async fn import_sales(
        &self,
        actor: &Actor,
        file: &[u8],
        ImportOptions { dry_run, date_order }: ImportOptions,
        mut progress: impl FnMut(String),
    ) -> Result<SalesImported> {
        actor.require_admin()?;
        let input::Text { text, guessed: encoding, ambiguity } = compute(|| {
            input::sheet::decode(file)
        })
        .map_err(|_| Error::field("file", "It is not a text file. Save the sheet as CSV."))?;
        if let Some(ambiguity) = ambiguity {
            let why = format!("Its code page is ambiguous: {ambiguity}. Save it as CSV UTF-8.");
            return Err(Error::field("file", why));
        }
        let (encoding_guessed, mut items) = (encoding.is_some(), Items::new());
        let checked =
            self.check_sales(SalesFile::new(&text, date_order)?, &mut items, &mut progress).await?;
        let outcome = SalesImported { dry_run, encoding_guessed, encoding, ..checked };
        if dry_run || outcome.tickets == 0 {
            return Ok(outcome);
        }
        let (mut rows, mut done) = (SalesFile::new(&text, date_order)?.peekable(), 0);
        loop {
            let mut tx = self.write(actor).await?;
            tx.keep_statements();
            // A shop that heard of each ticket might invoice or mail it.
            tx.sends_events = false;
            tx.imports = true;
            for (line, row) in rows.by_ref().take(ROWS_AT_ONCE) {
                let added = tx.import_row(row?, &mut items).await.map_err(|why| {
                    Error::Conflict(format!("The import stopped at line {line}: {why} Repeat it to add the remaining rows."))
                })?;
                done += usize::from(added);
            }
            if rows.peek().is_none() {
                tx.sends_events = true;
                tx.audit("portal.import_sales", 0, json!({"tickets": done})).await?;
                return tx.commit().await.map(|()| outcome);
            }
            tx.commit().await?;
            progress(format!("Imported {done} of {} tickets", outcome.tickets));
            if !self.db.queues_writers {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn check_sales(
        &self,
        rows: SalesFile<'_>,
        items: &mut Items,
        progress: &mut impl FnMut(String),
    ) -> Result<SalesImported> {
        let (mut tx, mut outcome) = (self.read(&Actor::portal()).await?, SalesImported::default());
        let (mut keys, mut customers, mut errors) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        let mut addresses = BTreeMap::new();
        outcome.ignored_columns = rows.ignored_columns();
        tx.keep_statements();
        for (count, (line, row)) in (1..).zip(rows) {
            if count > ROWS_MAX {
                return Err(Error::field("file", "It has over a million rows. Split it."));
            } else if count % ROWS_AT_ONCE == 0 {
                progress(format!("Checked {count} rows"));
            }
            let check = async {
                let row = row?;
                if let Some(first) = keys.insert(key_symbols(&row.key), line) {
                    let why = format!(
                        "Line {first} has this key too. For several products, use a suite."
                    );
                    return Err(Error::field("key", why));
                }
                let Some(sale) = tx.check_row(row, items).await? else { return Ok(false) };
                let SaleRow { customer: name, customer_reference, user, .. } = sale.row;
                if let Some(user) = user.filter(|_| customer_reference.is_none()) {
                    let first =
                        addresses.entry((sale.reseller_id, name.clone())).or_insert(user.clone());
                    if *first != user || tx.has_only_other_users(sale.customer_id, &user).await? {
                        outcome.namesake_lines.push(line);
                    }
                }
                let identity = (sale.reseller_id, customer_reference.ok_or_else(|| name.clone()));
                let (first, known) = customers.entry(identity).or_insert((line, name.clone()));
                if *known != name {
                    let why = format!("Line {first} has another name for this customer_reference.");
                    return Err(Error::field("customer", why));
                }
                outcome.customers += usize::from(*first == line && sale.customer_id.is_none());
                Ok(true)
            };
            match check.await {
                Ok(true) => outcome.tickets += 1,
                Ok(false) => outcome.skipped += 1,
                Err(Error::Invalid(found)) => errors.extend(
                    found
                        .into_iter()
                        .map(|it| FieldError { field: format!("line {line}, {}", it.field), ..it }),
                ),
                Err(other) => return Err(other),
            }
            if errors.len() >= ERRORS_MAX {
                let message = format!("The check stopped after line {line}.");
                errors.push(FieldError { field: "file".into(), message });
                break;
            }
        }
        outcome.guessable_lines = compute(|| guessable_lines(&keys));
        if errors.is_empty() { Ok(outcome) } else { Err(Error::Invalid(errors)) }
    }
}

impl Tx {
    /// `None` if the portal has the key.
    async fn check_row(&mut self, row: SaleRow, items: &mut Items) -> Result<Option<NewSale>> {
        if !items.contains_key(&row.item) {
            let id =
                self.number("SELECT id FROM products WHERE item = $1", json!([row.item])).await?;
            let why = format!("The portal has no item {}. Add it under Products.", row.item);
            let product = self.product(id.ok_or(Error::field("item", why))?).await?;
            let includes = self.included_products(&product).await?;
            items.insert(row.item.clone(), (product, includes));
        }
        let product = &items[&row.item].0;
        if self.has_key(&row, product.id).await? {
            return Ok(None);
        }
        let terms = row.checked_terms(product, self.today())?;
        let mut reseller_id = None;
        if let Some(name) = &row.reseller {
            let id = self.number("SELECT id FROM resellers WHERE name = $1", json!([name])).await?;
            reseller_id =
                Some(id.ok_or(Error::field("reseller", "Add it under Resellers first."))?);
        }
        let (condition, value) = match &row.customer_reference {
            Some(reference) => ("reference = $1", reference),
            None => ("name = $1 AND COALESCE(reference, '') = ''", &row.customer),
        };
        // Resellers choose their customers' names and numbers, and must not get others' tickets.
        let sql =
            format!("SELECT id FROM customers WHERE {condition} AND COALESCE(reseller_id, 0) = $2");
        let ids: Vec<i64> = self.column(&sql, json!([value, reseller_id.unwrap_or(0)])).await?;
        if ids.len() > 1 {
            let why = "Several customers in the portal match. Give each a number of its own.";
            return Err(Error::field("customer_reference", why));
        }
        let sql = "SELECT name FROM customers WHERE id = $1";
        if let [id] = ids[..]
            && let [name] = &self.column::<String>(sql, json!([id])).await?[..]
            && name.to_lowercase() != row.customer.to_lowercase()
        {
            let why =
                format!("In the portal, {name} has this number. Use that name or another number.");
            return Err(Error::field("customer_reference", why));
        }
        Ok(Some(NewSale { row, terms, reseller_id, customer_id: ids.first().copied() }))
    }

    async fn has_only_other_users(&mut self, customer: Option<i64>, email: &str) -> Result<bool> {
        let Some(customer) = customer else { return Ok(false) };
        let sql =
            "SELECT MAX(CASE WHEN email = $2 THEN id ELSE 0 END) FROM users WHERE customer_id = $1";
        Ok(self.number(sql, json!([customer, email])).await? == Some(0))
    }

    /// Refuses a key whose ticket never had this customer and item.
    async fn has_key(&mut self, row: &SaleRow, product: i64) -> Result<bool> {
        let sql = "SELECT id FROM tickets WHERE imported_key = $1 \
                   UNION ALL SELECT id FROM tickets WHERE code = $2 AND COALESCE(imported_key, '') = '' \
                   UNION ALL SELECT id FROM tickets WHERE code = $3";
        let args = json!([key_symbols(&row.key), normal_code(&row.key), row.key]);
        let Some(ticket) = self.number(sql, args).await? else { return Ok(false) };
        let sql = "SELECT l.id FROM sales l JOIN customers c ON c.id = l.customer_id \
                   WHERE l.ticket_id = $1 AND l.product_id = $2 AND ($3 IN (l.customer, c.name) \
                   OR l.customer_reference = $4 OR c.name = $5 || CAST(c.id AS TEXT))";
        let reference = row.customer_reference.as_deref().unwrap_or_default();
        let line = self
            .number(sql, json!([ticket, product, row.customer, reference, ERASED_CUSTOMER]))
            .await?;
        let why = format!("Ticket {ticket} has this key, with another customer or item.");
        line.map(|_| true).ok_or(Error::field("key", why))
    }

    /// Returns whether the row was new.
    async fn import_row(&mut self, row: SaleRow, items: &mut Items) -> Result<bool> {
        let Some(sale) = self.check_row(row, items).await? else { return Ok(false) };
        let (customer_id, user_id) = self.import_owner(&sale).await?;
        let (NewSale { row, terms, .. }, today) = (sale, self.today());
        let (product, includes) = &items[&row.item];
        // The last period has its full length, so that the next payment books a new one.
        let period = terms.schedule().zip(row.paid_through).map(|(schedule, end)| {
            let start = schedule.start(end).min(today);
            (start.max(row.starts_on.unwrap_or(start)), end)
        });
        let input = TicketInput {
            product_id: product.id,
            customer_id,
            user_id,
            reference: row.reference,
            metadata: Some(row.metadata).filter(|it| !it.is_empty()),
            starts_on: row.starts_on.or(period.map(|it| it.0)),
            ..TicketInput::default()
        };
        let mut ticket = self.insert_ticket(input, terms, includes.clone()).await?;
        let code = json!({"code": row.key, "imported_key": key_symbols(&row.key)});
        self.update("tickets", ticket.id, code).await?;
        ticket.status = row.status.unwrap_or(Status::Active);
        let since = |status| (ticket.status == status).then_some(today);
        (ticket.canceled_on, ticket.suspended_on, ticket.revoked_on) =
            (since(Status::Canceled), since(Status::Suspended), since(Status::Revoked));
        self.continue_ticket(ticket, period).await.map(|()| true)
    }

    /// The ids of the row's customer and user, who are created if necessary.
    async fn import_owner(&mut self, sale: &NewSale) -> Result<(i64, Option<i64>)> {
        let input = CustomerInput {
            name: sale.row.customer.clone(),
            reference: sale.row.customer_reference.clone(),
            reseller_id: sale.reseller_id,
            metadata: Some(sale.row.customer_metadata.clone()).filter(|it| !it.is_empty()),
        };
        let customer = match (sale.customer_id, input.metadata.clone()) {
            (None, _) => self.save_customer(None, input).await?.id,
            (Some(id), None) => id,
            (Some(id), Some(mut metadata)) => {
                metadata.extend(self.customer(id).await?.metadata);
                self.update("customers", id, json!({"metadata": metadata})).await.map(|()| id)?
            }
        };
        let Some(email) = &sale.row.user else { return Ok((customer, None)) };
        let sql = "SELECT id FROM users WHERE login_key = $1";
        let mut user = self.number(sql, json!([format!("{email} {customer}")])).await?;
        if user.is_none() {
            let input =
                json!({"email": email, "role": Role::CustomerUser, "customer_id": customer});
            user = Some(self.save_user(None, parse(input)?).await?.id);
        }
        Ok((customer, user))
    }
}

impl SaleRow {
    /// The item's rules do not apply: they limit new sales.
    fn checked_terms(&self, product: &Product, today: Day) -> Result<Terms> {
        let (mut terms, mut checks) =
            (product.defaults.patched(self.terms.clone())?, Checks::default());
        let (status, paid) = (self.status.unwrap_or(Status::Active), self.paid_through);
        let is_ordered = paid.is_none() || self.starts_on <= paid;
        checks.require("paid_through", is_ordered, "Enter a day that is not before the start.");
        let (is_near, why) =
            (|day| day <= Some(today.plus(3_660)), "Enter a day within ten years of today.");
        checks.require("starts_on", is_near(self.starts_on), why);
        if terms.subscription.is_some() {
            checks.require("paid_through", is_near(paid), why);
            checks.require(
                "paid_through",
                paid.is_some(),
                "A subscription needs its last paid day.",
            );
            let renews = terms.renew_on_payment != Some(true)
                && matches!(status, Status::Active | Status::Suspended);
            let why = "This day has passed, so renewals would be booked. Enter a later day, or the status expired.";
            checks.require("paid_through", !renews || paid >= Some(today), why);
            let why = "This subscription is still paid for. Enter canceled or revoked.";
            checks.require("status", status != Status::Expired || paid < Some(today), why);
        } else {
            let why = "Only a subscription is canceled. Enter active, expired or revoked.";
            checks.require("status", status != Status::Canceled, why);
            let is_twice = paid.is_some() && self.terms.contains_key("expiration");
            checks.require("expiration", !is_twice, "Enter either this or paid_through.");
            terms.expiration = paid.map(|day| day.plus(1).to_string()).or(terms.expiration);
            let end = terms.sold()?.0.expiration_ms;
            if status == Status::Expired && end.is_none_or(|end| end > today.start()) {
                terms.expiration = Some(show_date(today.start()));
            }
        }
        let is_own_item = terms.devices.is_none() || product.includes.is_empty();
        checks.require("devices", is_own_item, "A quota of devices needs an item of its own.");
        checks.finish()?;
        product.check_prices(&terms)?;
        terms.sold().map(|_| terms)
    }
}

impl fmt::Display for SalesImported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tickets, customers, skipped, guessable_lines: lines, .. } = self;
        f.write_str(if self.dry_run {
            "The file is valid. Nothing was changed."
        } else {
            "The import is complete."
        })?;
        write!(
            f,
            " New tickets: {tickets}. New customers: {customers}. Keys that the portal has already: {skipped}."
        )?;
        if !lines.is_empty() {
            write!(
                f,
                "\nKeys that could be guessed: {}. Anyone who guesses \
                 one can use its license, so give these tickets new codes.",
                listed(lines)
            )?;
        }
        if !self.namesake_lines.is_empty() {
            write!(
                f,
                "\nRows with the same customer name and another user: {}. They count as one customer. \
                 For different buyers, fill in customer_reference, or change the imported ticket's customer.",
                listed(&self.namesake_lines)
            )?;
        }
        if !self.ignored_columns.is_empty() {
            write!(
                f,
                "\nIgnored columns: {}. To keep one, name it after a term, or customer.NAME or ticket.NAME.",
                common::text::visible(&self.ignored_columns.join(", "))
            )?;
        }
        if let Some(encoding) = self.encoding {
            write!(
                f,
                "\nThe file was read as {encoding}. If names look wrong, save it as CSV UTF-8."
            )?;
        }
        Ok(())
    }
}

/// Such as `2 (line 3, 7)`.
fn listed(lines: &[u64]) -> String {
    let first = Vec::from_iter(lines.iter().take(20).map(u64::to_string)).join(", ");
    format!("{} (line {first}{})", lines.len(), if lines.len() > 20 { " and more" } else { "" })
}

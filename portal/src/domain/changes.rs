//! Gives a ticket another item, another customer or a new code.

use serde::Deserialize;
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

use super::{LineKind, Refill, Right, Terms, Ticket, permit, tickets::new_code};
use crate::db::Tx;
use crate::error::{Checks, Error, Result};

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ItemInput {
    pub product_id: i64,
    /// Changes to the new item's defaults. Null removes a term.
    #[serde(default)]
    #[schema(value_type = Terms)]
    pub terms: Map<String, Value>,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TransferInput {
    pub customer_id: i64,
}

#[derive(Deserialize)]
struct Line {
    terms: Terms,
}

impl Tx {
    /// Replaces the item and the terms. A running period keeps its dates.
    pub(crate) async fn change_item(&mut self, id: i64, input: ItemInput) -> Result<Ticket> {
        let before = self.ticket_to(Right::Create, id).await?;
        let product = self.product_for_sale(input.product_id).await?;
        let mut terms = product.defaults.patched(input.terms).map_err(|it| it.at("terms"))?;
        let mut checks = Checks::default();
        let message = "The ticket has this item. Change its terms instead.";
        checks.require("product_id", product.id != before.product_id, message);
        let stays = before.ends_on.is_none() || terms.subscription.is_some();
        let message = "A subscription can change only to another. Cancel it and create a ticket.";
        checks.require("terms.subscription", stays, message);
        checks.finish()?;
        self.check_sale(&product, &terms, None, before.starts_on).map_err(|it| it.at("terms"))?;

        let place = before.terms.place();
        if place != terms.place() && terms.places.as_ref().is_some_and(|it| it.contains(&place)) {
            terms = terms.at(place);
        }
        let added = Refill::of(&terms);
        // The ledger has the totals of every earlier license of this product on this ticket.
        let sql = "SELECT DISTINCT terms_json FROM sales WHERE ticket_id = $1 \
                   AND product_id IN (SELECT id FROM products WHERE code = $2)";
        let earlier: Vec<Line> = self.all(sql, json!([id, product.code])).await?;
        carry_totals(&earlier, &mut terms).map_err(|it| it.at("terms"))?;
        if product.code != before.product_code {
            // The licenses of another product count from zero.
            let sql = "UPDATE activations SET spent_json = '{}', spent_before_json = '{}' \
                       WHERE ticket_id = $1";
            self.execute(sql, json!([id])).await?;
        }
        let includes = self.included_products(&product).await?;
        self.update("tickets", id, json!({"product_id": product.id, "includes": includes})).await?;
        let detail = json!({
            "before": {"product_id": before.product_id, "terms": before.terms},
            "product_id": product.id, "terms": terms,
        });
        self.audit("ticket.change_item", id, detail).await?;
        let after = Ticket { terms, ..self.ticket(id).await? };
        self.apply_change(&before, after, added).await
    }

    /// The old customer knows the code, so it is replaced. Activations stay.
    pub(crate) async fn transfer_ticket(&mut self, id: i64, to: TransferInput) -> Result<Ticket> {
        let before = self.unrevoked_ticket(Right::Create, id).await?;
        permit(self.actor.is_seller(), "the vendor or a reseller")?;
        let customer = self.customer(to.customer_id).await.map_err(|it| it.at("customer_id"))?;
        if customer.id == before.customer_id {
            return Err(Error::field("customer_id", "This customer has the ticket already."));
        }
        let fields = json!({
            "customer_id": customer.id, "reseller_id": customer.reseller_id, "code": new_code()?,
            "user_id": null, "group_id": null, "admins_only": false,
        });
        self.update("tickets", id, fields).await?;
        let sql = "UPDATE periods SET reseller_id = (SELECT reseller_id FROM tickets WHERE id = $1) \
                   WHERE ticket_id = $1 AND ends_on >= $2";
        self.execute(sql, json!([id, self.today()])).await?;
        if before.public_trial {
            // The trial's own customer only stood in for the buyer.
            let sql = "UPDATE activations SET owner_id = $2 WHERE ticket_id = $1 AND owner_id = \
                       (SELECT customer_id FROM sales WHERE ticket_id = $1 ORDER BY id LIMIT 1)";
            self.execute(sql, json!([id, customer.id])).await?;
        }
        let detail = json!({"before": before.customer_id, "customer_id": customer.id});
        self.audit("ticket.transfer", id, detail).await?;
        let after = self.ticket(id).await?;
        self.end_access_by_code(&before).await?;
        self.host_ticket(&before).await?;
        self.host_ticket(&after).await?;
        self.book_difference(LineKind::Transfer, &before, &after, Refill::default()).await?;
        self.book_periods(&after, LineKind::Transfer).await?;
        self.announce_ticket(&after).await?;
        Ok(after)
    }

    /// Sites keep their licenses and updates. Devices that signed in with the code lose the ticket.
    pub(crate) async fn replace_code(&mut self, id: i64) -> Result<Ticket> {
        self.ticket(id).await?;
        self.actor.require_manager()?;
        self.update("tickets", id, json!({"code": new_code()?})).await?;
        self.audit("ticket.replace_code", id, json!({})).await?;
        let ticket = self.ticket(id).await?;
        self.end_access_by_code(&ticket).await?;
        self.host_ticket(&ticket).await?;
        self.announce_ticket(&ticket).await?;
        Ok(ticket)
    }
}

/// A license counts against its totals through all updates, so the new item's are added.
fn carry_totals(earlier: &[Line], after: &mut Terms) -> Result<()> {
    let earlier = || earlier.iter().map(|line| &line.terms);
    let is_development = |terms: &Terms| terms.devices.map(|_| terms.development == Some(true));
    if earlier().filter_map(is_development).any(|old| is_development(after) == Some(!old)) {
        return Err(Error::field("development", "This cannot change. Create a new ticket."));
    }
    let most = |total: fn(&Terms) -> Option<u64>| earlier().filter_map(total).max().unwrap_or(0);
    after.units = after.units.map(|it| it.saturating_add(most(|it| it.units)));
    after.devices = after.devices.map(|it| it.saturating_add(most(|it| it.devices)));
    let emergencies = earlier().filter_map(|it| it.emergencies).max().unwrap_or(0);
    after.emergencies = after.emergencies.map(|it| it.saturating_add(emergencies));
    after.sold().map(drop)
}

//! A ticket after its sale: changes, refills, renewal, cancellation and revocation.

use license::product::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

use super::allowed::check_allowed;
use super::{
    Actor, Day, Filter, LineKind, List, Product, Right, Schedule, Select, Status, Terms, Ticket,
};
use crate::db::Tx;
use crate::error::{Checks, Error, Result, parse};

/// One period of a subscription. Both days are inclusive.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Period {
    pub id: i64,
    pub starts_on: Day,
    pub ends_on: Day,
    /// Null for the first period.
    pub renewed_on: Option<Day>,
    /// The most that the ticket had in this period.
    pub seats: Option<u32>,
}

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TermsInput {
    /// The terms to change. Null removes a term.
    #[schema(value_type = Terms)]
    pub terms: Map<String, Value>,
}

/// Amounts to add to a ticket's totals.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Refill {
    pub units: Option<u64>,
    pub devices: Option<u64>,
    pub emergencies: Option<u32>,
}

impl Tx {
    pub(crate) async fn periods(&mut self, ticket: i64, filter: &Filter) -> Result<List<Period>> {
        self.ticket(ticket).await?;
        let select = Select::new("SELECT * FROM periods t", "TRUE");
        select.and("ticket_id = ?", ticket).page(self, filter).await
    }

    pub(crate) async fn change_terms(&mut self, id: i64, input: TermsInput) -> Result<Ticket> {
        let mut ticket = self.ticket_to(Right::Create, id).await?;
        let product = self.product(ticket.product_id).await?;
        let terms = ticket.terms.patched(input.terms).map_err(|it| it.at("terms"))?;
        self.check_sale(&product, &terms, Some(&ticket.terms), ticket.starts_on)
            .and_then(|()| check_change(&ticket.terms, &terms))
            .map_err(|it| it.at("terms"))?;
        self.audit("ticket.change", id, json!({"before": ticket.terms, "terms": terms})).await?;
        ticket.terms = terms;
        if ticket.ends_on.is_some() {
            // A running period keeps its highest number of seats. NULL is unlimited.
            let sql = "UPDATE periods SET seats = NULLIF($2, 0) WHERE ticket_id = $1 AND \
                       (starts_on >= $3 OR (ends_on >= $3 AND ($2 = 0 OR seats < $2)))";
            self.execute(sql, json!([id, ticket.terms.seats.unwrap_or(0), self.today()])).await?;
            self.book_changes(&ticket, LineKind::Change).await?;
            return self.advance(ticket).await;
        }
        if ticket.terms.subscription.is_some() {
            ticket.starts_on = ticket.starts_on.max(self.today());
        }
        self.start_ticket(ticket).await
    }

    pub(crate) async fn refill_ticket(&mut self, id: i64, refill: Refill) -> Result<Ticket> {
        let mut ticket = self.ticket_to(Right::Create, id).await?;
        if ticket.status == Status::Expired {
            return Err(Error::Conflict("This ticket has expired. Extend it first.".into()));
        }
        let allowed = self.product(ticket.product_id).await?.allowed;
        check_allowed(&allowed, &parse(json!(refill))?, Some(&Terms::default()))?;
        refill.add_to(&mut ticket.terms)?;
        self.audit("ticket.refill", id, json!(refill)).await?;
        self.advance(ticket).await
    }

    /// Lets a subscription run out. After the deadline it has renewed, and runs out a year later.
    pub(crate) async fn cancel_ticket(&mut self, id: i64) -> Result<Ticket> {
        let mut ticket = self.ticket_to(Right::Cancel, id).await?;
        let (_, end) = ticket.subscription()?;
        if ticket.status == Status::Active {
            (ticket.status, ticket.canceled_on) = (Status::Canceled, Some(self.today()));
            ticket.due_on = Some(end.plus(1));
            self.audit("ticket.cancel", id, json!({"ends_on": end})).await?;
            self.book_changes(&ticket, LineKind::Cancellation).await?;
        }
        self.advance(ticket).await
    }

    pub(crate) async fn resume_ticket(&mut self, id: i64) -> Result<Ticket> {
        let mut ticket = self.ticket_to(Right::Cancel, id).await?;
        let (schedule, end) = ticket.subscription()?;
        if ticket.status == Status::Canceled {
            (ticket.status, ticket.canceled_on) = (Status::Active, None);
            ticket.due_on = Some(schedule.renewal(end, self.today()));
            self.audit("ticket.resume", id, json!({})).await?;
            self.book_changes(&ticket, LineKind::Resumption).await?;
        }
        self.advance(ticket).await
    }

    pub(crate) async fn revoke_ticket(&mut self, id: i64) -> Result<Ticket> {
        let mut ticket = self.current_ticket(id).await?;
        self.actor.require_right(Right::Revoke, ticket.product_group_id)?;
        if ticket.status != Status::Revoked {
            (ticket.status, ticket.revoked_on) = (Status::Revoked, Some(self.today()));
            ticket.due_on = None;
            self.audit("ticket.revoke", id, json!({})).await?;
            self.book_changes(&ticket, LineKind::Revocation).await?;
        }
        self.advance(ticket).await
    }

    /// A ticket after any renewal or expiry that is due. Needs a write transaction.
    pub(crate) async fn current_ticket(&mut self, id: i64) -> Result<Ticket> {
        let ticket = self.ticket(id).await?;
        let is_due = ticket.due_on.is_some_and(|due| due <= self.today());
        if is_due { self.advance(ticket).await } else { Ok(ticket) }
    }

    /// Renews or expires up to 100 tickets, and returns their number.
    pub(crate) async fn advance_due_tickets(&mut self) -> Result<usize> {
        let sql = "SELECT id FROM tickets WHERE due_on <= $1 ORDER BY due_on LIMIT 100";
        let due: Vec<Value> = self.all(sql, json!([self.today()])).await?;
        for row in &due {
            self.current_ticket(row["id"].as_i64().unwrap_or_default()).await?;
        }
        Ok(due.len())
    }

    /// A ticket that is not over for good, and on which the actor has `right`.
    async fn ticket_to(&mut self, right: Right, id: i64) -> Result<Ticket> {
        let ticket = self.current_ticket(id).await?;
        self.actor.require_right(right, ticket.product_group_id)?;
        match (ticket.status, ticket.ends_on) {
            (Status::Revoked, _) | (Status::Expired, Some(_)) => {
                Err(Error::Conflict(format!("This ticket is {}. Create a new one.", ticket.status)))
            }
            _ => Ok(ticket),
        }
    }

    pub(super) fn check_sale(
        &self,
        product: &Product,
        terms: &Terms,
        before: Option<&Terms>,
        start: Day,
    ) -> Result<()> {
        check_allowed(&product.allowed, terms, before)?;
        if terms.sold()?.0.expiration_ms.is_some_and(|end| end <= self.now.max(start.start())) {
            return Err(Error::field(
                "expiration",
                "Enter an end that is in the future and after the start.",
            ));
        }
        Ok(())
    }

    /// Sets the dates of a ticket that has no subscription period yet.
    pub(crate) async fn start_ticket(&mut self, mut ticket: Ticket) -> Result<Ticket> {
        ticket.status = Status::Active;
        if let Some(schedule) = ticket.terms.schedule() {
            self.add_period(&mut ticket, schedule, None).await?;
        } else {
            let end = ticket.terms.sold()?.0.expiration_ms;
            ticket.due_on = end.map(|end| Day::of(WallTime(end.0 - 1)).plus(1));
        }
        self.advance(ticket).await
    }

    /// Applies all that is due and stores the ticket. A late renewal gets the date on which
    /// it was due, so downtime does not change a bill.
    async fn advance(&mut self, mut ticket: Ticket) -> Result<Ticket> {
        let (today, schedule) = (self.today(), ticket.terms.schedule());
        let schedule = schedule.filter(|_| ticket.status == Status::Active);
        while let Some(due) = ticket.due_on.filter(|due| *due <= today) {
            let action = if let Some(schedule) = schedule {
                self.add_period(&mut ticket, schedule, Some(due)).await?;
                "ticket.renew"
            } else {
                (ticket.status, ticket.due_on) = (Status::Expired, None);
                "ticket.expire"
            };
            let detail = json!({"due_on": due, "ends_on": ticket.ends_on});
            self.audit_as(Actor::portal().name, action, ticket.id, detail).await?;
        }
        ticket.cancel_by = schedule.and(ticket.due_on).map(|due| due.plus(-1));
        let fields = json!({
            "terms": ticket.terms, "status": ticket.status, "starts_on": ticket.starts_on,
            "ends_on": ticket.ends_on, "cancel_by": ticket.cancel_by, "due_on": ticket.due_on,
            "canceled_on": ticket.canceled_on, "revoked_on": ticket.revoked_on,
        });
        self.update("tickets", ticket.id, fields).await?;
        self.update_delivery(&mut ticket).await?;
        Ok(ticket)
    }

    async fn add_period(
        &mut self,
        ticket: &mut Ticket,
        schedule: Schedule,
        renewed_on: Option<Day>,
    ) -> Result<()> {
        let start = ticket.ends_on.map_or(ticket.starts_on, |end| end.plus(1));
        let end = schedule.end(start);
        ticket.ends_on = Some(end);
        ticket.due_on = Some(schedule.renewal(end, start.min(self.today())));
        let period = json!({
            "ticket_id": ticket.id, "reseller_id": ticket.reseller_id, "seats": ticket.terms.seats,
            "starts_on": start, "ends_on": end, "renewed_on": renewed_on,
        });
        let period = self.insert("periods", period).await?;
        self.book_period(ticket, period, renewed_on).await
    }
}

impl Ticket {
    fn subscription(&self) -> Result<(Schedule, Day)> {
        let message = "This ticket is not a subscription. Only revocation ends it early.";
        self.terms.schedule().zip(self.ends_on).ok_or(Error::Conflict(message.into()))
    }
}

impl Refill {
    fn add_to(&self, terms: &mut Terms) -> Result<()> {
        let (mut checks, before) = (Checks::default(), terms.clone());
        for (field, total, more) in
            [("units", &mut terms.units, self.units), ("devices", &mut terms.devices, self.devices)]
        {
            let sold = total.is_some() || more.is_none();
            checks.require(field, sold, format!("This ticket does not count {field}."));
            *total = total.map(|total| total.saturating_add(more.unwrap_or(0)));
        }
        if let Some(more @ 1..) = self.emergencies {
            terms.emergencies = Some(more.saturating_add(terms.emergencies.unwrap_or(0)));
        }
        checks.finish()?;
        if *terms == before {
            let field = if terms.devices.is_some() { "devices" } else { "units" };
            return Err(Error::field(field, "Enter an amount to add."));
        }
        terms.sold().map(drop)
    }
}

/// Refuses changes to what the cluster has counted against, or what has been billed.
fn check_change(before: &Terms, after: &Terms) -> Result<()> {
    let mut checks = Checks::default();
    let message = "Only a refill changes this total.";
    checks.require("units", before.units == after.units, message);
    checks.require("devices", before.devices == after.devices, message);
    checks.require("emergencies", before.emergencies == after.emergencies, message);
    let same = before.development.unwrap_or(false) == after.development.unwrap_or(false);
    checks.require("development", same, "This cannot change. Create a new ticket.");
    let same = before.subscription.is_none() || before.schedule() == after.schedule();
    let message = "Its end and notice period cannot change. Cancel it and create a new ticket.";
    checks.require("subscription", same, message);
    checks.finish()
}

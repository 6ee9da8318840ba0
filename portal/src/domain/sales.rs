//! The ledger of sales: dated lines that are never changed or deleted.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::{Actor, Day, Refill, Select, Terms, Ticket};
use crate::db::Tx;
use crate::error::{Checks, Result};

keywords!(
    /// What a line records. A transfer is to another customer or reseller. An import is a
    /// license that was sold without the portal.
    LineKind {
        Sale = "sale",
        Import = "import",
        Renewal = "renewal",
        Change = "change",
        Refill = "refill",
        Transfer = "transfer",
        Cancellation = "cancellation",
        Resumption = "resumption",
        Suspension = "suspension",
        Reinstatement = "reinstatement",
        Revocation = "revocation",
        Correction = "correction",
    }
);

keywords!(
    /// What a line counts.
    Unit {
        Seats = "seats",
        Machines = "machines",
        Licenses = "licenses",
        Units = "units",
        Devices = "devices",
        Emergencies = "emergencies",
    }
);

/// One line of the ledger.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct SaleLine {
    pub id: i64,
    pub booked_on: Day,
    pub kind: LineKind,
    pub ticket_id: i64,
    pub item: String,
    pub customer: String,
    pub reseller: Option<String>,
    pub quantity: i64,
    /// seats, machines, licenses, units, devices or emergencies.
    pub unit: String,
    pub units: Option<i64>,
    pub devices: Option<i64>,
    pub note: Option<String>,
    pub corrects_id: Option<i64>,
}

/// What to add to a line's figures. Negative numbers subtract.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Correction {
    #[serde(default)]
    pub quantity: i64,
    pub units: Option<i64>,
    pub devices: Option<i64>,
    /// The reason.
    pub note: String,
}

/// A line to book for a ticket.
pub(super) struct Booking {
    pub kind: LineKind,
    /// By default today.
    pub day: Option<Day>,
    /// By default the ticket's.
    pub reference: Option<String>,
    pub period: Option<(Day, Day)>,
    pub is_automatic: bool,
    pub note: Option<&'static str>,
    pub quantity: (i64, Unit),
    added: Refill,
}

impl Booking {
    /// A line for `times` the ticket's quantity.
    pub(super) fn of(kind: LineKind, ticket: &Ticket, times: i64) -> Self {
        let (quantity, unit) = ticket.terms.quantity();
        Self {
            kind,
            day: None,
            reference: None,
            period: ticket.first_period(),
            is_automatic: false,
            note: None,
            quantity: (quantity * times, unit),
            added: Refill::default(),
        }
    }

    pub(super) fn adding(self, added: Refill) -> Self {
        Self { added, ..self }
    }

    pub(super) fn refill(ticket: &Ticket, added: Refill) -> Self {
        let amounts = [
            (added.devices, Unit::Devices),
            (added.units, Unit::Units),
            (added.emergencies.map(u64::from), Unit::Emergencies),
        ];
        let first =
            amounts.into_iter().find_map(|(it, unit)| Some((it.filter(|it| *it > 0)?, unit)));
        let quantity = first.map_or((0, Unit::Units), |(amount, unit)| (amount as i64, unit));
        Self { quantity, added, ..Self::of(LineKind::Refill, ticket, 0) }
    }
}

impl Terms {
    /// How much these terms sell, and of what.
    pub(crate) fn quantity(&self) -> (i64, Unit) {
        match self.seats {
            _ if self.is_node_locked() && self.places.is_none() => {
                (self.machines().into(), Unit::Machines)
            }
            Some(seats) => (seats.into(), Unit::Seats),
            None => (1, Unit::Licenses),
        }
    }
}

impl Tx {
    pub(super) async fn book(&mut self, ticket: &Ticket, line: Booking) -> Result<()> {
        let sql = "SELECT reference FROM customers WHERE id = $1";
        let customer: Value =
            self.first(sql, json!([ticket.customer_id])).await?.unwrap_or_default();
        let actor = if line.is_automatic { Actor::portal().name } else { self.actor.name.clone() };
        let order = ticket.reference.as_ref().filter(|_| ticket.ordered_by == ticket.customer_id);
        let row = json!({
            "booked_on": line.day.unwrap_or(self.today()), "kind": line.kind,
            "ticket_id": ticket.id, "product_id": ticket.product_id, "item": ticket.item,
            "customer_id": ticket.customer_id, "customer": ticket.customer,
            "customer_reference": customer["reference"],
            "reseller_id": ticket.reseller_id, "reseller": ticket.reseller,
            "reference": line.reference.as_ref().or(order),
            "quantity": line.quantity.0, "unit": line.quantity.1, "units": line.added.units,
            "devices": line.added.devices, "emergencies": line.added.emergencies,
            "starts_on": line.period.map(|it| it.0), "ends_on": line.period.map(|it| it.1),
            "terms": ticket.terms, "actor": actor, "booked_ms": self.now, "note": line.note,
        });
        self.insert("sales", row).await.map(drop)
    }

    /// Books the difference between two states of a ticket. With another item, customer,
    /// reseller or unit, at the start or end of a subscription, and for a bought public trial, one
    /// line takes back the old quantity and one adds the new.
    pub(crate) async fn book_difference(
        &mut self,
        kind: LineKind,
        before: &Ticket,
        after: &Ticket,
        added: Refill,
    ) -> Result<()> {
        self.book_periods(kind, before, after).await?;
        let account = |it: &Ticket| {
            let plan = (it.terms.subscription.is_some(), it.is_public_trial());
            (it.product_id, it.customer_id, it.reseller_id, it.terms.quantity().1, plan)
        };
        let mut line = Booking::of(kind, after, 1).adding(added);
        if account(before) != account(after) {
            self.book(before, Booking::of(kind, before, -1)).await?;
        } else if before.terms == after.terms {
            return Ok(());
        } else {
            line.quantity.0 -= before.terms.quantity().0;
        }
        self.book(after, line).await
    }

    pub(crate) async fn sale_line(&mut self, id: i64) -> Result<SaleLine> {
        self.actor.require_admin()?;
        Select::new("SELECT * FROM sales t", "TRUE").get(self, "line", id).await
    }

    /// Books a line that corrects another. The ticket does not change.
    pub(crate) async fn correct_sale(
        &mut self,
        id: i64,
        mut input: Correction,
    ) -> Result<SaleLine> {
        self.sale_line(id).await?;
        let mut checks = Checks::default();
        checks.line("note", &mut input.note);
        let amounts = [
            ("quantity", Some(input.quantity)),
            ("units", input.units),
            ("devices", input.devices),
        ];
        for (field, amount) in amounts {
            let fits = amount.is_none_or(|it| it.unsigned_abs() <= 10_u64.pow(15));
            checks.require(field, fits, "Enter a number from -10^15 to 10^15.");
        }
        let changes = amounts.iter().any(|(_, amount)| amount.unwrap_or(0) != 0);
        checks.require("quantity", changes, "Enter the amount to add, such as -5.");
        checks.finish()?;
        let sql = "SELECT ticket_id, product_id, item, customer_id, customer, customer_reference, \
                   reseller_id, reseller, reference, unit, starts_on, ends_on, terms_json \
                   FROM sales WHERE id = $1";
        let mut row: Value = self.first(sql, json!([id])).await?.unwrap_or_default();
        (row["booked_on"], row["kind"]) = (json!(self.today()), json!(LineKind::Correction));
        (row["corrects_id"], row["actor"]) = (json!(id), json!(self.actor.name));
        row["note"] = json!(input.note);
        for (field, amount) in amounts {
            row[field] = json!(amount);
        }
        let correction = self.insert("sales", row).await?;
        self.audit("sale.correct", id, json!(input)).await?;
        self.sale_line(correction).await
    }
}

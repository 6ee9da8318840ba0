//! What is billed for each period of a subscription.
//!
//! `periods` holds the present state. Reports read `period_lines`, whose figures never change.

use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::{Booking, Day, Filter, LineKind, List, Select, Status, Ticket, Unit};
use crate::db::Tx;
use crate::error::{Error, Result};

/// One period of a subscription. Both days are inclusive.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Period {
    pub id: i64,
    pub starts_on: Day,
    pub ends_on: Day,
    /// Null for the first period.
    pub renewed_on: Option<Day>,
    /// The most that the ticket had in this period, with its latest item.
    pub seats: Option<u32>,
}

/// A period from the day on which this line was booked.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct PeriodLine {
    booked_on: Day,
    kind: LineKind,
    ticket_id: i64,
    period_id: i64,
    product_id: i64,
    customer_id: i64,
    reseller_id: Option<i64>,
    status: Status,
    starts_on: Day,
    ends_on: Day,
    renewed_on: Option<Day>,
    /// `None` is unlimited.
    seats: Option<u32>,
    seats_before: Option<u32>,
    quantity: i64,
    quantity_before: Option<i64>,
    unit: Unit,
}

impl PeriodLine {
    /// A running period keeps its highest quantity, unless it gets another item.
    fn resize(&mut self, before: &Ticket, after: &Ticket) {
        let ((held, held_unit), (quantity, unit)) =
            (before.terms.quantity(), after.terms.quantity());
        if self.starts_on >= self.booked_on
            || before.product_id != after.product_id
            || (unit != self.unit && (self.unit, unit) != (Unit::Licenses, Unit::Seats))
        {
            (self.seats, self.quantity, self.unit) = (after.terms.seats, quantity, unit);
        } else if unit == self.unit {
            self.seats = self.seats.zip(after.terms.seats).map(|(old, new)| old.max(new));
            // Releases before 0.1.4 booked no line for added machines.
            let billed = self.quantity.max(if held_unit == unit { held } else { 0 });
            (self.quantity_before, self.quantity) = (Some(billed), billed.max(quantity));
        }
    }
}

impl Tx {
    pub(crate) async fn periods(&mut self, ticket: i64, filter: &Filter) -> Result<List<Period>> {
        self.ticket(ticket).await?;
        // A ticket's new customer does not see the periods that ended under the previous one.
        let customers = self.actor.visible_customers("customer_id");
        let visible =
            format!("EXISTS (SELECT 1 FROM period_lines WHERE period_id = t.id AND {customers})");
        let select = Select::new("SELECT * FROM periods t", &visible);
        select.and("ticket_id = ?", ticket).page(self, filter).await
    }

    /// Adds the first period, or with `renewal` a further one and its line of sale.
    pub(super) async fn add_period(
        &mut self,
        ticket: &mut Ticket,
        (starts_on, ends_on): (Day, Day),
        renewal: Option<(Day, Booking)>,
    ) -> Result<()> {
        ticket.ends_on = Some(ends_on);
        let (renewed_on, sale) = renewal.unzip();
        let period = json!({
            "ticket_id": ticket.id, "reseller_id": ticket.reseller_id, "seats": ticket.terms.seats,
            "starts_on": starts_on, "ends_on": ends_on, "renewed_on": renewed_on,
            "payment": sale.as_ref().map(|it| &it.reference),
        });
        let (quantity, unit) = ticket.terms.quantity();
        let line = PeriodLine {
            booked_on: renewed_on.map_or(self.today(), |day| ticket.booking_day(day)),
            kind: if sale.is_some() { LineKind::Renewal } else { LineKind::Sale },
            ticket_id: ticket.id,
            period_id: self.insert("periods", period).await?,
            product_id: ticket.product_id,
            customer_id: ticket.customer_id,
            reseller_id: ticket.reseller_id,
            status: ticket.status,
            starts_on,
            ends_on,
            renewed_on,
            seats: ticket.terms.seats,
            seats_before: None,
            quantity,
            quantity_before: None,
            unit,
        };
        self.insert("period_lines", json!(line)).await?;
        let Some(mut sale) = sale else { return Ok(()) };
        (sale.day, sale.period) = (Some(line.booked_on), Some((starts_on, ends_on)));
        self.book(ticket, sale).await
    }

    /// For each period that ends on or after a day, a line for today that changes nothing.
    async fn next_lines(
        &mut self,
        ticket: i64,
        from: Day,
        kind: LineKind,
    ) -> Result<Vec<PeriodLine>> {
        let sql = "SELECT l.* FROM periods s JOIN period_lines l \
                   ON l.id = (SELECT MAX(id) FROM period_lines WHERE period_id = s.id) \
                   WHERE s.ticket_id = $1 AND s.ends_on >= $2 ORDER BY s.id";
        let mut lines: Vec<PeriodLine> = self.all(sql, json!([ticket, from])).await?;
        for line in &mut lines {
            (line.booked_on, line.kind) = (self.today(), kind);
            (line.seats_before, line.quantity_before) = (line.seats, Some(line.quantity));
        }
        Ok(lines)
    }

    async fn book_period(&mut self, line: &PeriodLine) -> Result<()> {
        let state =
            json!({"seats": line.seats, "reseller_id": line.reseller_id, "ends_on": line.ends_on});
        self.update("periods", line.period_id, state).await?;
        self.insert("period_lines", json!(line)).await.map(drop)
    }

    /// Adds a line for each running or future period that a change of its ticket affects.
    pub(super) async fn book_periods(
        &mut self,
        kind: LineKind,
        before: &Ticket,
        after: &Ticket,
    ) -> Result<()> {
        // What is added in the days of grace would outlast them with a fallback.
        let outlasts = kind == LineKind::Change && after.terms.perpetual_fallback == Some(true);
        let from =
            after.ends_on.filter(|_| outlasts).map_or(self.today(), |end| end.min(self.today()));
        for unchanged in self.next_lines(after.id, from, kind).await? {
            let &Ticket { product_id, customer_id, status, .. } = after;
            let mut line = PeriodLine { product_id, customer_id, status, ..unchanged.clone() };
            // A period that has begun stays with the reseller whom its customer leaves.
            if line.starts_on >= line.booked_on || before.customer_id != customer_id {
                line.reseller_id = after.reseller_id;
            }
            if (before.product_id, &before.terms) != (product_id, &after.terms) {
                line.resize(before, after);
            }
            if line != unchanged {
                self.book_period(&line).await?;
            }
        }
        Ok(())
    }

    /// Makes `day` the last of the subscription, and credits the periods that would begin later.
    pub(super) async fn end_periods(&mut self, ticket: &mut Ticket, day: Day) -> Result<()> {
        let from = ticket.ends_on.map_or(day, |end| end.min(day.plus(1)));
        for line in self.next_lines(ticket.id, from, LineKind::Correction).await? {
            let is_withdrawn = line.starts_on > day;
            if line.ends_on > day {
                let mut credit = Booking::of(LineKind::Correction, ticket, 0);
                credit.quantity = (if is_withdrawn { -line.quantity } else { 0 }, line.unit);
                credit.period = Some((line.starts_on.max(day.plus(1)), line.ends_on));
                let billed = self.as_billed(ticket, &line).await?;
                credit.note = Some(if is_withdrawn { "period taken back" } else { "days cut" });
                self.book(&billed, credit).await?;
            } else if line.ends_on < day
                && ticket
                    .terms
                    .schedule()
                    .is_some_and(|it| line.ends_on < it.end(line.starts_on, ticket.starts_on))
            {
                let mut added = Booking::of(LineKind::Correction, ticket, 0);
                (added.period, added.note) =
                    (Some((line.ends_on.plus(1), day)), Some("days added"));
                self.book(ticket, added).await?;
            }
            if is_withdrawn {
                let (status, seats) = (Status::Revoked, Some(0));
                self.book_period(&PeriodLine { status, seats, quantity: 0, ..line }).await?;
                let sql = "UPDATE period_lines SET period_id = NULL WHERE period_id = $1";
                self.execute(sql, json!([line.period_id])).await?;
                self.execute("DELETE FROM periods WHERE id = $1", json!([line.period_id])).await?;
            } else if line.ends_on != day {
                self.book_period(&PeriodLine { ends_on: day, ..line }).await?;
            }
        }
        ticket.ends_on = Some(day);
        ticket.reschedule(self.today());
        Ok(())
    }

    /// The ticket with a period's item, and with the customer and reseller who bought the period.
    async fn as_billed(&mut self, ticket: &Ticket, line: &PeriodLine) -> Result<Ticket> {
        #[derive(Deserialize)]
        struct Row {
            customer_id: i64,
            customer: String,
            reseller_id: Option<i64>,
            reseller: Option<String>,
            item: String,
        }
        let sql = "SELECT l.customer_id, c.name AS customer, l.reseller_id, r.name AS reseller, p.item \
                   FROM period_lines l JOIN customers c ON c.id = l.customer_id \
                   LEFT JOIN resellers r ON r.id = l.reseller_id JOIN products p ON p.id = $2 \
                   WHERE l.period_id = $1 ORDER BY l.id LIMIT 1";
        let row = self.first(sql, json!([line.period_id, line.product_id])).await?;
        let Row { customer_id, customer, reseller_id, reseller, item } =
            row.ok_or(Error::NotFound("period"))?;
        Ok(Ticket {
            customer_id,
            customer,
            reseller_id,
            reseller,
            item,
            product_id: line.product_id,
            ..ticket.clone()
        })
    }
}

//! Payments for a subscription, and corrections of its last day.

use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::{Booking, Day, LineKind, Period, Right, Status, Ticket, permit};
use crate::db::Tx;
use crate::error::{Checks, Error, Result};

const DAYS_AHEAD_MAX: i64 = 3_660;

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Payment {
    /// Your invoice or payment number. Without `paid_through`, a number that has renewed this
    /// ticket changes nothing.
    pub reference: Option<String>,
    /// The last day that is paid for; by default one more period. A day that is paid for already
    /// changes nothing, so payments may arrive in any order.
    pub paid_through: Option<Day>,
    /// The reason why `paid_through` replaces the last day, even a later one. Vendor only.
    pub correction: Option<String>,
}

impl Tx {
    /// Adds periods: after the last, or from today if the subscription has lapsed.
    pub(crate) async fn renew_ticket(&mut self, id: i64, mut payment: Payment) -> Result<Ticket> {
        let mut ticket = self.unrevoked_ticket(Right::Create, id).await?;
        let ((schedule, end), today) = (ticket.subscription()?, self.today());
        let mut checks = Checks::default();
        checks.optional_line("reference", &mut payment.reference);
        checks.optional_line("correction", &mut payment.correction);
        let is_near = payment.paid_through <= Some(today.plus(DAYS_AHEAD_MAX));
        checks.require("paid_through", is_near, "Enter a day within ten years of today.");
        checks.finish()?;
        if let Some(reason) = payment.correction {
            return self.correct_end(ticket, payment.paid_through, reason).await;
        }
        let has_lapsed = ticket.status == Status::Expired;
        let paid = "SELECT MIN(id) FROM periods WHERE ticket_id = $1 AND payment = $2";
        let is_known = match (payment.paid_through, &payment.reference) {
            // A payment that is sent again must not undo its correction.
            (Some(day), reference) => {
                let detail = json!({"ends_on": day, "reference": reference});
                day <= end
                    || (has_lapsed && day < today)
                    || (reference.is_some()
                        && self.is_in_audit_log("ticket.renew", id, &detail).await?)
            }
            (None, Some(reference)) => self.number(paid, json!([id, reference])).await?.is_some(),
            (None, None) => false,
        };
        if is_known {
            return Ok(ticket);
        }
        if has_lapsed {
            (ticket.starts_on, ticket.canceled_on) = (today, None);
        } else if ticket.terms.renew_on_payment != Some(true) {
            let why = "This subscription renews automatically. If it is canceled, resume it.";
            return Err(Error::Conflict(why.into()));
        } else if end > today.plus(DAYS_AHEAD_MAX) {
            return Err(Error::Conflict("This subscription is paid for over ten years.".into()));
        }
        ticket.status = ticket.running_status();
        let next = schedule.end(end.plus(1).max(ticket.starts_on), ticket.starts_on);
        let day = payment.paid_through.unwrap_or(next);
        let is_dated = payment.paid_through.is_some();
        self.extend_periods(&mut ticket, (day, is_dated), payment.reference.as_deref()).await?;
        self.audit("ticket.renew", id, json!({"ends_on": day, "reference": payment.reference}))
            .await?;
        self.advance(ticket).await
    }

    async fn correct_end(
        &mut self,
        mut ticket: Ticket,
        day: Option<Day>,
        note: String,
    ) -> Result<Ticket> {
        permit(self.actor.is_vendor(), "the vendor")?;
        if ticket.terms.renew_on_payment != Some(true) {
            let why = "This subscription renews automatically. To end it, cancel it.";
            return Err(Error::Conflict(why.into()));
        }
        let early =
            format!("Enter a day from {} on. To end the ticket, revoke it.", ticket.starts_on);
        let day = day.filter(|day| *day >= ticket.starts_on);
        let day = day.ok_or(Error::field("paid_through", early))?;
        let detail = json!({"before": ticket.ends_on, "ends_on": day, "note": note});
        self.audit("ticket.correct_end", ticket.id, detail).await?;
        ticket.status = ticket.running_status();
        self.set_last_day(&mut ticket, day, None).await?;
        self.advance(ticket).await
    }

    /// Adds periods or takes them back, and books that. `day` is not before the ticket's start.
    pub(crate) async fn set_last_day(
        &mut self,
        ticket: &mut Ticket,
        day: Day,
        payment: Option<&str>,
    ) -> Result<()> {
        let later = "FROM periods WHERE ticket_id = $1 AND starts_on > $2";
        let args = json!([ticket.id, day]);
        for period in self.all::<Period>(&format!("SELECT * {later}"), args.clone()).await? {
            let mut line = Booking::of(LineKind::Correction, ticket, -1);
            line.period = Some((period.starts_on, period.ends_on));
            self.book(ticket, line).await?;
        }
        let sql = format!("DELETE FROM period_lines WHERE period_id IN (SELECT id {later})");
        self.execute(&sql, args.clone()).await?;
        self.execute(&format!("DELETE {later}"), args).await?;
        if ticket.ends_on > Some(day) {
            return self.end_last_period(ticket, day).await;
        }
        self.extend_periods(ticket, (day, true), payment).await
    }

    /// With `may_stretch`, a day within or shortly after the last period's full length adds none.
    async fn extend_periods(
        &mut self,
        ticket: &mut Ticket,
        (day, may_stretch): (Day, bool),
        payment: Option<&str>,
    ) -> Result<()> {
        while let Some(schedule) = ticket.terms.schedule().filter(|_| ticket.ends_on < Some(day)) {
            let start = ticket.ends_on.map(|end| end.plus(1)).filter(|it| *it > ticket.starts_on);
            let sql = "SELECT starts_on FROM periods WHERE ticket_id = $1 AND starts_on >= $2 ORDER BY id";
            let starts = self.column::<Day>(sql, json!([ticket.id, ticket.starts_on])).await?;
            if may_stretch && Some(day) <= start.and(schedule.latest_end(&starts, ticket.starts_on))
            {
                return self.end_last_period(ticket, day).await;
            }
            let start = start.unwrap_or(ticket.starts_on);
            let end = schedule.end(start, ticket.starts_on).min(day);
            let period = self.add_period(ticket, schedule, start, Some(self.today())).await?;
            self.update("periods", period, json!({"payment": payment})).await?;
            self.end_last_period(ticket, end).await?;
            let mut line = Booking::of(LineKind::Renewal, ticket, 1);
            (line.period, line.reference) = (Some((start, end)), payment.map(Into::into));
            self.book(ticket, line).await?;
        }
        Ok(())
    }

    pub(super) async fn end_last_period(&mut self, ticket: &mut Ticket, day: Day) -> Result<()> {
        ticket.ends_on = Some(day);
        ticket.reschedule(self.today());
        let sql = "UPDATE periods SET ends_on = $2 \
                   WHERE id = (SELECT MAX(id) FROM periods WHERE ticket_id = $1)";
        self.execute(sql, json!([ticket.id, day])).await
    }
}

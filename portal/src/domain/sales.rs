//! The ledger of sales: dated lines that are never changed or deleted.
//!
//! Tickets and periods hold the present state. Reports read these lines instead.

use serde_json::json;

use super::{Day, Ticket};
use crate::db::Tx;
use crate::error::Result;

keywords!(
    /// What a line records. A transfer is to another reseller.
    LineKind {
        Sale = "sale",
        Renewal = "renewal",
        Change = "change",
        Transfer = "transfer",
        Cancellation = "cancellation",
        Resumption = "resumption",
        Revocation = "revocation",
    }
);

impl Tx {
    /// Books a new period. A renewal that is late after downtime gets the day on which it was
    /// due, but that of a backdated sale does not enter reports from before the sale.
    pub(super) async fn book_period(
        &mut self,
        ticket: &Ticket,
        period: i64,
        renewed_on: Option<Day>,
    ) -> Result<()> {
        let created_on = ticket.created_at.get(..10).and_then(|day| day.parse().ok());
        let (kind, day) = match renewed_on {
            Some(due) => (LineKind::Renewal, Some(due).max(created_on)),
            None => (LineKind::Sale, Some(self.today())),
        };
        let line = json!({
            "booked_on": day, "kind": kind, "ticket_id": ticket.id, "period_id": period,
            "product_id": ticket.product_id, "customer_id": ticket.customer_id,
            "reseller_id": ticket.reseller_id, "status": ticket.status, "seats": ticket.terms.seats,
        });
        self.insert("sales", line).await.map(drop)
    }

    /// Books a line for each running or future period that differs from its latest line.
    pub(super) async fn book_changes(&mut self, ticket: &Ticket, kind: LineKind) -> Result<()> {
        let sql = "INSERT INTO sales (booked_on, kind, ticket_id, period_id, product_id, \
                   customer_id, reseller_id, status, seats, seats_before) \
                   SELECT $1, $2, s.ticket_id, s.id, l.product_id, l.customer_id, s.reseller_id, \
                   $3, s.seats, l.seats FROM periods s \
                   JOIN sales l ON l.id = (SELECT MAX(id) FROM sales WHERE period_id = s.id) \
                   WHERE s.ticket_id = $4 AND s.ends_on >= $1 AND (l.status <> $3 \
                   OR l.seats IS DISTINCT FROM s.seats \
                   OR l.reseller_id IS DISTINCT FROM s.reseller_id) ORDER BY s.id";
        self.execute(sql, json!([self.today(), kind, ticket.status, ticket.id])).await
    }
}

//! Finds out from the sites' reports whether a ticket is due an automatic refill.

use serde_json::json;

use crate::db::Tx;
use crate::domain::{ActivationState, Ticket, cluster_spelling};
use crate::error::Result;

impl Tx {
    pub(super) async fn refill_after_use(&mut self, id: i64) -> Result<()> {
        let sql = format!(
            r#"SELECT id FROM tickets t WHERE id = $1 AND terms_json LIKE '%"refill_by":%' AND {}"#,
            self.actor.visible_tickets()
        );
        if self.number(&sql, json!([id])).await?.is_some() {
            let mut ticket = self.current_ticket(id).await?;
            if self.refill_if_low(&mut ticket).await? {
                self.update_delivery(&mut ticket).await?;
            }
        }
        Ok(())
    }

    /// Only a valid ticket that is active somewhere is refilled.
    pub(super) async fn refill_if_low(&mut self, ticket: &mut Ticket) -> Result<bool> {
        if ticket.terms.refill_by.is_none() || !ticket.is_valid() {
            return Ok(false);
        }
        let mut sites = self.activations_in_use(ticket.id).await?;
        sites.retain(|it| it.state == ActivationState::Active);
        let used = if sites.is_empty() {
            None
        } else if ticket.terms.is_node_locked() || ticket.terms.hosted.is_some() {
            // Each machine has all the units.
            let product = cluster_spelling(&ticket.product);
            sites.iter().map(|it| it.used.get(&product).map_or(0, |it| it.units)).max()
        } else if ticket.terms.units.is_some() {
            self.spent_except(ticket, 0).await?.units
        } else {
            self.spent_except(ticket, 0).await?.devices
        };
        let Some(used) = used else { return Ok(false) };
        let elsewhere = self.units_in_other_places(ticket).await?;
        self.sell_refill(ticket, used.saturating_add(elsewhere)).await
    }
}

//! What a site needs before it takes a ticket over: a free place, and the units that are left.

use common::code::Code;
use serde_json::json;

use crate::db::Tx;
use crate::domain::{Activation, ActivationState, Place, Ticket, cluster_spelling};
use crate::error::{Error, Result};

impl Ticket {
    pub(super) fn check_not_all_borrowed(&self, site: &Activation) -> Result<()> {
        if let Some(borrowed) = self.borrowed_elsewhere(site.id).max_by_key(|it| &it.until)
            && self.due_at(site)?.is_empty()
        {
            let why = format!(
                "{borrowed} None is left. Return them there and run `trine license sync`, or \
                 activate the ticket after that time."
            );
            return Err(Error::conflict(Code::TicketInUse, why));
        }
        Ok(())
    }
}

impl Tx {
    /// The units used in the other kinds of place. Each kind carries its own count along.
    pub(super) async fn units_in_other_places(&mut self, ticket: &Ticket) -> Result<u64> {
        if ticket.terms.units.is_none() {
            return Ok(0);
        }
        let product = cluster_spelling(&ticket.product);
        let sql = "SELECT * FROM activations WHERE ticket_id = $1 AND account IS NOT NULL";
        let accounts: Vec<Activation> = self.all(sql, json!([ticket.id])).await?;
        let hosted =
            accounts.iter().filter_map(|it| Some(it.used.get(&product)?.units)).max().unwrap_or(0);
        let sql = "SELECT CAST(SUM(units) AS BIGINT) FROM reports WHERE ticket_id = $1 AND series LIKE $2";
        let machines = self
            .number(sql, json!([ticket.id, format!("machine/%/{product}")]))
            .await?
            .unwrap_or(0) as u64;
        let servers = self.spent_except(ticket, 0).await?.units.unwrap_or(0);
        Ok(match ticket.terms.place() {
            Place::Hosted => machines + servers,
            Place::Machine => hosted + servers,
            Place::Cluster | Place::Server => hosted + machines,
        })
    }

    /// Leaves a machine or an account the units that other places have not used.
    pub(super) async fn deduct_other_places(
        &mut self,
        ticket: &Ticket,
        site: &mut Activation,
    ) -> Result<()> {
        let spent @ 1.. = self.units_in_other_places(ticket).await? else { return Ok(()) };
        site.spent_before.units = site.spent_before.units.max(Some(spent));
        self.update("activations", site.id, json!({"spent_before": site.spent_before})).await
    }

    /// Frees the ticket's machine of this name, or its only one, for a user who has the code.
    pub(super) async fn free_lost_machine(&mut self, ticket: &Ticket, name: &str) -> Result<()> {
        ticket.check_own_move()?;
        let mut sites = self.activations_in_use(ticket.id).await?;
        // Of two with one name, the lost one has been silent for longer.
        sites.sort_by_key(|it| it.contact_at.clone());
        let own = |it: &Activation| it.name.clone().filter(|_| it.owner_id == ticket.customer_id);
        let is_lost = |it: &&Activation| match name.trim() {
            "" => sites.len() == 1,
            name => own(it).is_some_and(|it| it.eq_ignore_ascii_case(name)),
        };
        let Some(lost) = sites.iter().find(is_lost) else {
            let names = Vec::from_iter(sites.iter().filter_map(own).take(10)).join(", ");
            let why = format!("Name the lost machine. The ticket is on: {names}.");
            return Err(Error::conflict(Code::ActivationsExhausted, why));
        };
        self.end_activation(
            &mut Activation { uses_move: true, ..lost.clone() },
            ActivationState::Freed,
        )
        .await
    }
}

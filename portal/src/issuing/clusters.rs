//! Binds a ticket to a cluster or a single server.

use common::code::Code;
use common::dates::parse_date;
use license::hosting::Used;
use license::request::ClusterRequest;
use serde::Deserialize;
use serde_json::json;

use super::revisions::{HOLDINGS, Holding};
use crate::db::Tx;
use crate::domain::{Activation, ActivationState, Hosting, Refill, Ticket, cluster_spelling};
use crate::error::{Error, Result};

impl Tx {
    /// The activation for the cluster that sent `request`. `reactivate` withdraws a move.
    pub(super) async fn bind_cluster(
        &mut self,
        ticket: &Ticket,
        request: &ClusterRequest,
        reactivate: bool,
    ) -> Result<Activation> {
        let cluster = request.cluster().to_string();
        match &ticket.site {
            None if !ticket.is_valid() => return Err(ticket.ended()),
            Some(other) if *other != cluster => {
                return Err(Error::conflict(
                    Code::TicketInUse,
                    "Another cluster has activated this ticket. Run `trine license deactivate` \
                     there. If it is destroyed, ask the vendor to record that.",
                ));
            }
            _ => {}
        }
        let site =
            self.cluster_activation(ticket, &cluster, Hosting::of(request.hosting())).await?;
        let active = json!({"state": ActivationState::Active, "ended_at": null, "uses_move": false, "opened_ms": self.now});
        if ticket.site.is_none() {
            self.update("activations", site.id, active).await?;
            self.update("tickets", ticket.id, json!({"cluster": cluster})).await?;
            let ticket = &mut ticket.clone();
            self.refill_if_low(ticket).await?;
            let spent = self.spent_elsewhere(ticket, site.id).await?;
            self.update("activations", site.id, json!({"spent_before": spent})).await?;
            self.continue_trial(ticket, site.id).await?;
            self.forget_borrows(ticket.id, site.id).await?;
            ticket.check_not_all_borrowed(&self.activation(site.id).await?)?;
        } else if site.state == ActivationState::Leaving && reactivate {
            self.update("activations", site.id, active).await?;
            self.audit("ticket.withdraw_move", ticket.id, json!({"cluster": cluster})).await?;
        }
        self.activation(site.id).await
    }

    /// After a move, a trial counts from the first activation, because clusters report no first use.
    async fn continue_trial(&mut self, ticket: &Ticket, site: i64) -> Result<()> {
        let sql = "SELECT activated_at FROM activations WHERE ticket_id = $1 ORDER BY id";
        let dates: Vec<String> = self.column(sql, json!([ticket.id])).await?;
        let ([first, _, ..], Some(_)) = (&dates[..], ticket.terms.trial_days) else {
            return Ok(());
        };
        let used = Used::new(0, Some(parse_date(first).map_err(Error::internal)?));
        let used = json!({"used": {cluster_spelling(&ticket.product): used}});
        self.update("activations", site, used).await?;
        if ticket.due_at(&self.activation(site).await?)?.iter().any(|it| it.has_ended(self.now)) {
            let why = "This ticket's trial has ended. Ask the vendor to extend it.";
            return Err(Error::conflict(Code::TrialEnded, why));
        }
        Ok(())
    }

    /// The ticket's present or earlier activation on a cluster, or else a new one.
    pub(super) async fn cluster_activation(
        &mut self,
        ticket: &Ticket,
        cluster: &str,
        kind: Hosting,
    ) -> Result<Activation> {
        let sql = "SELECT * FROM activations WHERE ticket_id = $1 AND cluster = $2";
        match self.first(sql, json!([ticket.id, cluster])).await? {
            Some(site) => Ok(site),
            None => self.add_activation(ticket, cluster, kind).await,
        }
    }

    /// What the ticket's other clusters have used of its totals. Refuses if nothing is left.
    async fn spent_elsewhere(&mut self, ticket: &Ticket, site: i64) -> Result<Refill> {
        let mut used = self.spent_except(ticket, site).await?;
        *used.units.get_or_insert(0) += self.units_in_other_places(ticket).await?;
        for (name, total, spent) in [
            ("units", ticket.terms.units, used.units),
            ("devices", ticket.terms.devices, used.devices),
        ] {
            if total.is_some_and(|total| Some(total) <= spent) {
                let why =
                    format!("Earlier clusters used all {name} of this ticket. Ask for a refill.");
                return Err(Error::Conflict(why));
            }
        }
        Ok(used)
    }

    /// What the ticket's clusters have used, apart from the activation `site`.
    pub(super) async fn spent_except(&mut self, ticket: &Ticket, site: i64) -> Result<Refill> {
        #[derive(Deserialize)]
        struct Reported {
            units: u64,
            devices: i64,
        }
        let sql = format!(
            "{HOLDINGS} WHERE r.ticket_id = $1 AND r.activation_id <> $2 AND r.product = $3 \
             AND a.machine_json IS NULL AND a.account IS NULL"
        );
        let args = json!([ticket.id, site, cluster_spelling(&ticket.product)]);
        let (mut units, mut devices, mut emergencies) = (0, 0, 0);
        for earlier in self.all::<Holding>(&sql, args).await? {
            let sql = "SELECT CAST(COALESCE(SUM(units), 0) AS BIGINT) AS units, \
                       CAST(COALESCE(SUM(devices + development_devices), 0) AS BIGINT) AS devices \
                       FROM reports WHERE ticket_id = $1 AND series IN ($2, $3)";
            let production = self.production_series(&earlier).await?;
            let args = json!([ticket.id, earlier.usage_series(), production]);
            let reported: Option<Reported> = self.first(sql, args).await?;
            let reported = reported.map_or((0, 0), |it| (it.units, it.devices.max(0) as u64));
            let recorded = self.activation(earlier.activation_id).await?.spent;
            units += reported.0.max(recorded.units.unwrap_or(0));
            // Stations go on issuing what they have drawn.
            let sql =
                "SELECT held FROM reports WHERE series = $1 ORDER BY to_ms DESC, id DESC LIMIT 1";
            let held = self.number(sql, json!([production])).await?.unwrap_or(0);
            devices += reported.1.saturating_add_signed(held).max(recorded.devices.unwrap_or(0));
            emergencies += recorded.emergencies.unwrap_or(0);
        }
        Ok(Refill { units: Some(units), devices: Some(devices), emergencies: Some(emergencies) })
    }
}

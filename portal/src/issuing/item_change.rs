//! What a cluster's sync must do after its ticket got another item.

use serde_json::json;
use trine_activation::Offers;

use super::revisions::{Holding, Revision};
use crate::db::Tx;
use crate::domain::{Activation, ActivationState, Delivery, cluster_spelling};
use crate::error::{Error, Result};

impl Tx {
    /// Marks an offered license as added or replaced. Issues the ticket's products that the cluster
    /// never had, for the containers of that license, and returns them.
    pub(super) async fn follow_item(
        &mut self,
        offered: &Holding,
        root_key: Option<i64>,
        page: &mut Offers,
    ) -> Result<Vec<Holding>> {
        let site = Activation { root_key, ..self.activation(offered.activation_id).await? };
        if site.delivery == Delivery::Confirmed || site.state != ActivationState::Active {
            return Ok(Vec::new());
        }
        let ticket = self.ticket(offered.ticket_id).await?;
        let history = self.history(&site, &offered.product).await?;
        let Some(last) = history.last().filter(|_| ticket.is_valid()) else {
            return Ok(Vec::new());
        };
        let mut products = Vec::from_iter(ticket.products().map(|name| cluster_spelling(name)));
        let sql = "SELECT * FROM revisions WHERE activation_id = $1 ORDER BY id LIMIT 1";
        let first: Option<Revision> = self.first(sql, json!([site.id])).await?;
        let came_later = first.is_some_and(|it| it.line.issued_ms < history[0].line.issued_ms);
        if !products.contains(&offered.product) {
            page.replaced.push(last.line.license.clone());
        } else if came_later && history.iter().all(|it| it.confirmed_at.is_none()) {
            page.added.push(last.line.license.clone());
        }

        let issued = self.latest_revisions(&site).await?;
        products.retain(|product| issued.iter().all(|it| it.product != *product));
        let mut gained = Vec::new();
        for product in products {
            match self.issue(&ticket, &site, &product, last.request()?.as_ref(), false).await {
                Ok(Some(_)) => gained.push(Holding { product, ..offered.clone() }),
                // The offer states the same problem.
                Ok(None) | Err(Error::Conflict(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(gained)
    }
}

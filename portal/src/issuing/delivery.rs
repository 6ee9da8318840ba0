//! The licenses that a site is due, and whether its receipts show that it has them.

use license::addendum::Addendum;
use license::hosting::Placement;
use license::model::Model;
use license::product::{Version, WallTime};
use serde_json::json;
use vendor::directory::Sold;

use crate::db::Tx;
use crate::domain::{
    Activation, ActivationState, Delivery, ERASED_CUSTOMER, IN_USE, Ticket, cluster_spelling,
};
use crate::error::{Error, Result};

/// The terms that one license should have.
#[derive(Clone)]
pub(super) struct Due {
    /// In the vendor's spelling.
    pub name: String,
    pub code: u32,
    pub sold: Sold,
    pub model: Model,
    pub placement: Placement,
    pub borrow_content: bool,
    pub addendum: Addendum,
    /// Known only for a hosted license.
    pub first_use: Option<WallTime>,
}

impl Due {
    /// As clusters spell it.
    pub(super) fn product(&self) -> String {
        cluster_spelling(&self.name)
    }

    pub(super) fn has_ended(&self, now: WallTime) -> bool {
        self.ends_by(self.sold.expiration_ms, &self.model, now)
    }

    /// Whether a revision of this license with these terms is over.
    pub(super) fn ends_by(
        &self,
        expiration: Option<WallTime>,
        model: &Model,
        now: WallTime,
    ) -> bool {
        let trial = self
            .first_use
            .zip(model.usage_period_ms)
            .map(|(start, ms)| start.plus_millis(ms as i64));
        expiration.into_iter().chain(trial).any(|end| end <= now)
    }
}

impl Ticket {
    /// The item's own license first. Any other license at the site is to be revoked.
    pub(super) fn due_at(&self, site: &Activation) -> Result<Vec<Due>> {
        if site.state != ActivationState::Active || self.is_stopped() {
            return Ok(Vec::new());
        }
        let ((mut sold, mut model), spent) = (self.sold()?, site.spent_before);
        let rest = |total: u64, spent: Option<u64>| total.saturating_sub(spent.unwrap_or(0)).max(1);
        model.units = self
            .units_at(site)
            .filter(|total| Some(*total) > spent.units)
            .map(|total| rest(total, spent.units));
        if let Some(quota) = &mut model.devices {
            quota.total = rest(quota.total.into(), spent.devices) as u32;
        }
        model.emergencies = model.emergencies.saturating_sub(spent.emergencies.unwrap_or(0));
        // A cluster cannot be told when a trial began, so a moved trial gets an expiration.
        if model.trial
            && !site.kind.is_local()
            && site.account.is_none()
            && let Some(used) = site.used.get(&cluster_spelling(&self.product))
            && let Some((start, period)) = used.first_use.zip(model.usage_period_ms)
        {
            let end = start.max(sold.activation_ms.unwrap_or(start)).plus_millis(period as i64);
            sold.expiration_ms = Some(end.min(sold.expiration_ms.unwrap_or(end)));
        }
        let (name, code) = (self.product.clone(), self.product_code);
        let mut addendum = self.terms.addendum();
        // The previous customer's site must not learn the name, and nobody has verified a trial user's.
        if site.owner_id == self.customer_id
            && !(self.public_trial && model.trial)
            && !is_placeholder(&self.customer)
        {
            addendum.licensee.clone_from(&self.customer);
        }
        let mut all = vec![Due {
            addendum,
            name,
            code,
            sold,
            model,
            placement: self.terms.placement(),
            borrow_content: model.borrow_max_ms.is_some()
                && self.terms.borrow_content == Some(true),
            first_use: None,
        }];
        for part in &self.includes {
            let mut due = Due { name: part.name.clone(), code: part.code, ..all[0].clone() };
            let version = part.version_max.as_deref().map(Version::parse).transpose();
            due.sold.version_max = version.map_err(Error::internal)?.map(|it| it.to_string());
            due.sold.feature_map = part.feature_map.unwrap_or(0);
            due.sold.text = part.text.clone().unwrap_or_default();
            due.model.units = None;
            due.addendum.prices.clear();
            all.push(due);
        }
        all.retain_mut(|due| {
            let product = due.product();
            let borrowed = self.borrowed_elsewhere(site.id).filter(|it| it.product == product);
            let (sold, borrowed) = (due.sold.seats, borrowed.map(|it| it.seats).sum::<u64>());
            due.sold.seats = u64::from(sold).saturating_sub(borrowed) as u32;
            due.sold.seats > 0 || sold == 0
        });
        for due in &mut all {
            let used = site.used.get(&due.product()).copied().unwrap_or_default();
            match site.account {
                // A hosted cluster is told the use after the installation.
                Some(_) => due.first_use = used.first_use,
                None => due.placement.used = used,
            }
        }
        Ok(all)
    }
}

impl Tx {
    /// Marks an activated ticket as confirmed only while receipts cover its present terms, with any
    /// automatic refill that is due.
    pub(crate) async fn update_delivery(&mut self, ticket: &mut Ticket) -> Result<()> {
        self.refill_if_low(ticket).await?;
        for site in self.activations_in_use(ticket.id).await? {
            self.check_receipts(ticket, site).await?;
        }
        ticket.delivery = self.summarize_delivery(ticket.id).await?;
        Ok(())
    }

    /// Updates one site's delivery. The receipts of a leaving cluster complete its move.
    pub(super) async fn check_receipts(
        &mut self,
        ticket: &Ticket,
        mut site: Activation,
    ) -> Result<()> {
        let (due, latest) = (ticket.due_at(&site)?, self.latest_revisions(&site).await?);
        let is_complete = due.iter().all(|due| latest.iter().any(|it| it.product == due.product()));
        let is_current = latest.iter().all(|last| {
            let fits = match due.iter().find(|due| due.product() == last.product) {
                None => last.revoked,
                Some(due) if last.revoked => due.has_ended(self.now),
                Some(due) => last.sells(due),
            };
            fits && last.confirmed_at.is_some()
        });
        let is_confirmed = is_complete && is_current;
        let delivery = if is_confirmed { Delivery::Confirmed } else { Delivery::Issued };
        self.update("activations", site.id, json!({"delivery": delivery})).await?;
        if is_confirmed && site.state == ActivationState::Leaving {
            self.end_activation(&mut site, ActivationState::Deactivated).await?;
        }
        Ok(())
    }

    pub(super) async fn await_receipt(&mut self, site: &Activation) -> Result<()> {
        self.update("activations", site.id, json!({"delivery": Delivery::Issued})).await?;
        self.summarize_delivery(site.ticket_id).await.map(drop)
    }

    /// Stores the ticket's delivery, which is that of its least advanced site.
    pub(super) async fn summarize_delivery(&mut self, ticket: i64) -> Result<Delivery> {
        let sql = format!(
            "SELECT MAX(CASE WHEN delivery = 'confirmed' THEN 0 ELSE id END) \
             FROM activations WHERE ticket_id = $1 AND {IN_USE}"
        );
        let delivery = match self.number(&sql, json!([ticket])).await? {
            None => Delivery::Open,
            Some(0) => Delivery::Confirmed,
            Some(_) => Delivery::Issued,
        };
        self.update("tickets", ticket, json!({"delivery": delivery})).await?;
        Ok(delivery)
    }
}

/// Whether the portal made up this customer's name, in an erasure or an import.
fn is_placeholder(name: &str) -> bool {
    let is_id = |it: &str| it.len() == 32 && it.bytes().all(|it| it.is_ascii_hexdigit());
    name.starts_with(ERASED_CUSTOMER) || name.strip_prefix("Cluster ").is_some_and(is_id)
}

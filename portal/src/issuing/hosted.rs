//! Issues the licenses of hosted tickets. What the cluster says takes the place of receipts.

use std::collections::BTreeMap;

use common::dates::show_date;
use license::hosting::Used;
use license::product::WallTime;
use license::request::ClusterRequest;
use serde::Deserialize;
use serde_json::json;
use trine_activation::File;
use vendor::directory::LogLine;

use crate::db::Tx;
use crate::domain::{
    Activation, ActivationState, Delivery, Hosting, IN_USE, Status, Ticket, has_term,
};
use crate::error::{Error, Result};

/// A license as its cluster has it.
#[derive(Clone, Copy)]
pub(crate) struct Installed {
    pub serial: u64,
    pub used: Used,
    pub is_removed: bool,
    /// Set only for a revision that the portal does not know.
    pub is_revoked: bool,
    /// Its borrowed seats, and their last end. Set only for a license that no longer serves.
    pub borrowed: Option<(u64, WallTime)>,
}

/// A license that the portal has issued to an account.
#[derive(Deserialize)]
pub(crate) struct HostedLicense {
    pub ticket_id: i64,
    pub license: String,
    /// Of its latest revision.
    pub serial: u64,
    activation_id: i64,
    state: ActivationState,
    product: String,
    used: BTreeMap<String, Used>,
}

impl HostedLicense {
    pub(crate) fn is_active(&self) -> bool {
        self.state == ActivationState::Active
    }

    /// On this and all earlier clusters, as last recorded.
    pub(crate) fn used(&self) -> Used {
        self.used.get(&self.product).copied().unwrap_or_default()
    }
}

impl Tx {
    /// Makes the accounts that match an SQL condition due for a sync.
    pub(crate) async fn request_syncs(&mut self, condition: &str) -> Result<()> {
        let sql =
            format!("UPDATE accounts SET version = version + 1, due_ms = $1 WHERE {condition}");
        self.execute(&sql, json!([self.now])).await
    }

    pub(crate) async fn hosted_activations(&mut self, account: &str) -> Result<Vec<Activation>> {
        let sql = format!("SELECT * FROM activations WHERE account = $1 AND {IN_USE} ORDER BY id");
        self.all(&sql, json!([account])).await
    }

    pub(crate) async fn hosted_licenses(
        &mut self,
        account: &str,
        cluster: &str,
    ) -> Result<Vec<HostedLicense>> {
        let sql = "SELECT a.ticket_id, a.id AS activation_id, a.state, a.used_json, r.license, \
                   r.product, MAX(r.serial) AS serial \
                   FROM activations a JOIN revisions r ON r.activation_id = a.id \
                   WHERE a.account = $1 AND a.cluster = $2 \
                   GROUP BY a.id, r.license, r.product ORDER BY a.id, r.license";
        self.all(sql, json!([account, cluster])).await
    }

    /// Activates the customer's new hosted tickets, and returns all activations of the account.
    pub(crate) async fn open_hosted_activations(
        &mut self,
        customer: i64,
        account: &str,
        request: &ClusterRequest,
    ) -> Result<Vec<Activation>> {
        let sql = "UPDATE accounts SET firm_key_id = (SELECT MAX(id) FROM firm_keys) \
                   WHERE name = $1 AND firm_key_id IS NULL";
        self.execute(sql, json!([account])).await?;
        // A license cannot change its account, so a ticket that changed hands gets a new one.
        let sql = "UPDATE activations SET state = 'leaving' WHERE account = $1 AND state = 'active' \
                   AND (SELECT customer_id FROM tickets WHERE id = ticket_id) <> $2";
        self.execute(sql, json!([account, customer])).await?;
        let sql = &format!(
            "SELECT id FROM tickets t WHERE customer_id = $1 AND cluster IS NULL AND {} ORDER BY id",
            has_term("t", "hosted")
        );
        let cluster = request.cluster().to_string();
        for id in self.column(sql, json!([customer])).await? {
            let ticket = self.current_ticket(id).await?;
            if !ticket.is_valid() || ticket.terms.hosted.is_none() {
                continue;
            }
            let sql = "SELECT * FROM activations WHERE ticket_id = $1 AND account IS NOT NULL \
                       ORDER BY opened_ms DESC, id DESC LIMIT 1";
            let previous: Option<Activation> = self.first(sql, json!([ticket.id])).await?;
            let used = previous.map(|it| it.used).unwrap_or_default();
            let mut site =
                self.add_activation(&ticket, &cluster, Hosting::of(request.hosting())).await?;
            self.deduct_other_places(&ticket, &mut site).await?;
            self.update("activations", site.id, json!({"account": account, "used": used})).await?;
            self.update("tickets", ticket.id, json!({"cluster": cluster})).await?;
        }
        self.hosted_activations(account).await
    }

    /// The activation for a hosted license that a restored portal does not know, and which was
    /// `opened` then. `None` if the ticket never was in this account by the portal's records.
    pub(super) async fn lost_hosted(
        &mut self,
        ticket: &Ticket,
        line: &LogLine,
        (opened, state): (WallTime, ActivationState),
    ) -> Result<Option<Activation>> {
        let (account, cluster) = (line.account.as_ref().map(ToString::to_string), &line.cluster);
        let sql = "SELECT * FROM activations WHERE ticket_id = $1 AND account = $2 \
                   AND cluster = $3 AND opened_ms = $4 ORDER BY id DESC";
        if let Some(site) = self.first(sql, json!([ticket.id, account, cluster, opened])).await? {
            return Ok(Some(site));
        }
        let sql = "SELECT customer_id FROM accounts WHERE name = $1 AND (customer_id = $2 \
                   OR customer_id IN (SELECT customer_id FROM former_owners WHERE ticket_id = $3))";
        let owner = self.number(sql, json!([account, ticket.customer_id, ticket.id])).await?;
        if owner.is_none() {
            return Ok(None);
        }
        let mut fields = json!({
            "account": account, "opened_ms": opened, "customer_id": owner, "owner_id": owner,
        });
        let mut reused = None;
        if state == ActivationState::Active {
            match self.activations_in_use(ticket.id).await?.pop() {
                Some(site) if site.account.is_none() => return Ok(None),
                // The lost one could open only after this one had ended.
                Some(mut site) if site.opened_ms < opened => {
                    self.end_activation(&mut site, ActivationState::Deactivated).await?;
                }
                Some(site) if site.account == account && site.cluster == *cluster => {
                    reused = Some(site)
                }
                Some(_) => return Ok(None),
                None => {}
            }
            self.update("tickets", ticket.id, json!({"cluster": cluster})).await?;
        } else {
            // Its license is revoked, but its use is still to be billed.
            fields["state"] = json!(ActivationState::Deactivated);
            fields["ended_at"] = json!(show_date(WallTime(line.issued_ms)));
        }
        let site = match reused {
            Some(site) => site,
            None => self.add_activation(ticket, cluster, Hosting::Cluster).await?,
        };
        self.update("activations", site.id, fields).await?;
        self.activation(site.id).await.map(Some)
    }

    /// Signs what an activation is due, and returns the packages that its cluster lacks.
    pub(crate) async fn issue_hosted(
        &mut self,
        site: i64,
        request: &ClusterRequest,
        installed: &BTreeMap<String, Installed>,
    ) -> Result<Vec<File>> {
        let mut site = self.activation(site).await?;
        // A restored portal may have lost a change of root, which never goes back.
        let sql = "SELECT MAX(id) FROM firm_keys WHERE id IN (SELECT firm_key_id FROM accounts \
                   WHERE name = $1 UNION SELECT firm_key_id FROM revisions WHERE activation_id = $2)";
        site.root_key = self.number(sql, json!([site.account, site.id])).await?;
        site.removed_licenses =
            installed.iter().filter(|it| it.1.is_removed).map(|it| it.0.clone()).collect();
        let (ticket, mut packages) = (self.current_ticket(site.ticket_id).await?, Vec::new());
        for product in self.products_at(&ticket, &site).await? {
            if self.history(&site, &product).await?.is_empty() {
                self.issue(&ticket, &site, &product, Some(request), true).await?;
            }
            let Some(last) = self.history(&site, &product).await?.pop() else { continue };
            let due = ticket.due_at(&site)?.into_iter().find(|it| it.product() == product);
            let is_unchanged = due.as_ref().is_some_and(|due| !last.revoked && last.sells(due));
            let own = installed.get(&last.line.license);
            let is_ahead = own.is_some_and(|own| own.serial > last.line.serial);
            // Installing it again could double an account that has moved, or undo a revocation.
            if own.is_some_and(|own| own.is_removed || own.is_revoked)
                && due.is_some()
                && !last.revoked
            {
                return Err(Error::Conflict(format!(
                    "The cluster has removed or revoked license {} without the portal's record. \
                     After a restore of the portal, repeat the move, suspension or revocation. \
                     To install it again, suspend and reinstate the ticket.",
                    last.line.license
                )));
            }
            if let Some(own) = own.filter(|_| is_ahead) {
                if last.revoked && ticket.status == Status::Suspended && !own.is_revoked {
                    let why =
                        "The cluster has a reinstatement that the portal has lost. Repeat it.";
                    return Err(Error::Conflict(why.into()));
                }
                // The newer revision stays until the ticket changes.
                let lost = (own.serial, if is_unchanged { i64::MAX } else { 0 });
                if last.lost != Some(lost) {
                    self.update("revisions", last.id, json!({"lost": lost})).await?;
                    let detail = json!({"serial": own.serial});
                    self.audit("ticket.unknown_revision", ticket.id, detail).await?;
                }
            }
            let has_ended = due.is_some_and(|due| due.has_ended(self.now));
            if is_unchanged && (is_ahead || has_ended) {
                continue;
            }
            // The vendor runs these nodes, so replaced ones need nobody's word.
            let issued = self.issue(&ticket, &site, &product, Some(request), true).await?;
            let is_lacking = |issued: &super::Issued| match own {
                Some(own) => own.serial < issued.serial && (issued.is_revoked || !has_ended),
                None => !issued.is_revoked && !has_ended,
            };
            packages.extend(issued.filter(is_lacking).map(|it| it.package));
        }
        Ok(packages)
    }

    /// Keeps what each license has used, for the next cluster, and learns when trials and borrows end.
    pub(crate) async fn record_hosted_use(
        &mut self,
        known: &[HostedLicense],
        installed: &BTreeMap<String, Installed>,
    ) -> Result<()> {
        for license in known {
            let Some(own) = installed.get(&license.license) else { continue };
            if license.used().merge(own.used) != license.used() {
                let mut used = self.activation(license.activation_id).await?.used;
                used.insert(license.product.clone(), license.used().merge(own.used));
                self.update("activations", license.activation_id, json!({"used": used})).await?;
                self.refill_after_use(license.ticket_id).await?;
            }
            if !license.is_active() {
                let site = (license.ticket_id, license.activation_id);
                self.record_borrows(site, &license.product, own.borrowed, false).await?;
            } else if own.used.first_use.is_some() {
                let ticket = self.ticket(license.ticket_id).await?;
                if self
                    .trial_end(&ticket)
                    .await?
                    .is_some_and(|end| ticket.due_ms.is_none_or(|it| end < it))
                {
                    self.advance(ticket).await?;
                }
            }
        }
        Ok(())
    }

    /// Confirms the revisions that the cluster has, and revocations of licenses that it lacks.
    pub(crate) async fn confirm_hosted(
        &mut self,
        sites: &[Activation],
        installed: &BTreeMap<String, Installed>,
    ) -> Result<()> {
        for site in sites {
            let site = self.activation(site.id).await?;
            if site.delivery == Delivery::Confirmed && site.state == ActivationState::Active {
                continue;
            }
            for last in self.latest_revisions(&site).await? {
                let (own, serial) = (installed.get(&last.line.license), last.line.serial);
                if last.confirmed_at.is_none() && own.map_or(last.revoked, |it| it.serial >= serial)
                {
                    let confirmed = json!({"confirmed_at": show_date(self.now)});
                    self.update("revisions", last.id, confirmed).await?;
                    self.audit("ticket.confirm", site.ticket_id, json!({"serial": serial})).await?;
                }
                if site.state == ActivationState::Leaving {
                    let borrowed = own.and_then(|it| it.borrowed);
                    self.record_borrows((site.ticket_id, site.id), &last.product, borrowed, true)
                        .await?;
                }
            }
            let ticket = self.ticket(site.ticket_id).await?;
            self.check_receipts(&ticket, site.clone()).await?;
            self.summarize_delivery(ticket.id).await?;
            if !self.activation(site.id).await?.is_in_use() {
                self.changed_tickets.insert(ticket.id);
            }
        }
        Ok(())
    }
}

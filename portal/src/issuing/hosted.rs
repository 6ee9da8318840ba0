//! Issues the licenses of hosted tickets. What the cluster says takes the place of receipts.

use std::collections::BTreeMap;

use common::dates::show_date;
use license::hosting::Used;
use license::product::WallTime;
use license::report::{Body, Statement, Usage};
use license::request::ClusterRequest;
use serde::Deserialize;
use serde_json::json;
use trine_activation::File;

use super::upload::figures;
use crate::db::Tx;
use crate::domain::{Activation, ActivationState, Day, Delivery, Hosting, IN_USE, Status};
use crate::error::{Error, Result};

/// A license as its cluster has it.
#[derive(Clone, Copy)]
pub(crate) struct Installed {
    pub serial: u64,
    pub used: Used,
    pub is_removed: bool,
    /// Set only for a revision that the portal does not know.
    pub is_revoked: bool,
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
        // A license cannot change its account, so a ticket that changed hands gets a new one.
        let sql = "UPDATE activations SET state = 'leaving' WHERE account = $1 AND state = 'active' \
                   AND (SELECT customer_id FROM tickets WHERE id = ticket_id) <> $2";
        self.execute(sql, json!([account, customer])).await?;
        let sql = r#"SELECT id FROM tickets WHERE customer_id = $1 AND cluster IS NULL
            AND terms_json LIKE '%"hosted":%' ORDER BY id"#;
        let cluster = request.cluster().to_string();
        for id in self.column(sql, json!([customer])).await? {
            let ticket = self.current_ticket(id).await?;
            if !ticket.is_valid() || ticket.terms.hosted.is_none() {
                continue;
            }
            let sql = "SELECT * FROM activations WHERE ticket_id = $1 ORDER BY id DESC LIMIT 1";
            let previous: Option<Activation> = self.first(sql, json!([ticket.id])).await?;
            let used = previous.map(|it| it.used).unwrap_or_default();
            let site =
                self.add_activation(&ticket, &cluster, Hosting::of(request.hosting())).await?;
            self.update("activations", site.id, json!({"account": account, "used": used})).await?;
            self.update("tickets", ticket.id, json!({"cluster": cluster})).await?;
        }
        self.hosted_activations(account).await
    }

    /// Signs what an activation is due, and returns the packages that its cluster lacks.
    pub(crate) async fn issue_hosted(
        &mut self,
        site: i64,
        request: &ClusterRequest,
        installed: &BTreeMap<String, Installed>,
    ) -> Result<Vec<File>> {
        let site = self.activation(site).await?;
        let (ticket, mut packages) = (self.current_ticket(site.ticket_id).await?, Vec::new());
        for product in self.products_at(&ticket, &site).await? {
            if self.history(&site, &product).await?.is_empty() {
                self.issue(&ticket, &site, &product, Some(request), true).await?;
            }
            let Some(last) = self.history(&site, &product).await?.pop() else { continue };
            let due = ticket.due_at(&site)?.into_iter().find(|it| it.product() == product);
            let is_unchanged = due.as_ref().is_some_and(|due| !last.revoked && last.sells(due));
            let own = installed.get(&last.line.entry.license);
            let is_ahead = own.is_some_and(|own| own.serial > last.line.entry.serial);
            // Installing it again could double an account that has moved, or undo a revocation.
            if own.is_some_and(|own| own.is_removed || own.is_revoked)
                && due.is_some()
                && !last.revoked
            {
                return Err(Error::Conflict(format!(
                    "The cluster has removed or revoked license {} without the portal's record. \
                     After a restore of the portal, repeat the move, suspension or revocation. \
                     To install it again, suspend and reinstate the ticket.",
                    last.line.entry.license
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

    /// Keeps what each license has used, for the next cluster.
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
                let (own, serial) =
                    (installed.get(&last.line.entry.license), last.line.entry.serial);
                if last.confirmed_at.is_none() && own.map_or(last.revoked, |it| it.serial >= serial)
                {
                    let confirmed = json!({"confirmed_at": show_date(self.now)});
                    self.update("revisions", last.id, confirmed).await?;
                    self.audit("ticket.confirm", site.ticket_id, json!({"serial": serial})).await?;
                }
            }
            let ticket = self.ticket(site.ticket_id).await?;
            self.check_receipts(&ticket, site.clone()).await?;
            self.summarize_delivery(ticket.id).await?;
            if !self.activation(site.id).await?.is_in_use() {
                self.host_ticket(&ticket).await?;
            }
        }
        Ok(())
    }

    /// Adds a period within one day to that day's row of `series`, unless it has it already.
    pub(crate) async fn add_hosted_usage(
        &mut self,
        series: &str,
        file_id: i64,
        (account, product): (&str, &str),
        (from, to): (WallTime, WallTime),
        usage: &Usage,
    ) -> Result<()> {
        #[derive(Deserialize)]
        struct Row {
            id: i64,
            ticket_id: i64,
            statement: Statement,
        }
        let sql = "SELECT id, ticket_id, statement_json FROM reports WHERE series = $1 \
                   ORDER BY to_ms DESC LIMIT 1";
        let last: Option<Row> = self.first(sql, json!([series])).await?;
        // Seats are pooled by product. As with signed reports, units go to a ticket that sells them.
        let sql = format!(
            r#"SELECT a.* FROM activations a JOIN tickets t ON t.id = a.ticket_id WHERE account = $1
            AND EXISTS (SELECT 1 FROM revisions WHERE activation_id = a.id AND product = $2)
            ORDER BY {IN_USE} DESC, t.status IN ('active', 'canceled') DESC,
            t.terms_json LIKE '%"units":%' DESC, a.id DESC LIMIT 1"#
        );
        let site: Option<Activation> = self.first(&sql, json!([account, product])).await?;
        let is_new = last.as_ref().is_none_or(|last| last.statement.to < to);
        let Some(site) = site.filter(|_| is_new) else { return Ok(()) };
        let last = last.filter(|it| {
            it.ticket_id == site.ticket_id && Day::of(it.statement.from) == Day::of(from)
        });
        let (mut from, mut sum) = (from, usage.clone());
        if let Some(Statement { from: start, body: Body::Usage(old), .. }) =
            last.as_ref().map(|it| &it.statement)
        {
            from = *start;
            sum = Usage {
                granted: sum.granted + old.granted,
                peak_seats: sum.peak_seats.max(old.peak_seats),
                seat_ms: sum.seat_ms.saturating_add(old.seat_ms),
                overdraft_ms: sum.overdraft_ms.saturating_add(old.overdraft_ms),
                units: sum.units.saturating_add(old.units),
                ..Usage::default()
            };
        }
        let statement =
            Statement { from, to, epoch: 0, incomplete_before: None, body: Body::Usage(sum) };
        let mut row = figures(&statement)?;
        (row["from_ms"], row["to_ms"], row["statement"]) =
            (json!(from), json!(to), json!(statement));
        if let Some(last) = last {
            return self.update("reports", last.id, row).await;
        }
        (row["file_id"], row["series"]) = (json!(file_id), json!(series));
        self.add_sale_columns(&mut row, site.ticket_id, product, product).await?;
        row["customer_id"] = json!(site.customer_id);
        self.insert("reports", row).await.map(drop)
    }
}

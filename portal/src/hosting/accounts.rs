//! A customer's account: its share of one hosted cluster.

use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use crate::db::Tx;
use crate::domain::{Actor, Filter, List, Select, Ticket, permit};
use crate::error::{Error, Result};

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Account {
    pub id: i64,
    pub customer_id: i64,
    pub customer: String,
    /// Its name on the cluster.
    pub name: String,
    pub cluster_id: Option<i64>,
    pub cluster: Option<String>,
    /// The cluster that it is moving to.
    pub next_cluster_id: Option<i64>,
    pub next_cluster: Option<String>,
    /// active if its cluster has all changes; otherwise pending, moving or failed.
    pub status: String,
    /// Why it has failed, or what its move waits for. Only the vendor sees it.
    pub message: Option<String>,
    /// The last sync that succeeded.
    pub synced_at: Option<String>,
    /// Whether its licenses are under a root that the vendor has replaced since.
    pub has_old_root: bool,
    #[serde(skip_serializing)]
    pub(super) leaving: bool,
    #[serde(skip_serializing)]
    pub(super) cluster_gone: bool,
    #[serde(skip_serializing)]
    pub(super) version: i64,
    #[serde(skip_serializing)]
    pub(super) failures: u32,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AccountMove {
    /// The account's present cluster cancels a move.
    pub cluster_id: i64,
    /// The present cluster is destroyed. If it still runs, the seats are doubled.
    #[serde(default)]
    pub cluster_gone: bool,
}

/// Where an account's applications connect.
#[derive(Deserialize)]
pub(crate) struct Location {
    /// As in `TRINE_HOST`.
    pub address: String,
    /// PEM; `None` for a public certificate.
    pub ca: Option<String>,
    pub firm_key_id: Option<i64>,
}

impl Tx {
    fn select_accounts(&self) -> Select {
        let sql = "SELECT t.*, (SELECT name FROM customers WHERE id = t.customer_id) AS customer, \
            (SELECT name FROM clusters WHERE id = t.cluster_id) AS cluster, \
            (SELECT name FROM clusters WHERE id = t.next_cluster_id) AS next_cluster, \
            (SELECT COUNT(*) FROM firm_keys WHERE id = t.firm_key_id AND root <> \
            (SELECT root FROM firm_keys ORDER BY id DESC LIMIT 1)) AS has_old_root_flag, \
            CASE WHEN failures > 0 THEN 'failed' WHEN next_cluster_id IS NOT NULL THEN 'moving' \
            WHEN synced_version < version THEN 'pending' ELSE 'active' END AS status FROM accounts t";
        Select::new(sql, &self.actor.visible_customers("t.customer_id"))
    }

    /// Messages name the vendor's servers.
    fn redact(&self, account: Account) -> Account {
        Account { message: account.message.filter(|_| self.actor.is_vendor()), ..account }
    }

    pub(crate) async fn accounts(&mut self, filter: &Filter) -> Result<List<Account>> {
        self.actor.require_manager()?;
        let names = "t.name || ' ' || (SELECT name FROM customers WHERE id = t.customer_id)";
        let List { items, next } = self
            .select_accounts()
            .and("t.customer_id = ?", filter.customer_id)
            .and("t.cluster_id = ?", filter.cluster_id)
            .search(names, filter)
            .page(self, filter)
            .await?;
        Ok(List { items: items.into_iter().map(|it| self.redact(it)).collect(), next })
    }

    pub(crate) async fn account(&mut self, id: i64) -> Result<Account> {
        self.actor.require_manager()?;
        let account = self.select_accounts().get(self, "account", id).await?;
        Ok(self.redact(account))
    }

    /// The customer's account, if it has one and the actor may open it.
    pub(crate) async fn account_of(&mut self, customer: i64) -> Result<Option<Account>> {
        if !self.actor.is_manager() {
            return Ok(None);
        }
        let filter = Filter { customer_id: Some(customer), ..Filter::default() };
        Ok(self.accounts(&filter).await?.items.pop())
    }

    /// Empty unless the actor is of the vendor.
    pub(crate) async fn failed_accounts(&mut self, filter: &Filter) -> Result<Vec<Account>> {
        let select = self.select_accounts().and("1 = ?", i64::from(self.actor.is_vendor()));
        Ok(select.and("failures > ?", 0).page(self, filter).await?.items)
    }

    /// `None` until the customer has an account on a cluster. It checks no rights.
    pub(crate) async fn location(&mut self, customer: i64) -> Result<Option<Location>> {
        let sql = "SELECT c.address, a.firm_key_id, \
                   CASE WHEN c.public_certificate_flag = 0 THEN c.ca END AS ca \
                   FROM accounts a JOIN clusters c ON c.id = a.cluster_id WHERE a.customer_id = $1";
        self.first(sql, json!([customer])).await
    }

    /// Brings deliveries, automatic refills and hosted accounts up to this transaction's changes.
    pub(crate) async fn deliver_changes(&mut self) -> Result<()> {
        // The change may have taken a ticket out of its actor's sight.
        let system = Actor::system(&self.actor.name);
        let actor = std::mem::replace(&mut self.actor, system);
        while let Some(&id) = self.changed_tickets.first() {
            let mut ticket = self.ticket(id).await?;
            self.update_delivery(&mut ticket).await?;
            self.host_ticket(&ticket).await?;
            self.changed_tickets.remove(&id);
        }
        while let Some(customer) = self.changed_customers.pop_first() {
            self.request_sync(customer).await?;
        }
        self.actor = actor;
        Ok(())
    }

    /// Has a hosted ticket installed or updated. A customer's first one opens the account.
    async fn host_ticket(&mut self, ticket: &Ticket) -> Result<()> {
        if ticket.terms.hosted.is_none() {
            return Ok(());
        }
        let sql = "INSERT INTO accounts (customer_id, name, due_ms) VALUES ($1, $2, $3) \
                   ON CONFLICT (customer_id) DO NOTHING";
        let salt =
            self.column::<String>("SELECT salt FROM account_salt", json!([])).await?.concat();
        let name = &web::secret::hash(&format!("{salt} {}", ticket.customer_id))[..16];
        self.execute(sql, json!([ticket.customer_id, name, self.now])).await?;
        self.request_sync(ticket.customer_id).await
    }

    /// Syncs at once, and overwrites the tokens of its devices.
    pub(crate) async fn sync_account(&mut self, id: i64) -> Result<Account> {
        let account = self.account(id).await?;
        permit(self.actor.is_vendor(), "the vendor")?;
        self.resend_devices(account.customer_id).await?;
        self.audit("account.sync", id, json!({})).await?;
        self.account(id).await
    }

    /// Has its licenses issued again under the vendor's newest root.
    pub(crate) async fn change_account_root(&mut self, id: i64) -> Result<Account> {
        self.actor.require_admin()?;
        let account = self.account(id).await?;
        let sql = "UPDATE accounts SET firm_key_id = (SELECT MAX(id) FROM firm_keys) WHERE id = $1";
        self.execute(sql, json!([id])).await?;
        self.request_sync(account.customer_id).await?;
        self.audit("account.change_root", id, json!({})).await?;
        self.account(id).await
    }

    /// Starts, redirects or cancels a move.
    pub(crate) async fn move_account(&mut self, id: i64, to: AccountMove) -> Result<Account> {
        self.actor.require_admin()?;
        let account = self.account(id).await?;
        let target = self.cluster(to.cluster_id).await.map_err(|it| it.at("cluster_id"))?;
        let stays = account.cluster_id == Some(target.id);
        let refuse = |why| Err(Error::field("cluster_id", why));
        if stays && (account.next_cluster_id.is_none() || to.cluster_gone) {
            return refuse("The account is on this cluster. Choose another.");
        }
        let is_counted = stays || account.next_cluster_id == Some(target.id);
        if !is_counted && target.accounts >= target.accounts_max {
            return refuse("This cluster has no room. Raise its limit or choose another.");
        }
        let fields = match account.cluster_id {
            None => json!({"cluster_id": target.id}),
            // Once its removal has begun, the account must be installed again to stay.
            Some(_) => json!({
                "next_cluster_id": (!stays || account.leaving).then_some(target.id),
                "cluster_gone": to.cluster_gone,
            }),
        };
        self.update("accounts", id, fields).await?;
        self.update("accounts", id, json!({"failures": 0, "message": null})).await?;
        self.request_sync(account.customer_id).await?;
        self.audit("account.move", id, json!(to)).await?;
        self.account(id).await
    }
}

//! Webhooks: the addresses that receive each entry of the audit log.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::{AuditEntry, Filter, HOUR, List, Queued, Select};
use crate::db::Tx;
use crate::error::{Error, Result};
use send::webhook;

/// Each one adds a row to every change.
const WEBHOOKS_MAX: i64 = 20;
const OLD_SECRET_SECONDS: i64 = 24 * HOUR;

const SELECT: &str = "SELECT t.id, t.url, t.disabled_flag, \
    (SELECT COUNT(*) FROM messages WHERE webhook_id = t.id AND due_at IS NOT NULL) AS pending, \
    (SELECT COUNT(*) FROM messages WHERE webhook_id = t.id AND status = 'failed') AS failed \
    FROM webhooks t";

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Webhook {
    pub id: i64,
    pub url: String,
    pub disabled: bool,
    /// The number of events that await an attempt.
    pub pending: u64,
    /// The number of events that only a replay sends again.
    pub failed: u64,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct WebhookInput {
    /// HTTPS, or HTTP on loopback.
    pub url: String,
    /// Holds events back until it is enabled again.
    #[serde(default)]
    pub disabled: bool,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct WebhookSecret {
    /// The webhook's id.
    pub id: i64,
    /// Shown only once.
    pub secret: String,
}

impl Tx {
    pub(crate) async fn webhooks(&mut self, filter: &Filter) -> Result<List<Webhook>> {
        self.actor.require_admin()?;
        Select::new(SELECT, "TRUE").page(self, filter).await
    }

    pub(crate) async fn webhook(&mut self, id: i64) -> Result<Webhook> {
        self.actor.require_admin()?;
        Select::new(SELECT, "TRUE").get(self, "webhook", id).await
    }

    pub(crate) async fn create_webhook(&mut self, input: WebhookInput) -> Result<WebhookSecret> {
        self.actor.require_admin()?;
        let (mut row, detail) = self.check_webhook(None, input).await?;
        if self.number("SELECT COUNT(*) FROM webhooks", json!([])).await? >= Some(WEBHOOKS_MAX) {
            let message = format!("The portal takes {WEBHOOKS_MAX} webhooks. Delete one first.");
            return Err(Error::Conflict(message));
        }
        let secret = webhook::new_secret().map_err(Error::internal)?;
        row["secret"] = json!(secret);
        let id = self.insert("webhooks", row).await?;
        self.audit("webhook.create", id, detail).await?;
        Ok(WebhookSecret { id, secret })
    }

    pub(crate) async fn change_webhook(&mut self, id: i64, input: WebhookInput) -> Result<Webhook> {
        self.webhook(id).await?;
        let (row, detail) = self.check_webhook(Some(id), input).await?;
        self.update("webhooks", id, row).await?;
        self.audit("webhook.update", id, detail).await?;
        self.webhook(id).await
    }

    /// The row, and its detail for the audit log. That omits the path, which can hold a token.
    async fn check_webhook(
        &mut self,
        id: Option<i64>,
        WebhookInput { url, disabled }: WebhookInput,
    ) -> Result<(Value, Value)> {
        let url = webhook::parse_url(&url).map_err(|why| Error::field("url", why))?;
        self.require_unique("webhooks", id, "url", url.as_str()).await?;
        let detail = json!({"origin": url.origin().ascii_serialization(), "disabled": disabled});
        Ok((json!({"url": url.as_str(), "disabled": disabled}), detail))
    }

    pub(crate) async fn delete_webhook(&mut self, id: i64) -> Result<()> {
        self.webhook(id).await?;
        self.execute("DELETE FROM webhooks WHERE id = $1", json!([id])).await?;
        self.audit("webhook.delete", id, json!({})).await
    }

    pub(crate) async fn rotate_webhook_secret(&mut self, id: i64) -> Result<WebhookSecret> {
        self.webhook(id).await?;
        let secret = webhook::new_secret().map_err(Error::internal)?;
        let sql = "UPDATE webhooks SET old_secret = secret, old_secret_ends_at = $1, secret = $2 \
                   WHERE id = $3";
        self.execute(sql, json!([self.after(OLD_SECRET_SECONDS), secret, id])).await?;
        self.audit("webhook.rotate_secret", id, json!({})).await?;
        Ok(WebhookSecret { id, secret })
    }

    /// Sends at once all events that have not arrived.
    pub(crate) async fn replay_webhook(&mut self, id: i64) -> Result<Queued> {
        self.webhook(id).await?;
        let queued = self.requeue(&format!("webhook_id = {id} AND status <> 'delivered'")).await?;
        self.audit("webhook.replay", id, json!({"events": queued})).await?;
        Ok(Queued { queued })
    }

    /// After the receiver answered 410 Gone.
    pub(super) async fn disable_webhook(&mut self, id: i64) -> Result<()> {
        if self.receiver(id).await?.is_some() {
            self.update("webhooks", id, json!({"disabled": true})).await?;
            self.audit("webhook.disable", id, json!({})).await?;
        }
        Ok(())
    }

    /// The address and the secrets of a webhook that is enabled.
    pub(crate) async fn receiver(&mut self, id: i64) -> Result<Option<(String, Vec<String>)>> {
        #[derive(Deserialize)]
        struct Row {
            url: String,
            secret: String,
            old_secret: Option<String>,
        }
        let sql = "SELECT url, secret, CASE WHEN old_secret_ends_at > $2 THEN old_secret END \
                   AS old_secret FROM webhooks WHERE id = $1 AND disabled_flag = 0";
        let row: Option<Row> = self.first(sql, json!([id, self.after(0)])).await?;
        Ok(row.map(|row| (row.url, std::iter::once(row.secret).chain(row.old_secret).collect())))
    }

    pub(super) async fn queue_event(&mut self, entry: &AuditEntry) -> Result<()> {
        for webhook in self.all::<Value>("SELECT id FROM webhooks", json!([])).await? {
            let event = json!({"type": entry.action, "timestamp": entry.created_at, "data": entry});
            let message = json!({
                "webhook_id": webhook["id"], "subject": entry.subject, "title": entry.action,
                "content": event.to_string(),
            });
            self.queue(message).await?;
        }
        Ok(())
    }
}

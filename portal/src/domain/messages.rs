//! The outbox: mail and webhook events, their attempts and their retries.
//!
//! A process claims a message by moving its next attempt into the future. If the process stops
//! before it records the outcome, the message is therefore sent again.

use std::time::Duration;

use common::dates::show_date;
use license::product::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::{Filter, List, Select};
use crate::db::Tx;
use crate::error::{Error, Result};
use send::Undelivered;

pub(super) const HOUR: i64 = 3_600;
/// Longer than an attempt and the wait for the write lock.
const CLAIM_SECONDS: i64 = 120;
/// The schedule that Standard Webhooks suggests: ten attempts in about three days.
const RETRY_SECONDS: [i64; 9] =
    [5, 300, 1_800, 2 * HOUR, 5 * HOUR, 10 * HOUR, 14 * HOUR, 20 * HOUR, 24 * HOUR];
const RETRY_AFTER_MAX: Duration = Duration::from_hours(24);
const KEPT_SECONDS: i64 = 30 * 24 * HOUR;

const SELECT: &str = "SELECT t.id, t.webhook_id, COALESCE(t.recipient, w.url) AS recipient, \
    t.subject, t.title, t.created_at, t.status, t.attempts, t.due_at, t.error \
    FROM messages t LEFT JOIN webhooks w ON w.id = t.webhook_id";

keywords!(MessageStatus { Pending = "pending", Delivered = "delivered", Failed = "failed" });

/// A mail, or an event for one webhook.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Message {
    pub id: i64,
    /// Null for a mail.
    pub webhook_id: Option<i64>,
    pub recipient: String,
    /// Such as `ticket/17`.
    pub subject: String,
    /// The type of an event, or the subject line of a mail.
    pub title: String,
    pub created_at: String,
    pub status: MessageStatus,
    pub attempts: u32,
    /// The time of the next attempt.
    pub due_at: Option<String>,
    /// Why the latest attempt failed.
    pub error: Option<String>,
}

/// The number of messages that were put into the outbox.
#[derive(Serialize, ToSchema)]
pub(crate) struct Queued {
    pub queued: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Destination {
    Mail,
    Webhook(i64),
}

/// A message that this process is sending.
#[derive(Deserialize)]
pub(crate) struct Claimed {
    id: i64,
    pub uid: String,
    webhook_id: Option<i64>,
    pub recipient: Option<String>,
    pub title: String,
    pub content: String,
    user_id: Option<i64>,
    link_hours: Option<i64>,
    attempts: usize,
    due_at: String,
}

impl Tx {
    /// All messages, or those of one webhook.
    pub(crate) async fn messages(
        &mut self,
        webhook: Option<i64>,
        filter: &Filter,
    ) -> Result<List<Message>> {
        self.actor.require_admin()?;
        if let Some(id) = webhook {
            self.webhook(id).await?;
        }
        Select::new(SELECT, "TRUE")
            .and("t.webhook_id = ?", webhook)
            .and("t.subject = ?", &filter.subject)
            .search("t.status || ' ' || t.title || ' ' || COALESCE(t.recipient, w.url)", filter)
            .page(self, filter)
            .await
    }

    pub(crate) async fn message(&mut self, id: i64) -> Result<Message> {
        self.actor.require_admin()?;
        Select::new(SELECT, "TRUE").get(self, "message", id).await
    }

    /// Whether the latest attempt failed for any message of the last day.
    pub(crate) async fn has_undelivered_messages(&mut self) -> Result<bool> {
        let sql = "SELECT id FROM messages WHERE created_at > $1 AND error IS NOT NULL LIMIT 1";
        Ok(self.number(sql, json!([self.after(-24 * HOUR)])).await?.is_some())
    }

    pub(crate) async fn replay_message(&mut self, id: i64) -> Result<Message> {
        self.message(id).await?;
        // The address may no longer be the user's.
        if self.requeue(&format!("id = {id} AND user_id IS NULL")).await? == 0 {
            let message = "A password link is not sent twice. Send a new one from the user's page.";
            return Err(Error::Conflict(message.into()));
        }
        self.audit("message.replay", id, json!({})).await?;
        self.message(id).await
    }

    /// Starts the attempts anew for the messages that meet `condition`, and counts them.
    pub(super) async fn requeue(&mut self, condition: &str) -> Result<usize> {
        let sql = format!(
            "UPDATE messages SET status = 'pending', attempts = 0, due_at = $1 \
             WHERE {condition} RETURNING id"
        );
        Ok(self.all::<Value>(&sql, json!([self.after(0)])).await?.len())
    }

    pub(super) async fn queue(&mut self, mut message: Value) -> Result<()> {
        message["uid"] = format!("msg_{}", &web::secret::random()[..32]).into();
        message["status"] = json!(MessageStatus::Pending);
        message["created_at"] = self.after(0).into();
        message["due_at"] = self.after(0).into();
        self.insert("messages", message).await.map(drop)
    }

    pub(crate) async fn due_destinations(&mut self) -> Result<Vec<Destination>> {
        let now = json!([self.after(0)]);
        let sql = "SELECT id FROM webhooks w WHERE disabled_flag = 0 AND \
                   (SELECT MIN(due_at) FROM messages WHERE webhook_id = w.id) <= $1";
        let webhooks = self.column(sql, now.clone()).await?;
        let mut due: Vec<_> = webhooks.into_iter().map(Destination::Webhook).collect();
        let sql = "SELECT id FROM messages WHERE webhook_id IS NULL AND due_at <= $1 LIMIT 1";
        if self.mailer.is_some() && self.number(sql, now).await?.is_some() {
            due.push(Destination::Mail);
        }
        Ok(due)
    }

    /// The longest-waiting messages. The write lock keeps other processes from claiming them too.
    pub(crate) async fn claim_messages(
        &mut self,
        destination: Destination,
        count: usize,
    ) -> Result<Vec<Claimed>> {
        let (destination, seconds) = match destination {
            Destination::Mail => {
                ("webhook_id IS NULL".to_owned(), send::mail::ATTEMPT_MAX.as_secs() as i64)
            }
            Destination::Webhook(id) => (format!("webhook_id = {id}"), 0),
        };
        let sql = format!(
            "UPDATE messages SET due_at = $2, attempts = attempts + 1 WHERE id IN \
             (SELECT id FROM messages WHERE {destination} AND due_at <= $1 \
             ORDER BY due_at, id LIMIT {count}) RETURNING *"
        );
        let args = json!([self.after(0), self.after(seconds + CLAIM_SECONDS)]);
        let mut batch: Vec<Claimed> = self.all(&sql, args).await?;
        for message in &mut batch {
            if let (Some(user), Some(hours)) = (message.user_id, message.link_hours) {
                let path = self.password_link(user, hours).await?.path;
                message.content.push_str(&format!("{}{path}\n", self.require_mailer()?.portal_url));
                // Mail programs would drop a retry, with the only valid link, as a duplicate.
                message.uid.push_str(&format!("_{}", message.attempts));
            }
        }
        Ok(batch)
    }

    /// Records an attempt's outcome, unless the message was replayed or claimed again meanwhile.
    pub(crate) async fn settle_message(
        &mut self,
        message: &Claimed,
        outcome: &Result<(), Undelivered>,
    ) -> Result<()> {
        let sql = "SELECT id FROM messages WHERE id = $1 AND due_at = $2";
        if self.number(sql, json!([message.id, message.due_at])).await?.is_none() {
            return Ok(());
        }
        let Err(Undelivered { reason, retry_after }) = outcome else {
            let fields = json!({"status": MessageStatus::Delivered, "due_at": null, "error": null});
            return self.update("messages", message.id, fields).await;
        };
        let due_at =
            retry_after.zip(RETRY_SECONDS.get(message.attempts - 1)).map(|(asked, wait)| {
                // Up to a tenth more, so that the retries after an outage do not come all at once.
                let jitter = wait * (message.id % 101) / 1_000;
                self.after((wait + jitter).max(asked.min(RETRY_AFTER_MAX).as_secs() as i64))
            });
        let status = if due_at.is_some() { MessageStatus::Pending } else { MessageStatus::Failed };
        let (id, webhook) = (message.id, message.webhook_id);
        tracing::warn!(id, webhook, reason, retry_at = due_at, "cannot deliver a message");
        if let (Some(webhook), None) = (webhook, retry_after) {
            self.disable_webhook(webhook).await?;
        }
        self.update("messages", id, json!({"status": status, "due_at": due_at, "error": reason}))
            .await
    }

    /// Deletes up to 1,000 old messages, including any that could never be attempted.
    pub(crate) async fn expire_messages(&mut self) -> Result<()> {
        let sql = "DELETE FROM messages WHERE id IN (SELECT id FROM messages \
                   WHERE created_at < $1 AND (due_at IS NULL OR due_at < $1) LIMIT 1000)";
        self.execute(sql, json!([self.after(-KEPT_SECONDS)])).await
    }

    /// The time `seconds` from now, as it is stored.
    pub(super) fn after(&self, seconds: i64) -> String {
        show_date(WallTime(self.now.0 + seconds * 1_000))
    }
}

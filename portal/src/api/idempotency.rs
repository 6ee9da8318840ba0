//! Idempotency keys, stored in the transaction of the change that they guard.

use axum::http::request::Parts;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::db::Tx;
use crate::error::{Error, Result};

pub(super) const HEADER: &str = "Idempotency-Key";

pub(super) struct IdempotencyKey {
    name: String,
    request_hash: String,
}

#[derive(Deserialize)]
struct Stored {
    request_hash: String,
    reply: Option<String>,
}

impl IdempotencyKey {
    pub(super) fn of(head: &Parts, body: &Value) -> Result<Option<Self>> {
        let Some(name) = head.headers.get(HEADER) else { return Ok(None) };
        let name = name.to_str().ok().filter(|name| (1..=255).contains(&name.len()));
        let name = name.ok_or(Error::field(HEADER, "Use 1 to 255 ASCII characters."))?.into();
        let mut request = json!([head.method.as_str(), head.uri.path(), body]);
        request.sort_all_objects();
        Ok(Some(Self { name, request_hash: web::secret::hash(&request.to_string()) }))
    }

    pub(super) async fn earlier_reply(&self, tx: &mut Tx) -> Result<Option<Value>> {
        let sql =
            "SELECT request_hash, reply FROM idempotency_keys WHERE user_id = $1 AND name = $2";
        let stored: Option<Stored> = tx.first(sql, json!([tx.actor.user.id, self.name])).await?;
        let Some(stored) = stored else { return Ok(None) };
        if stored.request_hash != self.request_hash {
            return Err(Error::field(HEADER, "This key was used for a different request."));
        }
        let message =
            "This request succeeded before, but its secret is not stored. Create another.";
        let reply = stored.reply.ok_or(Error::Conflict(message.into()))?;
        reply.parse().map(Some).map_err(Error::internal)
    }

    pub(super) async fn store(self, tx: &mut Tx, reply: &Value) -> Result<()> {
        let row = json!({
            "user_id": tx.actor.user.id, "name": self.name, "request_hash": self.request_hash,
            "reply": reply.get("secret").is_none().then(|| reply.to_string()),
            "created_on": tx.today(),
        });
        tx.insert("idempotency_keys", row).await.map(drop)
    }
}

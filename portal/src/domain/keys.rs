//! API keys. A key acts as its user, within its scopes.

use common::dates::show_date;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;
use web::secret;

use super::{Actor, Filter, List, Scope, Select};
use crate::db::Tx;
use crate::error::{Checks, Error, Result};
use crate::portal::Portal;

const IDEMPOTENCY_DAYS: i64 = 30;
pub(super) const SELECT: &str =
    "SELECT t.*, u.email AS \"user\" FROM api_keys t JOIN users u ON u.id = t.user_id";

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Key {
    pub id: i64,
    pub name: String,
    pub user_id: i64,
    pub user: String,
    pub scopes: Vec<Scope>,
    pub created_at: String,
    /// A restore has suspended it. An administrator reinstates it on its page.
    pub suspended: bool,
}

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyInput {
    pub name: String,
    /// The user it acts as; by default the caller.
    pub user_id: Option<i64>,
    pub scopes: Vec<Scope>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct NewKey {
    pub id: i64,
    /// Shown only once.
    pub secret: String,
}

impl Portal {
    pub(crate) async fn key_actor(&self, key: &str) -> Result<Actor> {
        let mut tx = self.read(&Actor::portal()).await?;
        let sql = format!("{SELECT} WHERE t.secret_hash = $1");
        let key: Key = tx.first(&sql, json!([secret::hash(key)])).await?.ok_or_else(|| {
            Error::Unauthorized("Send a valid API key as `Authorization: Bearer KEY`.".into())
        })?;
        if key.suspended {
            let why = "This key was suspended in a restore. An administrator can reinstate it under API keys.";
            return Err(Error::Unauthorized(why.into()));
        }
        let name = format!("{} (key {})", key.user, key.name);
        Ok(Actor { name, scopes: key.scopes, is_key: true, ..tx.enabled_actor(key.user_id).await? })
    }
}

impl Tx {
    pub(crate) async fn keys(&mut self, filter: &Filter) -> Result<List<Key>> {
        self.actor.require_admin()?;
        Select::new(SELECT, "TRUE").search("t.name", filter).page(self, filter).await
    }

    pub(crate) async fn key(&mut self, id: i64) -> Result<Key> {
        self.actor.require_admin()?;
        Select::new(SELECT, "TRUE").get(self, "key", id).await
    }

    pub(crate) async fn create_key(&mut self, mut input: KeyInput) -> Result<NewKey> {
        self.actor.require_admin()?;
        let user = *input.user_id.get_or_insert(self.actor.user.id);
        self.user(user).await.map_err(|it| it.at("user_id"))?;
        let mut checks = Checks::default();
        checks.line("name", &mut input.name);
        checks.require("scopes", !input.scopes.is_empty(), "Choose at least one scope.");
        checks.finish()?;
        let key = format!("trine_portal_{}", secret::random());
        let mut row = json!(input);
        row["secret_hash"] = secret::hash(&key).into();
        row["created_at"] = show_date(self.now).into();
        let id = self.insert("api_keys", row).await?;
        self.audit("key.create", id, json!(input)).await?;
        Ok(NewKey { id, secret: key })
    }

    pub(crate) async fn expire_idempotency_keys(&mut self) -> Result<()> {
        let oldest = self.today().plus(-IDEMPOTENCY_DAYS);
        self.execute("DELETE FROM idempotency_keys WHERE created_on < $1", json!([oldest])).await
    }

    pub(crate) async fn reinstate_key(&mut self, id: i64) -> Result<()> {
        let key = self.key(id).await?;
        self.update("api_keys", id, json!({"suspended": false})).await?;
        self.audit("key.reinstate", id, json!({"name": key.name})).await
    }

    pub(crate) async fn delete_key(&mut self, id: i64) -> Result<()> {
        let key = self.key(id).await?;
        self.execute("DELETE FROM api_keys WHERE id = $1", json!([id])).await?;
        self.audit("key.delete", id, json!({"name": key.name})).await
    }
}

//! The accounts of staff who sign in through an identity provider.

use serde_json::json;
use web::Identity;

use super::{Actor, Role};
use crate::db::Tx;
use crate::error::{Error, Result, parse};
use crate::portal::Portal;

impl Portal {
    /// The provider decides the role at each sign-in. Rights are kept in the portal.
    pub(crate) async fn log_in_by_provider(&self, person: Identity) -> Result<Actor> {
        let role = if person.role == web::Role::Operator { Role::Admin } else { Role::Staff };
        let mut tx = self.write(&Actor::system("single sign-on")).await?;
        let sql = "SELECT id FROM users WHERE sso_issuer = $1 AND sso_subject = $2";
        let id = match tx.number(sql, json!([person.issuer, person.subject])).await? {
            Some(id) => id,
            None => tx.link_account(&person, role).await?,
        };
        let before = tx.enabled_actor(id).await?;
        if !before.is_vendor() {
            return Err(Error::Forbidden("Single sign-on is only for the vendor's staff.".into()));
        }
        if before.user.role != role {
            tx.save("user", Some(id), json!({"role": role})).await?;
        }
        // A password, as from an outage of the provider, would outlast the person's removal there.
        tx.update("users", id, json!({"password_hash": null, "challenge_hash": null})).await?;
        tx.withdraw_links(id).await?;
        let actor = tx.enabled_actor(id).await?;
        let detail = json!({"issuer": person.issuer});
        tx.audit_as(actor.name.clone(), "user.log_in", id, detail).await?;
        tx.commit().await?;
        Ok(actor)
    }
}

impl Tx {
    /// Creates an account, or takes over the one with the person's address.
    async fn link_account(&mut self, person: &Identity, role: Role) -> Result<i64> {
        let Identity { name, issuer, subject, .. } = person;
        let id = match self.seller_with(name).await?.map(|user| user.id) {
            Some(id) => {
                // Some providers let users choose any name, and an address can pass to a successor.
                let sql = "SELECT id FROM users WHERE id = $1 AND sso_issuer = $2";
                if !person.is_verified || self.number(sql, json!([id, issuer])).await?.is_some() {
                    return Err(Error::Conflict(format!(
                        "Another account has the address {name}. Ask an administrator to change \
                         that account's address."
                    )));
                }
                id
            }
            None if name.contains('@') => {
                self.save_user(None, parse(json!({"email": name, "role": role}))?).await?.id
            }
            None => {
                return Err(Error::Forbidden(format!(
                    "The provider sent no verified email address for {name}. Ask its administrator."
                )));
            }
        };
        self.update("users", id, json!({"sso_issuer": issuer, "sso_subject": subject})).await?;
        self.audit("user.link", id, json!({"issuer": issuer})).await?;
        Ok(id)
    }
}

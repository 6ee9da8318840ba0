//! Passwords, and the one-time links that set them.

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use common::dates::show_date;
use serde::Serialize;
use serde_json::json;
use utoipa::ToSchema;
use web::secret;

use super::{Actor, HOUR, Role, User, normal_email};
use crate::db::Tx;
use crate::error::{Error, Result, parse};
use crate::portal::{Client, Portal};

pub(super) const INVITATION_HOURS: i64 = 7 * 24;

/// A one-time link that sets a user's password. It replaces any earlier one.
#[derive(Serialize, ToSchema)]
pub(crate) struct Invitation {
    pub secret: String,
    /// Append this to the portal's URL.
    pub path: String,
    pub expires_at: String,
}

impl Portal {
    pub(crate) async fn log_in(
        &self,
        client: Client,
        email: &str,
        password: &str,
    ) -> Result<Actor> {
        let actor = self.check_password(client, email, password).await?;
        let actor = actor.ok_or(Error::Unauthorized("The email or password is wrong.".into()))?;
        let mut tx = self.write(&actor).await?;
        tx.audit("user.log_in", actor.user.id, json!({"address": client.0})).await?;
        tx.commit().await?;
        Ok(actor)
    }

    /// A user's present role and rights.
    pub(crate) async fn actor(&self, user: i64) -> Result<Actor> {
        self.read(&Actor::portal()).await?.enabled_actor(user).await
    }

    /// The user whose password `token` would set.
    pub(crate) async fn invited(&self, token: &str) -> Result<Actor> {
        self.read(&Actor::portal()).await?.invited(token).await
    }

    pub(crate) async fn accept_invitation(&self, token: &str, password: &str) -> Result<Actor> {
        let actor = self.invited(token).await?;
        let hash = self.hash_password(password).await?;
        let mut tx = self.write(&actor).await?;
        // Another request may have used the link meanwhile.
        tx.invited(token).await?;
        tx.commit_password(hash).await
    }

    pub(crate) async fn change_password(
        &self,
        actor: &Actor,
        client: Client,
        current: &str,
        password: &str,
    ) -> Result<Actor> {
        let checked = self.check_password(client, &actor.user.email, current).await?;
        checked.ok_or(Error::field("current", "This is not your current password."))?;
        let hash = self.hash_password(password).await?;
        self.write(actor).await?.commit_password(hash).await
    }

    /// The first administrator's address and a link for them, until one can sign in.
    pub(crate) async fn setup_invitation(&self) -> Result<Option<(String, Invitation)>> {
        let mut tx = self.write(&Actor::portal()).await?;
        let sql = "SELECT id FROM users WHERE role = 'admin' \
                   AND (password_hash IS NOT NULL OR sso_subject IS NOT NULL)";
        if tx.number(sql, json!([])).await?.is_some() {
            return Ok(None);
        }
        let email = match tx.first_admin().await? {
            Some(id) => tx.user(id).await?.email,
            None => "admin@localhost".to_owned(),
        };
        let invitation = tx.recover_admin(&email).await?;
        tx.commit().await?;
        Ok(Some((email, invitation)))
    }

    async fn check_password(
        &self,
        client: Client,
        email: &str,
        password: &str,
    ) -> Result<Option<Actor>> {
        let (email, password) = (normal_email(email), password.to_owned());
        let mut tx = self.read(&Actor::portal()).await?;
        let user = match tx.user_id(&email).await? {
            Some(id) => Some(tx.user(id).await?).filter(|user| !user.disabled),
            None => None,
        };
        drop(tx);
        let logins = self.logins.clone();
        // The limit is checked in turn, so that parallel guesses cannot all pass it.
        self.with_argon2(move |argon2| {
            logins.check(client)?;
            logins.check(&email)?;
            let hash = user.as_ref().and_then(|user| user.password_hash.as_deref());
            match hash.map(PasswordHash::new).transpose().map_err(Error::internal)? {
                Some(hash) if argon2.verify_password(password.as_bytes(), &hash).is_ok() => {
                    return Ok(user.map(Actor::new));
                }
                Some(_) => {}
                // An unknown address takes as long as a known one.
                None => _ = std::hint::black_box(argon2.hash_password(password.as_bytes())),
            }
            tracing::warn!(address = %client.0, user = user.map(|it| it.id), "wrong password");
            logins.fail(client);
            logins.fail(&email);
            Ok(None)
        })
        .await
    }

    async fn hash_password(&self, password: &str) -> Result<String> {
        if !(12..=256).contains(&password.chars().count()) {
            return Err(Error::field("password", "Use 12 to 256 characters."));
        }
        let password = password.to_owned();
        self.with_argon2(move |argon2| {
            Ok(argon2.hash_password(password.as_bytes()).map_err(Error::internal)?.to_string())
        })
        .await
    }

    async fn with_argon2<T: Send + 'static>(
        &self,
        work: impl FnOnce(Argon2<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let permit = self.hashing.clone().acquire_owned().await.map_err(Error::internal)?;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work(Argon2::default())
        });
        task.await.map_err(Error::internal)?
    }
}

impl Tx {
    pub(crate) async fn invite(&mut self, user: i64) -> Result<Invitation> {
        self.invitee(user).await?;
        self.withdraw_links(user).await?;
        self.audit("user.invite", user, json!({})).await?;
        self.password_link(user, INVITATION_HOURS).await
    }

    /// A user whom the actor may send a password link.
    pub(super) async fn invitee(&mut self, id: i64) -> Result<User> {
        let user = Some(self.managed_user(id).await?).filter(|user| !user.disabled);
        user.ok_or(Error::Conflict("This user is disabled. Enable the user first.".into()))
    }

    /// Ends the user's open link, and any that is still to be mailed.
    pub(super) async fn withdraw_links(&mut self, user: i64) -> Result<()> {
        self.update("users", user, json!({"invitation_hash": null})).await?;
        let sql = "DELETE FROM messages WHERE user_id = $1 AND due_at IS NOT NULL";
        self.execute(sql, json!([user])).await
    }

    pub(super) async fn password_link(&mut self, user: i64, hours: i64) -> Result<Invitation> {
        let (token, expires_at) = (secret::random(), self.after(hours * HOUR));
        let fields =
            json!({"invitation_hash": secret::hash(&token), "invitation_expires_at": expires_at});
        self.update("users", user, fields).await?;
        Ok(Invitation { path: format!("/invite?token={token}"), secret: token, expires_at })
    }

    /// Invites an administrator, who is created or enabled if necessary.
    pub(crate) async fn recover_admin(&mut self, email: &str) -> Result<Invitation> {
        let user = match self.user_id(email).await? {
            Some(id) => self.managed_user(id).await?,
            None => {
                self.save_user(None, parse(json!({"email": email, "role": Role::Admin}))?).await?
            }
        };
        if user.role != Role::Admin {
            return Err(Error::field("email", "This user has another role. Use a new address."));
        }
        if user.disabled {
            self.save("user", Some(user.id), json!({"disabled": false})).await?;
        }
        self.invite(user.id).await
    }

    pub(super) async fn enabled_actor(&mut self, user: i64) -> Result<Actor> {
        let user = Some(self.user(user).await?).filter(|user| !user.disabled);
        user.map(Actor::new).ok_or(Error::Unauthorized("This account is disabled.".into()))
    }

    async fn invited(&mut self, token: &str) -> Result<Actor> {
        let sql = "SELECT id FROM users WHERE invitation_hash = $1 AND invitation_expires_at > $2";
        let user = self.number(sql, json!([secret::hash(token), show_date(self.now)])).await?;
        let message = "This link was used or has expired. Ask for a new one.";
        self.enabled_actor(user.ok_or(Error::Unauthorized(message.into()))?).await
    }

    async fn commit_password(mut self, hash: String) -> Result<Actor> {
        let user = self.actor.user.id;
        self.update("users", user, json!({"password_hash": hash})).await?;
        self.withdraw_links(user).await?;
        self.audit("user.set_password", user, json!({})).await?;
        let actor = self.enabled_actor(user).await?;
        self.commit().await?;
        Ok(actor)
    }
}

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
    /// Signs in if the password is that of one user, or of the chosen `user`. Otherwise the person must
    /// choose among the users that are returned. A user with a second factor has yet to show it.
    pub(crate) async fn log_in(
        &self,
        client: Client,
        (email, password): (&str, &str),
        user: Option<i64>,
    ) -> Result<Vec<Actor>> {
        let mut actors = self.check_password(client, email, password).await?;
        actors.retain(|actor| user.is_none_or(|id| id == actor.user.id));
        if let [actor] = actors.as_slice()
            && !actor.user.has_second_factor
        {
            let mut tx = self.write(actor).await?;
            tx.audit("user.log_in", actor.user.id, json!({"address": client.0})).await?;
            tx.commit().await?;
        }
        let wrong = Error::Unauthorized("The email or password is wrong.".into());
        if actors.is_empty() { Err(wrong) } else { Ok(actors) }
    }

    /// A user's present role and rights.
    pub(crate) async fn actor(&self, user: i64) -> Result<Actor> {
        self.read(&Actor::portal()).await?.enabled_actor(user).await
    }

    /// The user whose password `token` would set.
    pub(crate) async fn invited(&self, token: &str) -> Result<Actor> {
        self.read(&Actor::portal()).await?.invited(token).await
    }

    pub(crate) async fn accept_invitation(
        &self,
        token: &str,
        password: &str,
        removes_devices: bool,
    ) -> Result<Actor> {
        let actor = self.invited(token).await?;
        let hash = self.hash_password(password).await?;
        let mut tx = self.write(&actor).await?;
        // Another request may have used the link meanwhile.
        tx.invited(token).await?;
        let sql = "SELECT invitation_recovers_flag FROM users WHERE id = $1";
        if actor.user.has_second_factor && tx.number(sql, json!([actor.user.id])).await? == Some(1)
        {
            tx.clear_second_factor(actor.user.id).await?;
        }
        tx.commit_password(hash, removes_devices).await
    }

    pub(crate) async fn change_password(
        &self,
        actor: &Actor,
        client: Client,
        current: &str,
        password: &str,
        removes_devices: bool,
    ) -> Result<Actor> {
        self.confirm_password(actor, client, current).await?;
        let hash = self.hash_password(password).await?;
        self.write(actor).await?.commit_password(hash, removes_devices).await
    }

    pub(super) async fn confirm_password(
        &self,
        actor: &Actor,
        client: Client,
        current: &str,
    ) -> Result<()> {
        let checked = self.check_password(client, &actor.user.email, current).await?;
        let checked = checked.iter().find(|it| it.user.id == actor.user.id);
        checked.ok_or(Error::field("current", "This is not your current password.")).map(drop)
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

    /// The users who have this address and password.
    async fn check_password(
        &self,
        client: Client,
        email: &str,
        password: &str,
    ) -> Result<Vec<Actor>> {
        let (email, password) = (normal_email(email), password.to_owned());
        let mut users = self.read(&Actor::portal()).await?.users_with(&email).await?;
        users.retain(|user| !user.disabled && user.has_password);
        let logins = self.logins.clone();
        // The limit is checked in turn, so that parallel guesses cannot all pass it.
        self.with_argon2(move |argon2| {
            logins.check(client)?;
            logins.check(&email)?;
            if users.is_empty() {
                // An unknown address takes as long as a known one.
                _ = std::hint::black_box(argon2.hash_password(password.as_bytes()));
            }
            let (first, mut actors) = (users.first().map(|user| user.id), Vec::new());
            // A customer can set its own user's password, and so try it on the others.
            for user in users.into_iter().filter(|it| logins.check(("user", it.id)).is_ok()) {
                let hash = PasswordHash::new(user.password_hash.as_deref().unwrap_or_default());
                match argon2.verify_password(password.as_bytes(), &hash.map_err(Error::internal)?) {
                    Ok(()) => actors.push(Actor::new(user)),
                    Err(_) => logins.fail(("user", user.id)),
                }
            }
            if actors.is_empty() {
                tracing::warn!(address = %client.0, user = first, "wrong password");
                logins.fail(client);
                logins.fail(&email);
            }
            Ok(actors)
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
        let fields = json!({
            "invitation_hash": secret::hash(&token), "invitation_expires_at": expires_at,
            "invitation_recovers": false,
        });
        self.update("users", user, fields).await?;
        Ok(Invitation { path: format!("/invite?token={token}"), secret: token, expires_at })
    }

    /// Invites an administrator, who is created or enabled if necessary. Using the link removes any
    /// second factor.
    pub(crate) async fn recover_admin(&mut self, email: &str) -> Result<Invitation> {
        let user = match self.seller_with(email).await? {
            Some(user) => self.managed_user(user.id).await?,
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
        let invitation = self.invite(user.id).await?;
        self.update("users", user.id, json!({"invitation_recovers": true})).await?;
        Ok(invitation)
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

    /// Whoever knew the old password may have signed in a device.
    async fn commit_password(mut self, hash: String, removes_devices: bool) -> Result<Actor> {
        let user = self.actor.user.id;
        if removes_devices {
            self.end_devices_of(user).await?;
        }
        self.update("users", user, json!({"password_hash": hash, "challenge_hash": null})).await?;
        self.withdraw_links(user).await?;
        self.audit("user.set_password", user, json!({})).await?;
        let actor = self.enabled_actor(user).await?;
        self.commit().await?;
        Ok(actor)
    }
}

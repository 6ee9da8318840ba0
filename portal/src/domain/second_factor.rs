//! The second factor of a sign-in: codes from an authenticator app (RFC 6238), and recovery codes.

use serde::{Deserialize, Serialize};
use serde_json::json;
use totp_rs::{Builder, Secret};
use utoipa::ToSchema;
use web::secret;

use super::Actor;
use crate::db::Tx;
use crate::error::{Error, Result};
use crate::portal::{Client, Portal};

const CHALLENGE_SECONDS: i64 = 600;
const RECOVERY_CODES: usize = 10;
/// After so many wrong codes in a row, only recovery codes work. A rate limit alone would let
/// six digits be guessed within months.
const FAILURES_MAX: u32 = 20;

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    /// Administrators and staff who sign in with a password need a second factor.
    pub require_second_factor: bool,
}

/// A second factor that is not confirmed yet. Its form carries the seed, which is never stored.
pub(crate) struct Enrollment {
    pub seed: String,
}

impl Enrollment {
    fn secret(&self) -> String {
        secret::hash(&format!("key {}", self.seed))[..40].into()
    }

    /// As authenticator apps take it.
    pub(crate) fn key(&self) -> Result<String> {
        Ok(decode(&self.secret())?.to_base32())
    }

    /// Each has 80 bits.
    pub(crate) fn recovery_codes(&self) -> Vec<String> {
        let digests = (0..RECOVERY_CODES).map(|it| secret::hash(&format!("{it} {}", self.seed)));
        digests.map(|it| [&it[..5], &it[5..10], &it[10..15], &it[15..20]].join("-")).collect()
    }
}

#[derive(Deserialize)]
struct Stored {
    id: i64,
    totp_secret: String,
    totp_step: u64,
    totp_failures: u32,
    recovery_codes: Vec<String>,
}

impl Portal {
    /// A token which shows for some minutes that the actor has entered the password.
    pub(crate) async fn start_second_factor(&self, actor: &Actor) -> Result<String> {
        let (mut tx, token) = (self.write(actor).await?, secret::random());
        if tx.enabled_actor(actor.user.id).await?.stamp != actor.stamp {
            return Err(sign_in_again());
        }
        let fields = json!({
            "challenge_hash": secret::hash(&token),
            "challenge_expires_at": tx.after(CHALLENGE_SECONDS),
        });
        tx.update("users", actor.user.id, fields).await?;
        tx.commit().await.map(|()| token)
    }

    /// Completes a sign-in. Also returns whether it took a recovery code.
    pub(crate) async fn check_second_factor(
        &self,
        client: Client,
        token: &str,
        code: &str,
    ) -> Result<(Actor, bool)> {
        self.logins.check(client)?;
        let mut tx = self.write(&Actor::portal()).await?;
        let sql = "SELECT * FROM users WHERE challenge_hash = $1 AND challenge_expires_at > $2";
        let user = tx.first(sql, json!([secret::hash(token), tx.after(0)])).await?;
        let mut user: Stored =
            user.ok_or_else(sign_in_again).inspect_err(|_| self.logins.fail(client))?;
        tx.actor = tx.enabled_actor(user.id).await?;
        let (hash, is_locked) = (recovery_hash(code), user.totp_failures >= FAILURES_MAX);
        let is_recovery = user.recovery_codes.extract_if(.., |it| *it == hash).count() > 0;
        let step = tx.step_of(&user.totp_secret, code)?;
        let step = step.filter(|it| *it > user.totp_step && !is_locked);
        if step.is_none() && !is_recovery {
            self.logins.fail(client);
            if is_locked {
                let why = "Too many codes were wrong. Enter a recovery code, or ask an \
                           administrator to remove your second factor. Then change your password.";
                return Err(Error::field("code", why));
            }
            tx.update("users", user.id, json!({"totp_failures": user.totp_failures + 1})).await?;
            tx.audit("user.wrong_code", user.id, json!({"address": client.0})).await?;
            tx.commit().await?;
            return Err(wrong_code());
        }
        let fields = json!({
            "totp_step": step.unwrap_or(user.totp_step), "totp_failures": 0,
            "recovery_codes": user.recovery_codes, "challenge_hash": null,
        });
        tx.update("users", user.id, fields).await?;
        let detail = json!({"address": client.0, "recovery_code": is_recovery});
        tx.audit("user.log_in", user.id, detail).await?;
        let actor = tx.actor.clone();
        tx.commit().await.map(|()| (actor, is_recovery))
    }

    /// Gives the actor a new second factor, which a code confirms, or removes it.
    pub(crate) async fn set_second_factor(
        &self,
        (actor, client): (&Actor, Client),
        password: &str,
        new: Option<(&Enrollment, &str)>,
    ) -> Result<Actor> {
        self.confirm_password(actor, client, password).await?;
        let (mut tx, id) = (self.write(actor).await?, actor.user.id);
        if let Some((new, code)) = new {
            let step = tx.step_of(&new.secret(), code)?.ok_or_else(wrong_code)?;
            let hashes = Vec::from_iter(new.recovery_codes().iter().map(|it| recovery_hash(it)));
            let fields = json!({
                "totp_secret": new.secret(), "totp_step": step, "totp_failures": 0,
                "recovery_codes": hashes, "challenge_hash": null,
            });
            tx.update("users", id, fields).await?;
            tx.audit("user.set_second_factor", id, json!({})).await?;
        } else if tx.needs_second_factor().await? {
            return Err(Error::Conflict(
                "Staff must have a second factor. Replace it instead.".into(),
            ));
        } else {
            tx.clear_second_factor(id).await?;
        }
        let actor = tx.enabled_actor(id).await?;
        tx.commit().await.map(|()| actor)
    }
}

impl Tx {
    pub(crate) async fn settings(&mut self) -> Result<Settings> {
        self.actor.require_admin()?;
        let sql = "SELECT require_second_factor_flag FROM settings";
        Ok(self.first(sql, json!([])).await?.unwrap_or_default())
    }

    pub(crate) async fn save_settings(&mut self, input: Settings) -> Result<Settings> {
        self.actor.require_admin()?;
        let id = self.number("SELECT id FROM settings", json!([])).await?;
        self.save("setting", id, json!(input)).await.map(|_| input)
    }

    /// Whether the actor must have one. With single sign-on, the provider asks for it.
    pub(crate) async fn needs_second_factor(&mut self) -> Result<bool> {
        let sql = "SELECT id FROM settings WHERE require_second_factor_flag = 1";
        let applies = self.actor.is_vendor() && self.actor.user.has_password;
        Ok(applies && self.number(sql, json!([])).await?.is_some())
    }

    pub(crate) async fn remove_second_factor(&mut self, id: i64) -> Result<()> {
        match self.managed_user(id).await?.has_second_factor {
            true => self.clear_second_factor(id).await,
            false => Ok(()),
        }
    }

    pub(super) async fn clear_second_factor(&mut self, id: i64) -> Result<()> {
        let fields = json!({"totp_secret": null, "recovery_codes": [], "challenge_hash": null});
        self.update("users", id, fields).await?;
        self.audit("user.remove_second_factor", id, json!({})).await
    }

    /// The time step of a code, if that is the present one or next to it.
    fn step_of(&self, secret: &str, code: &str) -> Result<Option<u64>> {
        let totp = Builder::new().with_secret(decode(secret)?).with_skew(1).build();
        let seconds = self.now.0.unsigned_abs() / 1_000;
        Ok(totp.map_err(Error::internal)?.check(&input::to_code(code, 6), seconds))
    }
}

fn decode(secret: &str) -> Result<Secret> {
    Ok(Secret::new(hex::decode(secret).map_err(Error::internal)?.into()))
}

fn recovery_hash(typed: &str) -> String {
    secret::hash(&input::to_code(typed, 20))
}

fn wrong_code() -> Error {
    let why = "This code is wrong or was used. Enter the next one, and check your device's clock.";
    Error::field("code", why)
}

fn sign_in_again() -> Error {
    Error::Unauthorized("This sign-in has expired. Enter your password again.".into())
}

//! Logins and bearer tokens. A token is a JWT, so a client can read its expiry and scopes. It
//! survives a restart of the agent, but not a change of the password or the loss of a scope.

use std::collections::BTreeMap;
use std::sync::Mutex;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::header::{AUTHORIZATION, CACHE_CONTROL};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::hmac::{self, HMAC_SHA256, Key};
use ring::rand::{self, SystemRandom};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::accounts::Account;
use super::logouts::Logouts;
use super::{Problem, Shared, no_token, parse};
use crate::caller::{Caller, Owner};
use crate::{Uptime, lock};

const TOKEN_SECONDS: i64 = 8 * 3_600;
/// A source is locked out for the rest of the window after this many failures in it.
const FAILURES_MAX: u32 = 10;
const FAILURE_WINDOW_MS: u64 = 60_000;
const FAILING_SOURCES_MAX: usize = 4_096;

pub(super) struct Logins {
    accounts: Vec<Account>,
    key: Key,
    logouts: Logouts,
    /// Each source's first failure and count of failures.
    failures: Mutex<BTreeMap<Owner, (u64, u32)>>,
}

#[derive(Deserialize)]
struct Login {
    name: String,
    password: String,
}

#[derive(Serialize, Deserialize)]
struct Claims {
    name: String,
    iat: i64,
    exp: i64,
    /// Tells one login from another. This and `scope` are absent from older tokens.
    #[serde(default)]
    nonce: String,
    #[serde(default)]
    scope: Vec<String>,
}

pub(super) async fn log_in(
    State(manager): Shared,
    Extension(caller): Extension<Caller>,
    body: Bytes,
) -> Result<Response, Problem> {
    let (login, logins, now) = (parse::<Login>(&body)?, &manager.logins, Uptime::SYSTEM.millis());
    let mut failures = lock(&logins.failures);
    failures.retain(|_, (since, _)| now < *since + FAILURE_WINDOW_MS);
    if failures.len() >= FAILING_SOURCES_MAX
        || failures.get(&caller.owner).is_some_and(|(_, count)| *count >= FAILURES_MAX)
    {
        return Err(Problem::new(
            StatusCode::TOO_MANY_REQUESTS,
            "too many failed logins; wait a minute",
        ));
    }
    let Some(token) = logins.issue(login, manager.leases.date_ms()) else {
        tracing::warn!(source = ?caller.owner, "ctrlX login failed");
        failures.entry(caller.owner).or_insert((now, 0)).1 += 1;
        return Err(Problem::new(StatusCode::UNAUTHORIZED, "the name or password is wrong"));
    };
    let body = Json(json!({ "access_token": token, "token_type": "Bearer" }));
    Ok((StatusCode::CREATED, [(CACHE_CONTROL, "no-store")], body).into_response())
}

/// Answers 200 for an invalid token too, as the specification does.
pub(super) async fn validity(State(manager): Shared, headers: HeaderMap) -> Json<Value> {
    Json(json!({ "valid": manager.logins.account(&headers, manager.leases.date_ms()).is_some() }))
}

pub(super) async fn log_out(
    State(manager): Shared,
    headers: HeaderMap,
) -> Result<StatusCode, Problem> {
    let (logins, now_ms) = (&manager.logins, manager.leases.date_ms());
    let token = bearer(&headers).ok_or_else(no_token)?;
    if logins.fixed(token).is_some() {
        return Err(Problem::invalid("a fixed token ends only when it leaves the accounts file"));
    }
    let (_, Claims { name, nonce, exp, .. }) = logins.verify(token, now_ms).ok_or_else(no_token)?;
    spawn_blocking(move || manager.logins.logouts.add(name, nonce, exp, now_ms / 1_000))
        .await
        .map_err(Problem::internal)??;
    Ok(StatusCode::NO_CONTENT)
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

impl Logins {
    pub(super) fn new(accounts: Vec<Account>, secret: &[u8], logouts: Logouts) -> Self {
        Self { accounts, key: Key::new(HMAC_SHA256, secret), logouts, failures: Mutex::default() }
    }

    /// The account whose valid token a request carries.
    pub(super) fn account(&self, headers: &HeaderMap, now_ms: i64) -> Option<&Account> {
        let token = bearer(headers)?;
        self.fixed(token).or_else(|| Some(self.verify(token, now_ms)?.0))
    }

    fn fixed(&self, token: &str) -> Option<&Account> {
        self.accounts.iter().find(|account| self.matches(account.token.as_deref(), token))
    }

    fn issue(&self, Login { name, password }: Login, now_ms: i64) -> Option<String> {
        let account = self
            .named(&name)
            .filter(|account| self.matches(account.password.as_deref(), &password))?;
        let nonce: [u8; 16] = rand::generate(&SystemRandom::new()).ok()?.expose();
        let (iat, nonce, scope) = (now_ms / 1_000, hex::encode(nonce), account.scopes.clone());
        let claims = Claims { name, iat, exp: iat + TOKEN_SECONDS, nonce, scope };
        let claims = serde_json::to_vec(&claims).ok()?;
        let signed =
            [BASE64.encode(r#"{"alg":"HS256","typ":"JWT"}"#), BASE64.encode(claims)].join(".");
        let signature = BASE64.encode(hmac::sign(&self.token_key(account)?, signed.as_bytes()));
        Some(format!("{signed}.{signature}"))
    }

    fn verify(&self, token: &str, now_ms: i64) -> Option<(&Account, Claims)> {
        let (signed, signature) = token.rsplit_once('.')?;
        let claims: Claims =
            serde_json::from_slice(&BASE64.decode(signed.split_once('.')?.1).ok()?).ok()?;
        let account = self.named(&claims.name)?;
        hmac::verify(&self.token_key(account)?, signed.as_bytes(), &BASE64.decode(signature).ok()?)
            .ok()?;
        let is_valid = now_ms / 1_000 < claims.exp
            && claims.scope.iter().all(|scope| account.scopes.contains(scope))
            && !self.logouts.contains(&claims.name, &claims.nonce);
        is_valid.then_some((account, claims))
    }

    fn named(&self, name: &str) -> Option<&Account> {
        self.accounts.iter().find(|account| account.name == name)
    }

    fn token_key(&self, account: &Account) -> Option<Key> {
        let secret = hmac::sign(&self.key, account.password.as_ref()?.as_bytes());
        Some(Key::new(HMAC_SHA256, secret.as_ref()))
    }

    /// Compares in constant time.
    fn matches(&self, secret: Option<&str>, given: &str) -> bool {
        secret.is_some_and(|secret| {
            let expected = hmac::sign(&self.key, secret.as_bytes());
            hmac::verify(&self.key, given.as_bytes(), expected.as_ref()).is_ok()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logins(password: &str, secret: &[u8]) -> Logins {
        let password = Some(password.to_owned());
        let scopes = vec!["app.r".into()];
        let account = Account { name: "ana".into(), password, token: None, scopes, operator: None };
        Logins::new(
            vec![account],
            secret,
            Logouts::open(tempfile::tempdir().unwrap().path()).unwrap(),
        )
    }

    #[test]
    fn a_token_ends_with_its_time_its_password_its_scope_or_the_device_key() {
        let login = Login { name: "ana".into(), password: "first".into() };
        let token = logins("first", b"key").issue(login, 0).unwrap();
        assert!(logins("first", b"key").verify(&token, TOKEN_SECONDS * 1_000 - 1).is_some());
        assert!(logins("first", b"key").verify(&token, TOKEN_SECONDS * 1_000).is_none());
        assert!(logins("second", b"key").verify(&token, 0).is_none());
        assert!(logins("first", b"other").verify(&token, 0).is_none());
        let mut reduced = logins("first", b"key");
        reduced.accounts[0].scopes.clear();
        assert!(reduced.verify(&token, 0).is_none());
    }
}

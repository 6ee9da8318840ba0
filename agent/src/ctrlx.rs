//! The ctrlX OS License Manager API, version 1.10: routes and authentication.

mod accounts;
mod capabilities;
mod device;
mod license;
mod login;
mod logouts;
mod modes;
mod problem;
mod unlicensed;
mod upload;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use admin::connection::Connection;
use admin::context::Target;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{StatusCode, Uri};
use axum::middleware::map_request_with_state;
use axum::routing::{any, delete, get, post};
use common::failure::Failure;
use serde::de::DeserializeOwned;
use trine_client::CallError;
use trine_client::local::Store;
use wire::v2::Product;

use self::device::Device;
use self::login::Logins;
use self::logouts::Logouts;
use self::problem::Problem;
use self::unlicensed::Unlicensed;
use crate::Config;
use crate::caller::{Caller, Owner};
use crate::leases::Leases;

pub(crate) const BASE: &str = "/license-manager/api/v1";
const IDENTITY_BASE: &str = "/identity-manager/api";

const BODY_BYTES_MAX: usize = 65_536;
/// For operators: about 5,000 licenses in the text form.
const UPLOAD_BYTES_MAX: usize = 8 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Manager {
    pub(crate) device: Device,
    leases: Arc<Leases>,
    store: Option<Store>,
    logins: Logins,
    /// Present if the device's maker has enabled it.
    unlicensed: Option<Arc<Unlicensed>>,
    /// The cluster's last answer, for outages.
    products: Mutex<Vec<Product>>,
}

type Shared = State<Arc<Manager>>;

/// An operator account. It manages the node-locked licenses, and the cluster if it has a connection.
#[derive(Clone)]
struct Operator(Option<Arc<Connection>>);

impl Manager {
    pub(crate) async fn open(
        config: &Config,
        cluster: &Target,
        store: Option<Store>,
        leases: Arc<Leases>,
    ) -> Result<Self, Failure> {
        let accounts = match &config.accounts {
            Some(path) => accounts::read(path, cluster).await?,
            None => Vec::new(),
        };
        let device = Device::open(config)?;
        let logins = Logins::new(accounts, &device.token_secret, Logouts::open(&config.state_dir)?);
        let open = || Unlicensed::open(&config.state_dir, Arc::clone(&leases));
        let unlicensed = config.unlicensed_emergency.then(open).transpose()?;
        Ok(Self { device, leases, store, logins, unlicensed, products: Mutex::default() })
    }

    /// When the emergency mode without a license ends, while it is on.
    fn unlicensed_end_ms(&self) -> Option<i64> {
        self.unlicensed.as_ref()?.end_ms()
    }

    /// Changes the node-locked licenses, which may block.
    async fn change_store<T: Send + 'static>(
        &self,
        change: impl FnOnce(Store) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, Problem> {
        let none = "the agent has no directory for node-locked licenses; set TRINE_LOCAL_DIR";
        let store = self.store.clone().ok_or_else(|| Problem::invalid(none))?;
        let changed = tokio::task::spawn_blocking(|| change(store)).await;
        changed.map_err(Problem::internal)?.map_err(Problem::not_changed)
    }

    pub(crate) fn router(self) -> Router {
        let manager = Arc::new(self);
        let api = Router::new()
            .route("/license", post(license::acquire))
            .route("/license/{id}", delete(license::release))
            .route("/capabilities", get(capabilities::list).put(upload::upload))
            .route("/information", get(modes::information))
            .route("/settings", get(modes::settings).put(modes::change_settings))
            .route("/device-certificate-chain", get(device::chain))
            .route("/{*other}", any(not_found));
        let identity = Router::new()
            .route("/auth/token", post(login::log_in).delete(login::log_out))
            .route("/auth/token/validity", get(login::validity));
        Router::new()
            .nest(BASE, api)
            .nest(&format!("{IDENTITY_BASE}/v1"), identity.clone())
            .nest(&format!("{IDENTITY_BASE}/v2"), identity)
            .method_not_allowed_fallback(async || {
                Problem::new(StatusCode::METHOD_NOT_ALLOWED, "see the Allow header")
            })
            .route_layer(DefaultBodyLimit::disable())
            .route_layer(map_request_with_state(Arc::clone(&manager), authorize))
            .with_state(manager)
    }
}

/// Identifies the caller and buffers the body. Every `PUT` needs an operator.
async fn authorize(State(manager): Shared, request: Request) -> Result<Request, Problem> {
    let (mut head, body) = request.into_parts();
    let account = manager.logins.account(&head.headers, manager.leases.date_ms());
    let operator = account.and_then(|account| account.operator.clone());
    let limit = if operator.is_some() { UPLOAD_BYTES_MAX } else { BODY_BYTES_MAX };
    // Read before any refusal: closing with unread input can discard the response.
    let body = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, limit)).await;

    if matches!(Caller::of(&head.extensions).owner, Owner::Address(_))
        && !head.uri.path().starts_with(IDENTITY_BASE)
    {
        let name = &account.ok_or_else(no_token)?.name;
        let owner = Owner::Account(name.clone());
        let caller =
            Caller { owner, user: Some(name.clone()), ..Caller::of(&head.extensions).clone() };
        head.extensions.insert(caller);
    }
    if head.method == "PUT" {
        let remedy = "only operators may do this; send the token of an operator account";
        head.extensions
            .insert(operator.ok_or_else(|| Problem::new(StatusCode::FORBIDDEN, remedy))?);
    }
    match body {
        Ok(Ok(bytes)) => Ok(Request::from_parts(head, Body::from(bytes))),
        _ => {
            let rule = format!("body: send at most {limit} bytes, within {BODY_TIMEOUT:?}");
            if !head.uri.path().ends_with("/capabilities") {
                return Err(Problem::invalid(rule));
            }
            Err(Problem::invalid(format!("{rule}, or use `trine license install`")).of_upload())
        }
    }
}

fn no_token() -> Problem {
    let remedy =
        format!("send a valid bearer token; POST {IDENTITY_BASE}/v2/auth/token issues one");
    Problem::new(StatusCode::UNAUTHORIZED, remedy)
}

pub(crate) async fn not_found(uri: Uri) -> Problem {
    match uri.path().split('/').nth(1) {
        // The specification has these, and declares no 404 for them.
        Some(part @ ("anchors" | "server" | "apps" | "tasks")) => {
            Problem::new(StatusCode::FORBIDDEN, format!("Trine does not support /{part}"))
        }
        _ => Problem::new(StatusCode::NOT_FOUND, "there is no such path"),
    }
}

/// Parses a JSON object of any content type, because some clients send none.
fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let object = serde_json::from_slice(&input::to_utf8(body))
        .map_err(|error| Problem::invalid(format!("body: {error}")))?;
    serde_path_to_error::deserialize(serde_json::Value::Object(object)).map_err(Problem::invalid)
}

/// A boolean query parameter. Its name alone means true.
fn flag(uri: &Uri, name: &str) -> Result<bool, Problem> {
    let pairs = uri.query().unwrap_or_default().split('&');
    let mut pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "true")));
    match pairs
        .find(|(key, _)| *key == name)
        .map(|(_, value)| value.to_ascii_lowercase())
        .as_deref()
    {
        Some("true" | "1") => Ok(true),
        Some("false" | "0") | None => Ok(false),
        Some(_) => Err(Problem::invalid(format!("{name}: use true or false"))),
    }
}

/// RFC 3339 in UTC, or the empty string for no date.
fn date(ms: Option<i64>) -> String {
    let time = |ms| jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::MAX);
    ms.map(|ms| format!("{:.0}", time(ms))).unwrap_or_default()
}

/// Rounded up, because clients take 0 for a permanent license.
fn seconds_until(date_ms: Option<i64>, now_ms: i64) -> u64 {
    date_ms.map_or(0, |ms| ms.saturating_sub(now_ms).max(0).cast_unsigned().div_ceil(1_000))
}

//! The HTTP endpoints that `lmp-device-register` and `mos license` call.

mod access;
mod authority;
mod mongoose;
mod rejection;
mod sign;
mod sota;
mod upstream;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{DefaultBodyLimit, FromRequest, Request};
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use common::failure::Failure;
use license::device::DeviceId;
use license::product::ProductName;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::Instant;

pub use access::Access;
pub use authority::Authority;
use rejection::Rejection;
pub use sign::Registration;
pub use sota::Servers;
pub use upstream::Upstream;

use crate::issuer::PROBE_ID;
use crate::{Issuer, ids};

const BODY_BYTES_MAX: usize = 32 << 10;
const BODY_WITHIN: Duration = Duration::from_secs(15);
/// Probes need no token, so they share one answer for this long.
const PROBE_KEPT: Duration = Duration::from_secs(1);

/// Licenses devices over HTTP.
pub struct Server {
    issuer: Issuer,
    /// Invariant: not empty.
    products: Vec<ProductName>,
    access: Access,
    registration: Option<Registration>,
    probed: Mutex<Option<(Instant, bool)>>,
}

impl Server {
    /// Serves `products`. With a `registration`, `/sign` licenses the first of them.
    ///
    /// # Panics
    /// `products` is empty.
    pub fn new(
        issuer: Issuer,
        products: Vec<ProductName>,
        access: Access,
        registration: Option<Registration>,
    ) -> Self {
        assert!(!products.is_empty(), "a server needs a product");
        Self { issuer, products, access, registration, probed: Mutex::default() }
    }

    /// Logs a warning for each product that a new device would be refused.
    pub async fn check_products(&self) {
        for product in &self.products {
            if let Err(failure) = self.issuer.check(product.as_str(), &PROBE_ID).await {
                tracing::warn!(%product, error = failure.message(), "cannot license new devices");
            }
        }
    }

    /// The routes, for [`web::serve`].
    pub fn router(self: Arc<Self>) -> Router {
        let unknown = |status| {
            move || async move { Rejection::new(status, "use POST /sign or POST /api/v1/license") }
        };
        Router::new()
            // lmp-device-register probes with HEAD, without its token.
            .route("/sign", post(sign::handle).head(sign::probe))
            .route("/api/v1/license", post(mongoose::handle))
            // mos appends the path to its --license-server, which may end in a slash.
            .route("//api/v1/license", post(mongoose::handle))
            .method_not_allowed_fallback(unknown(StatusCode::METHOD_NOT_ALLOWED))
            .fallback(unknown(StatusCode::NOT_FOUND))
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .with_state(self)
    }

    /// Whether the cluster or a station answers for the product of `/sign`.
    async fn is_available(&self) -> bool {
        let mut probed = self.probed.lock().await;
        if let Some((_, available)) = probed.filter(|(at, _)| at.elapsed() < PROBE_KEPT) {
            return available;
        }
        let available = self.issuer.is_available(self.products[0].as_str()).await;
        *probed = Some((Instant::now(), available));
        available
    }

    /// Checks the token, then reads the body. Requiring the JSON media type keeps other
    /// sites' web pages from posting to a server that has no tokens.
    async fn read<T: DeserializeOwned>(&self, request: Request) -> Result<T, Rejection> {
        self.access.check(request.headers())?;
        let Json(body) = tokio::time::timeout(BODY_WITHIN, Json::from_request(request, &()))
            .await
            .map_err(|_| Rejection::new(StatusCode::REQUEST_TIMEOUT, "the body is incomplete"))??;
        Ok(body)
    }

    /// Counts a device. Returns its license in base64, and how many licenses remain.
    async fn issue(&self, product: &ProductName, id: DeviceId) -> Result<(String, u64), Failure> {
        let issued = self.issuer.issue(product.as_str(), &id).await?;
        let (new, offline, remaining) = (issued.new, issued.offline, issued.remaining);
        tracing::info!(%product, %id, new, offline, remaining, "licensed a device");
        Ok((BASE64_STANDARD.encode(&issued.license), remaining))
    }
}

/// Parses an id that a device reported.
fn parse_id(text: &str) -> Result<DeviceId, String> {
    let id = DeviceId::parse(text).map_err(|error| error.to_string())?;
    ids::check_plausible(text).map(|()| id)
}

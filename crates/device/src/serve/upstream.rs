//! Partially detached registration: creating the device in the fleet service.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use axum::http::StatusCode;
use common::failure::Failure;
use serde_json::{Value, json};
use url::Url;

use super::Rejection;
use super::access::read_tokens;
use super::authority::Certificates;

const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Before each attempt.
const PAUSES_MS: [u64; 4] = [0, 100, 300, 900];

/// The fleet service's device endpoint.
pub struct Upstream {
    http: reqwest::Client,
    url: Url,
    token: String,
    group: Option<String>,
}

impl Upstream {
    /// Trusts the certificates in `ca`, or else the system's. Devices join `group`.
    ///
    /// # Errors
    /// The URL is not HTTPS, or a file is unusable.
    pub fn new(
        url: &str,
        token_file: &Path,
        ca: Option<&Path>,
        group: Option<String>,
    ) -> Result<Self, Failure> {
        let url = Url::parse(url).ok().filter(|url| url.scheme() == "https").ok_or_else(|| {
            Failure::usage(format!("the upstream {url:?} must be an https:// URL"))
        })?;
        let [token] = <[String; 1]>::try_from(read_tokens(token_file)?).map_err(|_| {
            Failure::usage(format!("{} must hold only one token", token_file.display()))
        })?;
        // reqwest uses the process's default provider. An error means that there is one.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // A redirect would take the token to another host.
        let mut http = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .user_agent(concat!("trine/", env!("CARGO_PKG_VERSION")))
            .timeout(ANSWER_WITHIN);
        if let Some(path) = ca {
            let pem = Certificates::read(path.to_owned())?.pem();
            let roots = reqwest::Certificate::from_pem_bundle(pem.as_bytes());
            http = http.tls_certs_only(roots.map_err(Failure::usage)?);
        }
        let http = http.build().map_err(|error| Failure::usage(describe(error)))?;
        Ok(Self { http, url, token, group })
    }

    pub(super) async fn create(&self, pem: &str, name: Option<&str>) -> Result<(), Rejection> {
        let mut body = json!({ "client.pem": pem });
        for (key, value) in [("name", name), ("group", self.group.as_deref())] {
            if let Some(value) = value {
                body[key] = value.into();
            }
        }
        let mut last = String::new();
        for pause in PAUSES_MS {
            tokio::time::sleep(Duration::from_millis(pause)).await;
            last = match self.put(&body).await {
                Ok((status, _)) if status.is_success() => return Ok(()),
                Ok((StatusCode::CONFLICT, text)) => {
                    let message = format!("the upstream already has this UUID or name: {text}");
                    return Err(Rejection::new(StatusCode::CONFLICT, message));
                }
                Ok((status, text)) => format!("{status}: {text}"),
                Err(error) => describe(error),
            };
        }
        let message = format!("the upstream did not create the device: {last}");
        Err(Rejection::new(StatusCode::BAD_GATEWAY, message))
    }

    /// Returns the status and the beginning of the answer.
    async fn put(&self, body: &Value) -> reqwest::Result<(StatusCode, String)> {
        let request = self.http.put(self.url.clone()).header("OSF-TOKEN", &self.token);
        let mut response = request.json(body).send().await?;
        let text = response.chunk().await.ok().flatten().unwrap_or_default();
        Ok((response.status(), String::from_utf8_lossy(&text).replace(&self.token, "TOKEN")))
    }
}

fn describe(error: reqwest::Error) -> String {
    let error: &dyn Error = &error.without_url();
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

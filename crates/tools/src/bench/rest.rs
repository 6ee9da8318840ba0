//! The benchmark's REST client. Like the gRPC client, it uses one HTTP/2 connection.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use admin::context::{Credential, Target};
use common::failure::Failure;
use http::Request;
use http::request::Builder;
use http_body_util::BodyExt as _;
use hyper::body::Bytes;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use pki::{Credentials, Pem, Shown, Trust};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Mutex;
use trine_client::connect::{Connector as _, Tls};
use trine_client::credentials::CredentialsFile;
use trine_client::{Endpoint, LeaseId, Outcome};

use super::crowd::{HOLDER, TTL};
use super::tally::Trouble;

pub(super) struct RestClient {
    tls: Tls,
    endpoint: Endpoint,
    connection: Mutex<Option<SendRequest<String>>>,
}

impl RestClient {
    pub(super) fn new(target: &Target) -> Result<Self, Failure> {
        let (Credential::Certificate(pair), Some(endpoint)) =
            (&target.credential, target.hosts.first())
        else {
            return Err(Failure::usage("the mode `rest` needs a client certificate"));
        };
        let read = |path: &Path| common::files::read_raw("a credential", path, 1 << 20);
        let (ca, cert, key) = (read(&target.ca)?, read(&pair.cert)?, read(&pair.key)?);
        let (ca, cert) = (CredentialsFile::ca_of(ca), CredentialsFile::identity_of(cert));
        let config =
            Credentials::parse(Pem::new("ca", &ca), Pem::new("cert", &cert), Pem::new("key", &key))
                .and_then(|own| {
                    pki::client_config(&Trust::new(own.cas())?, Some(&Shown::new(&own)?))
                });
        let tls = Tls::new(config.map_err(Failure::failed)?);
        Ok(Self { tls, endpoint: endpoint.clone(), connection: Mutex::default() })
    }

    /// Takes a seat and returns the lease's id.
    pub(super) async fn acquire(&self, product: &str, key: LeaseId) -> Result<String, Trouble> {
        #[derive(Deserialize)]
        struct Lease {
            id: String,
        }
        let body = json!({"product": product, "holder": HOLDER, "ttl": TTL.as_secs()});
        let request = Request::post("https://trine/v1/leases")
            .header("content-type", "application/json")
            .header("idempotency-key", key.to_string());
        let reply = self.send(request, body.to_string()).await?;
        Ok(serde_json::from_slice::<Lease>(&reply).map_err(unknown)?.id)
    }

    pub(super) async fn release(&self, id: &str) -> Result<(), Trouble> {
        let request = Request::delete(format!("https://trine/v1/leases/{id}"));
        self.send(request, String::new()).await.map(drop)
    }

    async fn send(&self, request: Builder, body: String) -> Result<Bytes, Trouble> {
        let request = request.body(body).map_err(unknown)?;
        let exchange = async {
            let response = self.sender().await?.send_request(request).await.map_err(unknown)?;
            let status = response.status();
            let body = response.into_body().collect().await.map_err(unknown)?.to_bytes();
            if status.is_success() { Ok(body) } else { Err(trouble(&body)) }
        };
        tokio::time::timeout(Duration::from_secs(10), exchange).await.map_err(unknown)?
    }

    async fn sender(&self) -> Result<SendRequest<String>, Trouble> {
        let mut connection = self.connection.lock().await;
        if let Some(sender) = connection.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        let stream = TokioIo::new(self.tls.connect(&self.endpoint).await.map_err(unknown)?);
        let (sender, driver) =
            http2::handshake(TokioExecutor::new(), stream).await.map_err(unknown)?;
        tokio::spawn(driver);
        Ok(connection.insert(sender).clone())
    }
}

impl fmt::Debug for RestClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RestClient({})", self.endpoint)
    }
}

fn trouble(problem: &[u8]) -> Trouble {
    let problem: serde_json::Value = serde_json::from_slice(problem).unwrap_or_default();
    let outcome = match problem["outcome"].as_str() {
        Some("refused") => Outcome::Refused,
        Some("not-done") => Outcome::NotDone,
        _ => Outcome::Unknown,
    };
    Trouble { outcome, message: problem["detail"].as_str().unwrap_or_default().to_owned() }
}

fn unknown(error: impl fmt::Display) -> Trouble {
    Trouble { outcome: Outcome::Unknown, message: error.to_string() }
}

//! `POST /sign`, for Foundries.io's `lmp-device-register`.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use license::device::DeviceId;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Authority, Rejection, Server, Servers, Upstream, sota};

/// What `/sign` needs beside a quota.
pub struct Registration {
    authority: Authority,
    servers: Servers,
    upstream: Option<Upstream>,
}

impl Registration {
    /// Partially detached with an `upstream`, and fully detached without.
    pub fn new(authority: Authority, servers: Servers, upstream: Option<Upstream>) -> Self {
        Self { authority, servers, upstream }
    }
}

#[derive(Deserialize)]
struct Body {
    csr: String,
    uuid: Option<String>,
    name: Option<String>,
    group: Option<String>,
    #[serde(flatten)]
    settings: sota::Settings,
}

pub(super) async fn handle(
    State(server): State<Arc<Server>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
) -> Result<(StatusCode, Json<Value>), Rejection> {
    let files = register(&server, request).await.inspect_err(|rejection| rejection.log(peer))?;
    Ok((StatusCode::CREATED, Json(files)))
}

pub(super) async fn probe(State(server): State<Arc<Server>>) -> StatusCode {
    if server.is_available().await { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

/// Counting is the last step, because it cannot be undone.
async fn register(server: &Server, request: Request) -> Result<Value, Rejection> {
    let Some(Registration { authority, servers, upstream }) = &server.registration else {
        let message = "this server signs no certificates; start it with --certs";
        return Err(Rejection::new(StatusCode::NOT_FOUND, message));
    };
    let body: Body = server.read(request).await?;
    let [uuid, name, group] =
        [body.uuid, body.name, body.group].map(|field| field.filter(|text| !text.is_empty()));
    if group.is_some() {
        let message = "a device cannot choose its group; use the server's --device-group";
        return Err(Rejection::field("group", message));
    }
    let csr = authority.check(&body.csr).map_err(|error| Rejection::field("csr", error))?;
    if uuid.is_some_and(|uuid| DeviceId::parse(&uuid).ok() != Some(csr.id)) {
        return Err(Rejection::field("uuid", "it differs from the CSR's CN"));
    }
    let config = body.settings.render(servers)?;
    let (certificate, serial) = authority.sign(csr.subject, &csr.key)?;
    let certificate = certificate.pem();

    let product = &server.products[0];
    if let Some(upstream) = upstream {
        server.issuer.check(product.as_str(), &csr.id).await?;
        upstream.create(&certificate, name.as_deref()).await?;
    }
    let (license, _) = server.issue(product, csr.id).await?;
    tracing::info!(id = %csr.id, %serial, "signed a certificate");
    // Each key becomes a file. The client reads any that ends in ".pem" as its certificate.
    Ok(json!({
        "root.crt": authority.root_pem,
        "sota.toml": config,
        "client.pem": certificate,
        "client.chained": format!("{certificate}{}", authority.pem),
        "trine.license": license,
    }))
}

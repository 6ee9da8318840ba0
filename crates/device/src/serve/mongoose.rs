//! `POST /api/v1/license`, for Mongoose OS's `mos license`.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{ConnectInfo, Request, State};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Rejection, Server, parse_id};

/// The type that Mongoose OS reports, whatever the application is.
const STOCK_TYPE: &str = "mos";

#[derive(Deserialize)]
struct Body {
    r#type: String,
    device_id: String,
}

pub(super) async fn handle(
    State(server): State<Arc<Server>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
) -> Result<Json<Value>, Rejection> {
    issue(&server, request).await.map(Json).inspect_err(|rejection| rejection.log(peer))
}

async fn issue(server: &Server, request: Request) -> Result<Value, Rejection> {
    let Body { r#type: name, device_id } = server.read(request).await?;
    let products = &server.products;
    let named = products.iter().find(|product| product.as_str().eq_ignore_ascii_case(&name));
    let product = named.or(products.first().filter(|_| name == STOCK_TYPE)).ok_or_else(|| {
        let served: Vec<_> = products.iter().map(|product| product.as_str()).collect();
        Rejection::field(
            "type",
            format!("this server licenses {}, not {name:?}", served.join(", ")),
        )
    })?;
    let id = parse_id(&device_id).map_err(|error| Rejection::field("device_id", error))?;
    let (text, left) = server.issue(product, id).await?;
    Ok(json!({ "text": text, "left": left }))
}

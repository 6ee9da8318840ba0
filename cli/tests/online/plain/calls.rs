//! Seat calls without the client library. The simulator's scenarios use them too.

use http_body_util::BodyExt as _;
use hyper::client::conn::http1;
use serde_json::{Value, json};
use tonic::transport::{Channel, Endpoint};
use wire::v1::acquire_reply::Outcome;
use wire::v1::licensing_client::LicensingClient;
use wire::v1::{AcquireRequest, ClockRequest, ReleaseRequest};

use super::Way;

/// How a plain caller speaks.
#[derive(Debug, Clone, Copy)]
pub(super) enum Speech {
    Grpc,
    Json,
}

/// The three calls that a seat takes.
pub(super) enum Seats {
    Grpc(LicensingClient<Channel>),
    Json { way: Way, open: Option<http1::SendRequest<String>> },
}

impl Seats {
    pub(super) fn through(way: Way, speech: Speech) -> Self {
        match speech {
            Speech::Json => Self::Json { way, open: None },
            Speech::Grpc => {
                let connector = tower::service_fn(move |_| {
                    let way = way.clone();
                    async move { way.dial().await }
                });
                // HTTP/2 would time reset streams by the real clock, also in the simulator.
                let trine =
                    Endpoint::from_static("http://trine").http2_max_concurrent_reset_streams(0);
                Self::Grpc(LicensingClient::new(trine.connect_with_connector_lazy(connector)))
            }
        }
    }

    pub(super) async fn take_and_give_back(
        &mut self,
        product: &str,
        lease: u32,
    ) -> Result<(), String> {
        match self {
            Self::Grpc(client) => {
                let lease = u128::from(lease).to_be_bytes().to_vec();
                let now = client.clock(ClockRequest {}).await.map_err(|no| no.to_string())?;
                let request = AcquireRequest {
                    lease: lease.clone(),
                    product: product.to_owned(),
                    ttl_ms: 5_000,
                    not_after_ms: now.into_inner().cluster_time_ms + 30_000,
                    ..AcquireRequest::default()
                };
                let reply = client.acquire(request).await.map_err(|no| no.to_string())?;
                let Some(Outcome::Granted(seat)) = reply.into_inner().outcome else {
                    return Err("no seat".to_owned());
                };
                let release = ReleaseRequest { lease, token: seat.token };
                client.release(release).await.map_err(|no| no.to_string())?;
            }
            Self::Json { way, open } => {
                // Digits are letters of base64, and 22 letters are 16 bytes.
                let lease = format!("{lease:0>21}A==");
                let now = call(way, open, "Clock", &json!({})).await?;
                let now = now["clusterTimeMs"].as_str().and_then(|now| now.parse::<u64>().ok());
                let request = json!({
                    "lease": lease, "product": product, "ttlMs": 5_000,
                    "notAfterMs": now.ok_or("no time")? + 30_000,
                });
                let reply = call(way, open, "Acquire", &request).await?;
                let token = &reply["granted"]["token"];
                call(way, open, "Release", &json!({"lease": lease, "token": token})).await?;
            }
        }
        Ok(())
    }
}

/// One call in JSON, on the `open` connection if there is one.
pub(super) async fn call(
    way: &Way,
    open: &mut Option<http1::SendRequest<String>>,
    name: &str,
    message: &Value,
) -> Result<Value, String> {
    let ready = match open {
        Some(sender) => sender.ready().await.is_ok(),
        None => false,
    };
    if !ready {
        let stream = way.dial().await.map_err(|error| error.to_string())?;
        let (sender, driver) = http1::handshake(stream).await.map_err(|error| error.to_string())?;
        tokio::spawn(driver);
        *open = Some(sender);
    }
    let request = http::Request::post(format!("/trine.v1.Licensing/{name}"))
        .header("host", "trine")
        .header("content-type", "application/json")
        .body(message.to_string())
        .map_err(|error| error.to_string())?;
    let sender = open.as_mut().ok_or("no connection")?;
    let answer = sender.send_request(request).await.map_err(|error| error.to_string())?;
    let is_done = answer.status().is_success();
    let body = answer.into_body().collect().await.map_err(|error| error.to_string())?.to_bytes();
    let said: Value = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
    if is_done { Ok(said) } else { Err(said.to_string()) }
}

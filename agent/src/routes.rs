//! What each listener serves.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::HOST;
use axum::http::uri::Authority;
use axum::http::{Uri, Version};
use axum::middleware::{Next, from_fn, map_request};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use rest::{Problem, SharedBody};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::leases::Leases;
use crate::listen::Counters;
use crate::rest_api::RestApi;
use crate::{ctrlx, grpc};

pub(crate) struct Routes {
    pub(crate) socket: Router,
    pub(crate) loopback: Router,
    pub(crate) https: Router,
}

pub(crate) fn build(
    leases: &Arc<Leases>,
    ctrlx: ctrlx::Manager,
    counters: Arc<Counters>,
) -> Routes {
    let ctrlx = ctrlx.router();
    let local = rest::router(RestApi(Arc::clone(leases)))
        .merge(grpc::router(Arc::clone(leases)))
        .route("/metrics", get(move || std::future::ready(counters.text())))
        // The command line recognizes an agent by this text.
        .route("/healthz", get(async || "trine agent\n"));
    let [socket, loopback, https] = [
        local.clone().merge(ctrlx.clone()).fallback(not_found),
        local.fallback(not_found).layer(map_request(refuse_web_pages)),
        ctrlx.fallback(ctrlx::not_found),
    ]
    .map(|router| router.layer(from_fn(read_whole_request)));
    Routes { socket, loopback, https }
}

/// Tells a caller beyond the connection limit why it is not served.
pub(crate) fn overloaded() -> Router {
    const WHY: &str = "the agent has too many connections, and none is idle; \
                       its log names the program that holds them";
    let refuse = async |version: Version, uri: Uri| match is_grpc(version, &uri) {
        true => grpc::overloaded(WHY).into_http(),
        false => Problem::new("OVERLOADED", "not-done", WHY).into_response(),
    };
    Router::new().fallback(refuse).layer(from_fn(read_whole_request))
}

fn is_grpc(version: Version, uri: &Uri) -> bool {
    version == Version::HTTP_2
        && ["/trine.", "/grpc."].iter().any(|service| uri.path().starts_with(service))
}

/// Holds an HTTP/1 response back until its request has been sent.
async fn read_whole_request(request: Request, next: Next) -> Response {
    if request.version() == Version::HTTP_2 {
        return next.run(request).await;
    }
    let (head, body) = request.into_parts();
    let body = SharedBody::new(body);
    let request = Request::from_parts(head, Body::from_stream(body.clone().chunks()));
    let response = next.run(request).await;
    body.discard().await;
    response
}

async fn not_found(version: Version, uri: Uri) -> Response {
    if is_grpc(version, &uri) {
        // The reason is not `UNKNOWN_CALL`, because an upgrade would not help.
        let outcome = [("outcome".to_owned(), "not-done".to_owned())];
        let status = tonic::Status::with_error_details(
            tonic::Code::Unimplemented,
            "the agent serves only application calls; send this one to the cluster",
            ErrorDetails::with_error_info("INVALID", wire::ERROR_DOMAIN, outcome),
        );
        return status.into_http();
    }
    if uri.path().starts_with(ctrlx::BASE) {
        let detail = "the ctrlX API is served only on --socket and --https";
        return Problem::new("UNKNOWN_CALL", "not-done", detail).into_response();
    }
    Problem::not_found(uri.path()).into_response()
}

/// Checking `Host` defeats DNS rebinding. gRPC clients may name any authority, because
/// browsers do not speak HTTP/2 without TLS.
async fn refuse_web_pages(request: Request) -> Result<Request, Problem> {
    rest::check_same_site(request.headers())?;
    let mut hosts = request.headers().get_all(HOST).iter();
    if request.version() == Version::HTTP_2 || hosts.all(|host| is_loopback(host.as_bytes())) {
        return Ok(request);
    }
    let detail = "the Host header must be localhost or a loopback address";
    Err(Problem::new("CROSS_SITE", "not-done", detail))
}

fn is_loopback(host: &[u8]) -> bool {
    let Ok(authority) = Authority::try_from(host) else { return false };
    let host = authority.host().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

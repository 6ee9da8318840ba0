//! The routes and their handlers. Doc comments become the OpenAPI descriptions.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{FromRequestParts as _, Path, Query, Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, LOCATION};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{delete, get, post};
use axum::{Json, Router, middleware};

use crate::extract::{check_same_site, header, read_json};
use crate::reply::{Consumed, Grant, Holders, Lease, Products, Renewal};
use crate::request::{self, ConsumeRequest, HoldersQuery, LeaseRequest, RenewRequest};
use crate::{Backend, DEFAULT_RELEASE_KEY, IdempotencyKey, Problem, Release, openapi};

/// Where the OpenAPI document is served.
pub const OPENAPI_PATH: &str = "/v1/openapi.json";

/// All routes, without a fallback. They refuse requests from web pages.
pub fn router<B: Backend>(backend: B) -> Router {
    let document = Bytes::from(openapi::document(B::IS_AGENT));
    Router::new()
        .route("/v1/leases", post(acquire::<B>))
        .route("/v1/leases/{id}", delete(release::<B>))
        .route("/v1/leases/{id}/renew", post(renew::<B>))
        .route("/v1/products", get(products::<B>))
        .route("/v1/products/{product}/holders", get(holders::<B>))
        .route("/v1/products/{product}/consume", post(consume::<B>))
        .route(OPENAPI_PATH, get(([(CONTENT_TYPE, "application/json")], document)))
        .method_not_allowed_fallback(wrong_method)
        .route_layer(middleware::map_request(refuse_web_pages))
        .with_state(Arc::new(backend))
}

/// Take seats
#[utoipa::path(
    post, path = "/v1/leases", tag = "leases",
    params(("Idempotency-Key" = Option<String>, Header, nullable = false, pattern = "^[!-~][ -~]{0,254}$",
        description = "A retry with the same key, identity and body gets the same result, until 60 seconds after the lease ends or the request is refused.")),
    request_body = LeaseRequest,
    responses(
        (status = 201, description = "The seats are granted.", body = Grant,
            headers(("Location" = String, description = "The path of the lease.")),
            links(
                ("renew" = (operation_id = "renew", parameters(("id" = "$response.body#/id")))),
                ("release" = (operation_id = "release", parameters(("id" = "$response.body#/id"))))
            )),
        (status = 404, description = "The product has no license."),
        (status = 409, description = "No seat is free, or the wait ended without one."),
        (status = 410, description = "The lease of this Idempotency-Key has ended."),
        (status = 422, description = "The Idempotency-Key was used with another body or is missing from a borrow, or fields conflict."),
    ),
)]
async fn acquire<B: Backend>(
    State(backend): State<Arc<B>>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let body: LeaseRequest = read_json(&head.headers, body).await?;
    let request = body.validate(IdempotencyKey::read(&head.headers, "acquire")?)?;
    if request.pid.is_some() && !B::IS_AGENT {
        return Err(Problem::invalid("pid", "only `trine agent` can tie a seat to a process"));
    }
    let leases = backend.acquire(&head.extensions, request).await;
    let leases = leases.map_err(Problem::for_acquire)?.into_iter().map(Lease::from);
    let is_due = backend.extends_leases();
    let mut leases = leases.map(|lease| if is_due { lease.due_soon() } else { lease });
    let first = leases.next().expect("a backend grants one lease for each item");
    let location = [(LOCATION, format!("/v1/leases/{}", first.id))];
    let grant = Grant { first, also: leases.collect() };
    Ok((StatusCode::CREATED, location, Json(grant)).into_response())
}

/// Extend a lease by its TTL
#[utoipa::path(
    post, path = "/v1/leases/{id}/renew", tag = "leases",
    params(("id" = String, Path, description = "The lease's id.")),
    request_body = RenewRequest,
    responses(
        (status = 200, description = "The lease is renewed.", body = Renewal),
        (status = 404, description = "The caller has no such lease."),
        (status = 409, description = "The lease is idle. Stop and release it, or renew it again once the user is active."),
        (status = 410, description = "The lease has ended or can no longer be renewed. Stop, then release it to free its seats at once."),
    ),
)]
async fn renew<B: Backend>(
    State(backend): State<Arc<B>>,
    request: Request,
) -> Result<Json<Renewal>, Problem> {
    let (mut head, body) = request.into_parts();
    let body: RenewRequest = read_json(&head.headers, body).await?;
    let id = path_parameter(&mut head).await.parse()?;
    let renewal = backend.renew(&head.extensions, body.validate(id)?).await?;
    Ok(Json(Renewal::new(id, &renewal)))
}

/// Release a lease
#[utoipa::path(
    delete, path = "/v1/leases/{id}", tag = "leases",
    params(
        ("id" = String, Path, description = "The lease's id."),
        ("Release-Key" = Option<String>, Header, nullable = false, pattern = "^[0-9a-fA-F]{64}$",
            description = "The key of the lease's `release_lock`, in hexadecimal."),
    ),
    responses(
        (status = 204, description = "The lease is released, or ended within the last minute."),
        (status = 404, description = "The caller has no such lease."),
    ),
)]
async fn release<B: Backend>(
    State(backend): State<Arc<B>>,
    request: Request,
) -> Result<StatusCode, Problem> {
    let (mut head, _) = request.into_parts();
    let id = path_parameter(&mut head).await.parse()?;
    let key = request::bytes("Release-Key", header(&head.headers, "Release-Key")?)?;
    let request = Release { id, key: key.unwrap_or(DEFAULT_RELEASE_KEY) };
    backend.release(&head.extensions, request).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the licensed products
#[utoipa::path(
    get, path = "/v1/products", tag = "products",
    responses((status = 200, description = "Every product.", body = Products)),
)]
async fn products<B: Backend>(
    State(backend): State<Arc<B>>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, _) = request.into_parts();
    let products = Products::from(backend.products(&head.extensions).await?);
    Ok(([(CACHE_CONTROL, "no-store")], Json(products)).into_response())
}

/// List who holds a product's seats, if the site policy allows it
#[utoipa::path(
    get, path = "/v1/products/{product}/holders", tag = "products",
    params(
        ("product" = String, Path, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$", example = "demo", description = "The product's name."),
        ("user" = Option<String>, Query, nullable = false, max_length = 128, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$",
            description = "Who asks, in up to 128 bytes. A user in the credential overrides it."),
        ("machine" = Option<String>, Query, nullable = false, max_length = 128, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$",
            description = "From where, in up to 128 bytes. A machine in the credential overrides it."),
    ),
    responses(
        (status = 200, description = "The product's leases.", body = Holders),
        (status = 404, description = "The product has no license."),
    ),
)]
async fn holders<B: Backend>(
    State(backend): State<Arc<B>>,
    request: Request,
) -> Result<Response, Problem> {
    let (mut head, _) = request.into_parts();
    let Query(query) = Query::<HoldersQuery>::try_from_uri(&head.uri)
        .map_err(|_| Problem::invalid("query", "give only `user` and `machine`, each once"))?;
    let request = query.validate(&path_parameter(&mut head).await)?;
    let holders = Holders::from(backend.holders(&head.extensions, request).await?);
    Ok(([(CACHE_CONTROL, "no-store")], Json(holders)).into_response())
}

/// Consume units of a pay-per-use product
#[utoipa::path(
    post, path = "/v1/products/{product}/consume", tag = "products",
    params(
        ("product" = String, Path, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$", example = "demo", description = "The product's name."),
        ("Idempotency-Key" = String, Header, pattern = "^[!-~][ -~]{0,254}$",
            description = "A retry with the same key, identity, product and units within 24 hours consumes at most once. After an error it is tried again."),
    ),
    request_body = ConsumeRequest,
    responses(
        (status = 200, description = "The units are consumed.", body = Consumed),
        (status = 404, description = "The product has no license."),
        (status = 409, description = "Too few units are left."),
        (status = 422, description = "The Idempotency-Key is missing, or was used with another request."),
    ),
)]
async fn consume<B: Backend>(
    State(backend): State<Arc<B>>,
    request: Request,
) -> Result<Json<Consumed>, Problem> {
    let (mut head, body) = request.into_parts();
    let body: ConsumeRequest = read_json(&head.headers, body).await?;
    let key = IdempotencyKey::read(&head.headers, "consume")?;
    let request = body.validate(&path_parameter(&mut head).await, key)?;
    let units_left = backend.consume(&head.extensions, request).await;
    Ok(Json(Consumed { units_left: units_left.map_err(Problem::for_consume_with_key)? }))
}

/// Empty, and thus invalid, if it is not UTF-8.
async fn path_parameter(head: &mut Parts) -> String {
    Path::<String>::from_request_parts(head, &()).await.map(|path| path.0).unwrap_or_default()
}

async fn wrong_method(method: Method) -> Problem {
    let detail = format!("this path does not accept {method}; see the Allow header");
    Problem::new("INVALID", "not-done", detail).with_status(StatusCode::METHOD_NOT_ALLOWED)
}

async fn refuse_web_pages(request: Request) -> Result<Request, Problem> {
    check_same_site(request.headers()).map(|()| request)
}

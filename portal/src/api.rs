//! The JSON API for shops and ERP systems. One request is one transaction.

mod hosting;
mod idempotency;
mod openapi;
mod outbound;
mod reports;
mod routes;
mod sales_import;
mod sign_in;
mod usage;

use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, on};
use axum::{Json, Router};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use self::idempotency::IdempotencyKey;
pub(crate) use self::openapi::document;
use crate::body::{json_object, read_body};
use crate::db::Tx;
use crate::domain::{Actor, Filter, Scope};
use crate::error::{Error, Result, parse};
use crate::portal::Portal;

const BODY_BYTES_MAX: usize = 64 << 10;
const LOGO_BYTES_MAX: usize = 512 << 10;

/// A route, from which both its handler and its OpenAPI description follow.
struct Operation {
    name: &'static str,
    summary: &'static str,
    method: Method,
    path: &'static str,
    scope: Scope,
    status: StatusCode,
    /// The fields of [`Filter`] that it takes. Only lists have any.
    filters: &'static [&'static str],
    input: Option<openapi::Describe>,
    output: Option<openapi::Describe>,
    output_name: &'static str,
    run: for<'a> fn(&'a mut Tx, Call) -> BoxFuture<'a, Result<Value>>,
}

/// The parameters of one request.
struct Call {
    id: i64,
    user_id: i64,
    filter: Filter,
    body: Value,
}

pub(crate) fn router(portal: Portal) -> Router {
    let mut router = Router::new()
        .merge(reports::routes())
        .merge(hosting::routes())
        .merge(sales_import::routes())
        .merge(usage::routes())
        .merge(sign_in::routes())
        .merge(crate::functions::routes())
        .merge(crate::issuing::site::routes())
        .route("/healthz", get(health))
        .route("/v1/openapi.json", get(async || Json(document())))
        .route("/v1/{*unknown}", any(async || Error::NotFound("route; see /v1/openapi.json")));
    for operation in all_operations() {
        let method = operation.method.clone().try_into().expect("a standard method");
        let handler =
            move |State(portal), Caller(actor), request| operation.serve(portal, actor, request);
        router = router.route(operation.path, on(method, handler));
    }
    router.with_state(portal)
}

fn all_operations() -> impl Iterator<Item = &'static Operation> {
    [routes::OPERATIONS, outbound::OPERATIONS, hosting::OPERATIONS].into_iter().flatten()
}

async fn health(State(portal): State<Portal>) -> (StatusCode, &'static str) {
    match portal.health().await {
        Ok(()) => (StatusCode::OK, "ok\n"),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, why),
    }
}

impl Operation {
    async fn serve(&self, portal: Portal, actor: Actor, request: Request) -> Result<Response> {
        actor.require(self.scope)?;
        let (head, body) = request.into_parts();
        let bytes_max = match self.path {
            "/v1/branding" => LOGO_BYTES_MAX,
            "/v1/modules" if actor.is_admin() => crate::functions::MODULE_BYTES_MAX * 3 / 2,
            _ => BODY_BYTES_MAX,
        };
        let body = read_body(body, bytes_max).await?;
        let call = self.call(&head, &body)?;
        let reply = if self.method == Method::GET {
            (self.run)(&mut portal.read(&actor).await?, call).await?
        } else {
            let key = IdempotencyKey::of(&head, &call.body)?;
            self.change(portal.write(&actor).await?, key, call).await?
        };
        Ok(match self.output {
            Some(_) => {
                (self.status, [(header::CACHE_CONTROL, "no-store")], Json(reply)).into_response()
            }
            None => self.status.into_response(),
        })
    }

    async fn change(&self, mut tx: Tx, key: Option<IdempotencyKey>, call: Call) -> Result<Value> {
        if let Some(key) = &key
            && let Some(reply) = key.earlier_reply(&mut tx).await?
        {
            return Ok(reply);
        }
        let mut reply = (self.run)(&mut tx, call).await?;
        if let Some(id) = reply["id"].as_i64().filter(|_| self.output_name == "Ticket") {
            tx.deliver_changes().await?;
            reply = json!(tx.ticket(id).await?);
        }
        if let Some(key) = key {
            key.store(&mut tx, &reply).await?;
        }
        tx.commit().await?;
        Ok(reply)
    }

    fn call(&self, head: &Parts, body: &[u8]) -> Result<Call> {
        let id = |name| {
            let mut segments = self.path.split('/').zip(head.uri.path().split('/'));
            // No row has the id 0.
            segments.find(|it| it.0 == name).and_then(|it| it.1.parse().ok()).unwrap_or(0)
        };
        let mut filter = json!({});
        for (name, text) in url::form_urlencoded::parse(head.uri.query().unwrap_or("").as_bytes()) {
            // Ignoring a misspelled filter would return rows that the caller meant to exclude.
            if !self.filters.contains(&&*name) {
                return Err(Error::field(&name, "This route has no such parameter."));
            }
            let is_number = name.ends_with("_id") || name == "after" || name == "limit";
            let number = text.parse::<i64>().ok().filter(|_| is_number);
            filter[&*name] = number.map_or_else(|| text.into(), Value::from);
        }
        let body = match self.input {
            Some(_) => json_object(body)?,
            None => Value::Null,
        };
        Ok(Call { id: id("{id}"), user_id: id("{user_id}"), filter: parse(filter)?, body })
    }
}

/// The holder of the request's API key.
pub(crate) struct Caller(pub Actor);

impl FromRequestParts<Portal> for Caller {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, portal: &Portal) -> Result<Self> {
        let value = parts.headers.get(header::AUTHORIZATION);
        let value = value.and_then(|value| value.to_str().ok()?.split_once(' '));
        let key = value.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        portal.key_actor(key.map_or("", |(_, key)| key.trim())).await.map(Self)
    }
}

//! The routes that import and export sales as CSV.

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use trine_activation::File;
use utoipa::{OpenApi, ToSchema};

use super::Caller;
use crate::body::read_json;
use crate::domain::{DateOrder, ImportOptions, SalesImported, Scope};
use crate::error::{Problem, Result};
use crate::portal::Portal;

/// Holds a file of 8 MiB.
const BODY_BYTES_MAX: usize = 12 << 20;

#[derive(OpenApi)]
#[openapi(paths(import_sales, export_sales))]
pub(super) struct Document;

pub(super) fn routes() -> Router<Portal> {
    Router::new().route("/v1/import", post(import_sales)).route("/v1/export", get(export_sales))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SalesInput {
    /// The CSV file.
    file: File,
    /// Checks the file and counts, but changes nothing.
    #[serde(default)]
    dry_run: bool,
    date_order: Option<DateOrder>,
}

/// Import customers and their keys; safe to repeat
#[utoipa::path(post, path = "/v1/import", tag = "sales",
    request_body = SalesInput,
    security(("key" = ["customers:write", "tickets:write"])),
    responses(
        (status = 200, description = "OK", body = SalesImported),
        (status = "4XX", description = "Refused", body = Problem),
    ),
)]
async fn import_sales(
    State(portal): State<Portal>,
    Caller(actor): Caller,
    body: Body,
) -> Result<Json<SalesImported>> {
    actor.require(Scope::CustomersWrite)?;
    actor.require(Scope::TicketsWrite)?;
    actor.require_admin()?;
    let SalesInput { file, dry_run, date_order } = read_json(body, BODY_BYTES_MAX).await?;
    portal
        .import_sales(&actor, &file.0, ImportOptions { dry_run, date_order }, drop)
        .await
        .map(Json)
}

/// Export all tickets in the format of the import
#[utoipa::path(get, path = "/v1/export", tag = "sales",
    security(("key" = ["customers:read", "tickets:read"])),
    responses(
        (status = 200, description = "OK", content((String = "text/csv"))),
        (status = "4XX", description = "Refused", body = Problem),
    ),
)]
async fn export_sales(State(portal): State<Portal>, Caller(actor): Caller) -> Result<Response> {
    actor.require(Scope::CustomersRead)?;
    actor.require(Scope::TicketsRead)?;
    let csv = portal.read(&actor).await?.export_sales().await?;
    let headers =
        [(header::CONTENT_TYPE, "text/csv; charset=utf-8"), (header::CACHE_CONTROL, "no-store")];
    Ok((headers, csv).into_response())
}

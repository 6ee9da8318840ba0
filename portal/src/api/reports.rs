//! The routes of the billing reports.

use axum::Router;
use axum::extract::State;
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde::Deserialize;
use serde_json::{Map, json};
use utoipa::{OpenApi, ToSchema};

use super::Caller;
use crate::domain::Scope;
use crate::error::{Error, Problem, Result, parse};
use crate::portal::Portal;
use crate::reports::{Filter, Kind};

#[derive(OpenApi)]
#[openapi(paths(get_report))]
pub(super) struct Document;

pub(super) fn routes() -> Router<Portal> {
    Router::new().route("/v1/reports/{report}", get(get_report))
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Format {
    Json,
    Csv,
}

#[derive(Deserialize)]
struct ReportQuery {
    format: Option<Format>,
    #[serde(flatten)]
    filter: Filter,
}

/// Get a billing report
#[utoipa::path(get, path = "/v1/reports/{report}", tag = "reports",
    params(("report" = inline(Kind), Path), ("format" = inline(Option<Format>), Query), Filter),
    security(("key" = ["reports:read"])),
    responses(
        (status = 200, description = "`rows`, and `notes` with findings and totals",
            content((Object = "application/json"), (String = "text/csv"))),
        (status = "4XX", description = "Refused", body = Problem),
    ),
)]
async fn get_report(
    State(portal): State<Portal>,
    Caller(actor): Caller,
    uri: Uri,
) -> Result<Response> {
    actor.require(Scope::ReportsRead)?;
    let kind = parse(json!(uri.path().rsplit('/').next())).map_err(|_| {
        Error::NotFound(
            "report; choose invoice, sales, renewals, changes, subscriptions, royalties or usage",
        )
    })?;
    let mut query = Map::new();
    for (name, value) in url::form_urlencoded::parse(uri.query().unwrap_or("").as_bytes()) {
        match &*name {
            "format" | "customer" | "item" => {}
            "day" if kind == Kind::Subscriptions => {}
            "from" | "to" if kind != Kind::Subscriptions => {}
            _ => return Err(Error::field(&name, "This report has no such parameter.")),
        }
        query.insert(name.into(), value.into());
    }
    let ReportQuery { format, filter } = parse(query.into())?;
    let table = portal.report(&actor, kind, &filter).await?;
    let (media, body) = match format {
        Some(Format::Csv) => ("text/csv; charset=utf-8", table.csv()),
        Some(Format::Json) | None => ("application/json", table.json().to_string()),
    };
    Ok(([(header::CONTENT_TYPE, media), (header::CACHE_CONTROL, "no-store")], body).into_response())
}

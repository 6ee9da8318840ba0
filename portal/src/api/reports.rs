//! The routes of the billing reports.

use axum::body::Body;
use axum::extract::State;
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use jiff::civil::DateTime;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::{OpenApi, ToSchema};

use super::{BODY_BYTES_MAX, Caller};
use crate::body::read_json;
use crate::domain::Scope;
use crate::error::{Error, Problem, Result, parse};
use crate::portal::Portal;
use crate::reports::{Filter, Kind};

#[derive(OpenApi)]
#[openapi(paths(get_report, product_usage))]
pub(super) struct Document;

pub(super) fn routes() -> Router<Portal> {
    Router::new()
        .route("/v1/reports/{report}", get(get_report))
        .route("/v1/reports/product-usage", post(product_usage))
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
            "report; choose sales, renewals, changes, subscriptions, royalties or usage",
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

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UsageRequest {
    /// Ignored.
    #[serde(rename = "session")]
    _session: Option<Value>,
    filter: Option<UsageFilter>,
}

/// A field that is absent, null, empty or 0 matches everything.
#[derive(Default, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct UsageFilter {
    /// Such as `2026-11-01T00:00:00`, in UTC. The whole day is included.
    from: Option<String>,
    /// The whole day is included.
    to: Option<String>,
    /// A customer's whole name or reference.
    customer_identification: Option<String>,
    /// An item or a product name.
    item_identification: Option<String>,
    firm_code: Option<u32>,
    product_code: Option<u32>,
    /// Must be 0: signed reports are not split by feature.
    feature_code: Option<u32>,
    /// The third number of the license id.
    #[serde(alias = "ticketId")]
    ticket_license_id: Option<u32>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct UsageReply {
    /// Always 0.
    error_code: u32,
    product_usage_list: Vec<ProductUsage>,
}

/// Read from a row of the usage report.
#[derive(Serialize, Deserialize, ToSchema)]
struct ProductUsage {
    customer: String,
    item: String,
    #[serde(alias = "product")]
    name: String,
    /// Always empty: signed reports name no user.
    #[serde(default)]
    user: String,
    #[serde(alias = "seat_seconds")]
    seconds: u64,
    /// The number of leases.
    #[serde(alias = "leases")]
    success: u64,
}

/// Get usage by customer and item, in the shape of CodeMeter Cloud Lite
#[utoipa::path(post, path = "/v1/reports/product-usage", tag = "reports",
    request_body = UsageRequest,
    security(("key" = ["reports:read"])),
    responses(
        (status = 200, description = "OK", body = UsageReply),
        (status = "4XX", description = "Refused", body = Problem),
    ),
)]
async fn product_usage(
    State(portal): State<Portal>,
    Caller(actor): Caller,
    body: Body,
) -> Result<Json<UsageReply>> {
    actor.require(Scope::ReportsRead)?;
    let asked = read_json::<UsageRequest>(body, BODY_BYTES_MAX).await?.filter.unwrap_or_default();
    if asked.feature_code > Some(0) {
        return Err(Error::field("filter.featureCode", "Signed reports are not split by feature."));
    }
    let day = |text: String| {
        text.trim_end_matches('Z').parse::<DateTime>().map_or(text, |it| it.date().to_string())
    };
    let filter = Filter {
        from: asked.from.map(day),
        to: asked.to.map(day),
        day: None,
        customer: asked.customer_identification,
        item: asked.item_identification,
    };
    let mut selection = filter.check().map_err(|error| error.at("filter"))?;
    let parts = [asked.firm_code, asked.product_code, asked.ticket_license_id];
    let parts = parts.map(|part| part.filter(|it| *it > 0).map_or("%".into(), |it| it.to_string()));
    selection.license = Some(parts.join(":"));
    portal.refresh_usage().await;
    let table = portal.read(&actor).await?.usage(&selection).await?;
    let product_usage_list =
        serde_json::from_value(table.objects().collect()).map_err(Error::internal)?;
    Ok(Json(UsageReply { error_code: 0, product_usage_list }))
}

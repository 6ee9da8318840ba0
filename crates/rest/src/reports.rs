//! The reporting API's routes and bodies, in the shape of CodeMeter Cloud Lite. Nodes only.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use axum::{Json, Router};
use common::dates::{parse_date, show_date};
use license::product::WallTime;
use serde::{Deserialize, Serialize};
use utoipa::{OpenApi, ToSchema};

use crate::{Problem, check_same_site, read_json};

/// Computes the views.
pub trait Reporting: Send + Sync + 'static {
    /// A row for each access.
    fn license_usage(
        &self,
        filter: UsageFilter,
    ) -> impl Future<Output = Result<LicenseUsageReply, Problem>> + Send;

    /// A row for each product.
    fn product_usage(
        &self,
        filter: UsageFilter,
    ) -> impl Future<Output = Result<ProductUsageReply, Problem>> + Send;

    /// Seat hours by project, machine and the like.
    fn seat_usage(
        &self,
        request: SeatUsageRequest,
    ) -> impl Future<Output = Result<SeatUsageReply, Problem>> + Send;
}

/// The routes. The server must admit only operators.
pub fn router<R: Reporting>(reporting: R) -> Router {
    Router::new()
        .route("/v1/reports/license-usage", post(license_usage::<R>))
        .route("/v1/reports/product-usage", post(product_usage::<R>))
        .route("/v1/reports/seat-usage", post(seat_usage::<R>))
        .with_state(Arc::new(reporting))
}

#[derive(OpenApi)]
#[openapi(paths(license_usage, product_usage, seat_usage))]
pub(crate) struct Api;

/// List each lease and denial of a period (operators only)
#[utoipa::path(post, path = "/v1/reports/license-usage", tag = "reports",
    request_body = UsageRequest,
    responses(
        (status = 200, description = "The rows, by access time.", body = LicenseUsageReply),
        (status = 422, description = "The period is invalid, or its report too large."),
    ),
)]
async fn license_usage<R: Reporting>(
    State(reporting): State<Arc<R>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    encode(reporting.license_usage(filter(&headers, body).await?).await?).await
}

/// Encoding megabytes in the handler would delay other requests.
async fn encode(reply: impl Serialize + Send + 'static) -> Result<Response, Problem> {
    let encoded = tokio::task::spawn_blocking(|| Json(reply).into_response()).await;
    encoded.map_err(|_| Problem::new("DRAINING", "not-done", "the node is stopping; try again"))
}

/// Sum a period's use by product (operators only)
#[utoipa::path(post, path = "/v1/reports/product-usage", tag = "reports",
    request_body = UsageRequest,
    responses(
        (status = 200, description = "The rows, by product.", body = ProductUsageReply),
        (status = 422, description = "The period is invalid, or its report too large."),
    ),
)]
async fn product_usage<R: Reporting>(
    State(reporting): State<Arc<R>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ProductUsageReply>, Problem> {
    reporting.product_usage(filter(&headers, body).await?).await.map(Json)
}

/// Sum seat hours and idle time by project, machine, month, user or product (operators only)
#[utoipa::path(post, path = "/v1/reports/seat-usage", tag = "reports",
    request_body = SeatUsageRequest,
    responses(
        (status = 200, description = "One row for each product and name.", body = SeatUsageReply),
        (status = 422, description = "The report is too large."),
    ),
)]
async fn seat_usage<R: Reporting>(
    State(reporting): State<Arc<R>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    check_same_site(&headers)?;
    encode(reporting.seat_usage(read_json(&headers, body).await?).await?).await
}

async fn filter(headers: &HeaderMap, body: Body) -> Result<UsageFilter, Problem> {
    check_same_site(headers)?;
    Ok(read_json::<UsageRequest>(headers, body).await?.filter.unwrap_or_default())
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UsageRequest {
    /// Ignored. The caller authenticates as for any other route.
    #[serde(rename = "session")]
    _session: Option<serde_json::Value>,
    filter: Option<UsageFilter>,
}

/// A field that is absent, null, empty or 0 matches everything.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct UsageFilter {
    /// The first second, in UTC.
    #[schema(example = "2026-11-01T00:00:00")]
    from: Option<String>,
    /// The last second, in UTC.
    #[schema(example = "2026-11-30T23:59:59")]
    to: Option<String>,
    /// An account, or the cluster id for use outside accounts.
    pub customer_identification: Option<String>,
    /// The product name, in any case.
    pub item_identification: Option<String>,
    /// The user, in any case.
    pub user_identification: Option<String>,
    /// The first number of the license id.
    pub firm_code: Option<u64>,
    /// The second number of the license id.
    pub product_code: Option<u64>,
    /// Bits that must all be set in the license's feature map.
    pub feature_code: Option<u64>,
    /// The third number of the license id.
    #[serde(alias = "ticketId")]
    pub ticket_license_id: Option<u64>,
}

impl UsageFilter {
    /// The start of the period, and its exclusive end.
    pub fn period(&self) -> Result<(Option<WallTime>, Option<WallTime>), Problem> {
        let parse = |field, text: &Option<String>, time_of_day| {
            let Some(text) = text.as_ref().filter(|text| !text.is_empty()) else { return Ok(None) };
            let forms = [format!("{text}Z"), format!("{text}T{time_of_day}Z"), text.clone()];
            let date = forms.iter().find_map(|form| parse_date(form).ok());
            date.map(Some).ok_or_else(|| {
                Problem::invalid(field, "write a time in UTC, such as 2026-11-01T00:00:00")
                    .with_status(axum::http::StatusCode::UNPROCESSABLE_ENTITY)
            })
        };
        let from = parse("filter.from", &self.from, "00:00:00")?;
        let to = parse("filter.to", &self.to, "23:59:59")?;
        if to.is_some() && from > to {
            return Err(Problem::invalid("filter.from", "it is later than `to`")
                .with_status(axum::http::StatusCode::UNPROCESSABLE_ENTITY));
        }
        Ok((from, to.map(|to| to.plus_millis(1_000 - to.0.rem_euclid(1_000)))))
    }
}

/// A time in UTC without a zone, such as `2026-11-01T08:00:00`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ToSchema)]
#[schema(value_type = String)]
pub struct UsageTime(pub WallTime);

impl Serialize for UsageTime {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(show_date(self.0).trim_end_matches('Z'))
    }
}

/// The license view.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct LicenseUsageReply {
    /// Always 0. Errors have an HTTP status.
    pub error_code: u8,
    /// At most 100,000 rows.
    pub license_usage_list: Vec<LicenseUsage>,
    /// Present if the history lacks the period's records before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incomplete_before: Option<UsageTime>,
}

/// A lease that was held in the period, or a request that was denied in it.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct LicenseUsage {
    /// The grant, which may be before the period, or the denial.
    pub access_time: UsageTime,
    /// Absent for a denial, and for a lease that outlasted the period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release_time: Option<UsageTime>,
    /// How long the lease was held within the period, rounded.
    pub seconds: u64,
    /// 1 if it was granted.
    pub success: u8,
    /// 1 if no seat was free.
    pub fail: u8,
    /// 1 if the license or the site policy did not allow it.
    pub invalid: u8,
    /// The first number of the license id; 0 for an unknown product.
    pub firm_code: u64,
    /// The second number of the license id.
    pub product_code: u64,
    /// Always 0: requests name no feature code.
    pub feature_code: u64,
    /// The license's feature map.
    pub feature_map: u64,
    /// The third number of the license id.
    pub ticket_license_id: u64,
    /// The user, else the holder, else the credential's subject.
    pub user_identification: String,
}

/// The product view.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProductUsageReply {
    /// Always 0. Errors have an HTTP status.
    pub error_code: u8,
    /// The products with a lease in the period.
    pub product_usage_list: Vec<ProductUsage>,
    /// Present if the history lacks the period's records before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incomplete_before: Option<UsageTime>,
}

/// The sum of one product's rows in the license view.
#[derive(Debug, Serialize, ToSchema)]
pub struct ProductUsage {
    /// The account, or else the cluster id.
    pub customer: String,
    /// The product name in lower case.
    pub item: String,
    /// The vendor's spelling of it.
    pub name: String,
    /// The user, if all leases had the same; else empty.
    pub user: String,
    /// How long leases were held within the period.
    pub seconds: u64,
    /// The number of leases.
    pub success: u64,
}

/// What to sum, and for which period.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SeatUsageRequest {
    /// `project`, `machine`, `month`, `user` or `product`.
    #[schema(example = "project")]
    pub by: String,
    /// Whole months in the time zone: `2026-11` or `2026-01..2026-12`. Absent for all history.
    #[schema(example = "2026-11")]
    pub month: Option<String>,
    /// Such as `Europe/Berlin` or `+02:00`. Absent for the site policy's, or else UTC.
    pub time_zone: Option<String>,
    /// Only this account.
    pub account: Option<String>,
    /// Only this product, of that account.
    pub product: Option<String>,
    /// Only this project.
    pub project: Option<String>,
}

/// The seat view.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SeatUsageReply {
    /// The time zone of the months.
    pub time_zone: String,
    /// Months and products are in order. Other rows have the most hours first.
    pub rows: Vec<SeatUsage>,
    /// Sentences on what the figures leave out.
    pub notes: Vec<String>,
}

/// The use of one product under one name.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SeatUsage {
    /// The product; `ACCOUNT/PRODUCT` in an account.
    pub product: String,
    /// The project, machine, month, user or product; `(none)` for use without one.
    pub name: String,
    /// Leases granted.
    pub granted: u64,
    /// The most seats in use at once.
    pub peak_seats: u64,
    /// The total time that seats were in use.
    pub seat_hours: f64,
    /// The part of it in which holders reported that they were idle.
    pub idle_hours: f64,
    /// That part as a share, from 0 to 1.
    pub idle_share: f64,
}

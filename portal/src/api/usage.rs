//! The usage reports in the shape of CodeMeter Cloud Lite.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use common::dates::{parse_date, show_date};
use jiff::civil::DateTime;
use license::product::WallTime;
use reports::{Access, Outcome};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{OpenApi, ToSchema};

use super::{BODY_BYTES_MAX, Caller};
use crate::body::read_json;
use crate::domain::{Actor, Scope};
use crate::error::{Error, Problem, Result};
use crate::issuing::TMR_IDS;
use crate::portal::Portal;
use crate::reports::{Filter, ROWS_MAX, Selection};

#[derive(OpenApi)]
#[openapi(paths(product_usage, license_usage))]
pub(super) struct Document;

pub(super) fn routes() -> Router<Portal> {
    Router::new()
        .route("/v1/reports/product-usage", post(product_usage))
        .route("/v1/reports/license-usage", post(license_usage))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UsageRequest {
    /// Ignored.
    #[serde(rename = "session")]
    _session: Option<Value>,
    filter: Option<UsageFilter>,
    /// Gives the product view a row for each user. It then covers only hosted seats.
    #[serde(default, rename = "byUser")]
    by_user: bool,
}

/// A field that is absent, null, empty or 0 matches everything.
#[derive(Default, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct UsageFilter {
    /// Such as `2026-11-01T00:00:00`, in UTC. The product view includes the whole day.
    from: Option<String>,
    /// Inclusive.
    to: Option<String>,
    /// A customer's whole name or reference.
    customer_identification: Option<String>,
    /// An item or a product name.
    item_identification: Option<String>,
    /// A user of hosted seats, in any case. It implies `byUser`.
    user_identification: Option<String>,
    firm_code: Option<u32>,
    product_code: Option<u32>,
    /// Must be 0: signed reports are not split by feature.
    feature_code: Option<u32>,
    /// The third number of the license id.
    ticket_license_id: Option<u32>,
    /// The ticket's id. A number of ten digits is read as `ticketLicenseId`.
    ticket_id: Option<u32>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct UsageReply {
    /// Always 0.
    error_code: u32,
    product_usage_list: Vec<ProductUsage>,
    /// Present if a cluster's history lacks the period's records before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    incomplete_before: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct LicenseUsageReply {
    /// Always 0.
    error_code: u32,
    license_usage_list: Vec<LicenseUsage>,
    /// Present if a cluster's history lacks the period's records before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    incomplete_before: Option<String>,
}

/// A lease that was held in the period, or a request that was denied in it.
#[derive(Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct LicenseUsage {
    customer: String,
    user_identification: String,
    access_time: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    release_time: Option<String>,
    seconds: u64,
    success: u8,
    /// 1 if no seat was free.
    fail: u8,
    /// 1 for any other denial.
    invalid: u8,
    firm_code: u32,
    product_code: u32,
    /// Always 0.
    feature_code: u32,
    feature_map: u32,
    ticket_license_id: u32,
}

/// Read from a row of the usage report.
#[derive(Serialize, Deserialize, ToSchema)]
struct ProductUsage {
    customer: String,
    item: String,
    #[serde(alias = "product")]
    name: String,
    /// Empty without `byUser`.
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
    let request: UsageRequest = read_json(body, BODY_BYTES_MAX).await?;
    let selection = select(request.filter.unwrap_or_default())?;
    if request.by_user || !selection.user.is_empty() {
        return by_user(&portal, &actor, &selection).await.map(Json);
    }
    portal.refresh_usage().await;
    let table = portal.read(&actor).await?.usage(&selection).await?;
    let product_usage_list =
        serde_json::from_value(table.objects().collect()).map_err(Error::internal)?;
    Ok(Json(UsageReply { error_code: 0, product_usage_list, incomplete_before: None }))
}

async fn by_user(portal: &Portal, actor: &Actor, selection: &Selection) -> Result<UsageReply> {
    let mut sums = BTreeMap::<_, (u64, u64)>::new();
    let read = portal.accesses(actor, selection, |of, access| {
        if access.outcome == Outcome::Granted {
            let key = (
                of.customer.clone(),
                of.customer_id,
                of.item.clone(),
                of.name.clone(),
                access.user,
            );
            let (millis, leases) = sums.entry(key).or_default();
            *millis += access.held_ms;
            // As in the stored sums, a lease counts in the period of its grant.
            *leases += u64::from(access.date >= selection.period.0);
        }
        sums.len() <= ROWS_MAX
    });
    let incomplete_before = read.await?.map(time);
    check_size(sums.len())?;
    let rows = sums.into_iter().map(|((customer, _, item, name, user), (millis, success))| {
        ProductUsage { customer, item, name, user, seconds: (millis + 500) / 1_000, success }
    });
    Ok(UsageReply { error_code: 0, product_usage_list: rows.collect(), incomplete_before })
}

/// List each lease and denial of hosted seats, in the shape of CodeMeter Cloud Lite
#[utoipa::path(post, path = "/v1/reports/license-usage", tag = "reports",
    request_body = UsageRequest,
    security(("key" = ["reports:read"])),
    responses(
        (status = 200, description = "OK", body = LicenseUsageReply),
        (status = "4XX", description = "Refused", body = Problem),
    ),
)]
async fn license_usage(
    State(portal): State<Portal>,
    Caller(actor): Caller,
    body: Body,
) -> Result<Json<LicenseUsageReply>> {
    actor.require(Scope::ReportsRead)?;
    let asked = read_json::<UsageRequest>(body, BODY_BYTES_MAX).await?.filter.unwrap_or_default();
    let [from, to] = [&asked.from, &asked.to]
        .map(|it| parse_date(&format!("{}Z", it.as_ref()?.trim_end_matches('Z'))).ok());
    let (mut selection, mut rows) = (select(asked)?, Vec::new());
    let days = selection.period;
    selection.period = (from.unwrap_or(days.0), to.map_or(days.1, |it| it.plus_millis(1_000)));
    let read = portal.accesses(&actor, &selection, |of, access| {
        let times = (access.times as usize).min(ROWS_MAX + 1 - rows.len());
        rows.extend(std::iter::repeat_n(license_row(&of.customer, access), times));
        rows.len() <= ROWS_MAX
    });
    let incomplete_before = read.await?.map(time);
    check_size(rows.len())?;
    rows.sort_by(|one, other| one.access_time.cmp(&other.access_time));
    Ok(Json(LicenseUsageReply { error_code: 0, license_usage_list: rows, incomplete_before }))
}

fn license_row(customer: &str, access: Access) -> LicenseUsage {
    let [firm_code, product_code, ticket_license_id] =
        access.license.map_or([0; 3], |id| [id.firm.0, id.product.0, id.tmr.0]);
    let [success, fail, invalid] = [Outcome::Granted, Outcome::NoSeat, Outcome::NotAllowed]
        .map(|it| (access.outcome == it).into());
    LicenseUsage {
        customer: customer.into(),
        user_identification: access.user,
        access_time: time(access.date),
        release_time: access.ended.map(time),
        seconds: (access.held_ms + 500) / 1_000,
        success,
        fail,
        invalid,
        firm_code,
        product_code,
        feature_code: 0,
        feature_map: access.feature_map.unwrap_or(0),
        ticket_license_id,
    }
}

fn select(asked: UsageFilter) -> Result<Selection> {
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
    let mut ticket = asked.ticket_id.filter(|id| *id > 0);
    let license = asked.ticket_license_id.or(ticket.take_if(|id| TMR_IDS.contains(id)));
    selection.ticket_id = ticket.map(i64::from);
    let parts = [asked.firm_code, asked.product_code, license];
    let parts = parts.map(|part| part.filter(|it| *it > 0).map_or("%".into(), |it| it.to_string()));
    selection.license = Some(parts.join(":"));
    selection.user = asked.user_identification.unwrap_or_default().trim().to_lowercase();
    Ok(selection)
}

fn check_size(rows: usize) -> Result<()> {
    let why = "There are over 100,000 rows. Choose a shorter period, or one customer.";
    if rows > ROWS_MAX { Err(Error::field("filter", why)) } else { Ok(()) }
}

fn time(date: WallTime) -> String {
    show_date(date).trim_end_matches('Z').into()
}

//! One product: use over time, holders, queue and reservations; revoking a seat.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::response::Redirect;
use serde::Deserialize;
use web::{Page, Problem, Visitor};
use wire::v2;

use super::{Confirm, ROWS_MAX, require_operator, search};
use crate::cache::{Freshness, Loaded, TICK};
use crate::chart::Timeline;
use crate::history::{PERIODS, Selection};
use crate::inventory::Inventory;
use crate::seats::Seats;
use crate::show::{self, Count, Date, Text};
use crate::{App, problem};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    q: String,
    /// `borrowed`, or empty for all.
    only: String,
    /// `all` to search inside names, holder labels and credentials, which reads every lease.
    fields: String,
    period: String,
    cursor: u64,
}

#[derive(Template)]
#[template(path = "product.html")]
struct Product<'a> {
    visitor: Visitor,
    name: &'a str,
    title: &'a str,
    filter: Filter,
    inventory: &'a Loaded<Inventory>,
    product: Option<&'a v2::Product>,
    /// The token pools that pay for it.
    prices: Vec<(String, u32)>,
    /// The products that it pays for.
    paid_for: Vec<(&'a v2::Product, u32)>,
    seats: Loaded<Seats>,
    timeline: Option<Timeline>,
    history: Freshness,
    periods: &'a [(&'a str, &'a str, i64)],
}

pub(super) async fn show(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Path(name): Path<String>,
    Query(mut filter): Query<Filter>,
) -> Result<Page, Problem> {
    let name = pool(&name)?;
    let text = search::text(&filter.q)?.to_owned();
    if filter.period.is_empty() {
        filter.period = "24h".into();
    }
    let mut request = v2::ListSeatsRequest {
        product: name.clone(),
        borrowed_only: filter.only == "borrowed",
        cursor: filter.cursor,
        ..Default::default()
    };
    *(if filter.fields == "all" { &mut request.search } else { &mut request.name_prefix }) = text;
    // That search makes the leader read every lease, so it is repeated less often.
    let ticks = if request.search.is_empty() { 2 } else { 10 };
    let seats = Seats::load(&app, request);
    let (inventory, seats) = tokio::join!(Inventory::load(&app), seats);
    let product = inventory.value.iter().flat_map(|it| &it.products).find(|it| it.name == name);
    if product.is_none() && inventory.freshness.until_current().is_zero() {
        return Err(Problem::not_found(format!("No license for {name} is installed.")));
    }
    let selection =
        Selection { product: name.clone(), period: filter.period.clone(), ..Selection::default() };
    let report = selection.load(&app).await.map_err(Problem::invalid)?;
    let zone = selection.time_zone(&app).await.map_err(Problem::invalid)?;
    let found = inventory.value.as_ref().zip(product);
    let page = Product {
        visitor,
        name: &name,
        title: product.map_or(&name, |product| &product.display_name),
        filter,
        inventory: &inventory,
        product,
        prices: found.map(|(all, it)| all.prices(it)).unwrap_or_default(),
        paid_for: found.map(|(all, it)| all.paid_by(it)).unwrap_or_default(),
        seats,
        timeline: report.value.and_then(|it| Timeline::new(&it, it.products.first()?, &zone)),
        history: report.freshness,
        periods: &PERIODS[..4],
    };
    let refresh = if page.history.pending { TICK / 2 } else { TICK * ticks };
    Ok(Page::new(page.title, &page).section("/").refresh(refresh))
}

pub(super) async fn confirm(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Path((product, number)): Path<(String, u64)>,
) -> Result<Page, Problem> {
    require_operator(&visitor)?;
    let product = pool(&product)?;
    let back = product.product_path();
    // The cursor is the first seat number to list.
    let request = v2::ListSeatsRequest { product, cursor: number, limit: 1, ..Default::default() };
    let listed = app.connection.operator().list_holders(&request).await;
    let listed = listed.map_err(|error| problem(app.connection.unread(&error)))?;
    let mut holders = listed.holders.into_iter().filter_map(|it| it.seat.zip(it.checkout));
    let (seat, checkout) = holders
        .find(|(seat, _)| seat.seat == number)
        .ok_or_else(|| Problem::not_found(format!("Seat {number} is no longer held.")))?;
    let left = seat.until_ms.saturating_sub(listed.as_of.unwrap_or_default().stamp_ms).span();
    let consequence = if checkout.borrowed {
        format!(
            "A borrowed seat works offline. It stays in use until it is returned, or for {left}."
        )
    } else {
        format!(
            "The program is told to stop at its next renewal and may lose unsaved work. The seat \
             is free when the program releases it, or in {left} at the latest."
        )
    };
    let facts = vec![
        ("Product", seat.product),
        ("User", checkout.user),
        ("Machine", checkout.machine),
        ("Holder", seat.holder),
        ("Project", checkout.project),
    ];
    let action = &format!("Revoke seat {number}");
    Ok(Confirm { visitor: &visitor, action, facts, consequence: &consequence, back: &back }.page())
}

pub(super) async fn revoke(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Path((product, seat)): Path<(String, u64)>,
) -> Result<Redirect, Problem> {
    let product = pool(&product)?;
    app.change(&visitor, |it| async move { it.revoke(seat).await }).await.map_err(problem)?;
    Ok(visitor.done(&product.product_path(), format!("Seat {seat} is revoked.")))
}

/// The inverse of [`Text::product_path`].
fn pool(segment: &str) -> Result<String, Problem> {
    let pool = admin::accounts::parse_pool(&segment.replacen(':', "/", 1));
    Ok(pool.map_err(Problem::not_found)?.to_string())
}

impl Filter {
    /// The query string of the first page, with the same search.
    fn with(&self, period: &str, only: &str) -> String {
        show::query(&[("period", period), ("only", only), ("q", &self.q), ("fields", &self.fields)])
    }
}

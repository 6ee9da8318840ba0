//! The overview: products, servers and the doctor's findings.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Query, State};
use web::{Page, Prose};
use wire::v2;

use super::search::{Found, Search};
use crate::App;
use crate::cache::{Loaded, TICK};
use crate::health::Health;
use crate::inventory::Inventory;
use crate::show::{Count, Date};

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview<'a> {
    inventory: &'a Loaded<Inventory>,
    health: Loaded<Health>,
    found: Found<'a, v2::Product>,
}

pub(super) async fn show(State(app): State<Arc<App>>, Query(search): Query<Search>) -> Page {
    let (inventory, health) = tokio::join!(Inventory::load(&app), Health::load(&app));
    let products = inventory.value.as_ref().map_or(&[][..], |it| &it.products);
    let found = search.apply(products, |product| [&product.display_name, &product.name]);
    let page = Overview { inventory: &inventory, health, found };
    Page::new("Overview", &page).section("/").refresh(TICK)
}

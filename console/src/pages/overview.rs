//! The overview: products, servers and the doctor's findings.

use std::sync::Arc;

use admin::doctor::finding::Finding;
use askama::Template;
use axum::extract::{Query, State};
use web::{Page, Prose};
use wire::v2;

use super::ROWS_MAX;
use super::search::{Found, Search};
use crate::App;
use crate::cache::{Loaded, TICK};
use crate::conditions::Conditions;
use crate::health::Health;
use crate::inventory::Inventory;
use crate::show::{Count, Date, Text};

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview<'a> {
    inventory: &'a Loaded<Inventory>,
    health: &'a Loaded<Health>,
    /// What needs attention and is no fault of a server.
    notices: Vec<&'a Finding>,
    found: Found<'a, v2::Product>,
}

pub(super) async fn show(State(app): State<Arc<App>>, Query(search): Query<Search>) -> Page {
    let (inventory, health, conditions) =
        tokio::join!(Inventory::load(&app), Health::load(&app), Conditions::load(&app));
    let notices = health.value.iter().flat_map(|it| &it.notices);
    let notices = notices.chain(conditions.value.iter().flat_map(|it| it.notices())).collect();
    let products = inventory.value.as_ref().map_or(&[][..], |it| &it.products);
    let found = search.apply(products, |product| [&*product.display_name, &*product.name]);
    let page = Overview { inventory: &inventory, health: &health, notices, found };
    Page::new("Overview", &page).section("/").refresh(TICK)
}

//! The latest refusals, newest first.

use std::sync::Arc;

use admin::usage::listing::Entry;
use askama::Template;
use axum::extract::{Query, State};
use web::Page;

use super::ROWS_MAX;
use super::search::{Found, Search};
use crate::App;
use crate::cache::{Loaded, TICK};
use crate::conditions::Conditions;
use crate::show::{Count, Text};

#[derive(Template)]
#[template(path = "refusals.html")]
struct Refusals<'a> {
    conditions: &'a Loaded<Conditions>,
    found: Found<'a, Entry>,
}

pub(super) async fn show(State(app): State<Arc<App>>, Query(search): Query<Search>) -> Page {
    let conditions = Conditions::load(&app).await;
    let refused = conditions.value.iter().flat_map(|it| it.refused());
    let found = search.apply(refused, |Entry { row, details, .. }| {
        [&row.product, &details.user, &details.machine, &row.holder, &row.subject, &details.rule]
            .map(|text| text.as_deref().unwrap_or_default())
    });
    let page = Refusals { conditions: &conditions, found };
    Page::new("Refusals", &page).section("/refusals").refresh(TICK * 2)
}

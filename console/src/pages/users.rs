//! One user across all products: seats, waiting requests, assignments and refusals.

use std::sync::Arc;

use admin::usage::listing::Entry;
use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use common::failure::Failure;
use futures_util::future::try_join_all;
use serde::Deserialize;
use web::{Page, Problem, Visitor};
use wire::v2;

use super::{ROWS_MAX, search};
use crate::App;
use crate::cache::{Loaded, TICK};
use crate::conditions::Conditions;
use crate::inventory::Inventory;
use crate::seats::Seats;
use crate::show::{Count, Text};

const PATH: &str = "/users";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Selection {
    name: String,
    cursor: u64,
}

/// A user's places on named-user licenses.
pub(crate) struct Assignments {
    found: Vec<(v2::LicenseTerms, v2::NamedUser)>,
    /// Whether there are more such licenses than were read.
    is_partial: bool,
}

#[derive(Template)]
#[template(path = "user.html")]
struct User<'a> {
    visitor: Visitor,
    /// Empty for the holders of all users.
    name: &'a str,
    cursor: u64,
    seats: Loaded<Seats>,
    assignments: Option<Arc<Assignments>>,
    refused: Option<Vec<&'a Entry>>,
}

pub(super) async fn show(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Query(Selection { name, cursor }): Query<Selection>,
) -> Result<Page, Problem> {
    let name = search::text(&name)?;
    let request = v2::ListSeatsRequest { user: name.to_owned(), cursor, ..Default::default() };
    let lowercase = name.to_lowercase();
    let details = async {
        if name.is_empty() {
            return (None, None);
        }
        let assigned = app.assignments.get(name, |_| assignments(app.clone(), lowercase.clone()));
        let (assigned, conditions) = tokio::join!(assigned, Conditions::load(&app));
        (assigned.value, conditions.value.filter(|it| !it.lacks_history()))
    };
    let (seats, (assignments, conditions)) = tokio::join!(Seats::load(&app, request), details);
    let is_own = |entry: &&Entry| {
        entry.details.user.as_ref().is_some_and(|user| user.to_lowercase() == lowercase)
    };
    let refused = conditions.as_ref().map(|it| it.refused().filter(is_own).collect());
    let page = User { visitor, name, cursor, seats, assignments, refused };
    let title = if name.is_empty() { "Users".to_owned() } else { name.visible() };
    Ok(Page::new(&title, &page).section(PATH).refresh(TICK * 5))
}

/// `name` is in lower case.
async fn assignments(app: Arc<App>, name: String) -> Result<Assignments, Failure> {
    let inventory = Inventory::load(&app).await;
    let inventory = inventory.value.ok_or_else(|| Failure::failed("the licenses are not read"))?;
    let all = inventory.licenses.iter().map(|it| &it.terms);
    let mut licenses: Vec<_> = all.filter(|it| it.named_users_assigned > 0).cloned().collect();
    let is_partial = licenses.len() > ROWS_MAX;
    licenses.truncate(ROWS_MAX);
    let operator = app.connection.operator();
    let lists: Vec<_> = licenses.iter().map(|it| operator.list_named_users(&it.license)).collect();
    let lists = try_join_all(lists).await.map_err(|error| app.connection.unread(&error))?;
    let own =
        |users: Vec<v2::NamedUser>| users.into_iter().find(|it| it.user.to_lowercase() == name);
    let found = licenses.into_iter().zip(lists).filter_map(|(it, users)| Some((it, own(users)?)));
    Ok(Assignments { found: found.collect(), is_partial })
}

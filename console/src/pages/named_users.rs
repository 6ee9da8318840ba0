//! The users of a named-user license: list, add and remove.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::response::Redirect;
use serde::Deserialize;
use web::{Form, Page, Problem, Visitor};
use wire::v2::{LicenseTerms, NamedUser};

use super::license_actions::terms;
use super::{Confirm, licenses, require_operator};
use crate::params::Params;
use crate::show::{Count, Date, Text};
use crate::table::Table;
use crate::{App, problem};

#[derive(Deserialize)]
pub(super) struct Selection {
    user: String,
}

#[derive(Template)]
#[template(path = "named_users.html")]
struct NamedUsers<'a> {
    visitor: Visitor,
    terms: LicenseTerms,
    limit: u32,
    params: &'a Params,
    users: Table<'a, &'a NamedUser>,
}

pub(super) async fn show(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Path(license): Path<String>,
    params: Params,
) -> Result<Page, Problem> {
    let terms = terms(&app, &license).await?;
    let limit = terms.named_users;
    let limit = limit.ok_or_else(|| Problem::not_found("This license has no named users."))?;
    let users = app.connection.operator().list_named_users(&terms.license).await;
    let users = users.map_err(|error| problem(app.connection.unread(&error)))?;
    let found = users.iter().filter(|it| params.finds(&[&it.user, &it.machines.join(", ")]));
    let users = Table::new("users", &params, found)
        .text("User", |it| &it.user)
        .number("Devices", |it| it.machines.len())
        .text("Machines", |it| it.machines.join(", "))
        .column("Last use", |it| it.last_use_ms);
    let page = NamedUsers { visitor, terms, limit, params: &params, users };
    Ok(Page::new("Named users", &page).section(licenses::PATH))
}

pub(super) async fn add(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Extension(form): Extension<Form>,
    Path(license): Path<String>,
) -> Result<Redirect, Problem> {
    let (typed, id) = (form.text("user"), &terms(&app, &license).await?.license);
    let user = typed.trim();
    let added = app.change(&visitor, |it| async move { it.add_named_user(id, user).await });
    added.await.map_err(problem)?;
    Ok(visitor.done(&path(id), format!("{} is a named user.", user.visible())))
}

pub(super) async fn confirm(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Path(license): Path<String>,
    Query(Selection { user }): Query<Selection>,
) -> Result<Page, Problem> {
    require_operator(&visitor)?;
    let terms = terms(&app, &license).await?;
    let back = path(&terms.license);
    let confirm = Confirm {
        visitor: &visitor,
        action: "Remove user",
        facts: vec![("User", user), ("Product", terms.display_name), ("License", terms.license)],
        consequence: "The user loses any seats of this license, and their machines are \
            forgotten. In 30 days you can remove as many users as the license has, and at least \
            three.",
        back: &back,
    };
    Ok(confirm.page())
}

pub(super) async fn remove(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Path(license): Path<String>,
    Query(Selection { user }): Query<Selection>,
) -> Result<Redirect, Problem> {
    let (id, user) = (&terms(&app, &license).await?.license, &user);
    let removed = app.change(&visitor, |it| async move { it.remove_named_user(id, user).await });
    removed.await.map_err(problem)?;
    Ok(visitor.done(&path(id), format!("{} is not a named user now.", user.visible())))
}

fn path(license: &str) -> String {
    format!("/licenses/{license}/users")
}

//! The maintenance window: open it, see who has not followed, and end it.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::State;
use axum::response::Redirect;
use web::{Form, Page, Problem, Visitor};
use wire::v2;

use super::ROWS_MAX;
use crate::cache::TICK;
use crate::seats::Seats;
use crate::show::{Count, Text};
use crate::{App, problem};

const PATH: &str = "/maintenance";

#[derive(Template)]
#[template(path = "maintenance.html")]
struct Maintenance {
    visitor: Visitor,
    left_ms: u64,
    unextended: u32,
    listed: Seats,
}

pub(super) async fn show(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
) -> Result<Page, Problem> {
    let window = app.connection.operator().maintenance().await;
    let v2::Maintenance { as_of, left_ms, unextended, mut holders } =
        window.map_err(|error| problem(app.connection.unread(&error)))?;
    holders.truncate(ROWS_MAX);
    let page = v2::ListHoldersReply { as_of, holders, ..Default::default() };
    let listed = Seats { page, queue: Default::default(), reservations: Vec::new() };
    let page = Maintenance { visitor, left_ms, unextended, listed };
    let page = Page::new("Maintenance", &page).section("/");
    Ok(if left_ms > 0 { page.refresh(TICK) } else { page })
}

pub(super) async fn set(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Extension(form): Extension<Form>,
) -> Result<Redirect, Problem> {
    let minutes: u16 = form.text("minutes").trim().parse().map_err(|_| {
        Problem::invalid(common::failure::Failure::usage("enter the window's length in minutes"))
    })?;
    let length_ms = u64::from(minutes) * 60_000;
    let set = app.change(&visitor, |it| async move { it.set_maintenance(length_ms).await });
    set.await.map_err(problem)?;
    let result = if minutes == 0 { "The window has ended." } else { "The window is open." };
    Ok(visitor.done(PATH, result.to_owned()))
}

//! Removing a license, and starting its emergency mode.

use std::sync::Arc;

use admin::sync::report_before_removal;
use axum::Extension;
use axum::extract::{Path, State};
use axum::response::Redirect;
use license::product::LicenseId;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use web::{Page, Problem, Visitor};
use wire::v2::LicenseTerms;

use super::license::path;
use super::licenses::PATH;
use super::{Confirm, require_operator};
use crate::show::Date;
use crate::{App, problem};

/// The terms of the installed license that a path names.
pub(super) async fn terms(app: &App, license: &str) -> Result<LicenseTerms, Problem> {
    let id = LicenseId::parse(license).map_err(Problem::not_found)?.to_string();
    let listed = app.connection.operator().only(&id).list_terms().await;
    let listed = listed.map_err(|error| problem(app.connection.unread(&error)))?;
    let terms = listed.licenses.into_iter().find(|terms| terms.license == id);
    terms.ok_or_else(|| Problem::not_found(format!("License {id} is not installed.")))
}

pub(super) async fn confirm_removal(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Path(license): Path<String>,
) -> Result<Page, Problem> {
    require_operator(&visitor)?;
    let terms = terms(&app, &license).await?;
    let back = path(&terms.license);
    let confirm = Confirm {
        visitor: &visitor,
        action: "Remove license",
        facts: vec![("Product", terms.display_name), ("License", terms.license)],
        consequence: "It stops granting at once. Its holders lose their seats unless another \
            license of the product has room. Installing the same file brings it back.",
        back: &back,
    };
    Ok(confirm.page())
}

pub(super) async fn remove(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Path(license): Path<String>,
) -> Result<Redirect, Problem> {
    let ids = [LicenseId::parse(&license).map_err(Problem::not_found)?];
    let (own, runtime) = (Arc::clone(&app), Handle::current());
    // The sync's future is not `Send`.
    let report = move || runtime.block_on(report_before_removal(&own.call, &own.connection, &ids));
    spawn_blocking(report).await.expect("the sync does not panic").map_err(problem)?;
    let id = &license;
    app.change(&visitor, |it| async move { it.remove_license(id).await }).await.map_err(problem)?;
    Ok(visitor.done(PATH, format!("License {license} is removed.")))
}

pub(super) async fn confirm_emergency(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Path(license): Path<String>,
) -> Result<Page, Problem> {
    require_operator(&visitor)?;
    let terms = terms(&app, &license).await?;
    let back = path(&terms.license);
    let confirm = Confirm {
        visitor: &visitor,
        action: "Start emergency mode",
        facts: vec![
            ("Product", terms.display_name),
            ("License", terms.license),
            ("Starts left", terms.emergencies_left.to_string()),
        ],
        consequence: "For ten days, the license has no seat limit and does not end. The site \
            policy still applies. This cannot be stopped, and the vendor sees it in usage reports.",
        back: &back,
    };
    Ok(confirm.page())
}

pub(super) async fn start_emergency(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Path(license): Path<String>,
) -> Result<Redirect, Problem> {
    let id = &LicenseId::parse(&license).map_err(Problem::invalid)?.to_string();
    let reply = app.change(&visitor, |it| async move { it.start_emergency(id).await });
    let end = reply.await.map_err(problem)?.end_ms.last_moment();
    Ok(visitor.done(&path(id), format!("License {id} is in emergency mode until {end}.")))
}

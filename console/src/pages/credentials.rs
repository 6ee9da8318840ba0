//! Issuing and revoking tokens, and revoking certificates.

use std::sync::Arc;
use std::time::Duration;

use admin::certificates::{self, Filed};
use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use axum::response::Redirect;
use common::failure::Failure;
use serde::Deserialize;
use web::{Form, Page, Problem, Visitor};
use wire::v1;

use super::{Confirm, require_operator};
use crate::show::Date;
use crate::{App, problem};

const PATH: &str = "/access";

/// An application's name, or a certificate's fingerprint.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Which {
    pub(super) id: String,
}

#[derive(Template)]
#[template(path = "token.html")]
struct Issued<'a> {
    name: &'a str,
    token: v1::IssueTokenReply,
}

pub(super) async fn issue_token(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Extension(form): Extension<Form>,
) -> Result<Page, Problem> {
    let days = form.text("days").parse::<u64>().ok().filter(|days| (1..=365).contains(days));
    let days = days.ok_or_else(|| Problem::invalid("A token lasts 1 to 365 days."))?;
    let name = form.text("name");
    let (name, lifetime) = (name.trim(), Duration::from_hours(days * 24));
    let token = app.change(&visitor, |it| async move { it.issue_token(name, lifetime).await });
    let token = token.await.map_err(problem)?;
    Ok(Page::new("New token", &Issued { name, token }).section(PATH))
}

pub(super) async fn confirm_token(
    Extension(visitor): Extension<Visitor>,
    Query(Which { id }): Query<Which>,
) -> Result<Page, Problem> {
    require_operator(&visitor)?;
    let confirm = Confirm {
        visitor: &visitor,
        action: "Revoke tokens",
        facts: vec![("Application", id)],
        consequence: "Every token of this application stops working at once, and programs that \
                      use one lose their seats. This cannot be undone.",
        back: PATH,
    };
    Ok(confirm.page())
}

pub(super) async fn revoke_token(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Query(Which { id }): Query<Which>,
) -> Result<Redirect, Problem> {
    let notice = format!("All tokens of {id} are revoked.");
    app.change(&visitor, |it| async move { it.revoke_token(&id).await }).await.map_err(problem)?;
    Ok(visitor.done(PATH, notice))
}

pub(super) async fn confirm_certificate(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Query(Which { id }): Query<Which>,
) -> Result<Page, Problem> {
    require_operator(&visitor)?;
    let filed = find_revocable(&app, &id).await?;
    let confirm = Confirm {
        visitor: &visitor,
        action: "Revoke certificate",
        facts: vec![("Identity", filed.identity()), ("Fingerprint", id)],
        consequence: "Its connections close at once, and programs that use it lose their seats. \
                      This cannot be undone.",
        back: PATH,
    };
    Ok(confirm.page())
}

pub(super) async fn revoke_certificate(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Query(Which { id }): Query<Which>,
) -> Result<Redirect, Problem> {
    let filed = find_revocable(&app, &id).await?;
    let der = filed.certificate.der.to_vec();
    let revoked = app.change(&visitor, |it| async move { it.revoke_certificate(der).await });
    revoked.await.map_err(problem)?;
    // `trine pki revoke --again` repeats the directory's revocations after a restore.
    if let Some(Err(error)) = app.pki.as_ref().map(|dir| certificates::note_revoked(dir, &filed)) {
        tracing::warn!(%error, "the revocation is not recorded in the certificate directory");
    }
    Ok(visitor.done(PATH, format!("The certificate {} is revoked.", filed.name)))
}

/// The certificates in the configured directory, and whether the console may revoke each.
/// It revokes neither its own nor a node's, because either could cause an outage.
pub(super) async fn directory(app: &App) -> Result<Vec<(Filed, bool)>, Failure> {
    let Some(dir) = app.pki.clone() else { return Ok(Vec::new()) };
    let all = tokio::task::spawn_blocking(move || certificates::all(&dir)).await;
    let own = certificates::own(&app.connection.target).map(|own| own.fingerprint);
    let classify = |filed: Filed| {
        let pki::Summary { identity, fingerprint, .. } = &filed.certificate;
        let is_client = identity.as_ref().is_ok_and(|it| it.role() != pki::Role::Peer);
        let revocable = is_client && own != Some(*fingerprint);
        (filed, revocable)
    };
    Ok(all.map_err(Failure::failed)??.into_iter().map(classify).collect())
}

async fn find_revocable(app: &App, fingerprint: &str) -> Result<Filed, Problem> {
    let all = directory(app).await.map_err(problem)?;
    match all.into_iter().find(|(it, _)| it.certificate.fingerprint.to_string() == fingerprint) {
        Some((filed, true)) => Ok(filed),
        Some(_) => Err(Problem::forbidden("Use `trine pki revoke` for this certificate.")),
        None => Err(Problem::not_found("This certificate is not in the console's directory.")),
    }
}

//! The routes that start and end a session.

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::extract::{Query, State};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use serde::Deserialize;

use crate::oidc::Attempt;
use crate::{Account, Brand, Identity, Login, Page, Role, Site, secret, session};

pub(crate) const LOGOUT: &str = "/logout";
pub(crate) const CALLBACK: &str = "/login/callback";
const ATTEMPT_COOKIE: &str = "login";
const ATTEMPT_LIFETIME: Duration = Duration::from_secs(10 * 60);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Parameters {
    token: String,
    next: String,
    code: String,
    state: String,
    error: Option<String>,
}

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage<'a> {
    site: &'a Site,
    brand: Option<Brand>,
    next: &'a str,
    error: Option<&'a str>,
}

pub(crate) fn page(site: &Site, next: &str, error: Option<&str>) -> Response {
    let page = Page::new("Sign in", &LoginPage { site, brand: site.brand(), next, error });
    (StatusCode::UNAUTHORIZED, page).into_response()
}

pub(crate) async fn by_link(
    State(site): State<Arc<Site>>,
    Query(query): Query<Parameters>,
    method: Method,
    headers: HeaderMap,
) -> Response {
    // Link checkers send HEAD, which must not use up the link.
    if let Login::Link { user, .. } = &site.application.login
        && method == Method::GET
        && site.links.redeem(&query.token, (site.now)())
    {
        return sign_in(&site, user.clone(), Role::Operator, None, "/");
    }
    if site.visitor(&headers).is_some() {
        return Redirect::to("/").into_response();
    }
    let error = "This link was already used or has expired.";
    page(&site, "/", (!query.token.is_empty()).then_some(error))
}

pub(crate) async fn to_provider(
    State(site): State<Arc<Site>>,
    Query(query): Query<Parameters>,
) -> Response {
    let Some(oidc) = &site.oidc else { return page(&site, "/", None) };
    let attempt = Attempt::new(&query.next);
    match oidc.authorization_url(&attempt).await {
        Ok(url) => {
            let cookie = site.address.set_cookie(ATTEMPT_COOKIE, &attempt.0, ATTEMPT_LIFETIME);
            ([(SET_COOKIE, cookie)], Redirect::to(url.as_str())).into_response()
        }
        Err(error) => failed(&site, &attempt, &error),
    }
}

pub(crate) async fn from_provider(
    State(site): State<Arc<Site>>,
    Query(query): Query<Parameters>,
    headers: HeaderMap,
) -> Response {
    let attempt = site.address.cookie(ATTEMPT_COOKIE, &headers).map(Attempt);
    let attempt = attempt.filter(|attempt| secret::equal(&attempt.state(), &query.state));
    let (Some(oidc), Some(attempt)) = (&site.oidc, attempt) else {
        return page(&site, "/", Some("This sign-in expired or began elsewhere. Try again."));
    };
    let person = match query.error {
        Some(error) => Err(format!("the provider answered {error}")),
        None => oidc.identify(&attempt, query.code).await,
    };
    let response = match person {
        Ok((_, Ok(identity))) => admit(&site, identity, &attempt.next()).await,
        Ok((name, Err(cause))) => {
            tracing::warn!(name, cause, "sign-in refused: no role");
            let error = format!("{name} has no role here. Ask an administrator for access.");
            (StatusCode::FORBIDDEN, page(&site, "/", Some(&error))).into_response()
        }
        Err(error) => failed(&site, &attempt, &error),
    };
    let removal = site.address.set_cookie(ATTEMPT_COOKIE, "", Duration::ZERO);
    (AppendHeaders([(SET_COOKIE, removal)]), response).into_response()
}

async fn admit(site: &Site, identity: Identity, next: &str) -> Response {
    let Some(find_account) = &site.accounts else {
        return sign_in(site, identity.name, identity.role, None, next);
    };
    match find_account(identity).await {
        Ok((name, account)) => site.sign_in(name, account, next),
        Err(error) => (StatusCode::FORBIDDEN, page(site, next, Some(&error))).into_response(),
    }
}

pub(crate) async fn logout(State(site): State<Arc<Site>>, headers: HeaderMap) -> Response {
    site.sign_out(&headers)
}

pub(crate) fn sign_in(
    site: &Site,
    name: String,
    role: Role,
    account: Option<Account>,
    next: &str,
) -> Response {
    tracing::info!(name, ?role, "signed in");
    let value = site.sessions.start(name, role, account, (site.now)());
    let cookie = site.address.set_cookie(session::COOKIE, &value, session::LIFETIME);
    ([(SET_COOKIE, cookie)], Redirect::to(local_path(next))).into_response()
}

/// `path` if it leads to this site, else the start page.
pub(crate) fn local_path(path: &str) -> &str {
    let plain = path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if plain && path.starts_with('/') && !path.starts_with("//") { path } else { "/" }
}

fn failed(site: &Site, attempt: &Attempt, error: &str) -> Response {
    tracing::warn!(error, "single sign-on failed");
    let message = "Single sign-on failed. Try again; the server's log has the reason.";
    page(site, &attempt.next(), Some(message))
}

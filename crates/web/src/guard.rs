//! The checks before a handler runs, and the headers on every response.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::{Form, Page, Problem, Site, login, secret};

const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // With no-referrer, browsers would send `Origin: null` on this site's own forms.
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

/// Checks Host and Origin, puts a [`Page`] into the layout, and adds the security headers.
pub(crate) async fn every_request(
    State(site): State<Arc<Site>>,
    request: Request,
    next: Next,
) -> Response {
    // A live update in another tab must not consume a notice.
    let is_update = request.headers().contains_key("x-live-update");
    let (visitor, mut response) = match check_origin(&site, &request) {
        Ok(()) => (site.visitor(request.headers()), next.run(request).await),
        Err(problem) => (None, problem.into_response()),
    };
    if let Some(page) = response.extensions_mut().remove::<Page>() {
        let notice = visitor.as_ref().filter(|_| !is_update).and_then(|it| it.take_notice());
        *response.body_mut() = page.in_layout(&site, visitor.as_ref(), notice).into();
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    let hsts = site.address.is_https() && !site.address.is_loopback();
    let hsts = hsts.then_some(("strict-transport-security", "max-age=31536000"));
    for (name, value) in HEADERS.into_iter().chain(hsts) {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

fn check_origin(site: &Site, request: &Request) -> Result<(), Problem> {
    let headers = request.headers();
    let origin =
        headers.get(header::HOST).and_then(|it| site.address.origin_for(it.to_str().ok()?));
    let Some(origin) = origin else {
        let message = format!("Open {} instead.", site.address);
        return Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, "Wrong host name", message));
    };
    if !is_read(request) && headers.get(header::ORIGIN).is_some_and(|sent| *sent != origin) {
        return Err(Problem::forbidden("This form came from another site. Nothing was changed."));
    }
    Ok(())
}

/// Requires a session; for a change, also the operator role and the CSRF token.
pub(crate) async fn require_session(
    State(site): State<Arc<Site>>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let Some(visitor) = site.visitor(request.headers()) else {
        let wanted = request.uri().path_and_query().filter(|_| is_read(&request));
        return Ok(login::page(&site, wanted.map_or("/", |path| path.as_str()), None));
    };
    if !is_read(&request) {
        if !visitor.is_operator() && request.uri().path() != login::LOGOUT {
            return Err(Problem::operators_only());
        }
        let (head, body) = request.into_parts();
        let form = Form::read(Request::from_parts(head.clone(), body)).await?;
        if !secret::equal(&form.text("csrf"), &visitor.csrf) {
            return Err(Problem::forbidden(
                "This form belongs to another session. Reload its page and try again.",
            ));
        }
        request = Request::from_parts(head, Body::empty());
        request.extensions_mut().insert(form);
    }
    request.extensions_mut().insert(visitor);
    Ok(next.run(request).await)
}

fn is_read(request: &Request) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD)
}

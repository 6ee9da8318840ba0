//! The vendor's name and logo.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::json;
use trine_activation::File;
use web::{Brand, Site};

use super::editor::{Editor, Field, Kind};
use super::visit::{Reply, Visit};
use crate::domain::{Actor, Branding, image_type};
use crate::error::Error;
use crate::portal::Portal;

#[derive(Deserialize)]
struct Input {
    name: Option<String>,
    #[serde(default)]
    remove: bool,
}

/// Reads the brand for each page, because another process may have changed it.
pub(super) async fn refresh(
    State(portal): State<Portal>,
    Extension(site): Extension<Arc<Site>>,
    request: Request,
    next: Next,
) -> Response {
    if !request.uri().path().starts_with("/assets/")
        && let Ok(mut tx) = portal.read(&Actor::portal()).await
        && let Ok(brand) = tx.brand().await
    {
        let path = |hash: String| format!("/logo?v={hash}");
        site.set_brand(brand.map(|(name, hash)| Brand::new(name, hash.map(path))));
    }
    next.run(request).await
}

pub(super) async fn logo(State(portal): State<Portal>) -> Reply {
    let branding = portal.read(&Actor::portal()).await?.branding().await?;
    let File(image) = branding.logo.ok_or(Error::NotFound("logo"))?;
    let headers = [
        (CONTENT_TYPE, image_type(&image).unwrap_or("application/octet-stream")),
        (CACHE_CONTROL, "max-age=3600"),
        // An SVG file can hold scripts, which must not run when it is opened by itself.
        (CONTENT_SECURITY_POLICY, "default-src 'none'; style-src 'unsafe-inline'; sandbox"),
    ];
    Ok((headers, image).into_response())
}

pub(super) async fn edit(visit: Visit) -> Reply {
    visit.actor.require_admin()?;
    let (mut tx, mut editor) =
        (visit.begin().await?, Editor::new(&visit, "Name and logo", "/keys"));
    let before = tx.branding().await?;
    editor.explanation = "Every page shows them, and mail uses the name.".into();
    editor.initial = json!({"name": before.name});
    let logo = Field::new(Kind::File, "logo", "Logo").hint("PNG, JPEG, WebP or SVG, up to 256 KiB");
    let mut fields = vec![Field::text("name", "Company name"), logo];
    fields
        .extend(before.logo.is_some().then(|| Field::new(Kind::Flag, "remove", "Remove the logo")));
    editor.add("", fields);
    let Input { name, remove } = editor.input()?;
    let upload = visit.form.as_ref().map(|form| form.bytes("logo")).filter(|it| !it.is_empty());
    let logo = upload.map(|bytes| File(bytes.into())).or(before.logo.filter(|_| !remove));
    editor.check(tx.save_branding(Branding { name, logo }).await)?;
    visit.commit(tx, "/branding", "Saved the name and logo.").await
}

//! Setting up a second factor, and asking for it.

use std::sync::Arc;

use askama::Template;
use axum::extract::State;
use axum::response::IntoResponse;
use axum::{Extension, Form};
use qrcodegen::{QrCode, QrCodeEcc};
use serde::Deserialize;
use serde_json::json;
use web::{Page, Site};

use super::account::start_session;
use super::editor::{Editor, Field, Kind};
use super::visit::{Reply, Visit};
use crate::domain::{Actor, Enrollment};
use crate::error::{Error, Result};
use crate::portal::{Client, Portal};

pub(super) const SETUP: &str = "/account/second-factor";

#[derive(Default, Deserialize, Template)]
#[serde(default)]
#[template(path = "challenge.html")]
pub(super) struct Challenge {
    token: String,
    next: String,
    code: String,
    #[serde(skip)]
    error: String,
}

#[derive(Template)]
#[template(path = "second_factor.html")]
struct Setup<'a> {
    visit: &'a Visit,
    enrollment: Enrollment,
    key: String,
    qr: QrCode,
    is_required: bool,
    error: String,
}

/// Follows a correct or new password: starts the session, or asks for the second factor.
pub(super) async fn after_password(
    portal: &Portal,
    site: &Site,
    actor: Actor,
    next: &str,
) -> Reply {
    if !actor.user.has_second_factor {
        return Ok(start_session(site, actor, next));
    }
    let token = portal.start_second_factor(&actor).await?;
    let form = Challenge { token, next: next.into(), ..Challenge::default() };
    Ok(Page::new("Enter your code", &form).into_response())
}

pub(super) async fn answer(
    State(portal): State<Portal>,
    Extension(site): Extension<Arc<Site>>,
    client: Client,
    Form(form): Form<Challenge>,
) -> Reply {
    Ok(match portal.check_second_factor(client, &form.token, &form.code).await {
        Ok((actor, is_recovery)) => {
            start_session(&site, actor, if is_recovery { SETUP } else { &form.next })
        }
        Err(error @ Error::Unauthorized(_)) => {
            (error.status(), site.refuse(&form.next, &error.to_string())).into_response()
        }
        Err(error) => {
            let form = Challenge { error: message(&error), ..form };
            (error.status(), Page::new("Enter your code", &form)).into_response()
        }
    })
}

pub(super) async fn set_up(client: Client, visit: Visit) -> Reply {
    let seed = visit.form.as_ref().map(|form| form.text("seed").into_owned());
    let seed = seed.filter(|it| (32..=128).contains(&it.len())).unwrap_or_else(web::secret::random);
    let (enrollment, mut error) = (Enrollment { seed }, None);
    if let Some(form) = &visit.form {
        let (password, code) = (form.text("current"), form.text("code"));
        let new = form.text("remove").is_empty().then_some((&enrollment, &*code));
        match visit.portal.set_second_factor((&visit.actor, client), &password, new).await {
            Ok(actor) => return Ok(start_session(&visit.site, actor, "/")),
            Err(why) => error = Some(why),
        }
    }
    let (mut tx, key) = (visit.portal.read(&visit.actor).await?, enrollment.key()?);
    let url = url::Url::parse(&visit.site.address().to_string()).map_err(Error::internal)?;
    let qr = qr_code(url.host_str().unwrap_or_default(), &visit.actor.user.email, &key)?;
    let is_required = tx.needs_second_factor().await?;
    let (status, error) = error.map(|it| (it.status(), message(&it))).unwrap_or_default();
    let form = Setup { visit: &visit, enrollment, key, qr, is_required, error };
    Ok((status, Page::new("Second factor", &form)).into_response())
}

pub(super) async fn remove(visit: Visit) -> Reply {
    let (mut tx, id) = (visit.begin().await?, visit.id()?);
    let title = format!("Remove the second factor of {}?", tx.user(id).await?.email);
    let effect =
        "The password alone then signs in. Make sure that the request comes from this person.";
    Editor::new(&visit, &title, "/users").confirm("Remove", effect)?;
    tx.remove_second_factor(id).await?;
    visit.commit(tx, "/users", "Removed the second factor.").await
}

pub(super) async fn settings(visit: Visit) -> Reply {
    let (mut tx, mut editor) = (visit.begin().await?, Editor::new(&visit, "Security", "/keys"));
    editor.initial = json!(tx.settings().await?);
    editor.fixed = json!({"require_second_factor": false});
    let field = Field::new(Kind::Flag, "require_second_factor", "Require a second factor");
    editor.add("", vec![field.hint("Of administrators and staff who sign in with a password")]);
    tx.save_settings(editor.input()?).await?;
    visit.commit(tx, "/keys", "Saved the settings.").await
}

fn qr_code(issuer: &str, email: &str, key: &str) -> Result<QrCode> {
    // Apps split the label at a colon, and some show a plus sign as it is.
    let [issuer, email] = [issuer, email].map(|text| {
        let text: String = text.chars().filter(|it| *it != ':').take(60).collect();
        String::from_iter(url::form_urlencoded::byte_serialize(text.as_bytes())).replace('+', "%20")
    });
    let address = format!("otpauth://totp/{issuer}:{email}?secret={key}&issuer={issuer}");
    QrCode::encode_text(&address, QrCodeEcc::Low).map_err(Error::internal)
}

fn message(error: &Error) -> String {
    if let Error::Invalid(fields) = error { fields[0].message.clone() } else { error.to_string() }
}

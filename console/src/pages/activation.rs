//! Redeeming a ticket at the vendor's portal. An error keeps what was typed.

use std::sync::Arc;

use admin::activation;
use admin::receipts::Signer;
use admin::summary::some_of;
use askama::Template;
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use common::failure::Failure;
use trine_activation::Portal;
use web::{Form, Page, Problem, Prose, Visitor};

use super::licenses::PATH;
use super::require_operator;
use super::vendors::Trust;
use crate::App;

const FIELD_BYTES_MAX: usize = 64 << 10;

#[derive(Default, Template)]
#[template(path = "activate.html")]
struct Activate {
    csrf: String,
    ticket: String,
    portal: String,
    /// PEM; empty for the system's CAs.
    ca: String,
    error: Option<Failure>,
}

pub(super) async fn show(Extension(visitor): Extension<Visitor>) -> Result<Page, Problem> {
    require_operator(&visitor)?;
    Ok(Activate { csrf: visitor.csrf, ..Activate::default() }.page())
}

pub(super) async fn activate(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Extension(form): Extension<Form>,
) -> Result<Response, Problem> {
    let fields =
        ["ticket", "portal", "ca", "fingerprint"].map(|it| form.text(it).trim().to_owned());
    if fields.iter().any(|field| field.len() > FIELD_BYTES_MAX) {
        return Err(Problem::invalid("A field may hold at most 64 KiB."));
    }
    let [ticket, portal, ca, fingerprint] = fields;
    let mut typed = Activate { csrf: visitor.csrf.clone(), ticket, portal, ca, error: None };
    let agreed = Some(fingerprint.as_str()).filter(|it| !it.is_empty());
    Ok(match typed.redeem(&app, &visitor, agreed).await {
        Ok(response) => response,
        Err(failure) => {
            typed.error = Some(failure);
            (StatusCode::UNPROCESSABLE_ENTITY, typed.page()).into_response()
        }
    })
}

impl Activate {
    fn page(&self) -> Page {
        Page::new("Activate a ticket", self).section(PATH)
    }

    /// Asks first if the vendor is new, unless the operator has `agreed` to its fingerprint.
    async fn redeem(
        &self,
        app: &App,
        visitor: &Visitor,
        agreed: Option<&str>,
    ) -> Result<Response, Failure> {
        let ca = Some(input::to_pem(self.ca.as_bytes())).filter(|_| !self.ca.is_empty());
        let (portal, connection) =
            (Portal::new(&self.portal, ca.as_deref(), None)?, &app.connection);
        let root = activation::root(connection, &portal, agreed).await?;
        if root.is_new && agreed.is_none() {
            let trust = Trust {
                visitor,
                name: &root.name,
                fingerprint: &root.fingerprint,
                action: "/licenses/activate",
                fields: &[
                    ("ticket", &self.ticket),
                    ("portal", &self.portal),
                    ("ca", &self.ca),
                    ("fingerprint", &root.fingerprint),
                ],
            };
            return Ok(trust.page().into_response());
        }
        let (operator, ticket) = (connection.operator().acting_for(&visitor.name), &self.ticket);
        let redeemed =
            activation::redeem(connection, &operator, &portal, ticket.clone(), root).await;
        app.expire();
        let (redeemed, mut signer) = (redeemed?, Signer::new(connection));
        let mut notice = some_of(&redeemed.iter().map(ToString::to_string).collect::<Vec<_>>());
        for license in &redeemed {
            if let Err(failure) = license.confirm(&mut signer, &portal).await {
                notice = format!("{notice}. However, {}", failure.message());
                break;
            }
        }
        let sent = operator.list_firms().await.ok().as_ref().and_then(admin::sync::notice);
        let sent = sent.map(|it| format!(" {it}")).unwrap_or_default();
        Ok(visitor.done(PATH, format!("{notice}.{sent}")).into_response())
    }
}

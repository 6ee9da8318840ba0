//! One request of a signed-in person.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{FromRequestParts, Path, Query};
use axum::http::Uri;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Redirect, Response};
use serde::de::DeserializeOwned;
use web::{Form, Problem, Site, Visitor};

use super::second_factor::SETUP;
use crate::db::Tx;
use crate::domain::{Actor, Filter, Ticket};
use crate::error::{Error, Result};
use crate::portal::Portal;

pub(super) type Reply = Result<Response, EarlyReply>;

/// Ends a handler with an error page or a form. An open transaction rolls back.
pub(super) struct EarlyReply(Box<Response>);

impl EarlyReply {
    pub(super) fn new(response: impl IntoResponse) -> Self {
        Self(Box::new(response.into_response()))
    }
}

impl IntoResponse for EarlyReply {
    fn into_response(self) -> Response {
        *self.0
    }
}

impl From<Error> for EarlyReply {
    fn from(error: Error) -> Self {
        Self::new(match error {
            Error::NotFound(_) => Problem::not_found(error),
            Error::Forbidden(_) => Problem::forbidden(error),
            _ => Problem::new(error.status(), "The request failed", error),
        })
    }
}

pub(super) struct Visit {
    pub portal: Portal,
    pub site: Arc<Site>,
    pub visitor: Visitor,
    pub actor: Actor,
    pub uri: Uri,
    /// The `{id}` of the path.
    pub id: Option<i64>,
    pub filter: Filter,
    /// Present on a POST, whose CSRF token was checked.
    pub form: Option<Form>,
}

impl FromRequestParts<Portal> for Visit {
    type Rejection = EarlyReply;

    async fn from_request_parts(parts: &mut Parts, portal: &Portal) -> Result<Self, EarlyReply> {
        let missing = || Error::internal("a page is routed outside the login");
        let site: Arc<Site> = parts.extensions.remove().ok_or_else(missing)?;
        let visitor: Visitor = parts.extensions.remove().ok_or_else(missing)?;
        let account = visitor.account.as_ref().ok_or_else(missing)?;
        let actor = match portal.actor(account.id).await {
            Ok(actor) if super::account::stamp(&actor) == account.stamp => actor,
            Err(error @ Error::Internal(_)) => return Err(error.into()),
            _ => return Err(EarlyReply::new(site.sign_out(&parts.headers))),
        };
        if !actor.user.has_second_factor
            && parts.uri.path() != SETUP
            && portal.read(&actor).await?.needs_second_factor().await?
        {
            return Err(EarlyReply::new(Redirect::to(SETUP)));
        }
        let path = Path::<BTreeMap<String, String>>::from_request_parts(parts, &()).await;
        let path = path.map_err(|_| Error::NotFound("page"))?;
        let id = path.get("id").map(|id| id.parse().map_err(|_| Error::NotFound("page")));
        Ok(Self {
            portal: portal.clone(),
            site,
            visitor,
            actor,
            uri: parts.uri.clone(),
            id: id.transpose()?,
            filter: query(&parts.uri)?,
            form: parts.extensions.remove(),
        })
    }
}

pub(super) fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T> {
    Query::try_from_uri(uri).map(|it| it.0).map_err(|error| Error::field("address", error))
}

impl Visit {
    /// The filter for tickets or customers. The vendor has a separate list of public trials.
    pub(super) fn sales_filter(&self) -> Filter {
        let is_default = self.filter.search_text().is_none()
            && self.filter.customer_id.or(self.filter.product_id).is_none();
        Filter { without_trials: is_default && self.actor.is_vendor(), ..self.filter.clone() }
    }

    pub(super) fn id(&self) -> Result<i64> {
        self.id.ok_or(Error::NotFound("page"))
    }

    /// The ticket in the path.
    pub(super) async fn ticket(&self, tx: &mut Tx) -> Result<Ticket> {
        match tx.ticket(self.id()?).await {
            Err(Error::NotFound(_)) if !self.actor.is_seller() => Err(Error::NotFound("license")),
            found => found,
        }
    }

    /// A seller's ticket is a buyer's license. `text` must not contain a name.
    pub(super) fn wording(&self, text: &str) -> String {
        match self.actor.is_seller() {
            true => text.to_owned(),
            false => text.replace("ticket", "license").replace("Ticket", "License"),
        }
    }

    /// A transaction that may write only if a form was submitted.
    pub(super) async fn begin(&self) -> Result<Tx> {
        match self.form {
            Some(_) => self.portal.write(&self.actor).await,
            None => self.portal.read(&self.actor).await,
        }
    }

    /// Commits, and shows `notice` at `path`.
    pub(super) async fn commit(&self, tx: Tx, path: &str, notice: &str) -> Reply {
        tx.commit().await?;
        Ok(self.visitor.done(path, notice.into()).into_response())
    }

    /// The query's parameters without the cursor and `name`.
    pub(super) fn parameters_except(&self, name: &str) -> Vec<(String, String)> {
        let pairs = url::form_urlencoded::parse(self.uri.query().unwrap_or_default().as_bytes());
        pairs.into_owned().filter(|(key, _)| key != name && key != "after").collect()
    }

    /// This page's address with one parameter set, or removed if `value` is empty.
    pub(super) fn with(&self, name: &str, value: &str) -> String {
        let query = url::form_urlencoded::Serializer::new(String::new())
            .extend_pairs(self.parameters_except(name))
            .extend_pairs((!value.is_empty()).then_some((name, value)))
            .finish();
        format!("{}?{query}", self.uri.path())
    }

    /// The navigation entry that this page belongs to.
    pub(super) fn section(&self) -> &'static str {
        match self.uri.path().split('/').nth(1).unwrap_or_default() {
            "products" | "product-groups" => "/products",
            "customers" | "resellers" | "import" => "/customers",
            "users" | "groups" => "/users",
            "reports" | "sales" => super::reports::FIRST,
            "keys" | "clusters" | "webhooks" | "messages" | "branding" | "security" => "/keys",
            "device" | "devices" => "/devices",
            "accounts" if self.actor.is_seller() => "/customers",
            "audit" => "/audit",
            "account" => "",
            "overview" | "" if self.actor.is_seller() => "/",
            _ => "/tickets",
        }
    }
}

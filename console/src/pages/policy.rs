//! The site policy: view, explain, edit, review and apply. No error discards a draft.

use std::sync::Arc;

use admin::policy::Current;
use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use common::failure::Failure;
use license::product::{LicenseId, Version};
use policy::{Context, Explanation, Who};
use serde::Deserialize;
use tokio::task::spawn_blocking;
use web::{Form, Page, Problem, Prose, Visitor};

use super::require_operator;
use crate::cache::Loaded;
use crate::inventory::Inventory;
use crate::show::Date;
use crate::{App, problem};

const PATH: &str = "/policy";
/// The most lines shown of a policy or a difference.
const LINES_MAX: usize = 5_000;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Question {
    product: String,
    user: String,
    version: String,
    machine: String,
    address: String,
    credential: String,
    /// `user`, `machine`, `both` or empty.
    authenticated: String,
}

#[derive(Template)]
#[template(path = "policy.html")]
struct Policy {
    visitor: Visitor,
    current: Loaded<Current>,
    inventory: Loaded<Inventory>,
    question: Question,
    answer: Option<Result<Explanation, String>>,
}

#[derive(Template)]
#[template(path = "policy_edit.html")]
pub(super) struct Draft {
    csrf: String,
    source: String,
    /// The revision that the draft is based on.
    revision: u64,
    problems: Vec<policy::Problem>,
}

#[derive(Template)]
#[template(path = "policy_review.html")]
struct Review {
    draft: Draft,
    current: Current,
    difference: String,
    warnings: Vec<policy::Problem>,
}

pub(super) async fn show(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Query(question): Query<Question>,
) -> Page {
    let (current, inventory) =
        tokio::join!(app.policy.get("", |_| read(app.clone())), Inventory::load(&app));
    let asked = current.value.as_ref().filter(|_| !question.product.is_empty());
    let answer = asked.map(|current| question.answer(current, inventory.value.as_deref()));
    let refresh = current.freshness.until_current().max(inventory.freshness.until_current());
    let page = Policy { visitor, current, inventory, question, answer };
    Page::new("Policy", &page).section(PATH).refresh(refresh)
}

pub(super) async fn download(State(app): State<Arc<App>>) -> Result<Response, Problem> {
    let source = read(app).await.map_err(problem)?.policy.source;
    Ok(web::download("policy.toml", "application/toml", source.into_bytes()))
}

pub(super) async fn edit(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
) -> Result<Draft, Problem> {
    require_operator(&visitor)?;
    let Current { policy, revision, .. } = read(app).await.map_err(problem)?;
    Ok(Draft { csrf: visitor.csrf, source: policy.source, revision, problems: Vec::new() })
}

pub(super) async fn resume(Extension(form): Extension<Form>) -> Draft {
    Draft::from(&form)
}

pub(super) async fn review(
    State(app): State<Arc<App>>,
    Extension(form): Extension<Form>,
) -> Result<Page, Draft> {
    let failed = |failure| Draft::failed(&form, &failure);
    let draft = Draft::from(&form);
    let source = draft.source.clone();
    let parsed = compute(move || policy::parse(&source)).await.map_err(failed)?;
    let (parsed, licenses) = parsed.map_err(|problems| Draft { problems, ..Draft::from(&form) })?;
    let operator = app.connection.operator();
    let warnings = admin::policy::warnings(&operator, &parsed, &licenses);
    let (current, warnings) = tokio::try_join!(read(app), warnings).map_err(failed)?;
    let (old, new) = (unix_lines(&current.policy.source), draft.source.clone());
    let difference = compute(move || policy::diff(&old, &new)).await.map_err(failed)?;
    let review = Review { draft, current, difference, warnings };
    Ok(Page::new("Review the policy", &review).section(PATH))
}

pub(super) async fn apply(
    State(app): State<Arc<App>>,
    Extension(visitor): Extension<Visitor>,
    Extension(form): Extension<Form>,
) -> Result<Redirect, Draft> {
    let source = Draft::from(&form).source;
    let reviewed = form.text("reviewed").parse().unwrap_or_default();
    let reply = app.change(&visitor, |it| async move { it.apply_policy(&source, reviewed).await });
    let reply = reply.await.map_err(|failure| Draft::failed(&form, &failure))?;
    Ok(visitor.done(PATH, format!("Policy revision {} is in force.", reply.revision)))
}

async fn read(app: Arc<App>) -> Result<Current, Failure> {
    admin::policy::current(&app.connection.operator()).await
}

async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    spawn_blocking(work).await.map_err(Failure::failed)
}

/// Browsers submit every line break as CRLF.
fn unix_lines(text: &str) -> String {
    text.replace("\r\n", "\n")
}

impl From<&Form> for Draft {
    fn from(form: &Form) -> Self {
        Self {
            csrf: form.text("csrf").into_owned(),
            source: unix_lines(&form.text("source")),
            revision: form.text("revision").parse().unwrap_or_default(),
            problems: Vec::new(),
        }
    }
}

impl Draft {
    fn failed(form: &Form, failure: &Failure) -> Self {
        let problems = vec![policy::Problem { line: 0, message: failure.to_string() }];
        Self { problems, ..Self::from(form) }
    }
}

impl IntoResponse for Draft {
    fn into_response(self) -> Response {
        let status = if self.problems.is_empty() {
            StatusCode::OK
        } else {
            StatusCode::UNPROCESSABLE_ENTITY
        };
        (status, Page::new("Edit the policy", &self).section(PATH)).into_response()
    }
}

impl Question {
    fn answer(
        &self,
        current: &Current,
        inventory: Option<&Inventory>,
    ) -> Result<Explanation, String> {
        let product = admin::accounts::parse_pool(&self.product).map_err(|it| it.to_string())?;
        let [user, machine, address, credential] =
            [&self.user, &self.machine, &self.address, &self.credential]
                .map(|text| Some(text.trim()).filter(|text| !text.is_empty()));
        let address = address.map(str::parse).transpose();
        let who = Who {
            user,
            machine,
            address: address.map_err(|_| format!("{:?} is not an IP address.", self.address))?,
            user_authenticated: matches!(&*self.authenticated, "user" | "both"),
            machine_authenticated: matches!(&*self.authenticated, "machine" | "both"),
            subject: &credential.map(policy::subject).unwrap_or_default(),
        };
        let license = inventory.and_then(|it| it.licenses_of(product.as_str()).first());
        let vendor = license.and_then(|it| LicenseId::parse(&it.status.id).ok()).map(|id| id.firm);
        let version = Some(self.version.trim()).filter(|text| !text.is_empty());
        let version = version.map(Version::of_program).transpose().map_err(|it| it.to_string())?;
        let licenses = inventory.into_iter().flat_map(|it| &it.licenses).map(|it| &it.terms);
        let paying = admin::policy::paying_licenses(licenses.clone(), &product);
        let ((pools, firm), policy) =
            (admin::policy::token_pools(licenses, &product), current.compile());
        let context = Context { vendor: vendor.or(firm), version, ..Context::default() };
        Ok(policy::explain(&policy, &who, &product.bare(), context)
            .in_pools(&policy, &who, &pools, context)
            .on_licenses(&policy, &who, &product, &paying))
    }
}

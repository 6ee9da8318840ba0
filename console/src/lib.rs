//! The web console: a client of the operator API that serves HTML.
//!
//! Pages read the cluster through caches that refresh on demand. An unwatched console
//! sends no requests, and one without a quorum shows what it read last.

#![forbid(unsafe_code)]

mod cache;
mod chart;
mod conditions;
mod health;
mod history;
mod inventory;
pub mod links;
mod navigation;
mod pages;
mod params;
mod remedy;
mod seats;
mod show;
mod table;
mod terms;

use std::path::PathBuf;
use std::sync::Arc;

use admin::call::Call;
use admin::connection::Connection;
use admin::context::Target;
use axum::Router;
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use common::failure::Failure;
use trine_client::{CallError, Endpoint, Operator};
use web::{Address, Application, LinkKey, Oidc, Problem, Site, Visitor};

use crate::cache::Cache;
use crate::navigation::Navigation;

/// What a console shows, and to whom.
pub struct Config {
    /// The cluster, and the operator identity to use.
    pub target: Target,
    /// Where browsers reach the console.
    pub address: Address,
    /// The balancers' health listeners.
    pub balancers: Vec<Endpoint>,
    /// A directory of certificates, as `trine pki` keeps it.
    pub pki: Option<PathBuf>,
    /// The provider for single sign-on.
    pub oidc: Option<Oidc>,
    /// When denials and units need attention.
    pub thresholds: notify::Thresholds,
}

impl Config {
    /// A console with login links only.
    pub fn new(target: Target, address: Address) -> Self {
        let thresholds = notify::Thresholds::default();
        Self { target, address, balancers: Vec::new(), pki: None, oidc: None, thresholds }
    }
}

/// Builds the routes for [`web::serve`] and the key for login links. Sends nothing yet.
///
/// # Errors
/// The credentials or the certificate directory cannot be read.
pub async fn build(config: Config, call: &Call) -> Result<(Router, LinkKey), Failure> {
    let clock = call.world.wall;
    let connection = Connection::to(config.target).await?;
    let identity = admin::certificates::own(&connection.target).and_then(|own| own.identity.ok());
    let identity = identity.filter(|it| it.role() == pki::Role::Operator).ok_or_else(|| {
        Failure::not_allowed("WRONG_ROLE", "the console needs an operator certificate")
            .next("set TRINE_CERT and TRINE_KEY, or [operator] in the context file")
    })?;
    if let Some(dir) = &config.pki {
        admin::certificates::all(dir)?;
    }
    let application = Application {
        name: "Trine console",
        sections: navigation::SECTIONS,
        login: web::Login::Link { command: "trine console link", user: identity.name().to_owned() },
    };
    let app = App {
        connection,
        call: call.without_progress(),
        pki: config.pki,
        conditions: conditions::Monitor::new(config.balancers.clone(), config.thresholds),
        monitor: health::Monitor::new(config.balancers),
        history: history::History::new(),
        inventory: Cache::<inventory::Inventory>::live()
            .with_pause(|it| cache::pause_for(it.licenses.len())),
        seats: seats::Caches::new(),
        policy: Cache::live(),
        access: Cache::live(),
        devices: Cache::live(),
        assignments: Cache::live(),
    };
    let app = Arc::new(app);
    let site = Arc::new(Site::new(application, config.address, config.oidc, clock));
    let key = site.link_key();
    let tabs = Arc::new(Navigation::new(app.clone(), site.clone()));
    let pages: Router = pages::routes().with_state(app);
    let pages = pages.layer(from_fn_with_state(tabs, navigation::hide_unused));
    Ok((site.router(pages, Router::new()), key))
}

/// The state that all pages share.
struct App {
    connection: Connection,
    call: Call,
    pki: Option<PathBuf>,
    conditions: conditions::Monitor,
    monitor: health::Monitor,
    history: history::History,
    inventory: Cache<inventory::Inventory>,
    seats: seats::Caches,
    policy: Cache<admin::policy::Current>,
    access: Cache<pages::access::Access>,
    devices: Cache<pages::devices::Devices>,
    assignments: Cache<pages::users::Assignments>,
}

impl App {
    /// Makes a change that the cluster records under the visitor's name.
    async fn change<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        visitor: &Visitor,
        call: impl FnOnce(Operator) -> F,
    ) -> Result<T, Failure> {
        let result = call(self.connection.operator().acting_for(&visitor.name)).await;
        self.expire();
        result.map_err(|error| self.connection.failed(&error))
    }

    /// Makes pages read the cluster again after a change.
    fn expire(&self) {
        self.inventory.expire();
        self.seats.expire();
        self.policy.expire();
        self.access.expire();
        self.devices.expire();
        self.assignments.expire();
        self.conditions.expire();
        self.history.site_zone.expire();
    }

    fn now_ms(&self) -> i64 {
        self.call.world.wall_time().0
    }
}

/// The error page for a failed call.
fn problem(failure: Failure) -> Problem {
    use common::exit::Exit;
    let (status, title) = match failure.exit() {
        Exit::Usage => return Problem::invalid(failure),
        Exit::Refused => (StatusCode::CONFLICT, "The server refused this"),
        Exit::Unreachable => (StatusCode::SERVICE_UNAVAILABLE, "The server did not answer"),
        _ => (StatusCode::BAD_GATEWAY, "The request failed"),
    };
    Problem::new(status, title, failure)
}

//! A site: an application's routes behind the login.

use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::HeaderMap;
use axum::http::header::SET_COOKIE;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};

use crate::link::Links;
use crate::session::{self, Sessions};
use crate::{
    Account, Address, Brand, Identity, LinkKey, Oidc, Problem, Role, Visitor, assets, form, guard,
    login,
};

/// The label and path of each entry in the navigation.
pub type Sections = &'static [(&'static str, &'static str)];

/// The name and account for a person from the identity provider, or why there is none.
pub type Admission = Pin<Box<dyn Future<Output = Result<(String, Account), String>> + Send>>;

/// How people sign in without an identity provider.
#[derive(Debug, Clone)]
pub enum Login {
    /// With a one-time link from the command line.
    Link {
        /// The command that prints a link.
        command: &'static str,
        /// The name of whoever signs in with one.
        user: String,
    },
    /// With a form that posts `email`, `password` and `next` to `/login`. The application
    /// serves that route and calls [`Site::sign_in`].
    Password,
}

/// What the layout and the login page say about an application.
#[derive(Debug, Clone)]
pub struct Application {
    /// Its name, for window titles.
    pub name: &'static str,
    /// The navigation, unless the visitor's account has its own.
    pub sections: Sections,
    /// How people sign in.
    pub login: Login,
}

/// The login state of one running application.
pub struct Site {
    pub(crate) application: Application,
    pub(crate) address: Address,
    pub(crate) oidc: Option<Oidc>,
    pub(crate) now: fn() -> SystemTime,
    pub(crate) links: Links,
    pub(crate) sessions: Sessions,
    pub(crate) accounts: Option<Box<dyn Fn(Identity) -> Admission + Send + Sync>>,
    pub(crate) password_reset: Option<&'static str>,
    brand: RwLock<Option<Brand>>,
    hidden_sections: RwLock<Vec<&'static str>>,
}

impl Site {
    /// A site with no sessions and a new link key.
    pub fn new(
        application: Application,
        address: Address,
        oidc: Option<Oidc>,
        now: fn() -> SystemTime,
    ) -> Self {
        let links = Links::new(address.to_string());
        Self {
            application,
            address,
            oidc,
            now,
            links,
            sessions: Sessions::default(),
            accounts: None,
            password_reset: None,
            brand: RwLock::default(),
            hidden_sections: RwLock::default(),
        }
    }

    /// Gives each person from the identity provider one of the application's accounts.
    pub fn with_accounts(
        self,
        find: impl Fn(Identity) -> Admission + Send + Sync + 'static,
    ) -> Self {
        Self { accounts: Some(Box::new(find)), ..self }
    }

    /// Links the login page to the application's form for a forgotten password.
    pub fn with_password_reset(self, path: Option<&'static str>) -> Self {
        Self { password_reset: path, ..self }
    }

    /// Shows another name and logo than Trine's from now on.
    pub fn set_brand(&self, brand: Option<Brand>) {
        *self.brand.write().unwrap_or_else(PoisonError::into_inner) = brand;
    }

    pub(crate) fn brand(&self) -> Option<Brand> {
        self.brand.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Leaves the entries with these paths out of the navigation, except on their own pages.
    pub fn hide_sections(&self, paths: Vec<&'static str>) {
        *self.hidden_sections.write().unwrap_or_else(PoisonError::into_inner) = paths;
    }

    pub(crate) fn is_hidden(&self, path: &'static str) -> bool {
        self.hidden_sections.read().unwrap_or_else(PoisonError::into_inner).contains(&path)
    }

    /// The key that makes this site's login links.
    pub fn link_key(&self) -> LinkKey {
        self.links.key.clone()
    }

    /// Starts a session for an account and redirects to `next`, if that is on this site.
    pub fn sign_in(&self, name: String, account: Account, next: &str) -> Response {
        login::sign_in(self, name, Role::Operator, Some(account), next)
    }

    /// Ends the request's session and redirects to the login page.
    pub fn sign_out(&self, headers: &HeaderMap) -> Response {
        if let Some(cookie) = self.address.cookie(session::COOKIE, headers) {
            self.sessions.end(&cookie);
        }
        let removal = self.address.set_cookie(session::COOKIE, "", Duration::ZERO);
        ([(SET_COOKIE, removal)], Redirect::to("/login")).into_response()
    }

    /// Where browsers reach the site.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// The login page with an error.
    pub fn refuse(&self, next: &str, error: &str) -> Response {
        login::page(self, next, Some(error))
    }

    /// Puts `pages` behind the login, and adds `public`, the login routes and the assets.
    pub fn router(self: Arc<Self>, pages: Router, public: Router) -> Router {
        let site = self;
        pages
            .route(login::LOGOUT, post(login::logout).with_state(site.clone()))
            .fallback(async || Problem::not_found("There is no page at this address."))
            .method_not_allowed_fallback(async || Problem::wrong_method())
            .layer(from_fn_with_state(site.clone(), guard::require_session))
            .merge(public)
            .route("/login", get(login::by_link).with_state(site.clone()))
            .route("/login/oidc", get(login::to_provider).with_state(site.clone()))
            .route(login::CALLBACK, get(login::from_provider).with_state(site.clone()))
            .route("/assets/{name}", get(assets::get))
            .layer(from_fn_with_state(site, guard::every_request))
            .layer(DefaultBodyLimit::max(form::BYTES_MAX))
    }

    pub(crate) fn visitor(&self, headers: &HeaderMap) -> Option<Visitor> {
        self.sessions.find(&self.address.cookie(session::COOKIE, headers)?, (self.now)())
    }
}

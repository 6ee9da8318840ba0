//! The web pages. They only translate: [`crate::domain`] decides what a visitor may see and do.

mod access;
mod account;
mod catalog;
mod customers;
mod editor;
mod licenses;
mod reports;
mod sales;
mod terms;
mod tickets;
mod users;
mod view;
mod visit;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::extract::DefaultBodyLimit;
use axum::handler::Handler;
use axum::routing::{MethodRouter, get, post};
use axum::{Extension, Router};
use web::{Address, Application, Login, Site};

use crate::portal::{Portal, now};

const LOGIN_BYTES_MAX: usize = 16 << 10;

pub(crate) fn router(portal: Portal, address: Address) -> Router {
    let application = Application { name: "Trine portal", sections: &[], login: Login::Password };
    let clock = || UNIX_EPOCH + Duration::from_millis(now().0.unsigned_abs());
    let site = Arc::new(Site::new(application, address, None, clock));
    let public = Router::new()
        .route("/login", post(account::log_in))
        .route("/invite", get(account::invitation).post(account::accept_invitation))
        .route_layer(DefaultBodyLimit::max(LOGIN_BYTES_MAX))
        .with_state(portal.clone());
    site.clone().router(private().with_state(portal), public).layer(Extension(site))
}

fn private() -> Router<Portal> {
    Router::new()
        .route("/", get(tickets::list))
        .route("/tickets/new", form(sales::create))
        .route("/tickets/{id}", get(tickets::show))
        .route("/tickets/{id}/terms", form(sales::change_terms))
        .route("/tickets/{id}/refill", form(sales::refill))
        .route("/tickets/{id}/assign", form(sales::assign))
        .route("/tickets/{id}/cancel", form(sales::cancel))
        .route("/tickets/{id}/resume", form(sales::resume))
        .route("/tickets/{id}/revoke", form(sales::revoke))
        .route("/tickets/{id}/activate", form(licenses::activate))
        .route("/tickets/{id}/license", get(licenses::download))
        .route("/upload", form(licenses::upload))
        .route("/products", get(catalog::products))
        .route("/products/new", form(catalog::edit_product))
        .route("/products/{id}", form(catalog::edit_product))
        .route("/product-groups", get(catalog::groups))
        .route("/product-groups/new", form(catalog::edit_group))
        .route("/product-groups/{id}", form(catalog::edit_group))
        .route("/customers", get(customers::list))
        .route("/customers/new", form(customers::edit))
        .route("/customers/{id}", get(customers::show))
        .route("/customers/{id}/edit", form(customers::edit))
        .route("/resellers", get(customers::resellers))
        .route("/resellers/new", form(customers::edit_reseller))
        .route("/resellers/{id}", form(customers::edit_reseller))
        .route("/users", get(users::list))
        .route("/users/new", form(users::edit))
        .route("/users/{id}", form(users::edit))
        .route("/users/{id}/invite", form(users::invite))
        .route("/groups", get(users::groups))
        .route("/groups/new", form(users::edit_group))
        .route("/groups/{id}", get(users::show_group))
        .route("/groups/{id}/edit", form(users::edit_group))
        .route("/groups/{id}/members", form(users::set_member))
        .route("/groups/{id}/delete", form(users::delete_group))
        .route("/reports/{kind}", get(reports::show))
        .route("/keys", get(access::keys))
        .route("/keys/new", form(access::create_key))
        .route("/keys/{id}/delete", form(access::delete_key))
        .route("/audit", get(access::audit_log))
        .route("/account", form(account::change_password))
}

/// One handler both shows a form and applies it; see [`editor::Editor::input`].
fn form<H: Handler<T, Portal>, T: 'static>(handler: H) -> MethodRouter<Portal> {
    get(handler.clone()).post(handler)
}

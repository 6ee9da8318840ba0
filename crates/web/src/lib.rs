//! What Trine's web applications share: login, sessions, request checks, TLS and the layout.
//!
//! An application passes its routes to [`Site::router`]. Every route then requires a
//! session. Every method but GET and HEAD also requires the operator role and a CSRF token.
//! Handlers extract the [`Visitor`] and the submitted [`Form`] with `axum::Extension`.

#![forbid(unsafe_code)]

mod address;
mod assets;
mod form;
mod guard;
mod link;
mod login;
mod oidc;
mod oidc_flags;
mod page;
mod roles;
pub mod secret;
mod server;
mod session;
mod site;
mod tls;

pub use address::{Address, is_private};
pub use form::Form;
pub use link::LinkKey;
pub use oidc::{Identity, Oidc, OidcConfig};
pub use oidc_flags::OidcFlags;
pub use page::{Brand, Page, Problem, Prose, download};
pub use roles::{Role, Roles};
pub use server::{serve, with_health};
pub use session::{Account, Visitor};
pub use site::{Admission, Application, Login, Sections, Site};
pub use tls::Tls;

/// A setting that the site cannot start with.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

//! The REST API that nodes and the agent serve: routes, validation, errors and OpenAPI.
//!
//! A server implements [`Backend`], authenticates its callers and mounts [`router`].
#![forbid(unsafe_code)]

mod backend;
mod body;
mod extract;
mod id;
pub mod idle;
mod openapi;
mod outcome;
mod problem;
pub mod quota;
mod reply;
pub mod reports;
mod request;
mod routes;

pub use backend::{
    Backend, Consume, DEFAULT_RELEASE_KEY, Lease, Release, Renew, Renewal, SeatOrder,
};
pub use body::SharedBody;
pub use extract::{check_same_site, read_json};
pub use id::{IdempotencyKey, LeaseRef};
pub use problem::Problem;
pub use reply::{Features, Holder, Holders, Product, Products, SeatLoss, Seconds};
pub use routes::{OPENAPI_PATH, router};

//! What operator tools share: connecting to a cluster, reports, usage history and
//! diagnosis.

#![forbid(unsafe_code)]

pub mod certificates;
pub mod connection;
pub mod context;
pub mod doctor;
pub mod enroll;
pub mod global;
pub mod health;
#[doc(hidden)]
pub mod hints;
pub mod policy;
pub mod report;
pub mod terminal;
pub mod terms;
pub mod usage;
pub mod validity;

// Shared by the crates that make up the `trine` binary. Not a public API.
#[doc(hidden)]
pub mod accounts;
#[doc(hidden)]
pub mod activation;
#[doc(hidden)]
pub mod authority;
#[doc(hidden)]
pub mod call;
#[doc(hidden)]
pub mod installed;
#[doc(hidden)]
pub mod joining;
#[doc(hidden)]
pub mod progress;
#[doc(hidden)]
pub mod receipts;
#[doc(hidden)]
pub mod renewal;
#[doc(hidden)]
pub mod roots;
#[doc(hidden)]
pub mod rotation;
#[doc(hidden)]
pub mod summary;
#[doc(hidden)]
pub mod support;
#[doc(hidden)]
pub mod sync;
#[doc(hidden)]
pub mod world;

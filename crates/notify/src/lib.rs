//! `trine notify`: mail and webhook messages about the doctor's findings, denials and units.
//!
//! It is a client of the API that only reads. Not a public API.

#![forbid(unsafe_code)]

mod check;
mod command;
mod delivery;
mod message;
mod refusals;
mod state;
mod tracker;
mod usage;

pub use check::{Check, Checker};
pub use command::Notify;
pub use refusals::Refusals;
pub use usage::Thresholds;

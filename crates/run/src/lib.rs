//! Runs a program while a seat is held: the code of `trine run` and of the launcher `trine-run`.
//!
//! This crate is internal to Trine. Its API may change in any release.

#![forbid(unsafe_code)]

// The other seat commands of `trine` share these.
pub mod checkout;
pub mod connect;
pub mod request;

mod command;
mod courier;
mod driver;
mod ending;
mod idle;
mod lease;
mod pause;
pub mod probe;
mod protected;
mod status;
mod waiting;

pub use self::command::Run;

//! The layer between the Rust client and the C and Python libraries.
//!
//! A [`Client`] runs the asynchronous client on one background thread. Each call returns a
//! [`Task`] that any thread can wait for, poll or drop. The background thread never runs
//! application code, so a slow callback or a held interpreter lock cannot delay a renewal.
//! For that reason it only queues its [`log`] records.
#![forbid(unsafe_code)]

mod client;
mod error;
mod executor;
mod fork;
pub mod local;
pub mod log;
mod offline;
mod request;
mod seat;
mod task;

pub use client::{Client, Settings};
pub use error::{Error, Kind, Result};
pub use fork::ProcessLocal;
pub use offline::{Reader, check_borrowed, vendor_root, verify_proof};
pub use request::{Item, Request, unix_seconds};
pub use seat::{Info, Losses, Seat, State, Status};
pub use task::{Progress, Task};
pub use tokio_util::sync::CancellationToken;
pub use trine_client::borrow::Borrowed;
pub use trine_client::content::ContentKey;
pub use trine_client::proof::Verified;
pub use trine_client::{Holder, Product, field_lines};

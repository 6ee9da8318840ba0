//! Take a seat, hold it, give it back.
//!
//! ```
//! use std::time::Duration;
//! use trine_client::{Client, Options, proof};
//!
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! # let cluster = trine_client::testing::FakeCluster::start(2).await?;
//! # cluster.sell("cad-pro", 1);
//! # #[cfg(any())]
//! let root = proof::vendor_root(include_bytes!("vendor.root"))?; // Accept only your licenses.
//! # #[cfg(any())]
//! let options = Options::from_env()?.vendor_root(root); // TRINE_HOST, TRINE_CA, …
//! # let options = cluster.options();
//! let client = Client::connect(options).await?;
//!
//! let seat = client.acquire("cad-pro").wait(Duration::from_secs(30)).reacquire().send().await?;
//! println!("seat {} of license {}", seat.token(), seat.grant().license);
//!
//! while seat.until_usable().await.is_ok() {
//!     tokio::select! {
//!         () = work() => break,
//!         standing = seat.must_stop() => println!("paused: {standing:?}"),
//!     }
//! }
//! drop(seat);
//! client.settle(Duration::from_secs(5)).await; // Waits for the release.
//! # assert_eq!(cluster.seats_held("cad-pro"), 0);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # async fn work() {}
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A [`Seat`] renews itself and is given back when dropped. Ask
//! [`Seat::standing`] before, or watch [`Seat::must_stop`] while, relying on it:
//! when renewals do not get through, the application is told to stop before the
//! cluster may give the seat to another.
//!
//! A machine that sleeps is told within a second of its waking. Not so a virtual
//! machine that its hypervisor *pauses* and lets go on with its clocks as they were:
//! nothing in it can know that time went by, until the next renewal is refused. Where
//! that may happen, hand the [token](Seat::token) to what the seat protects and let it
//! refuse an older one, or ask for a short TTL: a renewal comes after a third of it.
//!
//! One [`Client`] serves a whole application. Clone it for each thread: calls that
//! share a connection cost a fraction of what they cost alone.
//!
//! # What an error says
//! A call ends in one of four ways, never mixed up: done; *refused* by the
//! ledger, with a [`Reason`]; *not done*, because it never got that far; or
//! *unknown*, when the answer was lost and patience ended before another came.
//! On any doubt the library asks again, elsewhere, with the same request id: one
//! request has one effect. An acquire that ends unknown, or whose future is
//! dropped, is withdrawn in the background, unless the caller chose its id.
//!
//! # What it promises
//! - One request id per acquire, however often it is sent; another only after a
//!   wrong idea of cluster time or a place in the queue that was lost, when the first is
//!   refused or withdrawn for certain.
//! - No call outlives its patience (and wait) by more than one try.
//! - At most two connections per server address, 100 calls held open, and 4,096
//!   seats being given back in the background.
//! - Time, randomness and connections are handed in ([`Options`]); Tokio's timers
//!   are used for sleeping only.
//!
//! # Testing an application
//! With the feature `testing`, [`testing::FakeCluster`] is a cluster in memory
//! that runs out of seats, revokes them and loses its quorum on demand.
#![forbid(unsafe_code)]

mod acquire;
mod admission;
mod anonymous;
pub mod borrow;
mod client;
pub mod clock;
mod compat;
pub mod connect;
mod connection;
mod consume;
pub mod content;
mod core;
pub mod credentials;
pub mod endpoints;
mod error;
pub mod hold;
mod identity;
pub mod join;
mod lease;
pub mod local;
mod nudge;
pub mod observe;
mod offline;
mod operator;
mod options;
mod paging;
mod patience;
pub mod proof;
mod protocol;
pub mod random;
mod request;
mod requester;
pub mod retry;
mod seat;
mod self_renewal;
mod server;
mod session;
pub mod sign_in;
mod source;
mod sources;
mod task;
#[cfg(feature = "testing")]
pub mod testing;
mod time;

pub use acquire::{Acquire, AcquireAll};
pub use client::Client;
pub use consume::Consume;
pub use endpoints::Endpoint;
pub use error::{AcquireError, CallError, Failure, Outcome, Reason};
pub use lease::{Consumed, Grant, InvalidRequest, LeaseId, LogPlace, Place, Renewal, Ticket};
pub use operator::{AtNode, Operator};
pub use options::{Options, OptionsError};
pub use request::Item;
#[doc(hidden)]
pub use seat::check::Explanation;
pub use seat::{Details, Loss, Seat, Standing};
#[doc(hidden)]
pub use seat::{Recovery, Resumed};
#[doc(hidden)]
pub use server::attempt;
pub use wire::v2::{Product, ProductHolder as Holder};

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Custom fields as lines of `name=value`, for C and for environment variables.
#[doc(hidden)]
pub fn field_lines(fields: &std::collections::BTreeMap<String, String>) -> String {
    fields.iter().map(|(name, value)| format!("{name}={value}\n")).collect()
}

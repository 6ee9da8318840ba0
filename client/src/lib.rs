//! The Rust client of the Trine license server. It acquires, renews and releases seats.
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
//! let seat = client.acquire("cad-pro").wait(Duration::from_secs(30)).send().await?;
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
//! A [`Seat`] renews its lease in the background, and is released when it is dropped.
//! Check [`Seat::standing`] before you use the seat, or await [`Seat::must_stop`] while you
//! use it. If renewals fail, both tell the application to stop before the cluster can grant
//! the seat to another client.
//!
//! If the lease expires while the machine is suspended, the application is notified within a
//! second after the machine resumes. A virtual machine that its hypervisor *pauses* is
//! different: if its clocks stop too, the client notices nothing until the next renewal is
//! refused. Where that can happen, pass the [fencing token](Seat::token) to the resource that
//! the seat protects, and have the resource reject older tokens. Alternatively, request a short
//! TTL, because the client renews after a third of the TTL.
//!
//! Use one [`Client`] for the whole application, and clone it for each thread. Clones share
//! their connections, which makes calls much cheaper.
//!
//! # Terms
//! - A *seat* is the right to one concurrent use of a product. A *lease* holds seats until its
//!   deadline, which is one *TTL* (time to live) after the grant or the latest renewal.
//! - The [*hold*](hold::Hold) is the part of a lease that is safe to use, on the client's clock.
//! - *Cluster time* is the cluster's clock for deadlines. It stops during an outage.
//! - The *subject* is the name as which the server authenticates a client.
//! - The *feature level* is the version of the cluster's rules. An operator raises it in an
//!   upgrade.
//! - The *grant freeze* is a period without new grants after a cluster is restored from a backup.
//! - An *agent* is a local service that takes seats for the programs on its host.
//!
//! `docs/glossary.md` defines the other terms.
//!
//! # Outcomes of a call
//! A call has exactly one of four outcomes:
//! - *Success.*
//! - *Refused:* the ledger, the cluster's replicated state machine, rejected the request.
//!   A [`Reason`] says why.
//! - *Not done:* the request never reached the ledger.
//! - *Unknown:* the request may have taken effect, but no definite reply arrived before the
//!   retry deadline. The API calls that deadline [`patience`](Options::patience).
//!
//! When the outcome of an attempt is unknown, the library retries, at another server if there
//! is one. A retry has the same request id, so the request takes effect at most once.
//!
//! If the outcome of an acquire stays unknown, or its future is dropped, the library cancels
//! the request in the background. It does not do so if the caller [chose the id](Acquire::id).
//!
//! # Guarantees
//! - An acquire keeps its request id across retries. It gets a new id only in special cases,
//!   such as a wrong estimate of cluster time or a lost queue position. The old id has then
//!   been refused, or is canceled.
//! - A call exceeds its retry deadline, plus its [wait](Acquire::wait), by at most one attempt.
//! - Calls use at most two connections to each server address.
//! - For each cluster, at most 100 long polls are open, and at most 4,096 releases run in the
//!   background.
//! - The clock, the source of randomness and the connector are injected through [`Options`].
//!   Tokio's clock drives sleeps and timeouts, but does not decide whether a seat is valid.
//!
//! # Testing an application
//! The `testing` feature provides [`testing::FakeCluster`], an in-memory cluster. A test can
//! make it run out of seats, revoke seats or lose its quorum.
#![forbid(unsafe_code)]

// The layers, from the highest. Each imports only from those after it.
mod api;

mod keeper;

mod sources;

mod transport;

mod stores;

mod types;

pub use api::acquire::{Acquire, AcquireAll};
pub use api::client::Client;
pub use api::operator::{AtNode, Operator};
#[cfg(feature = "testing")]
pub use api::testing;
pub use api::{borrow, join, local, sign_in};
#[doc(hidden)]
pub use keeper::check::Explanation;
pub use keeper::content;
#[doc(hidden)]
pub use keeper::rule::{PauseClock, Served, Verdict};
pub use keeper::seat::{Loss, Seat, Standing};
#[doc(hidden)]
pub use keeper::seat::{Resumed, inherited::Inherited};
pub use keeper::state::Details;
#[doc(hidden)]
pub use keeper::state::Recovery;
pub use keeper::units::Consume;
#[doc(hidden)]
pub use sources::server::{attempt, pending_releases::ReleaseNote};
pub use stores::credentials;
pub use transport::connect;
pub use transport::options::Options;
pub use types::endpoints::Endpoint;
pub use types::error::{AcquireError, CallError, Failure, OptionsError, Outcome, Reason};
#[doc(hidden)]
pub use types::field_lines;
pub use types::lease::{
    Consumed, Grant, InvalidRequest, LeaseId, LogPlace, Place, Renewal, Ticket,
};
#[doc(hidden)]
pub use types::log::DEBUG_TARGET;
pub use types::request::Item;
pub use types::{clock, endpoints, hold, observe, proof, random, retry};
pub use wire::v2::{Product, ProductHolder as Holder};

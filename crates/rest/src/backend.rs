//! What a server provides to the routes, in terms of validated requests.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::Extensions;
use wire::seats::SeatRequest;

use crate::{Acquire, IdempotencyKey, LeaseRef, Problem};

/// The release key of a caller that needs a lock and brings none. It is not a secret.
pub const DEFAULT_RELEASE_KEY: [u8; 32] = [0; 32];

/// The licensee and the custom fields of a lease's license.
#[doc(hidden)]
pub type Labels = (String, BTreeMap<String, String>);

/// The operations behind the routes. `context` is the request's extensions.
///
/// A future is dropped if its caller disconnects.
pub trait Backend: Send + Sync + 'static {
    /// Whether this is the local agent, which needs no credentials and accepts `pid`.
    const IS_AGENT: bool = false;

    /// Whether a maintenance window is open, so that a new holder should renew soon.
    #[doc(hidden)]
    fn extends_leases(&self) -> bool {
        false
    }

    /// Grants one lease for each item, in order, or none.
    #[doc(hidden)]
    fn acquire_seats(
        &self,
        context: &Extensions,
        order: SeatOrder,
    ) -> impl Future<Output = Result<Vec<(Lease, Labels)>, Problem>> + Send {
        let leases = self.acquire(context, order.into());
        async { Ok(leases.await?.into_iter().map(|it| (it, Labels::default())).collect()) }
    }

    /// The same with only the fields of release 0.1.1. Implement one of the two.
    fn acquire(
        &self,
        _context: &Extensions,
        _request: Acquire,
    ) -> impl Future<Output = Result<Vec<Lease>, Problem>> + Send {
        std::future::ready(Err(Problem::new(
            "UNKNOWN_CALL",
            "not-done",
            "this server grants no seats",
        )))
    }

    /// Extends a lease by its TTL.
    fn renew(
        &self,
        context: &Extensions,
        request: Renew,
    ) -> impl Future<Output = Result<Renewal, Problem>> + Send;

    /// Ends a lease.
    fn release(
        &self,
        context: &Extensions,
        request: Release,
    ) -> impl Future<Output = Result<(), Problem>> + Send;

    /// Consumes units and returns how many are left.
    fn consume(
        &self,
        context: &Extensions,
        request: Consume,
    ) -> impl Future<Output = Result<u64, Problem>> + Send;

    /// Lists the licensed products.
    fn products(
        &self,
        context: &Extensions,
    ) -> impl Future<Output = Result<Vec<wire::v2::Product>, Problem>> + Send;

    /// Lists who holds a product's seats.
    #[doc(hidden)]
    fn holders(
        &self,
        _context: &Extensions,
        _request: wire::v2::HoldersRequest,
    ) -> impl Future<Output = Result<wire::v2::HoldersReply, Problem>> + Send {
        let problem = Problem::new("UNKNOWN_CALL", "not-done", "this server lists no holders");
        std::future::ready(Err(problem))
    }
}

/// A request for seats.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SeatOrder {
    /// Identifies retries of this request.
    pub key: Option<IdempotencyKey>,
    /// Validated. The backend adds lease ids and cluster times.
    pub request: SeatRequest,
    /// How long to wait in the queue; zero for not at all.
    pub wait: Duration,
    /// The process whose exit releases the seats; 0 for the caller. Agent only.
    pub pid: Option<u32>,
}

/// A request to renew a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Renew {
    /// The lease.
    pub id: LeaseRef,
    /// Asks for a proof.
    pub nonce: Option<[u8; 32]>,
    /// The caller stopped using the seat because it could not renew in time.
    pub hold_ended: bool,
}

/// The newest format of proof that the caller of a [`Renew`] reads, in that call's context.
#[derive(Debug, Clone, Copy)]
#[doc(hidden)]
pub struct ProofFormat(pub(crate) u32);

impl ProofFormat {
    /// 0 if the caller named none.
    pub fn of(context: &Extensions) -> u32 {
        context.get::<Self>().map_or(0, |format| format.0)
    }
}

/// The idle time that the caller of a [`Renew`] reports, in that call's context.
#[derive(Debug, Clone, Copy)]
#[doc(hidden)]
pub struct Idle(pub(crate) u64);

impl Idle {
    /// 0 if the caller is active or reports nothing.
    pub fn millis(context: &Extensions) -> u64 {
        context.get::<Self>().map_or(0, |idle| idle.0)
    }
}

/// In the context of a [`Renew`] whose caller accepts a lease beyond its TTL.
#[derive(Debug, Clone, Copy)]
#[doc(hidden)]
pub struct MayExtend(pub(crate) ());

impl MayExtend {
    /// Whether the context has it.
    pub fn is_in(context: &Extensions) -> bool {
        context.get::<Self>().is_some()
    }
}

/// A request to release a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// The lease.
    pub id: LeaseRef,
    /// The caller's release key, or [`DEFAULT_RELEASE_KEY`].
    pub key: [u8; 32],
}

/// A request to consume units.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Consume {
    /// Identifies retries of this request.
    pub key: Option<IdempotencyKey>,
    /// In lower case.
    pub product: String,
    /// At least 1.
    pub units: u64,
    /// The claimed user.
    pub user: Option<String>,
    /// The claimed machine.
    pub machine: Option<String>,
}

/// The project of a [`Consume`]. It is in the call's context, because that struct cannot grow.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Project(pub(crate) String);

impl Project {
    /// Empty if the request names none.
    pub fn of(context: &Extensions) -> String {
        context.get::<Self>().map(|it| it.0.clone()).unwrap_or_default()
    }
}

/// A live lease.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lease {
    /// Names it to its holder.
    pub id: LeaseRef,
    /// In lower case.
    pub product: String,
    /// Its seats.
    pub count: u32,
    /// Time to its deadline.
    pub expires_in: Duration,
    /// The license's feature bits.
    pub feature_map: u32,
    /// The license's feature text.
    pub feature_text: String,
    /// When the license ends, in milliseconds since 1970.
    pub ends_ms: Option<i64>,
    /// The license is a trial.
    pub trial: bool,
    /// Granted beyond the licensed seats.
    pub overdraft: bool,
    /// The license is in emergency mode.
    pub emergency: bool,
    /// How long past the deadline the holder may go on while the cluster is unreachable.
    pub outage_tolerance: Duration,
    /// Empty if none was requested.
    pub proof: Vec<u8>,
}

/// A renewed lease. The optional fields are those of [`Lease`], if the server knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Renewal {
    /// Time to the new deadline.
    pub expires_in: Duration,
    /// The license is a trial.
    pub trial: Option<bool>,
    /// The license is in emergency mode.
    pub emergency: Option<bool>,
    /// The license's outage tolerance.
    pub outage_tolerance: Option<Duration>,
    /// Empty if none was requested.
    pub proof: Vec<u8>,
}

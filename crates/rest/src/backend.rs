//! What a server provides to the routes, in terms of validated requests.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::Extensions;
use wire::seats::SeatRequest;

use crate::{IdempotencyKey, LeaseRef, Problem};

/// The release key of a caller that needs a lock and brings none. It is not a secret.
pub const DEFAULT_RELEASE_KEY: [u8; 32] = [0; 32];

/// The operations behind the routes. `context` is the request's extensions.
///
/// A future is dropped if its caller disconnects.
pub trait Backend: Send + Sync + 'static {
    /// Whether this is the local agent, which needs no credentials and accepts `pid`.
    const IS_AGENT: bool = false;

    /// Whether a maintenance window is open, so that a new holder should renew soon.
    fn extends_leases(&self) -> bool {
        false
    }

    /// Grants one lease for each item, in order, or none.
    fn acquire(
        &self,
        context: &Extensions,
        order: SeatOrder,
    ) -> impl Future<Output = Result<Vec<Lease>, Problem>> + Send;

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
    fn holders(
        &self,
        context: &Extensions,
        request: wire::v2::HoldersRequest,
    ) -> impl Future<Output = Result<wire::v2::HoldersReply, Problem>> + Send;
}

/// A request for seats.
#[derive(Debug, Clone, PartialEq, Eq)]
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
    /// The newest format of proof that the caller reads; 0 if it named none.
    pub proof_format: u32,
    /// The idle time that the caller reports; 0 if it is active or reports nothing.
    pub idle_ms: u64,
    /// The caller accepts a lease beyond its TTL.
    pub may_extend: bool,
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
    pub key: IdempotencyKey,
    /// In lower case.
    pub product: String,
    /// At least 1.
    pub units: u64,
    /// The claimed user.
    pub user: Option<String>,
    /// The claimed machine.
    pub machine: Option<String>,
    /// What the use is charged to, unless empty.
    pub project: String,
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
    /// Whom the license is issued to.
    pub licensee: String,
    /// The license's custom fields.
    pub fields: BTreeMap<String, String>,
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

//! The REST API on a node. It translates each request to a call of the seat service or the catalog,
//! and keeps no state between requests.

mod acquire;
pub(super) mod auth;

use std::sync::Arc;
use std::time::Duration;

use http::Extensions;
use ledger::Ledger;
use ledger::level::Level;
use rest::{Backend, Consume, IdempotencyKey, Lease, Problem, Release, Renew, Renewal, SeatOrder};
use tonic::Status;
use tonic_types::StatusExt as _;
use wire::seats::NOT_AFTER_AHEAD_MS;
use wire::{v1, v2};

use super::catalog::Catalog;
use super::origin::Origin;
use super::seats::Seats;
use crate::base::entropy::Entropy;
use crate::net::identity::Caller;
use crate::raft::service::Service;

pub(super) fn routes(seats: Seats, catalog: Catalog, entropy: Arc<dyn Entropy>) -> axum::Router {
    rest::router(Rest { seats, catalog, entropy })
}

struct Rest {
    seats: Seats,
    catalog: Catalog,
    entropy: Arc<dyn Entropy>,
}

impl Backend for Rest {
    fn extends_leases(&self) -> bool {
        self.service().peek(|ledger| ledger.maintenance_ms() > 0)
    }

    async fn acquire(&self, context: &Extensions, order: SeatOrder) -> Result<Vec<Lease>, Problem> {
        acquire::acquire(self, context, &order).await
    }

    async fn renew(&self, context: &Extensions, request: Renew) -> Result<Renewal, Problem> {
        let Renew { id, nonce, hold_ended, proof_format, idle_ms, may_extend } = request;
        let request = v1::RenewRequest { lease: id_bytes(id.lease), token: id.token, hold_ended };
        let request = v2::RenewRequest {
            request: Some(request),
            nonce: nonce.map(Vec::from).unwrap_or_default(),
            proof_format,
            idle_ms,
            may_extend,
            ..Default::default()
        };
        let reply = self.seats.renew(self.origin(context)?, request).await;
        let v2::RenewReply { reply, proof, details } = reply.map_err(problem)?;
        let (reply, details) = (reply.unwrap_or_default(), details.as_ref());
        Ok(Renewal {
            expires_in: time_left(reply.envelope, reply.deadline_ms),
            trial: details.map(|details| details.trial),
            emergency: details.map(|details| details.emergency),
            outage_tolerance: details
                .map(|details| Duration::from_millis(details.outage_tolerance_ms)),
            proof,
        })
    }

    async fn release(&self, context: &Extensions, request: Release) -> Result<(), Problem> {
        let caller = self.origin(context)?.caller;
        let released = release_or_cancel(
            &self.seats,
            caller,
            request.id.lease,
            Some(request.id.token),
            request.key,
        );
        released.await.map_err(problem)
    }

    async fn consume(&self, context: &Extensions, request: Consume) -> Result<u64, Problem> {
        let origin = self.origin(context)?;
        let request = v2::ConsumeRequest {
            id: id_bytes(self.request_id(Some(&request.key), &origin.caller)),
            requester: Some(requester(request.user.as_deref(), request.machine.as_deref())),
            product: request.product,
            units: request.units,
            project: request.project,
            not_after_ms: self.service().cluster_time().0 + NOT_AFTER_AHEAD_MS,
            ..Default::default()
        };
        Ok(self.seats.consume(origin, request).await.map_err(problem)?.remaining)
    }

    async fn products(&self, context: &Extensions) -> Result<Vec<v2::Product>, Problem> {
        let caller = self.origin(context)?.caller;
        Ok(self.catalog.list(&caller, None).await.map_err(problem)?.products)
    }

    async fn holders(
        &self,
        context: &Extensions,
        request: v2::HoldersRequest,
    ) -> Result<v2::HoldersReply, Problem> {
        self.catalog.holders(self.origin(context)?, request).await.map_err(problem)
    }
}

impl Rest {
    fn service(&self) -> &Service {
        &self.seats.service
    }

    fn origin(&self, context: &Extensions) -> Result<Origin, Problem> {
        self.seats.errors.origin(context).map_err(problem)
    }

    fn request_id(&self, key: Option<&IdempotencyKey>, caller: &Caller) -> u128 {
        if let Some(key) = key {
            return key.request_id(caller.subject.as_str());
        }
        let mut random = [0; 16];
        self.entropy.fill(&mut random);
        u128::from_be_bytes(random)
    }
}

/// Releases a lease or, without a token, cancels a request. Only a locked lease needs `key`.
async fn release_or_cancel(
    seats: &Seats,
    caller: Caller,
    lease: u128,
    token: Option<u64>,
    key: [u8; 32],
) -> Result<(), Status> {
    let lease = id_bytes(lease);
    if seats.service.peek(Ledger::level) >= Level::TWO {
        let request = v2::ReleaseRequest { lease, token, release_key: key.to_vec() };
        return seats.unlock(caller, request).await.map(drop);
    }
    match token {
        Some(token) => seats.release(caller, &v1::ReleaseRequest { lease, token }).await.map(drop),
        None => seats.cancel(caller, &v1::CancelRequest { lease }).await.map(drop),
    }
}

/// Converts a gRPC error to a REST problem.
pub(super) fn problem(status: Status) -> Problem {
    let Some(info) = status.get_details_error_info() else {
        return Problem::new("OUTCOME_UNKNOWN", "unknown", status.message());
    };
    if info.reason == "ID_REUSED" {
        return Problem::key_reused();
    }
    let outcome = info.metadata.get("outcome").map_or("unknown", String::as_str);
    Problem::new(&info.reason, outcome, status.message().replace("request id", "Idempotency-Key"))
}

fn requester(user: Option<&str>, machine: Option<&str>) -> v2::Requester {
    let [user, machine] = [user, machine].map(|name| name.unwrap_or_default().to_owned());
    v2::Requester { user, machine, ..v2::Requester::default() }
}

fn time_left(decided: Option<v1::Envelope>, deadline_ms: u64) -> Duration {
    Duration::from_millis(decided.map_or(0, |at| deadline_ms.saturating_sub(at.stamp_ms)))
}

fn id_bytes(id: u128) -> Vec<u8> {
    id.to_be_bytes().to_vec()
}

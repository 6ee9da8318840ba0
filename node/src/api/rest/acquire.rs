//! `POST /v1/leases`: retries with an idempotency key, waiting, and callers that disconnect.
//!
//! The ledger recognizes a retry only if it repeats the first attempt's cluster times.
//! All of them follow from `not_after`, which the ledger remembers, so any node can rebuild
//! the first attempt from a retry's body. A changed body then fails the ledger's comparison.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::OptionFuture;
use http::Extensions;
use ledger::command::{LeaseId, LogId};
use ledger::limits::{SESSION_MILLIS, WAIT_AHEAD_MILLIS};
use license::proof::ProofError;
use rest::idle::TOO_MANY_WAITERS;
use rest::{DEFAULT_RELEASE_KEY, Lease, LeaseRef, Problem, SeatOrder};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic_types::StatusExt as _;
use wire::seats::{NOT_AFTER_AHEAD_MS, SeatGrant, SeatReply, SeatRequest};
use wire::v1;

use super::{Rest, problem, release_or_cancel, time_left};
use crate::api::concurrency::Place;
use crate::api::error::{self, ApiError};
use crate::api::origin::Origin;
use crate::api::seats::Seats;
use crate::api::session_auth::SessionAuth;
use crate::base::outcome::NotAnswered;
use crate::net::http::LongCallState;
use crate::raft::seeded;

/// How far this node's cluster time may lag. Added to a wait, which must not end early.
const CLOCK_LAG_MILLIS: u64 = 1_000;
/// How long the ledger keeps a queue position without a poll.
const POSITION_KEPT: Duration = Duration::from_millis(SESSION_MILLIS);
const POLL_INTERVAL: Duration = Duration::from_millis(SESSION_MILLIS / 3);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long to try to withdraw an abandoned request: longer than a failover.
const WITHDRAW_MAX: Duration = Duration::from_secs(5);

pub(super) async fn acquire(
    node: &Rest,
    context: &Extensions,
    order: &SeatOrder,
) -> Result<Vec<Lease>, Problem> {
    let origin = node.origin(context)?;
    let id = node.request_id(order.key.as_ref(), &origin.caller);
    let lease = origin.caller.subject.scope(LeaseId(id));
    // With a key, the caller can come back for its seats or its queue position.
    let withdraw_as = order.key.is_none().then_some(origin);
    let mut attempt = Attempt { node, context, order, id, lease, not_after_ms: 0, withdraw_as };
    let result = match attempt.begin().await {
        Ok(reply) if reply.queued.is_some() => attempt.wait().await,
        decided => decided,
    };
    let missing = result.as_ref().map_or(0, |reply| order.request.missing_features(reply));
    if missing != 0 {
        attempt.withdraw_as = Some(node.origin(context)?);
        let detail = ProofError::FeatureMissing { missing }.to_string();
        return Err(Problem::new("FEATURE_MISSING", "refused", detail));
    }
    let result = result.and_then(|reply| attempt.leases(reply));
    if !result.as_ref().is_err_and(|problem| problem.outcome() == "unknown") {
        attempt.withdraw_as = None;
    }
    result
}

struct Attempt<'a> {
    node: &'a Rest,
    context: &'a Extensions,
    order: &'a SeatOrder,
    /// The first item's lease id.
    id: u128,
    /// The ledger's id of that lease.
    lease: LeaseId,
    not_after_ms: u64,
    /// If set, dropping the attempt cancels the request as this caller. The client could not learn
    /// of its leases or use them.
    withdraw_as: Option<Origin>,
}

impl Attempt<'_> {
    async fn begin(&mut self) -> Result<SeatReply, Problem> {
        self.not_after_ms = self.first_not_after();
        let status = match self.send().await {
            Ok(reply) => return Ok(reply),
            Err(status) => status,
        };
        let Some(at) = refused_at(&status, "ID_REUSED") else {
            return Err(self.failed(status).await);
        };
        // The body differs, or this node had not yet applied the first attempt.
        let applied = self.node.service().peek_after(at, |_| ()).await;
        applied.map_err(|why| self.unknown_outcome(error::not_answered(&why)))?;
        let first = self.first_not_after();
        if first == self.not_after_ms {
            return Err(problem(status));
        }
        self.not_after_ms = first;
        self.resend().await
    }

    async fn resend(&self) -> Result<SeatReply, Problem> {
        match self.send().await {
            Ok(reply) => Ok(reply),
            Err(status) => Err(self.failed(status).await),
        }
    }

    /// Converts the error of a failed send. The outcome describes all attempts with the same
    /// idempotency key.
    async fn failed(&self, status: Status) -> Problem {
        // During the grant freeze, the ledger also refuses the retry of a live lease.
        if let Some(at) = refused_at(&status, "RESTORED") {
            let grant = self.node.service().peek_after(at, |ledger| ledger.grant(self.lease));
            if !matches!(grant.await, Ok(None)) {
                return problem(status).with_unknown_outcome();
            }
        }
        problem(status).for_acquire()
    }

    /// Returns the first attempt's `not_after`, or a new one if this node knows of no attempt.
    fn first_not_after(&self) -> u64 {
        self.node.service().peek(|ledger| {
            ledger.not_after(self.lease).map_or(ledger.clock().0 + NOT_AFTER_AHEAD_MS, |at| at.0)
        })
    }

    /// Polls for the caller until the ledger grants or refuses, across leader changes.
    async fn wait(&self) -> Result<SeatReply, Problem> {
        let Some(_wait) = self.node.origin(self.context)?.connection.begin_wait() else {
            return Err(Problem::new("OVERLOADED", "unknown", TOO_MANY_WAITERS));
        };
        let Some(_held) = self.context.get::<Place>().and_then(Place::hold_open) else {
            return Err(self.unknown_outcome(error::not_answered(&NotAnswered::Overloaded)));
        };
        let service = self.node.service();
        let shutting_down = self.context.get::<LongCallState>().map(LongCallState::shutting_down);
        let mut shutting_down = pin!(OptionFuture::from(shutting_down).fuse());
        let mut confirmed = Instant::now();
        loop {
            if service.is_draining() {
                return Err(self.unknown_outcome(error::not_answered(&NotAnswered::Draining)));
            }
            if let Some(Err(revoked)) = self.context.get::<SessionAuth>().map(SessionAuth::caller) {
                return Err(self.unknown_outcome(revoked));
            }
            let mut waiter = service.wait_for(self.lease);
            let pause = match self.resend().await {
                Ok(reply) if reply.queued.is_some() => {
                    confirmed = Instant::now();
                    POLL_INTERVAL
                }
                Ok(granted) => return Ok(granted),
                Err(problem) if problem.is_refused() => return Err(problem),
                Err(problem) if problem.is_transient() && confirmed.elapsed() < POSITION_KEPT => {
                    RETRY_INTERVAL
                }
                // The request is still queued, or was granted.
                Err(problem) => return Err(problem.with_unknown_outcome()),
            };
            tokio::select! {
                biased;
                _ = waiter.settled(pause) => {}
                _ = &mut shutting_down => {}
            }
        }
    }

    /// Returns an error with an unknown outcome, for a request that the ledger may still grant.
    fn unknown_outcome(&self, error: ApiError) -> Problem {
        problem(self.node.seats.errors.to_status(error)).with_unknown_outcome()
    }

    async fn send(&self) -> Result<SeatReply, Status> {
        let seats = &self.node.seats;
        seats.acquire(seats.errors.origin(self.context)?, self.request()).await
    }

    fn lease_ids(&self) -> impl Iterator<Item = u128> {
        (0..self.order.request.items.len() as u128).map(|at| self.id.wrapping_add(at))
    }

    fn request(&self) -> SeatRequest {
        let mut request = self.order.request.clone();
        request.set_leases(self.lease_ids());
        request.not_after_ms = self.not_after_ms;
        let arrived = self.not_after_ms.saturating_sub(NOT_AFTER_AHEAD_MS);
        request.wait_until_ms = match self.order.wait.as_millis() as u64 {
            0 => 0,
            wait => arrived + WAIT_AHEAD_MILLIS.min(wait + CLOCK_LAG_MILLIS),
        };
        request
    }

    fn leases(&self, reply: SeatReply) -> Result<Vec<Lease>, Problem> {
        if reply.grants.is_empty() {
            return Err(problem(self.node.seats.errors.unexpected_reply()));
        }
        let has_live = reply.grants.iter().any(|grant| grant.live_until_ms().is_some());
        let grants = reply.grants.into_iter().zip(self.lease_ids());
        let leases = grants.map(|(grant, id)| live_lease(id, grant, reply.envelope));
        leases.collect::<Option<_>>().ok_or_else(|| {
            let detail = "this request was granted, and its lease has ended; \
                          use a new Idempotency-Key to take another seat";
            Problem::new("LEASE_ENDED", if has_live { "unknown" } else { "refused" }, detail)
        })
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if let Some(origin) = self.withdraw_as.take() {
            let withdrawn = withdraw(self.node.seats.clone(), origin, self.lease_ids().collect());
            // A drop can happen outside the task that has Raft's random seed.
            tokio::spawn(seeded(self.id as u64, async { timeout(WITHDRAW_MAX, withdrawn).await }));
        }
    }
}

/// Cancels the requests `ids`. `origin` holds the call's concurrency permit, which bounds the
/// number of these tasks.
async fn withdraw(seats: Seats, origin: Origin, ids: Vec<u128>) {
    for id in ids {
        let cancel =
            || release_or_cancel(&seats, origin.caller.clone(), id, None, DEFAULT_RELEASE_KEY);
        while cancel().await.is_err_and(|status| problem(status).is_transient()) {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

fn live_lease(id: u128, grant: SeatGrant, at: v1::Envelope) -> Option<Lease> {
    let deadline_ms = grant.live_until_ms()?;
    let (granted, details) = (grant.granted, grant.details.unwrap_or_default());
    let license = details.license.unwrap_or_default();
    Some(Lease {
        id: LeaseRef { lease: id, token: granted.token },
        product: granted.product,
        count: details.count.max(1),
        expires_in: time_left(Some(at), deadline_ms),
        feature_map: granted.feature_map,
        feature_text: granted.feature_text,
        licensee: license.licensee,
        fields: license.fields,
        ends_ms: details.end_ms,
        trial: details.trial,
        overdraft: details.overdraft,
        emergency: details.emergency,
        outage_tolerance: Duration::from_millis(details.outage_tolerance_ms),
        proof: grant.proof,
    })
}

/// Returns the log id of the refusal, if `status` is a refusal for `reason`.
fn refused_at(status: &Status, reason: &str) -> Option<LogId> {
    let info = status.get_details_error_info().filter(|info| info.reason == reason)?;
    let mut numbers = info.metadata.get("log_id")?.split('.').map_while(|part| part.parse().ok());
    Some(LogId { epoch: numbers.next()?, index: numbers.next()?, position: 0 })
}

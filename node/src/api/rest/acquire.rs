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
use rest::{Acquire, DEFAULT_RELEASE_KEY, Lease, LeaseRef, Problem};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic_types::StatusExt as _;
use wire::v1::acquire_reply::Outcome;
use wire::v1::standing::State;
use wire::{v1, v2};

use super::{Rest, VALID_MILLIS, end, id_bytes, or_empty, problem, requester, time_left};
use crate::api::checkout::Checkout;
use crate::api::concurrency::Place;
use crate::api::error::{self, No};
use crate::api::origin::Origin;
use crate::api::session_auth::Turnstile;
use crate::base::outcome::NotAnswered;
use crate::net::http::Lasting;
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
    request: &Acquire,
) -> Result<Vec<Lease>, Problem> {
    let origin = node.origin(context)?;
    let id = node.request_id(request.key.as_ref(), &origin.caller);
    // With a key, the caller can come back for its seats or its queue position.
    let withdraw_as = request.key.is_none().then_some(origin);
    let mut attempt = Attempt { node, context, request, id, not_after_ms: 0, withdraw_as };
    let result = match attempt.begin().await {
        Ok(reply) if is_queued(&reply) => attempt.wait().await,
        decided => decided,
    };
    let result = result.and_then(|reply| attempt.leases(reply));
    if !result.as_ref().is_err_and(|problem| problem.outcome() == "unknown") {
        attempt.withdraw_as = None;
    }
    result
}

struct Attempt<'a> {
    node: &'a Rest,
    context: &'a Extensions,
    request: &'a Acquire,
    /// The first item's lease id.
    id: u128,
    not_after_ms: u64,
    /// If set, dropping the attempt withdraws it: nobody else could learn its lease ids.
    withdraw_as: Option<Origin>,
}

impl Attempt<'_> {
    async fn begin(&mut self) -> Result<v2::AcquireReply, Problem> {
        self.not_after_ms = self.first_not_after();
        let status = match self.send().await {
            Ok(reply) => return Ok(reply),
            Err(status) => status,
        };
        let Some(refused_at) = id_reused_at(&status) else { return Err(problem(status)) };
        // The body differs, or this node had not yet applied the first attempt.
        let applied = self.node.service().peek_after(refused_at, |_| ()).await;
        applied.map_err(|why| self.unsettled(error::not_answered(&why)))?;
        let first = self.first_not_after();
        if first == self.not_after_ms {
            return Err(problem(status));
        }
        self.not_after_ms = first;
        self.send().await.map_err(problem)
    }

    /// The first attempt's `not_after`, or a new one if this node knows of no attempt.
    fn first_not_after(&self) -> u64 {
        self.node.service().peek(|ledger| {
            ledger.not_after(LeaseId(self.id)).map_or(ledger.clock().0 + VALID_MILLIS, |at| at.0)
        })
    }

    /// Polls for the caller until the ledger grants or refuses, across leader changes.
    async fn wait(&self) -> Result<v2::AcquireReply, Problem> {
        let Some(_held) = self.context.get::<Place>().and_then(Place::hold_open) else {
            return Err(self.unsettled(error::not_answered(&NotAnswered::Overloaded)));
        };
        let service = self.node.service();
        let leaving = self.context.get::<Lasting>().map(Lasting::leaving);
        let mut leaving = pin!(OptionFuture::from(leaving).fuse());
        let mut confirmed = Instant::now();
        loop {
            if service.is_draining() {
                return Err(self.unsettled(error::not_answered(&NotAnswered::Draining)));
            }
            if let Some(Err(revoked)) = self.context.get::<Turnstile>().map(Turnstile::caller) {
                return Err(self.unsettled(revoked));
            }
            let mut waiter = service.wait_for(LeaseId(self.id));
            let pause = match self.send().await.map_err(problem) {
                Ok(reply) if is_queued(&reply) => {
                    confirmed = Instant::now();
                    POLL_INTERVAL
                }
                Err(problem) if problem.is_transient() && confirmed.elapsed() < POSITION_KEPT => {
                    RETRY_INTERVAL
                }
                Err(problem) if problem.is_transient() => {
                    return Err(problem.with_unknown_outcome());
                }
                decided => return decided,
            };
            tokio::select! {
                biased;
                _ = waiter.settled(pause) => {}
                _ = &mut leaving => {}
            }
        }
    }

    /// An error for a request that the ledger may still grant.
    fn unsettled(&self, no: No) -> Problem {
        problem(self.node.checkout.seats.answers.tell(no)).with_unknown_outcome()
    }

    async fn send(&self) -> Result<v2::AcquireReply, Status> {
        let checkout = &self.node.checkout;
        checkout.acquire(checkout.seats.answers.origin(self.context)?, self.message()).await
    }

    fn lease_ids(&self) -> impl Iterator<Item = u128> {
        (0..self.request.items.len() as u128).map(|at| self.id.wrapping_add(at))
    }

    fn message(&self) -> v2::AcquireRequest {
        let request = self.request;
        let millis = |duration: Duration| duration.as_millis() as u64;
        let mut items = request.items.iter().zip(self.lease_ids()).map(|(item, id)| v2::Item {
            product: item.product.clone(),
            count: item.count,
            version: item.version.clone().unwrap_or_default(),
            lease: id_bytes(id),
            release_lock: or_empty(item.release_lock),
        });
        let first = items.next().unwrap_or_default();
        let arrived = self.not_after_ms.saturating_sub(VALID_MILLIS);
        let wait_until_ms = match millis(request.wait) {
            0 => 0,
            wait => arrived + WAIT_AHEAD_MILLIS.min(wait + CLOCK_LAG_MILLIS),
        };
        v2::AcquireRequest {
            request: Some(v1::AcquireRequest {
                lease: first.lease,
                product: first.product,
                holder: request.holder.clone(),
                version: first.version,
                ttl_ms: millis(request.ttl),
                not_after_ms: self.not_after_ms,
                wait_until_ms,
                hold_open_ms: 0,
            }),
            release_lock: first.release_lock,
            nonce: or_empty(request.nonce),
            requester: Some(requester(request.user.as_deref(), request.machine.as_deref())),
            count: first.count,
            more: items.collect(),
            release_date_ms: request.release_date_ms,
            borrow_ms: request.borrow.map_or(0, millis),
        }
    }

    fn leases(&self, reply: v2::AcquireReply) -> Result<Vec<Lease>, Problem> {
        let v2::AcquireReply { reply, proof, details, more } = reply;
        let Some(v1::AcquireReply { envelope, outcome: Some(Outcome::Granted(granted)) }) = reply
        else {
            return Err(problem(self.node.checkout.seats.answers.mismatched()));
        };
        let first = v2::ItemGrant { lease: Vec::new(), granted: Some(granted), proof, details };
        let grants = std::iter::once(first).chain(more).zip(self.lease_ids());
        grants.map(|(grant, id)| live_lease(id, grant, envelope)).collect()
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if let Some(origin) = self.withdraw_as.take() {
            let withdrawn =
                withdraw(self.node.checkout.clone(), origin, self.lease_ids().collect());
            // A drop can happen outside the task that has Raft's random seed.
            tokio::spawn(seeded(self.id as u64, async { timeout(WITHDRAW_MAX, withdrawn).await }));
        }
    }
}

/// `origin` keeps the request's place among the calls in flight, which bounds these tasks.
async fn withdraw(checkout: Checkout, origin: Origin, ids: Vec<u128>) {
    for id in ids {
        let cancel = || end(&checkout, origin.caller.clone(), id, None, DEFAULT_RELEASE_KEY);
        while cancel().await.is_err_and(|status| problem(status).is_transient()) {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

fn live_lease(id: u128, grant: v2::ItemGrant, at: Option<v1::Envelope>) -> Result<Lease, Problem> {
    let (granted, details) = (grant.granted.unwrap_or_default(), grant.details.unwrap_or_default());
    let Some(standing) = granted.standing.filter(|standing| standing.state() == State::Live) else {
        let detail = "this request was granted, and its lease has ended; \
                      use a new Idempotency-Key to take another seat";
        return Err(Problem::new("LEASE_ENDED", "refused", detail));
    };
    Ok(Lease {
        id: LeaseRef { lease: id, token: granted.token },
        product: granted.product,
        count: details.count.max(1),
        expires_in: time_left(at, standing.deadline_ms),
        feature_map: granted.feature_map,
        feature_text: granted.feature_text,
        ends_ms: details.end_ms,
        trial: details.trial,
        overdraft: details.overdraft,
        emergency: details.emergency,
        outage_tolerance: Duration::from_millis(details.outage_tolerance_ms),
        proof: grant.proof,
    })
}

fn is_queued(reply: &v2::AcquireReply) -> bool {
    matches!(reply.reply, Some(v1::AcquireReply { outcome: Some(Outcome::Queued(_)), .. }))
}

/// The log entry of an `ID_REUSED` refusal.
fn id_reused_at(status: &Status) -> Option<LogId> {
    let info = status.get_details_error_info().filter(|info| info.reason == "ID_REUSED")?;
    let mut numbers = info.metadata.get("log_id")?.split('.').map_while(|part| part.parse().ok());
    Some(LogId { epoch: numbers.next()?, index: numbers.next()?, position: 0 })
}

//! Renews and releases a lease at a server, and fetches its content key and proofs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use license::content::{ContentKey, Recipient};
use license::proof::NEWEST_FORMAT;
use wire::seats::SeatRequest;
use wire::v2;
use wire::v2::licensing_client::LicensingClient;

use super::pending_releases::{self, ReleaseNote};
use crate::sources::source::{Held, Lease};
use crate::transport::connection::origin;
use crate::transport::rpc::RpcClient;
use crate::types::clock::Moment;
use crate::types::deadline::RetryDeadline;
use crate::types::error::{CallError, Failure, Reason};
use crate::types::hold::Hold;
use crate::types::lease::{Grant, Ticket};
use crate::types::lock;
use crate::types::proof::{covers, exchange};
use crate::types::protocol::{Answer, Call};
use crate::types::task::Boxed;
use crate::types::time::millis;

/// How much longer a renewal waits for a server that is busy or has slow disks.
const RENEWAL_EXTENSION: Duration = Duration::from_secs(15);
/// With this much of the hold left, a renewal may wait at the server for a fuller batch.
const BACKGROUND_HOLD_MIN: Duration = Duration::from_secs(15);

pub(super) struct ServerLease {
    rpc: Arc<RpcClient>,
    /// The request for only this lease's product.
    request: Arc<SeatRequest>,
    ticket: Ticket,
    /// The lease's duration, as of the grant or the latest renewal.
    length: Mutex<Duration>,
    /// The application chose the id, so an earlier copy of its request may be using the seat.
    is_chosen: bool,
    has_ended: AtomicBool,
}

impl ServerLease {
    pub(super) fn new(
        rpc: &Arc<RpcClient>,
        request: Arc<SeatRequest>,
        grant: &Grant,
        is_chosen: bool,
    ) -> Self {
        let (rpc, ticket, length) = (Arc::clone(rpc), grant.ticket(), grant.ttl().into());
        Self { rpc, request, ticket, length, is_chosen, has_ended: false.into() }
    }
}

impl Lease for ServerLease {
    /// Retries for two attempt timeouts, or longer at a slow server. If the hold is still safe, the
    /// retries end when it does, because the application must then be told to stop.
    fn renew(
        self: Arc<Self>,
        held: Held,
        idle: Duration,
    ) -> Boxed<'static, Result<Option<Held>, Failure>> {
        Box::pin(async move {
            let now = self.rpc.now();
            let retries_end = now + self.rpc.attempt_timeout().saturating_mul(2);
            // This stays true of every retry: a renewal that begins within the hold ends with it.
            let hold_ended = !held.hold.is_safe(now);
            let end = if hold_ended { Moment::NEVER } else { held.hold.until() };
            let extension = end.since(retries_end).min(RENEWAL_EXTENSION);
            let deadline =
                RetryDeadline::until(retries_end.min(end)).extensible(extension).fail_fast(true);
            // Servers that offer an extension may be about to stop.
            let is_urgent = held.details.as_ref().is_some_and(|it| it.extendable)
                && millis(held.hold.length()) <= self.request.ttl_ms;
            let renewal = Call::Renew(v2::RenewRequest {
                idle_ms: millis(idle),
                // A proxy cannot release a lease that has its caller's release lock, so it must
                // not let that lease be extended.
                may_extend: self.request.items[0].release_lock.is_empty(),
                background: held.hold.until().since(now) >= BACKGROUND_HOLD_MIN && !is_urgent,
                ..self.ticket.to_wire(hold_ended).into()
            });
            let answered = self.rpc.seat_call(&renewal, deadline).await;
            let mut answered = answered.map_err(|error| error.failure().clone())?;
            let Answer::Renew(v2::RenewReply { reply: Some(reply), details, .. }) = answered.reply
            else {
                return Err(Failure::bad_answer("the reply belongs to another call"));
            };
            let renewed = |old| covers::renewal(&self.request, old, answered.proofs.pop());
            let proof =
                held.proof.as_deref().map(renewed).transpose().map_err(exchange::refused)?;
            let stamp_ms = reply.envelope.map_or(reply.deadline_ms, |envelope| envelope.stamp_ms);
            let hold =
                held.hold.or_later(Hold::counted(answered.sent, stamp_ms, reply.deadline_ms));
            *lock(&self.length) = hold.length();
            let epoch = reply.envelope.map_or(held.epoch, |envelope| envelope.epoch);
            Ok(Some(Held { hold, epoch, details, proof, ..held }))
        })
    }

    fn end(&self, must_release: bool) {
        if !self.has_ended.swap(true, Ordering::Relaxed) && must_release {
            let length = *lock(&self.length);
            let saved = pending_releases::save(&self.rpc, self.ticket, length);
            let release = Call::Release(self.ticket.to_release());
            self.rpc.send_in_background_then(
                release,
                pending_releases::retry_period(length),
                Box::new(|_| pending_releases::remove(saved)),
            );
        }
    }

    fn release(&self) -> Boxed<'_, Result<(), CallError>> {
        Box::pin(async {
            let saved = pending_releases::save(&self.rpc, self.ticket, *lock(&self.length));
            let outcome = release(&self.rpc, self.ticket).await;
            // A refusal by the ledger is final too, so the release is not retried.
            let is_settled = matches!(outcome, Ok(()) | Err(CallError::Refused(_)));
            pending_releases::remove(saved.filter(|_| is_settled));
            self.end(!is_settled);
            outcome
        })
    }

    fn content_key(self: Arc<Self>, hold: Hold) -> Boxed<'static, Result<ContentKey, CallError>> {
        Box::pin(async move { content_key(&self.rpc, self.ticket, hold).await })
    }

    fn prove(
        self: Arc<Self>,
        nonce: [u8; 32],
        hold: Hold,
        idle: Duration,
    ) -> Boxed<'static, Result<Vec<u8>, CallError>> {
        Box::pin(async move { prove(&self.rpc, self.ticket, nonce, hold, idle).await })
    }

    fn release_note(&self) -> Option<ReleaseNote> {
        Some(ReleaseNote::new(&self.rpc, self.ticket))
    }

    fn has_moved(&self) -> bool {
        self.rpc.hosted.as_ref().is_some_and(|hosted| hosted.has_moved())
    }
}

impl Drop for ServerLease {
    fn drop(&mut self) {
        self.end(!self.is_chosen);
    }
}

/// Releases a lease. A lease that has already ended counts as released.
pub(crate) async fn release(rpc: &RpcClient, ticket: Ticket) -> Result<(), CallError> {
    match rpc.seat_call(&Call::Release(ticket.to_release()), rpc.default_deadline()).await {
        Err(CallError::Refused(failure)) if failure.reason == Reason::LeaseEnded => Ok(()),
        outcome => outcome.map(drop),
    }
}

pub(crate) async fn content_key(
    rpc: &RpcClient,
    ticket: Ticket,
    hold: Hold,
) -> Result<ContentKey, CallError> {
    let recipient = Recipient::from_seed(&rpc.context.nonce());
    let request = || v2::ContentKeyRequest {
        request: Some(ticket.to_wire(!hold.is_safe(rpc.now()))),
        recipient: recipient.public().to_vec(),
    };
    let key = recipient.join(&key_parts(rpc, request).await?.parts);
    key.ok_or_else(|| Failure::bad_answer("the parts do not form a content key").into())
}

/// Requests the parts of a content key. `request` is called again for each attempt.
pub(crate) async fn key_parts(
    rpc: &RpcClient,
    request: impl Fn() -> v2::ContentKeyRequest + Sync,
) -> Result<v2::ContentKeyReply, CallError> {
    let request = &request;
    let call = |connection| async move {
        LicensingClient::with_origin(connection, origin()).content_key(request()).await
    };
    rpc.call(rpc.default_deadline(), call).await
}

/// Renews a lease with this nonce, and returns the unverified proof.
pub(crate) async fn prove(
    rpc: &RpcClient,
    ticket: Ticket,
    nonce: [u8; 32],
    hold: Hold,
    idle: Duration,
) -> Result<Vec<u8>, CallError> {
    let call = |connection| async move {
        let request = ticket.to_wire(!hold.is_safe(rpc.now())).into();
        let (nonce, proof_format, idle_ms) = (nonce.to_vec(), NEWEST_FORMAT, millis(idle));
        let request = v2::RenewRequest { nonce, proof_format, idle_ms, ..request };
        LicensingClient::with_origin(connection, origin()).renew(request).await
    };
    Ok(rpc.call(rpc.default_deadline(), call).await?.proof)
}

//! The seat service, which is independent of the protocol. `grpc`, `session` and `rest` decode a
//! call, pass it to [`Seats`] and encode the answer.

mod acquire;
pub(super) mod holders;
pub(super) mod request;
mod units;

use std::sync::Arc;
use std::time::Duration;

use ledger::Ledger;
use ledger::command::{
    Command, ExtendBorrow, LeaseId, LogId, Outcome, Refusal, RenewIdle, Reply, Route, Token, Unlock,
};
use ledger::level::Level;
use ledger::time::Ttl;
use tonic::Status;
use wire::{v1, v2};

pub(super) use self::holders::visible_holders;
use self::request::required;
use super::error::{self, ApiError};
use super::origin::Origin;
use super::{ErrorMapper, convert};
use crate::licensing::prover::{Challenge, Decided, Prover};
use crate::licensing::witness::STAMP_AGE_MILLIS_MAX;
use crate::net::identity::Caller;
use crate::raft::service::Service;

#[derive(Clone)]
pub(super) struct Seats {
    pub(super) service: Service,
    pub(super) errors: ErrorMapper,
    pub(super) prover: Arc<Prover>,
    /// Whether replies describe the lease and its license. `trine.v1` has no such field,
    /// so its callers need not wait for a follower to apply their grant.
    pub(super) with_details: bool,
    /// The time from which the batches of background renewals are scheduled.
    pub(super) began: tokio::time::Instant,
}

impl Seats {
    pub(super) fn clock(&self, caller: &Caller) -> v1::ClockReply {
        v1::ClockReply {
            cluster_time_ms: self.service.cluster_time().0,
            subject: caller.subject.to_string(),
        }
    }

    pub(super) async fn renew(
        &self,
        Origin { caller, route, .. }: Origin,
        request: v2::RenewRequest,
    ) -> Result<v2::RenewReply, Status> {
        let nonce = self.valid(request::challenge(&request.nonce, request.proof_format))?;
        let (reply, decided) = self.submit_renewal(caller, route, request).await?;
        let prove = |stamp_ms| self.prove(Decided { stamp_ms, ..decided }, nonce);
        let proof = self.with_recent_stamp(decided.stamp_ms, prove).await?;
        let query = || self.service.peek(|ledger| details(ledger, decided.lease));
        Ok(v2::RenewReply {
            reply: Some(reply),
            proof,
            details: self.with_details.then(query).flatten(),
        })
    }

    pub(super) async fn release(
        &self,
        caller: Caller,
        request: &v1::ReleaseRequest,
    ) -> Result<v1::ReleaseReply, Status> {
        let release = self.valid(convert::release(request, caller.subject))?;
        Ok(v1::ReleaseReply { envelope: envelope(&self.submit(Command::Release(release)).await?) })
    }

    pub(super) async fn cancel(
        &self,
        caller: Caller,
        request: &v1::CancelRequest,
    ) -> Result<v1::CancelReply, Status> {
        let cancel = self.valid(convert::cancel(request, caller.subject))?;
        Ok(v1::CancelReply { envelope: envelope(&self.submit(Command::Cancel(cancel)).await?) })
    }

    /// Releases a lease with the key of its release lock. Without a token, cancels the request.
    pub(super) async fn unlock(
        &self,
        caller: Caller,
        request: v2::ReleaseRequest,
    ) -> Result<v1::ReleaseReply, Status> {
        let unlock = Unlock {
            key: self.valid(required("release_key", &request.release_key))?,
            lease: caller.subject.scope(self.valid(convert::lease(&request.lease))?),
            subject: caller.subject,
            token: request.token.map(Token),
        };
        Ok(v1::ReleaseReply { envelope: envelope(&self.submit(Command::Unlock(unlock)).await?) })
    }

    pub(super) async fn content_key(
        &self,
        Origin { caller, route, .. }: Origin,
        request: v2::ContentKeyRequest,
    ) -> Result<v2::ContentKeyReply, Status> {
        let recipient = self.valid(required("recipient", &request.recipient))?;
        // The renewal authorizes the caller and rules out a stale ledger.
        let (_, decided) =
            self.submit_renewal(caller, route, request.request.unwrap_or_default().into()).await?;
        let parts = self.prover.content_parts(decided, recipient).await;
        let parts = parts.map_err(|why| self.errors.to_status(error::not_proved(&why)))?;
        Ok(v2::ContentKeyReply { parts })
    }

    async fn submit_renewal(
        &self,
        caller: Caller,
        route: Route,
        v2::RenewRequest { request, borrow_ms, idle_ms, may_extend, background, .. }: v2::RenewRequest,
    ) -> Result<(v1::RenewReply, Decided), Status> {
        let request = request.unwrap_or_default();
        let renew = self.valid(convert::renew(&request, caller.subject))?;
        let (lease, named) = (renew.lease, self.valid(convert::lease(&request.lease))?);
        // No idle timeout is shorter than a second, and none exists below feature level 3.
        let is_idle =
            idle_ms >= Ttl::MILLIS_MIN && self.service.peek(Ledger::level) >= Level::THREE;
        let idle_ms = if is_idle { idle_ms } else { 0 };
        let command = match borrow_ms {
            0 if may_extend && self.service.peek(|ledger| ledger.extends(lease)) => {
                Command::RenewLonger(RenewIdle { renew, idle_ms })
            }
            0 if is_idle => Command::RenewIdle(RenewIdle { renew, idle_ms }),
            0 => Command::Renew(renew),
            period_ms => Command::ExtendBorrow(ExtendBorrow { renew, period_ms }),
        };
        let delay = if background { self.until_next_batch() } else { Duration::ZERO };
        let reply = self.service.submit_after(delay, command).await;
        // The freeze refuses the extension of a borrow.
        let is_served = matches!(
            reply.as_ref().map(|reply| &reply.outcome),
            Ok(Outcome::Renewed { .. } | Outcome::Refused(Refusal::Restored { .. }))
        );
        if is_served && self.service.peek(|ledger| ledger.awaits_request(route)) {
            self.note_request(route).await;
        }
        let reply = self.errors.check_lease_reply(Some(lease), reply)?;
        let Outcome::Renewed { deadline } = reply.outcome else {
            return Err(self.errors.unexpected_reply());
        };
        let (index, stamp_ms, deadline_ms) = (reply.log_id.index, reply.stamp.0, deadline.0);
        let renewal = v1::RenewReply { envelope: envelope(&reply), deadline_ms };
        Ok((renewal, Decided { lease, named, index, stamp_ms, deadline_ms }))
    }

    /// Tells a restored ledger that applications reach it. After a failure, the next request does.
    async fn note_request(&self, route: Route) {
        // Boxed, so that ordinary calls do not carry its state.
        if let Err(why) = Box::pin(self.service.submit(Command::NoteRequest(route))).await {
            tracing::debug!(%why, "the first request after the restore was not noted");
        }
    }

    /// Returns the time until the next batch of background renewals. They are submitted together,
    /// so that they share log entries and signatures.
    fn until_next_batch(&self) -> Duration {
        let period = wire::BACKGROUND_DELAY_MAX.as_nanos();
        Duration::from_nanos((period - self.began.elapsed().as_nanos() % period) as u64)
    }

    /// Submits a command and returns the ledger's reply. A refusal becomes an error.
    async fn submit(&self, command: Command) -> Result<Reply, Status> {
        self.errors.check_reply(self.service.submit(command).await)
    }

    async fn prove(&self, decided: Decided, nonce: Option<Challenge>) -> Result<Vec<u8>, Status> {
        let Some(nonce) = nonce else { return Ok(Vec::new()) };
        let proof = self.prover.prove(decided, nonce).await;
        proof.map_err(|why| self.errors.to_status(error::not_proved(&why)))
    }

    /// Runs `prove` with a stamp (a cluster time) that is recent enough for the two signing nodes.
    ///
    /// This is normally the reply's `stamp_ms`. Slow disks commit several seconds of entries at
    /// once, so a later stamp is then used, and a failed proof is retried once with a still later
    /// one. A later stamp only shortens the time for which the client uses the seat.
    async fn with_recent_stamp<T, F: Future<Output = Result<T, Status>>>(
        &self,
        stamp_ms: u64,
        prove: impl Fn(u64) -> F,
    ) -> Result<T, Status> {
        if self.service.speeds().delay().as_millis() < u128::from(STAMP_AGE_MILLIS_MAX) {
            return prove(stamp_ms).await;
        }
        let recent = || self.service.cluster_time().0.saturating_sub(STAMP_AGE_MILLIS_MAX / 2);
        // The entries that were committed with this one are applied meanwhile.
        tokio::time::sleep(Duration::from_millis(20)).await;
        let first = stamp_ms.max(recent());
        match prove(first).await {
            Err(_) if recent() > first => prove(recent()).await,
            proved => proved,
        }
    }

    /// Reads the local ledger once it has applied the entry `after`.
    async fn read<T>(&self, after: LogId, query: impl FnOnce(&Ledger) -> T) -> Result<T, Status> {
        let result = self.service.peek_after(after, query).await;
        result.map_err(|why| self.errors.to_status(error::not_answered(&why)))
    }

    fn valid<T>(&self, parsed: Result<T, ApiError>) -> Result<T, Status> {
        parsed.map_err(|error| self.errors.to_status(error))
    }
}

pub(super) fn envelope(reply: &Reply) -> Option<v1::Envelope> {
    Some(convert::envelope(reply.log_id, reply.stamp))
}

fn details(ledger: &Ledger, lease: LeaseId) -> Option<v2::Details> {
    let details = ledger.lease_details(lease)?;
    Some(v2::Details {
        count: details.count,
        display_name: details.display_name,
        end_ms: details.end.map(|end| end.0),
        trial: details.flags.trial,
        overdraft: details.flags.overdraft,
        emergency: details.flags.emergency,
        outage_tolerance_ms: details.outage_tolerance_ms,
        borrowed: details.flags.borrowed,
        idle_timeout_ms: details.idle_timeout_ms.unwrap_or(0),
        extendable: details.is_extendable,
        license: Some(v2::LeaseLicense {
            id: details.license.to_string(),
            feature_map: details.feature.map,
            feature_text: details.feature.text,
            licensee: details.licensee,
            fields: details.fields,
        }),
    })
}

//! `trine.v2.Licensing`: the seat calls with grant proofs and content keys.

use std::sync::Arc;

use ledger::command::{AcquireOption, Command, LeaseId, Outcome, Standing, Token, Unlock};
use tonic::{Request, Response, Status};
use wire::{v1, v2};

use super::concurrency::Place;
use super::convert;
use super::error;
use super::seats::Seats;
use crate::licensing::prover::{Decided, Prover};
use crate::net::identity::Caller;

pub(super) struct Licensing {
    pub(super) seats: Seats,
    pub(super) prover: Arc<Prover>,
}

#[tonic::async_trait]
impl v2::licensing_server::Licensing for Licensing {
    async fn acquire(
        &self,
        request: Request<v2::AcquireRequest>,
    ) -> Result<Response<v2::AcquireReply>, Status> {
        let answers = &self.seats.answers;
        let caller = answers.caller(&request)?;
        let place = request.extensions().get::<Place>().cloned();
        let v2::AcquireRequest { request, release_lock, nonce } = request.into_inner();
        let nonce = self.optional("nonce", &nonce)?;
        let lock = match nonce {
            Some(_) => Some(self.required("release_lock", &release_lock)?),
            None => self.optional("release_lock", &release_lock)?,
        };
        let acquire = convert::acquire(request.unwrap_or_default(), caller.subject);
        let (acquire, hold_open) = acquire.map_err(|no| answers.tell(no))?;
        let options = lock.map(AcquireOption::ReleaseLock).into_iter().collect();
        let reply = self.seats.acquire_or_wait(acquire, options, hold_open, place).await;
        let reply = answers.granted(reply)?;
        let proof = match &reply.outcome {
            Outcome::Granted(grant, Standing::Live { deadline }) => {
                let (index, stamp_ms) = (reply.log_id.index, reply.stamp.0);
                let decided =
                    Decided { lease: grant.lease, index, stamp_ms, deadline_ms: deadline.0 };
                self.prove(decided, nonce).await?
            }
            _ => Vec::new(),
        };
        let reply = convert::acquired(reply).ok_or_else(|| answers.mismatched())?;
        Ok(Response::new(v2::AcquireReply { reply: Some(reply), proof }))
    }

    async fn renew(
        &self,
        request: Request<v2::RenewRequest>,
    ) -> Result<Response<v2::RenewReply>, Status> {
        let caller = self.seats.answers.caller(&request)?;
        let v2::RenewRequest { request, nonce } = request.into_inner();
        let nonce = self.optional("nonce", &nonce)?;
        let (reply, decided) = self.renewed(caller, request.unwrap_or_default()).await?;
        let proof = self.prove(decided, nonce).await?;
        Ok(Response::new(v2::RenewReply { reply: Some(reply), proof }))
    }

    async fn release(
        &self,
        request: Request<v2::ReleaseRequest>,
    ) -> Result<Response<v1::ReleaseReply>, Status> {
        let subject = self.seats.answers.caller(&request)?.subject;
        let v2::ReleaseRequest { lease, token, release_key } = request.into_inner();
        let key = self.required("release_key", &release_key)?;
        let unlock = Unlock { lease: self.lease(&lease)?, subject, token: token.map(Token), key };
        let reply = self.seats.decide(Ok(Command::Unlock(unlock))).await?;
        let envelope = Some(convert::envelope(reply.log_id, reply.stamp));
        Ok(Response::new(v1::ReleaseReply { envelope }))
    }

    async fn content_key(
        &self,
        request: Request<v2::ContentKeyRequest>,
    ) -> Result<Response<v2::ContentKeyReply>, Status> {
        let caller = self.seats.answers.caller(&request)?;
        let v2::ContentKeyRequest { request, recipient } = request.into_inner();
        let recipient = self.required("recipient", &recipient)?;
        // The renewal authorizes the caller and rules out a stale ledger.
        let (_, decided) = self.renewed(caller, request.unwrap_or_default()).await?;
        let parts = self.prover.content_parts(decided, recipient).await;
        let parts = parts.map_err(|why| self.seats.answers.tell(error::not_proved(&why)))?;
        Ok(Response::new(v2::ContentKeyReply { parts }))
    }
}

impl Licensing {
    async fn renewed(
        &self,
        caller: Caller,
        request: v1::RenewRequest,
    ) -> Result<(v1::RenewReply, Decided), Status> {
        let lease = self.lease(&request.lease)?;
        let reply = self.seats.renew(caller, &request).await?;
        let v1::Envelope { index, stamp_ms, .. } = reply.envelope.unwrap_or_default();
        Ok((reply, Decided { lease, index, stamp_ms, deadline_ms: reply.deadline_ms }))
    }

    async fn prove(&self, decided: Decided, nonce: Option<[u8; 32]>) -> Result<Vec<u8>, Status> {
        let Some(nonce) = nonce else { return Ok(Vec::new()) };
        let proof = self.prover.prove(decided, nonce).await;
        proof.map_err(|why| self.seats.answers.tell(error::not_proved(&why)))
    }

    fn lease(&self, bytes: &[u8]) -> Result<LeaseId, Status> {
        convert::lease(bytes).map_err(|no| self.seats.answers.tell(no))
    }

    fn required(&self, field: &str, bytes: &[u8]) -> Result<[u8; 32], Status> {
        bytes.try_into().map_err(|_| {
            let message = format!("{field} has {} bytes and must have 32", bytes.len());
            self.seats.answers.tell(error::invalid(message))
        })
    }

    fn optional(&self, field: &str, bytes: &[u8]) -> Result<Option<[u8; 32]>, Status> {
        (!bytes.is_empty()).then(|| self.required(field, bytes)).transpose()
    }
}

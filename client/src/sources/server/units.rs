//! Consumes units at one server.

use sha2::{Digest as _, Sha256};
use wire::seats::NOT_AFTER_AHEAD_MS;
use wire::v2;
use wire::v2::licensing_client::LicensingClient;

use super::Server;
use crate::sources::source::{Charge, Charged};
use crate::transport::connection::origin;
use crate::types::deadline::RetryDeadline;
use crate::types::error::{CallError, Failure, Outcome, Reason};
use crate::types::lease::Consumed;
use crate::types::proof::ProofError;
use crate::types::proof::exchange::{check_charge, unproved_charge};
use crate::types::protocol::{Answer, Call};
use crate::types::retry;

impl Server {
    pub(super) async fn consume_units(&self, charge: &Charge) -> Result<Charged, CallError> {
        let deadline = RetryDeadline::until(self.rpc.now() + charge.patience);
        // Below feature level 6, a server ignores the roots in the request.
        if !charge.is_repeat {
            self.require_under(&charge.pin.roots, &charge.product, deadline).await?;
        }
        let result = match self.charge(charge).await {
            Err(error) if retry::is_wrong_time(error.reason()) => {
                self.rpc.forget_time();
                let in_doubt = matches!(error, CallError::Unknown(_));
                self.charge(charge).await.map_err(|next| if in_doubt { error } else { next })
            }
            result => result,
        };
        match result {
            // A server refuses a proof only after it has charged.
            Err(CallError::Refused(failure)) if failure.reason == Reason::ProofRefused => {
                Err(CallError::Unknown(Failure { outcome: Outcome::Unknown, ..failure }))
            }
            result => result,
        }
    }

    async fn charge(&self, charge: &Charge) -> Result<Charged, CallError> {
        let deadline = RetryDeadline::until(self.rpc.now() + charge.patience);
        let not_done = |error: CallError| CallError::NotDone(error.failure().clone());
        let id = self.id_of(charge, deadline).await.map_err(not_done)?;
        let now_ms = self.rpc.cluster_time(deadline).await.map_err(not_done)?;
        let pin = &charge.pin;
        // An agent passes on the nonce of its caller, who verifies the proof.
        let verifier = self.rpc.context.verifier().filter(|_| pin.nonce.is_empty());
        let request = v2::ConsumeRequest {
            id,
            product: charge.product.clone(),
            units: charge.units,
            not_after_ms: now_ms.saturating_add(NOT_AFTER_AHEAD_MS),
            requester: Some(charge.requester.clone()),
            project: charge.project.clone(),
            vendor_roots: pin.roots.clone(),
            nonce: verifier.map_or_else(|| pin.nonce.clone(), |_| self.rpc.context.nonce().into()),
            proof_id: pin.proof_id.clone(),
            require_proof: pin.requires_proof,
        };
        let v2::ConsumeWithProofReply { reply, proof } =
            self.send_charge(&request, deadline).await?;
        let Some(v2::ConsumeReply { envelope: Some(envelope), remaining }) = reply else {
            return Err(Failure::bad_answer("it has no envelope").into());
        };
        let verifier = verifier.filter(|_| !proof.is_empty());
        let checked = match verifier {
            Some(verifier) => check_charge(verifier, &request, &proof),
            None if pin.requires_proof && proof.is_empty() => Err(ProofError::Malformed),
            None => Ok(()),
        };
        checked.map_err(|error| CallError::Unknown(unproved_charge(error)))?;
        Ok((Consumed { remaining, at: (&envelope).into(), proved: verifier.is_some() }, proof))
    }

    /// Sends a pinned request as `ConsumeWithProof`. A server that would ignore the pin lacks that
    /// call, so it charges nothing.
    async fn send_charge(
        &self,
        request: &v2::ConsumeRequest,
        deadline: RetryDeadline,
    ) -> Result<v2::ConsumeWithProofReply, CallError> {
        if request.vendor_roots.is_empty() && request.nonce.is_empty() && !request.require_proof {
            let call = Call::Consume(request.clone());
            return match self.rpc.seat_call(&call, deadline).await?.reply {
                Answer::Consume(reply) => {
                    Ok(v2::ConsumeWithProofReply { reply: Some(reply), proof: Vec::new() })
                }
                _ => Err(Failure::bad_answer("the reply belongs to another call").into()),
            };
        }
        let call = |connection| async move {
            let mut server = LicensingClient::with_origin(connection, origin());
            let mut request = request.clone();
            request.requester.iter_mut().for_each(|it| self.rpc.set_fingerprint(it));
            server.consume_with_proof(request).await
        };
        self.rpc.call(deadline, call).await
    }

    /// Returns the request id to send. A scoped id is hashed with the client's subject, because a
    /// server refuses an id that another subject has used.
    async fn id_of(&self, charge: &Charge, deadline: RetryDeadline) -> Result<Vec<u8>, CallError> {
        if !charge.is_scoped {
            return Ok(charge.id.to_wire());
        }
        let subject = match self.subject.get() {
            Some(subject) => subject,
            None => {
                let subject = self.rpc.whoami(deadline).await?.subject;
                self.subject.get_or_init(|| subject)
            }
        };
        let id = Sha256::new().chain_update(charge.id.to_wire()).chain_update(subject);
        Ok(id.finalize()[..16].to_vec())
    }
}

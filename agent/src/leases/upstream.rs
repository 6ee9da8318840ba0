//! The seat calls that the agent makes to the cluster.

use std::time::Duration;

use tokio::time::sleep;
use trine_client::attempt::{self, Attempts};
use trine_client::proof::ProofError;
use trine_client::{Failure, Outcome, Reason};
use wire::seats::SeatReply;
use wire::v2::session_reply::Answer;
use wire::v2::session_request::Call;
use wire::{v1, v2};

use super::record::{Attempt, End, Grant, Request};
use super::{Held, Leases, Order};
use crate::caller::Caller;
use crate::error::{bad_answer, failure, overall, upstream};
use crate::millis;

impl Leases {
    pub(crate) async fn relay(&self, call: Call) -> Result<Answer, Failure> {
        if let Some(answer) = Box::pin(self.seats.answer(&call)).await {
            return answer;
        }
        let is_clock = matches!(call, Call::Clock(_));
        match self.relay_to_server(call).await {
            // The other sources need no cluster time.
            Err(_) if is_clock && self.client.has_choice("") => {
                let (cluster_time_ms, subject) = (self.date_ms().unsigned_abs(), String::new());
                Ok(Answer::Clock(v1::ClockReply { cluster_time_ms, subject }))
            }
            answer => answer,
        }
    }

    async fn relay_to_server(&self, call: Call) -> Result<Answer, Failure> {
        // Boxed, so that a task is small between calls.
        let answer = Box::pin(self.client.relay(call)).await.map_err(upstream);
        self.log_availability(answer.as_ref().err());
        answer
    }

    pub(crate) async fn holders(
        &self,
        caller: &Caller,
        request: v2::HoldersRequest,
    ) -> Result<v2::HoldersReply, Failure> {
        let claimed = request.requester.unwrap_or_default();
        let requester = caller.requester(claimed, &self.current_machine());
        self.client.holders_for(&request.product, Some(requester)).await.map_err(upstream)
    }

    pub(super) async fn new_attempt(
        &self,
        requests: &[Request],
        wait_ms: u64,
    ) -> Result<Attempt, Failure> {
        let ids = requests.iter().map(|_| self.new_id()).collect();
        let mut attempt = Attempt { ids, not_after_ms: 0, wait_until_ms: 0 };
        let now_ms =
            match !requests[0].is_remote && self.seats.serves(&Request::join(requests, &attempt)) {
                true => self.date_ms().unsigned_abs(),
                false => Box::pin(self.client.cluster_time_ms()).await.map_err(upstream)?,
            };
        (attempt.not_after_ms, attempt.wait_until_ms) = attempt::times(now_ms, wait_ms);
        Ok(attempt)
    }

    /// A version 4 UUID, which is what ctrlX clients expect.
    pub(crate) fn new_id(&self) -> u128 {
        uuid::Builder::from_random_bytes(self.client.mint().0.to_be_bytes()).into_uuid().as_u128()
    }

    /// Sends one acquire until the ledger grants it or `attempts` gives it up.
    pub(super) async fn send_acquire(
        &self,
        order: &Order,
        attempt: &Attempt,
        attempts: &mut Attempts,
    ) -> Result<Vec<Held>, Failure> {
        let mut request = Request::join(&order.requests, attempt);
        (request.nonce, request.proof_format) = or_empty(order.nonce);
        loop {
            let mut hold_open = Duration::ZERO;
            if attempts.place().is_some() {
                if let Some(pause) = attempts.poll_pause(self.uptime.now(), true) {
                    sleep(pause).await;
                }
                hold_open = attempts.hold_open_max();
            }
            request.hold_open_ms = hold_open.as_millis() as u32;
            let sent = self.uptime.now();
            attempts.sending(sent, hold_open);
            let call = Call::Acquire(request.clone().into());
            let answer = match order.requests[0].is_remote {
                true => self.relay_to_server(call).await,
                false => self.relay(call).await,
            };
            let reply = match answer {
                Ok(Answer::Acquire(reply)) => SeatReply::decode(reply).ok_or_else(bad_answer)?,
                Ok(_) => return Err(bad_answer()),
                Err(failure) => {
                    let pause =
                        attempts.failed(failure.into(), self.uptime.now(), || self.jitter());
                    let pause = pause.map_err(overall)?;
                    order.keep_waiting()?;
                    sleep(pause).await;
                    continue;
                }
            };
            let Some(queued) = &reply.queued else {
                let missing = request.missing_features(&reply);
                if missing != 0 {
                    let why = ProofError::FeatureMissing { missing }.to_string();
                    return Err(failure(Outcome::Refused, Reason::FeatureMissing, why));
                }
                return granted(reply, attempt, millis(sent.0));
            };
            attempts.queued(queued, reply.envelope.stamp_ms, self.uptime.now()).map_err(overall)?;
            order.keep_waiting()?;
        }
    }

    pub(super) fn jitter(&self) -> u64 {
        self.client.mint().0 as u64
    }

    /// Renews `grant`, and returns it updated.
    pub(super) async fn send_renew(
        &self,
        mut grant: Grant,
        nonce: Option<super::Challenge>,
        hold_ended: bool,
        idle_ms: u64,
        may_extend: bool,
    ) -> Result<Held, Failure> {
        let request =
            v1::RenewRequest { lease: id_bytes(grant.id), token: grant.token, hold_ended };
        let (nonce, proof_format) = or_empty(nonce);
        let call = Call::Renew(v2::RenewRequest {
            nonce,
            proof_format,
            idle_ms,
            may_extend,
            ..request.into()
        });
        let sent = self.uptime.millis();
        let Answer::Renew(v2::RenewReply { reply: Some(reply), proof, details }) =
            self.relay(call).await?
        else {
            return Err(bad_answer());
        };
        let expires_in_ms = time_left(reply.envelope, reply.deadline_ms);
        grant.update(sent, expires_in_ms, details);
        Ok(Held { id: grant.id, token: grant.token, grant, expires_in_ms, proof })
    }

    /// Releases a lease or, without a token, cancels its request.
    pub(super) async fn send_release(
        &self,
        id: u128,
        token: Option<u64>,
        key: Option<[u8; 32]>,
    ) -> Result<(), Failure> {
        let lease = id_bytes(id);
        let call = match (key, token) {
            (Some(key), _) => {
                Call::Unlock(v2::ReleaseRequest { lease, token, release_key: key.to_vec() })
            }
            (None, Some(token)) => Call::Release(v1::ReleaseRequest { lease, token }),
            (None, None) => Call::Cancel(v1::CancelRequest { lease }),
        };
        self.relay(call).await.map(drop)
    }
}

fn granted(reply: SeatReply, attempt: &Attempt, sent: u64) -> Result<Vec<Held>, Failure> {
    if reply.grants.len() != attempt.ids.len() {
        return Err(bad_answer());
    }
    let held = reply.grants.into_iter().zip(&attempt.ids).map(|(item, &id)| {
        // Unknown, because the request's other leases may be live.
        let deadline_ms = item
            .live_until_ms()
            .ok_or_else(|| Failure { outcome: Outcome::Unknown, ..End::Expired.failure() })?;
        let expires_in_ms = time_left(Some(reply.envelope), deadline_ms);
        let v1::Granted { token, product, feature_map, feature_text, .. } = item.granted;
        let mut grant = Grant {
            id,
            token,
            epoch: Some(reply.envelope.epoch),
            feature_map,
            feature_text,
            display_name: product.clone(),
            product,
            ..Grant::default()
        };
        grant.update(sent, expires_in_ms, item.details);
        Ok(Held { id, token, grant, expires_in_ms, proof: item.proof })
    });
    held.collect()
}

fn time_left(decided: Option<v1::Envelope>, deadline_ms: u64) -> u64 {
    decided.map_or(0, |at| deadline_ms.saturating_sub(at.stamp_ms))
}

fn id_bytes(id: u128) -> Vec<u8> {
    id.to_be_bytes().to_vec()
}

fn or_empty(challenge: Option<super::Challenge>) -> (Vec<u8>, u32) {
    challenge.map(|(nonce, format)| (nonce.into(), format)).unwrap_or_default()
}

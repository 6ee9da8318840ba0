//! Sends one request id until it is granted or fails, polling while it is queued.

use std::sync::Arc;
use std::time::Duration;

use wire::seats::{SeatReply, SeatRequest};

use super::acquisition::{Acquisition, pause};
use super::attempt::Attempts;
use crate::sources::source::Freeze;
use crate::transport::connection::Lane;
use crate::transport::rpc::Answered;
use crate::types::clock::Moment;
use crate::types::deadline::AttemptTimeout;
use crate::types::endpoints::Endpoint;
use crate::types::error::{CallError, Failure};
use crate::types::proof::{Verified, covers, exchange};
use crate::types::protocol::{Answer, Call};

/// A reply with grants.
pub(super) struct Granted {
    pub(super) reply: SeatReply,
    /// When the attempt that got this reply began.
    pub(super) sent: Moment,
    /// One for each grant, if a vendor root is pinned.
    pub(super) proofs: Vec<Arc<Verified>>,
}

impl Acquisition<'_> {
    pub(super) async fn until_granted(
        &self,
        request: &SeatRequest,
        attempts: &mut Attempts,
    ) -> Result<Granted, CallError> {
        let rpc = &self.rpc;
        loop {
            let answered = match attempts.place() {
                None => self.send_first(request, attempts).await,
                Some(_) => self.poll(request, attempts).await,
            };
            let Answered { reply, sent, proofs } = match answered {
                Ok(answered) => answered,
                Err(error) => {
                    pause(attempts.failed(error, rpc.now(), || rpc.context.bits())?).await;
                    continue;
                }
            };
            let Answer::Acquire(reply) = reply else {
                return Err(Failure::bad_answer("the reply belongs to another call").into());
            };
            let reply = SeatReply::decode(reply)
                .ok_or_else(|| Failure::bad_answer("neither a seat nor a queue position"))?;
            let Some(queued) = &reply.queued else {
                covers::features(request.missing_features(&reply)).map_err(exchange::refused)?;
                return Ok(Granted { reply, sent, proofs });
            };
            let before = attempts.place();
            attempts.follow_longer_wait(request, queued, reply.envelope.stamp_ms, rpc.now());
            let may_keep_waiting = attempts.queued(queued, reply.envelope.stamp_ms, rpc.now());
            let moved = attempts.place().filter(|place| before != Some(*place));
            if let Some((callback, place)) = self.params.on_place.as_ref().zip(moved) {
                callback(place);
            }
            if let Some(callback) = &self.params.on_freeze {
                callback(match reply.frozen {
                    Some(true) => Freeze::Active,
                    Some(false) => Freeze::Over,
                    None => Freeze::Unknown,
                });
            }
            may_keep_waiting?;
        }
    }

    /// Sends the request with the normal timeout, because a seat may be free. If none is, the node
    /// holds the call open for up to half of that timeout. It does not if the caller wants to be
    /// told its queue position.
    async fn send_first(
        &self,
        request: &SeatRequest,
        attempts: &mut Attempts,
    ) -> Result<Answered, CallError> {
        let (rpc, deadline) = (&self.rpc, self.deadline_of(attempts));
        let waits = !self.params.wait.is_zero() && self.params.on_place.is_none();
        let permit = if waits { rpc.first_long_poll_permit() } else { None };
        let longest = if permit.is_some() { attempts.hold_open_max() } else { Duration::ZERO };
        let hold_open = |within: Duration| longest.min(within / 2);
        let now = rpc.now();
        attempts.sending(now, hold_open(rpc.context.answer_within.min(deadline.left(now))));
        rpc.with_retries(deadline, |endpoint, within| {
            self.send_once(request, hold_open(within.base), endpoint, Lane::Short, within)
        })
        .await
    }

    async fn poll(
        &self,
        request: &SeatRequest,
        attempts: &mut Attempts,
    ) -> Result<Answered, CallError> {
        let rpc = &self.rpc;
        let permit = rpc.long_poll_permits.try_acquire().ok();
        if let Some(pause) = attempts.poll_pause(rpc.now(), permit.is_some()) {
            tokio::time::sleep(pause).await;
        }
        let (lane, hold_open) = match permit {
            Some(_) => (Lane::Waiting, attempts.hold_open_max()),
            None => (Lane::Short, Duration::ZERO),
        };
        attempts.sending(rpc.now(), hold_open);
        rpc.with_retries(self.deadline_of(attempts), |endpoint, within| async move {
            let _permit = if lane == Lane::Short {
                rpc.short_poll_permits.acquire().await.ok()
            } else {
                None
            };
            self.send_once(request, hold_open, endpoint, lane, within + hold_open).await
        })
        .await
    }

    async fn send_once(
        &self,
        request: &SeatRequest,
        hold_open: Duration,
        endpoint: Endpoint,
        lane: Lane,
        within: AttemptTimeout,
    ) -> Result<Answered, Failure> {
        let mut request = request.clone();
        request.hold_open_ms = u32::try_from(hold_open.as_millis()).unwrap_or(u32::MAX);
        // A borrow brings its own lock and nonce, and its record checks the proof.
        let proofs = self.rpc.context.proofs.as_ref().filter(|_| request.borrow_ms == 0);
        self.rpc.send(proofs, &Call::Acquire(request.into()), &endpoint, lane, within).await
    }
}

//! The task that renews one seat until it is lost.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use wire::seats::SeatRequest;
use wire::v2;

use super::state::State;
use super::{Loss, NAP_MAX, Standing};
use crate::acquire::Acquire;
use crate::clock::Moment;
use crate::core::Core;
use crate::error::{Failure, Reason};
use crate::hold::Hold;
use crate::patience::Patience;
use crate::proof::{covers, exchange};
use crate::protocol::Answer;
use crate::retry;

/// The pause between renewals that failed, once the usual retries have.
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// The request that a seat came from, and its position among that request's products.
pub(crate) struct Source {
    pub(crate) request: Arc<SeatRequest>,
    pub(crate) position: usize,
}

pub(super) struct Keeper {
    pub(super) core: Arc<Core>,
    pub(super) source: Source,
    pub(super) state: watch::Sender<State>,
    pub(super) tell: watch::Sender<Standing>,
}

impl Keeper {
    pub(super) async fn keep(self) {
        let mut due = self.hold().renew_at(self.core.bits());
        let mut failures = 0;
        loop {
            self.sleep_until(due).await;
            let renewed = tokio::select! {
                biased;
                // Boxed, so that a seat is small between renewals.
                renewed = Box::pin(self.renew_or_replace()) => renewed,
                never = self.tell_on() => match never {},
            };
            match renewed {
                Ok(state) => {
                    self.state.send_replace(state);
                    failures = 0;
                    due = self.hold().renew_at(self.core.bits());
                }
                Err(failure) => {
                    if self.is_final(failure).await {
                        return;
                    }
                    let pause = retry::pause(failures, self.core.bits()).min(RETRY_EVERY);
                    failures = failures.saturating_add(1);
                    due = self.core.now() + pause;
                }
            }
        }
    }

    fn hold(&self) -> Hold {
        self.state.borrow().hold
    }

    fn usable_until(&self) -> Moment {
        self.state.borrow().usable_until()
    }

    /// Naps until `due`, telling the standing as time goes by.
    async fn sleep_until(&self, due: Moment) {
        loop {
            self.tell_standing();
            let now = self.core.now();
            if now == Moment::NEVER {
                // Nothing says when anything is due any more, so it is asked at intervals.
                return self.nap(NAP_MAX).await;
            }
            if now >= due {
                return;
            }
            self.nap(due.since(now).min(NAP_MAX)).await;
        }
    }

    /// Tells the standing while a renewal is under way: a machine that sleeps then
    /// may wake when the hold has long run out, and the answer is late or never comes.
    async fn tell_on(&self) -> Infallible {
        loop {
            self.nap(NAP_MAX).await;
            self.tell_standing();
        }
    }

    /// Sleeps so long at most, and not past the end of the hold or of the outage tolerance.
    async fn nap(&self, most: Duration) {
        let now = self.core.now();
        let next = [self.hold().until(), self.usable_until()].into_iter().find(|end| now < *end);
        let nap = next.map_or(most, |end| most.min(end.since(now)));
        tokio::time::sleep(nap.max(Duration::from_millis(1))).await;
    }

    /// Takes a new lease if the old one expired while the application ran on the tolerance.
    async fn renew_or_replace(&self) -> Result<State, Failure> {
        let mut ended = match self.renew().await {
            Err(failure) if has_ended(&failure) => failure,
            renewed => return renewed,
        };
        if !(self.hold().until()..self.usable_until()).contains(&self.core.now()) {
            return Err(ended);
        }
        let mut request = SeatRequest::clone(&self.source.request);
        request.items = vec![request.items.swap_remove(self.source.position)];
        match Box::pin(Acquire::new(Arc::clone(&self.core), request).ask_cluster()).await {
            Ok(mut seats) => {
                let seat = seats.swap_remove(0);
                let state = seat.state.borrow().clone();
                seat.detach();
                Ok(state)
            }
            Err(error) => match error.failure() {
                Some(failure) if failure.reason.is_outage() => Err(failure.clone()),
                _ => {
                    ended.message = format!("the lease expired during an outage, and {error}");
                    Err(ended)
                }
            },
        }
    }

    /// One renewal: two tries, but never past the moment when the application
    /// has to be told.
    async fn renew(&self) -> Result<State, Failure> {
        let mut state = self.state.borrow().clone();
        let now = self.core.now();
        let tries = now + self.core.answer_within.saturating_mul(2);
        // Said of every send, because none is sent after the hold unless this is.
        let hold_ended = !state.hold.is_safe(now);
        let until = if hold_ended { tries } else { tries.min(state.hold.until()) };
        let patience = Patience::until(until).fail_fast(true);
        let answered = self.core.ask(&state.ticket.to_renewal(hold_ended), patience).await;
        let mut answered = answered.map_err(|error| error.failure().clone())?;
        let Answer::Renew(v2::RenewReply { reply: Some(reply), details, .. }) = answered.reply
        else {
            return Err(Failure::bad_answer("the reply belongs to another call"));
        };
        if let Some(proof) = &mut state.proof {
            let Source { request, position } = &self.source;
            *proof = covers::renewal(request, *position, proof, answered.proofs.pop())
                .map_err(exchange::refused)?;
        }
        let stamp_ms = reply.envelope.map_or(reply.deadline_ms, |envelope| envelope.stamp_ms);
        state.renewed(Hold::counted(answered.sent, stamp_ms, reply.deadline_ms), details);
        Ok(state)
    }

    /// Notes a failed renewal. True when there is nothing left to keep.
    async fn is_final(&self, failure: Failure) -> bool {
        let note = || self.state.send_modify(|state| state.failed(failure.clone()));
        if has_ended(&failure) {
            self.tell.send_replace(Standing::Lost(Loss::Ended(failure.clone())));
            note();
            return true;
        }
        note();
        if failure.reason == Reason::SeatRevoked {
            self.sleep_until(self.hold().until()).await;
            // Whoever uses it has the last tenth to stop; then it is given back.
            self.tell.send_replace(Standing::Lost(Loss::Revoked(failure)));
            return true;
        }
        tracing::debug!(seat = self.state.borrow().ticket.token, %failure, "renewal failed");
        false
    }

    fn tell_standing(&self) {
        let standing = self.state.borrow().standing(self.core.now());
        self.tell.send_if_modified(|told| {
            let changed = *told != standing;
            *told = standing;
            changed
        });
    }
}

fn has_ended(failure: &Failure) -> bool {
    matches!(failure.reason, Reason::LeaseEnded | Reason::NoSuchLease)
}

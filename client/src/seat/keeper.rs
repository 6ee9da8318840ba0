//! The task that renews one seat, and replaces its lease if need be, until it is lost.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use wire::seats::SeatRequest;
use wire::v2;

use super::idle::Activity;
use super::state::State;
use super::{Loss, NAP_MAX, Seat, Standing};
use crate::acquire::Acquire;
use crate::clock::Moment;
use crate::core::Core;
use crate::error::{AcquireError, Failure, Outcome, Reason};
use crate::hold::Hold;
use crate::patience::Patience;
use crate::proof::{covers, exchange};
use crate::protocol::Answer;
use crate::retry;

/// The pause between renewals that failed, once the usual retries have.
pub(super) const RETRY_EVERY: Duration = Duration::from_secs(1);
/// How long one request for a new lease stays queued. The protocol allows under a day.
pub(super) const QUEUE_MAX: Duration = Duration::from_hours(23);
/// The longest that a revoked or idle seat stays usable after the client learns of it.
pub(super) const NOTICE_MAX: Duration = Duration::from_secs(60);
/// The longest pause between requests for a new lease that were not queued.
const REACQUIRE_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The request that a seat came from, and its position among that request's products.
pub(crate) struct Source {
    pub(crate) request: Arc<SeatRequest>,
    pub(crate) position: usize,
    /// Whether a lease that has ended is replaced.
    pub(crate) reacquire: bool,
    /// Whether the seat may fall back on this machine's borrowed seats.
    pub(crate) may_use_borrowed: bool,
}

pub(super) struct Keeper {
    pub(super) core: Arc<Core>,
    pub(super) source: Source,
    pub(super) state: watch::Sender<State>,
    pub(super) tell: watch::Sender<Standing>,
    pub(super) activity: Arc<Activity>,
}

impl Keeper {
    pub(super) async fn keep(self) {
        let mut due = self.hold().renew_at(self.core.bits());
        let mut failures = 0;
        loop {
            if self.state.borrow().offline.is_some() {
                if let Err(over) = Box::pin(self.leave_borrow()).await
                    && self.is_lost(over).await
                {
                    return;
                }
                due = self.hold().renew_at(self.core.bits());
                continue;
            }
            self.sleep_until_renewal(due).await;
            let seen = self.activity.last();
            let renewed = tokio::select! {
                biased;
                // Boxed, so that a seat is small between renewals.
                renewed = Box::pin(self.renew_or_replace()) => renewed,
                never = self.tell_on() => match never {},
            };
            match renewed {
                Ok(state) => {
                    self.publish(state);
                    failures = 0;
                    due = self.hold().renew_at(self.core.bits());
                }
                Err(failure) if failure.reason == Reason::SeatIdle => {
                    if Box::pin(self.is_lost_to_idleness(failure, seen)).await {
                        return;
                    }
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

    /// False if the application has given the seat up meanwhile.
    pub(super) fn publish(&self, state: State) -> bool {
        self.state.send_if_modified(|current| {
            let is_open = !current.is_closed;
            if is_open {
                *current = state;
            }
            is_open
        })
    }

    pub(super) fn hold(&self) -> Hold {
        self.state.borrow().hold
    }

    fn usable_until(&self) -> Moment {
        self.state.borrow().usable_until()
    }

    /// Naps until `due`, telling the standing as time goes by.
    pub(super) async fn sleep_until(&self, due: Moment) {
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
    pub(super) async fn tell_on(&self) -> Infallible {
        loop {
            self.nap(NAP_MAX).await;
            self.tell_standing();
        }
    }

    /// Sleeps so long at most, and not past the end of the hold or of the outage tolerance.
    pub(super) async fn nap(&self, most: Duration) {
        let now = self.core.now();
        let ends = [self.hold().until(), self.usable_until()];
        let next = ends.into_iter().filter(|end| now < *end).min();
        let nap = next.map_or(most, |end| most.min(end.since(now)));
        tokio::time::sleep(nap.max(Duration::from_millis(1))).await;
    }

    /// Takes a new lease if the old one expired while the application ran on the tolerance, or
    /// stayed behind when the account moved.
    async fn renew_or_replace(&self) -> Result<State, Failure> {
        let mut ended = match self.renew().await {
            Err(failure) if has_ended(&failure) => failure,
            renewed => return renewed,
        };
        let has_moved = ended.reason == Reason::NoSuchLease
            && self.core.home.as_ref().is_some_and(|home| home.has_moved());
        if !has_moved && !(self.hold().until()..self.usable_until()).contains(&self.core.now()) {
            return Err(ended);
        }
        match Box::pin(self.replace(self.replacement())).await {
            Ok(()) => Ok(self.state.borrow().clone()),
            Err(error) => match error.failure() {
                Some(failure) if failure.reason.is_outage() => Err(failure.clone()),
                _ => {
                    ended.message = format!("the lease expired during an outage, and {error}");
                    Err(ended)
                }
            },
        }
    }

    /// The request for this seat's next lease.
    pub(super) fn replacement(&self) -> Acquire {
        let mut request = SeatRequest::clone(&self.source.request);
        request.items = vec![request.items.swap_remove(self.source.position)];
        Acquire::new(Arc::clone(&self.core), request)
    }

    /// The same, queued for up to `wait`.
    pub(super) fn queued_replacement(&self, wait: Duration) -> Acquire {
        let state = self.state.clone();
        self.replacement()
            .wait(wait)
            .on_place(move |place| state.send_modify(|it| it.queued(place)))
    }

    /// Makes the lease that `request` brings this seat's.
    pub(super) async fn replace(&self, request: Acquire) -> Result<(), AcquireError> {
        let seat: Seat = request.ask_cluster().await?.swap_remove(0);
        let state = seat.state.borrow().clone();
        if !self.suits(&state) {
            let why = "the free seats have other features";
            let failure = Failure::new(Outcome::Refused, Reason::NoSeatFree, why);
            return Err(AcquireError::Refused(failure));
        }
        if self.publish(state) {
            self.activity.restart(self.core.now());
            seat.detach();
        }
        Ok(())
    }

    /// Asks for a new lease until one is granted, or is refused for a reason that lasts.
    pub(super) async fn reacquire(&self, mut why: Failure) -> Result<(), Failure> {
        let mut pause = RETRY_EVERY;
        loop {
            self.state.send_modify(|state| {
                state.is_vacant = true;
                state.failed(why.clone());
            });
            self.tell_standing();
            let replaced = tokio::select! {
                biased;
                replaced = self.replace(self.queued_replacement(QUEUE_MAX)) => replaced,
                never = self.tell_on() => match never {},
            };
            match replaced {
                Ok(()) => return Ok(()),
                Err(AcquireError::Refused(refusal)) if !may_pass(refusal.reason) => {
                    return Err(refusal);
                }
                Err(error) => why = error.failure().cloned().unwrap_or(why),
            }
            if self.use_borrowed() {
                return Ok(());
            }
            // Spread out, because the seats of a whole site may have ended together.
            tokio::time::sleep(pause.mul_f64(0.5 + (self.core.bits() % 500) as f64 / 1e3)).await;
            pause = REACQUIRE_PAUSE_MAX.min(2 * pause);
        }
    }

    /// One renewal: two tries, but never past the moment when the application
    /// has to be told.
    pub(super) async fn renew(&self) -> Result<State, Failure> {
        let mut state = self.state.borrow().clone();
        let now = self.core.now();
        let tries = now + self.core.answer_limit().saturating_mul(2);
        // Said of every send, because none is sent after the hold unless this is.
        let hold_ended = !state.hold.is_safe(now);
        let until = if hold_ended { tries } else { tries.min(state.hold.until()) };
        let patience = Patience::until(until).fail_fast(true);
        let renewal = state.ticket().to_renewal(hold_ended, self.activity.idle(now));
        let answered = self.core.ask(&renewal, patience).await;
        let mut answered = answered.map_err(|error| error.failure().clone())?;
        let Answer::Renew(v2::RenewReply { reply: Some(reply), details, .. }) = answered.reply
        else {
            return Err(Failure::bad_answer("the reply belongs to another call"));
        };
        if let Some(proof) = &mut state.proof {
            let Source { request, position, .. } = &self.source;
            *proof = covers::renewal(request, *position, proof, answered.proofs.pop())
                .map_err(exchange::refused)?;
        }
        let stamp_ms = reply.envelope.map_or(reply.deadline_ms, |envelope| envelope.stamp_ms);
        state.renewed(Hold::counted(answered.sent, stamp_ms, reply.deadline_ms), details);
        Ok(state)
    }

    /// Notes a failed renewal. True when there is nothing left to keep.
    pub(super) async fn is_final(&self, failure: Failure) -> bool {
        if (has_ended(&failure) || failure.reason.is_outage()) && self.use_borrowed() {
            return false;
        }
        if has_ended(&failure) {
            return self.is_lost(failure).await;
        }
        if failure.reason == Reason::SeatRevoked {
            self.sleep_until(self.give_notice(failure.clone(), NOTICE_MAX)).await;
            // Only the application knows when it has stopped, so only it releases the seat.
            self.lose(Loss::Revoked(failure));
            return true;
        }
        self.state.send_modify(|state| state.failed(failure.clone()));
        tracing::debug!(seat = self.state.borrow().grant.token, %failure, "renewal failed");
        false
    }

    /// Leaves the seat usable for at most `notice`, and returns when that ends.
    pub(super) fn give_notice(&self, why: Failure, notice: Duration) -> Moment {
        let stop_at = self.core.now() + notice;
        self.state.send_modify(|state| {
            state.failed(why);
            state.stop_at = state.stop_at.min(stop_at);
        });
        self.usable_until()
    }

    /// The lease has ended. True unless a new one takes its place.
    async fn is_lost(&self, ended: Failure) -> bool {
        let replaced =
            if self.source.reacquire { Box::pin(self.reacquire(ended)).await } else { Err(ended) };
        replaced.map_err(|why| self.lose(Loss::Ended(why))).is_err()
    }

    pub(super) fn lose(&self, loss: Loss) {
        self.state.send_modify(|state| {
            if let Loss::Ended(why) = &loss {
                state.failed(why.clone());
            }
            state.lost = Some(loss);
        });
        self.tell_standing();
    }

    pub(super) fn tell_standing(&self) {
        let standing = self.state.borrow().standing(self.core.now());
        self.tell.send_if_modified(|told| {
            let changed = *told != standing;
            *told = standing;
            changed
        });
    }
}

pub(super) fn has_ended(failure: &Failure) -> bool {
    matches!(failure.reason, Reason::LeaseEnded | Reason::NoSuchLease)
}

/// Whether a later request may be granted although this one was refused.
fn may_pass(reason: Reason) -> bool {
    reason.is_outage()
        || reason.is_busy()
        || retry::is_wrong_time(reason)
        || matches!(reason, Reason::Withdrawn | Reason::LeaseEnded | Reason::NoSuchLease)
}

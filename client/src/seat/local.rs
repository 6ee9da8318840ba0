//! A seat of a node-locked license, and its move to another license when that one ends.

use std::sync::Arc;
use std::time::Duration;

use super::keeper::{Keeper, RETRY_EVERY};
use super::state::{State, signed_details};
use super::{Loss, Seat, Source};
use crate::core::Core;
use crate::error::{Failure, Reason};
use crate::hold::Hold;
use crate::lease::Grant;
use crate::local::{Granted, Lease, blocking};
use crate::time::millis;

/// The longest time between checks of the license, whatever the TTL.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The longest time that a seat outlasts its license, whatever the TTL.
const GRACE_MAX: Duration = Duration::from_secs(5 * 60);
const HOLD_MAX: Duration = Duration::from_hours(366 * 24);

impl Seat {
    pub(crate) fn local(core: &Arc<Core>, source: Source, granted: Granted) -> Self {
        let state = State::local(core, &source, granted);
        Self::start(Arc::clone(core), source, state)
    }
}

impl State {
    /// The hold lasts as long as the license, so a machine that wakes from sleep has its seat.
    fn local(core: &Core, source: &Source, granted: Granted) -> Self {
        let Granted { lease, terms, claim, proof, remaining } = granted;
        let usable = remaining.unwrap_or(HOLD_MAX).min(HOLD_MAX) + grace(source);
        let hold = Hold::counted(core.now(), 0, millis(usable / 9 * 10));
        let (grant, details) = (Grant::signed(&terms, &claim), signed_details(&terms, &claim));
        let mut state = Self::new(source, grant, hold, Some(details), proof.map(Arc::new));
        state.local = Some(lease);
        state
    }
}

impl Keeper {
    /// Checks the license until the seat is lost, or has a server's lease.
    pub(super) async fn keep_local(self) {
        let ttl = Duration::from_millis(self.source.request.ttl_ms);
        let interval = CHECK_INTERVAL_MAX.min(ttl / 3);
        let mut is_failing = false;
        loop {
            let pause = if is_failing { RETRY_EVERY.min(interval) } else { interval };
            self.sleep_until(self.core.now() + pause).await;
            let Some(lease) = self.state.borrow().local.clone() else { break };
            let renewed = tokio::select! {
                biased;
                renewed = self.renew_local(lease, is_failing) => renewed,
                never = self.tell_on() => match never {},
            };
            if self.state.borrow().local.is_none() {
                break;
            }
            is_failing = renewed.is_err();
            if let Err(failure) = renewed
                && !self.state.borrow().hold.is_safe(self.core.now())
                && !self.source.reacquire
            {
                return self.lose(Loss::Ended(failure));
            }
        }
        self.keep().await;
    }

    /// Renews the lease, or replaces it with one of another license or of a server.
    async fn renew_local(&self, lease: Arc<Lease>, is_failing: bool) -> Result<(), Failure> {
        let (core, old) = (Arc::clone(&self.core), Arc::clone(&lease));
        let failure = match blocking(move || old.renew(&core, is_failing)).await {
            Ok(granted) => {
                self.publish(State::local(&self.core, &self.source, granted));
                return Ok(());
            }
            Err(failure) => failure,
        };
        // The hold ends by the boot clock, so a corrected wall clock need not stop the program.
        if failure.reason == Reason::ClockSetBack
            && !is_failing
            && self.hold().is_safe(self.core.now())
        {
            return Ok(());
        }
        // A drive may come back at another path, where this lease would be in its own way.
        lease.release();
        let short = Hold::counted(self.core.now(), 0, millis(grace(&self.source)));
        self.state.send_modify(|state| {
            state.hold = std::cmp::min_by_key(state.hold, short, Hold::until);
            state.failed(failure.clone());
        });
        if self.use_other_license().await || self.use_server().await {
            return Ok(());
        }
        Err(failure)
    }

    async fn use_other_license(&self) -> bool {
        let Some(store) = &self.core.local else { return false };
        let (core, request) = (Arc::clone(&self.core), Arc::clone(&self.source.request));
        let position = self.source.position;
        let granted = store.run(move |store| store.acquire(&core, &request, position)).await;
        let state = granted.ok().flatten().map(|it| State::local(&self.core, &self.source, it));
        state.is_some_and(|state| self.suits(&state) && self.publish(state))
    }

    async fn use_server(&self) -> bool {
        let request = self.replacement().patience(self.core.answer_within);
        Box::pin(self.replace(request)).await.is_ok()
    }
}

fn grace(source: &Source) -> Duration {
    Duration::from_millis(source.request.ttl_ms).min(GRACE_MAX)
}

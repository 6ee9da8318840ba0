//! The background task of one seat. It runs the renewals and searches that `plan` decides on.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::watch;
use tokio::time::sleep;

use super::plan::{Action, Event, Plan, SearchParams};
use super::search::Search;
use super::seat::idle::Activity;
use super::seat::inherited::Slot;
use super::seat::{SLEEP_MAX, Standing};
use super::state::State;
use crate::sources::Sources;
use crate::types::clock::Moment;
use crate::types::error::AcquireError;
use crate::types::log::debug;
use crate::types::task::Boxed;

pub(super) struct Keeper {
    pub(super) sources: Arc<Sources>,
    pub(super) state: watch::Sender<State>,
    pub(super) status_sender: watch::Sender<Standing>,
    pub(super) activity: Arc<Activity>,
    pub(super) slot: Arc<Slot>,
}

impl Keeper {
    pub(super) async fn run(self) {
        let context = &self.sources.context;
        let mut plan = Plan::new(&self.state.borrow(), context.now(), context.bits());
        let (mut renewal, mut search, mut event) = (None, None, Event::Tick);
        loop {
            self.record_event(&event);
            let (now, active, mut actions) = (context.now(), self.activity.last(), None);
            self.state.send_modify(|state| {
                // If the seat is closed, the event is dropped, which releases any lease in it.
                if !state.is_closed {
                    state.date = UNIX_EPOCH + Duration::from_millis(context.clock.date_ms());
                    actions = Some(plan.step(state, event, (now, active), || context.bits()));
                }
            });
            let Some(actions) = actions else { return };
            // Forked children must stop before an action releases the lease.
            let standing = self.state.borrow().standing(now);
            self.slot.publish(&standing, self.state.borrow().usable_until());
            for action in actions {
                match action {
                    Action::Renew => renewal = Some(self.renew(now)),
                    Action::StopRenewing => renewal = None,
                    Action::Search { wanted, wait, may_sync } => {
                        search = Some(self.search(wanted, wait, may_sync));
                    }
                    Action::StopSearching => search = None,
                    Action::End { lease, must_release } => lease.end(must_release),
                }
            }
            self.status_sender.send_if_modified(|published| {
                std::mem::replace(published, standing.clone()) != standing
            });
            if let Standing::Lost(loss) = standing {
                return tracing::info!(%loss, "the seat is lost");
            }
            let wake_at = plan.wake_at(&self.state.borrow(), now, active);
            if now == Moment::NEVER {
                // The clock has failed, so every timer is always due. Avoid a busy loop.
                sleep(SLEEP_MAX).await;
            }
            // A running search updates the state, and its limits depend on the time.
            let wake_at = if search.is_some() { wake_at.min(now + SLEEP_MAX) } else { wake_at };
            event = tokio::select! {
                biased;
                event = finish(&mut renewal) => event,
                event = finish(&mut search) => event,
                () = self.activity.after(active), if plan.awaits_user() => Event::Tick,
                () = self.until(wake_at, active) => Event::Tick,
            };
        }
    }

    /// Resolves at `wake_at`, or within [`SLEEP_MAX`] of the user's next activity.
    async fn until(&self, wake_at: Moment, active: Option<Moment>) {
        let mut now = self.sources.context.now();
        loop {
            sleep(wake_at.since(now).clamp(Duration::from_millis(1), SLEEP_MAX)).await;
            now = self.sources.context.now();
            if now >= wake_at || self.activity.last() != active {
                return;
            }
        }
    }

    fn record_event(&self, event: &Event) {
        let seat = || self.state.borrow().held.grant.token;
        match event {
            Event::NotRenewed { why, .. } => debug!(seat = seat(), %why, "renewal failed"),
            Event::Found(found) => {
                let (product, license) = (&found.held.grant.product, &found.held.grant.license);
                tracing::info!(product, license, source = ?found.kind, "the seat has a new lease");
                self.activity.restart(self.sources.context.now());
            }
            _ => {}
        }
    }

    fn renew(&self, now: Moment) -> Boxed<'_, Event> {
        let (held, idle) = (self.state.borrow().held.clone(), self.activity.idle(now));
        Box::pin(async move {
            let lease = Arc::clone(&held.lease);
            match Arc::clone(&lease).renew(held, idle).await {
                Ok(held) => Event::Renewed(held),
                Err(why) => Event::NotRenewed { why, has_moved: lease.has_moved() },
            }
        })
    }

    fn search(&self, wanted: SearchParams, wait: Duration, may_sync: bool) -> Boxed<'_, Event> {
        let (sources, state) = (&*self.sources, self.state.clone());
        let mut params = sources.acquire_params(Arc::clone(&state.borrow().request));
        if wanted.is_brief {
            (params.patience, params.extension) = (sources.context.answer_within, Duration::ZERO);
        }
        params.wait = wait;
        if wanted.constraints.restore_priority.is_some() {
            let state = state.clone();
            params.on_freeze =
                Some(Arc::new(move |freeze| state.send_modify(|it| it.freeze = Some(freeze))));
        }
        if !wanted.follows_restore && !wait.is_zero() {
            params.on_place = Some(Arc::new(move |place| state.send_modify(|it| it.queued(place))));
        }
        let lease = Arc::clone(&self.state.borrow().held.lease);
        Box::pin(async move {
            lease.deliver_return().await;
            let found = loop {
                let (params, constraints) = (params.clone(), wanted.constraints.clone());
                match (Search { sources, params, constraints, may_sync, retry: None }).run().await {
                    // The server has just come back, and still counted this seat's expired borrow.
                    Err(AcquireError::Refused(_)) if lease.deliver_return().await => {}
                    found => break found.map(|mut seats| seats.swap_remove(0).swap_remove(0)),
                }
            };
            found.map_or_else(Event::NotFound, Event::Found)
        })
    }
}

async fn finish(task: &mut Option<Boxed<'_, Event>>) -> Event {
    let Some(running) = task else { return pending().await };
    let event = running.await;
    *task = None;
    event
}

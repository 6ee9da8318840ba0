//! Acquires with an idempotency key. The cluster sees only random lease ids, so the agent
//! itself remembers what became of each key.

use std::sync::{Arc, Weak};

use rest::{DEFAULT_RELEASE_KEY, Problem};
use tokio::sync::OwnedMutexGuard;
use trine_client::{Failure, Reason};

use super::acquire::PATIENCE;
use super::lifetime::RETENTION_MS;
use super::record::{Attempt, End, Refusal};
use super::{Held, Leases, Order};
use crate::caller::Owner;
use crate::error::problem;
use crate::lock;

impl Leases {
    /// Like [`acquire`](Self::acquire), but a retry gets the same leases or the same refusal.
    pub(crate) async fn acquire_once(
        self: &Arc<Self>,
        owner: &Owner,
        order: &Order,
        key: u128,
    ) -> Result<Vec<Held>, Problem> {
        let _only_request_with_key = self.lock_key(key).await;
        let earlier = self.table().attempt(key);
        if let Some(earlier) = earlier
            && let Some(held) = Box::pin(self.repeat(owner, order, &earlier)).await?
        {
            return Ok(held);
        }
        self.acquire(owner, order).await.map_err(|failure| self.remember(key, failure))
    }

    /// Stores a final refusal for the key's retries.
    fn remember(&self, key: u128, failure: Failure) -> Problem {
        let message = failure.message.clone();
        let (problem, mut table) = (problem(failure).for_acquire(), self.table());
        if let Some(attempt) = table.attempt(key).filter(|_| problem.is_refused()) {
            let (reason, until) =
                (problem.reason().to_owned(), self.uptime.millis() + RETENTION_MS);
            let refusal = Box::new(Refusal { reason, message, until });
            table.update(attempt.ids[0], |lease| lease.refusal = Some(refusal));
        }
        problem
    }

    /// Answers a request whose key is known. `None` if a new attempt may take its place.
    async fn repeat(
        self: &Arc<Self>,
        owner: &Owner,
        order: &Order,
        earlier: &Attempt,
    ) -> Result<Option<Vec<Held>>, Problem> {
        if earlier.ids.len() != order.requests.len() {
            return Err(Problem::key_reused());
        }
        let mut was_granted = true;
        for (id, request) in earlier.ids.iter().zip(&order.requests) {
            let lease = self.table().access(*id, owner).map_err(problem)?.cloned();
            let lease = lease.ok_or_else(|| self.after_grant(earlier, End::Released.failure()))?;
            if lease.request != *request {
                return Err(Problem::key_reused());
            }
            was_granted &= lease.grant.is_some();
        }
        let refusal = self.lease(earlier.ids[0]).ok().and_then(|lease| lease.refusal);
        if let Some(refusal) = refusal.filter(|refusal| self.uptime.millis() < refusal.until) {
            return Err(Problem::new(&refusal.reason, "refused", refusal.message));
        }
        if !was_granted {
            let withdrawn = self.withdraw(owner, order, earlier).await;
            return withdrawn.map_err(|failure| problem(failure).with_unknown_outcome());
        }
        let mut held = Vec::new();
        for id in &earlier.ids {
            let renewed = self.renew_or_tolerate(*id, order.nonce, false, false).await;
            held.push(renewed.map_err(|failure| self.after_grant(earlier, failure))?);
        }
        Ok(Some(held))
    }

    /// The failure of a granted request's retry. It is final only once all leases have ended.
    fn after_grant(&self, attempt: &Attempt, failure: Failure) -> Problem {
        let is_held = |id: &u128| self.table().lease(*id).is_ok_and(|lease| lease.live().is_ok());
        let problem = problem(failure);
        if attempt.ids.iter().any(is_held) { problem.with_unknown_outcome() } else { problem }
    }

    /// Withdraws an attempt whose grant never arrived, or returns its leases if they are locked.
    async fn withdraw(
        self: &Arc<Self>,
        owner: &Owner,
        order: &Order,
        earlier: &Attempt,
    ) -> Result<Option<Vec<Held>>, Failure> {
        for (id, request) in earlier.ids.iter().zip(&order.requests) {
            let key = request.release_lock.and(Some(DEFAULT_RELEASE_KEY));
            match self.send_release(*id, None, key).await {
                // It was granted, and only the caller can release it.
                Err(failure) if failure.reason == Reason::ReleaseLocked => {
                    let attempts = &mut request.attempts(self.uptime.now(), PATIENCE, 0);
                    return self.try_acquire(owner, order, earlier, attempts).await.map(Some);
                }
                withdrawn => withdrawn?,
            }
        }
        earlier.ids.iter().for_each(|id| self.table().remove(*id));
        Ok(None)
    }

    async fn lock_key(&self, key: u128) -> OwnedMutexGuard<()> {
        let turn = {
            let mut keys = lock(&self.busy_keys);
            let turn = keys.get(&key).and_then(Weak::upgrade).unwrap_or_default();
            keys.insert(key, Arc::downgrade(&turn));
            turn
        };
        turn.lock_owned().await
    }
}

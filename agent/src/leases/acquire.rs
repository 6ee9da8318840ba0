//! Acquiring leases. A request is stored before it is sent, so that it can be withdrawn
//! even if the agent dies before the answer.

use std::sync::{Arc, Weak};
use std::time::Duration;

use rest::DEFAULT_RELEASE_KEY;
use tokio::sync::OwnedMutexGuard;
use trine_client::attempt::Attempts;
use trine_client::retry::took_nothing;
use trine_client::{Failure, Outcome, Reason};
use wire::v2::session_request::Call;

use super::record::{Attempt, End, Grant, Lease, Lifetime, Request};
use super::{Held, Leases, Order};
use crate::caller::Owner;
use crate::error::id_reused;
use crate::{lock, now, uptime_ms};

/// How long past its wait an acquire is retried: longer than a failover.
const PATIENCE: Duration = Duration::from_secs(6);

impl Leases {
    /// Takes one lease for each request, or none. Dropping the future withdraws them.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        owner: &Owner,
        order: &Order,
    ) -> Result<Vec<Held>, Failure> {
        let wait_end = uptime_ms() + order.wait_ms;
        let mut attempts = order.requests[0].attempts(PATIENCE, order.wait_ms);
        let _only_request_with_key;
        if let Some(key) = order.key {
            _only_request_with_key = self.lock_key(key).await;
            let earlier = self.table().attempt(key);
            if let Some(earlier) = earlier
                && let Some(held) = Box::pin(self.repeat(owner, order, &earlier)).await?
            {
                return Ok(held);
            }
        }
        loop {
            let attempt = self
                .new_attempt(order.requests.len(), wait_end.saturating_sub(uptime_ms()))
                .await?;
            let failure = match self.try_acquire(owner, order, &attempt, &mut attempts).await {
                Ok(held) => return Ok(held),
                Err(failure) => failure,
            };
            // The old id's keepers withdraw it.
            let in_doubt = failure.outcome == Outcome::Unknown;
            let pause = attempts.new_id(failure.reason, in_doubt, now(), || self.jitter());
            tokio::time::sleep(pause.ok_or(failure)?).await;
            attempt.ids.iter().for_each(|id| self.table().update(*id, |lease| lease.retry = None));
            // An outage may have made the estimate of cluster time wrong.
            self.relay(Call::Clock(wire::v1::ClockRequest {})).await?;
        }
    }

    async fn try_acquire(
        self: &Arc<Self>,
        owner: &Owner,
        order: &Order,
        attempt: &Attempt,
        attempts: &mut Attempts,
    ) -> Result<Vec<Held>, Failure> {
        self.table().check_room(owner, attempt.ids.len())?;
        for (request, id) in order.requests.iter().zip(&attempt.ids) {
            let retry = order.key.map(|key| (key, attempt.clone()));
            let lease = Lease { unconfirmed: Some(*id), retry, ..Lease::new(request.clone()) };
            self.table().insert(*id, owner, lease);
        }
        let _keepers = StartKeepers(self, &attempt.ids);
        let lifetime = order.requests[0].lifetime;
        let answer = tokio::select! {
            biased;
            answer = self.send_acquire(order, attempt, attempts) => answer,
            () = lifetime.process_exited(), if order.wait_ms > 0 => return Err(End::ProcessExited.failure()),
        };
        let mut table = self.table();
        if answer.as_ref().is_err_and(took_nothing) {
            attempt.ids.iter().for_each(|id| table.remove(*id));
        }
        for held in answer.iter().flatten() {
            // The idle timeout starts now, not before the wait.
            table.access(held.id, owner)?;
            table.update(held.id, |lease| {
                (lease.token, lease.grant, lease.unconfirmed) =
                    (held.token, Some(held.grant.clone()), None);
            });
            self.warn_of_license_end(&held.grant);
        }
        answer
    }

    /// Answers a request whose idempotency key is known. `None` once the earlier attempt
    /// is certain to hold no seat.
    async fn repeat(
        self: &Arc<Self>,
        owner: &Owner,
        order: &Order,
        earlier: &Attempt,
    ) -> Result<Option<Vec<Held>>, Failure> {
        if earlier.ids.len() != order.requests.len() {
            return Err(id_reused());
        }
        let mut was_granted = true;
        for (id, request) in earlier.ids.iter().zip(&order.requests) {
            let lease = self.table().access(*id, owner)?.cloned();
            let lease = lease.ok_or_else(|| End::Released.failure())?;
            if lease.request != *request {
                return Err(id_reused());
            }
            was_granted &= lease.grant.is_some();
        }
        let mut held = Vec::new();
        for (id, request) in earlier.ids.iter().zip(&order.requests) {
            if was_granted {
                held.push(self.renew_or_tolerate(*id, order.nonce, false).await?);
                continue;
            }
            match self
                .send_release(*id, None, request.release_lock.and(Some(DEFAULT_RELEASE_KEY)))
                .await
            {
                // It was granted, and only the caller can release it.
                Err(failure) if failure.reason == Reason::ReleaseLocked => {
                    let attempts = &mut request.attempts(PATIENCE, 0);
                    return self.try_acquire(owner, order, earlier, attempts).await.map(Some);
                }
                withdrawn => withdrawn?,
            }
        }
        if !was_granted {
            earlier.ids.iter().for_each(|id| self.table().remove(*id));
        }
        Ok(was_granted.then_some(held))
    }

    /// Hands back a seat that this owner released during the current outage, with the rest
    /// of its tolerance. ctrlX applications check a license by releasing and acquiring it.
    pub(crate) fn reclaim(self: &Arc<Self>, owner: &Owner, request: &Request) -> Option<Held> {
        let (now, mut table) = (uptime_ms(), self.table());
        let (released, grant) = table.records().iter().find_map(|(id, record)| {
            let lease = record.lease.as_ref().filter(|lease| lease.release_delayed)?;
            let fits = record.owner == *owner && lease.request == *request;
            let outage_tolerance_ms = Some(lease.tolerated_ms(now)).filter(|ms| fits && *ms > 0)?;
            // Due for renewal at once, because the release may still arrive.
            Some((*id, Grant { deadline: now, outage_tolerance_ms, ..lease.grant.clone()? }))
        })?;
        table.remove(released);
        let (id, token) = (self.new_id(), grant.token);
        table.insert(
            id,
            owner,
            Lease { token, grant: Some(grant.clone()), ..Lease::new(request.clone()) },
        );
        tokio::spawn(Arc::clone(self).keep(id));
        Some(Held { id, token, grant, expires_in_ms: 0, proof: Vec::new() })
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

/// Starts the keepers however an attempt ends. They withdraw what was not granted.
struct StartKeepers<'a>(&'a Arc<Leases>, &'a [u128]);

impl Drop for StartKeepers<'_> {
    fn drop(&mut self) {
        self.1.iter().for_each(|id| self.0.start_keeper(*id));
    }
}

impl Lifetime {
    /// Never resolves for a lease without a process.
    pub(super) async fn process_exited(self) {
        match self {
            Self::Process(process) => process.exited().await,
            _ => std::future::pending().await,
        }
    }
}

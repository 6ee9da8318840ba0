//! Acquiring leases. A request is stored before it is sent, so that it can be withdrawn
//! even if the agent dies before the answer.

use std::sync::Arc;
use std::time::Duration;

use trine_client::attempt::Attempts;
use trine_client::retry::took_nothing;
use trine_client::{Failure, Outcome};
use wire::v2::session_request::Call;

use super::record::{Attempt, End, Grant, Lease, Lifetime, Request};
use super::{Held, Leases, Order};
use crate::caller::Owner;

/// How long past its wait an acquire is retried: longer than a failover.
pub(super) const PATIENCE: Duration = Duration::from_secs(6);

impl Leases {
    /// Takes one lease for each request, or none. Dropping the future withdraws them.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        owner: &Owner,
        order: &Order,
    ) -> Result<Vec<Held>, Failure> {
        let wait_end = self.uptime.millis() + order.wait_ms;
        let mut attempts = order.requests[0].attempts(self.uptime.now(), PATIENCE, order.wait_ms);
        loop {
            let attempt = self
                .new_attempt(&order.requests, wait_end.saturating_sub(self.uptime.millis()))
                .await?;
            let failure = match self.try_acquire(owner, order, &attempt, &mut attempts).await {
                Ok(held) => return Ok(held),
                Err(failure) => failure,
            };
            // The old id's tasks withdraw it.
            let in_doubt = failure.outcome == Outcome::Unknown;
            let pause =
                attempts.new_id(failure.reason, in_doubt, self.uptime.now(), || self.jitter());
            tokio::time::sleep(pause.ok_or(failure)?).await;
            attempt.ids.iter().for_each(|id| self.table().update(*id, |lease| lease.retry = None));
            // An outage may have made the estimate of cluster time wrong.
            self.relay(Call::Clock(wire::v1::ClockRequest {})).await?;
        }
    }

    pub(super) async fn try_acquire(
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
        let _tasks = StartTasks(self, &attempt.ids);
        let lifetime = order.requests[0].lifetime;
        let answer = tokio::select! {
            biased;
            answer = self.send_acquire(order, attempt, attempts) => answer,
            () = lifetime.process_exited(), if order.wait_ms > 0 => return Err(End::ProcessExited.failure()),
        };
        let mut table = self.table();
        if answer.as_ref().is_err_and(took_nothing) {
            for id in &attempt.ids {
                match order.key {
                    // The record stays, to answer retries.
                    Some(_) => table.update(*id, |lease| lease.unconfirmed = None),
                    None => table.remove(*id),
                }
            }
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

    /// Hands back a seat that this owner released during the current outage, with the rest
    /// of its tolerance. ctrlX applications check a license by releasing and acquiring it.
    pub(crate) fn reclaim(self: &Arc<Self>, owner: &Owner, request: &Request) -> Option<Held> {
        let (now, mut table) = (self.uptime.millis(), self.table());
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
}

/// Starts the tasks however an attempt ends. They withdraw what was not granted.
struct StartTasks<'a>(&'a Arc<Leases>, &'a [u128]);

impl Drop for StartTasks<'_> {
    fn drop(&mut self) {
        self.1.iter().for_each(|id| self.0.start_task(*id));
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

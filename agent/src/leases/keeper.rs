//! The task of one lease: it renews until the lease ends, and then returns the seat.

use std::sync::Arc;
use std::time::Duration;

use rest::DEFAULT_RELEASE_KEY;
use tokio::time::sleep;
use trine_client::retry::{is_undecided, took_nothing};
use trine_client::{Failure, Reason};

use super::record::{End, Lease, Lifetime};
use super::{Leases, Order, has_expired};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Longer, because the cluster records each refusal.
const REFUSED_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The longest time between two renewals, which tell of a revocation or a maintenance window.
const CHECK_MS_MAX: u64 = 45_000;
/// Timers stop during a suspend, so a long sleep checks the uptime at this interval.
const SLEEP_MS_MAX: u64 = 5_000;
/// How long an ended lease answers retries and explains its end.
pub(super) const RETENTION_MS: u64 = 60_000;
/// How long a ctrlX application can still release a lease whose end it cannot know of.
const CTRLX_RETENTION_MS: u64 = 30 * 86_400_000;

impl Leases {
    pub(super) fn start_keeper(self: &Arc<Self>, id: u128) {
        let mut table = self.table();
        let Ok(lease) = table.lease(id) else { return };
        if lease.grant.is_none() {
            lease.ended = Some(End::Abandoned);
        } else if let (Lifetime::Borrow(ms), None) = (lease.request.lifetime, lease.ended) {
            return table.retain_for(id, ms);
        }
        // Without a runtime the agent is stopping, and its next start resumes the lease.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(Arc::clone(self).keep(id));
        }
    }

    pub(super) async fn keep(self: Arc<Self>, id: u128) {
        let Ok(Lease { request, released, ended, .. }) = self.lease(id) else { return };
        if matches!(ended, None | Some(End::Revoked)) {
            let end = tokio::select! {
                biased;
                () = released.cancelled() => End::Released,
                () = request.lifetime.process_exited() => End::ProcessExited,
                () = self.idle(id, request.ttl_ms), if request.lifetime == Lifetime::IdleTimeout => End::Idle,
                () = self.renew_until_lost(id, request.lifetime) => End::Expired,
            };
            self.end(id, end);
        }
        while Box::pin(self.return_seat(id)).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn idle(&self, id: u128, ttl_ms: u64) {
        let timeout = self.idle_timeout_ms.max(ttl_ms);
        let due = || {
            self.table().records().get(&id).map_or(0, |record| record.seen.saturating_add(timeout))
        };
        self.sleep_until(due).await;
    }

    async fn renew_until_lost(&self, id: u128, lifetime: Lifetime) {
        let ttl_ms = || self.table().lease(id).map_or(0, |lease| lease.ttl_ms());
        // The id spreads the renewals of leases that were taken together.
        let margin = |ttl_ms: u64| ttl_ms * 2 / 3 + id as u64 % (ttl_ms / 30 + 1);
        let deadline = || self.table().lease(id).and_then(|lease| Ok(lease.live()?.deadline));
        let next_check = || self.uptime.millis() + CHECK_MS_MAX;
        let is_extendable =
            self.table().lease(id).is_ok_and(|it| it.live().is_ok_and(|it| it.is_extendable));
        let mut check_at = if is_extendable { 0 } else { next_check() };
        while deadline().is_ok() {
            let due = || deadline().unwrap_or(0).saturating_sub(margin(ttl_ms())).min(check_at);
            self.sleep_until(due).await;
            check_at = next_check();
            let renewed = Box::pin(self.renew_grant(id, None, false, false)).await;
            // Only its holder can save an idle lease, with a renewal of its own.
            let is_idle = renewed.as_ref().is_err_and(|failure| failure.reason == Reason::SeatIdle);
            let pause = if is_idle { REFUSED_RETRY_INTERVAL } else { RETRY_INTERVAL };
            if renewed.is_err_and(|failure| has_expired(&failure))
                && let Err(failure) = Box::pin(self.replace(id)).await
                && took_nothing(&failure)
            {
                if lifetime == Lifetime::Reboot {
                    // A ctrlX application cannot be told to stop.
                    tracing::warn!(%failure, "a ctrlX application is running without a seat");
                    sleep(REFUSED_RETRY_INTERVAL).await;
                } else {
                    self.end(id, End::Expired);
                }
            }
            // Also after a success: near the license's end, renewals no longer move the deadline.
            sleep(pause.min(Duration::from_millis(ttl_ms() / 4))).await;
        }
        if deadline().is_err_and(|failure| failure.reason == Reason::SeatRevoked) {
            // The holder may use the seat until the deadline that it was last given.
            sleep(Duration::from_millis(ttl_ms())).await;
        }
    }

    /// Takes a new lease for a holder that ran on while its lease expired.
    async fn replace(&self, id: u128) -> Result<(), Failure> {
        let lease = self.lease(id)?;
        let request = lease.request.clone().settled_on(lease.live()?);
        if let Some(earlier) = lease.unconfirmed {
            self.send_release(earlier, None, None).await?;
        }
        let attempt = self.new_attempt(std::slice::from_ref(&request), 0).await?;
        self.table().update(id, |lease| lease.unconfirmed = Some(attempt.ids[0]));
        let attempts = &mut request.attempts(self.uptime.now(), Duration::ZERO, 0);
        let order = Order { requests: vec![request], ..Order::default() };
        let held = self.send_acquire(&order, &attempt, attempts).await?.remove(0);
        tracing::info!(
            product = held.grant.display_name,
            seat = held.token,
            "replaced an expired lease"
        );
        self.table()
            .update(id, |lease| (lease.grant, lease.unconfirmed) = (Some(held.grant), None));
        Ok(())
    }

    /// Tells the cluster of an ended lease. An error means that it must be told again.
    pub(super) async fn return_seat(&self, id: u128) -> Result<(), Failure> {
        let is_owed =
            self.table().records().get(&id).is_some_and(|record| record.retention_ms.is_none());
        let (true, Ok(lease @ Lease { ended: Some(_), .. })) = (is_owed, self.lease(id)) else {
            return Ok(());
        };
        // This fails for a lock of the caller's own, whose lease then expires.
        let key = lease.request.release_lock.and(Some(DEFAULT_RELEASE_KEY));
        let granted = lease.grant.map(|grant| (grant.id, Some(grant.token)));
        for (upstream, token) in
            [granted, lease.unconfirmed.map(|id| (id, None))].into_iter().flatten()
        {
            if let Err(failure) = self.send_release(upstream, token, key).await
                && is_undecided(&failure)
            {
                return Err(failure);
            }
        }
        self.retire(id);
        Ok(())
    }

    /// Forgets an ended lease, after the time in which its holder may ask about it.
    pub(super) fn retire(&self, id: u128) {
        let mut table = self.table();
        let Ok(lease) = table.lease(id) else { return };
        let retention_ms = match (lease.ended, lease.request.lifetime) {
            // A retry with its idempotency key has revived it.
            (None, _) => return,
            (Some(End::Expired | End::Revoked), Lifetime::Reboot) => CTRLX_RETENTION_MS,
            (Some(End::Expired | End::Revoked | End::Idle), _) => {
                RETENTION_MS + lease.request.ttl_ms
            }
            // Under the caller's own lock it may still be held, and only a retry can find it.
            (Some(End::Abandoned), Lifetime::Borrow(ms)) if lease.unconfirmed.is_some() => {
                RETENTION_MS + ms
            }
            _ if lease.retry.is_some() => RETENTION_MS,
            _ => return table.remove(id),
        };
        table.retain_for(id, retention_ms);
    }

    /// Sleeps until an uptime that may change meanwhile.
    async fn sleep_until(&self, due: impl Fn() -> u64) {
        while let left @ 1.. = due().saturating_sub(self.uptime.millis()) {
            sleep(Duration::from_millis(left.min(SLEEP_MS_MAX))).await;
        }
    }
}

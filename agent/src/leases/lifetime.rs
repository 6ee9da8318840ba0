//! The task of one lease. The client library renews it and takes a new one if need be; this task
//! records the result, ends the lease with its holder, and then returns the seat.

use std::sync::Arc;
use std::time::Duration;

use rest::DEFAULT_RELEASE_KEY;
use tokio::time::{sleep, timeout};
use trine_client::retry::is_undecided;
use trine_client::{Failure, LeaseId, Loss, Reason, Seat, Standing, Ticket};

use super::record::{End, Grant, Lease, Lifetime};
use super::{Leases, has_expired};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Longer, because the cluster records each refusal.
const IDLE_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Timers stop during a suspend, so a long sleep checks the uptime at this interval.
const SLEEP_MS_MAX: u64 = 5_000;
/// How long an ended lease answers retries and explains its end.
pub(super) const RETENTION_MS: u64 = 60_000;
/// How long a ctrlX application can still release a lease whose end it cannot know of.
const CTRLX_RETENTION_MS: u64 = 30 * 86_400_000;

impl Leases {
    pub(super) fn start_task(self: &Arc<Self>, id: u128) {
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
            let mut seat = None;
            let end = tokio::select! {
                biased;
                () = released.cancelled() => End::Released,
                () = request.lifetime.process_exited() => End::ProcessExited,
                () = self.idle(id, request.ttl_ms), if request.lifetime == Lifetime::IdleTimeout => End::Idle,
                () = self.follow(id, &mut seat) => End::Expired,
            };
            self.end(id, end);
            self.let_go(id, seat);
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

    fn live(&self, id: u128) -> Result<(Lease, Grant), Failure> {
        self.lease(id).and_then(|lease| lease.live().cloned().map(|grant| (lease, grant)))
    }

    /// Resolves when the holder may no longer use the lease.
    async fn follow(&self, id: u128, seat: &mut Option<Arc<Seat>>) {
        while let Ok((lease, grant)) = self.live(id) {
            let pause = Duration::from_millis(SLEEP_MS_MAX.min(lease.ttl_ms() / 4));
            if self.seats.has(&grant.id.to_be_bytes()) {
                // `seats` has the library's seat, and answers without a call.
                if lease.request.lifetime == Lifetime::Reboot {
                    self.seats.keep_forever(grant.id).await;
                }
                let _ = Box::pin(self.renew_grant(id, None, false, false)).await;
                sleep(pause).await;
                continue;
            }
            if self.needs_other_source(&lease, &grant) {
                self.let_go(id, seat.take());
                self.seats.start(lease.request_for(&grant), grant.token);
                continue;
            }
            let Some(kept) = seat.as_ref() else {
                let Some(resumed) = lease.resume(&self.client).map(Arc::new) else { return };
                self.table().update(id, |lease| lease.seat = Arc::downgrade(&resumed));
                *seat = Some(resumed);
                continue;
            };
            if self.mirror(id, kept, pause).await {
                // Only its holder can save an idle lease, with a renewal of its own.
                self.let_go(id, seat.take());
                sleep(IDLE_RETRY_INTERVAL.min(Duration::from_millis(lease.ttl_ms() / 4))).await;
            }
        }
        if let Ok(lease @ Lease { ended: Some(End::Revoked), .. }) = self.lease(id) {
            self.let_go(id, seat.take());
            // The holder may use the seat until the deadline that it was last given.
            sleep(Duration::from_millis(lease.ttl_ms())).await;
        }
    }

    /// Whether a ctrlX application has no seat from the first server, and could have another.
    fn needs_other_source(&self, lease: &Lease, grant: &Grant) -> bool {
        (lease.request.lifetime == Lifetime::Reboot && !lease.request.is_remote)
            && self.uptime.millis() >= grant.deadline.saturating_add(grant.outage_tolerance_ms)
            && self.seats.serves(&lease.request_for(grant))
    }

    /// Records each change of the seat while it keeps the lease. True if the seat was found idle.
    async fn mirror(&self, id: u128, seat: &Seat, pause: Duration) -> bool {
        let (mut changes, mut seen) = (seat.watch(), (seat.hold(), seat.lease()));
        while let Ok((lease, mut grant)) = self.live(id)
            && !self.needs_other_source(&lease, &grant)
        {
            let (old_id, now) = (grant.id, (seat.hold(), seat.lease()));
            if std::mem::replace(&mut seen, now) != now {
                grant.follow(seat);
                if grant.id != old_id {
                    let (product, seat) = (&grant.display_name, grant.token);
                    tracing::info!(product, seat, "replaced an expired lease");
                }
                self.log_availability(None);
                self.record_renewal(id, old_id, Ok(&grant));
            }
            match seat.standing() {
                Standing::Held { .. } | Standing::Overdue { why: None } => {}
                Standing::AtRisk { why, .. } | Standing::Overdue { why: Some(why) } => {
                    if why.reason == Reason::SeatIdle {
                        return true;
                    }
                    self.log_availability(Some(&why));
                    if why.reason == Reason::NoSeatFree
                        && lease.request.lifetime == Lifetime::Reboot
                    {
                        tracing::warn!(%why, "a ctrlX application is running without a seat");
                    }
                    // The library may still find another lease.
                    if !has_expired(&why) {
                        self.record_renewal(id, grant.id, Err(&why));
                    }
                }
                Standing::Lost(Loss::Revoked(_)) => self.end(id, End::Revoked),
                Standing::Lost(_) => self.end(id, End::Expired),
            }
            if let Ok(Err(_)) = timeout(pause, changes.changed()).await {
                sleep(pause).await;
            }
        }
        false
    }

    /// Stops the renewals, and releases a lease that came too late to be recorded.
    fn let_go(&self, id: u128, seat: Option<Arc<Seat>>) {
        let Some(seat) = seat else { return };
        let ticket = Ticket { lease: seat.lease(), token: seat.token() };
        let recorded = self.lease(id).ok().and_then(|lease| lease.grant).map(|it| LeaseId(it.id));
        if ticket.lease != seat.grant().lease && Some(ticket.lease) != recorded {
            let server = self.client.first_server();
            tokio::spawn(async move { server.release(ticket).await });
        }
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

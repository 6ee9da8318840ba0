//! The leases of local programs: renewing and releasing them for their owners.

mod acquire;
mod holders;
mod journal;
mod keys;
mod lifetime;
mod record;
mod table;
mod upstream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rest::LeaseRef;
use rest::idle::{Activity, TOO_MANY_WAITERS, Wait};
use trine_client::retry::is_undecided;
use trine_client::{Client, Failure, Outcome, Reason};

pub(crate) use self::holders::Holder;
use self::journal::Journal;
use self::record::{End, Grant, Lease, Record};
pub(crate) use self::record::{Lifetime, Request};
use self::table::Table;
use crate::caller::Owner;
use crate::error::{failure, no_such_lease};
use crate::seats::{Saved, Seats};
use crate::{Config, Uptime, lock, millis};

const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
const DAY_MS: i64 = 86_400_000;
const WARN_DAYS_BEFORE_END: i64 = 28;

pub(crate) struct Leases {
    pub(crate) client: Client,
    pub(crate) seats: Arc<Seats>,
    /// The name at the start. Request ids are derived from it, so it must not change.
    pub(crate) machine: String,
    follows_host_name: bool,
    wall: fn() -> SystemTime,
    uptime: Uptime,
    idle_timeout_ms: u64,
    table: Mutex<Table>,
    /// Serializes the requests with one idempotency key.
    busy_keys: Mutex<BTreeMap<u128, Weak<tokio::sync::Mutex<()>>>>,
    /// The holders whose death is awaited.
    holders: Mutex<BTreeSet<Holder>>,
    in_outage: AtomicBool,
    /// The day of each product's last warning.
    warned: Mutex<BTreeMap<String, i64>>,
}

/// A nonce, and the newest format of proof that its sender reads.
pub(crate) type Challenge = ([u8; 32], u32);

/// An acquire of one or more products.
#[derive(Default)]
pub(crate) struct Order {
    /// Not empty. They differ only in product, count, version and lock.
    pub(crate) requests: Vec<Request>,
    pub(crate) wait_ms: u64,
    pub(crate) nonce: Option<Challenge>,
    /// The idempotency key, scoped to the owner.
    pub(crate) key: Option<u128>,
    /// The caller's connection.
    pub(crate) activity: Activity,
    /// Set once the order could not be decided at once.
    pub(crate) waiting: OnceLock<Wait>,
}

impl Order {
    /// Counts the caller's connection as waiting, unless too many are.
    fn keep_waiting(&self) -> Result<(), Failure> {
        if self.wait_ms > 0 && self.waiting.get().is_none() {
            // The request may be queued, so it must be withdrawn.
            let refused = || failure(Outcome::Unknown, Reason::Overloaded, TOO_MANY_WAITERS);
            drop(self.waiting.set(self.activity.begin_wait().ok_or_else(refused)?));
        }
        Ok(())
    }
}

/// A granted or renewed lease, as its holder sees it.
pub(crate) struct Held {
    pub(crate) id: u128,
    pub(crate) token: u64,
    pub(crate) grant: Grant,
    pub(crate) expires_in_ms: u64,
    pub(crate) proof: Vec<u8>,
}

impl Leases {
    pub(crate) fn open(
        client: Client,
        config: &Config,
        wall: fn() -> SystemTime,
        uptime: Uptime,
    ) -> Result<Arc<Self>, common::failure::Failure> {
        let boot = procfs::sys::kernel::random::boot_id().map_err(|error| {
            common::failure::Failure::failed(format!("cannot read the boot id: {error}"))
                .next("give the agent access to /proc")
        })?;
        let (journal, records) = Journal::open(&config.state_dir, boot.clone(), end_after_reboot)?;
        Ok(Arc::new(Self {
            seats: Seats::new(client.clone(), Saved::new(&config.state_dir, boot), uptime),
            client,
            machine: config.machine.clone().or_else(|| whoami::hostname().ok()).unwrap_or_default(),
            follows_host_name: config.machine.is_none(),
            wall,
            uptime,
            idle_timeout_ms: millis(config.idle_timeout),
            table: Mutex::new(Table::new(journal, records, uptime)),
            busy_keys: Mutex::default(),
            holders: Mutex::default(),
            in_outage: AtomicBool::new(false),
            warned: Mutex::default(),
        }))
    }

    /// The name for requests. DHCP or cloud-init may set the host name after the start.
    pub(crate) fn current_machine(&self) -> String {
        let current = self.follows_host_name.then(whoami::hostname).and_then(Result::ok);
        current.unwrap_or_else(|| self.machine.clone())
    }

    /// Starts the tasks of the stored leases.
    pub(crate) fn resume(self: &Arc<Self>) {
        self.seats.resume();
        let needs_task =
            |(id, record): (&u128, &Record)| record.retention_ms.is_none().then_some(*id);
        let ids: Vec<u128> = self.table().records().iter().filter_map(needs_task).collect();
        tracing::info!(leases = ids.len(), "loaded the state file");
        ids.into_iter().for_each(|id| self.start_task(id));
        let holders = self.table().records().values().filter_map(|it| it.holder.clone()).collect();
        for holder in BTreeSet::into_iter(holders) {
            tokio::spawn(Arc::clone(self).resume_holder(holder));
        }
    }

    pub(crate) async fn sweep(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            self.table().sweep(self.uptime.millis());
            lock(&self.busy_keys).retain(|_, turn| turn.strong_count() > 0);
        }
    }

    /// A holder's REST renewal. The cluster decides about a lease that the agent does not keep.
    pub(crate) async fn renew(&self, owner: &Owner, request: rest::Renew) -> Result<Held, Failure> {
        let rest::Renew { id, nonce, hold_ended, proof_format, idle_ms, may_extend } = request;
        let nonce = nonce.map(|nonce| (nonce, proof_format));
        if let Some(lease) = self.find(owner, id)? {
            lease.seat.upgrade().inspect(|seat| seat.repeat_idle_ms(idle_ms));
            self.table().lease(id.lease)?.idle_ms = idle_ms;
            return self.renew_or_tolerate(id.lease, nonce, hold_ended, may_extend).await;
        }
        let grant = Grant { id: id.lease, token: id.token, ..Grant::default() };
        self.send_renew(grant, nonce, hold_ended, idle_ms, may_extend).await
    }

    /// A holder's REST release.
    pub(crate) async fn release(
        &self,
        owner: &Owner,
        request: rest::Release,
    ) -> Result<(), Failure> {
        let (LeaseRef { lease: id, token }, key) = (request.id, request.key);
        match self.find(owner, request.id)? {
            Some(lease) if lease.request.release_lock.is_none() => {
                self.release_unlocked(id, lease).await
            }
            Some(lease) => {
                self.send_release(id, Some(token), Some(key)).await?;
                self.end(id, End::Released);
                self.retire(id);
                lease.released.cancel();
            }
            None => match self.send_release(id, Some(token), None).await {
                Err(failure) if failure.reason == Reason::ReleaseLocked => {
                    self.send_release(id, Some(token), Some(key)).await?;
                }
                released => released?,
            },
        }
        Ok(())
    }

    /// A ctrlX release, which succeeds only once.
    pub(crate) async fn release_once(&self, owner: &Owner, id: u128) -> Result<(), Failure> {
        let lease = self.table().access(id, owner)?.cloned().filter(|lease| {
            lease.request.lifetime == Lifetime::Reboot
                && !matches!(lease.ended, Some(End::Released | End::Rebooted))
        });
        self.release_unlocked(id, lease.ok_or_else(no_such_lease)?).await;
        Ok(())
    }

    /// Has its task release a lease whose id never reached its holder.
    pub(crate) fn abandon(&self, id: u128) {
        self.end(id, End::Abandoned);
        if let Ok(lease) = self.lease(id) {
            lease.released.cancel();
        }
    }

    /// Whether some lease may still be used although the cluster is unavailable.
    pub(crate) fn tolerates_outage(&self) -> bool {
        let (now, table) = (self.uptime.millis(), self.table());
        let mut leases = table.records().values().filter_map(|record| record.lease.as_ref());
        leases.any(|lease| lease.tolerated_ms(now) > 0) || self.seats.tolerates_outage()
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }

    /// Milliseconds since 1970.
    pub(crate) fn date_ms(&self) -> i64 {
        millis((self.wall)().duration_since(UNIX_EPOCH).unwrap_or_default()).cast_signed()
    }

    fn find(&self, owner: &Owner, id: LeaseRef) -> Result<Option<Lease>, Failure> {
        match self.table().access(id.lease, owner)? {
            Some(lease) if lease.token != id.token => Err(no_such_lease()),
            found => Ok(found.cloned()),
        }
    }

    fn lease(&self, id: u128) -> Result<Lease, Failure> {
        self.table().lease(id).cloned()
    }

    /// If the cluster is unavailable or the caller disconnects, its task completes this.
    async fn release_unlocked(&self, id: u128, lease: Lease) {
        let _wake_task = lease.released.drop_guard();
        let was_live = lease.ended.is_none();
        self.table().update(id, |lease| lease.ended = Some(End::Released));
        match self.return_seat(id).await {
            Ok(()) => self.retire(id),
            Err(_) => self.table().update(id, |lease| lease.release_delayed = was_live),
        }
    }

    async fn renew_or_tolerate(
        &self,
        id: u128,
        nonce: Option<Challenge>,
        hold_ended: bool,
        may_extend: bool,
    ) -> Result<Held, Failure> {
        let began = self.uptime.millis();
        let lease = self.lease(id)?;
        let renewal = self.renew_grant(id, nonce, hold_ended, may_extend);
        // The answer must arrive before the holder's time runs out.
        let renewed = match lease.bridged_ms(began) {
            0 => Some(renewal.await),
            _ => {
                tokio::time::timeout(Duration::from_millis(lease.ttl_ms() / 4), renewal).await.ok()
            }
        };
        let failure = match renewed {
            Some(Err(failure)) if failure.reason.is_outage() || has_expired(&failure) => failure,
            // Without a lock, the agent releases the lease a TTL after its revocation.
            Some(Ok(held)) if !may_extend || lease.request.release_lock.is_none() => {
                let expires_in_ms = held.expires_in_ms.min(lease.request.longest_ms());
                return Ok(Held { expires_in_ms, ..held });
            }
            Some(decided) => return decided,
            None => crate::error::failure(
                Outcome::Unknown,
                Reason::NoAnswer,
                "the cluster did not answer",
            ),
        };
        let lease = self.lease(id)?;
        let grant = lease.live()?.clone();
        match lease.bridged_ms(began).max(lease.reclaimable_ms(&failure, began)).min(lease.ttl_ms())
        {
            0 => Err(failure),
            expires_in_ms => {
                Ok(Held { id, token: lease.token, grant, expires_in_ms, proof: Vec::new() })
            }
        }
    }

    /// Renews in the cluster and records the answer.
    async fn renew_grant(
        &self,
        id: u128,
        nonce: Option<Challenge>,
        hold_ended: bool,
        may_extend: bool,
    ) -> Result<Held, Failure> {
        let read = |lease: &mut Lease| {
            Ok((lease.live()?.clone(), lease.idle_ms, lease.request.release_lock.is_some()))
        };
        let (grant, idle_ms, is_locked) = self.table().lease(id).and_then(read)?;
        // In an outage the agent answers from an extended lease, unless its holder needs proofs.
        let may_extend = may_extend || !is_locked;
        let (renewed_id, hold_ended) =
            (grant.id, hold_ended || self.uptime.millis() >= grant.deadline);
        let answer = self.send_renew(grant, nonce, hold_ended, idle_ms, may_extend).await;
        self.record_renewal(id, renewed_id, answer.as_ref().map(|held| &held.grant));
        let token = self.table().lease(id)?.token;
        answer.map(|held| Held { id, token, ..held })
    }

    /// Records the answer to a renewal of `renewed_id`, unless that lease has been replaced.
    fn record_renewal(&self, id: u128, renewed_id: u128, answer: Result<&Grant, &Failure>) {
        let (mut table, now) = (self.table(), self.uptime.millis());
        let Ok(lease) = table.lease(id) else { return };
        let is_replaceable = answer.is_err_and(|why| lease.is_replaceable(why, now));
        let (mut end, ttl_ms) = (None, lease.ttl_ms());
        let Some(grant) = lease.grant.as_mut().filter(|grant| grant.id == renewed_id) else {
            return;
        };
        let outlasts_outage =
            |it: &Grant| it.outage_tolerance_ms > 0 || it.length_ms > Some(ttl_ms);
        let did_outlast = outlasts_outage(grant);
        match answer {
            Ok(renewed) => {
                *grant = renewed.clone();
                self.warn_of_license_end(grant);
            }
            Err(failure) if failure.reason.is_outage() => return,
            Err(failure) if failure.reason == Reason::SeatRevoked => end = Some(End::Revoked),
            Err(failure) if has_expired(failure) => end = (!is_replaceable).then_some(End::Expired),
            Err(_) => (grant.outage_tolerance_ms, grant.length_ms) = (0, Some(ttl_ms)),
        }
        // Only an outage needs the stored deadline.
        if did_outlast || outlasts_outage(grant) || grant.id != renewed_id {
            table.save(id);
        }
        drop(table);
        if let Some(end) = end {
            self.end(id, end);
        }
    }

    /// Ends a lease, unless it has ended already.
    fn end(&self, id: u128, cause: End) {
        let mut table = self.table();
        let Ok(lease @ Lease { ended: None, .. }) = table.lease(id) else { return };
        if matches!(cause, End::Idle | End::Expired | End::Revoked) {
            let Request { product, requester, .. } = &lease.request;
            tracing::warn!(
                product,
                user = requester.user,
                seat = lease.token,
                ?cause,
                "lease ended"
            );
        }
        lease.ended = Some(cause);
        table.save(id);
    }

    fn log_availability(&self, failure: Option<&Failure>) {
        let outage =
            failure.filter(|failure| is_undecided(failure) || failure.reason.is_not_allowed());
        match (self.in_outage.swap(outage.is_some(), Ordering::Relaxed), outage) {
            (false, Some(failure)) => tracing::warn!(%failure, "the cluster is unavailable"),
            (true, None) => tracing::info!("the cluster is available again"),
            _ => {}
        }
    }

    /// Logs once a day during a license's last four weeks.
    fn warn_of_license_end(&self, grant: &Grant) {
        let Some(end_ms) = grant.end_ms else { return };
        let now = self.date_ms();
        let (days_left, today) = (end_ms.saturating_sub(now) / DAY_MS, now / DAY_MS);
        if days_left < WARN_DAYS_BEFORE_END
            && lock(&self.warned).insert(grant.display_name.clone(), today) != Some(today)
        {
            tracing::warn!(
                product = grant.display_name,
                days_left,
                "the license ends soon; ask its vendor to renew it"
            );
        }
    }
}

pub(crate) fn has_expired(failure: &Failure) -> bool {
    matches!(failure.reason, Reason::LeaseEnded | Reason::NoSuchLease)
}

/// No holder survives a reboot. A borrowed seat does, and only its key releases it.
fn end_after_reboot(record: &mut Record) {
    record.retention_ms = record.retention_ms.map(|_| 0);
    record.lease.iter_mut().for_each(|lease| lease.refusal = None);
    if let Some(lease) = &mut record.lease
        && !matches!(lease.request.lifetime, Lifetime::Borrow(_))
    {
        (lease.ended, lease.retry, lease.release_delayed) = (Some(End::Rebooted), None, false);
    }
}

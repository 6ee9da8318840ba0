//! [`Seat`], which renews its lease, reports its status, and releases the lease when dropped.

mod combined;
pub(crate) mod idle;
pub(crate) mod inherited;
pub(crate) mod remote;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use license::content::ContentKey;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use self::idle::Activity;
use self::inherited::{Inherited, Slot};
use super::rule::{Served, Verdict};
use super::search::Found;
use super::state::{Details, Recovery, Rules, State};
use super::task::Keeper;
use crate::sources::Sources;
use crate::sources::server::pending_releases::ReleaseNote;
use crate::sources::source::{Held, Kind};
use crate::types::clock::Moment;
use crate::types::error::{AcquireError, CallError, Failure};
use crate::types::hold::Hold;
use crate::types::lease::{Grant, LeaseId, Ticket};
use crate::types::proof::Verified;

/// The longest sleep of a keeper, or of a task that waits for a seat's status. Timers stop while
/// the machine is suspended but the clock does not, so the clock must be read soon after a resume.
pub(super) const SLEEP_MAX: Duration = Duration::from_secs(1);

/// The status of a [`Seat`], which says whether the application may use it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// The seat may be used. It is normally renewed long before `until`.
    Held {
        /// When use must stop without a renewal: 90 % of the [`Hold`], on the client's clock.
        until: Moment,
    },
    /// The seat may be used until `until`, but its renewal has failed, is late, or was refused.
    /// Renewals continue unless the seat was revoked or is [idle](Seat::report_activity).
    AtRisk {
        /// When use must stop: 90 % of the [`Hold`], plus the
        /// [outage tolerance](Seat::outage_tolerance). It is at most a minute after the client
        /// learns that the seat is revoked or idle.
        until: Moment,
        /// Why the last renewal failed.
        why: Failure,
    },
    /// The application must stop using the seat now, but the seat may become usable again.
    ///
    /// Usually the [`Hold`] has run out. The cluster may still have the lease, because cluster time
    /// stops during an outage, so renewals continue. If one succeeds, the seat is
    /// [`Held`](Self::Held) again.
    ///
    /// If the lease has ended, the seat queues for a new lease with a new [token](Seat::token).
    /// It does so without a time limit, unless the application has
    /// [set one](crate::Acquire::pause_limit). For a license that has ended or was removed, it
    /// waits 72 hours.
    ///
    /// A seat is also overdue while it waits [for user activity](Seat::report_activity).
    Overdue {
        /// Why the last renewal or request for a new lease failed, if one has.
        why: Option<Failure>,
    },
    /// The application must stop using the seat now. This status is final.
    Lost(Loss),
}

impl Standing {
    /// Returns whether the application may use the seat, which is so if it is held or at risk.
    pub fn is_usable(&self) -> bool {
        matches!(self, Self::Held { .. } | Self::AtRisk { .. })
    }
}

/// The reason why a seat was lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// A release, a deny rule or another decision has ended the seat, or its pause has reached its
    /// limit.
    Ended(Failure),
    /// An operator revoked the seat, and the notice period has ended. Stop, then release or drop
    /// the seat, which frees it at once. Otherwise it stays taken until its lease expires.
    Revoked(Failure),
    /// The seat was released, or the Tokio runtime is shutting down.
    Released,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended(failure) | Self::Revoked(failure) => failure.fmt(f),
            Self::Released => f.write_str("the seat was released"),
        }
    }
}

/// An existing lease at a server, which this client takes over.
#[derive(Debug)]
pub struct Resumed {
    /// The server's [name](Seat::source_name); empty for the first.
    pub source: String,
    /// The lease's id.
    pub lease: LeaseId,
    /// The server's reply to the acquire.
    pub granted: wire::v1::Granted,
    /// The latest hold. With `None`, the seat is overdue until it has been renewed.
    pub hold: Option<Hold>,
    /// The details from the last renewal.
    pub details: Option<wire::v2::Details>,
    /// When to take a new lease after this one ends.
    pub recovery: Recovery,
    /// Whether dropping the seat releases it.
    pub is_owed: bool,
}

/// An acquired seat, whose lease is renewed in the background.
///
/// Check [`standing`](Self::standing) before using the seat, or await
/// [`must_stop`](Self::must_stop) while using it.
///
/// Dropping the seat releases it in the background. [`release`](Self::release) also waits for the
/// confirmation.
///
/// A seat also covers the children that its process forks. They may call `standing`, `watch`,
/// `must_stop`, `until_usable`, `lost` and `grant`, and they renew and release nothing.
#[must_use = "a seat is released when it is dropped"]
pub struct Seat {
    sources: Arc<Sources>,
    grant: Arc<Grant>,
    standing: watch::Receiver<Standing>,
    state: watch::Sender<State>,
    activity: Arc<Activity>,
    slot: Arc<Slot>,
    keeper: Option<AbortOnDropHandle<()>>,
    /// Whether dropping the seat releases it.
    releases_on_drop: bool,
    /// The borrowed part, if only some of the seats are borrowed.
    part: Option<Box<combined::Part>>,
}

impl Seat {
    /// Starts a seat from one lease, or from a lease and a borrowed part.
    pub(crate) fn of(sources: &Arc<Sources>, mut parts: Vec<Found>, rules: Rules) -> Self {
        let first = parts.remove(0);
        let Some(borrowed) = parts.pop() else { return Self::start(sources, first, rules) };
        let count = borrowed.request.items[0].count;
        Self::start(sources, first, Rules { may_borrow: false, ..rules })
            .with_borrowed(Self::start(sources, borrowed, rules), count)
    }

    /// Starts a seat from an existing lease. Returns `None` if the client has no such server, or if
    /// the grant is malformed.
    pub(crate) fn resume(
        sources: &Arc<Sources>,
        request: Arc<wire::seats::SeatRequest>,
        Resumed { source, lease, granted, hold, details, recovery, is_owed }: Resumed,
    ) -> Option<Self> {
        let name = if source.is_empty() { &sources.rpc.name } else { &source };
        let source = sources.all.iter().position(|source| source.name() == *name)?;
        let hold = hold.unwrap_or(Hold::counted(sources.context.now(), 0, 0));
        let held = sources.all[source].resume(&request, Grant::from_wire(lease, granted)?, hold)?;
        let found = Found { source, kind: Kind::Server, request, held: Held { details, ..held } };
        let rules = Rules::new(recovery, recovery != Recovery::Never, true);
        let mut seat = Self::start(sources, found, rules);
        seat.releases_on_drop = is_owed;
        Some(seat)
    }

    /// Changes when the seat takes a new lease after its lease ends.
    #[doc(hidden)]
    pub fn set_recovery(&self, recovery: Recovery) {
        self.state.send_modify(|state| state.rules.recovery = recovery);
    }

    /// Lets the seat move to any license with the requested features, until its next renewal.
    #[doc(hidden)]
    pub fn accept_other_features(&self) {
        self.state.send_modify(|state| state.accepts_other_features = true);
    }

    /// Returns what becomes of the program if the seat is not renewed.
    #[doc(hidden)]
    pub fn verdict(&self) -> Verdict {
        self.parts().map(|it| it.state.borrow().verdict).fold(Verdict::Pause, Verdict::max)
    }

    /// Returns what is needed to judge a request that replaces this seat.
    #[doc(hidden)]
    pub fn served(&self) -> Served {
        self.state.borrow().served()
    }

    /// Returns what a forked child can read.
    #[doc(hidden)]
    pub fn inherited(&self) -> Inherited {
        let slots = self.parts().map(|it| Arc::clone(&it.slot)).collect();
        Inherited { slots, clock: Arc::clone(&self.sources.context.clock) }
    }

    /// Returns what another process needs to release the present leases.
    #[doc(hidden)]
    pub fn release_notes(&self) -> Vec<ReleaseNote> {
        self.parts().filter_map(|it| it.state.borrow().held.lease.release_note()).collect()
    }

    /// Returns the name of the latest lease's source, which is stable across restarts.
    #[doc(hidden)]
    pub fn source_name(&self) -> String {
        self.sources.all[self.state.borrow().source].name()
    }

    fn start(sources: &Arc<Sources>, found: Found, rules: Rules) -> Self {
        let (state, sources) = (State::new(found, rules), Arc::clone(sources));
        let (status_sender, standing) =
            watch::channel(Standing::Held { until: state.held.hold.until() });
        let (grant, state) = (Arc::clone(&state.held.grant), watch::Sender::new(state));
        let activity = Arc::<Activity>::default();
        let slot = Arc::new(Slot::new(&sources.context.places));
        slot.publish(&standing.borrow(), state.borrow().usable_until());
        let keeper = Keeper {
            slot: Arc::clone(&slot),
            sources: Arc::clone(&sources),
            state: state.clone(),
            status_sender,
            activity: Arc::clone(&activity),
        };
        let keeper = Some(sources.context.spawn(keeper.run()));
        Self {
            sources,
            grant,
            standing,
            state,
            activity,
            slot,
            keeper,
            releases_on_drop: true,
            part: None,
        }
    }

    /// Waits until all seats are usable, or until `end`. They usually are at once, but a grant that
    /// arrived after its hold had ended must be renewed first.
    ///
    /// On failure, the seats are released only if `is_id_generated`, which means that the client
    /// generated the request id.
    pub(crate) async fn when_held(
        mut seats: Vec<Self>,
        end: Moment,
        is_id_generated: bool,
    ) -> Result<Vec<Self>, AcquireError> {
        seats.iter_mut().for_each(|seat| seat.releases_on_drop = is_id_generated);
        for seat in &mut seats {
            seat.until_held(end, is_id_generated).await?;
        }
        seats.iter_mut().for_each(|seat| seat.releases_on_drop = true);
        Ok(seats)
    }

    async fn until_held(&mut self, end: Moment, withdrawn: bool) -> Result<(), AcquireError> {
        while !self.standing().is_usable() {
            if let Standing::Lost(Loss::Ended(failure) | Loss::Revoked(failure)) = self.standing() {
                return Err(AcquireError::Refused(failure));
            }
            let left = end.since(self.sources.context.now());
            let change = timeout(left, self.standing.changed()).await;
            if !matches!(change, Ok(Ok(()))) {
                let failure = Failure::bad_answer("the answer arrived after the seat had expired");
                return Err(AcquireError::Unknown { lease: self.lease(), withdrawn, failure });
            }
        }
        Ok(())
    }

    /// Returns the first grant, with its token, license and features. For the latest one, see
    /// [`current_grant`](Self::current_grant).
    pub fn grant(&self) -> &Grant {
        &self.grant
    }

    /// Returns the grant of the latest lease, with the license and features of its latest renewal.
    /// A seat gets a new lease after a pause, and when it moves to another source.
    pub fn current_grant(&self) -> Grant {
        Grant::clone(&self.state.borrow().held.grant)
    }

    /// Returns the seat count and the license's state, as of the grant or the latest renewal.
    pub fn details(&self) -> Details {
        let mut details = self.state.borrow().details.clone();
        details.count += self.part.as_ref().map_or(0, |part| part.count);
        // Callers read `borrowed` to learn whether a renewal can extend `hold`.
        details.borrowed = self.first_to_end().state.borrow().details.borrowed;
        details
    }

    /// Returns how long the seat stays usable after its [hold](Self::hold) ends. That is the
    /// license's outage tolerance. It is zero for a borrowed seat, and if a renewal has been
    /// refused since the last successful one.
    ///
    /// If the lease expires during an outage, the seat takes a new lease when the cluster is back.
    /// A new lease changes [`lease`](Self::lease) and [`token`](Self::token), but
    /// [`grant`](Self::grant) still describes the first lease.
    pub fn outage_tolerance(&self) -> Duration {
        self.first_to_end().state.borrow().tolerance()
    }

    /// Returns whether the seat is usable only because of the outage tolerance.
    pub fn in_outage(&self) -> bool {
        self.standing().is_usable() && !self.hold().is_safe(self.sources.context.now())
    }

    /// Returns the proof of the latest grant or renewal, with the terms that the vendor signed.
    /// Returns `None` unless a [vendor root](crate::Options::vendor_root) is pinned.
    pub fn proof(&self) -> Option<Arc<Verified>> {
        self.state.borrow().held.proof.clone()
    }

    /// Fetches the key of the product's [protected files](super::content) from two nodes. A
    /// node-locked seat has the key offline, and so has a borrowed one if its license allows that.
    ///
    /// # Errors
    /// The lease has ended, the license carries no key, or two nodes do not respond.
    pub async fn content_key(&self) -> Result<ContentKey, CallError> {
        let Held { lease, hold, .. } = self.state.borrow().held.clone();
        lease.content_key(hold).await
    }

    /// Returns the latest lease's id. Keep it secret: any caller with the same subject can use it
    /// to release the seat.
    pub fn lease(&self) -> LeaseId {
        self.ticket().lease
    }

    /// Returns the latest lease's fencing token, which increases with every grant. Operators
    /// identify the seat by it.
    pub fn token(&self) -> u64 {
        self.ticket().token
    }

    /// Returns the period that the grant or the latest renewal covers, for planning a shutdown.
    /// [`standing`](Self::standing) says whether the seat may be used.
    pub fn hold(&self) -> Hold {
        self.first_to_end().state.borrow().held.hold
    }

    /// Returns the seat's current status. It reads the clock, and makes no network call.
    pub fn standing(&self) -> Standing {
        if self.slot.is_inherited() {
            return self.inherited().standing();
        }
        // Computed here, so that it is right after a resume, while the keeper still sleeps.
        let own = self.state.borrow().standing(self.sources.context.now());
        self.part.iter().map(|part| part.seat.standing()).fold(own, combined::worse)
    }

    /// Returns a receiver that is notified when the status changes.
    pub fn watch(&self) -> watch::Receiver<Standing> {
        match self.slot.is_inherited() {
            true => self.inherited().watch(Duration::MAX),
            false => self.standing.clone(),
        }
    }

    /// Waits until the application must stop using the seat, because it is overdue or lost.
    ///
    /// If renewals fail, this resolves while a tenth of the [hold](Self::hold) is left, unless the
    /// license has an [outage tolerance](Self::outage_tolerance). If the machine is suspended past
    /// that time, it resolves within a second of the resume. [`standing`](Self::standing) is
    /// correct immediately.
    pub async fn must_stop(&self) -> Standing {
        self.until(|standing| !standing.is_usable()).await
    }

    /// Waits until the seat may be used. Returns at once unless the seat is overdue.
    ///
    /// # Errors
    /// The seat is permanently lost.
    pub async fn until_usable(&self) -> Result<(), Loss> {
        match self.until(|standing| !matches!(standing, Standing::Overdue { .. })).await {
            Standing::Held { .. } | Standing::AtRisk { .. } => Ok(()),
            Standing::Lost(loss) => Err(loss),
            // The runtime is shutting down.
            Standing::Overdue { .. } => Err(Loss::Released),
        }
    }

    /// Waits until the seat is permanently lost, and returns the reason.
    pub async fn lost(&self) -> Loss {
        match self.until(|standing| matches!(standing, Standing::Lost(_))).await {
            Standing::Lost(loss) => loss,
            // The keeper ended without reporting a loss, so the runtime is shutting down.
            _ => Loss::Released,
        }
    }

    async fn until(&self, wanted: impl Fn(&Standing) -> bool) -> Standing {
        if let Some(now) = Some(self.standing()).filter(&wanted) {
            return now;
        }
        let mut standing = self.watch();
        loop {
            // Mark the value as seen before reading the status, so that no change is missed.
            standing.borrow_and_update();
            let now = self.standing();
            if wanted(&now) {
                return now;
            }
            // Poll as well, because the keeper may be on a runtime that is not being driven.
            let change = match Handle::try_current() {
                Ok(_) if !self.slot.is_inherited() => timeout(SLEEP_MAX, standing.changed()).await,
                _ => Ok(standing.changed().await),
            };
            if matches!(change, Ok(Err(_))) {
                return now;
            }
        }
    }

    /// Releases the seat, and waits for the server's confirmation. A borrowed seat stays borrowed.
    ///
    /// # Errors
    /// The server refused the release, or did not confirm it before the retry deadline. An
    /// unconfirmed release is retried in the background. If that fails too, the lease expires
    /// after its TTL.
    pub async fn release(mut self) -> Result<(), CallError> {
        if self.slot.is_inherited() {
            return Ok(());
        }
        let Some(mut part) = self.part.take() else { return self.release_lease().await };
        let (own, other) = tokio::join!(self.release_lease(), part.seat.release_lease());
        own.and(other)
    }

    async fn release_lease(&mut self) -> Result<(), CallError> {
        let lease = self.close();
        if self.state.borrow().is_vacant { Ok(()) } else { lease.release().await }
    }

    /// Stops renewing the seat, without releasing it. The lease expires after its TTL, unless a
    /// client renews or releases it with the returned ticket. A seat of a node-locked license is
    /// freed at once.
    pub fn detach(mut self) -> Ticket {
        self.releases_on_drop = false;
        self.close();
        self.ticket()
    }

    /// Stops the keeper, and returns the last lease. The keeper may still run on another thread.
    fn close(&mut self) -> Arc<dyn crate::sources::source::Lease> {
        self.slot.end();
        self.keeper = None;
        self.state.send_if_modified(|state| !std::mem::replace(&mut state.is_closed, true));
        Arc::clone(&self.state.borrow().held.lease)
    }

    fn ticket(&self) -> Ticket {
        self.state.borrow().held.grant.ticket()
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if self.slot.is_inherited() {
            // Their destructors would use the parent's runtime and connections.
            let shared = (self.state.clone(), self.standing.clone(), Arc::clone(&self.sources));
            return std::mem::forget((shared, self.keeper.take(), self.part.take()));
        }
        self.close().end(self.releases_on_drop);
    }
}

impl fmt::Debug for Seat {
    /// Omits the lease id, which is a secret and must not reach logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seat")
            .field("product", &self.grant.product)
            .field("token", &self.ticket().token)
            .field("standing", &self.standing())
            .finish_non_exhaustive()
    }
}

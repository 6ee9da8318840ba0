//! A seat: renews itself, says how it stands, and is given back when dropped.

pub(crate) mod check;
mod combined;
mod idle;
mod keeper;
pub(crate) mod order;
mod plan;
pub(crate) mod remote;
mod search;
mod state;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use license::content::ContentKey;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use self::idle::Activity;
use self::keeper::Keeper;
use self::search::Found;
pub(crate) use self::search::{Retry, Search};
pub(crate) use self::state::Rules;
use self::state::State;
pub use self::state::{Details, Recovery};
use crate::clock::Moment;
use crate::error::{AcquireError, CallError, Failure};
use crate::hold::Hold;
use crate::lease::{Grant, LeaseId, Ticket};
use crate::proof::Verified;
use crate::source::{Held, Kind};
use crate::sources::Sources;

/// The longest sleep of a keeper, and of who waits for news of a seat. A sleep stands still
/// while the machine does; the clock does not, and has to be looked at soon after waking.
const NAP_MAX: Duration = Duration::from_secs(1);

/// How a seat stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// Use it. Safe until then by the client's clock, and renewed long before.
    Held {
        /// 90 % of the counted hold.
        until: Moment,
    },
    /// Use it until then at most: its renewal does not get through, or was
    /// refused. Renewals are still tried unless the seat was revoked or is
    /// [idle](Seat::report_activity).
    AtRisk {
        /// 90 % of the counted hold, plus the [outage tolerance](Seat::outage_tolerance).
        /// At most a minute after the seat was found revoked or idle.
        until: Moment,
        /// What the last renewal met.
        why: Failure,
    },
    /// Stop using it now: the counted hold ran out. The cluster may still keep
    /// the seat (its clock stands still in an outage), so renewals go on; after
    /// one succeeds it is [`Held`](Self::Held) again. If the lease has expired by then, the seat
    /// takes a new one, with a new [token](Seat::token), or is lost if none is free. After a restore
    /// of the server, it waits for one instead. A seat that is
    /// [waiting for a new lease](crate::Acquire::reacquire) or
    /// [for its user](Seat::report_activity) is overdue too.
    Overdue {
        /// What the last renewal met, if any was answered.
        why: Option<Failure>,
    },
    /// Stop using it now: it is gone for good.
    Lost(Loss),
}

impl Standing {
    /// Whether the application may use the seat.
    pub fn is_usable(&self) -> bool {
        matches!(self, Self::Held { .. } | Self::AtRisk { .. })
    }
}

/// How a seat was lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// The lease is over, and no source has granted another.
    Ended(Failure),
    /// An operator revoked it, and the notice is over. Stop, then release or drop the seat,
    /// which frees it at once. Otherwise it stays taken until its lease expires.
    Revoked(Failure),
    /// It was given back.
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

/// A lease that was taken at a server without this client.
#[derive(Debug)]
pub struct Resumed {
    /// The server's [name](Seat::source_name); empty for the first.
    pub source: String,
    /// The lease.
    pub lease: LeaseId,
    /// Its grant.
    pub granted: wire::v1::Granted,
    /// Without it, the seat is overdue until it has been renewed.
    pub hold: Option<Hold>,
    /// As of the last renewal.
    pub details: Option<wire::v2::Details>,
    /// What follows its end.
    pub recovery: Recovery,
    /// Whether dropping the seat releases it.
    pub is_owed: bool,
}

/// A seat that is held. Dropping it gives it back in the background;
/// [`release`](Self::release) does so for certain.
#[must_use = "a seat is released when it is dropped"]
pub struct Seat {
    sources: Arc<Sources>,
    grant: Arc<Grant>,
    standing: watch::Receiver<Standing>,
    state: watch::Sender<State>,
    activity: Arc<Activity>,
    keeper: Option<AbortOnDropHandle<()>>,
    /// Whether dropping it gives it back.
    owed: bool,
    part: Option<Box<combined::Part>>,
}

impl Seat {
    /// A seat of one lease, or of a server's lease and a borrowed part.
    pub(crate) fn of(sources: &Arc<Sources>, mut parts: Vec<Found>, rules: Rules) -> Self {
        let first = parts.remove(0);
        let Some(borrowed) = parts.pop() else { return Self::start(sources, first, rules) };
        let count = borrowed.request.items[0].count;
        Self::start(sources, first, Rules { may_borrow: false, ..rules })
            .with_borrowed(Self::start(sources, borrowed, rules), count)
    }

    /// `None` if there is no such server.
    pub(crate) fn resume(
        sources: &Arc<Sources>,
        request: Arc<wire::seats::SeatRequest>,
        Resumed { source, lease, granted, hold, details, recovery, is_owed }: Resumed,
    ) -> Option<Self> {
        let name = if source.is_empty() { &sources.core.name } else { &source };
        let source = sources.all.iter().position(|source| source.name() == *name)?;
        let hold = hold.unwrap_or(Hold::counted(sources.core.now(), 0, 0));
        let held = sources.all[source].resume(&request, Grant::from_wire(lease, granted)?, hold)?;
        let found = Found { source, kind: Kind::Server, request, held: Held { details, ..held } };
        let rules = Rules { recovery, may_move: recovery != Recovery::Never, may_borrow: true };
        let mut seat = Self::start(sources, found, rules);
        seat.owed = is_owed;
        Some(seat)
    }

    /// Changes what follows the end of the lease.
    #[doc(hidden)]
    pub fn set_recovery(&self, recovery: Recovery) {
        self.state.send_modify(|state| state.rules.recovery = recovery);
    }

    /// Until its next renewal, the seat may move to any license with the features of its request.
    #[doc(hidden)]
    pub fn accept_other_features(&self) {
        self.state.send_modify(|state| state.accepts_other_features = true);
    }

    /// Identifies the source of the latest lease, also after a restart.
    #[doc(hidden)]
    pub fn source_name(&self) -> String {
        self.sources.all[self.state.borrow().source].name()
    }

    fn start(sources: &Arc<Sources>, found: Found, rules: Rules) -> Self {
        let (state, sources) = (State::new(found, rules), Arc::clone(sources));
        let (tell, standing) = watch::channel(Standing::Held { until: state.held.hold.until() });
        let (grant, state) = (Arc::clone(&state.held.grant), watch::Sender::new(state));
        let activity = Arc::<Activity>::default();
        let keeper = Keeper {
            sources: Arc::clone(&sources),
            state: state.clone(),
            tell,
            activity: Arc::clone(&activity),
        };
        let keeper = Some(sources.core.spawn(keeper.keep()));
        Self { sources, grant, standing, state, activity, keeper, owed: true, part: None }
    }

    /// Returns at once if the hold is good. An answer that took longer than the
    /// seat is held for has to be renewed before anybody may use it. What comes of it
    /// in vain is given back if its id was minted for this request.
    pub(crate) async fn when_held(
        mut seats: Vec<Self>,
        end: Moment,
        is_minted: bool,
    ) -> Result<Vec<Self>, AcquireError> {
        seats.iter_mut().for_each(|seat| seat.owed = is_minted);
        for seat in &mut seats {
            seat.until_held(end, is_minted).await?;
        }
        seats.iter_mut().for_each(|seat| seat.owed = true);
        Ok(seats)
    }

    async fn until_held(&mut self, end: Moment, withdrawn: bool) -> Result<(), AcquireError> {
        while !self.standing().is_usable() {
            if let Standing::Lost(Loss::Ended(failure) | Loss::Revoked(failure)) = self.standing() {
                return Err(AcquireError::Refused(failure));
            }
            let left = end.since(self.sources.core.now());
            let change = tokio::time::timeout(left, self.standing.changed()).await;
            if !matches!(change, Ok(Ok(()))) {
                let failure = Failure::bad_answer("the answer arrived after the seat had expired");
                return Err(AcquireError::Unknown { lease: self.lease(), withdrawn, failure });
            }
        }
        Ok(())
    }

    /// The first grant: token, license and what the license switches on.
    pub fn grant(&self) -> &Grant {
        &self.grant
    }

    /// The grant of the latest lease, with the license and features of its latest renewal. A seat
    /// gets a new lease when it is [reacquired](crate::Acquire::reacquire) and when it moves to
    /// another source.
    pub fn current_grant(&self) -> Grant {
        Grant::clone(&self.state.borrow().held.grant)
    }

    /// The count and the license's state, as of the grant or the latest renewal.
    pub fn details(&self) -> Details {
        let mut details = self.state.borrow().details.clone();
        details.count += self.part.as_ref().map_or(0, |part| part.count);
        // It says whether a renewal can extend `hold`.
        details.borrowed = self.first_to_end().state.borrow().details.borrowed;
        details
    }

    /// How long past its [hold](Self::hold) the seat stays usable: the license's outage
    /// tolerance, or zero if a renewal has been refused since the last one succeeded.
    ///
    /// If the lease expires during an outage, the seat takes a new one when the cluster is
    /// back, or is lost. [`lease`](Self::lease) and [`token`](Self::token) then change, and
    /// [`grant`](Self::grant) still describes the first lease.
    pub fn outage_tolerance(&self) -> Duration {
        self.first_to_end().state.borrow().tolerance()
    }

    /// Whether the seat is usable only because of the outage tolerance.
    pub fn in_outage(&self) -> bool {
        self.standing().is_usable() && !self.hold().is_safe(self.sources.core.now())
    }

    /// The proof of the latest grant or renewal, with the terms that the vendor signed.
    /// `None` unless a [vendor root](crate::Options::vendor_root) is pinned.
    pub fn proof(&self) -> Option<Arc<Verified>> {
        self.state.borrow().held.proof.clone()
    }

    /// Fetches the key of the product's [protected files](crate::content) from two nodes. A
    /// node-locked seat has the key offline, and so has a borrowed one if its license allows that.
    ///
    /// # Errors
    /// The lease has ended, the license carries no key, or two nodes do not respond.
    pub async fn content_key(&self) -> Result<ContentKey, CallError> {
        let Held { lease, hold, .. } = self.state.borrow().held.clone();
        lease.content_key(hold).await
    }

    /// The lease id. Whoever knows it and is the same subject may release the seat.
    pub fn lease(&self) -> LeaseId {
        self.ticket().lease
    }

    /// The fencing token: rises with every grant, names the seat to operators.
    pub fn token(&self) -> u64 {
        self.ticket().token
    }

    /// The time covered by the grant or the latest renewal, for planning a shutdown.
    /// [`standing`](Self::standing) says whether the seat may be used.
    pub fn hold(&self) -> Hold {
        self.first_to_end().state.borrow().held.hold
    }

    /// How the seat stands at this moment.
    pub fn standing(&self) -> Standing {
        // Exact even right after a suspend, when the keeper still sleeps.
        let own = self.state.borrow().standing(self.sources.core.now());
        self.part.iter().map(|part| part.seat.standing()).fold(own, combined::worse)
    }

    /// Every change of standing, for an application that wants to follow it.
    pub fn watch(&self) -> watch::Receiver<Standing> {
        self.standing.clone()
    }

    /// Resolves when the application must stop using the seat: it is overdue or
    /// lost. In time: a tenth of the hold is left then. A machine that sleeps
    /// tells nobody anything; who wakes too late is told within a second, and
    /// [`standing`](Self::standing) says so at once.
    pub async fn must_stop(&self) -> Standing {
        self.until(|standing| !standing.is_usable()).await
    }

    /// Resolves when the seat may be used, which is at once unless it is overdue.
    ///
    /// # Errors
    /// The seat is gone for good.
    pub async fn until_usable(&self) -> Result<(), Loss> {
        match self.until(|standing| !matches!(standing, Standing::Overdue { .. })).await {
            Standing::Held { .. } | Standing::AtRisk { .. } => Ok(()),
            Standing::Lost(loss) => Err(loss),
            // The runtime is shutting down.
            Standing::Overdue { .. } => Err(Loss::Released),
        }
    }

    /// Resolves when the seat is gone for good.
    pub async fn lost(&self) -> Loss {
        match self.until(|standing| matches!(standing, Standing::Lost(_))).await {
            Standing::Lost(loss) => loss,
            // The keeper ended without a word: the runtime is shutting down.
            _ => Loss::Released,
        }
    }

    async fn until(&self, wanted: impl Fn(&Standing) -> bool) -> Standing {
        let mut standing = self.standing.clone();
        loop {
            // Seen before it is read, so that no change slips between.
            standing.borrow_and_update();
            let now = self.standing();
            if wanted(&now) {
                return now;
            }
            // Looked at by itself too: the keeper may be in a runtime that stands still.
            let change = match Handle::try_current() {
                Ok(_) => tokio::time::timeout(NAP_MAX, standing.changed()).await,
                Err(_) => Ok(standing.changed().await),
            };
            if matches!(change, Ok(Err(_))) {
                return now;
            }
        }
    }

    /// Gives the seat back and waits until the ledger says so. A borrowed seat stays borrowed.
    ///
    /// # Errors
    /// It is not known to be back within the client's patience. Giving it back
    /// goes on in the background; failing that, its TTL ends it.
    pub async fn release(mut self) -> Result<(), CallError> {
        let Some(mut part) = self.part.take() else { return self.release_lease().await };
        let (own, other) = tokio::join!(self.release_lease(), part.seat.release_lease());
        own.and(other)
    }

    async fn release_lease(&mut self) -> Result<(), CallError> {
        let lease = self.close();
        if self.state.borrow().is_vacant { Ok(()) } else { lease.release().await }
    }

    /// Lets the seat live on without this process: it is neither renewed nor
    /// released any more, and ends by its TTL unless somebody does.
    pub fn detach(mut self) -> Ticket {
        self.owed = false;
        self.close();
        self.ticket()
    }

    /// Stops the keeper, and returns the last lease. The keeper may still run on another thread.
    fn close(&mut self) -> Arc<dyn crate::source::Lease> {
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
        self.close().end(self.owed);
    }
}

impl fmt::Debug for Seat {
    /// Not the lease id: logs are read by others.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seat")
            .field("product", &self.grant.product)
            .field("token", &self.ticket().token)
            .field("standing", &self.standing())
            .finish_non_exhaustive()
    }
}

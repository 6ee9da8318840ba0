//! Builders for seat requests.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use wire::seats::SeatRequest;

use crate::keeper::search::{Retry, Search};
use crate::keeper::seat::{Resumed, Seat};
use crate::keeper::state::Recovery;
use crate::keeper::state::Rules;
use crate::sources::Sources;
use crate::sources::server::Acquisition;
use crate::sources::source::AcquireParams;
use crate::types::context::Context;
use crate::types::error::{AcquireError, CallError, Failure, invalid};
use crate::types::lease::{InvalidRequest, LeaseId, Place};
use crate::types::request::{self, Item};
use crate::types::task::Boxed;
use crate::types::time::millis;

/// The protocol requires a TTL, although a borrow's period sets its deadline.
const BORROW_TTL: Duration = Duration::from_secs(1);

/// A builder for a seat request. [`Client::acquire`](crate::Client::acquire) creates it, and
/// [`send`](Self::send) sends it.
#[must_use = "the request is not sent until `send` is called"]
pub struct Acquire {
    sources: Arc<Sources>,
    params: AcquireParams,
    reacquire: bool,
    pause_limit: Option<Duration>,
    retry: Option<Retry>,
}

impl Acquire {
    pub(crate) fn new(sources: Arc<Sources>, product: &str) -> Self {
        let params = sources.acquire_params(Arc::new(one_seat(&sources.context, product)));
        Self { sources, params, reacquire: false, pause_limit: None, retry: None }
    }

    pub(crate) fn of(sources: Arc<Sources>, mut request: SeatRequest) -> Self {
        for item in request.items.iter_mut().chain(&mut request.alternatives) {
            item.product.make_ascii_lowercase();
            (item.count, item.lease) = (item.count.max(1), Vec::new());
            item.version = request::major_minor(std::mem::take(&mut item.version));
        }
        Self {
            params: sources.acquire_params(Arc::new(request)),
            sources,
            reacquire: false,
            pause_limit: None,
            retry: None,
        }
    }

    /// Sets the lease's time to live (TTL): how long the seat stays taken after its last renewal,
    /// for example after a crash. The range is 1 s to 24 h, and the default is 30 s. The site
    /// policy may cap it. A [`Seat`] renews its lease about three times per TTL, and at least every
    /// 45 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.edit().ttl_ms = millis(ttl);
        self
    }

    /// Sets the holder name that operators see, of at most 128 bytes. The default is the
    /// [client's](crate::Options::holder).
    pub fn holder(mut self, holder: impl Into<String>) -> Self {
        self.edit().holder = holder.into();
        self
    }

    /// Sets the product version that the license must cover, such as `2.1.4`. Only `MAJOR.MINOR`
    /// is compared.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.edit().items[0].version = request::major_minor(version.into());
        self
    }

    /// Sets how long to wait, up to 24 h: in a fair queue if all seats are taken, and for the end
    /// of an outage. By default, the request does not wait.
    /// Dropping the future removes the request from the queue.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.params.wait = wait;
        self
    }

    /// Lets the seat come back from a pause with other features than it had, as long as they
    /// include the [requested ones](Self::features). Read them again after each pause.
    pub fn reacquire(mut self) -> Self {
        self.reacquire = true;
        self
    }

    /// Makes the seat lost once it has been [overdue](crate::Standing::Overdue) for this long, which
    /// counts as at least 5 s. Sleep, idleness and a grant freeze do not count. By default there is
    /// no limit.
    pub fn pause_limit(mut self, limit: Duration) -> Self {
        self.pause_limit = Some(limit);
        self
    }

    /// Sets a callback that receives each new queue position while the request waits. The
    /// callback must return quickly. Reporting the first position costs one extra round trip.
    pub fn on_place(mut self, callback: impl Fn(Place) + Send + Sync + 'static) -> Self {
        self.params.on_place = Some(Arc::new(callback));
        self
    }

    /// Sets the retry deadline: how long to retry without a definite reply. A queued request keeps
    /// retrying for its whole [wait](Self::wait). The default is the
    /// [client's](crate::Options::patience).
    pub fn patience(mut self, patience: Duration) -> Self {
        (self.params.patience, self.params.extension) = (patience, Duration::ZERO);
        self
    }

    /// Fails at once, instead of retrying, if the cluster reports that it has no quorum or that
    /// its nodes' ledgers or epochs differ.
    pub fn fail_fast(mut self) -> Self {
        self.params.fail_fast = true;
        self
    }

    /// Uses this request id instead of a random one.
    ///
    /// To request the same seat again from another process, repeat every option, including
    /// [`not_after_ms`](Self::not_after_ms). The cluster refuses an id that is reused with other
    /// contents. It therefore also refuses a repeated request that [waits](Self::wait), because
    /// the second wait ends later.
    ///
    /// The library never cancels such a request, because an earlier request with this id may hold
    /// a seat that is in use. To abandon the request, call
    /// [`Client::cancel`](crate::Client::cancel). Otherwise, any seat that it took expires after
    /// its TTL.
    pub fn id(mut self, lease: LeaseId) -> Self {
        self.params.lease = Some(lease);
        self
    }

    /// Sets the cluster time, in milliseconds, after which the request must not take effect.
    /// The default is 30 s after the current cluster time.
    pub fn not_after_ms(mut self, not_after_ms: u64) -> Self {
        self.params.not_after_ms = Some(not_after_ms);
        self
    }

    /// Sends the request, and retries it under the same request id until the reply is definite.
    /// The library switches to a new id only when the old one has failed permanently. That happens,
    /// for example, if the estimate of cluster time was wrong, or if a restore from a backup lost
    /// the request's queue position.
    ///
    /// Returns within the [wait](Self::wait) plus the [retry deadline](Self::patience). Dropping
    /// the future cancels the request in the background, unless the caller chose its
    /// [id](Self::id).
    ///
    /// # Errors
    /// Fails if no seat was granted. After [`AcquireError::Unknown`], the cluster may still hold a
    /// seat for the request.
    pub async fn send(self) -> Result<Seat, AcquireError> {
        Ok(self.send_all().await?.swap_remove(0))
    }

    /// Chooses the errors that the [wait](Self::wait) outlasts, in place of outages. With this
    /// option, the wait may be `Duration::MAX`.
    #[doc(hidden)]
    pub fn retry(mut self, retry: impl Fn(&AcquireError) -> bool + Send + Sync + 'static) -> Self {
        self.retry = Some(Box::new(retry));
        self
    }

    /// Marks the request as a paused program's, which has priority after a restore. While the
    /// request is queued, `callback` is called every few seconds, with `true` during a grant
    /// freeze. `token` is the fencing token of the program's last lease.
    #[doc(hidden)]
    pub fn paused(mut self, token: u64, callback: impl Fn(bool) + Send + Sync + 'static) -> Self {
        let request = self.edit();
        (request.paused, request.former_token) = (true, token);
        self.params.on_freeze =
            Some(Arc::new(move |it| callback(it == crate::sources::source::Freeze::Active)));
        self
    }

    /// Marks the request as that of a running program, whose features are those of its last lease.
    #[doc(hidden)]
    pub fn replacing(mut self) -> Self {
        self.edit().replaces = Some(true);
        self
    }

    /// Takes over a lease that an earlier process acquired for this request, instead of sending it.
    #[doc(hidden)]
    pub fn resume(self, lease: Resumed) -> Option<Seat> {
        Seat::resume(&self.sources, self.params.request, lease)
    }

    async fn send_all(self) -> Result<Vec<Seat>, AcquireError> {
        self.validate()?;
        if !self.sources.context.places.owner.is_current() {
            return Err(AcquireError::NotDone(invalid(
                "this client belongs to the parent process; create one after the fork",
            )));
        }
        let Self { sources, params, reacquire, pause_limit, retry } = self;
        let (is_id_generated, end) =
            (params.lease.is_none(), sources.context.now() + params.wait + params.patience);
        let is_kept = is_id_generated || reacquire;
        let recovery = if is_kept { Recovery::Queue } else { Recovery::WithinTolerance };
        let rules = Rules::new(recovery, is_id_generated, is_id_generated);
        let rules = Rules { reacquires: reacquire, pause_limit, ..rules };
        let may_wait = !params.fail_fast;
        let outlasts_outage =
            move |it: &AcquireError| may_wait && it.may_be_outlasted(!is_id_generated);
        let retry = retry.or_else(|| Some(Box::new(outlasts_outage)));
        let sources = sources.complete().await;
        let search = Search {
            sources: &sources,
            params,
            constraints: Default::default(),
            may_sync: true,
            retry,
        };
        // Boxed, so that an application's own futures stay within the compiler's depth limit.
        let found: Boxed<'_, _> = Box::pin(search.run());
        let seats = found.await?.into_iter().map(|parts| Seat::of(&sources, parts, rules));
        Seat::when_held(seats.collect(), end, is_id_generated).await
    }

    /// Sends the request to the first server as a borrow, and returns its unverified proof. The
    /// caller must choose the id, and keep the key of `lock`: only that key can release the lease.
    pub(crate) async fn borrow(
        self,
        period: Duration,
        lock: [u8; 32],
    ) -> Result<Vec<u8>, CallError> {
        let mut this = self.ttl(BORROW_TTL);
        let nonce = this.sources.context.nonce().to_vec();
        let request = this.edit();
        (request.borrow_ms, request.nonce) = (millis(period), nonce);
        request.items[0].release_lock = lock.to_vec();
        this.validate().map_err(Failure::invalid)?;
        Acquisition { rpc: &this.sources.rpc, params: this.params }.borrow().await
    }

    fn validate(&self) -> Result<(), InvalidRequest> {
        request::validate(&self.params.request, self.sources.context.proofs.is_some())?;
        let is_endless = self.params.wait == Duration::MAX && self.retry.is_some();
        if self.params.wait > Duration::from_hours(24) && !is_endless {
            return Err(InvalidRequest::new(
                "wait",
                &format!("{:?}", self.params.wait),
                "a day at most",
            ));
        }
        Ok(())
    }
}

impl Acquire {
    /// Requests this many seats under one lease, all or none. The default is 1.
    pub fn count(mut self, count: u32) -> Self {
        self.edit().items[0].count = count;
        self
    }

    /// Requires a license whose feature map has all these bits. The request is otherwise
    /// refused with [`Reason::FeatureMissing`](crate::Reason::FeatureMissing).
    pub fn features(mut self, features: u32) -> Self {
        self.edit().items[0].features = features;
        self
    }

    /// Sets the user name, overriding the [client's](crate::Options::user).
    pub fn user(mut self, user: impl Into<String>) -> Self {
        let requester = &mut self.edit().requester;
        (requester.user, requester.user_verified) = (user.into(), false);
        self
    }

    /// Sets a user name that the operating system has verified for this process. The cluster
    /// treats the user as authenticated only if the client has an agent credential.
    pub fn verified_user(mut self, user: impl Into<String>) -> Self {
        let requester = &mut self.edit().requester;
        (requester.user, requester.user_verified) = (user.into(), true);
        self
    }

    /// Sets the machine name, overriding the [client's](crate::Options::machine).
    pub fn machine(mut self, machine: impl Into<String>) -> Self {
        self.edit().requester.machine = machine.into();
        self
    }

    /// Sets the program's release date. A license with a maintenance period covers only programs
    /// that were released before the period ends.
    pub fn release_date(mut self, date: SystemTime) -> Self {
        let since_epoch = millis(date.duration_since(UNIX_EPOCH).unwrap_or_default());
        self.edit().release_date_ms = Some(i64::try_from(since_epoch).unwrap_or(i64::MAX));
        self
    }

    /// Charges the use to this project instead of the [client's](crate::Options::project).
    pub fn project(mut self, project: impl Into<String>) -> Self {
        self.edit().project = project.into();
        self
    }

    /// Adds an alternative, which is granted if none of the earlier products has a free seat.
    /// A request that waits gets the first product that becomes free. [`Seat::grant`] names the
    /// granted product, and the seat never changes to another one.
    ///
    /// A request can have up to 7 alternatives, but cannot combine them with
    /// [further products](Self::and). The cluster must be at feature level 3 or higher.
    pub fn or(mut self, item: Item) -> Self {
        self.edit().alternatives.push(item.into());
        self
    }

    /// Adds another product to the request. Set all other options first.
    pub fn and(self, item: Item) -> AcquireAll {
        self.and_all([item])
    }

    /// Adds zero or more products. A request can have up to 64.
    pub fn and_all(mut self, items: impl IntoIterator<Item = Item>) -> AcquireAll {
        self.edit().items.extend(items.into_iter().map(Into::into));
        AcquireAll(self)
    }

    fn edit(&mut self) -> &mut SeatRequest {
        Arc::make_mut(&mut self.params.request)
    }
}

/// A builder for a request for several products, which are all granted or queued together.
#[derive(Debug)]
#[must_use = "the request is not sent until `send` is called"]
pub struct AcquireAll(Acquire);

impl AcquireAll {
    /// Adds another product.
    pub fn and(self, item: Item) -> Self {
        self.0.and(item)
    }

    /// Like [`Acquire::send`], with one independent [`Seat`] for each product, in order.
    ///
    /// # Errors
    /// As for [`Acquire::send`].
    pub async fn send(self) -> Result<Vec<Seat>, AcquireError> {
        self.0.send_all().await
    }

    /// Reports what [`send`](Self::send) would return without a wait. It takes no seat.
    #[doc(hidden)]
    pub async fn check(self) -> Result<crate::Explanation, InvalidRequest> {
        self.0.validate()?;
        Ok(self.0.sources.complete().await.check(self.0.params).await)
    }
}

impl fmt::Debug for Acquire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acquire")
            .field("request", &self.params.request)
            .field("wait", &self.params.wait)
            .finish_non_exhaustive()
    }
}

/// Builds a request for one seat with the client's defaults. Ids and times are set later.
fn one_seat(context: &Context, product: &str) -> SeatRequest {
    let mut request = SeatRequest::new(vec![Item::new(product).into()]);
    request.holder.clone_from(&context.holder);
    request.requester.clone_from(&context.requester);
    request.project.clone_from(&context.project);
    request.ttl_ms = 30_000;
    request.start = true;
    request
}

//! The RPC layer for one cluster. It selects an endpoint, applies timeouts, and retries each call
//! until the reply is definite or the retry deadline passes.

mod background;
mod fingerprint;
mod retries;
mod send;

use std::future::Future;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use self::background::Background;
use super::connection::fallback::Fallback;
use super::connection::{Connection, Connections, Lane};
use super::hosted::HostedAccount;
use super::keepalive::LatencyAverage;
use super::options::Options;
use super::self_renewal::Renewer;
use crate::types::clock::Moment;
use crate::types::context::{Context, random_u128};
use crate::types::deadline::{AttemptTimeout, RetryDeadline};
use crate::types::endpoints::Endpoints;
use crate::types::error::{CallError, Failure, OptionsError};
use crate::types::observe::Observer;
use crate::types::proof::exchange::Proofs;
use crate::types::proof::{ReleaseSecret, Verified};
use crate::types::protocol::{Answer, Call};
use crate::types::requester;
use crate::types::task::{Boxed, Erased};
use crate::types::time::ClusterTime;

/// The maximum number of concurrent long polls. Further queued acquires poll at intervals.
const LONG_POLLS_MAX: usize = 100;
/// The most of those further polls that are in flight. They share a session with renewals, which
/// must not queue behind thousands of them.
const SHORT_POLLS_MAX: usize = 128;
/// The minimum interval between probes of a server that is down.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The connections and retry state for one cluster or agent. A client shares it with
/// its seats and operators.
pub(crate) struct RpcClient {
    pub(crate) context: Arc<Context>,
    /// An operating system object that shows a local agent that this client is alive.
    _marker: Option<Arc<trine_os::marker::Marker>>,
    pub(crate) long_poll_permits: Semaphore,
    pub(crate) short_poll_permits: Semaphore,
    /// The portal of a sign-in, or else the configured addresses.
    pub(crate) name: String,
    pub(crate) is_additional: bool,
    /// Present if the client is signed in.
    pub(crate) hosted: Option<Arc<HostedAccount>>,
    pub(crate) has_server: bool,
    /// The setting in which the server was configured, for messages.
    pub(crate) configured: String,
    /// The directory in which releases are saved until the server answers them.
    pub(crate) releases_dir: Option<PathBuf>,
    /// Whether the last attempt failed because of an outage.
    is_down: AtomicBool,
    probe_at: Mutex<Moment>,
    has_several_addresses: bool,
    /// Whether the reply timeout is more than twice the connect timeout.
    has_slow_answers: bool,
    sessions: bool,
    renewer: Option<Arc<Renewer>>,
    observer: Option<Arc<dyn Observer>>,
    connections: Connections,
    endpoints: Arc<Mutex<Endpoints>>,
    time: Mutex<ClusterTime>,
    attempts: AtomicU64,
    latency: LatencyAverage,
    background: Background,
}

/// A reply, with the time at which its request was sent.
#[derive(Debug)]
pub(crate) struct Answered {
    pub(crate) reply: Answer,
    pub(crate) sent: Moment,
    /// One for each lease in the reply, if a vendor root is pinned.
    pub(crate) proofs: Vec<Arc<Verified>>,
}

impl RpcClient {
    pub(crate) fn new(options: Options) -> Result<Self, OptionsError> {
        if options.endpoints.is_empty() {
            return Err(OptionsError::NoHost);
        }
        let random = options.random_or_system()?;
        let secret = options.release_secret.or_else(|| {
            (!options.vendor_roots.is_empty()).then(|| ReleaseSecret(random_u128(&*random)))
        });
        let endpoints = match &options.hosted {
            Some(hosted) => Arc::clone(&hosted.endpoints),
            None => Arc::new(Mutex::new(Endpoints::new(options.endpoints.clone()))),
        };
        let marker = options.marker.filter(|_| !options.connector.carries_credentials());
        let holder = marker.as_ref().and_then(|it| it.name().parse().ok());
        let agent_headers =
            [(wire::SERVER_HEADER, options.agents_server.clone()), (wire::HOLDER_HEADER, holder)];
        let agent_headers =
            agent_headers.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let fallback = Fallback::new(
            options.endpoints.clone(),
            options.fallbacks,
            Arc::clone(&options.connector),
            Arc::clone(&endpoints),
        );
        let context = Context {
            places: crate::types::places::Places::new(),
            clock: options.clock,
            random,
            created_on: Handle::try_current().map_err(|_| OptionsError::NoRuntime)?,
            patience: options.patience,
            extension: options.extension,
            answer_within: options.answer_within,
            holder: options.holder,
            project: options.project,
            is_machine_named: options.machine.is_some(),
            requester: requester::or_local(options.user, options.machine),
            proofs: secret.map(|secret| Proofs::new(options.vendor_roots.clone(), secret)),
            roots: options.vendor_roots,
            auto_sync: options.auto_sync,
            proxy: options.proxy,
        };
        Ok(Self {
            context: Arc::new(context),
            // A local agent forwards probes, so a probe timeout says nothing about the agent.
            has_several_addresses: options.endpoints.len() > 1
                && options.connector.carries_credentials(),
            has_slow_answers: options.answer_within / 2 > options.connect_within,
            is_additional: options.is_additional,
            name: match &options.hosted {
                Some(hosted) => hosted.name(),
                None => {
                    let behind = options.agents_server.iter().flat_map(|it| it.to_str());
                    let endpoints = options.endpoints.iter().map(|it| format!("{it},"));
                    endpoints.chain(behind.map(|name| format!("server {name}"))).collect()
                }
            },
            has_server: options.has_server,
            configured: options.configured,
            releases_dir: options.local.map(|store| store.own_dir.join("releases")),
            is_down: AtomicBool::new(false),
            probe_at: Mutex::new(Moment(Duration::ZERO)),
            long_poll_permits: Semaphore::new(LONG_POLLS_MAX),
            short_poll_permits: Semaphore::new(SHORT_POLLS_MAX),
            sessions: options.sessions,
            renewer: options.renewer,
            observer: options.observer,
            connections: Connections::new(
                options.connector,
                options.bearer,
                agent_headers.collect(),
                options.connect_within,
                Arc::new(fallback),
            ),
            _marker: marker,
            endpoints,
            hosted: options.hosted,
            time: Mutex::default(),
            attempts: AtomicU64::new(0),
            latency: LatencyAverage::default(),
            background: Background::default(),
        })
    }

    pub(crate) fn now(&self) -> Moment {
        self.context.clock.now()
    }

    /// Returns whether there is another address to try when one does not respond.
    fn can_fail_over(&self) -> bool {
        self.has_several_addresses || self.connections.fallback.exists()
    }

    /// Returns the server's name for use in messages.
    pub(crate) fn address(&self) -> &str {
        self.name.trim_end_matches(',')
    }

    /// Returns whether the last attempt failed because of an outage. If so, it also starts a probe.
    pub(crate) fn is_down(self: &Arc<Self>) -> bool {
        let is_down = self.is_down.load(Ordering::Relaxed);
        if is_down {
            self.probe();
        }
        is_down
    }

    /// Makes a call in the background, so that [`Self::is_down`] is current.
    pub(crate) fn probe(self: &Arc<Self>) {
        let (now, mut probe_at) = (self.now(), crate::types::lock(&self.probe_at));
        if now < *probe_at {
            return;
        }
        *probe_at = now + PROBE_INTERVAL;
        let rpc = Arc::clone(self);
        let probe: Boxed<'_, ()> = Box::pin(async move {
            drop(rpc.whoami(RetryDeadline::until(now + rpc.context.answer_within)).await);
        });
        drop(self.context.runtime().spawn(probe));
    }

    /// Returns a long-poll permit for a request that is not queued yet. Half of the permits are
    /// reserved for queued requests.
    pub(crate) fn first_long_poll_permit(&self) -> Option<SemaphorePermit<'_>> {
        let has_spare_permits = self.long_poll_permits.available_permits() > LONG_POLLS_MAX / 2;
        has_spare_permits.then(|| self.long_poll_permits.try_acquire().ok()).flatten()
    }

    /// Returns whether the cluster has recently shown signs of overload.
    pub(crate) fn is_busy(&self) -> bool {
        self.connections.load().is_busy()
    }

    pub(crate) fn should_extend_deadline(&self) -> bool {
        self.connections.load().should_extend_deadline()
    }

    /// Returns the latency that the server's slow disks add to a reply.
    pub(crate) fn delay(&self) -> Duration {
        self.connections.load().delay()
    }

    /// Returns the timeout of a call that is attempted only once.
    pub(crate) fn single_attempt_timeout(&self) -> AttemptTimeout {
        AttemptTimeout {
            base: self.context.answer_within,
            max: self.context.answer_within.saturating_add(self.context.extension),
        }
    }

    /// Returns the timeout of one attempt under the current load.
    pub(crate) fn attempt_timeout(&self) -> Duration {
        self.context.answer_within.saturating_mul(self.connections.load().slowdown())
    }

    /// Returns the default retry deadline, counted from now.
    pub(crate) fn default_deadline(&self) -> RetryDeadline {
        RetryDeadline::until(self.now() + self.context.patience)
    }

    /// Sends a seat call, and retries until the reply is definite or the retry deadline passes.
    pub(crate) async fn seat_call(
        &self,
        call: &Call,
        deadline: RetryDeadline,
    ) -> Result<Answered, CallError> {
        self.with_retries(deadline, |endpoint, within| async move {
            self.send(self.context.proofs.as_ref(), call, &endpoint, Lane::Short, within).await
        })
        .await
    }

    /// Makes a unary gRPC call, with the retries of [`Self::with_retries`].
    pub(crate) async fn call<T: Send + 'static, F>(
        &self,
        deadline: RetryDeadline,
        call: impl Fn(Connection) -> F + Sync,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>> + Send,
    {
        let call = |connection| -> Boxed<'_, _> {
            let reply = call(connection);
            Box::pin(async { Ok(Box::new(reply.await?.into_inner()) as Erased) })
        };
        Ok(*self.call_erased(deadline, &call).await?.downcast().expect("the erased reply is a T"))
    }

    fn call_erased<'a, 'b: 'a>(
        &'a self,
        deadline: RetryDeadline,
        call: &'a (dyn Fn(Connection) -> Boxed<'b, Result<Erased, Status>> + Sync),
    ) -> Boxed<'a, Result<Erased, CallError>> {
        let may_fail_over = self.has_slow_answers && self.can_fail_over();
        let once = move |endpoint, within| async move {
            self.exchange_or_fail_over(&endpoint, within, may_fail_over, call).await
        };
        Box::pin(self.with_retries(deadline, once))
    }

    pub(crate) fn is_wrong_guess(&self) -> bool {
        self.connections.is_wrong_guess()
    }

    /// Returns cluster time in milliseconds. It calls the server if there is no recent estimate.
    pub(crate) async fn cluster_time(&self, deadline: RetryDeadline) -> Result<u64, CallError> {
        let known = self.time().estimate(self.now());
        if let Some(known) = known {
            return Ok(known);
        }
        Ok(self.whoami(deadline).await?.cluster_time_ms)
    }

    /// Fetches cluster time, and the subject as which the server authenticates this client.
    pub(crate) async fn whoami(
        &self,
        deadline: RetryDeadline,
    ) -> Result<wire::v1::ClockReply, CallError> {
        match self.seat_call(&Call::Clock(wire::v1::ClockRequest {}), deadline).await?.reply {
            Answer::Clock(clock) => Ok(clock),
            _ => Err(Failure::bad_answer("the reply belongs to another call").into()),
        }
    }

    /// Discards the estimate of cluster time, after it has proved wrong.
    pub(crate) fn forget_time(&self) {
        self.time().forget();
    }

    fn endpoints(&self) -> MutexGuard<'_, Endpoints> {
        self.endpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn time(&self) -> MutexGuard<'_, ClusterTime> {
        self.time.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

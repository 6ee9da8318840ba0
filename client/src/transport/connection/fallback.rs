//! Switches to a fallback address while the usual addresses are unreachable, and back afterward.
//!
//! A site may firewall the fallback addresses. The search therefore runs in the background while
//! calls keep trying the usual addresses. Calls use a fallback only after it has answered a
//! handshake.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::transport::connect::{Connecting, Connector, Progress};
use crate::types::endpoints::{Endpoint, Endpoints};
use crate::types::lock;
use crate::types::log::debug;
use crate::types::task::Boxed;

/// The maximum number of fallback addresses. Further ones are ignored.
pub(crate) const ADDRESSES_MAX: usize = 8;

/// The delay before the first search. A virtual IP fails over within this time, and an earlier
/// search would multiply the reconnect storm.
const FIRST_SEARCH_AFTER: Duration = Duration::from_secs(1);

/// How long a search waits before it also dials the next address. A busy server signals sooner.
const STAGGER: Duration = Duration::from_millis(300);
/// How many [`STAGGER`] intervals a search continues after it has dialed the last address.
const FINAL_WAITS: usize = 6;

/// The minimum interval between searches for a fallback.
const SEARCH_EVERY: Duration = Duration::from_secs(1);
/// The minimum interval between tries of the usual addresses while a fallback is in use.
const RETURN_EVERY: Duration = Duration::from_secs(5);
/// The maximum duration of a search, unless its runtime is stalled.
const SEARCH_MAX: Duration = Duration::from_secs(6);

/// The fallback addresses. With deferred options, they are set when the options are loaded.
pub(crate) type Addresses = Arc<OnceLock<Vec<Endpoint>>>;

pub(crate) struct Fallback {
    usual: Vec<Endpoint>,
    addresses: Addresses,
    connector: Arc<dyn Connector>,
    /// The client's address list, which receives a search's result as a leader hint.
    endpoints: Arc<Mutex<Endpoints>>,
    found: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The latest search, and when it began or succeeded.
    search: Option<(AbortOnDropHandle<()>, Instant)>,
    /// The fallback that was found last. It is cleared when a usual address answers.
    used: Option<Endpoint>,
}

impl Fallback {
    pub(crate) fn new(
        usual: Vec<Endpoint>,
        addresses: Addresses,
        connector: Arc<dyn Connector>,
        endpoints: Arc<Mutex<Endpoints>>,
    ) -> Self {
        Self {
            usual,
            addresses,
            connector,
            endpoints,
            found: Notify::new(),
            state: Mutex::default(),
        }
    }

    fn addresses(&self) -> &[Endpoint] {
        self.addresses.get().map_or(&[], |all| &all[..all.len().min(ADDRESSES_MAX)])
    }

    pub(crate) fn exists(&self) -> bool {
        !self.addresses().is_empty()
    }

    /// Starts a search if `endpoint` is a usual address. `since` is when the failed dial began.
    pub(crate) fn unreachable(
        self: &Arc<Self>,
        endpoint: &Endpoint,
        since: Instant,
        runtime: &dyn Fn() -> Handle,
    ) {
        if self.exists() && self.usual.contains(endpoint) {
            self.start_search(Some(since), runtime);
        }
    }

    /// Records that `endpoint` has answered a call. Returns a fallback that is no longer needed.
    pub(crate) fn answered(
        self: &Arc<Self>,
        endpoint: &Endpoint,
        runtime: &dyn Fn() -> Handle,
    ) -> Option<Endpoint> {
        if !self.exists() {
            return None;
        }
        let mut state = lock(&self.state);
        if self.usual.contains(endpoint) {
            return std::mem::take(&mut *state).used;
        }
        let has_fallen_back = state.used.is_some();
        drop(state);
        if has_fallen_back {
            self.start_search(None, runtime);
        }
        None
    }

    /// Resolves when a fallback is found for `endpoint`, so that calls stop waiting for it.
    pub(super) async fn replaces(&self, endpoint: &Endpoint) {
        if !self.usual.contains(endpoint) {
            std::future::pending::<()>().await;
        }
        self.found.notified().await;
    }

    /// Searches the fallback addresses, or the usual ones if `failing_since` is `None`.
    fn start_search(
        self: &Arc<Self>,
        failing_since: Option<Instant>,
        runtime: &dyn Fn() -> Handle,
    ) {
        let is_return = failing_since.is_none();
        let mut state = lock(&self.state);
        if let Some((search, since)) = &state.search {
            let gap = if is_return { RETURN_EVERY } else { SEARCH_EVERY };
            if since.elapsed() < if search.is_finished() { gap } else { SEARCH_MAX } {
                return;
            }
        }
        let mut candidates = if is_return { &self.usual } else { self.addresses() }.to_vec();
        // The last fallback may accept connections but serve nothing, so start with the next one.
        if let Some(last) = candidates.iter().position(|it| Some(it) == state.used.as_ref()) {
            for _ in 0..=last {
                let first = candidates.remove(0);
                candidates.push(first);
            }
        }
        let (fallback, connector) = (Arc::downgrade(self), Arc::clone(&self.connector));
        let first_failure = failing_since.filter(|_| state.search.is_none());
        let search: Boxed<'_, ()> = Box::pin(async move {
            if let Some(since) = first_failure {
                sleep_until(since + FIRST_SEARCH_AFTER).await;
            }
            let Some(found) = first_to_answer(&*connector, &candidates).await else { return };
            let Some(fallback) = fallback.upgrade() else { return };
            debug!(endpoint = %found, "changing the server's address");
            lock(&fallback.endpoints).hint(found.clone());
            if !is_return {
                let mut state = lock(&fallback.state);
                state.used = Some(found.clone());
                // The calls that wake up now must not begin another search.
                state.search.iter_mut().for_each(|(_, since)| *since = Instant::now());
                fallback.found.notify_waiters();
            }
        });
        state.search = Some((AbortOnDropHandle::new(runtime().spawn(search)), Instant::now()));
    }
}

/// Dials the candidates at staggered times. Returns the first that completes a handshake, or
/// signals that the handshake is queued.
async fn first_to_answer<'a>(
    connector: &dyn Connector,
    candidates: &'a [Endpoint],
) -> Option<&'a Endpoint> {
    let progress: Vec<_> = candidates.iter().map(|_| Progress::default()).collect();
    let mut dials: Vec<Option<Connecting<'_>>> = Vec::new();
    for turn in 0..candidates.len() + FINAL_WAITS {
        if let Some(candidate) = candidates.get(turn) {
            progress[turn].reset(true);
            dials.push(Some(connector.connect_reporting(candidate, &progress[turn])));
        }
        let connected = poll_fn(|cx| {
            for (index, dial) in dials.iter_mut().enumerate() {
                match dial.as_mut().map(|dial| dial.as_mut().poll(cx)) {
                    Some(Poll::Ready(Ok(_))) => return Poll::Ready(Some(index)),
                    Some(Poll::Ready(Err(_))) => *dial = None,
                    Some(Poll::Pending) | None => {}
                }
            }
            if dials.iter().all(Option::is_none) { Poll::Ready(None) } else { Poll::Pending }
        });
        let connected = timeout(STAGGER, connected).await.ok().flatten();
        let queued = || progress.iter().position(|it| it.queued_at().is_some());
        if let Some(index) = connected.or_else(queued) {
            return candidates.get(index);
        }
    }
    None
}

//! Serves HTTP/1 and HTTP/2 on accepted streams, which may be TLS, plain or simulated.
//!
//! The caller supplies the listener, the routes and the shutdown signal ([`Closing`]).

mod admission;
mod counted;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) use admission::Admission;
use axum::Router;
use counted::CountingStream;
use http::Request;
use http_body_util::BodyExt as _;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rest::idle::Activity;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

use crate::base::config::Limits;
use crate::net::listener::{Connection, Incoming, Slot};

/// The interval of HTTP/2 keepalive pings. It is longer than the time between two renewals, so
/// that late renewals cause no further work.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// The timeout of a keepalive ping, which ends half-open connections. Under overload, a working
/// connection may need seconds to reply, and closing it would cost a handshake.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The time that a connection without a certificate has for its first authorized call. Until
/// then, it counts against the lower limit for anonymous connections.
const ANONYMOUS_MAX: Duration = Duration::from_secs(10);

/// The lifetime of a connection from a removed node, which gets one reply that says so.
const REMOVED_NODE_LIFETIME: Duration = Duration::from_secs(2);

/// The HTTP/2 flow-control window of a connection. It is five times the total size of the calls
/// that may be in flight on it. The thousand connections of one address can buffer 256 MiB.
const UNREAD_BYTES_MAX: u32 = 256 << 10;

/// The length of the HTTP/2 preface. After this many bytes, the HTTP version is known.
const PREFACE_BYTES: u64 = 24;

/// The limits of one connection.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// The maximum number of concurrent streams. A stream is a call, or a session of calls.
    pub streams: u32,
    /// Longest header list of a request, in bytes.
    pub header_bytes: u32,
    /// The HTTP/2 flow-control window: how many bytes of requests may be buffered unread.
    pub unread_bytes: u32,
    /// The timeout for the first bytes of HTTP, and for the headers of an HTTP/1 request.
    pub header: Duration,
    /// The time that a connection without a certificate has for its first authorized call. `None`
    /// for a listener without authentication.
    pub anonymous: Option<Duration>,
    /// If set, a connection is closed after its first response, or after this time at the latest.
    pub brief: Option<Duration>,
    /// How long a drain waits for calls in progress.
    pub drain: Duration,
}

impl From<&Limits> for Bounds {
    fn from(limits: &Limits) -> Self {
        Self {
            streams: limits.streams_per_connection,
            header_bytes: limits.header_bytes,
            unread_bytes: UNREAD_BYTES_MAX,
            header: limits.header,
            anonymous: Some(ANONYMOUS_MAX),
            brief: None,
            drain: limits.drain,
        }
    }
}

/// Tells the connections of a node to close. Dropping it closes nothing.
#[derive(Debug)]
pub struct Closer(watch::Sender<CloseRequests>);

/// The receiver of a [`Closer`]'s signals.
#[derive(Debug, Clone)]
pub struct Closing(watch::Receiver<CloseRequests>);

#[derive(Debug, Clone, Copy, Default)]
struct CloseRequests {
    /// The number of calls of [`Closer::move_on`].
    reconnects: u64,
    /// The number of calls of [`Closer::give_notice`].
    forced_reconnects: u64,
    draining: bool,
}

/// Creates a connected [`Closer`] and [`Closing`].
pub fn closing() -> (Closer, Closing) {
    let (sender, receiver) = watch::channel(CloseRequests::default());
    (Closer(sender), Closing(receiver))
}

impl Closer {
    /// Asks the current clients to reconnect, for example to a new leader. They get a GOAWAY, and
    /// their calls can finish without a deadline. New connections are still accepted.
    pub fn move_on(&self) {
        self.0.send_modify(|requests| requests.reconnects += 1);
    }

    /// Forces the current clients to reconnect and authenticate again. They get a GOAWAY, and are
    /// disconnected after [`Bounds::drain`], because they may no longer be trusted.
    pub fn give_notice(&self) {
        self.0.send_modify(|requests| requests.forced_reconnects += 1);
    }

    /// Shuts down gracefully: stops accepting connections, and sends a GOAWAY on the open ones.
    pub fn drain(&self) {
        self.0.send_modify(|requests| requests.draining = true);
    }
}

impl Closing {
    /// Resolves when the node drains.
    pub async fn draining(&mut self) {
        self.until(|requests| requests.draining).await;
    }

    async fn until(&mut self, condition: impl FnMut(&CloseRequests) -> bool) {
        if self.0.wait_for(condition).await.is_err() {
            // The closer was dropped, so no signal can arrive.
            std::future::pending::<()>().await;
        }
    }
}

/// The maximum number of sessions on a connection: one in use, and one that is ending.
const SESSIONS_MAX: usize = 2;

/// The connection's state for sessions and other long-lived calls. It is in the extensions of
/// every request. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct LongCallState {
    shutting_down: CancellationToken,
    sessions: Arc<Semaphore>,
    /// A session counts its calls here.
    pub(crate) activity: Activity,
}

impl LongCallState {
    fn new(activity: Activity) -> Self {
        let sessions = Arc::new(Semaphore::new(SESSIONS_MAX));
        Self { shutting_down: CancellationToken::new(), sessions, activity }
    }

    /// Resolves when the connection starts a graceful shutdown.
    pub(crate) fn shutting_down(&self) -> WaitForCancellationFutureOwned {
        self.shutting_down.clone().cancelled_owned()
    }

    /// Returns a permit for one session, or `None` if the connection has [`SESSIONS_MAX`] already.
    pub(crate) fn begin_session(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.sessions).try_acquire_owned().ok()
    }
}

/// Serves `routes` on every connection from `incoming`, until a drain completes.
///
/// Every request has the connection's [`Peer`](crate::net::identity::Peer) in its extensions. When
/// the drain starts, `incoming` is dropped, which closes its socket. Calls in progress then have
/// [`Bounds::drain`] to finish.
pub async fn serve(
    mut incoming: Box<dyn Incoming>,
    routes: Router,
    bounds: Bounds,
    mut closing: Closing,
) {
    let open = TaskTracker::new();
    loop {
        let connection = tokio::select! {
            biased;
            () = closing.draining() => break,
            connection = incoming.accept() => connection,
        };
        let served = serve_connection(connection, routes.clone(), bounds, closing.clone());
        crate::base::raft_types::spawn(open.track_future(served));
    }
    drop(incoming);
    open.close();
    // Each connection enforces the drain timeout itself.
    open.wait().await;
}

async fn serve_connection(
    connection: Connection,
    routes: Router,
    bounds: Bounds,
    mut closing: Closing,
) {
    let (from_proxy, route) = (connection.from_proxy, connection.route);
    let (stream, peer, mut slot) = connection.into_parts();
    let address = peer.address;
    let is_removed_node = slot.as_ref().is_some_and(Slot::is_removed_node);
    let brief = if is_removed_node { Some(REMOVED_NODE_LIFETIME) } else { bounds.brief };
    let close_by = brief.map(|brief| Instant::now() + brief);
    let answered = Arc::new(Notify::new());
    let single_response = single_response_done(close_by, answered.clone());
    tokio::pin!(single_response);
    let anonymous = bounds.anonymous.filter(|_| peer.identity.is_none());
    let admission = Admission::default();
    let activity = slot.as_ref().map(Slot::activity).cloned().unwrap_or_default();
    let long_calls = LongCallState::new(activity.clone());
    let shutting_down = long_calls.shutting_down.clone();
    let not_admitted = anonymous_timeout(anonymous, admission.clone(), &mut slot);
    tokio::pin!(not_admitted);
    let read = Arc::new(AtomicU64::new(0));
    let stream = TokioIo::new(CountingStream::new(stream, read.clone()));
    let service = hyper::service::service_fn(move |mut request: Request<_>| {
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(route);
        if let Some(from_proxy) = from_proxy {
            request.extensions_mut().insert(from_proxy);
        }
        request.extensions_mut().insert(admission.clone());
        request.extensions_mut().insert(long_calls.clone());
        // A session counts the calls within it instead.
        let is_session = request.uri().path().ends_with(".Licensing/Session");
        let call = (!is_session).then(|| long_calls.activity.begin_call());
        let (answering, answered) = (routes.clone().oneshot(request), answered.clone());
        async move {
            let answer = answering.await;
            answered.notify_one();
            // The body owns the call, which stays open while a stream is sent.
            let keep_open = move |error| {
                let _open = &call;
                error
            };
            answer.map(|response| response.map(|body| body.map_err(keep_open)))
        }
    });
    let http = http(bounds);
    let serving = http.serve_connection(stream, service);
    tokio::pin!(serving);

    let no_request = async {
        sleep(bounds.header).await;
        if read.load(Ordering::Relaxed) >= PREFACE_BYTES {
            std::future::pending::<()>().await;
        }
    };
    tokio::pin!(no_request);
    let CloseRequests { reconnects, forced_reconnects, .. } = *closing.0.borrow();
    let must_close = move |requests: &CloseRequests| {
        requests.draining || requests.forced_reconnects != forced_reconnects
    };
    let should_close =
        move |requests: &CloseRequests| must_close(requests) || requests.reconnects != reconnects;
    tokio::select! {
        result = &mut serving => return log_end(address, result),
        () = &mut no_request => {
            tracing::debug!(%address, "connection closed: no HTTP request received");
            return;
        }
        () = &mut not_admitted => {
            tracing::debug!(%address, "connection closed: the caller was not admitted");
            // Send a GOAWAY, so that the client retries a call that it has just sent.
            serving.as_mut().graceful_shutdown();
            drop(timeout(bounds.header, serving).await);
            return;
        }
        deadline = &mut single_response => {
            serving.as_mut().graceful_shutdown();
            drop(timeout_at(deadline, serving).await);
            return;
        }
        () = activity.evicted() => {}
        () = closing.until(should_close) => {}
    }
    shutting_down.cancel();
    serving.as_mut().graceful_shutdown();
    // After `move_on`, calls have no deadline. After `give_notice` or `drain` they do, because a
    // client can ignore the GOAWAY and keep calling.
    tokio::select! {
        result = &mut serving => return log_end(address, result),
        () = &mut not_admitted => return,
        () = async { activity.evicted().await; activity.grace_ended().await } => return,
        deadline = &mut single_response => {
            drop(timeout_at(deadline, serving).await);
            return;
        }
        () = closing.until(must_close) => {}
    }
    match timeout(bounds.drain, serving).await {
        Ok(result) => log_end(address, result),
        Err(_) => tracing::info!(%address, "connection closed: graceful shutdown timed out"),
    }
}

/// Resolves if a connection without a certificate makes no authorized call within `limit`, or if
/// its account has too many connections.
async fn anonymous_timeout(limit: Option<Duration>, admission: Admission, slot: &mut Option<Slot>) {
    if let Some(limit) = limit {
        let may_stay = timeout(limit, admission.decided()).await.ok();
        match (slot, may_stay) {
            (Some(slot), Some(true)) => slot.identified(),
            (Some(slot), Some(false)) => slot.refused("account_limit"),
            (Some(slot), None) => slot.refused("anonymous"),
            (None, _) => {}
        }
        if may_stay != Some(true) {
            return;
        }
    }
    std::future::pending().await
}

/// Resolves when a connection that is limited to one response has got it, or at `close_by`.
/// Returns the deadline for closing the connection. Never resolves without `close_by`.
async fn single_response_done(close_by: Option<Instant>, answered: Arc<Notify>) -> Instant {
    let Some(deadline) = close_by else { return std::future::pending().await };
    drop(timeout_at(deadline, answered.notified()).await);
    deadline
}

fn http(bounds: Bounds) -> auto::Builder<Executor> {
    let mut http = auto::Builder::new(Executor);
    // No `Date` header: hyper would read the system clock instead of the injected one.
    http.http1()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .header_read_timeout(bounds.header)
        .max_buf_size(usize::try_from(bounds.header_bytes).unwrap_or(usize::MAX).max(8_192));
    http.http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(bounds.streams)
        .max_header_list_size(bounds.header_bytes)
        .initial_stream_window_size(bounds.unread_bytes)
        .initial_connection_window_size(bounds.unread_bytes)
        .keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    http
}

/// Logs a broken connection at debug level, because it needs no action by the operator.
fn log_end<E: std::fmt::Display>(address: std::net::IpAddr, result: Result<(), E>) {
    if let Err(error) = result {
        tracing::debug!(%address, %error, "connection broke");
    }
}

/// Spawns hyper's tasks with the node's `spawn`, so that they may call Raft.
#[derive(Debug, Clone, Copy)]
struct Executor;

impl<F> hyper::rt::Executor<F> for Executor
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, future: F) {
        crate::base::raft_types::spawn(future);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_single_response_connection_ends_after_its_response_or_at_its_deadline() {
        let start = Instant::now();
        let by = Some(start + REMOVED_NODE_LIFETIME);
        let answered = Arc::new(Notify::new());
        answered.notify_one();
        single_response_done(by, answered.clone()).await;
        assert_eq!(start.elapsed(), Duration::ZERO, "it must resolve at the first response");
        single_response_done(by, answered.clone()).await;
        assert_eq!(start.elapsed(), REMOVED_NODE_LIFETIME, "it must resolve at the deadline");
        answered.notify_one();
        let stays = timeout(Duration::from_secs(3_600), single_response_done(None, answered)).await;
        assert!(stays.is_err(), "without a deadline it must never resolve");
    }
}

//! Serving accepted streams: HTTP/1 and HTTP/2, TLS or not, real or simulated.
//!
//! The caller owns the source of connections, the routes and the ending
//! ([`Closing`]); nothing here knows what is served.

mod admission;
mod counted;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) use admission::Admission;
use axum::Router;
use counted::Counted;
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

/// How often an HTTP/2 connection is asked for a sign of life. Longer than the time between two
/// renewals, so that late ones cause no further work.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// How long it may take to give one. Half-open connections end by it. Under overload a
/// working connection may need seconds, and closing it would cost a handshake.
const KEEP_ALIVE_ANSWER: Duration = Duration::from_secs(20);

/// From accepted to the first call that is let in, for a caller without a
/// certificate. Until then it could be anyone, and holds a place of the few.
const ANONYMOUS_MAX: Duration = Duration::from_secs(10);

/// From accepted to closed, for a node that is gone: it is told so, once.
const GONE_MAX: Duration = Duration::from_secs(2);

/// Bytes of requests that may lie unread on one connection: five times what the calls take
/// that may be under way on it, and 256 MiB for the thousand connections of one address.
const UNREAD_BYTES_MAX: u32 = 256 << 10;

/// Bytes after which a connection has said which HTTP it speaks.
const PREFACE_BYTES: u64 = 24;

/// The bounds of one served connection.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Streams at once: calls, and sessions of calls.
    pub streams: u32,
    /// Longest header list of a request, in bytes.
    pub header_bytes: u32,
    /// Bytes of requests on one connection that may lie unread.
    pub unread_bytes: u32,
    /// From accepted to speaking HTTP, and for the headers of an HTTP/1 request.
    pub header: Duration,
    /// From accepted to the first call that is let in, for a caller that showed
    /// no certificate; `None` where nobody need say who they are.
    pub anonymous: Option<Duration>,
    /// Longest life of a connection that gets one answer; `None` where it may get many.
    pub brief: Option<Duration>,
    /// How long a drain waits for calls that have begun.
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
pub struct Closer(watch::Sender<Wish>);

/// The other end of a [`Closer`].
#[derive(Debug, Clone)]
pub struct Closing(watch::Receiver<Wish>);

#[derive(Debug, Clone, Copy, Default)]
struct Wish {
    /// How often the connections of the time were asked to go elsewhere.
    moves: u64,
    /// How often those of the time were given notice.
    notices: u64,
    draining: bool,
}

/// A closer and what it closes.
pub fn closing() -> (Closer, Closing) {
    let (sender, receiver) = watch::channel(Wish::default());
    (Closer(sender), Closing(receiver))
}

impl Closer {
    /// Asks those who are connected now to connect anew, for example to the
    /// new leader: they get a GOAWAY and finish what they began. New
    /// connections are welcome.
    pub fn move_on(&self) {
        self.0.send_modify(|wish| wish.moves += 1);
    }

    /// Has those who are connected now connect anew, and prove anew who they are, within the
    /// time of a drain. Who does not is cut off: they may be the ones who are not to stay.
    pub fn give_notice(&self) {
        self.0.send_modify(|wish| wish.notices += 1);
    }

    /// Closes for good: no new connection, a GOAWAY for the others.
    pub fn drain(&self) {
        self.0.send_modify(|wish| wish.draining = true);
    }
}

impl Closing {
    /// Resolves when the node drains.
    pub async fn draining(&mut self) {
        self.until(|wish| wish.draining).await;
    }

    async fn until(&mut self, wished: impl FnMut(&Wish) -> bool) {
        if self.0.wait_for(wished).await.is_err() {
            // Nobody is left who could wish it.
            std::future::pending::<()>().await;
        }
    }
}

/// Sessions on one connection: its caller needs one, and one more while that ends.
const SESSIONS_MAX: usize = 2;

/// What calls that last as long as their connection know of it. In the extensions of
/// every request; cloning shares it.
#[derive(Debug, Clone)]
pub(crate) struct Lasting {
    leaving: CancellationToken,
    sessions: Arc<Semaphore>,
    /// A session counts its calls here.
    pub(crate) activity: Activity,
}

impl Lasting {
    fn new(activity: Activity) -> Self {
        let sessions = Arc::new(Semaphore::new(SESSIONS_MAX));
        Self { leaving: CancellationToken::new(), sessions, activity }
    }

    /// Resolves when the connection is to end as soon as its calls have.
    pub(crate) fn leaving(&self) -> WaitForCancellationFutureOwned {
        self.leaving.clone().cancelled_owned()
    }

    /// Room for one more session, until it is dropped.
    pub(crate) fn begin_session(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.sessions).try_acquire_owned().ok()
    }
}

/// Serves `routes` on all that comes in, until a drain is wished and done.
///
/// Every request carries the connection's [`Peer`](crate::net::identity::Peer) in
/// its extensions. After the wish the source is dropped, which closes its
/// socket, and calls that have begun get [`Bounds::drain`] to end.
pub async fn serve<I: Incoming>(
    mut incoming: I,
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
    // Each connection cuts itself off in time.
    open.wait().await;
}

async fn serve_connection<S>(
    connection: Connection<S>,
    routes: Router,
    bounds: Bounds,
    mut closing: Closing,
) where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
{
    let from_proxy = connection.from_proxy;
    let (stream, peer, mut slot) = connection.into_parts();
    let address = peer.address;
    let is_of_gone = slot.as_ref().is_some_and(Slot::is_of_gone);
    let brief = if is_of_gone { Some(GONE_MAX) } else { bounds.brief };
    let leaves_by = brief.map(|brief| Instant::now() + brief);
    let answered = Arc::new(Notify::new());
    let told_to_leave = told_to_leave(leaves_by, answered.clone());
    tokio::pin!(told_to_leave);
    let anonymous = bounds.anonymous.filter(|_| peer.identity.is_none());
    let admission = Admission::default();
    let activity = slot.as_ref().map(Slot::activity).cloned().unwrap_or_default();
    let lasting = Lasting::new(activity.clone());
    let leaving = lasting.leaving.clone();
    let stays_a_stranger = stays_a_stranger(anonymous, admission.clone(), &mut slot);
    tokio::pin!(stays_a_stranger);
    let read = Arc::new(AtomicU64::new(0));
    let stream = TokioIo::new(Counted::new(stream, read.clone()));
    let service = hyper::service::service_fn(move |mut request: Request<_>| {
        request.extensions_mut().insert(peer.clone());
        if let Some(from_proxy) = from_proxy {
            request.extensions_mut().insert(from_proxy);
        }
        request.extensions_mut().insert(admission.clone());
        request.extensions_mut().insert(lasting.clone());
        // A session counts the calls within it instead.
        let is_session = request.uri().path().ends_with(".Licensing/Session");
        let call = (!is_session).then(|| lasting.activity.begin_call());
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

    let stays_silent = async {
        sleep(bounds.header).await;
        if read.load(Ordering::Relaxed) >= PREFACE_BYTES {
            std::future::pending::<()>().await;
        }
    };
    tokio::pin!(stays_silent);
    let Wish { moves, notices, .. } = *closing.0.borrow();
    let has_notice = move |wish: &Wish| wish.draining || wish.notices != notices;
    tokio::select! {
        result = &mut serving => return log_end(address, result),
        () = &mut stays_silent => {
            tracing::debug!(%address, "connection closed: no HTTP request received");
            return;
        }
        () = &mut stays_a_stranger => {
            tracing::debug!(%address, "connection closed: the caller was not admitted");
            // With a GOAWAY, so that a call just sent is sent again elsewhere.
            serving.as_mut().graceful_shutdown();
            drop(timeout(bounds.header, serving).await);
            return;
        }
        deadline = &mut told_to_leave => {
            serving.as_mut().graceful_shutdown();
            drop(timeout_at(deadline, serving).await);
            return;
        }
        () = activity.evicted() => {}
        () = closing.until(|wish| has_notice(wish) || wish.moves != moves) => {}
    }
    leaving.cancel();
    serving.as_mut().graceful_shutdown();
    // One that moves on takes its time; one that has notice does not. A GOAWAY asks: who will
    // not hear it goes on calling.
    tokio::select! {
        result = &mut serving => return log_end(address, result),
        () = &mut stays_a_stranger => return,
        () = async { activity.evicted().await; activity.grace_ended().await } => return,
        deadline = &mut told_to_leave => {
            drop(timeout_at(deadline, serving).await);
            return;
        }
        () = closing.until(has_notice) => {}
    }
    match timeout(bounds.drain, serving).await {
        Ok(result) => log_end(address, result),
        Err(_) => tracing::info!(%address, "connection closed: graceful shutdown timed out"),
    }
}

/// Resolves when a caller without a certificate has had its time and no call of
/// it was let in, or its account has too many connections.
async fn stays_a_stranger(limit: Option<Duration>, admission: Admission, slot: &mut Option<Slot>) {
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

/// Resolves when a caller who gets one answer has had it, or its time; gives the
/// moment by which it has left.
async fn told_to_leave(leaves_by: Option<Instant>, answered: Arc<Notify>) -> Instant {
    let Some(deadline) = leaves_by else { return std::future::pending().await };
    drop(timeout_at(deadline, answered.notified()).await);
    deadline
}

fn http(bounds: Bounds) -> auto::Builder<Executor> {
    let mut http = auto::Builder::new(Executor);
    // No `Date`: it would be the system's clock, and a node's is handed in.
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
        .keep_alive_timeout(KEEP_ALIVE_ANSWER);
    http
}

/// A connection that breaks is its client's affair, so nobody is woken for it.
fn log_end<E: std::fmt::Display>(address: std::net::IpAddr, result: Result<(), E>) {
    if let Err(error) = result {
        tracing::debug!(%address, %error, "connection broke");
    }
}

/// Starts what hyper starts as tasks that may touch Raft.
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
    async fn who_is_gone_leaves_after_its_first_answer_or_when_its_time_is_up() {
        let start = Instant::now();
        let by = Some(start + GONE_MAX);
        let answered = Arc::new(Notify::new());
        answered.notify_one();
        told_to_leave(by, answered.clone()).await;
        assert_eq!(start.elapsed(), Duration::ZERO, "it was answered");
        told_to_leave(by, answered.clone()).await;
        assert_eq!(start.elapsed(), GONE_MAX, "it never asked");
        answered.notify_one();
        let stays = timeout(Duration::from_secs(3_600), told_to_leave(None, answered)).await;
        assert!(stays.is_err(), "whoever is not gone stays");
    }
}

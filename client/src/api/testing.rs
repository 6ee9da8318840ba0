//! An in-memory fake cluster on loopback, with fault injection.
//!
//! Use it to test how an application behaves when all seats are taken, a seat is revoked, or the
//! cluster is down. Requests are idempotent and the queue is first come, first served, as in a real
//! cluster. There is no storage or replication, and there are no proofs, borrowed seats or units. A
//! request can take only one seat.
//!
//! A `listener` argument is the index of one of the cluster's listeners, counted from 0.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio_rustls::TlsAcceptor;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};
use wire::v1;

use crate::transport::connect::{Connecting, Connector, Stream};
use crate::transport::options::Options;
use crate::types::endpoints::Endpoint;
use crate::types::error::Outcome;

mod grpc;
mod ledger;

use ledger::{Answer, FakeLedger};

/// A fault to inject into a call at one listener. Faults do not affect `Clock` requests, except
/// after [`Fault::Moved`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The call is applied, and the listener closes its connections without a reply.
    LoseReply,
    /// The call is not applied, and never answered.
    Hang,
    /// The call is applied, and never answered.
    HangAfter,
    /// The call is applied and never answered, as if the virtual IP had moved to another machine.
    /// The listener closes its connections at the next `Clock` request, such as a keepalive ping.
    Moved,
    /// The call is applied, and answered after this delay.
    Slow(Duration),
    /// The call is not applied, and fails with this code, reason and outcome.
    Fail(Code, &'static str, Outcome),
    /// The call is not applied, and is redirected to the listener with this index as the leader.
    NotLeader(usize),
}

/// The error of a node that cannot reach a quorum.
pub const NO_QUORUM: Fault = Fault::Fail(Code::Unavailable, "NO_QUORUM", Outcome::NotDone);
/// The error of a node that lost its quorum while it processed the request.
pub const OUTCOME_UNKNOWN: Fault =
    Fault::Fail(Code::DeadlineExceeded, "OUTCOME_UNKNOWN", Outcome::Unknown);
/// The error of a leader whose Raft term the share holders have not signed yet.
pub const TERM_UNSIGNED: Fault = Fault::Fail(Code::Unavailable, "TERM_UNSIGNED", Outcome::Refused);

/// The error of a ledger that is too full even to remember the request.
pub const LEDGER_FULL: Fault =
    Fault::Fail(Code::ResourceExhausted, "LEDGER_FULL", Outcome::Refused);
/// The error for a request whose `not_after` is too far ahead. A real ledger does not remember it.
pub const TOO_FAR_AHEAD: Fault =
    Fault::Fail(Code::InvalidArgument, "TOO_FAR_AHEAD", Outcome::Refused);

/// The error of nodes that have a leader but are not an initialized cluster yet.
pub const NOT_FORMED: Fault = Fault::Fail(Code::FailedPrecondition, "NOT_FORMED", Outcome::Refused);

/// The error of a ledger that has no proof of the license's shares yet. A real ledger remembers it.
pub const SHARES_MISSING: Fault =
    Fault::Fail(Code::FailedPrecondition, "SHARES_MISSING", Outcome::Refused);

/// An in-memory cluster with any number of loopback listeners. Dropping it closes them.
pub struct FakeCluster {
    shared: Arc<Shared>,
    listeners: Vec<Arc<Listener>>,
    accepting: Vec<tokio::task::JoinHandle<()>>,
}

struct Shared {
    ledger: Mutex<FakeLedger>,
    changed: Notify,
    /// Whether queued calls are held open (long polling).
    holds_open: AtomicBool,
    /// Whether the listeners support sessions.
    knows_sessions: AtomicBool,
    /// The address of each listener, for leader hints.
    addresses: Mutex<Vec<Endpoint>>,
}

struct Listener {
    /// A reference to itself, for tasks that outlive one call.
    this: Weak<Self>,
    shared: Arc<Shared>,
    endpoint: Endpoint,
    faults: Mutex<Faults>,
    /// Incremented to send GOAWAY on every open connection.
    goaway: watch::Sender<u32>,
    /// Incremented to close every open connection abruptly.
    broken: watch::Sender<u32>,
    /// Whether the next `Clock` request closes the connections.
    has_moved: AtomicBool,
}

#[derive(Default)]
struct Faults {
    once: VecDeque<Fault>,
    always: Option<Fault>,
    calls: u64,
}

impl FakeCluster {
    /// Starts a cluster with `listeners` listeners on 127.0.0.1, without TLS.
    ///
    /// # Errors
    /// A port cannot be bound.
    pub async fn start(listeners: usize) -> io::Result<Self> {
        Self::start_with(listeners, None).await
    }

    /// Like [`start`](Self::start), with TLS. [`options`](Self::options) cannot connect to this
    /// cluster, because they do not use TLS.
    ///
    /// # Errors
    /// A port cannot be bound.
    pub async fn start_tls(listeners: usize, tls: Arc<rustls::ServerConfig>) -> io::Result<Self> {
        Self::start_with(listeners, Some(tls.into())).await
    }

    async fn start_with(listeners: usize, tls: Option<TlsAcceptor>) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            ledger: Mutex::new(FakeLedger::new()),
            changed: Notify::new(),
            holds_open: AtomicBool::new(true),
            knows_sessions: AtomicBool::new(true),
            addresses: Mutex::default(),
        });
        let mut cluster = Self { shared, listeners: Vec::new(), accepting: Vec::new() };
        for _ in 0..listeners {
            let socket = TcpListener::bind(("127.0.0.1", 0)).await?;
            let endpoint = Endpoint::new("127.0.0.1", socket.local_addr()?.port());
            lock(&cluster.shared.addresses).push(endpoint.clone());
            let listener = Arc::new_cyclic(|this| Listener {
                this: this.clone(),
                shared: Arc::clone(&cluster.shared),
                endpoint,
                faults: Mutex::default(),
                goaway: watch::Sender::new(0),
                broken: watch::Sender::new(0),
                has_moved: AtomicBool::new(false),
            });
            cluster.listeners.push(Arc::clone(&listener));
            cluster.accepting.push(tokio::spawn(accept(socket, listener, tls.clone())));
        }
        Ok(cluster)
    }

    /// Sets the number of licensed seats of a product.
    pub fn sell(&self, product: &str, seats: usize) {
        self.ledger().sell(&product.to_ascii_lowercase(), seats);
        self.shared.changed.notify_waiters();
    }

    /// Returns the address of each listener, in index order.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.listeners.iter().map(|listener| listener.endpoint.clone()).collect()
    }

    /// Returns options that connect to all listeners, without TLS.
    pub fn options(&self) -> Options {
        Options::new(self.endpoints(), Arc::new(Plaintext))
    }

    /// Injects `fault` into the next call at this listener. Further faults apply to the following
    /// calls, in order.
    pub fn once(&self, listener: usize, fault: Fault) {
        self.at(listener, |listener| lock(&listener.faults).once.push_back(fault));
    }

    /// Injects `fault` into every call at this listener; `None` stops that. Faults from
    /// [`once`](Self::once) take precedence.
    pub fn always(&self, listener: usize, fault: Option<Fault>) {
        self.at(listener, |listener| lock(&listener.faults).always = fault);
    }

    /// Like [`always`](Self::always), for all listeners.
    pub fn everywhere(&self, fault: Option<Fault>) {
        (0..self.listeners.len()).for_each(|listener| self.always(listener, fault));
    }

    /// Shuts down every connection at this listener gracefully, with an HTTP/2 GOAWAY.
    pub fn go_away(&self, listener: usize) {
        self.at(listener, |listener| listener.goaway.send_modify(|count| *count += 1));
    }

    /// Sets whether queued calls are held open (long polling). The default is `true`.
    pub fn hold_open(&self, holds: bool) {
        self.shared.holds_open.store(holds, Ordering::Relaxed);
    }

    /// Sets whether calls may be multiplexed over a session stream. The default is `true`.
    pub fn know_sessions(&self, known: bool) {
        self.shared.knows_sessions.store(known, Ordering::Relaxed);
    }

    /// Returns how many calls this listener has received, including failed ones, but not `Clock`.
    pub fn calls(&self, listener: usize) -> u64 {
        self.listeners.get(listener).map_or(0, |listener| lock(&listener.faults).calls)
    }

    /// Returns how many seats of a product are held now.
    pub fn seats_held(&self, product: &str) -> usize {
        self.ledger().seats_held(&product.to_ascii_lowercase())
    }

    /// Returns how many requests are queued for a product now.
    pub fn waiting(&self, product: &str) -> usize {
        self.ledger().waiting(&product.to_ascii_lowercase())
    }

    /// Returns the number of grants since the start.
    pub fn grants(&self) -> u64 {
        self.ledger().grants()
    }

    /// Revokes the seat with this token, so that it can no longer be renewed.
    pub fn revoke(&self, token: u64) {
        self.ledger().revoke(token);
    }

    /// Advances cluster time by `span`.
    pub fn skip(&self, span: Duration) {
        self.ledger().skip(span);
    }

    /// Simulates a restore from a backup: turns cluster time back by `ago`, and forgets all queued
    /// requests. Leases are kept.
    ///
    /// # Panics
    /// `ago` exceeds the total of all [skips](Self::skip) by more than a second.
    pub fn restore(&self, ago: Duration) {
        self.ledger().restore(ago);
    }

    fn ledger(&self) -> MutexGuard<'_, FakeLedger> {
        lock(&self.shared.ledger)
    }

    fn at(&self, listener: usize, act: impl FnOnce(&Listener)) {
        if let Some(listener) = self.listeners.get(listener) {
            act(listener);
        }
    }
}

impl Drop for FakeCluster {
    fn drop(&mut self) {
        self.accepting.iter().for_each(tokio::task::JoinHandle::abort);
        self.listeners.iter().for_each(|listener| listener.broken.send_modify(|count| *count += 1));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn accept(socket: TcpListener, listener: Arc<Listener>, tls: Option<TlsAcceptor>) {
    while let Ok((stream, _)) = socket.accept().await {
        let (listener, tls) = (Arc::clone(&listener), tls.clone());
        tokio::spawn(async move {
            match tls {
                None => serve(stream, listener).await,
                // TLS itself reports a failed handshake to the caller.
                Some(tls) => {
                    if let Ok(stream) = tls.accept(stream).await {
                        serve(stream, listener).await;
                    }
                }
            }
        });
    }
}

async fn serve(stream: impl Stream, listener: Arc<Listener>) {
    let (mut goaway, mut broken) = (listener.goaway.subscribe(), listener.broken.subscribe());
    let service = TowerToHyperService::new(grpc::routes(listener));
    let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let mut is_closing = false;
    loop {
        tokio::select! {
            _ = &mut connection => return,
            _ = broken.changed() => return,
            _ = goaway.changed(), if !is_closing => {
                is_closing = true;
                connection.as_mut().graceful_shutdown();
            }
        }
    }
}

impl Listener {
    /// Counts a call and applies it, with any fault that is due.
    async fn apply_with_fault<T>(
        &self,
        apply: impl FnOnce(&mut FakeLedger) -> Answer<T>,
    ) -> Answer<T> {
        let fault = {
            let mut faults = lock(&self.faults);
            faults.calls += 1;
            faults.once.pop_front().or(faults.always)
        };
        match fault {
            None => self.apply(apply),
            Some(Fault::LoseReply) => {
                let _ = self.apply(apply);
                self.broken.send_modify(|count| *count += 1);
                std::future::pending().await
            }
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::HangAfter) => {
                let _ = self.apply(apply);
                std::future::pending().await
            }
            Some(Fault::Moved) => {
                let _ = self.apply(apply);
                self.has_moved.store(true, Ordering::Relaxed);
                std::future::pending().await
            }
            Some(Fault::Slow(span)) => {
                let answer = self.apply(apply);
                tokio::time::sleep(span).await;
                answer
            }
            Some(Fault::Fail(code, reason, outcome)) => {
                Err(status(code, reason, outcome, "a fault of the test", None))
            }
            Some(Fault::NotLeader(leader)) => {
                let leader = lock(&self.shared.addresses).get(leader).map(Endpoint::to_string);
                let message = "another node leads";
                Err(status(Code::Unavailable, "NOT_LEADER", Outcome::NotDone, message, leader))
            }
        }
    }

    fn apply<T>(&self, apply: impl FnOnce(&mut FakeLedger) -> Answer<T>) -> Answer<T> {
        let answer = apply(&mut lock(&self.shared.ledger));
        self.shared.changed.notify_waiters();
        answer
    }
}

impl Listener {
    async fn serve_clock(&self, metadata: &MetadataMap) -> Answer<v1::ClockReply> {
        if self.has_moved.swap(false, Ordering::Relaxed) {
            self.broken.send_modify(|count| *count += 1);
            std::future::pending::<()>().await;
        }
        // The subject is the whole authorization header, so that tests can check it.
        let bearer = metadata.get("authorization").and_then(|value| value.to_str().ok());
        let subject = bearer.unwrap_or("tester").to_owned();
        self.apply(|ledger| Ok(ledger.clock(subject)))
    }

    async fn acquire_or_wait(&self, request: v1::AcquireRequest) -> Answer<v1::AcquireReply> {
        let hold = Duration::from_millis(request.hold_open_ms.into());
        let hold_timer = tokio::time::sleep(hold);
        tokio::pin!(hold_timer);
        let first = self.apply_with_fault(|ledger| ledger.acquire(&request)).await?;
        let is_queued = |reply: &v1::AcquireReply| {
            matches!(reply.outcome, Some(v1::acquire_reply::Outcome::Queued(_)))
        };
        let mut reply = first.clone();
        while self.shared.holds_open.load(Ordering::Relaxed) && is_queued(&reply) {
            tokio::select! {
                // Reply with the timestamp at which the request was queued, as a node does.
                () = &mut hold_timer => return Ok(first),
                () = self.shared.changed.notified() => {}
                // A lease may expire without any notification.
                () = tokio::time::sleep(Duration::from_millis(20)) => {}
            }
            reply = lock(&self.shared.ledger).acquire(&request)?;
        }
        Ok(reply)
    }
}

/// Builds a status in the form that `licensing.proto` documents.
fn status(
    code: Code,
    reason: &str,
    outcome: Outcome,
    message: &str,
    leader: Option<String>,
) -> Status {
    let outcome = match outcome {
        Outcome::Refused => "refused",
        Outcome::NotDone => "not-done",
        Outcome::Unknown => "unknown",
    };
    let metadata = [
        ("outcome".to_owned(), outcome.to_owned()),
        ("leader".to_owned(), leader.unwrap_or_default()),
    ];
    let mut details = ErrorDetails::with_error_info(reason, wire::ERROR_DOMAIN, metadata);
    if reason == "OVERLOADED" {
        details.set_retry_info(Some(Duration::from_millis(500)));
    }
    Status::with_error_details(code, message, details)
}

/// A [`Connector`] that uses plain TCP, without TLS.
#[derive(Debug, Clone, Copy)]
pub struct Plaintext;

impl Connector for Plaintext {
    fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> Connecting<'a> {
        Box::pin(async move {
            let stream = TcpStream::connect((endpoint.host(), endpoint.port())).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

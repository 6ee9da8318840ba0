//! HTTP/2 connections, each shared by many calls.
//!
//! A connection reports whether a failed request was sent, which distinguishes *not done* from
//! *unknown*. A connection never reconnects. The pool dials a new one, which may reach another
//! node behind a balancer.

pub(crate) mod fallback;
mod load;
mod pool;
mod recovery;

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use common::code::Code;
use common::detail::Detail;
use http::HeaderValue;
use http::header::AUTHORIZATION;
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use license::product::WallTime;
use pki::OutOfDate as _;
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tonic::body::Body;

pub(crate) use self::load::{DELAY_QUERY_INTERVAL, Load};
pub(crate) use self::pool::Connections;
use super::connect::{Connector, Misconfigured, Progress};
use super::session::Session;
use super::tls_alert::{AlertWatcher, CertificateRejected, is_about_identity};
use crate::types::endpoints::Endpoint;
use crate::types::error::{
    ConnectionError, Failure, Outcome, Reason, certificate_rejected, describe, find,
};
use crate::types::log::debug;

/// The class of a call, which selects one of the two connections to an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Calls that are answered at once.
    Short,
    /// Acquires that long-poll. They must not use up the HTTP/2 streams that renewals need.
    Waiting,
}

impl Lane {
    /// Returns the interval and the timeout of HTTP/2 pings.
    fn keep_alive(self) -> (Duration, Duration) {
        match self {
            // Calls send their own probes, and a large site has thousands of idle connections.
            Self::Short => (Duration::from_secs(20), Duration::from_secs(20)),
            Self::Waiting => (Duration::from_secs(2), Duration::from_secs(2)),
        }
    }
}

/// The remedy for an untrusted certificate. A signed-in user has no CA file, and gets another.
pub(super) const CHECK_THE_CA: &str = " (check that the CA file is the CA of that cluster; behind a \
    balancer, check that every node lists it under [proxy] trusted)";

/// Builds the failure for a TLS handshake that failed on the client's side, usually because
/// the server's certificate is not trusted. No request was sent.
fn untrusted_certificate(cause: &str) -> Failure {
    let message =
        format!("this client does not accept the server's certificate: {cause}{CHECK_THE_CA}");
    Failure::new(Outcome::NotDone, Reason::Untrusted, message)
}

/// Builds the failure for a server certificate that is not valid at this machine's time.
/// Either the certificate or the clock may be wrong.
fn out_of_date(cause: &CertificateError) -> Failure {
    let show = |time: &UnixTime| WallTime(time.as_secs().saturating_mul(1_000).cast_signed());
    let fact = match cause {
        CertificateError::NotValidYetContext { time, not_before } => {
            format!(
                "is valid from {}, and this machine's clock shows {}",
                show(not_before),
                show(time)
            )
        }
        CertificateError::ExpiredContext { time, not_after } => {
            format!("expired at {}, and this machine's clock shows {}", show(not_after), show(time))
        }
        _ => "is not valid by this machine's clock".to_owned(),
    };
    let message = format!(
        "the server's certificate {fact}; correct the clock, or if it is right, ask the license \
         administrator to check the server's clock or renew the certificate"
    );
    Failure::new(Outcome::NotDone, Reason::Untrusted, Detail::CertificateDate.tag(message))
}

/// The headers that every call sends to an agent, such as which of its servers to use.
type AgentHeaders = Arc<[(&'static str, HeaderValue)]>;

/// A handle to an HTTP/2 connection. Clones share the connection.
#[derive(Clone)]
pub(crate) struct Connection {
    sender: http2::SendRequest<Body>,
    authorization: Option<HeaderValue>,
    /// The person on whose behalf an operator's calls are made.
    person: Option<HeaderValue>,
    agent_headers: AgentHeaders,
    /// The cluster header of the latest response, shared by all connections of a client.
    cluster: Arc<Mutex<Option<HeaderValue>>>,
    /// The number of replies so far. A connection that answers other calls is slow, not dead.
    reply_count: Arc<AtomicU64>,
    rejection: CertificateRejected,
    session: Arc<Session>,
    /// The lock that lets one call at a time probe a silent connection. It holds the reply count
    /// at the last failed probe.
    probe_lock: Arc<tokio::sync::Mutex<Option<u64>>>,
    /// A number that identifies the connection in its pool.
    generation: u64,
    opened: Instant,
    /// The runtime that drives the connection.
    runtime: Handle,
}

impl Connection {
    pub(crate) fn reply_count(&self) -> u64 {
        self.reply_count.load(Ordering::Relaxed)
    }

    pub(crate) fn age(&self) -> Duration {
        self.opened.elapsed()
    }

    /// Counts a reply that `call` did not count, such as one on the session stream.
    pub(crate) fn count_reply(&self) {
        self.reply_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the session, the stream that carries the connection's short calls.
    pub(crate) fn session(&self) -> Arc<Session> {
        Arc::clone(&self.session)
    }

    /// Spawns a task on the connection's runtime.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// Returns a handle without the session. The session uses it, to avoid a reference cycle.
    pub(crate) fn without_session(&self) -> Self {
        Self { session: Arc::default(), ..self.clone() }
    }

    /// Returns a handle whose replies are not counted. A hung node may still answer clock probes,
    /// and the client must abandon it anyway.
    pub(crate) fn uncounted(&self) -> Self {
        Self { reply_count: Arc::default(), ..self.clone() }
    }

    /// Returns a handle that names the person on whose behalf an operator's calls are made.
    pub(crate) fn acting_for(self, person: Option<HeaderValue>) -> Self {
        Self { person, ..self }
    }

    /// Acquires the probe lock, so that only one call at a time probes the connection.
    pub(crate) async fn lock_probe(&self) -> tokio::sync::MutexGuard<'_, Option<u64>> {
        self.probe_lock.lock().await
    }
}

impl tower::Service<http::Request<Body>> for Connection {
    type Response = http::Response<Incoming>;
    type Error = ConnectionError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, ConnectionError>> + Send>>;

    /// Is always ready, because the generated client would turn an error here into an unknown
    /// outcome. On a closed connection, `call` reports that the request was not sent.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if let Some(token) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, token.clone());
        }
        if let Some(person) = &self.person {
            request.headers_mut().insert(wire::PERSON_HEADER, person.clone());
        }
        for (name, value) in self.agent_headers.iter() {
            request.headers_mut().insert(*name, value.clone());
        }
        let sending = self.sender.try_send_request(request);
        let (reply_count, cluster) = (Arc::clone(&self.reply_count), Arc::clone(&self.cluster));
        let rejection = self.rejection.clone();
        Box::pin(async move {
            let response = sending.await.map_err(|mut error| match error.take_message() {
                Some(_) => not_sent(&rejection),
                None => match rejection.why() {
                    Some(alert) => ConnectionError::CertificateRejected(alert),
                    None => ConnectionError::Broken(error.into_error()),
                },
            })?;
            reply_count.fetch_add(1, Ordering::Relaxed);
            if let Some(header) = response.headers().get(wire::CLUSTER_HEADER) {
                *crate::types::lock(&cluster) = Some(header.clone());
            }
            Ok(response)
        })
    }
}

/// Returns the error for an unsent request, with the server's alert if there was one.
fn not_sent(rejection: &CertificateRejected) -> ConnectionError {
    rejection.why().map_or(ConnectionError::NotSent, ConnectionError::CertificateRejected)
}

/// Connects, and spawns the task that drives the connection until it ends.
async fn dial(
    connector: &dyn Connector,
    endpoint: Endpoint,
    lane: Lane,
    progress: &Progress,
) -> Result<(http2::SendRequest<Body>, CertificateRejected), Failure> {
    let stream =
        connector.connect_reporting(&endpoint, progress).await.map_err(|error| {
            match find::<rustls::Error>(&error) {
                Some(rustls::Error::InvalidMessage(_)) => speaks_no_tls(&endpoint),
                Some(rustls::Error::AlertReceived(alert)) if is_about_identity(*alert) => {
                    certificate_rejected(*alert)
                }
                Some(
                    rustls::Error::PeerIncompatible(_)
                    | rustls::Error::AlertReceived(
                        AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure,
                    ),
                ) => speaks_older_tls(&endpoint),
                Some(error @ rustls::Error::InvalidCertificate(cause))
                    if error.is_out_of_date() =>
                {
                    out_of_date(cause)
                }
                Some(cause) => untrusted_certificate(&cause.to_string()),
                None if find::<Misconfigured>(&error).is_some() => {
                    Failure::new(Outcome::NotDone, Reason::Untrusted, error.to_string())
                }
                None if progress.is_accepted() && is_closed(&error) => closed_at_once(&endpoint),
                None => unreachable(&endpoint, &with_hint(&error, std::env::consts::OS)),
            }
        })?;
    let stream = AlertWatcher::new(stream);
    let rejection = stream.rejection();
    let (ping_interval, ping_timeout) = lane.keep_alive();
    let (sender, driver) = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(ping_interval)
        .keep_alive_timeout(ping_timeout)
        // h2 would expire reset streams by the system clock, which is not injected. So keep none.
        // A late reply on such a stream gets another reset instead.
        .max_concurrent_reset_streams(0)
        .max_local_error_reset_streams(None)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|error| unreachable(&endpoint, &describe(&error)))?;
    // The task ends when the connection closes, or when all handles are dropped and the last call
    // has finished.
    tokio::spawn(async move {
        if let Err(error) = driver.await {
            debug!(%endpoint, error = %describe(&error), "connection ended");
        }
    });
    Ok((sender, rejection))
}

/// Builds the failure for a port without TLS: another service, or a node's health listener.
fn speaks_no_tls(endpoint: &Endpoint) -> Failure {
    let message = format!(
        "the server at {endpoint} does not speak TLS: give the client port (listen.client of a \
         node, listen of a balancer), not the health port; for a local agent, unset TRINE_CA and \
         the credentials"
    );
    Failure::new(Outcome::NotDone, Reason::Untrusted, message)
}

fn speaks_older_tls(endpoint: &Endpoint) -> Failure {
    let message = format!(
        "TLS 1.3 is needed, and {endpoint} or a proxy on the way does not offer it; exempt this \
         server from TLS inspection, or enable TLS 1.3 on the proxy"
    );
    Failure::new(Outcome::NotDone, Reason::Untrusted, message).because(Code::TlsVersion)
}

fn is_closed(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

fn closed_at_once(endpoint: &Endpoint) -> Failure {
    let message = format!(
        "{endpoint} cannot be reached: it accepts connections and closes them (the server may have \
         too many connections from this machine, or a balancer may have no node)"
    );
    Failure::new(Outcome::NotDone, Reason::Unreachable, message)
}

/// Formats the error. macOS 15 reports a missing Local Network permission as "No route to host",
/// so that case gets a hint.
fn with_hint(error: &std::io::Error, os: &str) -> String {
    if os != "macos" || error.kind() != std::io::ErrorKind::HostUnreachable {
        return error.to_string();
    }
    format!(
        "{error}; allow this application in System Settings > Privacy & Security > Local Network"
    )
}

fn unreachable(endpoint: &Endpoint, why: &str) -> Failure {
    let message = format!(
        "{endpoint} cannot be reached: {why} (check the address and that the server \
         is running)"
    );
    Failure::new(Outcome::NotDone, Reason::Unreachable, message)
}

/// Returns the scheme and authority of every request, regardless of the address that was dialed.
pub(crate) fn origin() -> http::Uri {
    http::Uri::from_static("https://trine")
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{ConnectionRefused, HostUnreachable};

    #[test]
    fn no_route_on_a_mac_names_the_privacy_setting() {
        let has_hint = |kind, os| super::with_hint(&From::from(kind), os).contains("Local Network");
        assert!(has_hint(HostUnreachable, "macos"));
        assert!(!has_hint(HostUnreachable, "linux") && !has_hint(ConnectionRefused, "macos"));
    }
}

//! The listener of the client and peer ports: limits, PROXY header, TLS handshake and identity.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dial::probe;
use futures_util::future::BoxFuture;
use ledger::command::Route;
use pki::{IdentityError, Summary, Trust};
use rustls::ServerConfig;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_rustls::TlsAcceptor;
use trine_os::watchdog;

use super::handshakes::{HandshakePermit, Handshakes};
use super::proxy::{self, Forwarded, ProxyError};
use super::slots::{Slot, address_key};
use super::{Announced, ClientThreads, Connection, Incoming, Slots};
use crate::base::activity::{Activity, Served};
use crate::base::certificates::wall;
use crate::base::config::Network;
use crate::base::throttle::Throttle;
use crate::net::identity::{FromProxy, Peer};
use crate::net::listener::tcp::LateListener;
use crate::net::revocable_stream::Guarded;

/// A caller in the handshake queue gets its first signal (see [`Announced`]) after this time, well
/// before its connect timeout.
const FIRST_SIGNAL: Duration = Duration::from_millis(200);
/// The time between further signals, and from the last one until the connection is closed.
const SIGNAL_EVERY: Duration = Duration::from_secs(8);

/// The settings of a TLS listener, which decide what connections it accepts.
#[derive(Debug, Clone)]
pub struct Door {
    /// The server's certificates, and whether a client certificate is required.
    pub tls: Arc<ServerConfig>,
    /// The trusted proxies. Only connections from these networks may start with a PROXY header.
    pub proxies: Arc<[Network]>,
    /// The timeout for the PROXY header and the handshake. Time in the handshake queue is excluded.
    pub handshake: Duration,
    /// The trust store. A connection ends when its certificate is revoked there.
    pub trust: Trust,
    /// Whether this is the peer listener, which accepts only nodes. A removed node gets a few
    /// connections, to learn that it was removed.
    pub nodes_only: bool,
    /// The connection limits.
    pub slots: Slots,
}

/// A TLS listener with the settings of a [`Door`].
#[derive(Debug)]
pub struct TlsIncoming {
    listener: LateListener,
    settings: Door,
    /// One task for each connection that has not finished its handshake. Each has a deadline.
    handshake_tasks: JoinSet<Option<Connection>>,
    warnings: Arc<Warnings>,
    handshakes: Option<Handshakes>,
    runtime: Option<Handle>,
    activity: Activity,
    /// Registered by the first call of `accept`.
    watched: Option<watchdog::Loop>,
}

#[derive(Debug, Default)]
struct Warnings {
    proxy: Throttle,
    expired: Throttle,
}

/// Why the listener closed a connection.
#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error("it was a probe, and got its answer")]
    Probe,
    #[error("the handshake did not finish within {} ms", .0.as_millis())]
    TooSlow(Duration),
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error("it got no turn under limits.handshakes_per_second")]
    HandshakeRate,
    #[error("it had sent nothing, and another connection needed its place")]
    Evicted,
    #[error("its address has too many connections")]
    TooManyFromAddress,
    #[error(
        "it presented no certificate, and such connections already use a quarter of the connection limit"
    )]
    TooManyAnonymous,
    #[error("it comes from a removed node that has reached its connection limit")]
    TooManyFromRemovedNode,
    #[error("its certificate is not a node's")]
    NoNode,
    #[error("TLS handshake: {0}")]
    Handshake(std::io::Error),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl Refused {
    /// Returns the label in `trine_connections_refused_total`.
    fn reason(&self) -> &'static str {
        match self {
            Self::Probe => "probe",
            Self::TooSlow(_) => "timeout",
            Self::Proxy(_) => "proxy_header",
            Self::HandshakeRate => "handshake_rate",
            Self::Evicted => "evicted",
            Self::TooManyFromAddress => "address_limit",
            Self::TooManyAnonymous => "anonymous_limit",
            Self::TooManyFromRemovedNode => "gone_limit",
            Self::NoNode => "no_node",
            Self::Handshake(_) => "handshake",
            Self::Identity(_) => "identity",
        }
    }
}

impl TlsIncoming {
    /// Accepts connections from `listener` with these `settings`.
    pub fn new(listener: impl Into<LateListener>, settings: Door) -> Self {
        let (handshake_tasks, warnings) = Default::default();
        Self {
            listener: listener.into(),
            settings,
            handshake_tasks,
            warnings,
            handshakes: None,
            runtime: None,
            activity: Activity::new(),
            watched: None,
        }
    }

    /// Serves on these threads. Call it before [`Self::handshakes_per_second`].
    pub(crate) fn on(self, threads: &ClientThreads) -> Self {
        Self { runtime: Some(threads.handle().clone()), ..self }
    }

    /// Records its probes and handshakes in `activity`.
    pub(crate) fn with_activity(self, activity: &Activity) -> Self {
        Self { activity: activity.clone(), ..self }
    }

    /// Starts at most `rate` TLS handshakes a second. Call it inside a runtime.
    pub fn handshakes_per_second(self, rate: NonZeroU32) -> Self {
        let runtime = self.runtime();
        let _runtime_guard = runtime.enter();
        Self { handshakes: Some(Handshakes::per_second(rate)), ..self }
    }

    fn spawn_handshake(&mut self, stream: TcpStream, from: SocketAddr) {
        // Over the limit, close the socket without reading. An error reply would need a handshake.
        let Some(slot) = self.settings.slots.take() else { return };
        let (settings, warnings) = (self.settings.clone(), self.warnings.clone());
        let (handshakes, activity) = (self.handshakes.clone(), self.activity.clone());
        self.handshake_tasks.spawn(async move {
            match settings.establish(stream, from, slot, &warnings, handshakes.as_ref()).await {
                Ok(connection) => {
                    activity.note(Served::Handshake);
                    Some(connection)
                }
                Err(Refused::Probe) => {
                    activity.note(Served::Probe);
                    None
                }
                Err(refused) => {
                    settings.slots.refused(refused.reason());
                    let listener = settings.slots.listener().name();
                    tracing::debug!(%from, listener, %refused, "connection refused");
                    None
                }
            }
        });
    }
}

impl Incoming for TlsIncoming {
    fn listen(&mut self) -> io::Result<()> {
        self.listener.listen().map(drop)
    }

    fn runtime(&self) -> Handle {
        self.runtime.clone().unwrap_or_else(Handle::current)
    }

    fn accept(&mut self) -> BoxFuture<'_, Connection> {
        Box::pin(async {
            loop {
                self.watched.get_or_insert_with(watchdog::Loop::register).turned();
                tokio::select! {
                    () = sleep(watchdog::TURN_MAX) => {}
                    Some(joined) = self.handshake_tasks.join_next() => {
                        if let Ok(Some(connection)) = joined {
                            return connection;
                        }
                    }
                    (stream, from) = self.listener.accept() => self.spawn_handshake(stream, from),
                }
            }
        })
    }
}

async fn wait_for_permit(
    handshakes: &Handshakes,
    stream: &mut Announced,
    address: IpAddr,
) -> Result<Option<HandshakePermit>, Refused> {
    let mut permit = pin!(handshakes.acquire(address_key(address)));
    let mut pause = FIRST_SIGNAL;
    loop {
        tokio::select! {
            biased;
            _ = stream.tcp().ready(trine_os::HANGUP) => return Err(Refused::HandshakeRate),
            permit = &mut permit => return Ok(permit),
            () = sleep(pause) => pause = SIGNAL_EVERY,
        }
        if !stream.signal() {
            return Err(Refused::HandshakeRate);
        }
    }
}

impl Door {
    /// Reads any PROXY header, and answers a probe. Returns the client's address and route, and
    /// whether the client has sent a byte.
    async fn first_bytes(
        &self,
        stream: &mut TcpStream,
        from: SocketAddr,
        slot: &mut Slot,
        warnings: &Throttle,
    ) -> Result<(IpAddr, Route, bool), Refused> {
        let mut address = from.ip().to_canonical();
        let is_balancer = self.proxies.iter().any(|network| network.contains(address));
        // In a wide trusted network, as in Kubernetes, applications may use the nodes directly.
        let is_inside = self.proxies.iter().any(|it| !it.is_host() && it.contains(address));
        let is_usual = self.proxies.is_empty() || is_inside;
        let mut route = if is_usual { Route::Usual } else { Route::PastBalancers };
        if is_balancer
            && proxy::header_follows(stream).await
            && let Forwarded::For(client) = proxy::read_header(stream).await?
        {
            (address, route) = (client.to_canonical(), Route::Usual);
        }
        if !slot.count_address(address) {
            return Err(Refused::TooManyFromAddress);
        }
        // A PROXY header that is not allowed here is only logged. TLS then rejects it with an
        // alert, which tells the client more than a reset.
        if proxy::header_follows(stream).await && warnings.allows() {
            let remedy = match (self.nodes_only, is_balancer) {
                (true, _) => "the peer port takes none; point the balancer at the client port",
                (_, true) => "it follows another; let only the balancer next to the nodes send one",
                _ => {
                    "if this is your balancer, add its address to [proxy] trusted and restart the node"
                }
            };
            tracing::warn!(from = %from.ip().to_canonical(), "refused a PROXY header: {remedy}");
        }
        let mut first = [0];
        let length = stream.peek(&mut first).await.unwrap_or(0);
        if probe::begins(&first[..length]) {
            probe::answer(stream).await;
            return Err(Refused::Probe);
        }
        Ok((address, route, length == 1))
    }

    /// Reads any PROXY header, runs the TLS handshake and identifies the peer, within the limits.
    async fn establish(
        &self,
        mut stream: TcpStream,
        from: SocketAddr,
        mut slot: Slot,
        warnings: &Warnings,
        handshakes: Option<&Handshakes>,
    ) -> Result<Connection, Refused> {
        let too_slow = |_| Refused::TooSlow(self.handshake);
        let deadline = Instant::now() + self.handshake;
        let activity = slot.activity().clone();
        let first_bytes = self.first_bytes(&mut stream, from, &mut slot, &warnings.proxy);
        let (address, route, has_begun) = tokio::select! {
            biased;
            () = activity.evicted() => return Err(Refused::Evicted),
            first = timeout_at(deadline, first_bytes) => first.map_err(too_slow)??,
        };
        // A caller in the queue or in its handshake is not idle.
        let _handshake = activity.begin_call();
        let (mut stream, queued) = (Announced::new(stream), Instant::now());
        // A caller that closed without a byte, such as a TCP health check, needs no permit.
        let permit = match handshakes.filter(|_| has_begun) {
            Some(handshakes) => {
                let _counted = self.slots.handshake_waits();
                wait_for_permit(handshakes, &mut stream, address).await?
            }
            None => None,
        };
        let deadline = deadline + queued.elapsed();
        // Boxed, so that a caller in the queue does not hold the memory of a handshake.
        let handshake = Box::pin(TlsAcceptor::from(self.tls.clone()).accept(stream));
        let stream = match permit {
            Some(permit) => {
                self.slots.handshake_began();
                timeout_at(deadline, permit.run(handshake)).await
            }
            None => timeout_at(deadline, handshake).await,
        };
        let stream = stream.map_err(too_slow)?.map_err(|error| {
            let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
            if let Some(expired) = tls.and_then(|tls| self.trust.take_expired(tls)) {
                slot.note_certificate(&expired, address);
                if let Ok(identity) = &expired.identity
                    && warnings.expired.allows()
                {
                    let expires = wall(expired.expires);
                    tracing::warn!(%identity, from = %address, %expires, "refused an expired certificate");
                }
            }
            Refused::Handshake(error)
        })?;
        let chain = stream.get_ref().1.peer_certificates();
        let leaf = chain.and_then(<[_]>::first).map(Summary::of).transpose()?;
        let identity = leaf.as_ref().map(|leaf| leaf.identity.clone()).transpose()?;
        leaf.iter().for_each(|leaf| slot.note_certificate(leaf, address));
        let certificate = leaf.as_ref().map(|leaf| leaf.fingerprint);
        if identity.is_none() && !slot.count_anonymous() {
            return Err(Refused::TooManyAnonymous);
        }
        if self.nodes_only {
            let node = identity.as_ref().and_then(pki::Identity::node_id).ok_or(Refused::NoNode)?;
            let is_revoked =
                certificate.is_some_and(|fingerprint| self.trust.is_revoked(&fingerprint));
            let is_removed = self.trust.is_gone(node) || is_revoked;
            if is_removed && !slot.count_removed(node) {
                return Err(Refused::TooManyFromRemovedNode);
            }
        }
        // A node that was admitted with a revoked certificate needs the stream for one reply.
        let unrevoked = certificate.filter(|fingerprint| !self.trust.is_revoked(fingerprint));
        let guard = unrevoked.map(|fingerprint| (fingerprint, self.trust.clone()));
        let stream = Guarded::new(stream, guard).named(leaf);
        // A wide trusted network, as in Kubernetes, also contains clients. An address in it is not
        // a proxy's own if it came from a PROXY header.
        let is_forwarded = address != from.ip().to_canonical();
        let is_proxy = |it: &Network| it.contains(address) && (it.is_host() || !is_forwarded);
        let from_proxy = self.proxies.iter().any(is_proxy).then_some(FromProxy);
        let peer = Peer { address, identity, certificate };
        Ok(Connection { from_proxy, route, ..Connection::counted(stream, peer, slot) })
    }
}

//! The connections to the other nodes.
//!
//! There are two for each peer: one for Raft and one for all other calls. A burst of forwarded
//! requests therefore never delays a Raft heartbeat.

mod backoff;
mod forwarder;

use std::collections::BTreeMap;
use std::error::Error;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::sync::{Semaphore, watch};
use tonic::metadata::{Binary, MetadataMap, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use wire::peer::PresentRequest;
use wire::peer::peer_client::PeerClient;
use wire::peer_v2::reporter_client::ReporterClient;
use wire::peer_v2::witness_client::WitnessClient;

use self::backoff::BackoffDialer;
pub(crate) use self::forwarder::{FORWARDED_MAX, Forwarder};
use crate::net::listener::Stream;
use crate::peer::handshake::origin::Origin;
use crate::peer::links::Links;

/// The future that [`Dial::dial`] returns.
pub type Dialing = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send>>;

/// Opens streams to other nodes: TCP with mutual TLS in production, or the simulator's network.
pub trait Dial: Send + Sync + 'static {
    /// Connects to `address`, and verifies that the node there is `id`.
    fn dial(&self, id: u64, address: &str) -> Dialing;
}

/// A client of one peer.
pub type Client = PeerClient<InterceptedService<Channel, Introduction>>;

/// The random id of one process of a node. It changes with each restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Incarnation(pub [u8; 16]);

impl Incarnation {
    /// The gRPC metadata key that carries the caller's incarnation id.
    const KEY: &str = "trine-incarnation-bin";

    /// Returns the incarnation id in a call's metadata, if there is a valid one.
    pub(crate) fn shown(metadata: &MetadataMap) -> Option<Self> {
        Self::from_wire(&metadata.get_bin(Self::KEY)?.to_bytes().ok()?)
    }

    pub(crate) fn from_wire(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    pub(crate) fn to_wire(self) -> Vec<u8> {
        self.0.to_vec()
    }
}

/// A gRPC interceptor that adds this process's incarnation id to every call.
#[derive(Debug, Clone)]
pub struct Introduction(MetadataValue<Binary>);

impl Interceptor for Introduction {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert_bin(Incarnation::KEY, self.0.clone());
        Ok(request)
    }
}

/// Longest message a peer may send: an append of many batches, or a chunk of a snapshot.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The timeout for connecting to a peer.
const CONNECT_MAX: Duration = Duration::from_millis(500);

/// The timeout of a link probe. A healthy peer answers much sooner.
const PROBE_MAX: Duration = Duration::from_secs(1);

/// The interval and the usual timeout of HTTP/2 keepalive pings.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// The gRPC clients for the other nodes, by node id. Clones share them.
///
/// The peers come from the configuration until the cluster is formed. After that they come from
/// Raft's membership, which can change at run time. If both name a node, the configured address is
/// used, because an operator may have moved the node.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    own: u64,
    configured: BTreeMap<u64, String>,
    dial: Arc<dyn Dial>,
    introduction: Introduction,
    clients: RwLock<BTreeMap<u64, PeerClients>>,
    links: Links,
    /// The latest notice from a peer that this node was removed from the cluster.
    removal_notice: watch::Sender<Option<RemovalNotice>>,
}

/// A peer's notice that this node was removed from the cluster.
#[derive(Debug, Clone)]
pub(crate) struct RemovalNotice {
    /// The peer's cluster and restore epoch, or `None` if its build does not report them.
    pub(crate) by: Option<Origin>,
    /// The peer's message, for the operator.
    pub(crate) told: String,
}

struct PeerClients {
    address: String,
    raft: Client,
    calls: Client,
    witness: WitnessClient<Channel>,
    reporter: ReporterClient<Channel>,
    forwarder: Forwarder,
    /// Held during a probe.
    probing: Arc<Semaphore>,
}

impl Peers {
    /// Creates clients for the configured `members` (id and peer address) except `own`. They
    /// connect on first use, and identify this process as `incarnation`.
    pub fn new(
        own: u64,
        members: impl IntoIterator<Item = (u64, String)>,
        dial: Arc<dyn Dial>,
        incarnation: Incarnation,
    ) -> Self {
        let inner = Inner {
            own,
            configured: members.into_iter().collect(),
            dial,
            introduction: Introduction(MetadataValue::from_bytes(&incarnation.0)),
            clients: RwLock::default(),
            links: Links::default(),
            removal_notice: watch::Sender::new(None),
        };
        let configured = inner.configured.clone();
        let peers = Self { inner: Arc::new(inner) };
        peers.set_peers(configured);
        peers
    }

    /// Returns the ids of the other nodes, in ascending order.
    pub fn ids(&self) -> Vec<u64> {
        self.clients().keys().copied().collect()
    }

    /// Replaces the set of peers with `nodes` (id and peer address).
    pub(crate) fn set_peers(&self, nodes: impl IntoIterator<Item = (u64, String)>) {
        let others = nodes.into_iter().filter(|(id, _)| *id != self.inner.own);
        let others: BTreeMap<_, _> = others.collect();
        let mut clients = self.inner.clients.write().unwrap_or_else(PoisonError::into_inner);
        clients.retain(|id, _| others.contains_key(id));
        for (id, address) in others {
            self.insert_peer(&mut clients, id, address);
        }
    }

    /// Adds a peer, or updates its address.
    pub(crate) fn meet(&self, id: u64, address: &str) {
        let mut clients = self.inner.clients.write().unwrap_or_else(PoisonError::into_inner);
        self.insert_peer(&mut clients, id, address.to_owned());
    }

    fn insert_peer(
        &self,
        clients: &mut BTreeMap<u64, PeerClients>,
        id: u64,
        reported_address: String,
    ) {
        let address = self.inner.configured.get(&id).cloned().unwrap_or(reported_address);
        // An open connection is kept while its address is the same.
        if id == self.inner.own
            || clients.get(&id).is_some_and(|clients| clients.address == address)
        {
            return;
        }
        // Raft has its own retry timing, so its connection does not use `BackoffDialer`.
        let raft = self.visit(id, &address);
        let backoff_dialer = Arc::new(BackoffDialer::new(self.inner.dial.clone()));
        let channel = channel(id, address.clone(), backoff_dialer, KEEP_ALIVE);
        let witness = WitnessClient::new(channel.clone());
        let reporter = ReporterClient::new(channel.clone());
        let forwarder = Forwarder::new(channel.clone(), self.inner.introduction.clone());
        let calls = client(channel, self.inner.introduction.clone());
        let probing = Arc::new(Semaphore::new(1));
        clients.insert(
            id,
            PeerClients { address, raft, calls, witness, reporter, forwarder, probing },
        );
    }

    /// Tests whether a new connection to the peer can be opened.
    pub(crate) async fn reach(&self, id: u64) -> io::Result<()> {
        let address = self.clients().get(&id).map(|clients| clients.address.clone());
        let address = address.ok_or_else(|| io::Error::other("it is not a peer"))?;
        let dialed = tokio::time::timeout(CONNECT_MAX, self.inner.dial.dial(id, &address)).await;
        let timed_out = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer in time"));
        dialed.unwrap_or_else(timed_out).map(drop)
    }

    /// Tests the link to a peer, one call at a time. This also keeps Raft's connection open on a
    /// follower, so that an election needs no handshake.
    pub(crate) async fn probe(self, id: u64) {
        let peer = self.clients().get(&id).map(|peer| (peer.raft.clone(), peer.probing.clone()));
        let Some((mut client, probing)) = peer else { return };
        let Ok(_probing) = probing.try_acquire() else { return };
        let answer = tokio::time::timeout(PROBE_MAX, client.present(PresentRequest {})).await;
        if matches!(answer, Ok(Ok(_))) {
            self.links().answered_by(id);
        }
    }

    pub(crate) fn links(&self) -> &Links {
        &self.inner.links
    }

    /// Returns the client for Raft messages.
    pub(crate) fn raft(&self, id: u64) -> Option<Client> {
        self.clients().get(&id).map(|clients| clients.raft.clone())
    }

    /// Returns a client with a new connection, and its address. The client reaches the process
    /// that listens there now, whereas an open connection may lead to an earlier one.
    pub(crate) fn new_connection(&self, id: u64) -> Option<(Client, String)> {
        let address = self.clients().get(&id)?.address.clone();
        Some((self.visit(id, &address), address))
    }

    /// Returns a client with a new connection for a transfer over a slow link. Its keepalive pings
    /// wait behind the transfer's data, so they may take `timeout`.
    pub(crate) fn for_slow_transfer(&self, id: u64, timeout: Duration) -> Option<Client> {
        let address = self.clients().get(&id)?.address.clone();
        let channel = channel(id, address, self.inner.dial.clone(), timeout);
        Some(client(channel, self.inner.introduction.clone()))
    }

    /// Returns the client for general calls, which does not use Raft's connection.
    pub(crate) fn calls(&self, id: u64) -> Option<Client> {
        self.clients().get(&id).map(|clients| clients.calls.clone())
    }

    /// Returns the client that forwards commands to the leader.
    pub(crate) fn forwarder(&self, id: u64) -> Option<Forwarder> {
        self.clients().get(&id).map(|clients| clients.forwarder.clone())
    }

    /// Returns the client for grant proofs and content keys.
    pub(crate) fn witness(&self, id: u64) -> Option<WitnessClient<Channel>> {
        self.clients().get(&id).map(|clients| clients.witness.clone())
    }

    /// Returns the client for signed reports.
    pub(crate) fn reporter(&self, id: u64) -> Option<ReporterClient<Channel>> {
        self.clients().get(&id).map(|clients| clients.reporter.clone())
    }

    /// Returns a client with its own connection. The node need not be a known peer.
    pub(crate) fn visit(&self, id: u64, address: &str) -> Client {
        let (dial, introduction) = (self.inner.dial.clone(), self.inner.introduction.clone());
        client(channel(id, address.to_owned(), dial, KEEP_ALIVE), introduction)
    }

    /// Records the removal notice in `status`, if it has one.
    pub(crate) fn record_removal_notice(&self, status: &Status) {
        if let Some(by) = status.metadata().get(REMOVAL_KEY) {
            let by = by.to_str().ok().and_then(Origin::read);
            let told = status.message().to_owned();
            self.inner.removal_notice.send_replace(Some(RemovalNotice { by, told }));
        }
    }

    /// Subscribes to notices that this node was removed from the cluster.
    pub(crate) fn removal_notice(&self) -> watch::Receiver<Option<RemovalNotice>> {
        self.inner.removal_notice.subscribe()
    }

    fn clients(&self) -> RwLockReadGuard<'_, BTreeMap<u64, PeerClients>> {
        self.inner.clients.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The metadata key that marks a removal notice. Its value is the sender's origin.
const REMOVAL_KEY: &str = "trine-sent-away";

/// Returns the error that tells a former member of its removal. `why` is for its operator.
pub(crate) fn removed_status(by: Origin, why: impl Into<String>) -> Status {
    let mut status = Status::permission_denied(why);
    let by = by.to_string().try_into().expect("an origin is hex digits and a dot");
    status.metadata_mut().insert(REMOVAL_KEY, by);
    status
}

fn channel(id: u64, address: String, dial: Arc<dyn Dial>, ping_timeout: Duration) -> Channel {
    let connector = tower::service_fn(move |_| {
        let dialing = dial.dial(id, &address);
        async move { dialing.await.map(TokioIo::new) }
    });
    // The connector knows the address; this one only names the peer in `:authority`.
    Endpoint::from_static("http://peer")
        .connect_timeout(CONNECT_MAX)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(ping_timeout)
        .keep_alive_while_idle(true)
        // h2 expires its records of reset streams by the system clock, not by the injected one.
        // So keep no records. A late reply on a canceled stream is then answered with a reset.
        .http2_max_concurrent_reset_streams(0)
        .http2_max_local_error_reset_streams(None)
        .connect_with_connector_lazy(connector)
}

fn client(channel: Channel, introduction: Introduction) -> Client {
    PeerClient::with_interceptor(channel, introduction)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Returns whether `status` means that the request never left this node.
pub(crate) fn never_sent(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<tonic::ConnectError>())
}

/// Returns whether the connection was refused: the host is up, but no process listens.
pub(crate) fn is_refused(status: &Status) -> bool {
    causes(status)
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Returns whether the peer sent `status`, as opposed to a failure of the connection.
pub(crate) fn is_answer(status: &Status) -> bool {
    causes(status).next().is_none()
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |cause| {
        let cause: &(dyn Error + 'static) = *cause;
        cause.source()
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// A dialer whose connection attempts never complete.
    struct HangingDialer;

    impl Dial for HangingDialer {
        fn dial(&self, _: u64, _: &str) -> Dialing {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_peer_has_at_most_one_probe_in_flight() {
        let members = [2, 3].map(|node| (node, format!("node-{node}:22451")));
        let peers = Peers::new(1, members, Arc::new(HangingDialer), Incarnation([1; 16]));
        let mut first = std::pin::pin!(peers.clone().probe(2));
        assert!(first.as_mut().now_or_never().is_none(), "the first probe is in flight");
        for _ in 0..1_000 {
            assert!(
                peers.clone().probe(2).now_or_never().is_some(),
                "a second probe returns at once"
            );
        }
        let mut other = std::pin::pin!(peers.clone().probe(3));
        assert!(other.as_mut().now_or_never().is_none(), "another peer is probed independently");
        first.await;
        assert!(
            peers.clone().probe(2).now_or_never().is_none(),
            "a new probe starts after the first"
        );
    }
}

//! Three nodes in this process, with in-memory listeners. A test chooses each caller's identity.

use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use enrollment::Enrolled;
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use license::container::Container;
use license::product::{ActId, NodeId, WallTime};
use license::rand_core::UnwrapErr;
use node::base::certificates::Certificates;
use node::base::clock::Clock;
use node::base::config::{Config, Limits};
use node::base::entropy::Entropy;
use node::base::telemetry::Metrics;
use node::net::identity::Peer;
use node::net::listener::{Connection, Incoming, Stream};
use node::peer::pool::{Dial, Dialing};
use node::raft::{Endpoints, seeded};
use node::server::node::{Listeners, Setup, World};
use node::store::sim_disk::Platter;
use pki::{Authority, ContainerSubject, Pem, UnixTime, Validity};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::io::DuplexStream;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};
use wire::v1;
use wire::v1::cluster_client::ClusterClient;

/// The identity of the operator who forms the cluster.
pub(crate) const OPERATOR: &str = "trine://operator/ana";

/// When the nodes started, in seconds since 1970.
pub(crate) const STARTED: u64 = 1_800_000_000;

/// A handle that delivers connections to one listener.
pub(crate) type ConnectionSender = mpsc::Sender<Connection>;

/// The handles of one running node.
#[derive(Clone)]
pub(crate) struct Doors {
    pub(crate) clients: ConnectionSender,
    pub(crate) peers: ConnectionSender,
    pub(crate) metrics: Arc<Metrics>,
    /// Shuts the node down.
    pub(crate) stop: Arc<Notify>,
}

/// A listener that accepts connections from a channel.
struct ChannelListener(mpsc::Receiver<Connection>);

impl Incoming for ChannelListener {
    fn accept(&mut self) -> BoxFuture<'_, Connection> {
        Box::pin(async {
            match self.0.recv().await {
                Some(connection) => connection,
                None => std::future::pending().await,
            }
        })
    }
}

/// A clock that starts at [`STARTED`] at the given instant, and follows tokio's time.
pub(crate) struct SinceStart(pub(crate) Instant);

impl Clock for SinceStart {
    fn boot(&self) -> Duration {
        self.0.elapsed() + Duration::from_secs(1)
    }

    fn wall(&self) -> WallTime {
        let millis =
            i64::try_from(self.0.elapsed().as_millis()).expect("the elapsed time fits into an i64");
        WallTime(i64::try_from(STARTED).expect("a date") * 1_000 + millis)
    }
}

struct SeededEntropy(Mutex<StdRng>);

impl Entropy for SeededEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        use rand::Rng as _;
        self.0.lock().unwrap_or_else(PoisonError::into_inner).fill_bytes(bytes);
    }
}

/// Connects one node to the peer listeners of the others.
struct PeerNetwork {
    own: u64,
    all_nodes: Arc<OnceLock<Vec<Doors>>>,
}

impl Dial for PeerNetwork {
    fn dial(&self, id: u64, _: &str) -> Dialing {
        let target =
            self.all_nodes.get().and_then(|all_nodes| all_nodes.get(id as usize - 1)).cloned();
        let caller = format!("trine://peer/node-{}", self.own);
        Box::pin(async move {
            let target = target.ok_or(io::ErrorKind::ConnectionRefused)?;
            Ok(Box::new(knock(&target.peers, Some(&caller)).await?) as Box<dyn Stream>)
        })
    }
}

/// Opens a stream to a listener, as if the caller's certificate had this identity.
pub(crate) async fn knock(
    listener: &ConnectionSender,
    identity: Option<&str>,
) -> io::Result<DuplexStream> {
    let (near, far) = tokio::io::duplex(64 * 1024);
    let identity = identity.map(|uri| uri.parse().expect("an identity"));
    let peer = Peer { address: Ipv4Addr::LOCALHOST.into(), identity, certificate: None };
    listener
        .send(Connection::new(far, peer))
        .await
        .map_err(|_| io::ErrorKind::ConnectionRefused)?;
    Ok(near)
}

/// Opens a gRPC channel to a listener, as if the caller's certificate had this identity.
pub(crate) async fn connect(
    listener: &ConnectionSender,
    identity: Option<&'static str>,
) -> Channel {
    connect_as(Endpoint::from_static("http://trine"), listener, identity).await
}

/// Like [`connect`], with the HTTP/2 settings of `endpoint`.
pub(crate) async fn connect_as(
    endpoint: Endpoint,
    listener: &ConnectionSender,
    identity: Option<&'static str>,
) -> Channel {
    let listener = listener.clone();
    let connector = tower::service_fn(move |_: http::Uri| {
        let listener = listener.clone();
        async move { knock(&listener, identity).await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector(connector).await.expect("a connection")
}

struct Chain(Vec<Vec<u8>>);

impl Enrolled for Chain {
    fn chain(&self) -> Result<Vec<Vec<u8>>, String> {
        Ok(self.0.clone())
    }
}

pub(crate) fn limits() -> Limits {
    let example = include_str!("../../../../deploy/node.example.toml");
    Config::parse(example, "node.toml".as_ref()).expect("the example configuration is valid").limits
}

pub(crate) fn validity() -> Validity {
    let from = UnixTime::since_unix_epoch(Duration::from_secs(STARTED - 60));
    Validity::starting(from, Duration::from_secs(20 * 365 * 24 * 3_600))
}

/// Starts three nodes, without forming a cluster.
pub(crate) fn nodes() -> Vec<Doors> {
    nodes_within(limits())
}

/// Like [`nodes`], with these limits.
pub(crate) fn nodes_within(limits: Limits) -> Vec<Doors> {
    let authority = Authority::create("works", validity()).expect("an authority");
    let container = |_| Container::create(ActId(7), &mut UnwrapErr(rand::rngs::SysRng));
    nodes_of(limits, &authority, [(); 3].map(container), (Arc::new(SinceStart(Instant::now())), 0))
}

/// Like [`nodes_within`], with this CA, these containers, and this clock and seed.
pub(crate) fn nodes_of(
    limits: Limits,
    authority: &Authority,
    containers: [Container; 3],
    (clock, seed): (Arc<dyn Clock>, u64),
) -> Vec<Doors> {
    let all_nodes = Arc::new(OnceLock::new());
    let start =
        |(id, it)| node((id, it), limits, authority, all_nodes.clone(), (clock.clone(), seed));
    let all: Vec<Doors> = (1..).zip(containers).map(start).collect();
    assert!(all_nodes.set(all.clone()).is_ok(), "the nodes are set only once");
    all
}

fn node(
    (id, container): (u64, Container),
    limits: Limits,
    authority: &Authority,
    all_nodes: Arc<OnceLock<Vec<Doors>>>,
    (clock, seed): (Arc<dyn Clock>, u64),
) -> Doors {
    let (to_clients, clients) = mpsc::channel(1);
    let (to_peers, peers) = mpsc::channel(1);
    let (_, health) = mpsc::channel(1);
    let member = |id: u64| {
        let at = |port: u16| format!("node-{id}:{port}");
        (NodeId(id), Endpoints { peer: at(1), client: at(2) })
    };
    let setup = Setup {
        id: NodeId(id),
        members: (1..=3).map(member).collect(),
        replaces: Vec::new(),
        hosting: license::hosting::Hosting::Cluster,
        ca: authority.ca().clone(),
        vendor_roots: Vec::new(),
        limits,
        snapshots: node::base::config::Snapshots::default(),
        engine: "memory",
        data: None,
        proxies: Vec::new(),
        sync: Default::default(),
    };
    let chain = certify(authority, &container, id);
    let metrics = Arc::new(Metrics::new("memory"));
    let world = World {
        clock,
        entropy: Arc::new(SeededEntropy(Mutex::new(StdRng::seed_from_u64(seed ^ id)))),
        boot: [1; 16],
        disk: Platter::new().open(),
        container,
        enrolled: Arc::new(Chain(chain)),
        dial: Arc::new(PeerNetwork { own: id, all_nodes }),
        client_dial: None,
        accounts: None,
        metrics: metrics.clone(),
        certificates: Certificates::none(),
        onlooker: Box::new(drop),
    };
    let listeners = Listeners {
        clients: Box::new(ChannelListener(clients)),
        peers: Box::new(ChannelListener(peers)),
        health: Box::new(ChannelListener(health)),
    };
    let stop = Arc::<Notify>::default();
    let stopped = stop.clone().notified_owned();
    tokio::spawn(seeded(id, async move {
        let ended = node::server::node::run(setup, world, listeners, Box::pin(stopped)).await;
        assert!(ended.is_ok(), "node-{id} ended: {ended:?}");
    }));
    Doors { clients: to_clients, peers: to_peers, metrics, stop }
}

fn certify(authority: &Authority, container: &Container, node: u64) -> Vec<Vec<u8>> {
    let identity = container.identity();
    let (serial, key) = (identity.serial().to_string(), identity.key().to_spki_der());
    let subject = ContainerSubject { node, serial: &serial, key: &key };
    let chain = authority.certify_container(&subject, validity()).expect("a certificate");
    pki::container_chain(Pem::new("the chain", chain.as_bytes())).expect("it is PEM")
}

/// Forms the cluster. Returns the secret of a bearer token for the application `robot`.
pub(crate) async fn form(nodes: &[Doors]) -> String {
    let mut first = ClusterClient::new(connect(&nodes[0].clients, Some(OPERATOR)).await);
    first.init(v1::InitRequest {}).await.expect("the cluster is formed");
    let wanted = v1::IssueTokenRequest { subject: "robot".to_owned(), lifetime_ms: 3_600_000 };
    // Only the leader issues a token, and only once heartbeats have set the cluster date.
    for _ in 0..200 {
        for node in nodes {
            let mut node = ClusterClient::new(connect(&node.clients, Some(OPERATOR)).await);
            if let Ok(issued) = node.issue_token(Request::new(wanted.clone())).await {
                return issued.into_inner().secret;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("no node issued a token in time");
}

//! Simulated TCP. A plaintext identity preamble replaces TLS.
//!
//! The caller first writes the length and text of its identity, and the listener trusts it.
//! Other tests cover real certificates.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use node::net::identity::Peer;
use node::net::listener::proxy::{Forwarded, read_header};
use node::net::listener::{Connection, Incoming, Stream};
use node::peer::pool::{Dial, Dialing};
use pki::Identity;
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf, ReadHalf};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::{Channel, Endpoint};
use trine_client::connect::{Connecting, Connector};
use turmoil::net::{TcpListener, TcpStream};
use wire::peer::BuildReply;
use wire::peer::peer_client::PeerClient;

use crate::faults::firewall::{Filtered, Firewall};

/// The nodes' port for applications and operators.
pub(crate) const CLIENT_PORT: u16 = 22_450;
/// The nodes' port for each other.
pub(crate) const PEER_PORT: u16 = 22_451;
/// The prefix of the balancers' host names.
pub(crate) const BALANCER: &str = "balancer-";
/// The port for health checks.
pub(crate) const HEALTH_PORT: u16 = 22_452;

/// The connect timeout. Connecting is much faster, but a crashed host never answers.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The host name of the virtual IP, which moves between the balancers.
pub(crate) const VIRTUAL: &str = "trine";

/// Name resolution: the names that are redirected to another host, and the hosts that hold the
/// virtual IP. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Addresses {
    routes: Arc<Mutex<Routes>>,
    pub(crate) firewall: Firewall,
}

#[derive(Default)]
struct Routes {
    /// The host that each redirected name resolves to.
    redirects: BTreeMap<String, String>,
    /// The holders of the virtual IP: usually one balancer, at times both or none.
    holders: Vec<String>,
    /// The holders according to the callers' ARP caches, which may be stale.
    arp_cache: Vec<String>,
    /// If set, replaces the highest feature level that nodes report to each other.
    level_reported: Option<u16>,
}

impl Addresses {
    /// Makes nodes appear to each other as older builds, so that the cluster forms at `level`.
    pub(crate) fn report_level(&self, level: Option<u16>) {
        self.routes().level_reported = level;
    }

    /// Resolves `name` to `machine` from now on.
    pub(crate) fn redirect(&self, name: &str, machine: &str) {
        self.routes().redirects.insert(name.to_owned(), machine.to_owned());
    }

    /// Moves the virtual IP to `machines`, and updates all ARP caches.
    pub(crate) fn move_virtual_ip(&self, machines: Vec<String>) {
        let mut routes = self.routes();
        routes.holders.clone_from(&machines);
        routes.arp_cache = machines;
    }

    /// Moves the virtual IP to `machines`, and leaves the ARP caches stale.
    pub(crate) fn move_virtual_ip_without_arp(&self, machines: Vec<String>) {
        self.routes().holders = machines;
    }

    /// Returns the hosts that hold the virtual IP.
    pub(crate) fn holders(&self) -> Vec<String> {
        self.routes().holders.clone()
    }

    /// Resolves `name` for client number `caller`. If two hosts hold the virtual IP, the number
    /// picks one. Returns `None` if no host holds it, or if the caller's ARP entry is stale.
    fn resolve(&self, name: &str, caller: usize) -> Option<String> {
        let routes = self.routes();
        if name != VIRTUAL {
            return Some(routes.redirects.get(name).map_or(name, String::as_str).to_owned());
        }
        let cached_holder = routes.arp_cache.get(caller % routes.arp_cache.len().max(1))?;
        routes.holders.contains(cached_holder).then(|| cached_holder.clone())
    }

    /// Returns `false` if `name` is the virtual IP and has moved from `machine` to another host.
    fn still_resolves_to(&self, name: &str, machine: &str) -> bool {
        let routes = self.routes();
        name != VIRTUAL || routes.holders.is_empty() || routes.holders.iter().any(|h| h == machine)
    }

    fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection to a name, reset when the name has moved to another machine.
struct Routed {
    stream: Filtered<TcpStream>,
    name: String,
    machine: String,
    addresses: Addresses,
}

impl Routed {
    fn check(&self) -> io::Result<()> {
        match self.addresses.still_resolves_to(&self.name, &self.machine) {
            true => Ok(()),
            false => Err(io::ErrorKind::ConnectionReset.into()),
        }
    }
}

impl AsyncRead for Routed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Routed {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

pub(crate) struct Listener {
    arrived: mpsc::Receiver<Connection>,
    _listening: AbortOnDropHandle<()>,
}

impl Listener {
    /// Binds a listener that expects the identity preamble.
    pub(crate) async fn bind(port: u16) -> io::Result<Self> {
        Self::listen(port, true).await
    }

    /// Binds a listener that expects no preamble.
    pub(crate) async fn plain(port: u16) -> io::Result<Self> {
        Self::listen(port, false).await
    }

    async fn listen(port: u16, has_preamble: bool) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
        let (sender, arrived) = mpsc::channel(64);
        let listening = tokio::spawn(async move {
            while let Ok((stream, from)) = listener.accept().await {
                let sender = sender.clone();
                tokio::spawn(async move {
                    let preamble = tokio::time::timeout(
                        CONNECT_TIMEOUT,
                        read_preamble(stream, from, has_preamble),
                    );
                    if let Ok(Ok((stream, peer))) = preamble.await {
                        // The send fails if the node is stopping.
                        let _ = sender.send(Connection::new(stream, peer)).await;
                    }
                });
            }
        });
        Ok(Self { arrived, _listening: AbortOnDropHandle::new(listening) })
    }
}

impl Incoming for Listener {
    fn accept(&mut self) -> BoxFuture<'_, Connection> {
        Box::pin(async {
            match self.arrived.recv().await {
                Some(connection) => connection,
                None => std::future::pending().await,
            }
        })
    }
}

/// Reads a connection's preamble: the PROXY header if the caller is a balancer, and then the
/// client's identity.
async fn read_preamble(
    mut stream: TcpStream,
    from: SocketAddr,
    has_preamble: bool,
) -> io::Result<(TcpStream, Peer)> {
    let mut peer = Peer { address: from.ip(), identity: None, certificate: None };
    if !has_preamble {
        return Ok((stream, peer));
    }
    if turmoil::reverse_lookup(from.ip()).is_some_and(|name| name.starts_with(BALANCER)) {
        match read_header(&mut stream).await.map_err(io::Error::other)? {
            Forwarded::For(caller) => peer.address = caller,
            Forwarded::Own => {}
        }
    }
    let length = stream.read_u8().await?;
    let mut text = vec![0; usize::from(length)];
    stream.read_exact(&mut text).await?;
    let text = String::from_utf8(text).map_err(io::Error::other)?;
    peer.identity = (length > 0).then(|| text.parse()).transpose().map_err(io::Error::other)?;
    Ok((stream, peer))
}

/// Connects to `host` and sends `identity` as the preamble.
pub(crate) async fn call(
    host: &str,
    port: u16,
    identity: Option<&Identity>,
) -> io::Result<TcpStream> {
    let calling = async {
        let mut stream = TcpStream::connect((host, port)).await?;
        let text = identity.map(Identity::to_string).unwrap_or_default();
        let length = u8::try_from(text.len()).map_err(io::Error::other)?;
        stream.write_all(&[&[length], text.as_bytes()].concat()).await?;
        Ok(stream)
    };
    tokio::time::timeout(CONNECT_TIMEOUT, calling).await.unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("{host}:{port} did not answer")))
    })
}

/// A node's dialer for peer connections.
pub(crate) struct PeerDial(pub(crate) Identity, pub(crate) Addresses);

impl Dial for PeerDial {
    fn dial(&self, _: u64, address: &str) -> Dialing {
        let (identity, addresses) = (self.0.clone(), self.1.clone());
        let machine = self.1.resolve(address.split(':').next().unwrap_or_default(), 0);
        Box::pin(async move {
            let machine = machine.ok_or(io::ErrorKind::HostUnreachable)?;
            let path = (identity.node_id(), machine.clone(), PEER_PORT);
            let calling = call(&machine, PEER_PORT, Some(&identity));
            let stream = addresses.firewall.connect(path, calling).await?;
            if addresses.routes().level_reported.is_some() {
                let (reader, writer) = tokio::io::split(stream);
                let stream = tokio::io::join(OlderBuild(reader, addresses), writer);
                return Ok(Box::new(stream) as Box<dyn Stream>);
            }
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

/// Rewrites the level in a peer's `BuildReply`, while [`Addresses::report_level`] is in effect.
struct OlderBuild(ReadHalf<Filtered<TcpStream>>, Addresses);

impl AsyncRead for OlderBuild {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.0).poll_read(cx, buffer);
        if let Some(level) = self.1.routes().level_reported {
            let build = node::cluster::version::ours();
            let (version, highest_level) =
                (build.version.to_string(), build.highest.number().into());
            let (real, bytes) =
                (BuildReply { version, highest_level }.encode_to_vec(), buffer.filled_mut());
            if let Some(at) = bytes.windows(real.len()).position(|window| window == real) {
                bytes[at + real.len() - 1] = level as u8;
            }
        }
        read
    }
}

/// A client's connector to the nodes and the balancers.
pub(crate) struct Caller {
    /// `None` for a client with a token.
    identity: Option<Identity>,
    addresses: Addresses,
    number: usize,
}

impl Caller {
    /// Creates a connector. `number` picks the balancer while both hold the virtual IP.
    pub(crate) fn new(identity: Option<Identity>, addresses: Addresses, number: usize) -> Self {
        Self { identity, addresses, number }
    }
}

impl Connector for Caller {
    fn connect<'a>(&'a self, endpoint: &'a trine_client::Endpoint) -> Connecting<'a> {
        Box::pin(async move {
            let name = endpoint.host().to_owned();
            let Some(machine) = self.addresses.resolve(&name, self.number) else {
                tokio::time::sleep(CONNECT_TIMEOUT).await;
                return Err(io::ErrorKind::HostUnreachable.into());
            };
            let path = (None, machine.clone(), endpoint.port());
            let calling = call(&machine, endpoint.port(), self.identity.as_ref());
            let stream = self.addresses.firewall.connect(path, calling).await?;
            let addresses = self.addresses.clone();
            let routed = Routed { stream, name, machine, addresses };
            Ok(Box::new(routed) as Box<dyn trine_client::connect::Stream>)
        })
    }
}

/// Connects to the peer listener of `node` with the identity of `as_node`.
pub(crate) async fn peer(
    node: u64,
    as_node: u64,
) -> Result<PeerClient<Channel>, Box<dyn std::error::Error>> {
    Ok(PeerClient::new(
        channel(super::nodes::node_name(node), PEER_PORT, Identity::node(as_node)?).await?,
    ))
}

/// Opens a gRPC channel to `host` without the client library.
pub(crate) async fn channel(
    host: String,
    port: u16,
    identity: Identity,
) -> Result<Channel, tonic::transport::Error> {
    let connector = tower::service_fn(move |_: http::Uri| {
        let (host, identity) = (host.clone(), identity.clone());
        async move { call(&host, port, Some(&identity)).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://machine")
        // As on the nodes' own connections. HTTP/2 would expire reset streams by the real clock.
        .http2_max_concurrent_reset_streams(0)
        .http2_max_local_error_reset_streams(None)
        .connect_with_connector(connector)
        .await
}

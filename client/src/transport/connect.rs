//! Connectors, which open byte streams: TLS to a cluster, or plaintext to a local agent.
//! Tests and simulators can inject their own [`Connector`].

use std::future::{Future, poll_fn};
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use pki::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;

use super::hosted::HostedAccount;
use crate::stores::identity::Files;
use crate::types::endpoints::Endpoint;

mod deferred;
pub(crate) mod local;
mod progress;
mod proxy;

#[doc(hidden)]
pub use crate::types::proxy::Proxy;
#[doc(hidden)]
pub use progress::Progress;

/// A setting that the user must correct before any server can be reached.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Misconfigured(pub(crate) String);

/// A byte stream to a node.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// The future that [`Connector::connect`] returns.
pub type Connecting<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'a>>;

/// A way to open connections. An implementation needs no timeout, because the caller sets one.
pub trait Connector: Send + Sync + 'static {
    /// Opens a connection to `endpoint` that is ready for the HTTP/2 handshake.
    fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> Connecting<'a>;

    /// Like [`connect`](Self::connect), and reports its stages to a [`Progress`].
    #[doc(hidden)]
    fn connect_reporting<'a>(&'a self, endpoint: &'a Endpoint, _: &'a Progress) -> Connecting<'a> {
        self.connect(endpoint)
    }

    /// Like [`connect`](Self::connect), but fails unless the server authenticates as the given
    /// node. The default implementation always fails.
    fn connect_to_node<'a>(&'a self, _endpoint: &'a Endpoint, _node: u64) -> Connecting<'a> {
        Box::pin(async { Err(io::Error::other("this connection cannot authenticate a node")) })
    }

    /// Returns whether a bearer token may be sent over these connections. If not, the client treats
    /// the server as a local agent.
    fn carries_credentials(&self) -> bool {
        true
    }

    /// Returns whether the latest connection was accepted and has not completed its handshake.
    fn is_in_handshake(&self) -> bool {
        false
    }

    /// Returns whether the host name came from DNS discovery and did not resolve.
    #[doc(hidden)]
    fn is_wrong_guess(&self) -> bool {
        false
    }

    /// Returns the same connector behind a proxy, or `None` if it cannot use one.
    #[doc(hidden)]
    fn through(self: Arc<Self>, _proxy: Proxy) -> Option<Arc<dyn Connector>> {
        None
    }
}

/// An ALPN protocol name that no server selects. It tells a busy balancer that it may route the
/// connection to a follower.
const ANY_NODE: &[u8] = b"trine-any-node";

/// A connector for TLS over TCP. The server's certificate must have the cluster's
/// [name](pki::SERVER_NAME), regardless of the address that was dialed.
pub struct Tls {
    config: TlsConnector,
    name: ServerName<'static>,
    /// The files with the client certificate and the trusted CAs, if they come from files.
    files: Option<Arc<Files>>,
    /// Replaces the configuration, the name and the proxy of a signed-in client.
    hosted: Option<Arc<HostedAccount>>,
    proxy: Option<Proxy>,
    routes: proxy::Routes,
    resolver: dial::Resolver,
    source: Option<IpAddr>,
    is_in_handshake: AtomicBool,
    /// `Some` if the host name came from DNS discovery. It is `true` if the last lookup failed.
    is_wrong_guess: Option<AtomicBool>,
}

impl Tls {
    /// Creates a connector. `config` has the trusted CAs and any client certificate.
    pub fn new(config: Arc<rustls::ClientConfig>) -> Self {
        let (files, hosted, proxy, resolver, source, is_in_handshake) = Default::default();
        Self {
            config: config.into(),
            name: pki::server_name(),
            files,
            hosted,
            proxy,
            routes: Default::default(),
            resolver,
            source,
            is_in_handshake,
            is_wrong_guess: None,
        }
    }

    /// Records whether the host name is a guess, which means that it came from DNS discovery.
    pub(crate) fn guessing(self, is_guess: bool) -> Self {
        Self { is_wrong_guess: is_guess.then(AtomicBool::default), ..self }
    }

    /// Connects from this local address instead of the system's choice.
    pub fn source(self, source: IpAddr) -> Self {
        Self { source: Some(source), ..self }
    }

    /// Creates a connector that reloads `files` before each connection.
    pub(crate) fn from_files(files: Arc<Files>) -> Result<Self, pki::CredentialError> {
        let config = pki::client_config(&files.trust, files.client_certificate.as_ref())?;
        Ok(Self { files: Some(files), ..Self::new(config) })
    }

    pub(crate) fn for_hosted(hosted: Arc<HostedAccount>) -> Result<Self, pki::CredentialError> {
        Ok(Self {
            hosted: Some(hosted),
            ..Self::new(pki::client_config(&pki::Trust::nobody(), None)?)
        })
    }

    async fn dial(
        &self,
        endpoint: &Endpoint,
        progress: Option<&Progress>,
    ) -> io::Result<tokio::net::TcpStream> {
        progress.inspect(|progress| progress.set_resolving(true));
        let addresses = self.resolver.addresses(endpoint.host(), endpoint.port()).await;
        progress.inspect(|progress| progress.set_resolving(false));
        if let Some(is_wrong) = &self.is_wrong_guess {
            is_wrong.store(addresses.is_err(), Ordering::Relaxed);
        }
        dial::first(addresses?, |to| dial::connect_from(self.source, to)).await
    }

    async fn open(
        &self,
        endpoint: &Endpoint,
        node: Option<u64>,
        progress: Option<&Progress>,
    ) -> io::Result<Box<dyn Stream>> {
        self.is_in_handshake.store(false, Ordering::Relaxed);
        self.files.as_deref().into_iter().for_each(Files::refresh);
        let (config, name, proxy) = match &self.hosted {
            Some(hosted) => hosted.route(endpoint)?,
            None => (self.config.clone(), self.name.clone(), self.proxy.clone()),
        };
        let proxy = self.routes.choose(endpoint, proxy);
        let mut tcp = match &proxy {
            Some(proxy) => {
                self.dial(&proxy.address(), progress).await.map_err(|error| proxy.failed(&error))?
            }
            None => self.dial(endpoint, progress).await?,
        };
        self.is_in_handshake.store(true, Ordering::Relaxed);
        progress.inspect(|progress| progress.accepted());
        if let Some(proxy) = &proxy {
            tcp = proxy.tunnel(tcp, endpoint).await?;
        }
        let mut protocols = config.config().alpn_protocols.clone();
        if !protocols.is_empty() && progress.is_some_and(Progress::takes_any_node) {
            protocols.push(ANY_NODE.to_vec());
        }
        let mut handshake = config.with_alpn(protocols).connect(name, tcp);
        let mut has_yielded = false;
        let handshake = poll_fn(|cx| {
            // A node that queues the handshake signals this by sending the first three bytes of its
            // reply early, one at a time.
            if let (Some(progress), Some(tcp)) = (progress, handshake.get_ref())
                && let Poll::Ready(Ok(length)) = tcp.poll_peek(cx, &mut ReadBuf::new(&mut [0; 4]))
            {
                if (1..=3).contains(&length) {
                    progress.queued();
                } else if !std::mem::replace(&mut has_yielded, true) {
                    // Yield once, so that renewals waiting for this thread run first. The node then
                    // sees this process's lag, even if a timer had already scheduled this task.
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
            Pin::new(&mut handshake).poll(cx)
        });
        let tls = handshake.await?;
        self.routes.connected(endpoint, proxy.is_some());
        self.is_in_handshake.store(false, Ordering::Relaxed);
        let chain = tls.get_ref().1.peer_certificates();
        let is_foreign = |files: &Files| !files.is_under_cluster_ca(chain.unwrap_or_default());
        if let Some(node) = node
            && (pki::peer_of(chain) != Ok(node) || self.files.as_deref().is_some_and(is_foreign))
        {
            let problem = format!(
                "the certificate at {endpoint} is not node-{node}'s from the CA that issued yours"
            );
            return Err(io::Error::other(rustls::Error::General(problem)));
        }
        Ok(Box::new(tls))
    }
}

impl Connector for Tls {
    fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> Connecting<'a> {
        Box::pin(self.open(endpoint, None, None))
    }

    fn connect_reporting<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        progress: &'a Progress,
    ) -> Connecting<'a> {
        Box::pin(self.open(endpoint, None, Some(progress)))
    }

    fn connect_to_node<'a>(&'a self, endpoint: &'a Endpoint, node: u64) -> Connecting<'a> {
        Box::pin(self.open(endpoint, Some(node), None))
    }

    fn is_in_handshake(&self) -> bool {
        self.is_in_handshake.load(Ordering::Relaxed)
    }

    fn is_wrong_guess(&self) -> bool {
        self.is_wrong_guess.as_ref().is_some_and(|it| it.load(Ordering::Relaxed))
    }

    fn through(self: Arc<Self>, proxy: Proxy) -> Option<Arc<dyn Connector>> {
        let (files, source) = (self.files.clone(), self.source);
        let direct = Self::new(Arc::clone(self.config.config()));
        Some(Arc::new(Self { files, source, proxy: Some(proxy), ..direct }))
    }
}

/// A connector that accepts only the node with the given id.
pub(crate) struct OnlyNode(pub(crate) Arc<dyn Connector>, pub(crate) u64);

impl Connector for OnlyNode {
    fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> Connecting<'a> {
        self.0.connect_to_node(endpoint, self.1)
    }

    fn carries_credentials(&self) -> bool {
        self.0.carries_credentials()
    }

    fn through(self: Arc<Self>, proxy: Proxy) -> Option<Arc<dyn Connector>> {
        Some(Arc::new(Self(Arc::clone(&self.0).through(proxy)?, self.1)))
    }
}

//! How a connection comes about: TLS to a cluster, plaintext to a local agent. A simulator or a
//! test brings its own.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use pki::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::endpoints::Endpoint;
use crate::identity::Files;

pub(crate) mod local;

/// A byte stream to a node.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// What [`Connector::connect`] returns.
pub type Connecting<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'a>>;

/// Opens connections. Deadlines are the caller's: a connect may hang.
pub trait Connector: Send + Sync + 'static {
    /// Opens one to `endpoint`, ready for HTTP/2.
    fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> Connecting<'a>;

    /// Like [`connect`](Self::connect), but fails unless the server proves to be this node.
    fn connect_to_node<'a>(&'a self, _endpoint: &'a Endpoint, _node: u64) -> Connecting<'a> {
        Box::pin(async { Err(io::Error::other("this connection cannot authenticate a node")) })
    }

    /// Whether a bearer token may be sent over these connections.
    fn carries_credentials(&self) -> bool {
        true
    }
}

/// TLS over TCP. The server must show the cluster's name, whatever address was dialed.
pub struct Tls {
    config: TlsConnector,
    name: ServerName<'static>,
    /// What the configuration shows and believes, where that is in files.
    files: Option<Files>,
    resolver: dial::Resolver,
}

impl Tls {
    /// Dials with this configuration, which says whom to trust and who we are.
    pub fn new(config: Arc<rustls::ClientConfig>) -> Self {
        let (files, resolver) = Default::default();
        Self { config: config.into(), name: pki::server_name(), files, resolver }
    }

    /// Dials with what these files hold at that moment.
    pub(crate) fn from_files(files: Files) -> Result<Self, pki::CredentialError> {
        let config = pki::client_config(&files.trust, files.shown.as_ref())?;
        Ok(Self { files: Some(files), ..Self::new(config) })
    }

    async fn open(&self, endpoint: &Endpoint, node: Option<u64>) -> io::Result<Box<dyn Stream>> {
        self.files.iter().for_each(Files::refresh);
        let tcp = self.resolver.connect(endpoint.host(), endpoint.port()).await?;
        let tls = self.config.connect(self.name.clone(), tcp).await?;
        let chain = tls.get_ref().1.peer_certificates();
        let is_foreign = |files: &Files| !files.is_under_cluster_ca(chain.unwrap_or_default());
        if let Some(node) = node
            && (pki::peer_of(chain) != Ok(node) || self.files.as_ref().is_some_and(is_foreign))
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
        Box::pin(self.open(endpoint, None))
    }

    fn connect_to_node<'a>(&'a self, endpoint: &'a Endpoint, node: u64) -> Connecting<'a> {
        Box::pin(self.open(endpoint, Some(node)))
    }
}

/// Restricts a connector to one node.
pub(crate) struct OnlyNode(pub(crate) Arc<dyn Connector>, pub(crate) u64);

impl Connector for OnlyNode {
    fn connect<'a>(&'a self, endpoint: &'a Endpoint) -> Connecting<'a> {
        self.0.connect_to_node(endpoint, self.1)
    }

    fn carries_credentials(&self) -> bool {
        self.0.carries_credentials()
    }
}

//! The HTTP server, with TLS and connection limits.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ConnectInfo;
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{self, JoinSet};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tower::Layer;

use crate::ConfigError;

const CONNECTIONS_MAX: usize = 512;
const PER_ADDRESS_MAX: usize = 128;
const HEADER_BYTES_MAX: usize = 64 << 10;
/// For the TLS handshake and for each request's headers.
const START_WITHIN: Duration = Duration::from_secs(15);
/// After this a connection takes no new request, and its last one gets as long again.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(10 * 60);

/// A server certificate and its key.
#[derive(Clone)]
pub struct Tls(TlsAcceptor);

impl Tls {
    /// Reads a PEM certificate chain and a PEM key.
    ///
    /// # Errors
    /// Either is unreadable, or they do not belong together.
    pub fn new(chain: &[u8], key: &[u8]) -> Result<Self, ConfigError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty());
        let chain = chain.ok_or_else(|| ConfigError("the TLS certificate is not PEM".into()))?;
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| ConfigError("the TLS key is not an unencrypted PEM key".into()))?;
        rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key))
            .map(|config| Self(Arc::new(config).into()))
            .map_err(|error| {
                ConfigError(format!("cannot use the TLS key and certificate: {error}"))
            })
    }
}

/// Serves `router` until this future is dropped. Handlers can extract [`ConnectInfo`].
pub async fn serve(listener: TcpListener, tls: Option<Tls>, router: Router) -> Infallible {
    let mut tasks = JoinSet::new();
    let mut peers: BTreeMap<task::Id, IpAddr> = BTreeMap::new();
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            // Probably out of file descriptors, which closing connections will free.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        while let Some(ended) = tasks.try_join_next_with_id() {
            peers.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id));
        }
        let from_peer = peers.values().filter(|address| **address == peer.ip()).count();
        if peers.len() < CONNECTIONS_MAX && from_peer < PER_ADDRESS_MAX {
            let task = tasks.spawn(connection(stream, peer, tls.clone(), router.clone()));
            peers.insert(task.id(), peer.ip());
        }
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Errors are not logged: browsers drop connections routinely.
async fn connection(stream: TcpStream, peer: SocketAddr, tls: Option<Tls>, router: Router) {
    let _ = stream.set_nodelay(true);
    let stream: Box<dyn Stream> = match tls {
        None => Box::new(stream),
        Some(Tls(acceptor)) => match timeout(START_WITHIN, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => Box::new(stream),
            _ => return,
        },
    };
    let service = Extension(ConnectInfo(peer)).layer(router);
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(START_WITHIN)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(service));
    tokio::pin!(served);
    if timeout(CONNECTION_LIFETIME, served.as_mut()).await.is_err() {
        served.as_mut().graceful_shutdown();
        let _ = timeout(CONNECTION_LIFETIME, served).await;
    }
}

//! The HTTP server, with TLS and connection limits.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use axum::extract::ConnectInfo;
use axum::routing::get;
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{self, JoinSet};
use tokio::time::timeout;
use tower::Layer;

use crate::Tls;

const CONNECTIONS_MAX: usize = 512;
const PER_ADDRESS_MAX: usize = 128;
const HEADER_BYTES_MAX: usize = 64 << 10;
/// For the TLS handshake and for each request's headers.
const START_WITHIN: Duration = Duration::from_secs(15);
/// After this a connection takes no new request, and its last one gets as long again.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(10 * 60);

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

/// Adds `GET /healthz`. It needs no session and accepts any `Host`, because load balancers
/// probe by address.
pub fn with_health(router: Router) -> Router {
    router.route("/healthz", get(async || "ok\n"))
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Errors are not logged: browsers drop connections routinely.
async fn connection(stream: TcpStream, peer: SocketAddr, tls: Option<Tls>, router: Router) {
    let _ = stream.set_nodelay(true);
    let stream: Box<dyn Stream> = match tls {
        None => Box::new(stream),
        Some(tls) => match timeout(START_WITHIN, tls.acceptor().accept(stream)).await {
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

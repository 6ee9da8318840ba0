//! A test fixture: a client listener with a stub service, and clients for it.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use node::api::auth::Gate;
use node::base::clock::{Clock, SystemClock};
use node::base::config::{Config, Limits, Network};
use node::base::telemetry::{Listener, Metrics};
use node::net::http::{Bounds, Closer, closing, serve};
use node::net::identity::{Peer, application, token_digest};
use node::net::listener::{Door, Slots, TlsIncoming};
use pki::{Authority, ClientAuth, Credentials, Issued, Pem, Shown, Trust, UnixTime, Validity};
use ppp::v2::{Builder, Command, Protocol, Version};
use rustls::ClientConfig;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};
use wire::v1;
use wire::v1::licensing_client::LicensingClient;
use wire::v1::licensing_server::{Licensing, LicensingServer};

/// A timeout that turns a hanging test into a failure. No step here takes this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The handshakes per second. The rate is low enough that a few hundred callers form a queue.
const HANDSHAKES: NonZeroU32 = NonZeroU32::new(50).unwrap();

/// The only valid bearer token.
pub(crate) const SECRET: &str = "trine_0123456789abcdef";

/// A stub service that grants nothing. Its clock call returns the caller's address as the subject.
struct Echo;

#[tonic::async_trait]
impl Licensing for Echo {
    async fn clock(
        &self,
        request: Request<v1::ClockRequest>,
    ) -> Result<Response<v1::ClockReply>, Status> {
        let peer = request.extensions().get::<Peer>().expect("every request has a `Peer`");
        let subject = peer.address.to_string();
        Ok(Response::new(v1::ClockReply { cluster_time_ms: 0, subject }))
    }

    async fn acquire(
        &self,
        _: Request<v1::AcquireRequest>,
    ) -> Result<Response<v1::AcquireReply>, Status> {
        Ok(Response::new(v1::AcquireReply::default()))
    }

    async fn renew(
        &self,
        _: Request<v1::RenewRequest>,
    ) -> Result<Response<v1::RenewReply>, Status> {
        // Slow enough that a test can close the connection during the call.
        tokio::time::sleep(Duration::from_millis(300)).await;
        Ok(Response::new(v1::RenewReply::default()))
    }

    async fn release(
        &self,
        _: Request<v1::ReleaseRequest>,
    ) -> Result<Response<v1::ReleaseReply>, Status> {
        Ok(Response::new(v1::ReleaseReply::default()))
    }

    async fn cancel(
        &self,
        _: Request<v1::CancelRequest>,
    ) -> Result<Response<v1::CancelReply>, Status> {
        Ok(Response::new(v1::CancelReply::default()))
    }

    type SessionStream = futures_util::stream::Empty<Result<v1::SessionReply, Status>>;

    async fn session(
        &self,
        _: Request<Streaming<v1::SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        Err(Status::unimplemented("an echo has no sessions"))
    }
}

pub(crate) fn validity() -> Validity {
    let now = u64::try_from(SystemClock.wall().0).expect("after 1970");
    let now = UnixTime::since_unix_epoch(Duration::from_millis(now));
    Validity::starting(now, Duration::from_secs(3_600))
}

pub(crate) fn limits() -> Limits {
    let example = include_str!("../../../../deploy/node.example.toml");
    Config::parse(example, "node.toml".as_ref()).expect("the example configuration is valid").limits
}

pub(crate) fn credentials(ca: &Authority, issued: &Issued) -> Credentials {
    Credentials::parse(
        Pem::new("ca.pem", ca.pem().certificate_pem.as_bytes()),
        Pem::new("cert.pem", issued.certificate_pem.as_bytes()),
        Pem::new("key.pem", issued.key_pem.as_bytes()),
    )
    .expect("credentials")
}

pub(crate) fn trust(authority: &Authority) -> Trust {
    Trust::new(std::slice::from_ref(authority.ca())).expect("a CA")
}

pub(crate) fn certified_key(own: &Credentials) -> Shown {
    Shown::new(own).expect("a pair")
}

/// A running listener on loopback.
pub(crate) struct TestServer {
    pub(crate) address: SocketAddr,
    pub(crate) authority: Authority,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) closer: Closer,
    pub(crate) serving: tokio::task::JoinHandle<()>,
}

impl TestServer {
    pub(crate) async fn start(limits: Limits, proxies: &[&str]) -> Self {
        let bounds = Bounds::from(&limits);
        Self::start_with_bounds(bounds, limits, proxies).await
    }

    pub(crate) async fn start_with_bounds(
        bounds: Bounds,
        limits: Limits,
        proxies: &[&str],
    ) -> Self {
        Self::start_with_auth(ClientAuth::Optional, bounds, limits, proxies, None).await
    }

    pub(crate) async fn start_with_auth(
        auth: ClientAuth,
        bounds: Bounds,
        limits: Limits,
        proxies: &[&str],
        gone: Option<u64>,
    ) -> Self {
        let authority = Authority::create("works", validity()).expect("an authority");
        let trust = trust(&authority);
        trust.tell(gone.into_iter().collect());
        let issued = authority.issue_node(1, &[], validity()).expect("a certificate");
        let own = credentials(&authority, &issued);
        let metrics = Arc::new(Metrics::new("embedded"));
        let door = Door {
            tls: pki::server_config(&trust, &certified_key(&own), auth).expect("TLS"),
            proxies: proxies.iter().map(|text| Network::parse(text).expect("a network")).collect(),
            handshake: limits.handshake,
            trust: trust.clone(),
            nodes_only: gone.is_some(),
            slots: Slots::new(
                Listener::Client,
                limits.connections,
                limits.connections_per_address,
                metrics.clone(),
            ),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let service = LicensingServer::new(Echo)
            .max_decoding_message_size(limits.request_bytes.try_into().expect("a size"));
        let routes = tonic::service::Routes::new(service).into_axum_router();
        let routes = Gate::new(&limits, metrics.clone(), |digest| {
            let known = *digest == token_digest(SECRET);
            known.then(|| application("robot").expect("a name"))
        })
        .guard(routes);
        let (closer, closing) = closing();
        let incoming = TlsIncoming::new(listener, door).handshakes_per_second(HANDSHAKES);
        let serving = node::raft::spawn(serve(Box::new(incoming), routes, bounds, closing));
        Self { address, authority, metrics, closer, serving }
    }

    pub(crate) fn node(&self, id: u64) -> Credentials {
        let issued = self.authority.issue_node(id, &[], validity()).expect("a certificate");
        credentials(&self.authority, &issued)
    }

    pub(crate) fn application(&self) -> Credentials {
        let issued = self.authority.issue_application("cad", validity()).expect("a certificate");
        credentials(&self.authority, &issued)
    }

    /// Connects with the certificate `own`, and sends `preamble` before the TLS handshake.
    pub(crate) async fn client(
        &self,
        own: Option<&Credentials>,
        preamble: Vec<u8>,
    ) -> Result<LicensingClient<Channel>, tonic::transport::Error> {
        let own = own.map(certified_key);
        let tls = pki::client_config(&trust(&self.authority), own.as_ref()).expect("TLS");
        self.client_over(tls, preamble).await
    }

    /// Like [`Self::client`], with a custom TLS configuration.
    pub(crate) async fn client_over(
        &self,
        tls: Arc<ClientConfig>,
        preamble: Vec<u8>,
    ) -> Result<LicensingClient<Channel>, tonic::transport::Error> {
        let tls = TlsConnector::from(tls);
        let address = self.address;
        let connector = tower::service_fn(move |_| {
            let (tls, preamble) = (tls.clone(), preamble.clone());
            async move {
                let mut stream = TcpStream::connect(address).await?;
                stream.write_all(&preamble).await?;
                tls.connect(pki::server_name(), stream).await.map(TokioIo::new)
            }
        });
        let endpoint = Endpoint::from_static("http://trine").timeout(TIMEOUT);
        endpoint.connect_with_connector(connector).await.map(LicensingClient::new)
    }

    /// Connects like [`Self::client`], and returns the caller's address as the server sees it.
    pub(crate) async fn observed_address(
        &self,
        own: &Credentials,
        preamble: Vec<u8>,
    ) -> Result<String, String> {
        let mut client =
            self.client(Some(own), preamble).await.map_err(|error| format!("{error:?}"))?;
        let reply = client.clock(v1::ClockRequest {}).await;
        reply.map(|reply| reply.into_inner().subject).map_err(|status| format!("{status:?}"))
    }

    /// Returns the number of calls in flight.
    pub(crate) fn in_flight(&self) -> u32 {
        let text = self.metrics.text();
        let line = text.lines().find_map(|line| line.strip_prefix("trine_requests_in_flight "));
        line.and_then(|value| value.parse().ok()).expect("the metric is exported")
    }

    /// Returns the number of open connections.
    pub(crate) fn connections(&self) -> u32 {
        let text = self.metrics.text();
        let prefix = "trine_connections{listener=\"client\"} ";
        let line = text.lines().find_map(|line| line.strip_prefix(prefix));
        line.and_then(|value| value.parse().ok()).expect("the metric is exported")
    }

    /// Waits until the listener has counted a refused connection with this `reason`.
    pub(crate) async fn wait_for_refusal(&self, reason: &str) {
        let line =
            format!("trine_connections_refused_total{{listener=\"client\",reason=\"{reason}\"}} ");
        let counted = async {
            while !self.metrics.text().contains(&line) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let waited = timeout(TIMEOUT, counted).await;
        assert!(waited.is_ok(), "no refusal for {reason}:\n{}", self.metrics.text());
    }
}

/// Runs a test with a timeout, and with the seeded randomness that the node's Raft code needs.
pub(crate) fn run_test(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let result = timeout(3 * TIMEOUT, node::raft::seeded(7, test)).await;
        result.expect("the test finishes in time");
    });
}

pub(crate) fn proxy_header(source: &str) -> Vec<u8> {
    let source: SocketAddr = source.parse().expect("an address");
    let to: SocketAddr = "192.0.2.1:22450".parse().expect("an address");
    Builder::with_addresses(Version::Two | Command::Proxy, Protocol::Stream, (source, to))
        .build()
        .expect("a header")
}

//! Fixtures that reach a server through the machine's agent or through a sign-in.

use std::cell::RefCell;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use pki::{Authority, ClientAuth, Credentials, Pem, Shown, Trust, UnixTime, Validity};
use sha2::{Digest as _, Sha256};
use tokio::net::TcpListener;
use trine_activation::File;
use trine_client::clock::Clock as _;
use trine_client::connect::{Connecting, Connector, Stream};
use trine_client::{Client, Endpoint, Options};

use super::site::{MachineClock, PRODUCT};

thread_local! {
    /// The agent takes its clocks as function pointers, which cannot capture state.
    static CLOCK: RefCell<Option<Arc<MachineClock>>> = const { RefCell::new(None) };
}

fn clock() -> Arc<MachineClock> {
    CLOCK.with_borrow(|clock| clock.clone().unwrap())
}

struct Socket(axum::Router);

impl Connector for Socket {
    fn connect<'a>(&'a self, _: &'a Endpoint) -> Connecting<'a> {
        let (near, far) = tokio::io::duplex(1 << 16);
        let service = TowerToHyperService::new(self.0.clone());
        tokio::spawn(async move {
            let _ = Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(far), service)
                .await;
        });
        Box::pin(async { Ok(Box::new(near) as Box<dyn Stream>) })
    }

    fn carries_credentials(&self) -> bool {
        false
    }
}

/// Starts an agent with this client, and returns the options that reach it.
pub(super) fn agent(client: Client, machine: &Arc<MachineClock>, dir: &Path) -> Options {
    CLOCK.set(Some(machine.clone()));
    let config = agent::Config { state_dir: dir.to_owned(), ..Default::default() };
    let wall = || UNIX_EPOCH + Duration::from_millis(clock().date_ms());
    let routes = agent::rest_routes(client, &config, wall, || clock().now()).unwrap();
    Options::new(vec![Endpoint::new("agent", 1)], Arc::new(Socket(routes)))
}

/// Serves `link` with TLS on loopback, and saves a sign-in for it in `dir`.
pub(super) async fn sign_in(link: Arc<dyn Connector>, node: Endpoint, root: Vec<u8>, dir: &Path) {
    let since_2020 = UnixTime::since_unix_epoch(Duration::from_hours(50 * 365 * 24));
    let validity = Validity::starting(since_2020, Duration::from_hours(20 * 365 * 24));
    let authority = Authority::create("hosted", validity).unwrap();
    let (ca, own) =
        (&authority.pem().certificate_pem, authority.issue_node(1, &[], validity).unwrap());
    let [ca_pem, certificate, key] =
        [ca, &own.certificate_pem, &own.key_pem].map(|it| Pem::new("a file", it.as_bytes()));
    let own = Credentials::parse(ca_pem, certificate, key).unwrap();
    let (trust, shown) = (Trust::new(own.cas()).unwrap(), Shown::new(&own).unwrap());
    let config = pki::server_config(&trust, &shown, ClientAuth::Optional).unwrap();
    let tls = tokio_rustls::TlsAcceptor::from(config);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hosts = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (tls, link, node) = (tls.clone(), link.clone(), node.clone());
            tokio::spawn(async move {
                stream.set_nodelay(true)?;
                let mut far = link.connect(&node).await?;
                tokio::io::copy_bidirectional(&mut tls.accept(stream).await?, &mut far).await
            });
        }
    });
    // The same listener is a portal that never answers.
    let portal = format!("http://{hosts}");
    let account = trine_activation::sign_in::Account {
        user: "user@example.com".into(),
        customer: "Example".into(),
        device: "laptop".into(),
        products: vec![PRODUCT.into()],
        hosts,
        ca: Some(ca.clone()),
        vendor_root: File(root),
    };
    let name = format!("{:.32}.json", hex::encode(Sha256::digest(&portal)));
    let record = serde_json::json!({ "portal": portal, "token": "token", "signed_in_ms": 0, "account": account });
    std::fs::create_dir_all(dir).unwrap();
    std::fs::write(dir.join(name), record.to_string()).unwrap();
}

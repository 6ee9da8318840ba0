//! Opens connections to other nodes: TCP, and TLS that verifies the node's id.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pki::{Fingerprint, Trust};
use rustls::{CertificateError, ClientConfig, Error};
use tokio_rustls::TlsConnector;

use crate::net::listener::Stream;
use crate::net::revocable_stream::Guarded;
use crate::peer::pool::{Dial, Dialing};

/// The timeout for connecting and the TLS handshake. A healthy node needs a fraction of it.
const DIAL_MAX: Duration = Duration::from_secs(1);

/// Dials a peer over TLS, and checks that its certificate is for the expected node.
pub(super) struct TlsDial {
    tls: TlsConnector,
    trust: Trust,
    resolver: Arc<dial::Resolver>,
}

impl TlsDial {
    pub(super) fn new(tls: Arc<ClientConfig>, trust: Trust) -> Self {
        Self { tls: tls.into(), trust, resolver: Arc::default() }
    }
}

/// Dials client ports by TCP alone, for probes.
pub(super) struct ClientPortDial {
    own: u64,
    /// This node's listen address. Its advertised address may use NAT that works only from outside.
    listener: SocketAddr,
    resolver: Arc<dial::Resolver>,
}

impl ClientPortDial {
    pub(super) fn new(own: u64, listen: SocketAddr) -> Self {
        Self { own, listener: dial::from_own_host(listen), resolver: Arc::default() }
    }
}

impl Dial for ClientPortDial {
    fn dial(&self, id: u64, address: &str) -> Dialing {
        let address = if id == self.own { self.listener.to_string() } else { address.to_owned() };
        let resolver = Arc::clone(&self.resolver);
        Box::pin(async move {
            let (host, port) = host_and_port(&address).ok_or(io::ErrorKind::InvalidInput)?;
            Ok(Box::new(resolver.connect(host, port).await?) as Box<dyn Stream>)
        })
    }
}

/// Splits an address into host and port, and removes the brackets of an IPv6 address.
fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_start_matches('[').trim_end_matches(']'), port.parse().ok()?))
}

/// Rewrites the TLS error for a server with the wrong name or CA as advice to the operator.
fn explain_tls_error(error: io::Error, id: u64, address: &str) -> io::Error {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let who = match tls {
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        })) => {
            let names = presented.iter().filter_map(|name| name.split('"').nth(1));
            let nodes = names.filter(|name| name.starts_with("node-")).collect::<Vec<_>>();
            match &nodes[..] {
                [] => "a certificate that names no node".to_owned(),
                nodes => nodes.join(", "),
            }
        }
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "a certificate of a CA that this cluster does not trust".to_owned()
        }
        _ => return error,
    };
    let what = format!(
        "{who} answers at {address}, where node-{id} was expected: correct the address, or the certificate of that server"
    );
    io::Error::new(error.kind(), what)
}

impl Dial for TlsDial {
    fn dial(&self, id: u64, address: &str) -> Dialing {
        let (tls, trust, address) = (self.tls.clone(), self.trust.clone(), address.to_owned());
        let resolver = Arc::clone(&self.resolver);
        Box::pin(async move {
            let dialing = async {
                let (host, port) = host_and_port(&address).ok_or(io::ErrorKind::InvalidInput)?;
                let stream = resolver.connect(host, port).await?;
                let connected = tls.connect(pki::node_server_name(id), stream).await;
                let stream = connected.map_err(|error| explain_tls_error(error, id, &address))?;
                let shown = stream.get_ref().1.peer_certificates();
                // A company's CA may have certified an unrelated host called node-N.
                if pki::peer_of(shown) != Ok(id) {
                    let what =
                        format!("the certificate at {address} is not for trine://peer/node-{id}");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, what));
                }
                let shown = shown.and_then(<[_]>::first);
                let shown = shown.map(Fingerprint::of).ok_or(io::ErrorKind::PermissionDenied)?;
                Ok(Box::new(Guarded::new(stream, Some((shown, trust)))) as Box<dyn Stream>)
            };
            tokio::time::timeout(DIAL_MAX, dialing).await.unwrap_or_else(|_| {
                let what = format!("{address} did not finish a handshake in time");
                Err(io::Error::new(io::ErrorKind::TimedOut, what))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use pki::{Authority, ClientAuth, Credentials, Pem, Shown, UnixTime, Validity};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    fn validity() -> Validity {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        Validity::starting(now, Duration::from_secs(3_600))
    }

    fn node_tls(ca: &Authority, id: u64) -> (Trust, Shown) {
        let issued = ca.issue_node(id, &[], validity()).expect("a certificate");
        let own = Credentials::parse(
            Pem::new("ca.pem", ca.pem().certificate_pem.as_bytes()),
            Pem::new("cert.pem", issued.certificate_pem.as_bytes()),
            Pem::new("key.pem", issued.key_pem.as_bytes()),
        );
        let trust = Trust::new(std::slice::from_ref(ca.ca())).expect("a CA");
        trust.date_is(UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000)));
        (trust, Shown::new(&own.expect("credentials")).expect("a pair"))
    }

    /// Dials `wanted` from node 1 of `ours`, at an address where node 2 of `theirs` listens.
    async fn dial_result(ours: &Authority, theirs: &Authority, wanted: u64) -> Result<(), String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let (trust, shown) = node_tls(theirs, 2);
        let tls = pki::server_config(&trust, &shown, ClientAuth::Required).expect("TLS");
        let serving = async {
            let (stream, _) = listener.accept().await.expect("a caller");
            drop(TlsAcceptor::from(tls).accept(stream).await);
        };
        let (trust, shown) = node_tls(ours, 1);
        let tls = pki::client_config(&trust, Some(&shown)).expect("TLS");
        let dial = TlsDial::new(tls, trust);
        let (dialed, ()) = tokio::join!(dial.dial(wanted, &address), serving);
        dialed.map(drop).map_err(|error| error.to_string().replace(&address, "THERE"))
    }

    #[tokio::test]
    async fn a_dial_error_names_the_wrong_node_or_ca_that_answered() {
        let [ours, theirs] = ["ours", "theirs"].map(|name| Authority::create(name, validity()));
        let (ours, theirs) = (ours.expect("a CA"), theirs.expect("a CA"));
        assert_eq!(dial_result(&ours, &ours, 2).await, Ok(()));
        let another = dial_result(&ours, &ours, 4).await.unwrap_err();
        assert!(another.starts_with("node-2 answers at THERE, where node-4 was expected"));
        let other_ca = dial_result(&ours, &theirs, 2).await.unwrap_err();
        assert!(other_ca.contains("of a CA that this cluster does not trust answers at THERE"));
        assert!(other_ca.contains("correct the address"), "{other_ca}");
    }
}

//! Three etcd servers on this machine, with TLS and real disks.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tonic::transport::{Channel, Endpoint};

use crate::{Failure, free_ports};
use api::StatusRequest;
use api::maintenance_client::MaintenanceClient;

/// What etcd speaks.
pub(crate) mod api {
    #![allow(clippy::all, unreachable_pub, reason = "generated")]
    tonic::include_proto!("etcdserverpb");
}

const HOST: &str = "127.0.0.1";

/// How long the three may take to elect a leader.
const START_MAX: Duration = Duration::from_secs(30);

/// They end with this.
pub(crate) struct Etcd {
    tls: TlsConnector,
    leader: u16,
    /// With their client ports.
    servers: Vec<(u16, Child)>,
    dir: TempDir,
}

impl Etcd {
    pub(crate) async fn start(program: &Path) -> Result<Self, Failure> {
        let dir = tempfile::Builder::new().prefix("compare-").tempdir()?;
        let tls = certificates(dir.path())?;
        let ports = free_ports(6)?;
        let url = |port: u16| format!("https://{HOST}:{port}");
        let (clients, peers) = ports.split_at(3);
        let name = |number: usize| format!("etcd-{number}");
        let members = peers.iter().enumerate();
        let members: Vec<_> =
            members.map(|(number, port)| format!("{}={}", name(number), url(*port))).collect();
        let mut servers = Vec::new();
        for (number, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let (client, peer) = (url(*client), url(*peer));
            let file = |name: &str| dir.path().join(name);
            let mut server = Command::new(program);
            server
                .args(["--name", &name(number), "--log-level", "error"])
                .arg("--data-dir")
                .arg(file(&name(number)))
                .args(["--initial-cluster", &members.join(",")])
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
                .args(["--client-cert-auth", "--peer-client-cert-auth"]);
            for of in ["", "peer-"] {
                server.arg(format!("--{of}trusted-ca-file")).arg(file("ca.pem"));
                server.arg(format!("--{of}cert-file")).arg(file("own.pem"));
                server.arg(format!("--{of}key-file")).arg(file("own.key"));
            }
            // Before it has read its log level it tells of every vote.
            server.stderr(fs::File::create(file(&format!("{}.log", name(number))))?);
            let started = server.stdin(Stdio::null()).kill_on_drop(true).spawn();
            servers.push(started.map_err(|error| {
                format!("{}: {error}\n  get it: apt-get install etcd-server", program.display())
            })?);
        }
        let leader = tokio::time::timeout(START_MAX, leader(clients, &tls)).await;
        let leader = leader.map_err(|_| "etcd has elected no leader")?;
        Ok(Self { tls, leader, servers: clients.iter().copied().zip(servers).collect(), dir })
    }

    /// A connection of its own to the leader: nobody forwards for it.
    pub(crate) fn connect(&self) -> Channel {
        connect(self.leader, &self.tls)
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.servers.iter().filter_map(|(_, server)| server.id()).collect()
    }

    /// What `etcdctl` needs to reach the leader with a client certificate.
    pub(crate) fn client_flags(&self) -> [String; 4] {
        let dir = self.dir.path().display();
        [
            format!("--endpoints=https://{HOST}:{}", self.leader),
            format!("--cacert={dir}/ca.pem"),
            format!("--cert={dir}/own.pem"),
            format!("--key={dir}/own.key"),
        ]
    }

    pub(crate) fn connect_to_follower(&self) -> Result<Channel, Failure> {
        let follower = self.servers.iter().find(|(port, _)| *port != self.leader);
        Ok(connect(follower.ok_or("etcd has no follower")?.0, &self.tls))
    }

    pub(crate) fn signal_leader(&self, signal: Signal) -> Result<(), Failure> {
        let leader = self.servers.iter().find(|(port, _)| *port == self.leader);
        let pid = leader.and_then(|(_, server)| server.id()).ok_or("etcd's leader has ended")?;
        Ok(kill(Pid::from_raw(pid.cast_signed()), signal)?)
    }
}

fn connect(port: u16, tls: &TlsConnector) -> Channel {
    let tls = tls.clone();
    let connector = tower::service_fn(move |_| {
        let tls = tls.clone();
        async move {
            let stream = TcpStream::connect((HOST, port)).await?;
            stream.set_nodelay(true)?;
            let host = ServerName::try_from(HOST).map_err(std::io::Error::other)?;
            Ok::<_, std::io::Error>(TokioIo::new(tls.connect(host, stream).await?))
        }
    });
    Endpoint::from_static("http://etcd").connect_with_connector_lazy(connector)
}

/// The client port of whoever leads, once somebody does.
async fn leader(ports: &[u16], tls: &TlsConnector) -> u16 {
    loop {
        for port in ports {
            let mut client = MaintenanceClient::new(connect(*port, tls));
            let Ok(status) = client.status(StatusRequest {}).await else { continue };
            let status = status.into_inner();
            if status.header.is_some_and(|own| own.member_id == status.leader) {
                return *port;
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// One pair for all, signed by an authority that exists for this run.
fn certificates(dir: &Path) -> Result<TlsConnector, Failure> {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate()?;
    let ca = authority.self_signed(&key)?.pem();
    let issuer = Issuer::new(authority, key);
    let mut own = CertificateParams::new(vec![HOST.to_owned()])?;
    own.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate()?;
    let certificate = own.signed_by(&key, &issuer)?.pem();
    fs::write(dir.join("ca.pem"), &ca)?;
    fs::write(dir.join("own.pem"), &certificate)?;
    fs::write(dir.join("own.key"), key.serialize_pem())?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.as_bytes())?)?;
    let own = vec![CertificateDer::from_pem_slice(certificate.as_bytes())?];
    let key = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes())?;
    let config = ClientConfig::builder().with_root_certificates(roots);
    let mut config = config.with_client_auth_cert(own, key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

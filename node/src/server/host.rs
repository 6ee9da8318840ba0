//! Runs a node on a real host, with its sockets, TLS, data directory and files.
//!
//! `trine node` calls [`run`]. The simulator instead calls [`crate::server::node::run`] with
//! simulated dependencies.

mod container;
mod dial;
mod local;
mod reload;
pub mod restore;
mod seal;
pub mod single;
pub mod traits;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use container::ChainFile;
use dial::{ClientPortDial, TlsDial};
use futures_util::future::BoxFuture;
use license::enrollment::EnrollmentRequest;
use license::hosting::Hosting;
use license::hostseal::OtherHost;
use license::trust::VendorRoot;
use pki::{Ca, ClientAuth, Shown, Trust};
use reload::Reload;
use service_accounts::Verifier;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

pub use self::local::Local;
use self::seal::Host;
pub use self::seal::{Seal, Standing, look, seal_here, unseal};
use crate::base::certificates::{Certificates, Refused};
use crate::base::clock::Clock;
use crate::base::config::{Checked, Config, ConfigError, Limits, MemberConfig};
use crate::base::entropy::Entropy;
use crate::base::telemetry::{Listener, Metrics};
use crate::net::listener::{ClientThreads, Door, LateListener, PlainIncoming, Slots, TlsIncoming};
use crate::server::node::{self, Listeners, NodeError, Setup, World};
use crate::store;

/// How long enrollment waits for a starting node to create its container, even on a slow disk.
const FIRST_START_MAX: Duration = Duration::from_secs(10);

/// How often enrollment checks for the container.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The maximum number of connections to the peer listener. With the storage engine's files, they
/// fit into the file descriptors that a node does not let clients use. One address may use a
/// quarter.
const PEER_CONNECTIONS_MAX: u32 = 256;

/// The process-wide dependencies, which only `main` creates.
pub struct Machine {
    /// The process's one clock.
    pub clock: Arc<dyn Clock>,
    /// The operating system's randomness.
    pub entropy: Arc<dyn Entropy>,
    /// Notified when the operator requests an immediate reload of the certificate files.
    pub reload: Arc<Notify>,
}

/// Why a node failed to start on this host, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The configuration, or a file that it names, is invalid. `--check` reports the same errors.
    #[error("{}", wrong.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Config {
        /// All problems that were found.
        wrong: Vec<ConfigError>,
    },
    /// The container file cannot be read or written.
    #[error("the container file {}: {reason}", path.display())]
    Container {
        /// The path of the file.
        path: PathBuf,
        /// The problem and its remedy.
        reason: String,
    },
    /// The container is sealed to a different host.
    #[error(
        "the container file {}: {other}. If the data directory was copied here, start it on its \
         original host. If the host itself has changed, undo the change or replace the node (see \
         `trine node traits` and docs/operate/move-node.md)",
        path.display()
    )]
    OtherHost {
        /// The path of the container file.
        path: PathBuf,
        /// How this host's fingerprint differs.
        other: OtherHost,
    },
    /// The certificates cannot be used for TLS.
    #[error(transparent)]
    Credentials(#[from] pki::CredentialError),
    /// The data directory cannot be opened.
    #[error(transparent)]
    Store(#[from] store::OpenError),
    /// Another process has locked the data directory, and has not created a container.
    #[error(
        "{} is in use by another process, which made no container in {} s: see the log of the node there, \
         and run this again when it is up, or has been stopped",
        path.display(),
        waited.as_secs()
    )]
    NoContainerYet {
        /// The data directory.
        path: PathBuf,
        /// How long this process waited.
        waited: Duration,
    },
    /// A listen address cannot be bound.
    #[error(
        "cannot listen on {address} ({key}): {source}; another process may have the port, or the address is not this machine's"
    )]
    Listen {
        /// The configuration key or option that names the address.
        key: &'static str,
        /// The address that could not be bound.
        address: std::net::SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The node failed after the host had prepared it.
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Runs the node that `config` describes on this machine until `shutdown`. The caller
/// reaches it through a clone of `local`.
///
/// # Errors
/// [`HostError`] if the node cannot start or must stop.
pub fn run<'a>(
    config: Config,
    machine: Machine,
    local: Local,
    shutdown: BoxFuture<'a, ()>,
) -> BoxFuture<'a, Result<(), HostError>> {
    Box::pin(async move {
        let Config { listen, limits, engine, .. } = &config;
        let metrics = Arc::new(Metrics::new(engine.name()));
        let accounts = account_verifier(&config, machine.clock.clone())?;
        let mut prepared = Prepared::new(&config, &machine, &metrics, accounts.clone()).await?;
        let threads = client_threads()?;
        let clients =
            TlsIncoming::new(bind("listen.client", listen.client)?, prepared.client_listener)
                .on(&threads)
                .with_activity(&metrics.activity)
                .handshakes_per_second(config.handshakes_per_second);
        let peers = TlsIncoming::new(bind("listen.peer", listen.peer)?, prepared.peer_listener);
        let health = health_listener("listen.health", listen.health, limits, &metrics)?;
        let listeners = Listeners {
            clients: local.listener(Box::new(clients)),
            peers: Box::new(peers),
            health: Box::new(health),
        };
        let _account_refresh = accounts.map(keep_current);
        prepared.world.onlooker = local.onlooker();
        prepared.world.client_dial =
            Some(Arc::new(ClientPortDial::new(config.id.0, listen.client)));
        let running = node::run(prepared.setup, prepared.world, listeners, shutdown);
        Ok(crate::raft::seeded(prepared.seed, running).await?)
    })
}

/// A node with its files open, which lacks only its listeners.
struct Prepared {
    setup: Setup,
    world: World,
    client_listener: Door,
    peer_listener: Door,
    /// The task that reloads the certificates. Dropping it stops the task.
    reloading: AbortOnDropHandle<()>,
    /// The seed for Raft's random election timeouts.
    seed: u64,
}

impl Prepared {
    async fn new(
        config: &Config,
        machine: &Machine,
        metrics: &Arc<Metrics>,
        accounts: Option<Arc<Verifier>>,
    ) -> Result<Self, HostError> {
        let Checked { client: clients, peer: peers, vendor_roots } =
            check(config, &*machine.clock)?;
        if let Err(error) = peers.check_peer_name() {
            tracing::error!(%error, "the other nodes cannot connect to this one");
        }
        let setup = setup(config, clients.ca(), vendor_roots);
        // Lock the data directory first, so that a second process changes nothing.
        let disk = store::open(&config.data, config.engine)?;
        let act = config.act.unwrap_or_else(|| container::initial_activation_id(clients.ca()));
        let container =
            container::open(&config.data, act, &*disk, &Host::of(config)?, &machine.entropy)
                .await?;
        let chain = ChainFile(config.tls.container.clone());
        chain.warn_if_absent(config.id);

        let limits = &config.limits;
        let slots = |listener, total, per_address| {
            Slots::new(listener, total, per_address, metrics.clone())
        };
        let trust = Trust::new(&peers.cluster_cas())?;
        let client_certificate = Shown::new(&clients)?;
        let peer_certificate = Shown::new(&peers)?;
        let mut tls = match config.allow_tls12 {
            true => pki::server_config_with_tls12(&trust, &client_certificate)?,
            false => pki::server_config(&trust, &client_certificate, ClientAuth::Optional)?,
        };
        let mut shown =
            vec![("client", client_certificate.clone()), ("peer", peer_certificate.clone())];
        let mut public = None;
        if let Some(files) = &config.public_certificate {
            // An expired public certificate does not prevent a start: operators and the other nodes
            // do not use it.
            let pair =
                config.check_public(files, None).map_err(|wrong| HostError::Config { wrong })?;
            tls = pki::with_public_certificate(&tls, &pair);
            shown.insert(1, ("public", pair.clone()));
            public = Some((files.clone(), pair));
        }
        let client_listener = Door {
            tls,
            proxies: config.proxies.clone().into(),
            handshake: limits.handshake,
            trust: trust.clone(),
            nodes_only: false,
            slots: slots(Listener::Client, limits.connections, limits.connections_per_address),
        };
        let peer_listener = Door {
            tls: pki::server_config(&trust, &peer_certificate, ClientAuth::Required)?,
            // Peers dial one another directly.
            proxies: Arc::new([]),
            handshake: limits.handshake,
            trust: trust.clone(),
            nodes_only: true,
            slots: slots(Listener::Peer, PEER_CONNECTIONS_MAX, PEER_CONNECTIONS_MAX / 4),
        };
        let dial =
            TlsDial::new(pki::client_config(&trust, Some(&peer_certificate))?, trust.clone());
        let certificates = Certificates { trust, shown, refused: Refused::default() };
        let reload = Reload {
            config: config.clone(),
            certificates: certificates.clone(),
            client: client_certificate,
            peer: peer_certificate,
            public,
            clock: machine.clock.clone(),
            metrics: metrics.clone(),
            requested: machine.reload.clone(),
        };
        let mut seed = [0; 8];
        machine.entropy.fill(&mut seed);
        let world = World {
            clock: machine.clock.clone(),
            entropy: machine.entropy.clone(),
            boot: boot_id(),
            disk,
            container,
            enrolled: Arc::new(chain),
            dial: Arc::new(dial),
            client_dial: None,
            accounts,
            metrics: metrics.clone(),
            certificates,
            onlooker: Box::new(drop),
        };
        let reloading = AbortOnDropHandle::new(tokio::spawn(reload.run()));
        Ok(Self {
            setup,
            world,
            client_listener,
            peer_listener,
            reloading,
            seed: u64::from_le_bytes(seed),
        })
    }
}

fn client_threads() -> Result<ClientThreads, NodeError> {
    ClientThreads::start()
        .map_err(|error| NodeError::Part(format!("cannot start threads for clients: {error}")))
}

fn health_listener(
    key: &'static str,
    address: std::net::SocketAddr,
    limits: &Limits,
    metrics: &Arc<Metrics>,
) -> Result<PlainIncoming, HostError> {
    // Balancers, kubelet and Prometheus need few connections. One must not lock out the others.
    let per_address = (limits.health_connections / 4).max(1);
    let slots =
        Slots::new(Listener::Health, limits.health_connections, per_address, metrics.clone());
    Ok(PlainIncoming::new(bind(key, address)?, slots).header_timeout(limits.header))
}

fn keep_current(verifier: Arc<Verifier>) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(verifier.keep_current()))
}

fn account_verifier(
    config: &Config,
    clock: Arc<dyn Clock>,
) -> Result<Option<Arc<Verifier>>, HostError> {
    let settings =
        config.load_service_accounts().map_err(|wrong| HostError::Config { wrong: vec![wrong] })?;
    let unix_seconds = move || clock.wall().0 / 1_000;
    Ok(settings.map(|settings| Arc::new(Verifier::new(settings, &config.data, unix_seconds))))
}

/// Checks the configuration. A certificate that is only outside its validity period does not
/// prevent a start: this host's clock may be wrong, and the peers also use the cluster date.
fn check(config: &Config, clock: &dyn Clock) -> Result<Checked, HostError> {
    config.check(clock.wall()).or_else(|wrong| {
        let checked = config.check_undated().map_err(|wrong| HostError::Config { wrong })?;
        let reason = wrong.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        tracing::error!(
            reason,
            "by this machine's clock the certificates are outside their validity period; starting anyway, as the clock may be wrong: correct the clock, or renew them"
        );
        Ok(checked)
    })
}

/// Returns the request for the cluster CA to certify this node's container. The node need not be
/// running. If it has never started, the container is created.
///
/// # Errors
/// [`HostError`] if the configuration is invalid, or the container cannot be opened or created.
pub async fn enroll(
    config: &Config,
    entropy: &Arc<dyn Entropy>,
) -> Result<EnrollmentRequest, HostError> {
    let host = Host::of(config)?;
    let give_up = Instant::now() + FIRST_START_MAX;
    let container = loop {
        if let Some(opened) = container::read(&config.data, &host)? {
            break opened.container;
        }
        let wrong = |wrong| HostError::Config { wrong: vec![wrong] };
        config.data_folder().map_err(wrong)?;
        // The CA that a first start would derive the activation id from.
        let ca = match config.check_certificates(None) {
            Ok((client, _)) => client.ca().clone(),
            Err(_) => config.ca().map_err(wrong)?,
        };
        match store::open(&config.data, config.engine) {
            Ok(disk) => {
                let act = config.act.unwrap_or_else(|| container::initial_activation_id(&ca));
                break container::open(&config.data, act, &*disk, &host, entropy).await?;
            }
            // A running node holds the lock on its data directory. At its first start, it takes the
            // lock before it creates the container.
            Err(store::OpenError::Locked { .. }) if Instant::now() < give_up => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(store::OpenError::Locked { path }) => {
                return Err(HostError::NoContainerYet { path, waited: FIRST_START_MAX });
            }
            Err(error) => return Err(error.into()),
        }
    };
    Ok(EnrollmentRequest::make(&container, config.id))
}

fn setup(config: &Config, ca: &Ca, vendor_roots: Vec<VendorRoot>) -> Setup {
    let endpoints = |member: &MemberConfig| (member.id, member.endpoints.clone());
    Setup {
        id: config.id,
        data: Some(config.data.clone()),
        proxies: config.proxies.iter().map(ToString::to_string).collect(),
        sync: config.sync.clone(),
        members: config.members.iter().map(endpoints).collect(),
        replaces: config.replaces.iter().map(endpoints).collect(),
        hosting: Hosting::Cluster,
        ca: ca.clone(),
        vendor_roots,
        limits: config.limits,
        snapshots: config.snapshots,
        engine: config.engine.name(),
    }
}

/// Returns the kernel's boot id, or zeros if the system has none.
fn boot_id() -> [u8; 16] {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    hex::FromHex::from_hex(text.trim().replace('-', "")).unwrap_or_default()
}

fn bind(key: &'static str, address: std::net::SocketAddr) -> Result<LateListener, HostError> {
    LateListener::bind(address).map_err(|source| HostError::Listen { key, address, source })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use pki::{Authority, UnixTime, Validity};

    use super::*;

    /// Entropy that returns consecutive bytes.
    struct CountingEntropy(std::sync::atomic::AtomicU8);

    impl Entropy for CountingEntropy {
        fn fill(&self, bytes: &mut [u8]) {
            let next = || self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            bytes.fill_with(next);
        }
    }

    fn entropy() -> Arc<dyn Entropy> {
        Arc::new(CountingEntropy(1.into()))
    }

    /// Returns the configuration of a node whose data directory is `name` in `dir`.
    fn config(dir: &Path, name: &str) -> Config {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        let validity = Validity::starting(now, Duration::from_secs(3_600));
        let ca = Authority::create("works", validity).expect("a CA");
        fs::write(dir.join("ca.pem"), &ca.pem().certificate_pem).expect("the CA file is written");
        let example = include_str!("../../../deploy/node.example.toml");
        let text = example
            .replace("/var/lib/trine/node", name)
            .replace("ca = \"tls/ca.pem\"", "ca = \"ca.pem\"");
        Config::parse(&text, &dir.join("node.toml")).expect("the example configuration is valid")
    }

    /// A starting node locks its directory before it creates its container.
    #[tokio::test(start_paused = true)]
    async fn enrolling_waits_for_a_node_that_starts_for_the_first_time() {
        let dir = tempfile::tempdir().expect("a directory");
        let (config, elsewhere) = (config(dir.path(), "ours"), config(dir.path(), "elsewhere"));
        let expected = enroll(&elsewhere, &entropy()).await.expect("the directory is not locked");
        let starting = store::open(&config.data, config.engine).expect("a new directory");
        let create_container = async {
            tokio::time::sleep(FIRST_START_MAX / 2).await;
            fs::copy(elsewhere.data.join("container"), config.data.join("container"))
                .expect("the container is copied");
        };
        let entropy = entropy();
        let (request, ()) = tokio::join!(enroll(&config, &entropy), create_container);
        let request = request.expect("enrolling waits for the container");
        assert_eq!(request.container().serial(), expected.container().serial());
        drop(starting);
    }

    #[tokio::test(start_paused = true)]
    async fn enrolling_fails_if_the_locking_process_creates_no_container() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = config(dir.path(), "ours");
        let _stuck = store::open(&config.data, config.engine).expect("a new directory");
        let message =
            enroll(&config, &entropy()).await.expect_err("the directory is locked").to_string();
        for part in ["is in use by another process", "no container in 10 s", "log of the node"] {
            assert!(message.contains(part), "{part:?} is not in {message:?}");
        }
    }
}

//! Assembles one node from injected dependencies, runs it and drains it.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ledger::Event;
use ledger::level::Level;
use license::build::Build;
use license::container::Container;
use license::hosting::Hosting;
use license::product::NodeId;
use license::trust::VendorRoot;
use openraft::async_runtime::WatchReceiver as _;
use pki::Ca;
use tokio::sync::{broadcast, mpsc};
use tokio::task::{JoinError, JoinSet};
use tokio_util::task::AbortOnDropHandle;

use crate::api;
use crate::api::peer::PeerHandler;
use crate::api::peer::snapshot_receiver::SnapshotReceiver;
use crate::api::{health, shed};
use crate::base::certificates::Certificates;
use crate::base::clock::Clock;
use crate::base::config::{Limits, Snapshots};
use crate::base::entropy::Entropy;
use crate::base::telemetry::Metrics;
use crate::cluster::bootstrap::Bootstrapper;
use crate::cluster::history_backfill;
use crate::cluster::join_probe::JoinProbes;
use crate::cluster::level_guard::{self, LevelGuard};
use crate::cluster::replace::{Replacer, finish_abandoned};
use crate::licensing::prover::Prover;
use crate::licensing::reporter::Reporter;
use crate::licensing::share_repair::{Repairs, run_repair_orders};
use crate::licensing::shares::Shares;
use crate::licensing::witness::Witness;
use crate::licensing::{clock_skew, heartbeat, signer};
use crate::net::http::{Bounds, closing, serve};
use crate::net::listener::Incoming;
use crate::net::{ca_sync, expiry, revocation};
use crate::peer::fencing::{Denial, Fencing};
use crate::peer::handshake::PeerHandshakes;
use crate::peer::handshake::origin::KnownOrigin;
use crate::peer::pool::{Dial, Incarnation, Peers};
use crate::peer::startup;
use crate::raft::membership::{Roster, forget_departed};
use crate::raft::network::Factory;
use crate::raft::proposer::{Proposer, SUBMISSIONS_MAX};
use crate::raft::service::Service;
use crate::raft::speed::Speeds;
use crate::raft::{
    Endpoints, Raft, connectivity, fast_election, leader_transfer, serving, snapshot_schedule,
    spawn, timing,
};
use crate::server::inspect::Window;
use crate::server::{stop_reason, watchdog};
use crate::store::Disk;
use crate::store::log::{Flush, Log};
use crate::store::monitor::Monitor;
use crate::store::state_machine::{Happened, Machine, View};
use enrollment::Enrolled;

/// A node's settings, from its configuration.
#[derive(Debug, Clone)]
pub struct Setup {
    /// This node's id.
    pub id: NodeId,
    /// The three members and their addresses.
    pub members: Vec<(NodeId, Endpoints)>,
    /// The nodes of the single server that this node helps to replace.
    pub replaces: Vec<(NodeId, Endpoints)>,
    /// [`Hosting::Server`] for a node that shares its process with the others.
    pub hosting: Hosting,
    /// The cluster CA.
    pub ca: Ca,
    /// The vendor roots that a new cluster trusts from the start.
    pub vendor_roots: Vec<VendorRoot>,
    /// Connection and request limits.
    pub limits: Limits,
    /// How often the node writes a snapshot, and how much of the log it keeps.
    pub snapshots: Snapshots,
    /// The storage engine's name, for status and metrics.
    pub engine: &'static str,
    /// The data directory, for disk usage and the list of expiring certificates. A simulated node
    /// has none.
    pub data: Option<PathBuf>,
    /// The networks of the trusted proxies, for `trine cluster doctor`.
    pub proxies: Vec<String>,
    /// What the site allows a sync to do. The node only states it to those who sync.
    pub sync: common::sync::SyncSettings,
}

/// A node's injected dependencies: real ones in production, simulated ones in tests.
pub struct World {
    /// The boot clock and the wall clock.
    pub clock: Arc<dyn Clock>,
    /// The source of random bytes for keys and ids.
    pub entropy: Arc<dyn Entropy>,
    /// The host's boot id.
    pub boot: [u8; 16],
    /// The storage for the log, snapshots and history.
    pub disk: Arc<dyn Disk>,
    /// The container, whose key decrypts this node's shares.
    pub container: Container,
    /// The source of the container's certificate chain.
    pub enrolled: Arc<dyn Enrolled>,
    /// Opens connections to the other nodes.
    pub dial: Arc<dyn Dial>,
    /// Opens plain connections to the members' client ports. Without it, they are not probed.
    pub client_dial: Option<Arc<dyn Dial>>,
    /// Admits Kubernetes service accounts.
    pub accounts: Option<Arc<service_accounts::Verifier>>,
    /// The node's metrics, which its listeners also update.
    pub metrics: Arc<Metrics>,
    /// The node's own certificates and its trust store.
    pub certificates: Certificates,
    /// A callback that gets the node's [`Window`] once the node is up. `trine node` drops it.
    pub onlooker: Box<dyn FnOnce(Window) + Send>,
}

/// A node's listeners.
pub struct Listeners {
    /// The listener for applications and operators.
    pub clients: Box<dyn Incoming>,
    /// The listener for the other nodes.
    pub peers: Box<dyn Incoming>,
    /// The listener for health checks, leader checks and metrics.
    pub health: Box<dyn Incoming>,
}

/// Why a node stopped, or did not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The stored data is corrupt, or the disk has failed.
    #[error("storage: {0}")]
    Storage(#[from] std::io::Error),
    /// Another process started listening on one of the node's addresses first.
    #[error(
        "another process took one of this node's addresses while it started: {0}; stop that one, or start this one again"
    )]
    Listen(#[source] std::io::Error),
    /// Raft stopped, nearly always because storage failed under it.
    #[error("raft stopped: {0}")]
    Raft(String),
    /// An internal task ended or could not start.
    #[error("an internal task ended unexpectedly: {0}; please report it with the log")]
    Part(String),
    /// The cluster trusts none of this node's CAs.
    #[error(
        "the cluster does not trust the CA that this node's config names; use one that it does (see `trine trust list`)"
    )]
    OtherCa,
    /// The ledger has a different container for this node.
    #[error(
        "{node}'s container is not the one this cluster was formed with: its data directory was replaced; restore the original directory"
    )]
    OtherContainer {
        /// This node.
        node: NodeId,
    },
    /// This build does not support the cluster's feature level (S22).
    #[error(
        "{}", level_guard::too_old(*level, *build)
    )]
    TooOld {
        /// The cluster's level.
        level: Level,
        /// This build.
        build: Build,
    },
    /// The node was denied by startup fencing, for example because it lost data or has a duplicate
    /// (S21).
    #[error(transparent)]
    Denied(#[from] Denial),
    /// The node was removed from the cluster.
    #[error("{told}")]
    Gone {
        /// The message for the operator: how the node was removed, and what to do.
        told: String,
    },
    /// This node's ledger has diverged from those of the two others (S18).
    #[error(
        "the ledger of {node} differs from that of the two others at log index {index}: this node must not serve; leave it stopped, compare versions, check its disk; the two others keep serving"
    )]
    Contradicted {
        /// This node.
        node: NodeId,
        /// The log index at which the two others agree on a different hash.
        index: u64,
    },
}

/// Runs a node until `shutdown`, then drains it.
///
/// Call it inside [`raft::seeded`](crate::raft::seeded). It is not an `async fn`, because each crate
/// that awaits one compiles its body again.
///
/// # Errors
/// [`NodeError`] if the node cannot start or must stop. The process must then exit.
pub fn run<'a>(
    setup: Setup,
    world: World,
    listeners: Listeners,
    shutdown: BoxFuture<'a, ()>,
) -> BoxFuture<'a, Result<(), NodeError>> {
    Box::pin(run_and_drain(setup, world, listeners, shutdown))
}

async fn run_and_drain(
    setup: Setup,
    world: World,
    Listeners { mut clients, mut peers, mut health }: Listeners,
    shutdown: BoxFuture<'_, ()>,
) -> Result<(), NodeError> {
    let hosting = setup.hosting;
    let World {
        clock,
        entropy,
        boot,
        disk,
        container,
        enrolled,
        dial,
        client_dial,
        accounts,
        metrics,
        certificates,
        onlooker,
    } = world;
    let sync_metrics = metrics.clone();
    let log = Log::open(disk.clone(), move |flush: Flush| sync_metrics.observe_sync(flush.took))
        .await
        .map_err(stop_reason::not_opened)?;
    let machine = Machine::open(disk).await.map_err(stop_reason::not_opened)?;
    let view = machine.view();
    let level_guard = LevelGuard::new();
    let events = view.events();
    let configured = setup.members.iter().chain(&setup.replaces);
    let configured = configured.map(|(node, endpoints)| (node.0, endpoints.peer.clone()));
    let mut incarnation = Incarnation([0; 16]);
    entropy.fill(&mut incarnation.0);
    let peer_pool = Peers::new(setup.id.0, configured, dial, incarnation);
    let fencing = Fencing::new();
    let handshakes = PeerHandshakes::new(
        setup.id,
        incarnation,
        peer_pool.clone(),
        log.clone(),
        {
            let view = view.clone();
            move || view.look(KnownOrigin::of)
        },
        fencing.clone(),
    );
    let memory = log.memory();
    let speeds = Speeds::new(setup.id.0, hosting, log.clone());
    let network = Factory::new(
        peer_pool.clone(),
        handshakes.clone(),
        view.clone(),
        log.clone(),
        setup.snapshots,
        speeds.clone(),
    );
    let config = Arc::new(raft_config(setup.snapshots));
    let raft = Raft::new(setup.id.0, config, network, log.clone(), machine)
        .await
        .map_err(|fatal| stop_reason::raft_stopped(&view, fatal.to_string()))?;

    let (queue, submissions) = mpsc::channel(SUBMISSIONS_MAX);
    let service = Service::new(
        setup.id.0,
        raft.clone(),
        view.clone(),
        peer_pool.clone(),
        queue,
        fencing.clone(),
        speeds.clone(),
    );
    let proposer = Proposer::new(
        setup.id,
        raft.clone(),
        view.clone(),
        clock.clone(),
        metrics.clone(),
        (handshakes.clone(), speeds.clone()),
        submissions,
    );
    let identity = container.identity();
    let shares = Shares::new(
        (setup.id, hosting),
        container,
        enrolled,
        hash_boot_id(&boot),
        raft.clone(),
        view.clone(),
        entropy.clone(),
    );
    let roster =
        Roster::new(setup.members.clone(), setup.replaces.clone(), raft.clone(), view.clone());
    let repairs = Repairs::new(setup.id, shares.clone(), peer_pool.clone());
    let witness = Arc::new(Witness::new(shares.clone(), view.clone(), clock.clone()));
    let formation = Arc::new(Bootstrapper {
        node: setup.id,
        roster: roster.clone(),
        ca: setup.ca.clone(),
        vendor_roots: setup.vendor_roots.clone(),
        raft: raft.clone(),
        service: service.clone(),
        peers: peer_pool.clone(),
        shares: shares.clone(),
        clock: clock.clone(),
        entropy: entropy.clone(),
        fencing: fencing.clone(),
    });
    let replacer = Arc::new(Replacer::default());

    let mut raft_stopped = pin!(spawn_abortable(service.clone().follow_raft()));
    // These tasks run as long as the node does.
    let mut background = JoinSet::new();
    background.spawn(spawn_abortable(forget_departed(view.clone(), memory)));
    background.spawn(spawn_abortable(snapshot_schedule::run(
        setup.id.0,
        setup.snapshots.every,
        raft.clone(),
        view.clone(),
        speeds.clone(),
    )));
    background.spawn(spawn_abortable(proposer.run(service.elections())));
    background.spawn(spawn_abortable(signer::prove_shares(shares.clone(), service.clone())));
    background.spawn(spawn_abortable(signer::sign_terms(
        shares.clone(),
        service.clone(),
        peer_pool.clone(),
    )));
    background.spawn(spawn_abortable(signer::sign_own_terms(shares.clone(), service.clone())));
    background.spawn(spawn_abortable(run_repair_orders(repairs.clone(), service.clone())));
    background.spawn(spawn_abortable(finish_abandoned(formation.clone(), replacer.clone())));
    background.spawn(spawn_abortable(clock_skew::run(
        setup.id,
        service.clone(),
        clock.clone(),
        metrics.clone(),
    )));
    background.spawn(spawn_abortable(expiry::run(
        view.clone(),
        certificates.clone(),
        clock.clone(),
        metrics.clone(),
        setup.data.clone(),
    )));
    background.spawn(spawn_abortable(revocation::run(view.clone(), certificates.clone())));
    background.spawn(spawn_abortable(heartbeat::run(
        setup.id,
        boot,
        service.clone(),
        shares.clone(),
        clock.clone(),
        {
            let (certificates, first) = (certificates.clone(), setup.ca.digest());
            move || certificates.ca().unwrap_or(first)
        },
    )));
    background
        .spawn(spawn_abortable(history_backfill::run(view.history().clone(), peer_pool.clone())));
    background.spawn(spawn_abortable(notify_waiters(service.clone(), view.clone(), events)));
    let data = setup.data.clone().map(|path| Monitor::new(path, hosting));
    if let Some(data) = &data {
        data.inspect().await;
        background.spawn(spawn_abortable(data.clone().run()));
    }

    clients.listen().and(peers.listen()).and(health.listen()).map_err(NodeError::Listen)?;
    let (closer, closing_clients) = closing();
    let (peer_closer, closing_peers) = closing();
    let bounds = Bounds::from(&setup.limits);
    let reporter = Arc::new(Reporter::new(witness.clone(), peer_pool.clone()));
    let balancers = api::diagnostics::Balancers::new(&setup.proxies);
    let sources = api::Sources {
        service: service.clone(),
        entropy: entropy.clone(),
        prover: Arc::new(Prover::new(witness.clone(), peer_pool.clone(), speeds.clone())),
        reporter: reporter.clone(),
        formation,
        replacer,
        metrics: metrics.clone(),
        engine: setup.engine,
        certificates: certificates.clone(),
        data: data.clone(),
        proxies: setup.proxies.clone(),
        sync: setup.sync.clone(),
        balancers: balancers.clone(),
        handshakes: handshakes.clone(),
    };
    let routes = api::routes(sources, accounts, &setup.limits);
    let serving_clients = {
        let runtime = clients.runtime();
        let _runtime_guard = runtime.enter();
        spawn(serve(clients, routes, bounds, closing_clients))
    };
    let handler = PeerHandler {
        raft: raft.clone(),
        log,
        service: service.clone(),
        shares,
        handshakes: handshakes.clone(),
        fencing: fencing.clone(),
        level_guard: level_guard.clone(),
        roster: roster.clone(),
        repairs: repairs.clone(),
        snapshots: SnapshotReceiver::default(),
        peers: peer_pool.clone(),
        join_probes: JoinProbes::new(peer_pool.clone()),
        client_address: own_client_address(&setup),
    };
    let serving_peers = spawn(serve(
        peers,
        handler.routes(witness, reporter),
        Bounds { streams: PEER_STREAMS_MAX, unread_bytes: PEER_UNREAD_BYTES_MAX, ..bounds },
        closing_peers.clone(),
    ));
    let health_routes = health::routes(service.clone(), metrics.clone(), handshakes.clone(), data);
    let health_routes = balancers.observe(health_routes);
    let serving_health =
        spawn(serve(health, health_routes, health::bounds(&setup.limits), closing_peers));
    tracing::info!(node = %setup.id, engine = setup.engine, "node is up");
    onlooker(Window::new(raft.clone(), view.clone()));
    background.spawn(spawn_abortable(startup::run(handshakes, peer_pool.clone(), fencing.clone())));

    // The monitors wake often. In the `select!` below, each wakeup would poll every branch, so they
    // get their own task. It ends before the drain.
    let monitors = spawn_abortable({
        let (raft, service, peer_pool) = (raft.clone(), service.clone(), peer_pool.clone());
        let (own, fencing) = (setup.id.0, fencing.clone());
        let activity = metrics.activity.clone();
        async move {
            let (raft, service, peers) = (&raft, &service, &peer_pool);
            let (roster, activity) = (&roster, &activity);
            let serving = async {
                if let Some(dial) = client_dial.as_deref() {
                    serving::Monitor { own, raft, service, peers, roster, activity, dial }
                        .run()
                        .await;
                }
            };
            tokio::join!(
                serving,
                fast_election::run(own, raft, service, peers, &fencing),
                speeds.run(raft, service, &*clock),
                connectivity::run(raft, service, peers),
            );
        }
    });
    let issuers: Vec<_> = certificates.issuers().chain([setup.ca.digest()]).collect();
    let ended = tokio::select! {
        () = shutdown => Ok(()),
        error = watchdog::identity_mismatch(&view, &issuers, setup.id, &identity) => Err(error),
        _ = &mut raft_stopped => Err(stop_reason::raft_stopped(&view, watchdog::why_raft_stopped(&raft))),
        level = level_guard.exceeded(&view) => Err(stop_reason::too_old(level)),
        error = watchdog::gone(&view, setup.id, &peer_pool) => Err(error),
        error = watchdog::ledger_diverged(&view, setup.id) => Err(error),
        denial = fencing.denied() => Err(denial.into()),
        never = watchdog::enable_elections(&raft, &fencing) => match never {},
        error = watchdog::task_ended(&mut background) => Err(error),
        () = watch_own_leadership(&raft, &service, &closer) => Ok(()),
        Err(error) = monitors => Err(NodeError::Part(error.to_string())),
        never = shed::run(&service, &closer) => match never {},
        never = ca_sync::follow(setup.id, &view, &certificates, [&closer, &peer_closer]) => match never {},
    };
    tracing::info!(node = %setup.id, "draining");
    service.start_draining();
    if ended.is_ok() {
        // A single server's nodes stop together.
        if hosting == Hosting::Cluster
            && let Err(why) = leader_transfer::transfer_leadership(&raft, &service, None).await
        {
            tracing::info!(%why, "leadership transfer failed");
        }
    } else {
        // After an error, stop Raft first. The node must not vote, lead or acknowledge entries
        // while its clients drain.
        stop_raft(&raft).await;
    }
    closer.drain();
    drop(serving_clients.await);
    peer_closer.drain();
    stop_raft(&raft).await;
    drop(serving_peers.await);
    drop(serving_health.await);
    background.shutdown().await;
    tracing::info!(node = %setup.id, "node has stopped");
    ended
}

pub(crate) fn raft_config(snapshots: Snapshots) -> openraft::Config {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let config = openraft::Config {
        cluster_name: "trine".into(),
        heartbeat_interval: millis(timing::HEARTBEAT),
        election_timeout_min: millis(timing::ELECTION_TIMEOUT_MIN),
        election_timeout_max: millis(timing::ELECTION_TIMEOUT_MAX),
        install_snapshot_timeout: 60_000,
        max_payload_entries: 64,
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(
            u64::from(snapshots.every) * snapshot_schedule::TURNS_MAX,
        ),
        max_in_snapshot_log_to_keep: snapshots.log_kept.into(),
        enable_pre_vote: Some(true),
        // Elections are enabled once the node has passed startup fencing (S21).
        enable_elect: false,
        // A restarted leader needs a new election. Each term then has one leader process, which
        // makes all of its stamps and license signatures (S16).
        enable_leader_restore: Some(false),
        ..Default::default()
    };
    config.validate().expect("the numbers above are in their ranges")
}

/// The maximum number of concurrent streams on a peer connection: the pipelined appends, and a few
/// other calls.
const PEER_STREAMS_MAX: u32 = 256;

/// The HTTP/2 flow-control window of a peer connection.
const PEER_UNREAD_BYTES_MAX: u32 = 1 << 20;

/// Spawns a task that may call Raft ([`spawn`]). Dropping the returned future aborts the task.
fn spawn_abortable<F>(future: F) -> impl Future<Output = Result<(), JoinError>> + Send
where
    F: Future<Output = ()> + Send + 'static,
{
    AbortOnDropHandle::new(spawn(future))
}

/// Passes the results of queued requests to the calls that wait for them on this node.
async fn notify_waiters(service: Service, view: View, mut events: broadcast::Receiver<Happened>) {
    loop {
        match events.recv().await {
            Ok(happened) => {
                for event in happened.events.iter() {
                    if let Event::Settled { lease, reply } = event {
                        service.notify_waiters(*lease, reply);
                    }
                }
            }
            // A client that misses its result retries soon, and the ledger remembers the result.
            Err(broadcast::error::RecvError::Lagged(missed)) => {
                tracing::debug!(missed, "events were missed");
                events = view.events();
            }
            Err(broadcast::error::RecvError::Closed) => return,
        }
    }
}

/// Marks this node as caught up when it becomes leader. Asks its clients to reconnect when it
/// loses leadership. Never returns.
async fn watch_own_leadership(raft: &Raft, service: &Service, closer: &crate::net::http::Closer) {
    let (mut elections, mut was_leader) = (service.elections(), false);
    loop {
        elections.next().await;
        let is_leader =
            raft.server_metrics().borrow_watched().state == openraft::ServerState::Leader;
        match (was_leader, is_leader) {
            (false, true) => service.catch_up().elected(),
            (true, false) => closer.move_on(),
            _ => {}
        }
        was_leader = is_leader;
    }
}

/// Stops Raft after its writes in progress have finished.
async fn stop_raft(raft: &Raft) {
    raft.runtime_config().elect(false);
    if let Err(error) = raft.shutdown().await {
        tracing::debug!(%error, "raft stopped unexpectedly");
    }
}

fn own_client_address(setup: &Setup) -> String {
    let own = setup.members.iter().find(|(node, _)| *node == setup.id);
    own.map(|(_, endpoints)| endpoints.client.clone()).unwrap_or_default()
}

/// Hashes the boot id, so that the vendor does not see the id itself.
fn hash_boot_id(boot: &[u8; 16]) -> [u8; 32] {
    use sha2::Digest as _;
    sha2::Sha256::digest(boot).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::timing::{ELECTION_TIMEOUT_MIN, HEARTBEAT, LEADER_LEASE};

    /// openraft always uses the longest election timeout as the leader lease.
    #[test]
    fn the_raft_config_uses_the_timing_constants() {
        let config = raft_config(crate::base::config::Snapshots::default());
        let millis = |time: Duration| {
            u64::try_from(time.as_millis()).expect("the duration fits into u64 milliseconds")
        };
        assert_eq!(config.heartbeat_interval, millis(HEARTBEAT));
        assert_eq!(config.election_timeout_min, millis(ELECTION_TIMEOUT_MIN));
        assert_eq!(config.election_timeout_max, millis(LEADER_LEASE));
    }
}

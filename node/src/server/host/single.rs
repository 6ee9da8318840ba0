//! A single server: three unmodified nodes in one process, behind one listener.
//!
//! The nodes reach each other through memory. Each accepted connection goes to the node
//! that leads, as it would through a balancer.

mod links;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use license::hosting::Hosting;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use self::links::{PeerQueue, Queue, Router, queue};
use super::{
    HostError, Machine, Prepared, account_verifier, bind, client_threads, health_listener,
};
use crate::base::config::{Config, Extras};
use crate::base::telemetry::Metrics;
use crate::net::listener::{Door, Incoming, TlsIncoming};
use crate::peer::pool::Stream;
use crate::server::inspect::Window;
use crate::server::node::{Additions, NodeError, run_with};

/// How long a new connection waits for an election to end.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(2);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// What a single server runs.
#[derive(Debug)]
pub struct Nodes {
    /// From [`SingleServer::load`](crate::base::config::SingleServer::load).
    pub configs: [Config; 3],
    /// What they share.
    pub extras: Extras,
    /// Where to answer health checks and scrapes, if anywhere.
    pub health: Option<SocketAddr>,
    /// Canceled by the server once it accepts clients.
    pub listening: CancellationToken,
    /// Canceled by the caller to open the peer listeners, for nodes on other machines.
    pub growing: CancellationToken,
}

/// Runs until `shutdown`, or until all three nodes were replaced.
///
/// # Errors
/// A listener fails, or two nodes do. The server goes on without one.
pub async fn run(
    nodes: Nodes,
    machine: Machine,
    shutdown: impl Future<Output = ()>,
) -> Result<(), HostError> {
    let Nodes { configs, extras, health, listening, growing } = nodes;
    let Config { listen, limits, engine, .. } = &configs[0];
    let socket = bind("--listen", listen.client)?;
    // One set of metrics, so that counters survive a change of leader.
    let metrics = Arc::new(Metrics::new(engine.name()));
    let health = health.map(|address| health_listener("--health", address, limits, &metrics));
    let health = health.transpose()?;
    let accounts = account_verifier(&configs[0], &extras, machine.clock.clone())?;
    let _following_accounts = accounts.clone().map(super::keep_current);

    let mut failures = Failures::default();
    let mut prepared = Vec::new();
    let router = Router::default();
    for config in &configs {
        // Until it has a listener, and if it never gets one, dialing it is refused.
        router.add(config.id.0, queue(Handle::current()).0);
        match Prepared::new(config, &extras, &machine, &metrics).await {
            Ok(node) => prepared.push((config, node)),
            Err(error) => failures.tolerate(config.id.0, error)?,
        }
    }
    let threads = client_threads()?;
    let mut clients = TlsIncoming::new(socket, prepared[0].1.client_door.clone())
        .on(&threads)
        .handshakes_per_second(extras.handshakes_per_second);

    let running = Running::default();
    let (mut to_clients, mut to_health) = (BTreeMap::new(), BTreeMap::new());
    let (mut peer_listeners, mut reloading) = (Vec::new(), Vec::new());
    let mut stops = BTreeMap::new();
    let mut ends = FuturesUnordered::new();
    for (config, node) in prepared {
        let Prepared { setup, world, peer_door, reloading: reload, seed, .. } = node;
        let id = config.id.0;
        let (to_client, clients) = queue(clients.runtime());
        let (to_probe, health) = queue(Handle::current());
        let (to_peer, peers) = queue(Handle::current());
        to_clients.insert(id, to_client);
        to_health.insert(id, to_probe);
        router.add(id, to_peer.clone());
        peer_listeners.push(accept_peers(config.listen.peer, peer_door, to_peer, &growing));
        // The client listener shows the first node's certificate even after that node is gone.
        reloading.push(reload);

        let mut world = world.listening(clients, peers, health);
        world.dial = router.dial_from(id, world.dial);
        let (shown, ended) = (running.clone(), running.clone());
        running.lock().insert(id, None);
        world.onlooker = Box::new(move |window| drop(shown.lock().insert(id, Some(window))));
        let additions = Additions {
            accounts: accounts.clone(),
            hosting: Hosting::Server,
            ..Default::default()
        };
        let stop = stops.entry(id).or_insert_with(CancellationToken::new).clone();
        ends.push(crate::raft::seeded(seed, async move {
            let result = Box::pin(run_with(setup, world, additions, stop.cancelled_owned())).await;
            ended.lock().remove(&id);
            (id, result)
        }));
    }

    let routers = TaskTracker::new();
    let listeners = async {
        while running.lock().values().any(Option::is_none) {
            sleep(LOOK_INTERVAL).await;
        }
        clients.listen().map_err(NodeError::Listen)?;
        listening.cancel();
        let probes = async {
            let Some(health) = health else { return std::future::pending().await };
            running.route(health, &to_health).await
        };
        let (runtime, running) = (clients.runtime(), running.clone());
        let routing = async move { running.route(clients, &to_clients).await };
        let routing = routers.spawn_on(routing, &runtime);
        let others = async { tokio::join!(probes, join_all(peer_listeners)).0 };
        tokio::select! {
            Err(error) = AbortOnDropHandle::new(routing) => {
                Err::<Infallible, HostError>(NodeError::Part(error.to_string()).into())
            }
            never = others => match never {},
        }
    };
    let (mut listeners, mut shutdown) = (Box::pin(listeners), pin!(shutdown));
    let result = loop {
        tokio::select! {
            () = &mut shutdown => break Ok(()),
            Err(error) = &mut listeners => break Err(error),
            ended = ends.next() => match ended {
                None => break failures.first(),
                Some((id, Ok(()) | Err(NodeError::Gone { .. }))) => {
                    tracing::info!(node = id, "this node has left the single server");
                }
                Some((id, Err(error))) => {
                    if let Err(error) = failures.tolerate(id, error.into()) {
                        break Err(error);
                    }
                }
            },
        }
    };
    drop(listeners);
    // The caller may listen on the same port next.
    routers.close();
    routers.wait().await;
    // The leader stops first, because its calls in flight need the others.
    if let Some(leader) = running.leader() {
        stops[&leader].cancel();
        while ends.next().await.is_some_and(|(id, _)| id != leader) {}
    }
    stops.values().for_each(CancellationToken::cancel);
    while ends.next().await.is_some() {}
    result
}

/// The failure that the server has tolerated, if any.
#[derive(Default)]
struct Failures(Option<HostError>);

impl Failures {
    /// Tolerates the first failure. The second returns the first, the likelier cause.
    fn tolerate(&mut self, node: u64, error: HostError) -> Result<(), HostError> {
        tracing::error!(node, %error, "one of the server's three nodes has failed");
        self.0.replace(error).map_or(Ok(()), Err)
    }

    fn first(&mut self) -> Result<(), HostError> {
        self.0.take().map_or(Ok(()), Err)
    }
}

/// The nodes that have not ended, each with its window once it is up.
#[derive(Clone, Default)]
struct Running(Arc<Mutex<BTreeMap<u64, Option<Window>>>>);

impl Running {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Option<Window>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The node in this process that leads.
    fn leader(&self) -> Option<u64> {
        let nodes = self.lock();
        let standings = nodes.iter().filter_map(|(id, it)| Some((*id, it.as_ref()?.standing())));
        standings.filter(|(_, it)| it.leads).max_by_key(|(_, it)| it.term).map(|(id, _)| id)
    }

    /// Whether Raft has started, and neither a node here nor one elsewhere is known to lead.
    fn awaits_election(&self) -> bool {
        let nodes = self.lock();
        nodes.values().flatten().all(|window| {
            let standing = window.standing();
            let is_elsewhere = window.leader().is_some_and(|id| !nodes.contains_key(&id));
            standing.last_log.is_some() && !standing.leads && !is_elsewhere
        })
    }

    /// Hands each connection to the leader, or else to any node.
    async fn route<I: Incoming>(
        &self,
        mut incoming: I,
        queues: &BTreeMap<u64, Queue<I::Stream>>,
    ) -> Infallible {
        // Set while no leader is known, so that waiting connections share one deadline.
        let mut give_up = None;
        loop {
            let connection = incoming.accept().await;
            let deadline = give_up.unwrap_or_else(|| Instant::now() + ELECTION_WAIT_MAX);
            while self.awaits_election() && Instant::now() < deadline {
                sleep(LOOK_INTERVAL).await;
            }
            give_up = self.awaits_election().then_some(deadline);
            if let Some(node) = self.leader().or_else(|| self.lock().keys().next().copied()) {
                // A node that is stopping drops it, and the client connects again.
                drop(queues[&node].send(connection).await);
            }
        }
    }
}

/// Once the server grows, accepts other machines' nodes for one of its own.
async fn accept_peers(
    address: SocketAddr,
    door: Door,
    node: PeerQueue,
    growing: &CancellationToken,
) {
    growing.cancelled().await;
    let listener = loop {
        // A port that is in use is no reason to stop serving seats.
        match bind("a peer port for growth", address) {
            Ok(listener) => break listener,
            Err(error) => tracing::error!(%error, "trying again in 10 s"),
        }
        sleep(Duration::from_secs(10)).await;
    };
    let mut incoming = TlsIncoming::new(listener, door);
    loop {
        tokio::select! {
            () = node.closed() => return,
            connection = incoming.accept() => {
                drop(node.send(connection.map(|it| Box::new(it) as Box<dyn Stream>)).await);
            }
        }
    }
}

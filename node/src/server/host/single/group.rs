//! Runs a single server's nodes. Their dependencies and the listeners are arguments, so the
//! simulator can run this code.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::links::{Queue, Queued, Router, queue};
use crate::net::listener::Incoming;
use crate::server::host::HostError;
use crate::server::inspect::Window;
use crate::server::node::{self, Listeners, NodeError, Setup, World};

/// How long a new connection waits for an election to end.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The nodes of one process, not yet started.
#[derive(Default)]
pub struct Group {
    members: Vec<Member>,
    router: Router,
    failures: Failures,
}

struct Member {
    setup: Setup,
    world: World,
    seed: u64,
    peers: Queued,
}

impl Group {
    /// Adds a node, and returns the queue for its connections from other machines' nodes.
    pub fn add(&mut self, setup: Setup, world: World, seed: u64) -> Queue {
        let (to_peer, peers) = queue(Handle::current());
        self.router.add(setup.id.0, to_peer.clone());
        self.members.push(Member { setup, world, seed, peers });
        to_peer
    }

    /// Adds a node that cannot start. Dialing it is refused.
    pub(super) fn add_failed(&mut self, node: u64, error: HostError) -> Result<(), HostError> {
        self.router.add(node, queue(Handle::current()).0);
        self.failures.tolerate(node, error)
    }

    /// Runs the nodes until `shutdown`. `once_listening` starts when clients are accepted.
    ///
    /// # Errors
    /// A listener fails, or two nodes fail.
    pub fn serve<'a>(
        self,
        mut clients: Box<dyn Incoming>,
        health: Option<Box<dyn Incoming>>,
        once_listening: BoxFuture<'a, ()>,
        mut shutdown: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<(), HostError>> {
        Box::pin(async move {
            let Self { members, router, mut failures } = self;
            let running = Running::default();
            let (mut to_clients, mut to_health) = (BTreeMap::new(), BTreeMap::new());
            let mut stops = BTreeMap::new();
            let mut node_results = FuturesUnordered::new();
            for Member { setup, mut world, seed, peers } in members {
                let id = setup.id.0;
                let (to_client, clients) = queue(clients.runtime());
                let (to_probe, health) = queue(Handle::current());
                to_clients.insert(id, to_client);
                to_health.insert(id, to_probe);

                let listeners = Listeners {
                    clients: Box::new(clients),
                    peers: Box::new(peers),
                    health: Box::new(health),
                };
                world.dial = router.dial_from(id, world.dial);
                let (on_start, on_stop, onlooker) =
                    (running.clone(), running.clone(), world.onlooker);
                running.lock().insert(id, None);
                world.onlooker = Box::new(move |window| {
                    on_start.lock().insert(id, Some(window.clone()));
                    onlooker(window);
                });
                let stop = stops.entry(id).or_insert_with(CancellationToken::new).clone();
                node_results.push(crate::raft::seeded(seed, async move {
                    let result =
                        node::run(setup, world, listeners, Box::pin(stop.cancelled_owned())).await;
                    on_stop.lock().remove(&id);
                    (id, result)
                }));
            }

            let routers = TaskTracker::new();
            let listeners = async {
                while running.lock().values().any(Option::is_none) {
                    sleep(POLL_INTERVAL).await;
                }
                clients.listen().map_err(NodeError::Listen)?;
                let probes = async {
                    let Some(health) = health else { return std::future::pending().await };
                    running.route(health, &to_health).await
                };
                let (runtime, running) = (clients.runtime(), running.clone());
                let routing = async move { running.route(clients, &to_clients).await };
                let routing = routers.spawn_on(routing, &runtime);
                let others = async { tokio::join!(once_listening, probes).1 };
                tokio::select! {
                    Err(error) = AbortOnDropHandle::new(routing) => {
                        Err::<Infallible, HostError>(NodeError::Part(error.to_string()).into())
                    }
                    never = others => match never {},
                }
            };
            let mut listeners = Box::pin(listeners);
            let result = loop {
                tokio::select! {
                    () = &mut shutdown => break Ok(()),
                    Err(error) = &mut listeners => break Err(error),
                    ended = node_results.next() => match ended {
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
                while node_results.next().await.is_some_and(|(id, _)| id != leader) {}
            }
            stops.values().for_each(CancellationToken::cancel);
            while node_results.next().await.is_some() {}
            result
        })
    }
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

/// The nodes that have not stopped. Each has a [`Window`] once it is up.
#[derive(Clone, Default)]
struct Running(Arc<Mutex<BTreeMap<u64, Option<Window>>>>);

impl Running {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Option<Window>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the leader, if it is in this process.
    fn leader(&self) -> Option<u64> {
        let nodes = self.lock();
        let statuses = nodes.iter().filter_map(|(id, it)| Some((*id, it.as_ref()?.standing())));
        statuses.filter(|(_, it)| it.leads).max_by_key(|(_, it)| it.term).map(|(id, _)| id)
    }

    /// Returns whether Raft has started and no leader is known, in this process or elsewhere.
    fn awaits_election(&self) -> bool {
        let nodes = self.lock();
        nodes.values().flatten().all(|window| {
            let standing = window.standing();
            let is_elsewhere = window.leader().is_some_and(|id| !nodes.contains_key(&id));
            standing.last_log.is_some() && !standing.leads && !is_elsewhere
        })
    }

    /// Hands each connection to the leader, or else to any node.
    async fn route(
        &self,
        mut incoming: Box<dyn Incoming>,
        queues: &BTreeMap<u64, Queue>,
    ) -> Infallible {
        // Set while no leader is known, so that waiting connections share one deadline.
        let mut election_deadline = None;
        loop {
            let connection = incoming.accept().await;
            let deadline = election_deadline.unwrap_or_else(|| Instant::now() + ELECTION_WAIT_MAX);
            while self.awaits_election() && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
            election_deadline = self.awaits_election().then_some(deadline);
            if let Some(node) = self.leader().or_else(|| self.lock().keys().next().copied()) {
                // A node that is stopping drops it, and the client connects again.
                drop(queues[&node].send(connection).await);
            }
        }
    }
}

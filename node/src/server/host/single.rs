//! A single server: three unmodified nodes in one process, behind one listener.
//!
//! The nodes reach each other through memory. Each accepted connection goes to the node
//! that leads, as it would through a balancer.

mod group;
mod isolated;
mod links;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use license::hosting::Hosting;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

pub use self::group::Group;
pub use self::isolated::isolated;
use self::links::Queue;
use super::{
    HostError, Machine, Prepared, account_verifier, bind, client_threads, health_listener,
};
use crate::base::config::Config;
use crate::base::telemetry::Metrics;
use crate::net::listener::{Door, Incoming, TlsIncoming};
use crate::server::node::Setup;

/// The settings of a single server.
#[derive(Debug)]
pub struct Nodes {
    /// From [`SingleServer::load`](crate::base::config::SingleServer::load).
    pub configs: [Config; 3],
    /// Where to answer health checks and scrapes, if anywhere.
    pub health: Option<SocketAddr>,
    /// A signal from the server, which cancels the token once it accepts clients.
    pub listening: CancellationToken,
    /// A signal from the caller, which cancels the token to open the peer listeners. Nodes on other
    /// machines need them when the server grows into a cluster.
    pub growing: CancellationToken,
}

/// Runs until `shutdown`, or until all three nodes were replaced.
///
/// # Errors
/// A listener fails, or two nodes fail. The server keeps running after one node has failed.
pub fn run<'a>(
    nodes: Nodes,
    machine: Machine,
    shutdown: BoxFuture<'a, ()>,
) -> BoxFuture<'a, Result<(), HostError>> {
    Box::pin(async move {
        let Nodes { configs, health, listening, growing } = nodes;
        let Config { listen, limits, engine, .. } = &configs[0];
        let socket = bind("--listen", listen.client)?;
        // One set of metrics, so that counters survive a change of leader.
        let metrics = Arc::new(Metrics::new(engine.name()));
        let health = health.map(|address| health_listener("--health", address, limits, &metrics));
        let health = health.transpose()?;
        let accounts = account_verifier(&configs[0], machine.clock.clone())?;
        let _account_refresh = accounts.clone().map(super::keep_current);

        let mut group = Group::default();
        let (mut client_listener, mut peer_listeners, mut reloading) =
            (None, Vec::new(), Vec::new());
        for config in &configs {
            match Prepared::new(config, &machine, &metrics, accounts.clone()).await {
                Ok(node) => {
                    let to_peer = group.add(
                        Setup { hosting: Hosting::Server, ..node.setup },
                        node.world,
                        node.seed,
                    );
                    let address = config.listen.peer;
                    peer_listeners.push(accept_peers(
                        address,
                        node.peer_listener,
                        to_peer,
                        &growing,
                    ));
                    // The client listener presents the first node's certificate even after its removal.
                    client_listener.get_or_insert(node.client_listener);
                    reloading.push(node.reloading);
                }
                Err(error) => group.add_failed(config.id.0, error)?,
            }
        }
        let threads = client_threads()?;
        let clients =
            TlsIncoming::new(socket, client_listener.expect("at most one node has failed"))
                .on(&threads)
                .handshakes_per_second(configs[0].handshakes_per_second);
        let once_listening = async {
            listening.cancel();
            join_all(peer_listeners).await;
        };
        let health = health.map(|health| Box::new(health) as Box<dyn Incoming>);
        group.serve(Box::new(clients), health, Box::pin(once_listening), shutdown).await
    })
}

/// Waits for `growing`, then passes connections from nodes on other hosts to the local `node`.
async fn accept_peers(
    address: SocketAddr,
    peer_listener: Door,
    node: Queue,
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
    let mut incoming = TlsIncoming::new(listener, peer_listener);
    loop {
        tokio::select! {
            () = node.closed() => return,
            connection = incoming.accept() => {
                drop(node.send(connection).await);
            }
        }
    }
}

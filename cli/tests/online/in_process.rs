//! Three nodes inside the test's process, for commands that need a cluster of their own, but no
//! balancer and no restart. The nodes use real sockets, TLS and disks.

use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;

use devcluster::{DevCluster, Server};
use node::base::clock::SystemClock;
use node::base::config::Config;
use node::base::entropy::Entropy;
use node::server::host::Machine;
use rand::TryRng as _;

use super::caller::PATIENCE;

struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        rand::rngs::SysRng.try_fill_bytes(bytes).expect("the system's randomness");
    }
}

/// Runs the nodes on the current runtime, forms the cluster, and returns its context file.
pub(crate) async fn bring_up(cluster: &mut DevCluster) -> PathBuf {
    for node in Server::NODES {
        let config = Config::load(&cluster.layout().config(node)).expect("a configuration");
        let (clock, entropy) = (Arc::new(SystemClock), Arc::new(SystemEntropy));
        let machine = Machine { clock, entropy, reload: Arc::default() };
        tokio::spawn(async move {
            eprintln!(
                "{node} has ended: {:?}",
                node::server::host::run(config, machine, Default::default(), Box::pin(pending()))
                    .await
            );
        });
    }
    cluster.until_healthy(&Server::NODES, "/livez", PATIENCE).await.expect("live nodes");
    cluster.ensure_formed().await.expect("a cluster");
    cluster.until_healthy(&Server::NODES, "/readyz", PATIENCE).await.expect("ready nodes");

    let path = cluster.save_context().expect("a context");
    let mut context = std::fs::read_to_string(&path).expect("the context");
    let address = |server| format!("127.0.0.1:{}", cluster.ports().client(server));
    for (balancer, node) in Server::BALANCERS.into_iter().zip(Server::NODES) {
        context = context.replace(&address(balancer), &address(node));
    }
    std::fs::write(&path, context).expect("the context");
    path
}

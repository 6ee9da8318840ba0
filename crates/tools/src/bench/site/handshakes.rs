//! How often the clients connected, by the nodes' own counters.

use std::collections::BTreeMap;

use admin::health::{self, metric};
use common::failure::Failure;
use devcluster::{DevCluster, Server};

/// A node under load may not answer at the first attempt.
const ATTEMPTS: usize = 10;

/// The totals of each running node: handshakes started, and connections accepted.
pub(super) struct Handshakes(BTreeMap<Server, [f64; 2]>);

impl Handshakes {
    pub(super) async fn read(cluster: &DevCluster) -> Result<Self, Failure> {
        let mut totals = BTreeMap::new();
        let running = cluster.running().map(devcluster::Process::server);
        for node in running.filter(|server| Server::NODES.contains(server)) {
            let mut answer = None;
            for _ in 0..ATTEMPTS {
                answer = health::get(cluster.ports().health(node), "/metrics").await;
                if answer.is_some() {
                    break;
                }
            }
            let silent = || Failure::failed(format!("{node} does not answer /metrics"));
            let page = answer.ok_or_else(silent)?.body;
            let names = [
                "trine_handshakes_total",
                r#"trine_connections_accepted_total{listener="client"}"#,
            ];
            totals.insert(node, names.map(|name| metric(&page, name).unwrap_or(0.0)));
        }
        Ok(Self(totals))
    }

    /// Both figures since `earlier`, for each of `clients`.
    pub(super) fn per_client(&self, earlier: &Self, clients: u32) -> [f64; 2] {
        [0, 1].map(|figure| {
            let added =
                |(node, now): (_, &[f64; 2])| Some(now[figure] - earlier.0.get(node)?[figure]);
            self.0.iter().filter_map(added).sum::<f64>() / f64::from(clients)
        })
    }
}

//! A plan whose nodes replace those of a single server.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;

use admin::connection::Connection;
use common::failure::Failure;
use common::sync::SyncSettings;
use license::product::WallTime;
use serde::{Deserialize, Serialize};
use trine_client::Endpoint;

use crate::directory::PlanDir;

/// What a run changes about the plan's single server.
#[derive(Debug, Default)]
pub enum ServerChange {
    /// Nothing.
    #[default]
    None,
    /// The plan grows from this one.
    From(Box<Origin>),
    /// It has grown and no longer forwards connections.
    Retired,
}

/// The single server that a plan grows from.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Origin {
    /// Its directory.
    pub dir: PathBuf,
    /// Its cluster's id.
    pub cluster: String,
    /// Its containers' activation id.
    pub act: u32,
    /// Its nodes.
    pub nodes: [u64; 3],
    /// Their peer ports.
    pub peer_ports: [u16; 3],
    /// The id of the first planned node.
    pub first_node: u64,
    /// Where it listens.
    pub listen: SocketAddr,
    /// Where clients connect to it.
    pub address: String,
    /// The names in its certificates.
    pub names: Vec<String>,
    /// Its settings, which the plan takes over.
    #[serde(skip)]
    pub sync: SyncSettings,
}

impl Origin {
    /// The server's address as `node` sees it. Must run on the server's machine.
    pub(crate) fn source(&self, node: SocketAddr) -> Result<IpAddr, Failure> {
        let own = match (self.listen.ip(), node) {
            (IpAddr::V6(Ipv6Addr::UNSPECIFIED), SocketAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
            (own, _) => own,
        };
        // Connecting a UDP socket only selects a route; nothing is sent.
        let socket = UdpSocket::bind((own, 0)).and_then(|it| it.connect(node).map(|()| it));
        socket.and_then(|it| it.local_addr()).map(|it| it.ip()).map_err(|error| {
            Failure::usage(format!(
                "the server at {} has no route to {}: {error}",
                self.listen,
                node.ip()
            ))
            .next("restart it with a --listen address that the nodes can reach")
        })
    }
}

/// What `trine cluster grow` needs from a plan.
#[derive(Debug)]
pub struct PlannedGrowth {
    /// The server.
    pub origin: Origin,
    /// Its address as the nodes see it.
    pub source: IpAddr,
    /// The new nodes.
    pub nodes: Vec<PlannedNode>,
}

/// A planned node and its listeners.
#[derive(Debug)]
pub struct PlannedNode {
    /// Its id.
    pub id: u64,
    /// For clients.
    pub client: SocketAddr,
    /// For the other nodes.
    pub peer: SocketAddr,
    /// For balancers.
    pub health: SocketAddr,
}

impl PlannedNode {
    /// Where it serves clients.
    pub fn endpoint(&self) -> Endpoint {
        crate::spec::endpoint(self.client)
    }

    /// Checks that this node runs at its address, and in no cluster other than `cluster`.
    pub async fn check(&self, connection: &Connection, cluster: &str) -> Result<(), Failure> {
        let found = connection.operator().at(self.endpoint()).node_status().await;
        let found = found.map_err(|error| connection.unread(&error))?;
        if found.id != self.id || (found.formed && found.cluster_id != cluster) {
            let message = format!("{} is not node-{} of this plan", self.client, self.id);
            return Err(Failure::refused("OTHER_CLUSTER", message)
                .next("install that node's bundle there, with an empty data directory"));
        }
        Ok(())
    }
}

impl PlanDir<'_> {
    /// Copies the certificates that the server has issued since the plan was made.
    pub fn adopt(self, origin: &Origin, now: WallTime) -> Result<(), Failure> {
        self.certificates(now).adopt(&origin.dir.join("pki"))
    }

    /// Reads a plan that was made from a single server.
    pub fn growth(self) -> Result<PlannedGrowth, Failure> {
        let spec = self.load()?;
        let (origin, source) = spec.origin.clone().zip(spec.source).ok_or_else(|| {
            Failure::usage(format!("the plan in {} has no single server", self.0.display()))
                .next("create one with `trine cluster plan --from-server` and another --dir")
        })?;
        Ok(PlannedGrowth { origin, source, nodes: self.nodes()? })
    }
}

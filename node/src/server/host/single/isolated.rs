//! Three empty nodes with no listener, no way to dial out and no file, to rehearse a restore.

use std::future::pending;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use enrollment::Enrolled;
use license::container::Container;
use license::hosting::Hosting;
use license::product::{ActId, NodeId};
use pki::{Authority, ContainerSubject, Identity, Pem, Role, Validity};
use tokio::io::DuplexStream;
use tokio::runtime::Handle;

use super::Group;
use super::links::{BUFFER_BYTES, Queue, queue};
use crate::base::certificates::Certificates;
use crate::base::config::{Limits, Snapshots};
use crate::base::entropy::EntropyRng;
use crate::base::raft_types::Endpoints;
use crate::base::telemetry::Metrics;
use crate::net::identity::Peer;
use crate::net::listener::Connection;
use crate::peer::pool::{Dial, Dialing};
use crate::server::host::{HostError, Machine, boot_id};
use crate::server::inspect::Window;
use crate::server::node::{NodeError, Setup, World};
use crate::store::sim_disk::Platter;

const ENGINE: &str = "memory";
/// Enough for the only caller, an operator.
const LIMITS: Limits = Limits {
    connections: 64,
    connections_per_address: 64,
    streams_per_connection: 256,
    in_flight: 256,
    request_bytes: 256 << 10,
    header_bytes: 16 << 10,
    handshake: Duration::from_secs(60),
    header: Duration::from_secs(60),
    drain: Duration::ZERO,
    health_connections: 4,
};

/// The handle to the rehearsal's nodes, which is the only way to reach them.
#[derive(Clone)]
pub struct Isolated {
    clients: Queue,
    window: Arc<OnceLock<Window>>,
}

impl Isolated {
    /// The address that all three nodes advertise. The name never resolves.
    pub const ADDRESS: &str = "rehearsal.invalid:1";

    /// Enrolls the nodes under a temporary CA. A node without a container gets a new one. The nodes
    /// run in the returned future, which ends only if they fail.
    ///
    /// # Errors
    /// A certificate cannot be issued.
    pub fn new(
        nodes: [(NodeId, Option<Container>); 3],
        act: ActId,
        hosting: Hosting,
        Machine { clock, entropy, .. }: Machine,
    ) -> Result<(Self, impl Future<Output = Result<(), HostError>>), HostError> {
        let validity = Validity::starting(enrollment::unix(clock.wall()), Duration::from_hours(24));
        let ca = Authority::create("Trine rehearsal CA", validity).map_err(failed)?;
        let endpoints = Endpoints { peer: Self::ADDRESS.into(), client: Self::ADDRESS.into() };
        let members: Vec<_> = nodes.iter().map(|(id, _)| (*id, endpoints.clone())).collect();
        let (mut group, window) = (Group::default(), Arc::new(OnceLock::new()));
        for (id, container) in nodes {
            let container = container
                .unwrap_or_else(|| Container::create(act, &mut EntropyRng(entropy.clone())));
            let identity = container.identity();
            let (serial, key) = (identity.serial().to_string(), identity.key().to_spki_der());
            let subject = ContainerSubject { node: id.0, serial: &serial, key: &key };
            let chain = ca.certify_container(&subject, validity).map_err(failed)?;
            let chain =
                pki::container_chain(Pem::new("chain", chain.as_bytes())).map_err(failed)?;
            let setup = Setup {
                id,
                members: members.clone(),
                replaces: Vec::new(),
                hosting,
                ca: ca.ca().clone(),
                vendor_roots: Vec::new(),
                limits: LIMITS,
                snapshots: Snapshots::default(),
                engine: ENGINE,
                data: None,
                proxies: Vec::new(),
            };
            let first = window.clone();
            let world = World {
                clock: clock.clone(),
                entropy: entropy.clone(),
                boot: boot_id(),
                disk: Platter::new().open(),
                container,
                enrolled: Arc::new(Chain(chain)),
                dial: Arc::new(RefusingDialer),
                client_dial: None,
                accounts: None,
                metrics: Arc::new(Metrics::new(ENGINE)),
                certificates: Certificates::none(),
                onlooker: Box::new(move |window| drop(first.set(window))),
            };
            let mut seed = [0; 8];
            entropy.fill(&mut seed);
            group.add(setup, world, u64::from_le_bytes(seed));
        }
        let (clients, incoming) = queue(Handle::current());
        let running =
            group.serve(Box::new(incoming), None, Box::pin(pending()), Box::pin(pending()));
        Ok((Self { clients, window }, running))
    }

    /// Opens an operator's connection to the leader.
    ///
    /// # Errors
    /// The nodes have stopped.
    pub async fn connect(&self) -> io::Result<DuplexStream> {
        let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
        let identity = Identity::new(Role::Operator, "rehearsal").ok();
        let peer = Peer { address: Ipv4Addr::LOCALHOST.into(), identity, certificate: None };
        let sent = self.clients.send(Connection::new(theirs, peer)).await;
        sent.map(|()| ours).map_err(|_| io::ErrorKind::ConnectionRefused.into())
    }

    /// Reads the ledger of one of the nodes, once that is up.
    pub fn look<T>(&self, look: impl FnOnce(&ledger::Ledger) -> T) -> Option<T> {
        Some(self.window.get()?.view().look(look))
    }
}

fn failed(error: impl ToString) -> NodeError {
    NodeError::Part(error.to_string())
}

/// A container's certificates, DER.
struct Chain(Vec<Vec<u8>>);

impl Enrolled for Chain {
    fn chain(&self) -> Result<Vec<Vec<u8>>, String> {
        Ok(self.0.clone())
    }
}

/// Refuses every node outside the process, whatever the backup names.
struct RefusingDialer;

impl Dial for RefusingDialer {
    fn dial(&self, _: u64, _: &str) -> Dialing {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }
}

//! Three empty nodes with no listener, no way to dial out and no file, to rehearse a restore.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use enrollment::Enrolled;
use license::container::Container;
use license::hosting::Hosting;
use license::product::{ActId, NodeId};
use pki::{Authority, ContainerSubject, Pem, Validity};
use tokio::runtime::Handle;

use super::Group;
use super::links::queue;
use crate::base::certificates::Certificates;
use crate::base::config::{Limits, Snapshots};
use crate::base::entropy::EntropyRng;
use crate::base::raft_types::Endpoints;
use crate::base::telemetry::Metrics;
use crate::peer::pool::{Dial, Dialing};
use crate::server::host::{HostError, Local, Machine, boot_id};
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

/// The address that all three nodes advertise. The name never resolves.
const ADDRESS: &str = "rehearsal.invalid:1";

/// Enrolls the nodes under a temporary CA. A node without a container gets a new one. The nodes
/// run in the returned future, which ends only if they fail. The handle is the only way to reach
/// them.
///
/// # Errors
/// A certificate cannot be issued.
pub fn isolated(
    nodes: [(NodeId, Option<Container>); 3],
    act: ActId,
    hosting: Hosting,
    Machine { clock, entropy, .. }: Machine,
) -> Result<(Local, impl Future<Output = Result<(), HostError>>), HostError> {
    let validity = Validity::starting(enrollment::unix(clock.wall()), Duration::from_hours(24));
    let ca = Authority::create("Trine rehearsal CA", validity).map_err(failed)?;
    let endpoints = Endpoints { peer: ADDRESS.into(), client: ADDRESS.into() };
    let members: Vec<_> = nodes.iter().map(|(id, _)| (*id, endpoints.clone())).collect();
    let (mut group, local) = (Group::default(), Local::default());
    for (id, container) in nodes {
        let container =
            container.unwrap_or_else(|| Container::create(act, &mut EntropyRng(entropy.clone())));
        let identity = container.identity();
        let (serial, key) = (identity.serial().to_string(), identity.key().to_spki_der());
        let subject = ContainerSubject { node: id.0, serial: &serial, key: &key };
        let chain = ca.certify_container(&subject, validity).map_err(failed)?;
        let chain = pki::container_chain(Pem::new("chain", chain.as_bytes())).map_err(failed)?;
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
            sync: Default::default(),
        };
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
            onlooker: local.onlooker(),
        };
        let mut seed = [0; 8];
        entropy.fill(&mut seed);
        group.add(setup, world, u64::from_le_bytes(seed));
    }
    let (_, no_clients) = queue(Handle::current());
    let clients = local.listener(Box::new(no_clients));
    Ok((local, group.serve(clients, None, Box::pin(pending()), Box::pin(pending()))))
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

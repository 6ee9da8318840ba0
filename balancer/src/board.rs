//! What all connections and probes share: the topology, what to cut when a node
//! goes down, and whether the balancer is leaving.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::config::{Config, HostPort};
use crate::keepalived::{Fitness, Standing};
use crate::probe::ProbeError;
use crate::report::Reporter;
use crate::telemetry::Telemetry;
use crate::topology::{Change, Health, Leadership, NodeId, Observation, Report, Topology};

/// How long a node is tried last after a connection to its client port timed out. Probes use
/// the health port, so they do not notice a firewall that drops only clients.
const AVOIDED_FOR: Duration = Duration::from_secs(10);

pub(crate) struct Board {
    pub(crate) telemetry: Telemetry,
    state: Mutex<State>,
    nodes: BTreeMap<NodeId, (HostPort, HostPort)>,
    /// Whether each node has sent bytes to a client since its last probe ended.
    heard: BTreeMap<NodeId, Arc<AtomicBool>>,
    /// Present if keepalived is configured.
    pub(crate) reporter: Option<Reporter>,
    standing: watch::Sender<Standing>,
    leader_is_suspect: watch::Sender<bool>,
}

struct State {
    topology: Topology,
    /// Invariant: one token per node, cancelled when it goes down and then replaced.
    cuts: BTreeMap<NodeId, CancellationToken>,
    /// Why each node's last probe failed.
    errors: BTreeMap<NodeId, String>,
    /// When a connection to each node's client port last timed out.
    timeouts: BTreeMap<NodeId, Instant>,
    draining: bool,
}

/// A node to try, and the signal that ends what is connected to it.
pub(crate) struct Target {
    pub(crate) node: NodeId,
    pub(crate) address: HostPort,
    pub(crate) cut: CancellationToken,
    pub(crate) heard: Arc<AtomicBool>,
}

/// What `/status` shows.
#[derive(Serialize)]
pub(crate) struct Status {
    ready: bool,
    draining: bool,
    /// Where it stands in a pair; `null` without a `[keepalived]` table.
    standing: Option<Standing>,
    leader: Option<Leadership>,
    connections: i64,
    nodes: Vec<NodeStatus>,
}

#[derive(Serialize)]
struct NodeStatus {
    id: NodeId,
    client: String,
    health: String,
    state: Health,
    connections: i64,
    probes_missed: u32,
    report: Option<Report>,
    error: Option<String>,
}

impl Board {
    pub(crate) fn new(config: &Config) -> Self {
        let ids = || config.nodes.iter().map(|node| node.id);
        let addresses =
            config.nodes.iter().map(|node| (node.id, (node.client.clone(), node.health.clone())));
        let paired = config.keepalived.is_some();
        Self {
            telemetry: Telemetry::new(ids(), paired),
            state: Mutex::new(State {
                topology: Topology::new(ids(), config.probe.failures),
                cuts: ids().map(|id| (id, CancellationToken::new())).collect(),
                errors: BTreeMap::new(),
                timeouts: BTreeMap::new(),
                draining: false,
            }),
            nodes: addresses.collect(),
            heard: ids().map(|id| (id, Arc::default())).collect(),
            reporter: config.keepalived.clone().map(|pair| Reporter::new(pair, &config.probe)),
            standing: watch::Sender::new(Standing::Unknown),
            leader_is_suspect: watch::Sender::new(false),
        }
    }

    /// Takes in one probe's result and acts on what it changed.
    pub(crate) fn probed(
        &self,
        node: NodeId,
        found: Result<Report, ProbeError>,
        latency: Duration,
    ) {
        let mut state = self.state();
        let failure = found.as_ref().err().map(ToString::to_string);
        let was_heard = self.heard.get(&node).is_some_and(|it| it.swap(false, Ordering::Relaxed));
        let changes = match found {
            Ok(report) => state.topology.observe(node, Observation::Answered(report)),
            // A node that still serves is slow, not dead. Cutting its clients off would add
            // a handshake for each to the load.
            Err(ProbeError::TimedOut(_)) if was_heard && state.topology.is_nearly_down(node) => {
                Vec::new()
            }
            Err(_) => state.topology.observe(node, Observation::Failed),
        };
        for change in &changes {
            match change {
                Change::CameUp(node) => {
                    state.timeouts.remove(node);
                    info!(%node, "node is up");
                }
                Change::LeaderMoved(Some(Leadership { node, term })) => {
                    info!(%node, term, "leader moved");
                }
                Change::LeaderMoved(None) => warn!("no leader known"),
                Change::WentDown(node) => {
                    // The probe of its successor may be what marks a leader as down.
                    let error =
                        failure.as_ref().or(state.errors.get(node)).map_or("", String::as_str);
                    warn!(%node, error, "node is down: closing its connections");
                    if let Some(cut) = state.cuts.insert(*node, CancellationToken::new()) {
                        cut.cancel();
                    }
                }
            }
        }
        // The first miss is logged: it may say that the configuration is wrong.
        if let Some(error) = &failure
            && state.errors.get(&node) != Some(error)
        {
            info!(%node, error, "probe failed");
        }
        match failure {
            Some(error) => drop(state.errors.insert(node, error)),
            None => {
                state.errors.remove(&node);
                self.telemetry.probe_answered(node, latency);
            }
        }
        self.leader_is_suspect.send_replace(state.topology.leader_is_suspect());
        let leader = state.topology.leader().map(|leadership| leadership.node);
        for view in state.topology.views() {
            let up = matches!(view.health, Health::Up | Health::Suspect);
            self.telemetry.node_is(view.node, up, leader == Some(view.node));
        }
    }

    /// Resolves while an election is likely.
    pub(crate) async fn until_leader_is_suspect(&self) {
        // The sender lives as long as this board.
        drop(self.leader_is_suspect.subscribe().wait_for(|is_suspect| *is_suspect).await);
    }

    /// The nodes to try for a new connection, best first.
    pub(crate) fn route(&self, is_spread: bool) -> Vec<Target> {
        let mut state = self.state();
        let mut order =
            if is_spread { state.topology.route_preferring(None) } else { state.topology.route() };
        order.sort_by_key(|node| {
            state.timeouts.get(node).is_some_and(|at| at.elapsed() < AVOIDED_FOR)
        });
        order
            .into_iter()
            .filter_map(|node| {
                let (address, _) = self.nodes.get(&node)?;
                let cut = state.cuts.get(&node)?.clone();
                let heard = Arc::clone(self.heard.get(&node)?);
                Some(Target { node, address: address.clone(), cut, heard })
            })
            .collect()
    }

    pub(crate) fn connect_timed_out(&self, node: NodeId) {
        self.state().timeouts.insert(node, Instant::now());
    }

    /// From here on `/readyz` says no.
    pub(crate) fn drain(&self) {
        self.state().draining = true;
    }

    /// keepalived says so, perhaps once more.
    pub(crate) fn set_standing(&self, standing: Standing) {
        let before = self.standing.send_replace(standing);
        if before != standing {
            info!(standing = standing.word(), "keepalived reported this balancer's state");
            self.reporter.iter().for_each(Reporter::state_changed);
        }
        self.telemetry.stands(standing);
    }

    /// Resolves once the other balancer of the pair has the virtual IP; without a pair never.
    pub(crate) async fn until_backup(&self) {
        let mut standing = self.standing.subscribe();
        // The sender lives as long as this board.
        drop(standing.wait_for(|standing| *standing == Standing::Backup).await);
    }

    /// How well this balancer is, for keepalived.
    pub(crate) fn fitness(&self) -> Fitness {
        let state = self.state();
        let views = state.topology.views();
        // A node that has not answered yet is not up: a balancer that has just
        // started must not take the address from one that knows its way.
        let up = views.iter().filter(|view| view.report.is_some()).count();
        Fitness { nodes: views.len(), up, draining: state.draining, standing: self.standing() }
    }

    /// Whether new clients should come here; if not, why.
    pub(crate) fn ready(&self) -> Result<(), &'static str> {
        let state = self.state();
        match (state.draining, state.topology.anyone_up()) {
            (true, _) => Err("draining: this balancer is about to stop"),
            (false, false) => Err("no node answers this balancer's probes: see /status"),
            (false, true) => Ok(()),
        }
    }

    pub(crate) fn status(&self) -> Status {
        let ready = self.ready().is_ok();
        let state = self.state();
        let nodes = state.topology.views().iter().filter_map(|view| {
            let (client, health) = self.nodes.get(&view.node)?;
            Some(NodeStatus {
                id: view.node,
                client: client.to_string(),
                health: health.to_string(),
                state: view.health,
                connections: self.telemetry.node_connections(view.node),
                probes_missed: view.failures,
                report: view.report.clone(),
                error: state.errors.get(&view.node).cloned(),
            })
        });
        Status {
            ready,
            draining: state.draining,
            standing: self.reporter.as_ref().map(|_| self.standing()),
            leader: state.topology.leader(),
            connections: self.telemetry.connections(),
            nodes: nodes.collect(),
        }
    }

    /// What the nodes are told with each probe.
    pub(crate) fn report(&self) -> Option<String> {
        Some(self.reporter.as_ref()?.report(self.standing()))
    }

    fn standing(&self) -> Standing {
        *self.standing.borrow()
    }

    /// A thread that panicked while holding the lock left whole values behind:
    /// no step above can fail halfway.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

//! What all connections and probes share: the topology, what to cut when a node
//! goes down, and whether the balancer is leaving.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::config::{Config, HostPort};
use crate::keepalived::{Fitness, Standing};
use crate::probe::ProbeError;
use crate::report::{Ports, Reporter};
use crate::telemetry::Telemetry;
use crate::topology::{Change, Health, Leadership, NodeId, Observation, Report, Topology};

pub(crate) struct Board {
    pub(crate) telemetry: Telemetry,
    state: Mutex<State>,
    nodes: BTreeMap<NodeId, (HostPort, HostPort)>,
    /// How often each node has sent bytes to a client.
    heard: BTreeMap<NodeId, Arc<AtomicU64>>,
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
    /// The value of [`Board::heard`] when each node's last probe ended.
    heard_before: BTreeMap<NodeId, u64>,
    /// The nodes that are up, and whose client port failed its last probe.
    closed: BTreeMap<NodeId, ClosedPort>,
    /// Whether the other balancer's client port answers, if that is known.
    peer_answers: Option<bool>,
    draining: bool,
}

struct ClosedPort {
    error: String,
    /// Whether the node sent nothing to any client during the probe. Otherwise it may only be slow.
    is_silent: bool,
}

/// The start of a probe of a node's client port.
pub(crate) struct PortProbe {
    node: NodeId,
    heard: u64,
}

impl State {
    fn is_up(&self, node: NodeId) -> bool {
        self.topology.views().iter().any(|view| view.node == node && view.report.is_some())
    }

    fn has_open_port(&self) -> bool {
        self.cuts.keys().any(|node| self.is_up(*node) && !self.closed.contains_key(node))
    }

    /// Ends the connections to `node`.
    fn cut(&mut self, node: NodeId) {
        if let Some(cut) = self.cuts.insert(node, CancellationToken::new()) {
            cut.cancel();
        }
    }
}

/// A node to try, and the signal that ends what is connected to it.
pub(crate) struct Target {
    pub(crate) node: NodeId,
    pub(crate) address: HostPort,
    pub(crate) cut: CancellationToken,
    pub(crate) heard: Arc<AtomicU64>,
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
    /// Why its client port failed its last probe.
    client_error: Option<String>,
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
                heard_before: BTreeMap::new(),
                closed: BTreeMap::new(),
                peer_answers: None,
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
        let heard = self.times_heard(node);
        let was_heard = state.heard_before.insert(node, heard).unwrap_or(0) != heard;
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
                Change::CameUp(node) => info!(%node, "node is up"),
                Change::LeaderMoved(Some(Leadership { node, term })) => {
                    info!(%node, term, "leader moved");
                }
                Change::LeaderMoved(None) => warn!("no leader known"),
                Change::WentDown(node) => {
                    // The probe of its successor may be what marks a leader as down.
                    let error =
                        failure.as_ref().or(state.errors.get(node)).map_or("", String::as_str);
                    warn!(%node, error, "node is down: closing its connections");
                    state.cut(*node);
                    state.closed.remove(node);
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
            self.telemetry.client_port_is(view.node, up && !state.closed.contains_key(&view.node));
        }
    }

    /// `None` while the node is down.
    pub(crate) fn begin_port_probe(&self, node: NodeId) -> Option<PortProbe> {
        self.state().is_up(node).then(|| PortProbe { node, heard: self.times_heard(node) })
    }

    /// A node whose client port fails is tried last. If it serves nobody, its clients are cut off,
    /// so that they go to a node that does.
    pub(crate) fn port_probed(&self, PortProbe { node, heard }: PortProbe, found: io::Result<()>) {
        let mut state = self.state();
        let Some(error) = found.err().filter(|_| state.is_up(node)) else {
            if state.closed.remove(&node).is_some() {
                info!(%node, "its client port answers again");
            }
            return;
        };
        let is_silent = self.times_heard(node) == heard;
        if state.closed.insert(node, ClosedPort { error: error.to_string(), is_silent }).is_none() {
            warn!(%node, %error, "its client port does not answer: using the other nodes");
        }
        // A node that drains refuses new connections, and must finish its calls on the others.
        if is_silent && error.kind() != io::ErrorKind::ConnectionRefused && state.has_open_port() {
            state.cut(node);
        }
    }

    pub(crate) fn reaches_a_node(&self) -> bool {
        self.state().topology.anyone_up()
    }

    pub(crate) fn peer_probed(&self, answers: bool) {
        let before = self.state().peer_answers.replace(answers);
        match (before.unwrap_or(true), answers) {
            (true, false) => warn!("the other balancer's client port does not answer"),
            (false, true) => info!("the other balancer's client port answers"),
            _ => {}
        }
    }

    pub(crate) fn peer_answers(&self) -> Option<bool> {
        self.state().peer_answers
    }

    fn times_heard(&self, node: NodeId) -> u64 {
        self.heard.get(&node).map_or(0, |times| times.load(Ordering::Relaxed))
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
        order.sort_by_key(|node| state.closed.contains_key(node));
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
        // One closed client port does not count. The two balancers notice it at different
        // moments, and the virtual IP would move for nothing.
        let silent = state.closed.values().filter(|port| port.is_silent).count();
        let up = if silent == up { 0 } else { up };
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
                client_error: state.closed.get(&view.node).map(|port| port.error.clone()),
            })
        });
        Status {
            ready,
            draining: state.draining,
            standing: self.reporter.as_ref().map(|reporter| reporter.verified(self.standing())),
            leader: state.topology.leader(),
            connections: self.telemetry.connections(),
            nodes: nodes.collect(),
        }
    }

    /// What the nodes are told with each probe.
    pub(crate) fn report(&self) -> Option<String> {
        let (reporter, state) = (self.reporter.as_ref()?, self.state());
        let down = state.topology.views().iter().filter(|view| view.health == Health::Down);
        let ports = Ports {
            closed_client: state.closed.keys().copied().collect(),
            closed_health: down.map(|view| view.node).collect(),
            peer_answers: state.peer_answers,
        };
        Some(reporter.report(self.standing(), ports))
    }

    /// All series in OpenMetrics text.
    pub(crate) fn metrics(&self) -> Result<String, std::fmt::Error> {
        if let Some(reporter) = &self.reporter {
            self.telemetry.stands(reporter.verified(self.standing()));
            self.telemetry.peer_is(reporter.peer(), self.peer_answers());
        }
        self.telemetry.text()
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

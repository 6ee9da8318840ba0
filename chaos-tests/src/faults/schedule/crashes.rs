//! Crash faults, at random times or at crash points, and node replacement.

use std::time::Duration;

use node::store::sim_disk::Survives;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::{DOWNTIME_MS, Injection, wait_until};
use crate::faults::crash_points::{Point, WriteKind};
use crate::faults::links::both_ways;
use crate::sim::NODES;
use crate::sim::client_host::{CLIENT_HOSTS, client_host_name};
use crate::sim::nodes::node_name;

impl Injection {
    /// Crashes `nodes`, and restarts them after a random time.
    pub(super) async fn crash_and_restart(&mut self, nodes: &[u64]) {
        for node in nodes {
            let survives = self.survives();
            self.sim.crash_if_up(*node, survives).await;
        }
        self.pause(DOWNTIME_MS).await;
        for node in nodes {
            self.sim.restart_if_down(*node).await;
        }
    }

    pub(super) async fn crash_loop(&mut self) {
        for _ in 0..self.rng.random_range(2..6) {
            let survives = self.survives();
            self.sim.crash_if_up(self.node, survives).await;
            self.pause(50..800).await;
            self.sim.restart_if_down(self.node).await;
            self.pause(50..1_500).await;
        }
    }

    pub(super) async fn crash_point(&mut self) {
        let mut kind = *WriteKind::ALL.choose(&mut self.rng).expect("a nonempty list");
        let mut point = *Point::ALL.choose(&mut self.rng).expect("a nonempty list");
        if self.rng.random_bool(0.3) {
            // Favor the most critical crash point.
            (kind, point) = (WriteKind::Entry, Point::BeforeSync);
        }
        let machine = self.sim.machine(self.node);
        machine.crash_trigger().arm(kind, point, self.survives());
        let limit = Duration::from_secs(if kind.is_rare() { 30 } else { 5 });
        wait_until(limit, || !machine.is_up()).await;
        machine.crash_trigger().disarm();
        self.pause(DOWNTIME_MS).await;
        self.sim.restart_if_down(self.node).await;
    }

    pub(super) async fn vote_lost(&mut self) {
        let nodes = self.sim.nodes().into_iter().filter(|node| *node != self.leader);
        let voters: Vec<_> = nodes.map(|node| self.sim.machine(node)).collect();
        for voter in &voters {
            voter.crash_trigger().arm(WriteKind::Vote, Point::BeforeSync, Survives::Nothing);
        }
        let survives = self.survives();
        self.sim.crash_if_up(self.leader, survives).await;
        wait_until(Duration::from_secs(3), || voters.iter().any(|voter| !voter.is_up())).await;
        voters.iter().for_each(|voter| voter.crash_trigger().disarm());
        self.pause(50..1_500).await;
        for node in self.sim.nodes() {
            self.sim.restart_if_down(node).await;
        }
    }

    /// Isolates the leader until the others elect a new one, which no client reaches. The new
    /// leader's log is then shorter than the old leader's. The old leader rejoins, and crashes
    /// just after its uncommitted entries are truncated.
    pub(super) async fn deposed(&mut self) {
        let (sim, leader) = (self.sim.clone(), self.leader);
        let others: Vec<_> =
            sim.nodes().into_iter().filter(|node| *node != leader).map(node_name).collect();
        let clients: Vec<_> =
            (1..=CLIENT_HOSTS).map(client_host_name).chain(sim.balancer_names()).collect();
        let to_leader = both_ways(&others, &[node_name(leader)]);
        let to_clients = both_ways(&others, &clients);
        sim.cut_links(&to_leader);
        sim.cut_links(&to_clients);
        let is_deposed = || sim.current_leader().is_some_and(|node| node != leader);
        wait_until(Duration::from_secs(5), is_deposed).await;
        // Each client that still calls the old leader adds an entry that will never commit.
        self.pause(0..1_500).await;
        let old = sim.machine(leader);
        if self.rng.random_bool(0.8) {
            old.crash_trigger().arm(WriteKind::Entry, Point::AfterSync, Survives::Everything);
        }
        sim.repair_links(&to_leader);
        let limit = self.millis(0..1_500);
        wait_until(limit, || !old.is_up()).await;
        old.crash_trigger().disarm();
        let survives = self.survives();
        sim.crash_if_up(leader, survives).await;
        sim.repair_links(&to_clients);
        self.pause(50..1_500).await;
        sim.restart_if_down(leader).await;
    }

    pub(super) async fn replace(&mut self) {
        for node in self.sim.nodes() {
            if self.rng.random_bool(0.5) {
                let point = *Point::ALL.choose(&mut self.rng).expect("a nonempty list");
                let survives = self.survives();
                self.sim.machine(node).crash_trigger().arm(WriteKind::Membership, point, survives);
            }
        }
        let (sim, node) = (self.sim.clone(), self.node);
        let restart_crashed_nodes = async {
            loop {
                self.pause(200..3_000).await;
                for node in sim.nodes() {
                    sim.restart_if_down(node).await;
                }
            }
        };
        tokio::select! {
            () = sim.replace(node) => {}
            () = restart_crashed_nodes => {}
        }
        let old_and_new = NODES.into_iter().chain(sim.nodes());
        old_and_new.for_each(|node| sim.machine(node).crash_trigger().disarm());
    }

    pub(super) async fn clients_die(&mut self) {
        let client_host = self.rng.random_range(1..=CLIENT_HOSTS);
        self.sim.crash_client_host(client_host).await;
        self.pause(DOWNTIME_MS).await;
        self.sim.restart_client_host(client_host).await;
    }

    pub(super) async fn balancer_crash(&mut self) {
        let number = self.rng.random_range(0..2);
        self.sim.crash_balancer(number).await;
        self.pause(DOWNTIME_MS).await;
        self.sim.restart_balancer(number).await;
    }
}

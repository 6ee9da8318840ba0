//! Disk faults: corruption, I/O errors, full and slow disks, and rollback.
//!
//! A disk fault may stop a node. Unless the disk returns an error, the fault registers itself
//! with `Machine::expect_stop` so that the stop is expected. It stays registered from before the
//! node can encounter it until the node has had time to stop.

use std::time::Duration;

use node::store::Operation;
use node::store::sim_disk::Survives;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use super::{FAULT_DURATION_MS, Injection, wait_until};
use crate::faults::expected_stops::StopCause;
use crate::invariants::s20_durability::{own_watermark, peer_watermark};

/// How long after a fault ends a node may still stop because of it.
const STOP_DELAY_MAX: Duration = Duration::from_secs(2);

impl Injection {
    /// Corrupts a value on the disk while the node is down (bit rot), and repairs it later.
    pub(super) async fn rot(&mut self) {
        let machine = self.sim.machine(self.node);
        machine.expect_stop(StopCause::Corruption);
        let survives = self.survives();
        self.sim.crash_if_up(self.node, survives).await;
        self.sim.rot(self.node, &mut self.rng);
        self.pause(50..500).await;
        self.sim.restart_if_down(self.node).await;
        self.pause(500..4_000).await;
        machine.undo_corruption();
        sleep(STOP_DELAY_MAX).await;
        machine.stop_expecting(StopCause::Corruption);
        self.sim.restart_if_down(self.node).await;
    }

    pub(super) async fn read_error(&mut self) {
        let machine = self.sim.machine(self.node);
        machine.expect_stop(StopCause::Corruption);
        if self.rng.random_bool(0.5) {
            machine.disk().fail(Operation::Read, self.rng.random_range(0..4));
        } else {
            machine.disk().shorten_reads(1);
        }
        // A node reads most at startup.
        let survives = self.survives();
        self.sim.crash_if_up(self.node, survives).await;
        self.pause(50..500).await;
        self.sim.restart_if_down(self.node).await;
        self.pause(500..2_000).await;
        machine.disk().mend();
        sleep(STOP_DELAY_MAX).await;
        machine.stop_expecting(StopCause::Corruption);
    }

    pub(super) async fn disk_error(&mut self) {
        let operation =
            *[Operation::Write, Operation::Sync].choose(&mut self.rng).expect("a nonempty list");
        let machine = self.sim.machine(self.node);
        machine.disk().fail(operation, self.rng.random_range(0..20));
        self.pause(1_000..4_000).await;
        machine.disk().mend();
    }

    pub(super) async fn disk_full(&mut self) {
        let machine = self.sim.machine(self.node);
        let free_bytes = self.rng.random_range(0..4_000);
        machine.disk().set_capacity(Some(machine.disk().bytes() + free_bytes));
        self.pause(1_000..6_000).await;
        machine.disk().set_capacity(None);
    }

    pub(super) async fn disk_slow(&mut self) {
        let time = self.millis(2..400);
        self.sim.set_sync_time(self.node, time);
        self.pause(FAULT_DURATION_MS).await;
        self.sim.reset_sync_time(self.node);
    }

    /// Rolls a node's disk back to an older copy while the cluster is healthy. The node must stop
    /// by itself (S21). Then its own disk is restored.
    pub(super) async fn old_disk(&mut self) {
        let (sim, node) = (self.sim.clone(), self.node);
        let is_healthy = || {
            let mut nodes = sim.nodes().into_iter();
            sim.current_leader().is_some() && nodes.all(|node| sim.machine(node).is_up())
        };
        if !is_healthy() {
            return;
        }
        let machine = sim.machine(node);
        let copy = sim.copy_disk(node);
        self.pause(2_000..4_500).await;
        if !is_healthy() {
            return;
        }
        // A node may lose acknowledgments that no peer received. Behind a one-way partition it
        // still gets entries, but its acknowledgments are dropped (seed 7575).
        let recorded_by_peers =
            self.others.iter().map(|other| peer_watermark(sim.machine(*other).disk(), node));
        let acknowledged = recorded_by_peers.min().unwrap_or_default();
        let is_behind = own_watermark(&copy) < acknowledged;
        sim.crash(node, Survives::Everything).await;
        machine.save_real_disk(sim.copy_disk(node));
        machine.expect_stop(StopCause::Rollback);
        machine.disk().restore(&copy);
        sim.note(format_args!("node-{node} gets an older disk: {:?}", own_watermark(&copy)));
        sim.restart(node).await;
        wait_until(Duration::from_secs(6), || !machine.is_up()).await;
        if is_behind && machine.is_up() {
            let copy = own_watermark(&copy);
            sim.fail(
                "S21",
                format!(
                    "node-{node} is running on an outdated disk that has {copy:?}, but it had acknowledged {acknowledged:?}"
                ),
            );
        }
        sim.crash_if_up(node, Survives::Everything).await;
        machine.undo_rollback();
        machine.stop_expecting(StopCause::Rollback);
        self.pause(50..1_000).await;
        sim.restart_if_down(node).await;
    }
}

//! Looks up, crashes and restarts the simulated nodes, and controls their disks.

use std::rc::Rc;
use std::time::Duration;

use node::store::sim_disk::{Platter, Survives};
use rand::RngExt as _;

use super::Simulation;
use super::machine::Machine;
use super::main_loop::add_machine;

pub(crate) fn node_name(node: u64) -> String {
    format!("node-{node}")
}

impl Simulation {
    pub(crate) fn machine(&self, node: u64) -> Rc<Machine> {
        let machines = self.inner.machines.borrow();
        let member = machines.iter().find(|machine| machine.id() == node).cloned();
        let replaced = || Some(self.inner.replacement.borrow().as_ref()?.old());
        member.or_else(replaced).expect("a current or replaced member")
    }

    pub(crate) fn machines(&self) -> Vec<Rc<Machine>> {
        self.inner.machines.borrow().clone()
    }

    /// Returns the ids of the three current members.
    pub(crate) fn nodes(&self) -> [u64; 3] {
        let machines = self.inner.machines.borrow();
        [0, 1, 2].map(|slot: usize| machines[slot].id())
    }

    /// Returns the current members, and the replaced node if there is one. Its host is started
    /// again, so healing must cover it too.
    pub(crate) fn nodes_with_replaced(&self) -> Vec<u64> {
        let replaced = self.inner.replacement.borrow().as_ref().map(|one| one.old().id());
        let nodes = self.nodes();
        nodes.into_iter().chain(replaced.filter(|old| !nodes.contains(old))).collect()
    }

    /// Cuts a node's power. `survives` says which unsynced writes the disk keeps.
    pub async fn crash(&self, node: u64, survives: Survives) {
        self.note(format_args!("node-{node} crashes"));
        let (sim, machine) = (self.clone(), self.machine(node));
        self.between_steps(move |turmoil| sim.cut_power(turmoil, &machine, survives)).await;
    }

    /// Kills a node's process. Its host stays up, so it closes the connections and refuses new
    /// ones. A host without power would not answer at all.
    pub async fn kill(&self, node: u64) {
        self.note(format_args!("node-{node} is killed"));
        let (sim, machine) = (self.clone(), self.machine(node));
        self.between_steps(move |turmoil| {
            for machine in sim.process_of(&machine) {
                machine.lose_process();
                turmoil.bounce(machine.name());
                sim.inner.trace.begin(machine.name(), "down");
            }
        })
        .await;
    }

    /// Restarts a crashed node from its disk.
    pub async fn restart(&self, node: u64) {
        self.note(format_args!("node-{node} starts"));
        let (sim, machine) = (self.clone(), self.machine(node));
        self.between_steps(move |turmoil| sim.restore_power(turmoil, &machine)).await;
    }

    /// Crashes a node unless it is already down. With `Survives::Everything`, kills only the
    /// process and leaves the host up.
    pub(crate) async fn crash_if_up(&self, node: u64, survives: Survives) {
        if !self.machine(node).is_up() {
            return;
        }
        match survives {
            Survives::Everything => self.kill(node).await,
            _ => self.crash(node, survives).await,
        }
    }

    /// Restarts a node that crashed or was killed, unless it was replaced.
    pub(crate) async fn restart_if_down(&self, node: u64) {
        if !self.machine(node).is_up() && !self.is_replaced(node) {
            self.restart(node).await;
        }
    }

    /// Returns a node's Raft term, or `None` if the node is not running.
    pub fn term(&self, node: u64) -> Option<u64> {
        self.machine(node).window().as_ref().map(|window| window.standing().term)
    }

    /// Returns whether a node considers itself the leader.
    pub fn leads(&self, node: u64) -> bool {
        let machine = self.machine(node);
        let window = machine.window();
        window.as_ref().is_some_and(|window| window.standing().leads)
    }

    /// Returns the node with the highest term among those that consider themselves the leader.
    pub(crate) fn current_leader(&self) -> Option<u64> {
        self.term_and_leader().map(|(_, node)| node)
    }

    /// Like `current_leader`, but returns (term, node).
    pub(crate) fn term_and_leader(&self) -> Option<(u64, u64)> {
        let machines = self.machines();
        let standings = machines.iter().filter_map(|machine| {
            let standing = machine.window().as_ref()?.standing();
            standing.leads.then_some((standing.term, machine.id()))
        });
        standings.max()
    }

    /// Corrupts the disk with a bit flip or a misdirected write, unless the node is running.
    pub(crate) fn rot(&self, node: u64, rng: &mut impl rand::Rng) {
        let machine = self.machine(node);
        if machine.is_up() {
            return;
        }
        if rng.random_bool(0.5) { machine.rot(rng) } else { machine.misdirect(rng) }
    }

    /// Returns a copy of the data that would survive a power loss now.
    pub fn copy_disk(&self, node: u64) -> Platter {
        self.machine(node).disk().copy()
    }

    /// Replaces the disk contents of a crashed node with `copy`.
    pub fn replace_disk(&self, node: u64, copy: &Platter) {
        self.note(format_args!("node-{node} gets another disk"));
        self.machine(node).disk().restore(copy);
    }

    /// Restarts a crashed node that is expected to stop by itself. Returns its error.
    pub async fn restart_until_it_stops(&self, node: u64) -> String {
        self.allow_stop(node);
        self.restart(node).await;
        self.until_stopped(node).await
    }

    /// Asks a node to drain and exit, as a service manager does.
    pub fn shut_down(&self, node: u64) {
        self.note(format_args!("node-{node} is asked to end"));
        self.machine(node).shut_down();
    }

    /// Allows a node to stop by itself without failing the run.
    pub fn allow_stop(&self, node: u64) {
        self.machine(node).allow_stop();
    }

    /// Returns the error with which a node stopped by itself, if it did.
    pub fn stopped(&self, node: u64) -> Option<String> {
        self.machine(node).stopped()
    }

    /// Waits until a node stops by itself, and returns its error.
    pub async fn until_stopped(&self, node: u64) -> String {
        self.until("the node stops by itself", async || self.stopped(node)).await
    }

    /// Starts a second process of a node with a copy of its disk, on a new host that no peer
    /// dials.
    pub async fn start_clone(&self, node: u64) -> SecondProcess {
        let name = format!("clone-of-node-{node}");
        self.note(format_args!("{name} starts"));
        let machine = Rc::new(self.machine(node).clone_to(&name, self.copy_disk(node)));
        let added = machine.clone();
        self.between_steps(move |turmoil| add_machine(turmoil, added)).await;
        SecondProcess { machine }
    }

    /// Sets the sync latency of a node's disk.
    pub fn set_sync_time(&self, node: u64, time: Duration) {
        self.machine(node).disk().set_sync_time(time);
    }

    /// Resets the sync latency of a node's disk to the healthy value.
    pub(crate) fn reset_sync_time(&self, node: u64) {
        self.set_sync_time(node, self.inner.sync_time.get());
    }

    /// Makes a node's syncs report success without making anything durable.
    pub fn set_syncs_lie(&self, node: u64) {
        self.machine(node).disk().set_syncs_lie(true);
    }

    /// Returns the number of syncs that a node's disk has completed.
    pub fn syncs(&self, node: u64) -> u64 {
        self.machine(node).disk().syncs()
    }

    /// Returns the number of unsynced changes on a node's disk.
    pub fn unsynced(&self, node: u64) -> usize {
        self.machine(node).disk().unsynced()
    }
}

/// A second process with a node's identity.
pub struct SecondProcess {
    machine: Rc<Machine>,
}

impl SecondProcess {
    /// Returns the error with which the process stopped, if it did.
    pub fn stopped(&self) -> Option<String> {
        self.machine.stopped()
    }
}

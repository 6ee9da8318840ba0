//! A node's simulated host: the state that survives a crash, and the node's startup.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use license::container::Container;
use license::hosting::Hosting;
use license::product::{ActId, NodeId};
use license::trust::VendorRoot;
use node::base::certificates::Certificates;
use node::base::config::{Limits, Snapshots};
use node::base::entropy::Entropy;
use node::base::telemetry::Metrics;
use node::raft::{Endpoints, seeded};
use node::server::host::single::Group;
use node::server::inspect::Window;
use node::server::node::{Listeners, Setup, World};
use node::store::Key;
use node::store::sim_disk::{Platter, Survives};
use pki::Identity;
use rand::seq::{IndexedMutRandom as _, IndexedRandom as _};
use rand::{Rng, RngExt as _};
use tokio::sync::Notify;

use super::clocks::HostClock;
use super::enrollment::{Chain, authority, certify};
use super::network::{Addresses, CLIENT_PORT, HEALTH_PORT, Listener, PEER_PORT, PeerDial};
use super::nodes::node_name;
use super::seed::{Now, Seed, SeededEntropy};
use super::{EPOCH, SimResult};
use crate::faults::crash_points::CrashTrigger;
use crate::faults::expected_stops::StopCause;
use crate::invariants::s20_durability::own_watermark;
use crate::report::logs::set_log_host;

/// A damaged value on a disk.
struct Corruption {
    key: Key,
    good: Vec<u8>,
    bad: Vec<u8>,
    /// A copy of the disk from just before the damage.
    before: Platter,
}

/// The state that a cloned machine inherits from its original.
#[derive(Clone)]
struct Shared {
    id: u64,
    /// The nodes that its configuration names.
    members: [u64; 3],
    seed: Seed,
    container: Vec<u8>,
    chain: Vec<Vec<u8>>,
    vendor_roots: RefCell<Vec<VendorRoot>>,
    snapshots: Snapshots,
    /// The number of node starts, counted across the machine and its clones.
    starts: Rc<Cell<u64>>,
    addresses: Addresses,
    clock: HostClock,
}

/// A simulated host on which a node starts and crashes. It keeps the node's disk and its container
/// (the secret identity file).
pub(crate) struct Machine {
    name: String,
    shared: Shared,
    disk: Platter,
    /// Whether the node may stop by itself. Otherwise a stop fails the run.
    may_stop: Cell<bool>,
    /// Asks the node to drain and exit.
    shutdown: Rc<Notify>,
    stopped: RefCell<Option<String>>,
    /// The start number to reuse, so that the node appears to be the same process as the original.
    reused_start: Option<u64>,
    crash_trigger: CrashTrigger,
    /// Read access to the running node's Raft status and ledger. `None` while it is down.
    window: Arc<Mutex<Option<Window>>>,
    /// Whether its node was started, and neither crashed nor killed since.
    up: Cell<bool>,
    /// Whether the host is powered on but its node was killed.
    is_killed: Cell<bool>,
    /// The active disk faults that may stop the node.
    stop_causes: RefCell<Vec<StopCause>>,
    /// When to restart a node that stopped by itself.
    restart_at: Cell<Option<Duration>>,
    /// The damaged values on the disk, oldest first.
    corruptions: RefCell<Vec<Corruption>>,
    /// The real disk contents, while the disk is rolled back to an older copy.
    real_disk: RefCell<Option<Platter>>,
}

impl Machine {
    pub(crate) fn new(
        id: u64,
        members: [u64; 3],
        seed: &Seed,
        snapshots: Snapshots,
        addresses: &Addresses,
        now: &Now,
    ) -> Self {
        let container = Container::create(ActId(7), &mut seed.stream("container", id));
        let shared = Shared {
            id,
            members,
            seed: *seed,
            container: container.encode().to_vec(),
            chain: certify(&container, id),
            vendor_roots: RefCell::default(),
            snapshots,
            starts: Rc::default(),
            addresses: addresses.clone(),
            // Each host has a different uptime.
            clock: HostClock::new(now.clone(), Duration::from_secs(1_000 * id), EPOCH),
        };
        Self::with(node_name(id), shared, Platter::new())
    }

    fn with(name: String, shared: Shared, disk: Platter) -> Self {
        Self {
            name,
            shared,
            disk,
            may_stop: Cell::new(false),
            shutdown: Rc::default(),
            stopped: RefCell::default(),
            reused_start: None,
            crash_trigger: CrashTrigger::default(),
            window: Arc::default(),
            up: Cell::new(true),
            is_killed: Cell::new(false),
            stop_causes: RefCell::default(),
            restart_at: Cell::new(None),
            corruptions: RefCell::default(),
            real_disk: RefCell::default(),
        }
    }

    /// Clones the machine under another host name, with `disk` as its disk.
    pub(crate) fn clone_to(&self, name: &str, disk: Platter) -> Self {
        let clone = Self::with(name.to_owned(), self.shared.clone(), disk);
        clone.may_stop.set(true);
        clone
    }

    /// Like `clone_to`, but the clone continues the running process: its node gets the same
    /// incarnation (the random id of a process) and boot id.
    pub(crate) fn clone_process(&self, name: &str, disk: Platter) -> Self {
        let reused_start = self.shared.starts.get().checked_sub(1);
        Self { may_stop: Cell::new(false), reused_start, ..self.clone_to(name, disk) }
    }

    /// Asks the node to drain and exit.
    pub(crate) fn shut_down(&self) {
        self.shutdown.notify_one();
    }

    /// Allows the node to stop by itself, and clears the error of an earlier stop.
    pub(crate) fn allow_stop(&self) {
        self.may_stop.set(true);
        self.stopped.take();
    }

    /// Returns the error with which the node stopped by itself, if it did.
    pub(crate) fn stopped(&self) -> Option<String> {
        self.stopped.borrow().clone()
    }

    pub(crate) fn trust(&self, root: VendorRoot) {
        self.shared.vendor_roots.borrow_mut().push(root);
    }

    pub(crate) fn id(&self) -> u64 {
        self.shared.id
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn disk(&self) -> &Platter {
        &self.disk
    }

    pub(crate) fn lose_power(&self, survives: Survives) {
        self.up.set(false);
        self.window().take();
        self.disk.crash(survives);
    }

    /// Kills the node's process and leaves the host running. Unsynced writes survive.
    pub(crate) fn lose_process(&self) {
        self.lose_power(Survives::Everything);
        self.is_killed.set(true);
    }

    pub(crate) fn power_on(&self) {
        self.up.set(true);
        self.is_killed.set(false);
    }

    /// Returns whether the node was started and has not crashed or been killed since. It may
    /// have stopped by itself.
    pub(crate) fn is_up(&self) -> bool {
        self.up.get()
    }

    /// Returns and clears the error with which the node stopped by itself.
    pub(crate) fn take_stopped(&self) -> Option<String> {
        let why = self.stopped.take()?;
        self.window().take();
        Some(why)
    }

    /// Registers an active disk fault that may stop the node.
    pub(crate) fn expect_stop(&self, fault: StopCause) {
        self.stop_causes.borrow_mut().push(fault);
    }

    /// Undoes one call of `expect_stop`.
    pub(crate) fn stop_expecting(&self, fault: StopCause) {
        let mut stop_causes = self.stop_causes.borrow_mut();
        if let Some(index) = stop_causes.iter().position(|one| *one == fault) {
            stop_causes.remove(index);
        }
    }

    /// Unregisters all disk faults.
    pub(crate) fn clear_expected_stops(&self) {
        self.stop_causes.take();
    }

    /// Returns the active fault that matches `why`, the error with which the node stopped.
    pub(crate) fn cause_of(&self, why: &str) -> Option<StopCause> {
        self.stop_causes.borrow().iter().find(|fault| fault.explains(why)).copied()
    }

    /// Flips one random bit on the disk. The node must be down.
    pub(crate) fn rot(&self, rng: &mut impl Rng) {
        let keys = self.disk.durable_keys();
        let Some(key) = keys.choose(rng) else { return };
        let good = self.disk.durable(key).unwrap_or_default();
        let mut bad = good.clone();
        let Some(byte) = bad.choose_mut(rng) else { return };
        *byte ^= 1 << rng.random_range(0..8);
        self.damage(key, good, bad);
    }

    /// Simulates a misdirected write: overwrites one value with another. The node must be down.
    pub(crate) fn misdirect(&self, rng: &mut impl Rng) {
        let keys = self.disk.durable_keys();
        let (Some(from), Some(to)) = (keys.choose(rng), keys.choose(rng)) else { return };
        if from == to {
            return;
        }
        let [misdirected, good] = [from, to].map(|key| self.disk.durable(key).unwrap_or_default());
        self.damage(to, good, misdirected);
    }

    fn damage(&self, key: &Key, good: Vec<u8>, bad: Vec<u8>) {
        let before = self.disk.copy();
        self.disk.exchange(key, &good, &bad);
        self.corruptions.borrow_mut().push(Corruption { key: key.clone(), good, bad, before });
    }

    /// Repairs all damaged values.
    pub(crate) fn undo_corruption(&self) {
        // Newest first, because two faults may have damaged the same value.
        for Corruption { key, good, bad, .. } in self.corruptions.take().into_iter().rev() {
            self.disk.exchange(&key, &bad, &good);
        }
    }

    /// Saves the real disk contents before a rollback.
    pub(crate) fn save_real_disk(&self, saved: Platter) {
        self.real_disk.replace(Some(saved));
    }

    /// Returns a copy of the disk from before each active corruption or rollback.
    pub(crate) fn disks_before_faults(&self) -> Vec<Platter> {
        let mut disks = Vec::from_iter(self.real_disk.borrow().clone());
        disks.extend(self.corruptions.borrow().iter().map(|corruption| corruption.before.clone()));
        disks
    }

    /// Returns whether the disk is rolled back to an older copy.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.real_disk.borrow().is_some()
    }

    /// Undoes a rollback, unless the disk's acknowledged watermark has passed the saved one. In
    /// that case no peer detected the rollback, and the node has acknowledged new data since.
    pub(crate) fn undo_rollback(&self) {
        if let Some(saved) =
            self.real_disk.take().filter(|saved| own_watermark(saved) >= own_watermark(&self.disk))
        {
            self.disk.restore(&saved);
        }
    }

    pub(crate) fn restart_at(&self) -> Option<Duration> {
        self.restart_at.get()
    }

    pub(crate) fn set_restart_at(&self, at: Option<Duration>) {
        self.restart_at.set(at);
    }

    pub(crate) fn clock(&self) -> &HostClock {
        &self.shared.clock
    }

    pub(crate) fn crash_trigger(&self) -> &CrashTrigger {
        &self.crash_trigger
    }

    /// Returns how often a node was started on this machine and its clones.
    pub(crate) fn starts(&self) -> u64 {
        self.shared.starts.get()
    }

    /// Returns read access to the node's Raft status and ledger, if the node is running.
    pub(crate) fn window(&self) -> std::sync::MutexGuard<'_, Option<Window>> {
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the node until it stops or crashes.
    pub(crate) async fn run(&self) -> SimResult {
        set_log_host(&self.name);
        if self.is_killed.get() {
            // Nothing listens, so connections are refused.
            return pending().await;
        }
        let (dependencies, jitter) = self.boot()?;
        let listeners = Listeners {
            clients: Box::new(Listener::bind(CLIENT_PORT).await?),
            peers: Box::new(Listener::bind(PEER_PORT).await?),
            health: Box::new(Listener::plain(HEALTH_PORT).await?),
        };
        let shutdown = Box::pin(self.shutdown.notified());
        let node = node::server::node::run(self.setup(), dependencies, listeners, shutdown);
        match seeded(jitter, node).await {
            Err(why) if self.may_stop.get() => {
                self.stopped.replace(Some(why.to_string()));
                Ok(())
            }
            ended => Ok(ended?),
        }
    }

    /// Runs these nodes as a single server, on the first one's machine.
    pub(crate) async fn run_together(machines: &[Rc<Self>]) -> SimResult {
        set_log_host(&machines[0].name);
        if machines[0].is_killed.get() {
            return pending().await;
        }
        let mut group = Group::default();
        for machine in machines {
            let (dependencies, jitter) = machine.boot()?;
            group.add(Setup { hosting: Hosting::Server, ..machine.setup() }, dependencies, jitter);
        }
        let clients = Listener::bind(CLIENT_PORT).await?;
        Ok(group.serve(Box::new(clients), None, Box::pin(pending()), Box::pin(pending())).await?)
    }

    /// Returns the dependencies for one start of the node, and the seed of its jitter.
    fn boot(&self) -> Result<(World, u64), Box<dyn std::error::Error>> {
        let next = || self.shared.starts.replace(self.shared.starts.get() + 1);
        let start = self.reused_start.unwrap_or_else(next);
        // Each start gets fresh randomness, as it would from an operating system.
        let number = self.shared.id << 32 | start;
        let secrets: Arc<dyn Entropy> =
            Arc::new(SeededEntropy::new(self.shared.seed.stream("secrets", number)));
        let mut boot = [0; 16];
        secrets.fill(&mut boot);
        let identity = Identity::node(self.shared.id)?;
        let dependencies = World {
            clock: Arc::new(self.shared.clock.clone()),
            entropy: secrets,
            boot,
            disk: self.crash_trigger.wrap(self.disk.open()),
            container: Container::decode(&self.shared.container)?,
            enrolled: Arc::new(Chain(self.shared.chain.clone())),
            dial: Arc::new(PeerDial(identity, self.shared.addresses.clone())),
            client_dial: None,
            accounts: None,
            metrics: Arc::new(Metrics::new("memory")),
            certificates: Certificates::none(),
            onlooker: {
                let window_slot = self.window.clone();
                Box::new(move |window| {
                    *window_slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(window);
                })
            },
        };
        Ok((dependencies, self.shared.seed.stream("jitter", number).next_u64()))
    }

    fn setup(&self) -> Setup {
        let member = |id: u64| {
            let at = |port| format!("node-{id}:{port}");
            (NodeId(id), Endpoints { peer: at(PEER_PORT), client: at(CLIENT_PORT) })
        };
        Setup {
            data: None,
            proxies: Vec::new(),
            sync: Default::default(),
            id: NodeId(self.shared.id),
            members: self.shared.members.map(member).to_vec(),
            replaces: Vec::new(),
            hosting: Hosting::Cluster,
            ca: authority().ca().clone(),
            vendor_roots: self.shared.vendor_roots.borrow().clone(),
            limits: limits(),
            snapshots: self.shared.snapshots,
            engine: "memory",
        }
    }
}

/// The largest request that a node accepts, in bytes.
pub(crate) const REQUEST_BYTES: u32 = 1 << 20;

/// Returns limits that are high enough that no scenario reaches them by accident.
pub(crate) fn limits() -> Limits {
    Limits {
        connections: 4_096,
        connections_per_address: 4_096,
        streams_per_connection: 256,
        in_flight: 4_096,
        request_bytes: REQUEST_BYTES,
        header_bytes: 16 << 10,
        handshake: Duration::from_secs(5),
        header: Duration::from_secs(5),
        drain: Duration::from_secs(5),
        health_connections: 64,
    }
}

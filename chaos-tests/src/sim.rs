//! The deterministic simulator. It runs the production nodes and client library in one thread,
//! on simulated disks, network and clocks. One seed determines the whole run.
//!
//! A scenario test is an async function that receives a [`Simulation`]:
//! ```no_run
//! use chaos_tests::sim::{PRODUCT, Survives, run_scenario};
//!
//! run_scenario(7, async |sim| {
//!     sim.serve_license(1).await;
//!     let seat = sim.application("line-1").acquire(PRODUCT).send().await?;
//!     sim.crash(sim.leader().await, Survives::Nothing).await;
//!     seat.release().await?;
//!     Ok(())
//! });
//! ```
//! When the scenario ends, the [log-order check](crate::checker::log_order) verifies the client
//! history against the invariants.
//!
//! Production code has no simulation switch. The simulator injects a node's disk, clock, entropy
//! and listeners in the same way as `main`.
//!
//! The `turmoil` crate runs the hosts and the network, and advances time in fixed *steps*. A
//! node's simulated disk is a [`Platter`], and [`Survives`] says which unsynced writes it keeps in
//! a crash.

pub(crate) mod balancers;
pub(crate) mod client_host;
pub(crate) mod clients;
pub(crate) mod clocks;
pub(crate) mod config;
mod cpu;
mod enrollment;
pub(crate) mod machine;
pub(crate) mod main_loop;
pub(crate) mod network;
pub(crate) mod nodes;
pub(crate) mod random_run;
pub(crate) mod seed;
mod view;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

pub use node::base::config::Snapshots;
pub use node::store::sim_disk::{Platter, Survives};

use crate::checker::inspector::Inspector;
pub use crate::faults::crash_points::{CRASH_POINTS, CrashPointCounts};
pub use crate::faults::firewall::{FirewallAction, Port};
pub use crate::faults::rollback::LiveSnapshot;
use crate::invariants::InvariantViolation;
pub use crate::report::coverage::{CoverageCounts, Sometimes};
use crate::report::history::History;
use crate::report::logs::LogCapture;
use crate::report::trace::Trace;
pub use crate::report::trace::{Line, Span};
use crate::workload::replacement::Replacement;
pub use crate::workload::site::{Feature, OUTCOMES, Plan};
pub use crate::workload::vendor::PRODUCT;
use crate::workload::vendor::Vendor;
use balancers::Balancer;
pub use balancers::VirtualIpFault;
use client_host::ClientHost;
use clocks::HostClock;
pub use config::{Fault, LivenessFault, RunConfig, Workload};
pub use cpu::Processor;
use machine::Machine;
use main_loop::DeferredAction;
use network::Addresses;
pub use nodes::SecondProcess;
pub use random_run::{RunReport, run_random};
use seed::{Now, Seed};

/// The result of a scenario or of a simulated host's program.
pub type SimResult = Result<(), Box<dyn std::error::Error>>;

/// The limit on simulated time. A run that takes longer fails.
pub(crate) const SIMULATED_TIME_MAX: Duration = Duration::from_secs(600);

/// The control host, which runs the scenario and the clients that it creates.
pub(crate) const CONTROL_HOST: &str = "desk";

/// The start of every simulation, in seconds since the Unix epoch.
pub(crate) const EPOCH: u64 = 1_800_000_000;

/// The time resolution and network latency of a simulation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    /// The length of a step. Message delivery, host control and checks happen once per step.
    step: Duration,
    /// The maximum message latency, unless a fault raises it.
    pub(crate) latency_max: Duration,
}

/// The default timing of scenario tests.
const FINE: Timing =
    Timing { step: Duration::from_millis(1), latency_max: Duration::from_millis(4) };
/// The timing of long scenario tests, which costs less CPU.
const COARSE: Timing = Timing { step: Duration::from_millis(10), ..FINE };

/// The ids of the three initial nodes.
pub const NODES: [u64; 3] = [1, 2, 3];

/// Returns the other two initial nodes.
///
/// # Panics
/// If `node` is not one of [`NODES`], such as a replacement node.
pub fn others(node: u64) -> [u64; 2] {
    match node {
        1 => [2, 3],
        2 => [1, 3],
        3 => [1, 2],
        _ => panic!("node-{node} is not one of the first three"),
    }
}

/// A handle on the simulation: the cluster, its clients and fault injection. Cheap to clone.
#[derive(Clone)]
pub struct Simulation {
    pub(crate) inner: Rc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) seed: Seed,
    /// The machines of the three members. A replacement node takes the old node's slot as soon
    /// as it starts, before the membership change is committed.
    pub(crate) machines: RefCell<Vec<Rc<Machine>>>,
    pub(crate) snapshots: Snapshots,
    pub(crate) replacement: RefCell<Option<Replacement>>,
    pub(crate) addresses: Addresses,
    pub(crate) vendor: RefCell<Vendor>,
    /// The number of clients created so far. A client's number selects its random stream.
    pub(crate) clients: Cell<u64>,
    pub(crate) deferred: RefCell<Vec<DeferredAction>>,
    pub(crate) trace: Arc<Trace>,
    pub(crate) history: Arc<History>,
    /// The seat count of the installed license. If `None`, a scenario's history is not checked.
    pub(crate) licensed_seats: Cell<Option<u32>>,
    pub(crate) logs: LogCapture,
    pub(crate) now: Now,
    /// The control host's clock, which no fault affects.
    pub(crate) clock: HostClock,
    pub(crate) client_hosts: RefCell<Vec<Rc<ClientHost>>>,
    pub(crate) balancers: RefCell<Vec<Rc<Balancer>>>,
    pub(crate) virtual_ip_fault: Cell<Option<VirtualIpFault>>,
    /// The serial of the latest license revision.
    pub(crate) serial: Cell<u64>,
    /// Whether the license may differ from the original: fewer seats, an expiry or a missing share.
    pub(crate) license_changed: Cell<bool>,
    /// The links that are cut, as (from, to), with the number of faults that cut each.
    pub(crate) cuts: RefCell<BTreeMap<(String, String), u32>>,
    /// Whether a permanent partition between two nodes was injected.
    pub(crate) has_permanent_partition: Cell<bool>,
    pub(crate) timing: Timing,
    /// Whether the three nodes share one process, on the first one's machine.
    pub(crate) is_single_server: Cell<bool>,
    /// The sync latency of a healthy disk.
    pub(crate) sync_time: Cell<Duration>,
    /// Whether a node that stops because of a disk fault is restarted.
    pub(crate) supervised: Cell<bool>,
    /// The first invariant violation that a task inside the simulation reported.
    pub(crate) violation: RefCell<Option<InvariantViolation>>,
    /// The number of crashes at each crash point.
    pub(crate) crash_point_counts: RefCell<CrashPointCounts>,
    /// Checks the invariants after every step. `None` in scenario tests.
    pub(crate) inspector: RefCell<Option<Inspector>>,
}

/// Prints the seed and the nodes' logs if it is dropped during a panic.
struct PrintLogsOnPanic {
    seed: u64,
    logs: LogCapture,
}

impl Drop for PrintLogsOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("the simulation of seed {} failed; its nodes logged:", self.seed);
            self.logs.lines().iter().for_each(|line| println!("{line}"));
        }
    }
}

/// Runs a scenario in the simulation that `seed` determines.
///
/// # Panics
/// If the scenario fails or does not end, a node stops unexpectedly, or an invariant is
/// violated. The seed and the nodes' logs are printed.
pub fn run_scenario(seed: u64, scenario: impl AsyncFnOnce(Simulation) -> SimResult + 'static) {
    run_scenario_with(seed, Snapshots::default(), scenario);
}

/// Like [`run_scenario`], with the given snapshot settings.
pub fn run_scenario_with(
    seed: u64,
    snapshots: Snapshots,
    scenario: impl AsyncFnOnce(Simulation) -> SimResult + 'static,
) {
    run_and_check(Simulation::new(seed, snapshots, FINE, true), scenario);
}

/// Like [`run_scenario`] in steps of 10 ms and without calls in the trace, for a long scenario.
pub fn run_coarse_scenario(
    seed: u64,
    scenario: impl AsyncFnOnce(Simulation) -> SimResult + 'static,
) {
    run_and_check(Simulation::new(seed, Snapshots::default(), COARSE, false), scenario);
}

/// Like [`run_coarse_scenario`], with the three nodes in one process.
pub fn run_single_server_scenario(
    seed: u64,
    scenario: impl AsyncFnOnce(Simulation) -> SimResult + 'static,
) {
    let sim = Simulation::new(seed, Snapshots::default(), COARSE, false);
    sim.inner.is_single_server.set(true);
    run_and_check(sim, scenario);
}

fn run_and_check(sim: Simulation, scenario: impl AsyncFnOnce(Simulation) -> SimResult + 'static) {
    let _log_guard = sim.inner.logs.capture();
    let _print_logs =
        PrintLogsOnPanic { seed: sim.inner.seed.number(), logs: sim.inner.logs.clone() };
    if let Err(why) = sim.run(scenario) {
        panic!("{why}");
    }
    if let Some(seats) = sim.inner.licensed_seats.get() {
        sim.check_history(seats);
    }
}

impl Simulation {
    fn new(seed: u64, snapshots: Snapshots, timing: Timing, traced: bool) -> Self {
        let seed = Seed::new(seed);
        let (now, addresses) = (Now::default(), Addresses::default());
        let machines = NODES
            .map(|id| Rc::new(Machine::new(id, NODES, &seed, snapshots, &addresses, &now)))
            .to_vec();
        let vendor = Vendor::new(&seed);
        machines.iter().for_each(|machine| machine.trust(vendor.root()));
        let inner = Inner {
            machines: RefCell::new(machines),
            snapshots,
            replacement: RefCell::default(),
            addresses,
            vendor: RefCell::new(vendor),
            clients: Cell::new(0),
            deferred: RefCell::default(),
            trace: Arc::new(Trace::new(traced, now.clone())),
            history: Arc::new(History::new(|| turmoil::sim_elapsed().unwrap_or_default())),
            licensed_seats: Cell::new(None),
            logs: LogCapture::default(),
            clock: HostClock::new(now.clone(), Duration::ZERO, EPOCH),
            now,
            client_hosts: RefCell::default(),
            balancers: RefCell::default(),
            virtual_ip_fault: Cell::new(None),
            serial: Cell::new(1),
            license_changed: Cell::new(false),
            cuts: RefCell::default(),
            has_permanent_partition: Cell::new(false),
            timing,
            is_single_server: Cell::new(false),
            sync_time: Cell::default(),
            supervised: Cell::new(false),
            violation: RefCell::default(),
            crash_point_counts: RefCell::default(),
            inspector: RefCell::default(),
            seed,
        };
        Self { inner: Rc::new(inner) }
    }
}

//! A whole cluster in one thread: the real nodes and the real client library
//! on simulated disks, wires and clocks, all derived from one seed.
//!
//! A test writes a story, an async function that is handed the [`World`]:
//! ```no_run
//! use chaos_tests::world::{PRODUCT, Survives, play};
//!
//! play(7, async |world| {
//!     world.serve_license(1).await;
//!     let seat = world.application("line-1").acquire(PRODUCT).send().await?;
//!     world.crash(world.leader().await, Survives::Nothing).await;
//!     seat.release().await?;
//!     Ok(())
//! });
//! ```
//! When it ends, the history of what its clients saw is held to the laws
//! ([`oracle`](crate::oracle)).
//!
//! Nothing here is a switch in production code: a node is handed its disk,
//! clock, entropy and listeners here as it is by `main`.

mod aftermath;
mod backup;
mod blame;
mod callers;
mod clocks;
mod enrolled;
mod faults;
mod firewall;
mod floor;
mod inspector;
mod journal;
mod lines;
mod machine;
mod net;
mod nodes;
mod pair;
mod processor;
mod replacement;
mod rollback;
mod run;
mod sale;
mod site;
mod sometimes;
mod sources;
mod swarm;
mod trace;
mod traps;
mod vendor;
mod verdict;
mod view;
mod weather;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

pub use node::config::Snapshots;
pub use node::store::mem::{Platter, Survives};

use crate::history::History;
use crate::laws::Broken;
pub(crate) use aftermath::PROBER;
use clocks::HostClock;
pub use firewall::{Closure, Port};
use floor::{FLOORS, Floor, floor_name};
use inspector::Inspector;
use journal::Journal;
use machine::Machine;
use net::Addresses;
pub use nodes::SecondProcess;
use pair::Balancer;
pub use pair::Misplaced;
pub use processor::Processor;
use replacement::Replacement;
pub use rollback::LiveSnapshot;
use run::Order;
pub use site::{Feature, OUTCOMES, Plan};
pub use sometimes::{Sometimes, Tally};
use sources::{Now, Seed};
pub use swarm::{Aftermath, Fault, Weather, Workload};
use trace::Trace;
pub use trace::{Line, Span};
pub use traps::{CRASH_POINTS, CrashPoints};
pub use vendor::PRODUCT;
use vendor::Vendor;
pub use weather::{Ended, brave};

/// What a story ends with.
pub type Ending = Result<(), Box<dyn std::error::Error>>;

/// A story that has not ended after so much simulated time never will.
const STORY_MAX: Duration = Duration::from_secs(600);

/// The host on which the story and all its clients run.
const DESK: &str = "desk";

/// When every world begins, in seconds since 1970.
const EPOCH: u64 = 1_800_000_000;

/// How fine a world's time is.
#[derive(Debug, Clone, Copy)]
struct Pace {
    /// One step: nothing is delivered, done from outside or looked at in between.
    step: Duration,
    /// How long a message is on its way at most, unless a fault delays it.
    latency_max: Duration,
}

/// The pace of stories.
const FINE: Pace = Pace { step: Duration::from_millis(1), latency_max: Duration::from_millis(4) };
const COARSE: Pace = Pace { step: Duration::from_millis(10), ..FINE };

/// The nodes of a cluster.
pub const NODES: [u64; 3] = [1, 2, 3];

/// The other two.
///
/// # Panics
/// Of a node that came later: the world knows whose place it has.
pub fn others(node: u64) -> [u64; 2] {
    match node {
        1 => [2, 3],
        2 => [1, 3],
        3 => [1, 2],
        _ => panic!("node-{node} is not one of the first three"),
    }
}

/// What a story is handed: the cluster, and the levers by which to break it. Cheap to clone.
#[derive(Clone)]
pub struct World {
    inner: Rc<Inner>,
}

struct Inner {
    seed: Seed,
    /// Of the three members, as far as the world knows: one that replaces another
    /// has its place from its start on.
    machines: RefCell<Vec<Rc<Machine>>>,
    snapshots: Snapshots,
    replacement: RefCell<Option<Replacement>>,
    addresses: Addresses,
    vendor: RefCell<Vendor>,
    clients: Cell<u64>,
    orders: RefCell<Vec<Order>>,
    trace: Arc<Trace>,
    history: Arc<History>,
    /// Seats of the one license that was installed, if it was a good one.
    sold: Cell<Option<u32>>,
    journal: Journal,
    now: Now,
    /// The clock of the desk, which is never wrong.
    clock: HostClock,
    floors: RefCell<Vec<Rc<Floor>>>,
    balancers: RefCell<Vec<Rc<Balancer>>>,
    /// Where the virtual address is against the rules.
    misplaced: Cell<Option<Misplaced>>,
    /// The serial of the last license.
    serial: Cell<u64>,
    /// Whether it is another than was sold: with fewer seats, an end, or a share withdrawn.
    amended: Cell<bool>,
    /// Lines that are cut, from and to, and how many faults cut each.
    cuts: RefCell<BTreeMap<(String, String), u32>>,
    /// Whether two nodes were parted for ever.
    halved: Cell<bool>,
    pace: Pace,
    /// Whether the three nodes share one process, on the first one's machine.
    is_single_server: Cell<bool>,
    /// What a sync takes on a healthy disk.
    sync_time: Cell<Duration>,
    /// Whether a node that stops over its disk is started again.
    supervised: Cell<bool>,
    /// What was seen broken from within the simulation.
    broken: RefCell<Option<Broken>>,
    /// At which moments in the life of which writes machines lost their power.
    sprung: RefCell<CrashPoints>,
    /// Holds the laws against every step, where they are.
    inspector: RefCell<Option<Inspector>>,
}

/// Says how to play a failed story again, and what its nodes logged.
struct Epitaph {
    seed: u64,
    journal: Journal,
}

impl Drop for Epitaph {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("the world of seed {} failed; its nodes logged:", self.seed);
            self.journal.lines().iter().for_each(|line| println!("{line}"));
        }
    }
}

/// Plays a story in the world that `seed` makes.
///
/// # Panics
/// When the story fails or does not end, a node stops by itself, or a law was
/// broken; the seed and what the nodes logged are printed.
pub fn play(seed: u64, story: impl AsyncFnOnce(World) -> Ending + 'static) {
    play_with(seed, Snapshots::default(), story);
}

/// The same with nodes that write their ledgers down more or less often.
pub fn play_with(
    seed: u64,
    snapshots: Snapshots,
    story: impl AsyncFnOnce(World) -> Ending + 'static,
) {
    play_in(World::new(seed, snapshots, FINE, true), story);
}

/// Like [`play`] in steps of 10 ms, for a long story.
pub fn play_coarsely(seed: u64, story: impl AsyncFnOnce(World) -> Ending + 'static) {
    play_in(World::new(seed, Snapshots::default(), COARSE, false), story);
}

/// Like [`play_coarsely`], with the three nodes in one process.
pub fn play_single_server(seed: u64, story: impl AsyncFnOnce(World) -> Ending + 'static) {
    let world = World::new(seed, Snapshots::default(), COARSE, false);
    world.inner.is_single_server.set(true);
    play_in(world, story);
}

fn play_in(world: World, story: impl AsyncFnOnce(World) -> Ending + 'static) {
    let _kept = world.inner.journal.keep();
    let _epitaph =
        Epitaph { seed: world.inner.seed.number(), journal: world.inner.journal.clone() };
    if let Err(why) = world.run(story) {
        panic!("{why}");
    }
    if let Some(seats) = world.inner.sold.get() {
        world.judge(seats);
    }
}

impl World {
    fn new(seed: u64, snapshots: Snapshots, pace: Pace, traced: bool) -> Self {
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
            orders: RefCell::default(),
            trace: Arc::new(Trace::new(traced, now.clone())),
            history: Arc::new(History::new(|| turmoil::sim_elapsed().unwrap_or_default())),
            sold: Cell::new(None),
            journal: Journal::default(),
            clock: HostClock::new(now.clone(), Duration::ZERO, EPOCH),
            now,
            floors: RefCell::default(),
            balancers: RefCell::default(),
            misplaced: Cell::new(None),
            serial: Cell::new(1),
            amended: Cell::new(false),
            cuts: RefCell::default(),
            halved: Cell::new(false),
            pace,
            is_single_server: Cell::new(false),
            sync_time: Cell::default(),
            supervised: Cell::new(false),
            broken: RefCell::default(),
            sprung: RefCell::default(),
            inspector: RefCell::default(),
            seed,
        };
        Self { inner: Rc::new(inner) }
    }
}

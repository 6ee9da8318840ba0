//! The fault schedule, which injects randomly chosen faults. They can overlap.
//!
//! Each submodule implements one family of faults.

mod bad_clients;
mod clocks;
mod crashes;
mod disks;
mod licenses;
mod network;
mod operators;
mod virtual_ip;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use chacha20::ChaCha20Rng;
use node::store::sim_disk::Survives;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::sim::Simulation;
use crate::sim::config::{Fault, RunConfig};

/// How long a crashed host stays down, in milliseconds.
const DOWNTIME_MS: Range<u64> = 200..6_000;
/// How long a partition or similar fault lasts, in milliseconds: from less than a heartbeat
/// interval to more than a lease's TTL.
const FAULT_DURATION_MS: Range<u64> = 50..9_000;
/// The number of concurrent faults at which the next one waits.
const CONCURRENT_FAULTS: usize = 2;
/// The longest that the next fault waits for a running one to end. Then it starts anyway.
const START_DELAY_MAX: Duration = Duration::from_secs(10);

/// The number of injections of each fault.
pub(crate) type FaultCounts = Rc<RefCell<BTreeMap<Fault, u64>>>;

/// Injects faults until the time `until`. [`Simulation::heal`] repairs those that are still active.
pub(crate) async fn inject_faults(
    sim: &Simulation,
    options: &RunConfig,
    until: Duration,
    fault_counts: FaultCounts,
) {
    let mut rng = sim.inner.seed.stream("faults", 0);
    let mut active = JoinSet::new();
    // A fault can hang while its operator call is not served. It must not block the other
    // faults or the healing.
    let wait_for_one_to_end = async |active: &mut JoinSet<()>| {
        let left = until.saturating_sub(sim.inner.now.get()).min(START_DELAY_MAX);
        matches!(timeout(left, active.join_next()).await, Ok(Some(_)))
    };
    loop {
        let pause = rng.random_range(options.calm_max_ms / 4..=options.calm_max_ms);
        sleep(Duration::from_millis(pause)).await;
        if sim.inner.now.get() >= until {
            break;
        }
        while active.try_join_next().is_some() {}
        if active.len() >= CONCURRENT_FAULTS {
            wait_for_one_to_end(&mut active).await;
        }
        let possible = options.faults.iter().filter(|fault| sim.can_inject(**fault));
        let Some(&fault) = possible.collect::<Vec<_>>().choose(&mut rng).copied() else { continue };
        // A disk rollback is only sure to be detected if no other fault is active (S21).
        while fault == Fault::OldDisk && wait_for_one_to_end(&mut active).await {}
        if sim.inner.now.get() >= until {
            break;
        }
        if fault == Fault::OldDisk && !active.is_empty() {
            continue;
        }
        *fault_counts.borrow_mut().entry(fault).or_default() += 1;
        let injection = Injection::new(sim, ChaCha20Rng::seed_from_u64(rng.next_u64()));
        active.spawn_local(injection.inject(fault));
        while fault == Fault::OldDisk && wait_for_one_to_end(&mut active).await {}
    }
    active.shutdown().await;
}

impl Simulation {
    /// Returns whether `fault` is possible now. Some faults occur only once in a run, or need
    /// all nodes connected.
    fn can_inject(&self, fault: Fault) -> bool {
        let is_partitioned = self.inner.has_permanent_partition.get();
        match fault {
            Fault::HalfForEver => !is_partitioned,
            Fault::Replace => !is_partitioned && self.inner.replacement.borrow().is_none(),
            Fault::OldDisk => !is_partitioned,
            _ => true,
        }
    }
}

/// One injection of a fault, with its target and its own random number generator.
struct Injection {
    sim: Simulation,
    rng: ChaCha20Rng,
    /// The target, for faults that affect one node.
    node: u64,
    /// The leader when the injection began, or a random node if there was none.
    leader: u64,
    /// The members other than `node`.
    others: Vec<u64>,
}

impl Injection {
    fn new(sim: &Simulation, mut rng: ChaCha20Rng) -> Self {
        let nodes = sim.nodes();
        let node = *nodes.choose(&mut rng).expect("three nodes");
        let leader = sim.current_leader().unwrap_or(node);
        // Target the leader more often than the other nodes.
        let node = if rng.random_bool(0.4) { leader } else { node };
        let others = nodes.into_iter().filter(|other| *other != node).collect();
        Self { sim: sim.clone(), rng, node, leader, others }
    }

    async fn inject(mut self, fault: Fault) {
        let what = format!("{} at node-{}", fault.name(), self.node);
        let sim = self.sim.clone();
        sim.note(&what);
        sim.inner.trace.begin("faults", &what);
        match fault {
            Fault::Crash => self.crash_and_restart(&[self.node]).await,
            Fault::CrashLeader => self.crash_and_restart(&[self.leader]).await,
            Fault::CrashLoop => self.crash_loop().await,
            Fault::CrashTwo => self.crash_and_restart(&self.others.clone()).await,
            Fault::CrashAll => self.crash_and_restart(&sim.nodes()).await,
            Fault::CrashPoint => self.crash_point().await,
            Fault::VoteLost => self.vote_lost().await,
            Fault::Deposed => self.deposed().await,
            Fault::Replace => self.replace().await,
            Fault::OldDisk => self.old_disk().await,
            Fault::Rot => self.rot().await,
            Fault::ReadError => self.read_error().await,
            Fault::DiskError => self.disk_error().await,
            Fault::DiskFull => self.disk_full().await,
            Fault::DiskSlow => self.disk_slow().await,
            Fault::Suspend => self.suspend().await,
            Fault::ClientsSuspend => self.clients_suspend().await,
            Fault::ClientsDie => self.clients_die().await,
            Fault::ShareLost => self.share_lost().await,
            Fault::Shrink => self.shrink().await,
            Fault::LicenseEnds => self.license_ends().await,
            Fault::BalancerCrash => self.balancer_crash().await,
            Fault::BalancerCut => self.balancer_cut().await,
            Fault::AddressOnBoth => self.address_on_both().await,
            Fault::AddressOnNone => self.address_on_none().await,
            Fault::AddressFlaps => self.address_flaps().await,
            Fault::Isolate => self.isolate().await,
            Fault::OneWay => self.one_way().await,
            Fault::ClosedPorts => self.close_ports().await,
            Fault::Ring => self.ring().await,
            Fault::HalfForEver => self.partition_permanently(),
            Fault::ClientsCut => self.clients_cut(true).await,
            Fault::AnswersLost => self.clients_cut(false).await,
            Fault::Delay => self.delay().await,
            Fault::Stall => self.stall().await,
            Fault::BootJump => self.boot_jump(),
            Fault::WallJump => self.wall_jump(),
            Fault::Drift => self.drift(),
            Fault::Freeze => self.freeze().await,
            Fault::Strangers => self.malformed_requests().await,
            Fault::Mistakes => self.invalid_requests().await,
            Fault::Handover => self.transfer_leadership().await,
            Fault::Revoke => self.revoke().await,
        }
        sim.inner.trace.end("faults", Some(&what));
    }

    async fn pause(&mut self, millis: Range<u64>) {
        let duration = self.millis(millis);
        sleep(duration).await;
    }

    fn millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range))
    }

    /// Chooses which unsynced writes survive a crash.
    fn survives(&mut self) -> Survives {
        match self.rng.random_range(0..4) {
            0 | 1 => Survives::Nothing,
            2 => Survives::Changes(self.rng.random_range(0..6)),
            _ => Survives::Everything,
        }
    }
}

/// Waits until `condition` returns `true`, or until `limit` has passed.
async fn wait_until(limit: Duration, condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    // A timeout is not a failure.
    let _ = timeout(limit, polling).await;
}

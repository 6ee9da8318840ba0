//! The site workload: many products with different license terms, under a site policy. Its
//! clients use proofs, REST, the agent, accounts and device quotas. It runs on a cluster or on a
//! single server. A *site* is one customer's installation; `docs/glossary.md` has the other terms.
//!
//! The log-order and linearizability checks assume one product and one seat for each lease. This
//! workload therefore compares every reply of the ledger with the reference model instead.

mod administrator;
mod applications;
mod catalog;
mod factory;
mod rest;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use clap::ValueEnum;
use futures_util::future::join_all;
use license::request::ClusterRequest;
use rand::seq::IndexedRandom as _;
use rand::{Rng, RngExt as _};
use serde::Serialize;
use tokio::time::sleep;
use trine_client::{CallError, Endpoint};

use crate::faults::schedule::{FaultCounts, inject_faults};
use crate::invariants::{Observed, Recovery};
use crate::report::logs::set_log_host;
use crate::sim::client_host::client_host_name;
use crate::sim::config::{EndpointKind, Fault, RunConfig, random_subset};
use crate::sim::random_run::recover;
use crate::sim::seed::Seed;
use crate::sim::{SimResult, Simulation};

/// The coverage goals. In a large set of seeds, each of these outcomes must occur at least once.
pub const OUTCOMES: [&str; 37] = [
    "BORROW_REFUSED",
    "DEVICES_EXHAUSTED",
    "DEVICE_DENIED",
    "LEVEL_TOO_LOW",
    "MAINTENANCE_EXPIRED",
    "NAMED_USERS_FULL",
    "NOT_YET_ACTIVE",
    "NO_SEAT_FREE",
    "POLICY_DENIED",
    "POLICY_MAXIMUM",
    "RELEASE_LOCKED",
    "SEATS_RESERVED",
    "SEAT_IDLE",
    "STATION_HOLDS",
    "TOO_MANY_DEVICES",
    "UNITS_EXHAUSTED",
    "USAGE_PERIOD_OVER",
    "account-removed",
    "agent-restarted",
    "alternative",
    "borrow-extended",
    "device-known",
    "emergency",
    "key-granted-again",
    "key-refused-again",
    "level-raised",
    "license-removed",
    "maintenance",
    "many-licenses",
    "overdraft",
    "price-changed",
    "proof",
    "queued-borrow",
    "several-products",
    "single-server",
    "station-closed",
    "tokens",
];

/// The configuration of a site, derived from the seed.
#[derive(Debug, Clone, Serialize)]
pub struct Plan {
    /// Whether the three nodes share one process and one machine.
    pub is_single_server: bool,
    /// The initial feature level, followed by the levels to which it is raised under load.
    pub levels: Vec<u16>,
    /// The features that the site uses.
    pub features: BTreeSet<Feature>,
    /// The number of products in [`Feature::Modules`].
    pub modules: u32,
}

/// A license feature to test, with its own products and clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Feature {
    /// Counts, versions, borrowing, reservations and priorities, on two licenses.
    Counts,
    /// An overdraft, policy maximums and seats that may not be borrowed.
    Limits,
    /// A linger time, for which a released seat stays with its user.
    Linger,
    /// Named users and their machines.
    Named,
    /// An activation date, a usage period, maintenance and emergency mode.
    Trial,
    /// Per-station counting, by user and by machine.
    Stations,
    /// Idle timeouts in the site policy.
    Idle,
    /// Many licenses, taken together or as alternatives.
    Modules,
    /// Two accounts with the same product and the same request ids.
    Accounts,
    /// A device quota, used by a production line and an offline station.
    Factory,
    /// Idempotency keys, at the nodes and at an agent.
    Rest,
    /// A token pool of two licenses, whose prices change.
    #[value(skip)]
    Tokens,
}

impl Plan {
    pub(crate) fn of(seed: u64) -> Self {
        let rng = &mut Seed::new(seed).stream("site", 0);
        let is_single_server = rng.random_bool(0.25);
        let levels: &[&[u16]] = &[&[7], &[2, 3, 4, 5, 6, 7], &[1, 4], &[1, 2, 3, 5]];
        let levels =
            levels[..if is_single_server { 1 } else { 4 }].choose(rng).expect("a nonempty list");
        let mut plan = Self {
            is_single_server,
            levels: levels.to_vec(),
            features: random_subset(Feature::value_variants(), 5, rng),
            modules: if rng.random_bool(0.2) { 70 } else { 4 },
        };
        // This is drawn last, so that it does not change the other choices of a seed.
        plan.features.extend(rng.random_bool(0.6).then_some(Feature::Tokens));
        plan
    }

    /// Returns whether this fault can be injected. Faults that depend on the seat workload's
    /// license or clients never can. A single server allows only a few of the rest.
    pub fn allows(&self, fault: Fault) -> bool {
        use Fault::*;
        match fault {
            Crash | CrashLoop | CrashPoint | DiskSlow | ClientsCut | AnswersLost | Handover
            | Revoke => true,
            ClientsSuspend | ClientsDie | Drift | Shrink | LicenseEnds | ShareLost | Replace
            | Mistakes | Strangers => false,
            _ => !self.is_single_server,
        }
    }
}

/// The shared state of a running site workload.
struct Site {
    sim: Simulation,
    plan: Plan,
    endpoint_kind: EndpointKind,
    request: ClusterRequest,
    observed: Rc<RefCell<Observed>>,
    is_ending: Cell<bool>,
    /// The number of client hosts whose programs are still running.
    running_hosts: Cell<u32>,
}

pub(crate) async fn run_workload(
    sim: Simulation,
    options: RunConfig,
    fault_counts: FaultCounts,
    recovery: &RefCell<Recovery>,
    observed: Rc<RefCell<Observed>>,
) -> SimResult {
    let plan = options.site.clone().expect("a configuration for the site workload");
    sim.form().await;
    sim.inner.addresses.report_level(None);
    let request = sim.request().await;
    let (endpoint_kind, is_ending, running_hosts) = (options.door, Cell::new(false), Cell::new(2));
    let site = Rc::new(Site {
        sim: sim.clone(),
        plan,
        endpoint_kind,
        request,
        observed,
        is_ending,
        running_hosts,
    });
    site.install_initial_licenses().await;
    sim.prepare_for(&options).await;
    site.start(1, async |site| {
        tokio::join!(site.run_applications(), site.run_factory());
    })
    .await;
    site.start(2, async |site| site.run_rest_callers().await).await;
    site.start_agent().await;

    let until = options.faults_until();
    let faults = async {
        inject_faults(&sim, &options, until, fault_counts).await;
        sim.heal().await;
    };
    tokio::join!(faults, site.administer(until), site.restart_agent(until));
    recover(&sim, recovery, false).await;
    while sim.inner.history.calls() < options.calls_min() {
        sleep(Duration::from_millis(100)).await;
    }
    site.is_ending.set(true);
    while site.running_hosts.get() > 0 {
        sleep(Duration::from_millis(100)).await;
    }
    let is_empty =
        async || sim.ledger(|it| it.pools().iter().all(|pool| pool.seats == 0))?.then_some(());
    sim.until("every seat returns by itself", is_empty).await;
    Ok(())
}

impl Site {
    /// Runs `programs` on a client host, which faults can partition from the cluster.
    async fn start(
        self: &Rc<Self>,
        client_host: u32,
        programs: impl AsyncFn(&Self) + Copy + 'static,
    ) {
        let site = Rc::clone(self);
        let host = move || {
            let site = Rc::clone(&site);
            async move {
                set_log_host(&client_host_name(client_host));
                programs(&site).await;
                site.running_hosts.set(site.running_hosts.get() - 1);
                // Keep the host running, because background tasks may still release seats.
                std::future::pending().await
            }
        };
        self.sim
            .between_steps(move |turmoil| turmoil.host(client_host_name(client_host), host))
            .await;
    }

    /// Runs `work` concurrently for each number in `users`, each with its own random stream.
    async fn for_each_user(
        &self,
        stream: &str,
        users: Range<u64>,
        work: impl AsyncFn(u64, Random),
    ) {
        join_all(users.map(|user| work(user, self.sim.inner.seed.stream(stream, user)))).await;
    }

    fn has(&self, feature: Feature) -> bool {
        self.plan.features.contains(&feature)
    }

    /// Pauses between two jobs. Returns `false` if the workload is ending.
    async fn pause_and_continue(&self, rng: &mut impl Rng) -> bool {
        pause(rng, 100..1_500).await;
        !self.is_ending.get()
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        self.sim.endpoints(self.endpoint_kind)
    }

    /// Counts one occurrence of `outcome` for the coverage goals in [`OUTCOMES`].
    fn count(&self, outcome: impl ToString) {
        *self.observed.borrow_mut().outcomes.entry(outcome.to_string()).or_default() += 1;
    }

    /// Retries an operator's call until it succeeds.
    async fn retry<T>(&self, what: &str, call: impl AsyncFn() -> Result<T, CallError>) {
        while let Err(error) = call().await {
            self.sim.note(format_args!("the operator could not {what}: {error}"));
            sleep(Duration::from_millis(300)).await;
        }
    }
}

type Random = chacha20::ChaCha20Rng;

async fn pause(rng: &mut impl Rng, millis: Range<u64>) {
    sleep(Duration::from_millis(rng.random_range(millis))).await;
}

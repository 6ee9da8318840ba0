//! The invariants of `docs/internals/invariants.md`, one in each file.
//!
//! An invariant can inspect the nodes after every simulation step (a [`StepState`]), and the whole
//! run at its end (a [`RunRecord`]). The [log-order check](crate::checker::log_order) examines the
//! replies that clients received. An invariant that only that check covers has just a name and a
//! description here.

mod l01_healing;
mod l02_two_serve;
mod l03_failover;
mod l04_quorum_back;
mod l05_dead_clients;
mod l06_head_of_queue;
mod l07_fill;
mod l08_one_slow;
mod l09_all_at_once;
mod l10_no_traffic;
mod linearizability;
mod observed;
mod s01_capacity;
mod s02_conservation;
mod s03_exactly_once;
mod s04_no_phantom_no_loss;
mod s05_token;
mod s06_release;
mod s07_renew;
mod s08_never_early;
mod s09_never_forgotten;
mod s10_waiters;
mod s11_quorum_and_shares;
mod s12_shrink;
mod s13_terms;
mod s14_time_rises;
mod s15_time_is_not_ahead;
mod s16_stale_stamp;
mod s17_raft;
mod s18_same_hash;
mod s19_snapshot;
pub(crate) mod s20_durability;
mod s21_amnesia;
mod s22_versions;
mod s23_stateless_balancers;
mod s24_reads;
mod s25_clean_refusal;
mod s26_bounds;
mod s27_proofs;
mod s28_counted_once;
mod s29_accounts;
mod s30_keys;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use ledger::Ledger;
use ledger::seats::counters::Counters;
use ledger::view::{LicenseView, PoolView};
use node::base::config::Snapshots;
use node::raft::{Entry, LogId};
use node::server::inspect::Standing;
use node::store::sim_disk::Platter;
use node::store::state_machine::View;

pub use self::observed::{Consumption, Key, KeyAnswer, Log, Observed, Proof, Replay};
use crate::checker::linearizability::Linearizability;
use crate::checker::log_order::Verdict;
use crate::report::history::Event;
use crate::sim::{LivenessFault, PRODUCT};

/// The fraction by which cluster time may run faster than real time (S8, S15).
pub(crate) const DRIFT: f64 = 0.005;

/// The most that one jump of a boot clock may add to cluster time (S8). This is one tick, the
/// interval at which a leader samples its clock.
pub(crate) const JUMP: Duration = Duration::from_millis(100);

/// The invariants whose [`Invariant::end`] runs for the site workload. [`Invariant::step`] runs
/// for all invariants in both workloads.
const SITE_INVARIANTS: [&str; 8] = ["S25", "S27", "S28", "S29", "S30", "PAPER", "L1", "L4"];

/// The result of a check. The error describes the violation.
pub type CheckResult = Result<(), String>;

/// An invariant, and the checks for it.
pub trait Invariant {
    /// Returns the id in `invariants.md`, such as `S1`. The reference model is `PAPER`, and the
    /// linearizability check is `LIN`.
    fn name(&self) -> &'static str;

    /// Describes the part of the invariant that the simulator checks.
    fn description(&self) -> &'static str;

    /// Checks the state after a simulation step.
    ///
    /// # Errors
    /// Describes the violation.
    fn step(&mut self, state: &StepState<'_>) -> CheckResult {
        let _ = state;
        Ok(())
    }

    /// Checks the whole run. [`Invariants::end`] adds the violations that the log-order check
    /// found.
    ///
    /// # Errors
    /// Describes the violation.
    fn end(&mut self, end: &RunRecord<'_>) -> CheckResult {
        let _ = end;
        Ok(())
    }
}

/// The state of the simulation after one step.
pub struct StepState<'a> {
    /// Simulated real time since the start of the run.
    pub at: Duration,
    /// The running nodes.
    pub nodes: &'a [NodeState<'a>],
    /// The disks of each of the three members, running or not, with their node ids. During a
    /// replacement, a member has both the old and the new node's disk. A disk that was corrupted
    /// or rolled back is followed by its contents before that fault.
    pub disks: &'a [Vec<(u64, &'a Platter)>],
    /// The entries first applied in this step, each with a node that applied it.
    pub newly_applied: &'a [(&'a NodeState<'a>, Entry)],
    /// The client calls and replies of this step.
    pub events: &'a [Event],
    /// The fencing tokens of the seats that applications are using now.
    pub in_use: &'a [u64],
    /// The licensed seat count.
    pub seats: u32,
    /// The number of boot clock jumps so far, on all nodes.
    pub jumps: u64,
    /// The nodes' snapshot interval and log retention.
    pub snapshots: Snapshots,
}

impl StepState<'_> {
    /// Returns the current disk of a member.
    pub fn disk_of(&self, node: u64) -> Option<&Platter> {
        let mut disks = self.disks.iter().flatten();
        disks.find(|(owner, _)| *owner == node).map(|(_, disk)| *disk)
    }

    /// Counts the members that have a disk for which `condition` is true.
    pub fn count_disks(&self, condition: impl Fn(&Platter) -> bool) -> usize {
        self.disks.iter().filter(|member| member.iter().any(|(_, disk)| condition(disk))).count()
    }
}

/// The state of one running node.
pub struct NodeState<'a> {
    /// The node id.
    pub node: u64,
    /// How often the node has started. It tells its processes apart.
    pub start: u64,
    /// The node's Raft status.
    pub standing: Standing,
    /// The last entry that the node applied.
    pub applied: Option<LogId>,
    /// Whether `applied` changed in this step.
    pub has_advanced: bool,
    /// Read access to the node's ledger.
    pub view: &'a View,
    /// The cache of [`Self::summary`], which several invariants call.
    pub(crate) summary: OnceCell<LedgerSummary>,
}

impl NodeState<'_> {
    /// Returns the pools, licenses and counters of the node's ledger.
    pub fn summary(&self) -> &LedgerSummary {
        self.summary.get_or_init(|| self.view.look(LedgerSummary::of))
    }
}

/// The parts of a ledger that several invariants read.
pub struct LedgerSummary {
    /// The pool of each product.
    pub pools: Vec<PoolView>,
    /// The installed licenses.
    pub licenses: Vec<LicenseView>,
    /// The totals of grants, renewals and ended leases.
    pub counters: Counters,
}

impl LedgerSummary {
    fn of(ledger: &Ledger) -> Self {
        Self {
            pools: ledger.pools(),
            licenses: ledger.licenses(),
            counters: ledger.counters().clone(),
        }
    }

    /// Returns the only pool of the seat workload. The reference model checks a site's pools.
    fn seat_pool(&self) -> Option<&PoolView> {
        self.pools.iter().find(|pool| pool.product.as_str() == PRODUCT)
    }
}

/// The last value recorded for each node, with its log index. An invariant that compares two
/// states needs to know that exactly one entry was applied between them.
struct PreviousValues<T>(BTreeMap<u64, (u64, T)>);

impl<T> Default for PreviousValues<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> PreviousValues<T> {
    /// Records the node's current value. Returns the previous one if it is exactly one entry old.
    fn swap(&mut self, node: &NodeState<'_>, now: T) -> Option<T> {
        let index = node.applied.map_or(0, |applied| applied.index);
        let (previous_index, before) = self.0.insert(node.node, (index, now))?;
        (previous_index + 1 == index).then_some(before)
    }
}

/// The record of a finished run.
pub struct RunRecord<'a> {
    /// The committed log.
    pub log: &'a Log,
    /// For the site workload: what its programs observed, and the log replayed on a new ledger.
    pub site: Option<(&'a Observed, &'a Replay)>,
    /// The result of the log-order check.
    pub verdict: &'a Verdict,
    /// The measurements of the liveness phase.
    pub recovery: &'a Recovery,
    /// The result of the linearizability check.
    pub linearizability: &'a Linearizability,
    /// All client calls and replies.
    pub history: &'a [Event],
    /// The licensed seat count.
    pub seats: u32,
    /// Whether the run completed. If it ended early, liveness is not checked, but the replies
    /// that clients received still are.
    pub is_complete: bool,
}

impl RunRecord<'_> {
    /// Returns the first violation of `invariant` that the log-order check found, as an error.
    fn log_order_result(&self, invariant: &str) -> CheckResult {
        match self.verdict.violations.iter().find(|violation| violation.law == invariant) {
            Some(violation) => Err(format!("at {}: {}", violation.at, violation.what)),
            None => Ok(()),
        }
    }
}

/// The measurements of the liveness phase, which begins when all faults are healed.
#[derive(Debug, Clone, Default, serde::Serialize)]
pub struct Recovery {
    /// Whether the cluster had to recover without client traffic (L10).
    pub without_traffic: bool,
    /// The time from healing until there was one leader and three equal ledgers.
    pub same_after: Option<Duration>,
    /// The time from healing until a read succeeded. Without traffic, it is the time until there
    /// was a leader, plus the duration of one later read.
    pub read_after: Option<Duration>,
    /// The tokens still listed after every lease should have expired. `None` if no listing
    /// succeeded.
    pub left_over: Option<Vec<u64>>,
    /// The number of seats acquired from the empty pool, and the reply to the next request.
    pub filled: Option<(u32, String)>,
    /// The measurements under the final fault, if the run had one.
    pub endured: Option<LivenessMetrics>,
}

/// The measurements under one final fault, while the applications keep running. A call is
/// *served* if it gets a new grant, a renewal or `NO_SEAT_FREE`.
#[derive(Debug, Clone, serde::Serialize)]
pub struct LivenessMetrics {
    /// The kind of fault.
    pub what: LivenessFault,
    /// The longest interval without a served call, from two seconds after the fault began. Zero
    /// if the fault is a loss of quorum or cuts off all clients.
    pub silence: Duration,
    /// The time from the leader's crash to the next served call.
    pub failover: Option<Duration>,
    /// The time from the restart of a quorum to the next served call.
    pub served: Option<Duration>,
    /// How far cluster time fell behind real time in the healthy seconds before the fault. `None`
    /// if the leader changed in them.
    pub behind: Option<Duration>,
    /// The time from the end of a client outage until calls were served at half the healthy rate.
    /// It is the worse of two outages.
    pub reconnected: Option<Duration>,
    /// The time from the end of an outage until every seat held throughout it was renewed, or the
    /// status of a seat that was not.
    pub renewed: Option<Result<Duration, String>>,
    /// The p99 latency before the fault, if the fault is a dead follower or a slow disk and there
    /// were enough calls.
    pub p99_before: Option<Duration>,
    /// The p99 latency under the fault. `None` despite a `p99_before` if too few calls finished.
    pub p99: Option<Duration>,
}

impl LivenessMetrics {
    /// Returns the p99 latency before and under the fault, if both were measured.
    pub fn compared(&self) -> Option<(Duration, Duration)> {
        Some((self.p99_before?, self.p99?))
    }
}

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct InvariantViolation {
    /// The invariant's [name](Invariant::name), or `run` if the run failed for another reason.
    pub law: Cow<'static, str>,
    /// A description of the violation.
    pub how: String,
}

impl InvariantViolation {
    /// Returns whether the invariant is one of L1 to L10. `LIN` is not.
    pub(crate) fn is_liveness(&self) -> bool {
        self.law.strip_prefix('L').is_some_and(|number| number.parse::<u8>().is_ok())
    }

    /// Makes the failure of a run that did not complete, which belongs to no invariant.
    pub fn run(how: String) -> Self {
        Self { law: "run".into(), how }
    }
}

impl fmt::Display for InvariantViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} broken: {}", self.law, self.how)
    }
}

/// The state of all invariants in one run, and the log that was applied so far.
pub struct Invariants(Vec<Box<dyn Invariant>>, Log);

impl Default for Invariants {
    fn default() -> Self {
        let invariants: Vec<Box<dyn Invariant>> = vec![
            Box::new(s01_capacity::Capacity),
            Box::<s02_conservation::Conservation>::default(),
            Box::new(s03_exactly_once::ExactlyOnce),
            Box::new(s04_no_phantom_no_loss::NoPhantomNoLoss),
            Box::new(s05_token::Token),
            Box::new(s06_release::Release),
            Box::new(s07_renew::Renew),
            Box::<s08_never_early::NeverEarly>::default(),
            Box::new(s09_never_forgotten::NeverForgotten),
            Box::new(s10_waiters::Waiters),
            Box::<s11_quorum_and_shares::QuorumAndShares>::default(),
            Box::<s12_shrink::Shrink>::default(),
            Box::<s13_terms::SignedTerms>::default(),
            Box::<s14_time_rises::TimeRises>::default(),
            Box::new(s15_time_is_not_ahead::TimeIsNotAhead),
            Box::new(s16_stale_stamp::StaleStamp),
            Box::<s17_raft::RaftSafety>::default(),
            Box::<s18_same_hash::SameHash>::default(),
            Box::<s19_snapshot::Snapshots>::default(),
            Box::<s20_durability::Durability>::default(),
            Box::new(s21_amnesia::Amnesia),
            Box::<s22_versions::Versions>::default(),
            Box::new(s23_stateless_balancers::StatelessBalancers),
            Box::new(s24_reads::Reads),
            Box::<s25_clean_refusal::CleanRefusal>::default(),
            Box::new(s26_bounds::Bounds),
            Box::new(s27_proofs::Proofs),
            Box::new(s28_counted_once::CountedOnce),
            Box::new(s29_accounts::Accounts),
            Box::new(s30_keys::Keys),
            Box::<crate::checker::reference_model::ReferenceModel>::default(),
            Box::new(linearizability::Linearizable),
            Box::new(l01_healing::Healing),
            Box::new(l02_two_serve::TwoServe),
            Box::new(l03_failover::Failover),
            Box::new(l04_quorum_back::QuorumBack),
            Box::new(l05_dead_clients::DeadClients),
            Box::new(l06_head_of_queue::HeadOfQueue),
            Box::new(l07_fill::Fill),
            Box::new(l08_one_slow::OneSlow),
            Box::new(l09_all_at_once::AllAtOnce),
            Box::new(l10_no_traffic::NoTraffic),
        ];
        Self(invariants, Log::default())
    }
}

impl Invariants {
    /// Checks every invariant against the state after a step.
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn step(&mut self, state: &StepState<'_>) -> Result<(), InvariantViolation> {
        state.newly_applied.iter().for_each(|(_, entry)| self.1.push(entry));
        self.0.iter_mut().try_for_each(|invariant| {
            let name = invariant.name();
            invariant.step(state).map_err(|how| InvariantViolation { law: name.into(), how })
        })
    }

    /// Takes the log that [`Self::step`] collected, for [`RunRecord::log`].
    pub fn take_log(&mut self) -> Log {
        std::mem::take(&mut self.1)
    }

    /// Checks the whole run, and returns the first violation of each invariant.
    pub fn end(&mut self, end: &RunRecord<'_>) -> Vec<InvariantViolation> {
        let violation_of = |invariant: &mut Box<dyn Invariant>| {
            let how = match end.site {
                Some(_) => SITE_INVARIANTS
                    .contains(&invariant.name())
                    .then(|| invariant.end(end))?
                    .err()?,
                None => invariant
                    .end(end)
                    .and_then(|()| end.log_order_result(invariant.name()))
                    .err()?,
            };
            Some(InvariantViolation { law: invariant.name().into(), how })
        };
        self.0.iter_mut().filter_map(violation_of).collect()
    }

    /// Returns the description of the invariant named `invariant`.
    pub fn description(&self, invariant: &str) -> Option<&'static str> {
        self.descriptions().find(|(name, _)| *name == invariant).map(|(_, description)| description)
    }

    /// Returns each invariant's name and description.
    pub fn descriptions(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.0.iter().map(|invariant| (invariant.name(), invariant.description()))
    }
}

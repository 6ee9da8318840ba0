//! A randomized run: starts the workload, injects faults, heals them, measures the recovery and
//! checks all invariants.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use node::base::config::Snapshots;
use node::store::sim_disk::Survives;
use serde::Serialize;
use tokio::time::sleep;
use trine_client::AcquireError;

use super::client_host::{CLIENT_HOSTS, ClientHost, client_host_name};
use super::config::{EndpointKind, Fault, NoTrafficFault, RunConfig};
use super::nodes::node_name;
use super::{CrashPointCounts, Line, NODES, SimResult, Simulation, Span, Timing};
use crate::checker::inspector::Inspector;
use crate::checker::log_order::Figures;
use crate::checker::verdict::CheckResults;
use crate::faults::expected_stops::StopCause;
use crate::faults::links::both_ways;
use crate::faults::liveness;
use crate::faults::schedule::{FaultCounts, inject_faults};
use crate::invariants::{InvariantViolation, Observed, Recovery};
use crate::report::coverage::{CoverageCounts, Sometimes};
use crate::report::history::Event;
use crate::workload::seats::{self, RecordingOperator, TTL_MAX};
use crate::workload::site;

/// The timeout for recovery. It is several times the bounds of the liveness invariants.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the applications continue after the partition of a [`NoTrafficFault`] begins.
const LAST_CALLS: Duration = Duration::from_secs(3);
/// The delay before a node that stopped by itself is restarted, as systemd would do.
const RESTART_AFTER: Duration = Duration::from_secs(1);

/// The report of a finished run.
#[derive(Debug, Serialize)]
pub struct RunReport {
    /// The configuration that the seed generated.
    pub options: RunConfig,
    /// The number of injections of each fault.
    pub faults: BTreeMap<Fault, u64>,
    /// The number of crashes at each crash point.
    pub crash_points: CrashPointCounts,
    /// The coverage counters.
    pub sometimes: CoverageCounts,
    /// The number of occurrences of each outcome of the site workload.
    pub outcomes: BTreeMap<String, u64>,
    /// The measurements of the recovery after the faults.
    pub recovery: Recovery,
    /// Statistics of the client history.
    pub figures: Figures,
    /// Whether the linearizability check was inconclusive.
    pub open: bool,
    /// The duration of the run, in simulated seconds.
    pub seconds: f64,
    /// The invariant violations. Empty if the run passed.
    pub broken: Vec<InvariantViolation>,
    /// A hash of the history and the simulator's events, for comparing two runs.
    pub digest: String,
    /// The clients' calls and replies.
    #[serde(skip)]
    pub history: Vec<Event>,
    /// The simulator's events, with the calls and replies if they were traced.
    #[serde(skip)]
    pub trace: Vec<Line>,
    /// The intervals for the timeline.
    #[serde(skip)]
    pub spans: Vec<Span>,
    /// The log lines of nodes and clients.
    #[serde(skip)]
    pub logs: Vec<Line>,
}

impl RunReport {
    /// Returns the trace and the log lines, merged in time order.
    pub fn log(&self) -> Vec<&Line> {
        let mut lines: Vec<_> = self.trace.iter().chain(&self.logs).collect();
        lines.sort_by_key(|line| line.at);
        lines
    }
}

/// Runs the simulation that `options` describe. With `traced`, the trace includes every call.
pub fn run_random(options: RunConfig, traced: bool) -> RunReport {
    let timing = Timing {
        step: Duration::from_millis(options.step_ms),
        latency_max: Duration::from_millis(options.latency_max_ms),
    };
    let snapshots = Snapshots { every: options.snapshot_interval, log_kept: options.entries_kept };
    let sim = Simulation::new(options.seed, snapshots, timing, traced);
    let _log_guard = sim.inner.logs.capture();
    sim.inner.inspector.replace(Some(Inspector::default()));
    let fault_counts = FaultCounts::default();
    let recovery = Rc::new(RefCell::new(Recovery::default()));
    let observed = Rc::new(RefCell::new(Observed::default()));
    if let Some(site) = &options.site {
        sim.inner.is_single_server.set(site.is_single_server);
        sim.inner.addresses.report_level(Some(site.levels[0]));
    }
    let ended = {
        let (options, fault_counts, recovery) =
            (options.clone(), fault_counts.clone(), recovery.clone());
        let observed = observed.clone();
        sim.run(async move |sim| {
            sim.inner.supervised.set(true);
            sim.machines().iter().for_each(|machine| machine.allow_stop());
            sim.inner.sync_time.set(Duration::from_millis(options.sync_ms));
            NODES.into_iter().for_each(|node| sim.reset_sync_time(node));
            match options.site {
                Some(_) => {
                    site::run_workload(sim, options, fault_counts, &recovery, observed).await
                }
                None => run_workload(sim, options, fault_counts, recovery).await,
            }
        })
    };
    let (recovery, observed) = (recovery.take(), observed.take());
    let site = options.site.as_ref().map(|_| &observed);
    let CheckResults { broken, open, figures, sometimes } =
        sim.check_run(ended.err(), &recovery, options.seats, site);
    let history = sim.inner.history.events();
    RunReport {
        faults: fault_counts.take(),
        crash_points: sim.inner.crash_point_counts.take(),
        sometimes,
        outcomes: observed.outcomes,
        recovery,
        figures,
        open,
        seconds: sim.inner.now.get().as_secs_f64(),
        broken,
        digest: digest(&history, &sim.inner.trace.notes()),
        history,
        trace: sim.inner.trace.lines(),
        spans: sim.inner.trace.spans(),
        logs: sim.inner.logs.lines(),
        options,
    }
}

fn digest(history: &[Event], notes: &[Line]) -> String {
    let mut hash = xxhash_rust::xxh3::Xxh3::new();
    for line in notes {
        hash.update(line.to_string().as_bytes());
    }
    for event in history {
        hash.update(serde_json::to_string(event).unwrap_or_default().as_bytes());
    }
    format!("{:032x}", hash.digest128())
}

async fn run_workload(
    sim: Simulation,
    options: RunConfig,
    fault_counts: FaultCounts,
    recovery: Rc<RefCell<Recovery>>,
) -> SimResult {
    sim.serve_license(options.seats).await;
    sim.prepare_for(&options).await;
    for number in 1..=CLIENT_HOSTS {
        let client_host = Rc::new(ClientHost::new(&sim, number, &options));
        sim.inner.client_hosts.borrow_mut().push(client_host.clone());
        let handle = sim.clone();
        sim.between_steps(move |turmoil| {
            turmoil.host(client_host.name.clone(), move || client_host.clone().run(handle.clone()));
        })
        .await;
    }
    inject_faults(&sim, &options, options.faults_until(), fault_counts.clone()).await;
    if let Some(last) = options.quiet_end {
        sim.heal().await;
        sim.finish_operator_work().await;
        until_call_count(&sim, options.calls_min()).await;
        inject_without_traffic(&sim, last, &fault_counts).await?;
    }
    sim.heal().await;
    tokio::join!(recover(&sim, &recovery, options.quiet_end.is_some()), sim.finish_operator_work());
    if options.quiet_end.is_none() {
        until_call_count(&sim, options.calls_min()).await;
    }
    if let Some(final_fault) = options.aftermath.filter(|_| options.quiet_end.is_none()) {
        let metrics = liveness::measure_under_fault(&sim, final_fault).await;
        recovery.borrow_mut().endured = Some(metrics);
    }
    // The final fault stays active, because two nodes suffice for the next steps.
    stop_applications(&sim).await?;
    until_leases_expire(&sim, &recovery).await;
    fill(&sim, &recovery, options.seats).await;
    sim.heal().await;
    sim.until_same().await;
    let now = sim.inner.now.get();
    sleep(Duration::from_secs(options.seconds).saturating_sub(now)).await;
    Ok(())
}

/// Injects the last fault and stops the applications, so that the cluster recovers without
/// client traffic (L10). A partition begins before they stop, and a power loss after.
async fn inject_without_traffic(
    sim: &Simulation,
    last_fault: NoTrafficFault,
    fault_counts: &FaultCounts,
) -> SimResult {
    let count = |fault| *fault_counts.borrow_mut().entry(fault).or_default() += 1;
    let leader = sim.current_leader();
    let cut_off = match last_fault {
        NoTrafficFault::LeaderCutOff | NoTrafficFault::Both => leader,
        NoTrafficFault::FollowerCutOff => {
            sim.nodes().into_iter().find(|node| Some(*node) != leader)
        }
        NoTrafficFault::PowerLost => None,
    };
    if let Some(node) = cut_off {
        count(Fault::Isolate);
        let others = sim.nodes().into_iter().filter(|other| *other != node).map(node_name);
        sim.cut_links(&both_ways(&[node_name(node)], &others.collect::<Vec<_>>()));
        sleep(LAST_CALLS).await;
    }
    stop_applications(sim).await?;
    if matches!(last_fault, NoTrafficFault::PowerLost | NoTrafficFault::Both) {
        count(Fault::CrashAll);
        for node in sim.nodes() {
            sim.crash_if_up(node, Survives::Nothing).await;
        }
        sleep(Duration::from_secs(2)).await;
    }
    Ok(())
}

/// Measures the time to one leader and three equal ledgers (L1, L10), and to a served read (L4).
pub(crate) async fn recover(sim: &Simulation, recovery: &RefCell<Recovery>, without_traffic: bool) {
    let (same_after, read_after) = if without_traffic {
        let (same_after, led_after) = tokio::join!(until_converged(sim), until_leader(sim));
        let read = until_read(sim).await;
        (same_after, led_after.zip(read).map(|(led, read)| led + read))
    } else {
        tokio::join!(until_converged(sim), until_read(sim))
    };
    let mut recovery = recovery.borrow_mut();
    *recovery = Recovery { without_traffic, same_after, read_after, ..recovery.clone() };
}

async fn until_converged(sim: &Simulation) -> Option<Duration> {
    until(sim, || sim.has_converged()).await
}

async fn until_leader(sim: &Simulation) -> Option<Duration> {
    until(sim, || sim.current_leader().is_some()).await
}

/// Returns the time until `condition` returns `true`, or `None` after [`RECOVERY_TIMEOUT`].
async fn until(sim: &Simulation, condition: impl Fn() -> bool) -> Option<Duration> {
    let begun = sim.inner.now.get();
    while sim.inner.now.get() < begun + RECOVERY_TIMEOUT {
        if condition() {
            return Some(sim.inner.now.get() - begun);
        }
        sleep(Duration::from_millis(1)).await;
    }
    None
}

/// Returns the time until a listing succeeds. The listing is part of the history, so the checkers
/// verify that no acknowledged grant was lost (S4, S24).
async fn until_read(sim: &Simulation) -> Option<Duration> {
    let begun = sim.inner.now.get();
    let recording_operator = sim.recording_operator();
    while sim.inner.now.get() < begun + RECOVERY_TIMEOUT {
        if recording_operator.list_seats().await.is_ok() {
            return Some(sim.inner.now.get() - begun);
        }
    }
    None
}

/// Waits until the history has `calls_min` calls, for at most five minutes. A workload that mostly
/// queues and gives up needs minutes for that.
async fn until_call_count(sim: &Simulation, calls_min: u64) {
    let deadline = sim.inner.now.get() + 5 * RECOVERY_TIMEOUT;
    while sim.inner.history.calls() < calls_min && sim.inner.now.get() < deadline {
        sleep(Duration::from_millis(100)).await;
    }
}

async fn stop_applications(sim: &Simulation) -> SimResult {
    let client_hosts = sim.inner.client_hosts.borrow().clone();
    client_hosts.iter().for_each(|client_host| client_host.stop());
    let begun = sim.inner.now.get();
    while !client_hosts.iter().all(|client_host| client_host.has_ended()) {
        if sim.inner.now.get() > begun + 3 * RECOVERY_TIMEOUT {
            return Err("the applications did not stop in time".into());
        }
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Waits until the remaining leases must have expired, and records the seats still held (L5).
async fn until_leases_expire(sim: &Simulation, recovery: &RefCell<Recovery>) {
    let begun = sim.inner.now.get();
    let limit = TTL_MAX + TTL_MAX / 10 + Duration::from_secs(1);
    let recording_operator = sim.recording_operator();
    loop {
        let seats = recording_operator.list_seats().await;
        let waited = sim.inner.now.get() - begun;
        match seats {
            Ok(seats) if seats.is_empty() || waited > limit => {
                recovery.borrow_mut().left_over = Some(seats);
                return;
            }
            // No listing succeeded in time.
            Err(_) if waited > limit + RECOVERY_TIMEOUT => return,
            _ => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Acquires seats until a refusal, and records their number, which must be the seat count (L7).
async fn fill(sim: &Simulation, recovery: &RefCell<Recovery>, seats: u32) {
    let client = sim.application("filler");
    let (taken, refused) = seats::fill(&client, seats as usize + 1).await;
    let next = refused.map_or("no refusal".to_owned(), |error| match error {
        AcquireError::Refused(failure) => failure.reason.to_string(),
        error => error.to_string(),
    });
    recovery.borrow_mut().filled = Some((u32::try_from(taken.len()).unwrap_or(u32::MAX), next));
    for seat in taken {
        let _ = seat.release().await;
    }
}

impl Simulation {
    /// Sets up the disks and balancers of a formed cluster.
    pub(crate) async fn prepare_for(&self, options: &RunConfig) {
        if options.syncs_lie {
            NODES.into_iter().for_each(|node| self.set_syncs_lie(node));
        }
        if options.door != EndpointKind::Nodes {
            self.start_balancers().await;
        }
    }

    /// Ends all injected faults and restarts the crashed hosts.
    pub(crate) async fn heal(&self) {
        self.note("all is healed");
        self.inner.addresses.firewall.open_all();
        let cuts = self.inner.cuts.borrow().clone();
        for ((from, to), count) in cuts {
            (0..count).for_each(|_| self.repair_link(&from, &to));
        }
        let all = self.nodes_with_replaced();
        // Disarm first, or a crash point can trigger during the healing (seed 2173025954).
        all.iter().for_each(|node| self.machine(*node).crash_trigger().disarm());
        for &node in &all {
            for other in all.iter().filter(|other| **other > node) {
                let (one, other) = (node_name(node), node_name(*other));
                turmoil::release(one.as_str(), other.as_str());
                self.set_latency(&one, &other, self.inner.timing.latency_max).await;
            }
            let machine = self.machine(node);
            machine.clock().heal();
            machine.undo_corruption();
            machine.disk().mend();
            machine.disk().set_capacity(None);
            self.reset_sync_time(node);
        }
        for balancer in self.balancer_names() {
            let nodes = all.iter().copied().map(node_name);
            for remote_host in nodes.chain((1..=CLIENT_HOSTS).map(client_host_name)) {
                turmoil::release(balancer.as_str(), remote_host.as_str());
            }
        }
        for client_host in self.inner.client_hosts.borrow().iter() {
            client_host.resume();
            client_host.clock.heal();
        }
        for client_host in (1..=CLIENT_HOSTS).map(client_host_name) {
            all.iter().for_each(|node| turmoil::release(client_host.as_str(), node_name(*node)));
        }
        self.set_virtual_ip_fault(None);
        self.restart_balancer(0).await;
        self.restart_balancer(1).await;
        for node in self.nodes().into_iter().filter(|node| self.machine(*node).is_rolled_back()) {
            self.crash_if_up(node, Survives::Everything).await;
            self.machine(node).undo_rollback();
        }
        let client_hosts = self.inner.client_hosts.borrow().len() as u32;
        for number in 1..=client_hosts {
            self.restart_client_host(number).await;
        }
        for node in self.nodes() {
            self.restart_if_down(node).await;
        }
        // Wait for the restart of nodes that a disk fault stopped.
        while self.machines().iter().any(|machine| machine.restart_at().is_some()) {
            sleep(Duration::from_millis(10)).await;
        }
        self.machines().iter().for_each(|machine| machine.clear_expected_stops());
    }

    /// Does the operator's remaining work: completes a replacement and restores the license.
    async fn finish_operator_work(&self) {
        self.finish_replacement().await;
        self.until_replaced_is_gone().await;
        if self.inner.license_changed.get() {
            self.update_license().await;
        }
    }

    /// Returns an operator whose listings are recorded in the history.
    fn recording_operator(&self) -> RecordingOperator {
        RecordingOperator::new(self.operator().operator(), self.inner.history.clone())
    }

    /// Restarts nodes that a disk fault stopped. Returns an error if a node stopped otherwise.
    pub(crate) fn supervise(&self, turmoil: &mut turmoil::Sim<'_>) -> Result<(), String> {
        let now = self.inner.now.get();
        for machine in &self.machines() {
            if let Some(why) = machine.take_stopped() {
                match machine.cause_of(&why) {
                    Some(StopCause::Corruption) => self.record_coverage([Sometimes::DamageFound]),
                    Some(StopCause::Rollback) => self.record_coverage([Sometimes::OldDiskFound]),
                    // Only an injected disk fault produces these errors.
                    None if ["(EIO)", "(ENOSPC)"].iter().any(|error| why.contains(error)) => {}
                    None => return Err(format!("{} stopped unexpectedly: {why}", machine.name())),
                }
                self.note(format_args!("{} stopped by itself: {why}", machine.name()));
                // After a disk error, unsynced writes may be lost.
                machine.lose_power(Survives::Nothing);
                self.inner.trace.begin(machine.name(), "stopped by itself");
                machine.set_restart_at(Some(now + RESTART_AFTER));
            }
            if machine.restart_at().is_some_and(|due| due <= now) {
                machine.set_restart_at(None);
                if !machine.is_up() {
                    self.restore_power(turmoil, machine);
                }
            }
        }
        Ok(())
    }

    /// Returns whether there is one leader, and all three nodes have the same last log index,
    /// applied log id and ledger hash.
    fn has_converged(&self) -> bool {
        let mut first_state = None;
        let mut leaders = 0;
        for machine in &self.machines() {
            let window = machine.window();
            let Some(window) = window.as_ref() else { return false };
            let standing = window.standing();
            leaders += u32::from(standing.leads);
            let view = window.view();
            let state = (standing.last_log, view.applied(), view.look(|ledger| ledger.hash()));
            if *first_state.get_or_insert(state) != state {
                return false;
            }
        }
        leaders == 1
    }
}

//! The liveness phase (L2 to L5, L8, L9). After all faults are healed, it injects one lasting
//! fault or outage while the workload continues, and measures availability and latency.

use std::time::Duration;

use futures_util::future::join_all;
use node::store::sim_disk::Survives;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use trine_client::{Seat, Standing};

use super::links::both_ways;
use crate::invariants::LivenessMetrics;
use crate::report::coverage::Sometimes;
use crate::report::history::{Answer, Op, attempt};
use crate::sim::client_host::{CLIENT_HOSTS, client_host_name};
use crate::sim::config::LivenessFault;
use crate::sim::nodes::node_name;
use crate::sim::{CONTROL_HOST, PRODUCT, Simulation};
use crate::workload::seats::TTL_MAX;

/// How long service is measured before the final fault, and after it. Most workloads make
/// [`P99_SAMPLES_MIN`] calls in that time.
const HEALTHY_PERIOD: Duration = Duration::from_secs(8);
const FAULT_PERIOD: Duration = Duration::from_secs(10);
/// The sync latency of a slow disk.
const SLOW_SYNC: Duration = Duration::from_millis(800);
/// How long all clients are partitioned from all servers.
const CLIENT_OUTAGE: Duration = Duration::from_secs(60);
/// A second outage. It ends before nodes close silent connections, so clients must replace them.
const SHORT_CLIENT_OUTAGE: Duration = Duration::from_secs(5);
/// How long two nodes are down, and the TTL of the seats that are held meanwhile. The TTL is
/// shorter, so the seats expire if cluster time advances during the outage.
const QUORUM_OUTAGE: Duration = Duration::from_secs(15);
const QUORUM_OUTAGE_TTL: Duration = Duration::from_secs(12);
/// The maximum number of seats that are held throughout an outage.
const HELD_SEATS_MAX: u32 = 8;
/// The time allowed for an election and for clients to find another endpoint.
const GRACE: Duration = Duration::from_secs(2);
/// The number of samples that a meaningful p99 needs.
const P99_SAMPLES_MIN: usize = 100;
/// The name of the client that probes availability by acquiring seats in a loop.
pub(crate) const PROBER: &str = "prober";
const PROBE_EVERY: Duration = Duration::from_millis(50);

/// The send time, reply time and cluster time of one write. The leader stamped the write between
/// the first two.
struct Stamped {
    sent: Duration,
    answered: Duration,
    stamp: Duration,
}

/// The measurements of the calls that were answered in one interval.
#[derive(Default)]
struct Answered {
    /// The reply times of the calls that [show availability](shows_availability), sorted.
    served: Vec<Duration>,
    stamped: Vec<Stamped>,
    /// The latencies of the calls, except listings, queued acquires and the prober's calls.
    latencies: Vec<Duration>,
}

impl Answered {
    /// Returns the time from `since` to the first second in which `rate` calls were served.
    fn time_to_reach(&self, rate: f64, since: Duration) -> Duration {
        let at_rate = |at: &&Duration| {
            let second = **at..**at + Duration::from_secs(1);
            self.served.iter().filter(|other| second.contains(*other)).count() as f64 >= rate
        };
        self.served.iter().find(at_rate).map_or(FAULT_PERIOD * 2, |at| *at - since)
    }

    /// Returns the p99 latency, or `None` if there are fewer than `samples_min` samples.
    fn p99(&mut self, samples_min: usize) -> Option<Duration> {
        self.latencies.sort_unstable();
        let index = self.latencies.len() * 99 / 100;
        (self.latencies.len() >= samples_min).then(|| self.latencies.get(index).copied()).flatten()
    }
}

/// Measures the healthy cluster, injects the final fault `what`, and measures again.
pub(crate) async fn measure_under_fault(sim: &Simulation, what: LivenessFault) -> LivenessMetrics {
    let is_outage = matches!(what, LivenessFault::AllComeBack | LivenessFault::QuorumLost);
    // A third of the TTL may have passed when the outage begins.
    let held = match what {
        // Cluster time advances during this outage, so the remaining TTL must be longer.
        LivenessFault::AllComeBack => hold_seats(sim, CLIENT_OUTAGE * 2).await,
        LivenessFault::QuorumLost => hold_seats(sim, QUORUM_OUTAGE_TTL).await,
        _ => Vec::new(),
    };
    // In a reconnect storm only the reconnecting clients' own calls count.
    let prober = (what != LivenessFault::AllComeBack).then(|| probe(sim));
    let (begun, term_and_leader) = (sim.inner.now.get(), sim.term_and_leader());
    sleep(HEALTHY_PERIOD).await;
    let injected_at = sim.inner.now.get();
    let mut healthy = answered(sim, begun, injected_at);
    // Cluster time stops while there is no leader, so measure only within one term.
    let behind =
        (term_and_leader == sim.term_and_leader()).then(|| cluster_time_lag(&healthy.stamped));
    sim.note(format_args!("{what:?} from now on"));
    sim.inner.trace.begin("faults", format_args!("{what:?}"));
    let nodes = sim.nodes();
    let leader = sim.current_leader().unwrap_or(nodes[0]);
    let follower = nodes.into_iter().find(|node| *node != leader).unwrap_or(nodes[1]);
    let (mut counted_from, mut renewed) = (injected_at, None);
    match what {
        LivenessFault::LeaderDead => sim.crash(leader, Survives::Nothing).await,
        LivenessFault::FollowerDead => sim.crash(follower, Survives::Nothing).await,
        LivenessFault::FollowerSlow => sim.set_sync_time(follower, SLOW_SYNC),
        LivenessFault::LeaderSlow => sim.set_sync_time(leader, SLOW_SYNC),
        LivenessFault::FollowerDeaf => sim.cut(&node_name(leader), &node_name(follower)),
        LivenessFault::FollowerFlaps => {
            for _ in 0..FAULT_PERIOD.as_secs() / 2 {
                sim.crash_if_up(follower, Survives::Nothing).await;
                sleep(Duration::from_secs(1)).await;
                sim.restart_if_down(follower).await;
                sleep(Duration::from_secs(1)).await;
            }
        }
        LivenessFault::AllComeBack => {
            cut_off_clients(sim, CLIENT_OUTAGE).await;
            counted_from = sim.inner.now.get();
            renewed = until_renewed(sim, &held).await;
        }
        LivenessFault::QuorumLost => {
            for node in [leader, follower] {
                sim.crash(node, Survives::Nothing).await;
            }
            sleep(QUORUM_OUTAGE).await;
            for node in [leader, follower] {
                sim.restart(node).await;
            }
            counted_from = sim.inner.now.get();
            renewed = until_renewed(sim, &held).await;
        }
    }
    let ends_at = counted_from + FAULT_PERIOD;
    sleep(ends_at.saturating_sub(sim.inner.now.get())).await;
    let ended_at = sim.inner.now.get();
    let after = answered(sim, counted_from, ended_at);
    drop(prober);
    for seat in held {
        let _ = seat.release().await;
    }
    let compares_latency = matches!(
        what,
        LivenessFault::FollowerDead | LivenessFault::FollowerSlow | LivenessFault::LeaderSlow
    );
    let mut after_grace = answered(sim, counted_from + GRACE, ended_at);
    let rate = healthy.served.len() as f64 / HEALTHY_PERIOD.as_secs_f64();
    let mut reconnected = None;
    if what == LivenessFault::AllComeBack {
        cut_off_clients(sim, SHORT_CLIENT_OUTAGE).await;
        let repaired = sim.inner.now.get();
        sleep(FAULT_PERIOD).await;
        let second =
            answered(sim, repaired, repaired + FAULT_PERIOD).time_to_reach(rate / 2.0, repaired);
        reconnected = Some(second.max(after.time_to_reach(rate / 2.0, counted_from)));
    }
    LivenessMetrics {
        what,
        silence: if is_outage {
            Duration::ZERO
        } else {
            longest_gap(&after_grace.served, counted_from + GRACE, ended_at)
        },
        failover: (what == LivenessFault::LeaderDead).then(|| {
            after.served.first().map_or(ended_at - injected_at, |first| *first - injected_at)
        }),
        served: (what == LivenessFault::QuorumLost)
            .then(|| after.served.first().map_or(FAULT_PERIOD * 2, |first| *first - counted_from)),
        behind,
        reconnected,
        renewed,
        p99_before: compares_latency.then(|| healthy.p99(P99_SAMPLES_MIN)).flatten(),
        p99: compares_latency.then(|| after_grace.p99(P99_SAMPLES_MIN / 2)).flatten(),
    }
}

async fn cut_off_clients(sim: &Simulation, outage: Duration) {
    let clients: Vec<_> =
        (1..=CLIENT_HOSTS).map(client_host_name).chain([CONTROL_HOST.to_owned()]).collect();
    let servers = [sim.nodes().map(node_name).to_vec(), sim.balancer_names()].concat();
    let links = both_ways(&clients, &servers);
    sim.cut_links(&links);
    sleep(outage).await;
    sim.repair_links(&links);
}

/// Acquires and releases a seat in a loop, until the returned task is dropped.
fn probe(sim: &Simulation) -> JoinSet<()> {
    let client = sim.application(PROBER);
    let mut task = JoinSet::new();
    task.spawn(async move {
        loop {
            if let Ok(seat) = client.acquire(PRODUCT).ttl(TTL_MAX).fail_fast().send().await {
                drop(seat.release().await);
            }
            sleep(PROBE_EVERY).await;
        }
    });
    task
}

/// Returns whether `answer` shows that the cluster can grant seats. A cluster that cannot
/// still lists and releases seats, queues requests and repeats earlier grants.
fn shows_availability(answer: &Answer) -> bool {
    match answer {
        Answer::Granted { at, grant, .. } => at.log_id == grant.granted.log_id,
        Answer::Renewed { .. } => true,
        Answer::Refused { reason, .. } => reason == "NO_SEAT_FREE",
        _ => false,
    }
}

/// Takes half of the seats, but at least one and at most [`HELD_SEATS_MAX`].
async fn hold_seats(sim: &Simulation, ttl: Duration) -> Vec<Seat> {
    let client = sim.application("holder");
    let licensed_seats = sim.inner.licensed_seats.get().unwrap_or_default();
    let ask = |_| client.acquire(PRODUCT).ttl(ttl).wait(CLIENT_OUTAGE).send();
    join_all((0..(licensed_seats / 2).clamp(1, HELD_SEATS_MAX)).map(ask))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Returns the time until all of `held` are renewed, or the status of a seat that is not.
/// Returns `None` if `held` is empty.
async fn until_renewed(sim: &Simulation, held: &[Seat]) -> Option<Result<Duration, String>> {
    if held.is_empty() {
        return None;
    }
    let begun = sim.inner.now.get();
    let before: Vec<_> = held.iter().map(Seat::standing).collect();
    for (seat, before) in held.iter().zip(before) {
        let is_renewed = |now: &Standing| matches!(now, Standing::Held { .. }) && *now != before;
        let mut standing = seat.watch();
        if !matches!(timeout(CLIENT_OUTAGE, standing.wait_for(is_renewed)).await, Ok(Ok(_))) {
            return Some(Err(format!("{:?}", seat.standing())));
        }
    }
    sim.record_coverage([Sometimes::SilenceOutlived]);
    Some(Ok(sim.inner.now.get() - begun))
}

/// Returns the calls that were sent from `from` on and answered before `to`. Calls that are
/// still open are skipped: a call without a reply ends as unknown within seconds, so they were
/// abandoned.
fn answered(sim: &Simulation, from: Duration, to: Duration) -> Answered {
    let mut answered = Answered::default();
    for call in attempt::pair(&sim.inner.history.events()) {
        let [sent, at] = [call.invoked_us, call.answered_us].map(Duration::from_micros);
        let Some(answer) = call.answer.as_ref().filter(|_| sent >= from && at < to) else {
            continue;
        };
        if shows_availability(answer) {
            answered.served.push(at);
        }
        if let Some(place) = call.place().filter(|_| call.op != Op::Seats) {
            let stamp = Duration::from_millis(place.stamp_ms);
            answered.stamped.push(Stamped { sent, answered: at, stamp });
        }
        // A listing can come from a new client, which may try a dead node first (seed 7244).
        // The prober's many fast calls would dominate the percentile.
        let is_compared = call.client != PROBER
            && !matches!(call.op, Op::Acquire { wait_until_ms: 1.., .. } | Op::Seats);
        if is_compared {
            answered.latencies.push(at - sent);
        }
    }
    answered.served.sort_unstable();
    answered
}

/// Returns how far cluster time certainly fell behind true time, for the worst pair of calls.
fn cluster_time_lag(calls: &[Stamped]) -> Duration {
    let since = |earlier: &Stamped, later: &Stamped| {
        let passed = later.sent.saturating_sub(earlier.answered);
        passed.saturating_sub(later.stamp.saturating_sub(earlier.stamp))
    };
    let lost = calls.iter().flat_map(|one| calls.iter().map(move |other| since(one, other)));
    lost.max().unwrap_or_default()
}

/// Returns the longest interval without a served call.
fn longest_gap(served: &[Duration], from: Duration, to: Duration) -> Duration {
    let moments = [from].into_iter().chain(served.iter().copied()).chain([to]);
    let moments: Vec<Duration> = moments.collect();
    moments.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or_default()
}

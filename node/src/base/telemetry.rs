//! A node's Prometheus metrics.
//!
//! Counters of the *cluster* come from the ledger and are the same on every node: take their
//! maximum. Counters of the *node* describe only this process: sum them.
//!
//! | name | kind | labels | of | meaning |
//! |---|---|---|---|---|
//! | `trine_build_info` | gauge | version, engine | node | 1 |
//! | `trine_seats_granted_total` | counter | | cluster | seats granted since the cluster was formed |
//! | `trine_seats_released_total` | counter | | cluster | seats released |
//! | `trine_seats_expired_total` | counter | | cluster | seats whose deadline passed |
//! | `trine_seats_revoked_total` | counter | | cluster | seats that an operator revoked |
//! | `trine_renewals_total` | counter | | cluster | leases renewed |
//! | `trine_queued_total` | counter | | cluster | requests that were queued |
//! | `trine_refusals_total` | counter | reason | cluster | commands the ledger refused |
//! | `trine_products` | gauge | | cluster | products, of which 5,000 have series |
//! | `trine_licenses` | gauge | | cluster | installed licenses, of which 1,000 have series |
//! | `trine_seats_capacity` | gauge | product | cluster | seats in force; 0 when unlimited |
//! | `trine_seats_held` | gauge | product | cluster | seats taken |
//! | `trine_requests_waiting` | gauge | product | cluster | requests in the queue |
//! | `trine_shares_live` | gauge | license | cluster | shares live, of 3; 2 are needed |
//! | `trine_license_serving` | gauge | license | cluster | 1 when it grants, else 0 |
//! | `trine_license_required` | gauge | license | cluster | 0 before its activation, and after its expiration while the product has an active license; else 1 |
//! | `trine_license_remaining_seconds` | gauge | license, product | cluster | time to its end by the cluster date, counting an installed renewal; absent without an end, or with a successor |
//! | `trine_devices_granted` | gauge | product, kind | cluster | devices sold; kind is invoiced or development |
//! | `trine_devices_issued` | gauge | product, kind | cluster | devices licensed |
//! | `trine_devices_remaining` | gauge | product, kind | cluster | devices that can still be issued or drawn |
//! | `trine_devices_low` | gauge | product, kind | cluster | 1 when at most a tenth of the stock after the latest refill is left |
//! | `trine_ldap_groups_stale` | gauge | | cluster | LDAP groups that were never synced, or whose last sync failed |
//! | `trine_last_backup_timestamp_seconds` | gauge | | cluster | when the last backup was taken; 0 if never, -1 if the cluster cannot record it |
//! | `trine_grant_freeze_remaining_seconds` | gauge | | cluster | time until a restored cluster grants seats again; 0 without a freeze |
//! | `trine_cluster_time_seconds` | gauge | | cluster | cluster time |
//! | `trine_calls_turned_away_total` | counter | reason | node | calls that never reached the ledger, by reason of trine.v1 |
//! | `trine_calls_refused_total` | counter | reason | node | calls that the ledger refused, by the reason that the caller got |
//! | `trine_calls_unknown_total` | counter | | node | calls whose outcome is unknown |
//! | `trine_requests_total` | counter | call, code | node | calls answered, by gRPC code |
//! | `trine_request_duration_seconds` | histogram | call | node | time from arrival to answer |
//! | `trine_requests_in_flight` | gauge | | node | calls being answered |
//! | `trine_connections` | gauge | listener | node | connections open |
//! | `trine_connections_accepted_total` | counter | listener | node | connections accepted |
//! | `trine_connections_refused_total` | counter | listener, reason | node | connections refused |
//! | `trine_connections_at_limit_total` | counter | outcome | node | client connections `evicted` or `refused` because a caller has too many |
//! | `trine_handshakes_total` | counter | | node | TLS handshakes started for clients |
//! | `trine_handshakes_waiting` | gauge | | node | clients that wait for a TLS handshake |
//! | `trine_is_leader` | gauge | | node | 1 on the leader |
//! | `trine_has_quorum` | gauge | | node | 1 while it hears its leader or, on the leader, a quorum confirms it |
//! | `trine_ready` | gauge | | node | 1 when `/readyz` answers 200 |
//! | `trine_peer_link_up` | gauge | peer | node | 1 while that node answers this node's calls |
//! | `trine_client_port_up` | gauge | peer | node | 1 while that node's client port answers this node's probes |
//! | `trine_leader_changes_total` | counter | | node | changes of leader this node saw |
//! | `trine_raft_term` | gauge | | node | current term |
//! | `trine_raft_last_log_index` | gauge | | node | last entry in its log |
//! | `trine_raft_applied_index` | gauge | | node | last entry its ledger applied |
//! | `trine_raft_snapshot_index` | gauge | | node | last entry its snapshot covers |
//! | `trine_batch_commands` | histogram | | node | commands in one proposed log entry |
//! | `trine_sync_duration_seconds` | histogram | | node | one sync of the log to disk |
//! | `trine_commit_duration_seconds` | histogram | | node | proposal to applied, on the leader |
//! | `trine_clock_alarms_total` | counter | kind | node | clock faults; see [`ClockAlarm`] |
//! | `trine_certificate_expiry_timestamp_seconds` | gauge | which | node | when this node's `client` or `peer` certificate, or the `ca`'s, expires (s since 1970) |
//! | `trine_credential_expiry_timestamp_seconds` | gauge | subject, kind | node | when a caller's `certificate` or `token` expires, from 14 days before; at most 100 series |
//! | `trine_disk_stalled` | gauge | | node | 1 while the disk completes no write |
//! | `trine_data_lost` | gauge | | node | 1 if a data file was deleted, moved or replaced |
//! | `trine_disk_free_bytes` | gauge | | node | free space on the disk of the data directory |
//! | `trine_disk_size_bytes` | gauge | | node | size of that disk |
//! | `trine_ledgers_differing` | gauge | | node | nodes with another ledger at the same entry |
//! | `trine_epochs_differing` | gauge | | node | reachable members with a later restore epoch |
//! | `trine_certificate_reloads_total` | counter | result | node | changed certificate files that were `taken` or `refused` |
//! | `trine_log_failing` | gauge | | node | 1 while standard error cannot be written |
//! | `trine_log_lines_dropped_total` | counter | | node | log lines that were lost for that reason |
//!
//! A leader grants and renews nothing while its `trine_epochs_differing` is above 0.
//!
//! The node also exports the standard [process metrics](process_metrics).

mod callers;
mod devices;
mod labels;
mod limit_hits;
mod recent;
mod scrape;

use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

use labels::{
    Build, Call, CallCode, Kind, License, LicenseProduct, ListenerLabel, ListenerReason, Peer,
    Product, Reason, ReloadResult, Which,
};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};
pub(crate) use recent::Quantiles;
use recent::Recent;
pub(crate) use scrape::{Counts, LicenseSample, PoolSample, Scrape};

use crate::base::activity::{Activity, Served};
use crate::base::certificates::InUse;

/// One of the node's listeners, as a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listener {
    /// The listener for applications and operators.
    Client,
    /// The listener for the other nodes.
    Peer,
    /// The listener for health checks, the leader check and metrics.
    Health,
}

impl Listener {
    /// Returns the name that is used in labels, logs and the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Peer => "peer",
            Self::Health => "health",
        }
    }
}

/// A kind of clock fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockAlarm {
    /// The leader's boot-time clock went backward, or advanced too far between two samples.
    Jump,
    /// Another node's wall clock is more than five minutes from this node's.
    WallDisagreement,
    /// This node's wall clock is more than five minutes behind the cluster date.
    BelowFloor,
    /// The cluster date is more than five minutes behind this node's wall clock.
    FloorBehind,
}

impl ClockAlarm {
    const ALL: [Self; 4] =
        [Self::Jump, Self::WallDisagreement, Self::BelowFloor, Self::FloorBehind];

    fn name(self) -> &'static str {
        match self {
            Self::Jump => "jump",
            Self::WallDisagreement => "wall_disagreement",
            Self::BelowFloor => "below_floor",
            Self::FloorBehind => "floor_behind",
        }
    }
}

/// All metrics of one node, shared through an `Arc`.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    seats_granted: Counter,
    seats_released: Counter,
    seats_expired: Counter,
    seats_revoked: Counter,
    renewals: Counter,
    queued: Counter,
    refusals: Family<Reason, Counter>,
    products: Gauge,
    licenses: Gauge,
    seats_capacity: Family<Product, Gauge>,
    seats_held: Family<Product, Gauge>,
    waiting: Family<Product, Gauge>,
    shares_live: Family<License, Gauge>,
    serving: Family<License, Gauge>,
    required: Family<License, Gauge>,
    remaining: Family<LicenseProduct, Gauge>,
    devices: devices::DeviceGauges,
    ldap_groups_stale: Gauge,
    last_backup: Gauge,
    grant_freeze: Gauge<f64, AtomicU64>,
    cluster_time: Gauge<f64, AtomicU64>,
    calls_refused: Family<Reason, Counter>,
    turned_away: Family<Reason, Counter>,
    unknown: Counter,
    requests: Family<CallCode, Counter>,
    request_duration: Family<Call, Histogram, fn() -> Histogram>,
    in_flight: Gauge,
    connections: Family<ListenerLabel, Gauge>,
    accepted: Family<ListenerLabel, Counter>,
    handshakes: Counter,
    handshakes_waiting: Gauge,
    refused: Family<ListenerReason, Counter>,
    is_leader: Gauge,
    has_quorum: Gauge,
    ready: Gauge,
    peer_link_up: Family<Peer, Gauge>,
    client_port_up: Family<Peer, Gauge>,
    leader_changes: Counter,
    term: Gauge<i64, AtomicI64>,
    last_log: Gauge,
    applied: Gauge,
    snapshot: Gauge,
    ledgers_differing: Gauge,
    epochs_differing: Gauge,
    disk_free: Gauge,
    disk_size: Gauge,
    disk_stalled: Gauge,
    data_lost: Gauge,
    batch: Histogram,
    sync: Histogram,
    recent_syncs: Recent,
    commit: Histogram,
    clock_alarms: Family<Kind, Counter>,
    certificate_expiry: Family<Which, Gauge>,
    certificate_reloads: Family<ReloadResult, Counter>,
    pub(crate) callers: callers::Callers,
    pub(crate) limit_hits: limit_hits::LimitHits,
    pub(crate) activity: Activity,
}

impl Metrics {
    /// Registers all metrics. `engine` is the storage engine's name.
    pub fn new(engine: &'static str) -> Self {
        let mut registry = Registry::default();
        process_metrics::register(&mut registry);
        let r = registry.sub_registry_with_prefix("trine");
        let build = Build { version: env!("CARGO_PKG_VERSION"), engine };
        r.register("build", "This build", Info::new(build));
        let metrics = Self {
            seats_granted: register(r, "seats_granted", "Seats granted by the cluster"),
            seats_released: register(r, "seats_released", "Seats released"),
            seats_expired: register(r, "seats_expired", "Seats whose deadline passed"),
            seats_revoked: register(r, "seats_revoked", "Seats revoked by an operator"),
            renewals: register(r, "renewals", "Leases renewed"),
            queued: register(r, "queued", "Requests queued"),
            refusals: register(r, "refusals", "Commands the ledger refused, by reason"),
            products: register(r, "products", "Products, of which 5,000 have series"),
            licenses: register(r, "licenses", "Installed licenses, of which 1,000 have series"),
            seats_capacity: register(r, "seats_capacity", "Seats in force; 0 when unlimited"),
            seats_held: register(r, "seats_held", "Seats taken"),
            waiting: register(r, "requests_waiting", "Requests in the queue"),
            shares_live: register(r, "shares_live", "Shares live, of 3; 2 are needed"),
            serving: register(r, "license_serving", "1 when the license grants, else 0"),
            required: register(
                r,
                "license_required",
                "1 when it is an outage if it does not serve",
            ),
            remaining: seconds(
                r,
                "license_remaining",
                "Time until the license ends, counting an installed renewal",
                Family::default(),
            ),
            devices: devices::DeviceGauges::new(r),
            ldap_groups_stale: register(r, "ldap_groups_stale", "LDAP groups that are not in sync"),
            last_backup: seconds(
                r,
                "last_backup_timestamp",
                "Last backup, in Unix time",
                Gauge::default(),
            ),
            grant_freeze: seconds(
                r,
                "grant_freeze_remaining",
                "Time until a restored cluster grants seats again",
                Gauge::default(),
            ),
            cluster_time: seconds(r, "cluster_time", "Cluster time", Gauge::default()),
            calls_refused: register(
                r,
                "calls_refused",
                "Calls the ledger refused, by error reason",
            ),
            turned_away: register(
                r,
                "calls_turned_away",
                "Calls rejected before they reached the ledger",
            ),
            unknown: register(r, "calls_unknown", "Calls with an unknown outcome"),
            requests: register(r, "requests", "Calls answered, by gRPC code"),
            request_duration: seconds(
                r,
                "request_duration",
                "Call latency, from arrival to answer",
                Family::new_with_constructor(latency_histogram),
            ),
            in_flight: register(r, "requests_in_flight", "Calls being answered"),
            connections: register(r, "connections", "Connections open"),
            accepted: register(r, "connections_accepted", "Connections accepted"),
            refused: register(r, "connections_refused", "Connections refused by a listener"),
            handshakes: register(r, "handshakes", "TLS handshakes started for clients"),
            handshakes_waiting: register(
                r,
                "handshakes_waiting",
                "Clients waiting for a handshake",
            ),
            is_leader: register(r, "is_leader", "1 on the leader"),
            has_quorum: register(r, "has_quorum", "1 while a leader has a quorum"),
            ready: register(r, "ready", "1 when this node can serve"),
            peer_link_up: register(r, "peer_link_up", "1 while the peer answers this node's calls"),
            client_port_up: register(r, "client_port_up", "1 while the peer's client port answers"),
            leader_changes: register(r, "leader_changes", "Changes of leader seen"),
            term: register(r, "raft_term", "Current term"),
            last_log: register(r, "raft_last_log_index", "Last entry in the log"),
            applied: register(r, "raft_applied_index", "Last entry applied"),
            snapshot: register(r, "raft_snapshot_index", "Last entry in the snapshot"),
            ledgers_differing: register(
                r,
                "ledgers_differing",
                "Nodes whose ledger differs from this node's at the same log entry",
            ),
            epochs_differing: register(
                r,
                "epochs_differing",
                "Members with a later restore epoch than this node's data",
            ),
            disk_free: bytes(r, "disk_free", "Free space on the data directory's disk"),
            disk_size: bytes(r, "disk_size", "Size of the data directory's disk"),
            disk_stalled: register(r, "disk_stalled", "1 while the disk completes no write"),
            data_lost: register(r, "data_lost", "1 if a data file was deleted, moved or replaced"),
            batch: register_with(
                r,
                "batch_commands",
                "Commands in one proposed log entry",
                Histogram::new(exponential_buckets(1.0, 2.0, 13)),
            ),
            recent_syncs: Recent::default(),
            sync: seconds(r, "sync_duration", "Duration of one log sync", latency_histogram()),
            commit: seconds(
                r,
                "commit_duration",
                "Time from proposal to apply, on the leader",
                latency_histogram(),
            ),
            clock_alarms: register(r, "clock_alarms", "Clock jumps and disagreements"),
            certificate_expiry: seconds(
                r,
                "certificate_expiry_timestamp",
                "Certificate expiry, in Unix time",
                Family::default(),
            ),
            certificate_reloads: register(
                r,
                "certificate_reloads",
                "Certificate reloads, by result",
            ),
            callers: callers::Callers::new(r),
            limit_hits: limit_hits::LimitHits::new(r),
            activity: Activity::new(),
            registry,
        };
        // `increase()` misses the first event of a counter that first appears at 1.
        for alarm in ClockAlarm::ALL {
            drop(metrics.clock_alarms.get_or_create(&Kind { kind: alarm.name() }));
        }
        for result in ["taken", "refused"] {
            drop(metrics.certificate_reloads.get_or_create(&ReloadResult { result }));
        }
        metrics
    }

    /// Returns the median and 99th percentile of recent sync times, or `None` before the first.
    pub(crate) fn recent_syncs(&self) -> Option<Quantiles> {
        self.recent_syncs.quantiles()
    }

    /// Records the duration of one log sync.
    pub fn observe_sync(&self, took: Duration) {
        self.recent_syncs.observe(took);
        self.sync.observe(took.as_secs_f64());
    }

    /// Records the time from proposing an entry to applying it.
    pub fn observe_commit(&self, took: Duration) {
        self.commit.observe(took.as_secs_f64());
    }

    /// Records the number of commands in a proposed entry.
    pub fn observe_batch(&self, commands: usize) {
        self.batch.observe(commands as f64);
    }

    /// Counts a change of leader that this node observed.
    pub fn leader_changed(&self) {
        self.leader_changes.inc();
    }

    /// Counts a clock fault.
    pub fn clock_alarm(&self, alarm: ClockAlarm) {
        self.clock_alarms.get_or_create(&Kind { kind: alarm.name() }).inc();
    }

    /// Sets the expiry gauges. Of several certificates with one label, the earliest expiry counts.
    pub(crate) fn set_expiries(&self, in_use: &[InUse]) {
        self.certificate_expiry.clear();
        let mut latest_first = in_use.to_vec();
        latest_first.sort_by_key(|certificate| std::cmp::Reverse(certificate.expires));
        for certificate in latest_first {
            let gauge = self.certificate_expiry.get_or_create(&Which { which: certificate.which });
            gauge.set(certificate.expires.0.div_euclid(1_000));
        }
    }

    /// Counts a certificate reload. `result` is `taken` or `refused`.
    pub(crate) fn certificate_reloaded(&self, result: &'static str) {
        self.certificate_reloads.get_or_create(&ReloadResult { result }).inc();
    }

    /// Counts a call that was rejected before it reached the ledger.
    pub(crate) fn call_rejected(&self, reason: &'static str) {
        self.turned_away.get_or_create(&Reason { reason }).inc();
    }

    /// Counts a call that the ledger refused, under the reason that the caller received.
    pub(crate) fn call_refused(&self, reason: &'static str) {
        self.calls_refused.get_or_create(&Reason { reason }).inc();
    }

    /// Counts a call whose outcome is unknown.
    pub(crate) fn call_unknown(&self) {
        self.unknown.inc();
    }

    /// Counts a call as in flight until [`Self::request_ended`].
    pub(crate) fn request_began(&self) {
        self.in_flight.inc();
    }

    /// Records the status code and latency of an answered call.
    pub(crate) fn request_ended(&self, call: &'static str, code: &'static str, took: Duration) {
        self.in_flight.dec();
        self.activity.note(Served::Call);
        self.requests.get_or_create(&CallCode { call, code }).inc();
        self.request_duration.get_or_create(&Call { call }).observe(took.as_secs_f64());
    }

    /// Counts an accepted connection, which is open until [`Self::connection_closed`].
    pub fn connection_opened(&self, listener: Listener) {
        let listener = ListenerLabel { listener: listener.name() };
        self.accepted.get_or_create(&listener).inc();
        self.connections.get_or_create(&listener).inc();
    }

    /// Records that an accepted connection has ended.
    pub fn connection_closed(&self, listener: Listener) {
        self.connections.get_or_create(&ListenerLabel { listener: listener.name() }).dec();
    }

    /// Counts a handshake as waiting until the result is dropped.
    pub(crate) fn handshake_waits(&self) -> impl Drop + use<> {
        struct Waiting(Gauge);
        impl Drop for Waiting {
            fn drop(&mut self) {
                self.0.dec();
            }
        }
        self.handshakes_waiting.inc();
        Waiting(self.handshakes_waiting.clone())
    }

    pub(crate) fn handshake_began(&self) {
        self.handshakes.inc();
    }

    /// Counts a connection that a listener refused.
    pub fn connection_refused(&self, listener: Listener, reason: &'static str) {
        self.refused.get_or_create(&ListenerReason { listener: listener.name(), reason }).inc();
    }

    /// Returns all metrics in the OpenMetrics text format.
    pub fn text(&self) -> String {
        let mut text = String::new();
        encode(&mut text, &self.registry).expect("a String takes all that is written");
        text
    }
}

/// Returns a histogram with buckets from 50 µs (a sync on a fast disk) to 26 s.
fn latency_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.000_05, 2.0, 20))
}

fn register<M>(registry: &mut Registry, name: &str, help: &str) -> M
where
    M: prometheus_client::registry::Metric + Clone + Default,
{
    register_with(registry, name, help, M::default())
}

fn register_with<M>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M
where
    M: prometheus_client::registry::Metric + Clone,
{
    registry.register(name, help, metric.clone());
    metric
}

fn bytes(registry: &mut Registry, name: &str, help: &str) -> Gauge {
    let metric = Gauge::default();
    registry.register_with_unit(name, help, Unit::Bytes, metric.clone());
    metric
}

fn seconds<M>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M
where
    M: prometheus_client::registry::Metric + Clone,
{
    registry.register_with_unit(name, help, Unit::Seconds, metric.clone());
    metric
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_that_alerts_use_start_at_zero() {
        let text = Metrics::new("embedded").text();
        for series in [
            r#"trine_clock_alarms_total{kind="jump"} 0"#,
            r#"trine_clock_alarms_total{kind="floor_behind"} 0"#,
            r#"trine_certificate_reloads_total{result="refused"} 0"#,
            r#"trine_connections_at_limit_total{outcome="evicted"} 0"#,
            "trine_leader_changes_total 0",
            "trine_calls_unknown_total 0",
        ] {
            assert!(text.lines().any(|line| line == series), "{series}");
        }
    }

    /// The table in the module's documentation lists exactly the registered metrics.
    #[test]
    fn the_documented_table_lists_exactly_the_registered_metrics() {
        let metrics = Metrics::new("embedded");
        // A metric with labels is not exported until it has a value.
        metrics.set(&Scrape {
            counts: Counts { refused: vec![("no_seat_free", 1)], ..Counts::default() },
            pools: vec![PoolSample { product: "cad".into(), capacity: 3, held: 1, waiting: 0 }],
            licenses: vec![LicenseSample {
                license: "1:2:3".into(),
                shares_live: 2,
                serving: true,
                product: "cad".into(),
                required: true,
                remaining_seconds: Some(1),
            }],
            devices: vec![("sensor".into(), Default::default())],
            links: vec![(2, true)],
            client_ports: vec![(2, true)],
            ..Scrape::default()
        });
        metrics.call_rejected("OVERLOADED");
        metrics.call_refused("POLICY_DENIED");
        metrics.request_began();
        metrics.request_ended("Acquire", "OK", Duration::from_millis(1));
        metrics.connection_opened(Listener::Client);
        metrics.connection_refused(Listener::Client, "limit");
        metrics.clock_alarm(ClockAlarm::Jump);
        let (fingerprint, expires) = (pki::Fingerprint([1; 32]), license::product::WallTime(1));
        metrics.set_expiries(&[InUse { which: "ca", fingerprint, expires }]);
        metrics.certificate_reloaded("taken");
        let subject = ledger::name::Subject::parse("app:cad").expect("a subject");
        let token = callers::Expiring { expires, kind: "token", subject, address: None };
        metrics.callers.report(&[token]);
        let text = metrics.text();
        let table: Vec<&str> = include_str!("telemetry.rs")
            .lines()
            .filter_map(|line| line.strip_prefix("//! | `trine_"))
            .filter_map(|row| row.split('`').next())
            .collect();
        // OpenMetrics names a counter without its `_total`, and an info without its `_info`.
        let described: Vec<&str> = text
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE trine_"))
            .filter_map(|line| line.split(' ').next())
            .collect();
        for name in &described {
            let full = [name.to_string(), format!("{name}_total"), format!("{name}_info")];
            assert!(
                table.iter().any(|row| full.iter().any(|name| name == row)),
                "{name} is not in the table"
            );
        }
        for row in &table {
            let short = row.trim_end_matches("_total").trim_end_matches("_info");
            assert!(
                described.iter().any(|name| name == row || *name == short),
                "{row} is not registered"
            );
        }
    }
}

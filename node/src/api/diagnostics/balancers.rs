//! The VRRP states that balancers report in a header of their health probes.
//!
//! Operators often cannot reach the balancers' health listeners, so `trine cluster doctor` asks the
//! nodes. The reports are unauthenticated. They affect only its findings, and the fallback
//! addresses that a joining machine gets.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::middleware::map_request;
use serde::Deserialize;
use tokio::time::Instant;
use wire::v2;

use crate::base::config::Network;
use crate::net::identity::Peer;

const HEADER: &str = "trine-balancer";
const BALANCERS_MAX: usize = 32;
const NODES_MAX: usize = 32;
/// The cap on a report's `valid_ms`. It exceeds the value for the slowest permitted probe interval.
const VALID_MAX: Duration = Duration::from_secs(300);

/// The latest report of each balancer. Clones share them.
#[derive(Clone)]
pub(crate) struct Balancers {
    trusted: Arc<[Network]>,
    reports: Arc<Mutex<Reports>>,
}

/// The latest report and its arrival time, by virtual IP and balancer address.
type Reports = BTreeMap<(IpAddr, IpAddr), (Instant, Report)>;

#[derive(Deserialize)]
struct Report {
    address: IpAddr,
    peer: IpAddr,
    virtual_ip: IpAddr,
    state: String,
    holds_ip: bool,
    /// How long the report is valid. The next probe is due well within this time.
    valid_ms: u64,
    closed_client_ports: Vec<u64>,
    closed_health_ports: Vec<u64>,
    peer_answers: Option<bool>,
    log_is_failing: bool,
}

impl Balancers {
    /// Accepts reports from the networks in `proxy.trusted`.
    pub(crate) fn new(trusted: &[String]) -> Self {
        let trusted = trusted.iter().filter_map(|text| Network::parse(text)).collect();
        Self { trusted, reports: Arc::default() }
    }

    /// Records the reports in the requests to these routes.
    pub(crate) fn observe(self, routes: Router) -> Router {
        routes.layer(map_request(move |request: Request| {
            if let Some(source) = request.extensions().get::<Peer>()
                && request.uri().path() == "/leader"
                && let Some(report) = request.headers().get(HEADER)
            {
                self.record(source.address.to_canonical(), report.as_bytes());
            }
            std::future::ready(request)
        }))
    }

    fn record(&self, source: IpAddr, report: &[u8]) {
        if !self.trusted.iter().any(|network| network.contains(source)) {
            return;
        }
        let Ok(report) = serde_json::from_slice::<Report>(report) else { return };
        let (key, mut reports) = ((report.virtual_ip, report.address), self.current());
        let fits = reports.len() < BALANCERS_MAX || reports.contains_key(&key);
        if fits && ["master", "backup", "fault", "unknown"].contains(&report.state.as_str()) {
            reports.insert(key, (Instant::now(), report));
        }
    }

    pub(in crate::api) fn list(&self) -> v2::ListBalancersReply {
        let truncated = |nodes: &[u64]| nodes.iter().copied().take(NODES_MAX).collect();
        let show = |(at, report): &(Instant, Report)| v2::Balancer {
            address: report.address.to_string(),
            peer: report.peer.to_string(),
            virtual_ip: report.virtual_ip.to_string(),
            state: report.state.clone(),
            holds_ip: report.holds_ip,
            age_ms: at.elapsed().as_millis() as u64,
            closed_client_ports: truncated(&report.closed_client_ports),
            closed_health_ports: truncated(&report.closed_health_ports),
            peer_answers: report.peer_answers,
            log_is_failing: report.log_is_failing,
        };
        v2::ListBalancersReply {
            balancers: self.current().values().map(show).collect(),
            log_is_failing: trine_os::log::is_failing(),
        }
    }

    fn current(&self) -> MutexGuard<'_, Reports> {
        let mut reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        reports.retain(|_, (at, report)| {
            at.elapsed() < Duration::from_millis(report.valid_ms).min(VALID_MAX)
        });
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(host: u8, state: &str) -> Vec<u8> {
        let report = serde_json::json!({
            "address": format!("10.0.0.{host}"), "peer": "10.0.0.2", "virtual_ip": "10.0.0.100",
            "state": state, "holds_ip": false, "valid_ms": 2_000,
            "closed_client_ports": [], "closed_health_ports": [], "log_is_failing": false,
        });
        report.to_string().into_bytes()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_few_valid_reports_from_trusted_networks_are_kept_until_they_expire() {
        let balancers = Balancers::new(&["10.0.0.0/24".to_owned()]);
        let (trusted, other) = ([10, 0, 0, 1].into(), [10, 0, 1, 1].into());
        balancers.record(other, &report(1, "master"));
        balancers.record(trusted, &report(1, "other"));
        balancers.record(trusted, b"{");
        assert_eq!(balancers.list(), v2::ListBalancersReply::default());
        (1..100).for_each(|host| balancers.record(trusted, &report(host, "backup")));
        assert_eq!(balancers.list().balancers.len(), BALANCERS_MAX);
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        balancers.record(trusted, &report(1, "master"));
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        let states: Vec<_> = balancers.list().balancers.into_iter().map(|it| it.state).collect();
        assert_eq!(states, ["master"]);
    }
}

//! The health listener: plain HTTP for balancers, kubelet and Prometheus.
//!
//! | path | answer |
//! |---|---|
//! | `/livez` | 200 unless Raft has stopped, else 503 |
//! | `/readyz` | 200 if this node can serve, else 503 with the reason in the body |
//! | `/leader` | this node's role and term, and the leader that it knows |
//! | `/metrics` | all metrics of [`telemetry`](crate::base::telemetry) |
//!
//! The endpoints are read-only and reveal no secret. No response names an account.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use futures_util::future::OptionFuture;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use ledger::Ledger;
use ledger::command::ShareState;
use ledger::view::{Comparison, Service as LicenseService};
use license::product::{LicenseId, NodeId, ProductName};
use serde::Serialize;

use super::listing::{Listing, Scope};
use super::validity;
use crate::base::config::Limits;
use crate::base::telemetry::{Counts, LicenseSample, Metrics, PoolSample, Scrape};
use crate::net::http::Bounds;
use crate::peer::handshake::PeerHandshakes;
use crate::raft::service::Service;
use crate::raft::status::{NodeStatus, RaftRole};
use crate::store::monitor::Monitor;

/// The content type of `/metrics`.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The maximum number of products whose device quotas have metric series.
const DEVICE_PRODUCTS_MAX: usize = 1_000;

/// The maximum number of concurrent requests on one connection.
const STREAMS_MAX: u32 = 8;

/// The maximum lifetime of a connection. It is also closed after its first response. Callers are
/// not authenticated, so they must not be able to hold connections open.
const CONNECTION_MAX: Duration = Duration::from_secs(10);

#[derive(Clone)]
struct Health {
    service: Service,
    metrics: Arc<Metrics>,
    handshakes: PeerHandshakes,
    /// The data directory's monitor. A simulated node has none.
    data: Option<Arc<Monitor>>,
}

/// The body of `/leader`; balancers read it.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Leader {
    node: u64,
    role: &'static str,
    term: u64,
    leader: Option<u64>,
    ready: bool,
}

/// The body of `/readyz`.
#[derive(Debug, Serialize)]
struct Ready {
    ready: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
}

/// The body of `/livez`.
#[derive(Debug, Serialize)]
struct Live {
    live: bool,
}

pub(crate) fn routes(
    service: Service,
    metrics: Arc<Metrics>,
    handshakes: PeerHandshakes,
    data: Option<Arc<Monitor>>,
) -> Router {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/leader", get(leader))
        .route("/metrics", get(metrics_page))
        .with_state(Health { service, metrics, handshakes, data })
}

/// Returns the connection limits of the health listener.
pub fn bounds(limits: &Limits) -> Bounds {
    let drain = Duration::ZERO;
    let brief = Some(CONNECTION_MAX);
    Bounds { streams: STREAMS_MAX, anonymous: None, brief, drain, ..Bounds::from(limits) }
}

async fn livez(State(health): State<Health>) -> Response {
    let live = health.service.node_status().role != RaftRole::Down;
    (code(live), Json(Live { live })).into_response()
}

async fn readyz(State(health): State<Health>) -> Response {
    let reason = health.service.node_status().unready;
    let ready = reason.is_none();
    (code(ready), Json(Ready { ready, reason })).into_response()
}

async fn leader(State(health): State<Health>) -> Json<Leader> {
    Json(leader_of(&health.service.node_status()))
}

async fn metrics_page(State(health): State<Health>) -> Response {
    let status = health.service.node_status();
    let data = OptionFuture::from(health.data.as_ref().map(Monitor::inspect)).await;
    let data = data.unwrap_or_default();
    let epochs_differing = health.handshakes.of_later_epochs().len() as u64;
    let (pools, _) = Listing::all().within(Scope::NoAccount).finish(&health.service, pool).await;
    let mut reader = validity::Reader::default();
    let show = |ledger: &Ledger, id: &LicenseId| license(ledger, *id, &mut reader);
    let (licenses, _) = Listing::all().finish(&health.service, show).await;
    let reading = health.service.peek(|ledger| scrape(ledger, &status));
    // An inbound link is the peer's outbound one, so one series for each direction is enough.
    let links = health.service.links().into_iter().map(|(peer, it)| (peer, it.outbound)).collect();
    let reading = Scrape {
        client_ports: health.service.client_ports(),
        disk: data.space,
        disk_stalled: health.service.speeds().is_disk_stalled(),
        data_lost: data.lost.is_some(),
        ..reading
    };
    health.metrics.set(&Scrape { epochs_differing, pools, licenses, links, ..reading });
    ([(CONTENT_TYPE, OPEN_METRICS)], health.metrics.text()).into_response()
}

fn code(good: bool) -> StatusCode {
    if good { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

fn leader_of(status: &NodeStatus) -> Leader {
    Leader {
        node: status.id,
        role: status.role.name(),
        term: status.term,
        leader: status.leader.as_ref().map(|leader| leader.node),
        ready: status.unready.is_none(),
    }
}

fn pool(ledger: &Ledger, product: &ProductName) -> Option<PoolSample> {
    let (capacity, held, waiting) = ledger.occupancy(product)?;
    Some(PoolSample {
        product: product.to_string(),
        capacity: capacity.unwrap_or(0),
        held,
        waiting,
    })
}

fn license(ledger: &Ledger, id: LicenseId, reader: &mut validity::Reader) -> Option<LicenseSample> {
    let license = ledger.license(id)?;
    let shares_live =
        license.shares.iter().filter(|it| it.state == ShareState::Live).count() as u64;
    let serving = license.service == LicenseService::Serving;
    if license.terms.account().is_some() {
        // An account's license has series only while the cluster is at fault: a share is not live,
        // or the term is unsigned. Its expiry is the customer's concern.
        if shares_live == 3 && license.service != LicenseService::TermUnsigned {
            return None;
        }
        return Some(LicenseSample {
            license: id.to_string(),
            product: String::new(),
            required: reader.read(ledger, id)?.required,
            remaining_seconds: None,
            shares_live,
            serving,
        });
    }
    let validity = reader.read(ledger, id)?;
    let dates = validity.end_ms.zip(validity.date_ms).filter(|_| validity.successors.is_empty());
    Some(LicenseSample {
        license: validity.license,
        product: validity.product,
        required: validity.required,
        remaining_seconds: dates.map(|(end, date)| end.saturating_sub(date) / 1_000),
        shares_live,
        serving,
    })
}

/// Reads the metrics from the ledger and Raft, except those of each product's seats and licenses.
fn scrape(ledger: &Ledger, status: &NodeStatus) -> Scrape {
    let counters = ledger.counters();
    let refused = counters.refused.iter().map(|(reason, total)| (reason.label(), *total));
    let differing = ledger.comparisons(NodeId(status.id));
    let differing = differing.iter().filter(|(_, how)| matches!(how, Comparison::Differs { .. }));
    let quotas = ledger.device_accounts().filter(|(id, _)| ledger.revision(*id).is_some());
    let stocks: BTreeSet<_> =
        quotas.map(|(id, it)| (&it.product, id.firm, it.development)).collect();
    let devices =
        stocks.into_iter().take(DEVICE_PRODUCTS_MAX).map(|(product, firm, development)| {
            (product.to_string(), ledger.stock_of(firm, product, development))
        });
    Scrape {
        devices: devices.collect(),
        licenses_installed: ledger.license_count(),
        counts: Counts {
            granted: counters.granted,
            released: counters.released,
            expired: counters.expired,
            revoked: counters.revoked,
            renewed: counters.renewed,
            queued: counters.queued,
            refused: refused.collect(),
        },
        ldap_groups_stale: policy::stale::groups(ledger.policy().policy()).len() as u64,
        last_backup: (ledger.charter().is_some() && ledger.level() >= ledger::level::Level::TWO)
            .then(|| ledger.last_backup().map_or(0, |at| at.0 / 1_000)),
        grant_freeze: Duration::from_millis(
            ledger.quiet_until().map_or(0, |until| until.millis_since(ledger.clock())),
        ),
        cluster_time: Duration::from_millis(ledger.clock().0),
        is_leader: status.role == RaftRole::Leader,
        has_quorum: status.has_quorum,
        ready: status.unready.is_none(),
        term: status.term,
        last_log_index: status.last_log_index,
        applied_index: status.applied_index,
        snapshot_index: status.snapshot_index,
        ledgers_differing: differing.count() as u64,
        ..Scrape::default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::outcome::LeaderHint;

    /// Balancers of other versions parse this JSON, so it must not change.
    #[test]
    fn the_json_of_the_leader_endpoint_is_stable() {
        let leader = LeaderHint { node: 2, client_address: "b:22450".into() };
        let mut status = NodeStatus {
            id: 1,
            role: RaftRole::Follower,
            term: 7,
            leader: Some(leader),
            last_log_index: 9,
            applied_index: 9,
            snapshot_index: 0,
            matched: BTreeMap::new(),
            has_quorum: true,
            unready: None,
        };
        let text = |status: &NodeStatus| serde_json::to_string(&leader_of(status)).expect("JSON");
        assert_eq!(
            text(&status),
            r#"{"node":1,"role":"follower","term":7,"leader":2,"ready":true}"#
        );
        status.leader = None;
        status.role = RaftRole::Candidate;
        status.unready = Some("no leader is known");
        assert_eq!(
            text(&status),
            r#"{"node":1,"role":"candidate","term":7,"leader":null,"ready":false}"#
        );
    }
}

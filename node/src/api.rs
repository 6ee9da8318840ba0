//! The client, peer and health APIs.
//!
//! A client call in JSON is first translated to gRPC. [`auth`] checks the caller's identity, its
//! role and the concurrency limits. `convert` parses the request, and the Raft service submits it
//! to the ledger. `error` translates a refusal to a gRPC status.

pub mod auth;
pub mod concurrency;
pub mod diagnostics;
pub mod health;
pub(crate) mod peer;
pub mod roles;
pub(crate) mod shed;

mod catalog;
mod changes;
mod cluster;
mod convert;
mod discovery;
mod error;
mod grpc;
mod json;
mod listing;
mod origin;
mod reporting;
mod rest;
mod seats;
mod session;
mod session_auth;
mod sources;
mod validity;

use std::sync::Arc;

use auth::Gate;
use axum::{Router, middleware};
use error::ApiError;
use json::Calls;
use ledger::command::{LeaseId, Outcome, Reply};
use roles::{DEVICE_REQUEST_BYTES, SEAT_REQUEST_BYTES};
use seats::Seats;
use tokio::sync::Semaphore;
use tonic::{Request, Status};
use wire::v1::cluster_server::ClusterServer;
use wire::v1::licensing_server::LicensingServer;
use wire::v2::accounts_server::AccountsServer;
use wire::v2::catalog_server::CatalogServer;
use wire::v2::cluster_server::ClusterServer as ClusterServerV2;
use wire::v2::device_admin_server::DeviceAdminServer;
use wire::v2::devices_server::DevicesServer;
use wire::v2::entitlements_server::EntitlementsServer;
use wire::v2::freeze_server::FreezeServer;
use wire::v2::preview_server::PreviewServer;
use wire::v2::product_freeze_server::ProductFreezeServer;
use wire::v2::reports_server::ReportsServer;
use wire::v2::site_server::SiteServer;
use wire::v2::sources_server::SourcesServer;

use crate::base::certificates::Certificates;
use crate::base::config::Limits;
use crate::base::entropy::Entropy;
use crate::base::outcome::NotAnswered;
use crate::base::telemetry::Metrics;
use crate::cluster::bootstrap::Bootstrapper;
use crate::cluster::replace::Replacer;
use crate::licensing::prover::Prover;
use crate::licensing::reporter::Reporter;
use crate::net::identity::{Caller, NoCaller};
use crate::peer::handshake::PeerHandshakes;
use crate::raft::service::Service;
use crate::store::monitor::Monitor;

/// The node's services and settings that the API handlers use.
pub(crate) struct Sources {
    pub(crate) service: Service,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) prover: Arc<Prover>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) formation: Arc<Bootstrapper>,
    pub(crate) replacer: Arc<Replacer>,
    pub(crate) metrics: Arc<Metrics>,
    /// The storage engine's name.
    pub(crate) engine: &'static str,
    /// This node's certificates and trusted CAs.
    pub(crate) certificates: Certificates,
    /// The monitor of the data directory, if that is on a disk.
    pub(crate) data: Option<Arc<Monitor>>,
    /// The networks that may send a PROXY header with a client's address.
    pub(crate) proxies: Vec<String>,
    pub(crate) sync: common::sync::SyncSettings,
    pub(crate) balancers: diagnostics::Balancers,
    pub(crate) handshakes: PeerHandshakes,
}

/// Returns the routes of the client listener, wrapped in authorization.
pub(crate) fn routes(
    sources: Sources,
    accounts: Option<Arc<service_accounts::Verifier>>,
    limits: &Limits,
) -> Router {
    let Sources {
        service,
        entropy,
        prover,
        reporter,
        formation: bootstrapper,
        replacer,
        metrics,
        engine,
        certificates,
        data,
        proxies,
        sync,
        balancers,
        handshakes,
    } = sources;
    let bytes_max = usize::try_from(limits.request_bytes).unwrap_or(usize::MAX);
    let errors = ErrorMapper { metrics: metrics.clone(), service: Some(service.clone()) };
    let catalog = catalog::Catalog { service: service.clone(), errors: errors.clone() };
    let seats = Seats {
        service: service.clone(),
        errors: errors.clone(),
        prover: prover.clone(),
        with_details: true,
        began: tokio::time::Instant::now(),
    };
    let cluster = Arc::new(cluster::Cluster {
        service: service.clone(),
        bootstrapper,
        engine,
        certificates,
        data,
        proxies,
        sync,
        handshakes,
        errors,
        replacer,
        reporter: reporter.clone(),
        backups: Arc::new(Semaphore::new(1)),
    });
    // Thousands of seat requests may be in flight, and each buffers its partly received message.
    let seat_bytes_max = bytes_max.min(SEAT_REQUEST_BYTES as usize);
    let devices = cluster::devices::Devices::new(cluster.clone(), prover);
    let licensing_v2 = wire::v2::licensing_server::LicensingServer::new(seats.clone());
    let routes = discovery::routes(service.clone(), seat_bytes_max)
        .add_service(SourcesServer::new(catalog.clone()).max_decoding_message_size(seat_bytes_max))
        .add_service(CatalogServer::new(catalog.clone()).max_decoding_message_size(seat_bytes_max))
        .add_service(
            LicensingServer::new(grpc::v1::Licensing::new(seats.clone()))
                .max_decoding_message_size(seat_bytes_max),
        )
        .add_service(diagnostics::service(balancers.clone(), metrics.clone()))
        .add_service(cluster::enroll::service(cluster.clone()))
        .add_service(cluster::credentials::service(cluster.clone()))
        .add_service(cluster::credentials::callers(cluster.clone()))
        .add_service(cluster::joining::service(cluster.clone(), balancers))
        .add_service(licensing_v2.max_decoding_message_size(seat_bytes_max))
        .add_service(
            EntitlementsServer::from_arc(cluster.clone()).max_decoding_message_size(bytes_max),
        )
        .add_service(
            ClusterServerV2::from_arc(cluster.clone()).max_decoding_message_size(bytes_max),
        )
        .add_service(
            DevicesServer::new(devices.clone())
                .max_decoding_message_size(bytes_max.min(DEVICE_REQUEST_BYTES as usize)),
        )
        .add_service(DeviceAdminServer::new(devices).max_decoding_message_size(bytes_max))
        .add_service(cluster::policy::service(cluster.clone()))
        .add_service(cluster::recovery::service(cluster.clone()))
        .add_service(FreezeServer::from_arc(cluster.clone()).max_decoding_message_size(bytes_max))
        .add_service(
            ProductFreezeServer::from_arc(cluster.clone()).max_decoding_message_size(bytes_max),
        )
        .add_service(PreviewServer::from_arc(cluster.clone()).max_decoding_message_size(bytes_max))
        .add_service(SiteServer::from_arc(cluster.clone()).max_decoding_message_size(bytes_max))
        .add_service(AccountsServer::from_arc(cluster.clone()).max_decoding_message_size(bytes_max))
        .add_service(ReportsServer::from_arc(cluster.clone()).max_decoding_message_size(bytes_max))
        .add_service(ClusterServer::from_arc(cluster).max_decoding_message_size(bytes_max))
        .into_axum_router()
        .layer(middleware::from_fn_with_state(
            (service.clone(), limits.request_bytes),
            changes::record_change,
        ))
        .layer(middleware::from_fn_with_state(service.clone(), add_cluster_header))
        .merge(reporting::routes(service.clone(), reporter))
        .merge(rest::routes(seats, catalog, entropy));
    let calls = Arc::new(Calls::new(limits.request_bytes));
    let tokens = service.clone();
    let find_token = move |digest: &[u8; 32]| tokens.peek(|ledger| ledger.find_token(digest));
    let (revoked, site) = (service.clone(), service.clone());
    let is_open_to = move |address| {
        site.peek(|ledger| {
            ledger.policy().policy().anonymous_subnets().iter().any(|it| it.contains(address))
        })
    };
    Gate::new(limits, metrics, find_token)
        .open_to(is_open_to)
        .refusing(move |fingerprint| revoked.peek(|ledger| ledger.is_revoked(&fingerprint.0)))
        .waiting_while(move || !service.leads())
        .with_service_accounts(accounts)
        .guard(routes)
        .layer(middleware::from_fn_with_state(calls, json::transcode))
}

/// Adds [`wire::CLUSTER_HEADER`] to the responses of `Clock` and `Session`, which a client calls
/// first.
async fn add_cluster_header(
    axum::extract::State(service): axum::extract::State<Service>,
    request: axum::extract::Request,
    next: middleware::Next,
) -> axum::response::Response {
    let is_first = ["/Clock", "/Session"].iter().any(|call| request.uri().path().ends_with(call));
    let name = |ledger: &ledger::Ledger| {
        let (cluster, level) = (ledger.charter()?.cluster, ledger.level().number());
        format!("{cluster} {level}").parse::<http::HeaderValue>().ok()
    };
    let cluster = is_first.then(|| service.peek(name)).flatten();
    let mut response = next.run(request).await;
    if let Some(cluster) = cluster {
        response.headers_mut().insert(wire::CLUSTER_HEADER, cluster);
    }
    response
}

/// Converts refusals and failures to gRPC statuses, and counts them in the metrics.
#[derive(Clone)]
struct ErrorMapper {
    metrics: Arc<Metrics>,
    /// Used to distinguish a revoked license from an expired one. `None` during authorization.
    service: Option<Service>,
}

impl std::fmt::Debug for ErrorMapper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Answers").finish_non_exhaustive()
    }
}

impl ErrorMapper {
    /// Counts an error in the metrics and returns its status.
    fn to_status(&self, error: ApiError) -> Status {
        if error.is_unknown() {
            self.metrics.call_unknown();
        } else if error.is_refusal() {
            self.metrics.call_refused(error.reason);
        } else {
            self.metrics.call_rejected(error.reason);
        }
        error.status
    }

    /// Returns the ledger's reply. A refusal or a missing reply becomes an error status.
    fn check_reply(&self, answer: Result<Reply, NotAnswered>) -> Result<Reply, Status> {
        self.check_lease_reply(None, answer)
    }

    /// Works like [`Self::check_reply`]. `lease` identifies the license if the refusal does not.
    fn check_lease_reply(
        &self,
        lease: Option<LeaseId>,
        answer: Result<Reply, NotAnswered>,
    ) -> Result<Reply, Status> {
        match answer {
            Ok(Reply { log_id, stamp, outcome: Outcome::Refused(refusal) }) => {
                let cause = |service: &Service| error::cause(service, &refusal, lease);
                let message = self.service.as_ref().and_then(cause);
                let message = message.unwrap_or_else(|| refusal.to_string());
                Err(self.to_status(error::refused_with(&refusal, message, log_id, stamp)))
            }
            Ok(reply) => Ok(reply),
            Err(why) => Err(self.to_status(error::not_answered(&why))),
        }
    }

    /// Returns the caller that authorization stored in the request.
    fn caller<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        caller.ok_or_else(|| self.to_status(error::no_caller(&NoCaller::Nobody)))
    }

    /// Returns the error for a reply of the wrong kind, as a node of another version might send.
    /// The outcome of the request is then unknown.
    fn unexpected_reply(&self) -> Status {
        let detail = "the response does not match the request".to_owned();
        self.to_status(error::not_answered(&NotAnswered::Unknown { detail }))
    }
}

//! The authorization middleware (`Gate`) without a node behind it: every method for every role,
//! and the limits on calls in flight.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use http::{Request, Response};
use node::api::auth::Gate;
use node::api::concurrency::Place;
use node::api::roles::CALLS;
use node::base::config::{Config, Limits};
use node::base::telemetry::Metrics;
use node::net::identity::{Caller, Peer, Role, application, token_digest};
use pki::Fingerprint;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use tokio::time::Instant;
use tonic::{Code, Status};
use tonic_types::StatusExt;
use tower::ServiceExt;

const SECRET: &str = "trine_0123456789abcdef";

/// Returns the service and the name of every method of the client listener.
fn declared() -> BTreeSet<(String, String)> {
    let files = FileDescriptorSet::decode(wire::DESCRIPTORS).expect("descriptors").file;
    let ours = files.iter().filter(|file| matches!(file.package(), "trine.v1" | "trine.v2"));
    let calls = ours.flat_map(|file| {
        file.service.iter().flat_map(|service| {
            let name = format!("{}.{}", file.package(), service.name());
            service.method.iter().map(move |method| (name.clone(), method.name().to_owned()))
        })
    });
    calls.collect()
}

/// Returns all methods except the two with which a machine gets its credential.
fn guarded() -> impl Iterator<Item = (String, String)> {
    declared().into_iter().filter(|(_, name)| !matches!(&**name, "GetAuthorities" | "Join"))
}

fn limits() -> Limits {
    let example = include_str!("../../../deploy/node.example.toml");
    Config::parse(example, "node.toml".as_ref()).expect("the example configuration is valid").limits
}

/// Returns the middleware in front of a stub that replies with the caller's subject.
fn gate(limits: &Limits) -> Router {
    let stub = |request: Request<Body>| async move {
        let caller = request.extensions().get::<Caller>().expect("the gate adds the caller");
        Response::new(Body::from(caller.subject.to_string()))
    };
    let find_token = |digest: &[u8; 32]| {
        let tokens = [(SECRET, "app:robot"), ("viewer", "viewer:x"), ("backup", "backup:x")];
        let (_, subject) =
            tokens.into_iter().find(|(secret, _)| token_digest(secret) == *digest)?;
        ledger::name::Subject::parse(subject).ok()
    };
    let metrics = Arc::new(Metrics::new("embedded"));
    Gate::new(limits, metrics, find_token).guard(Router::new().fallback(stub))
}

/// Returns the gRPC status that the middleware gives one call.
async fn call_status(identity: Option<&str>, token: Option<&str>, path: &str) -> Status {
    let response = respond(identity, token, path).await;
    Status::from_header_map(response.headers()).unwrap_or_else(|| Status::ok(""))
}

async fn respond(identity: Option<&str>, token: Option<&str>, path: &str) -> Response<Body> {
    let identity = identity.map(|uri| uri.parse().expect("an identity"));
    let mut request = Request::post(path).body(Body::empty()).expect("a request");
    request.extensions_mut().insert(Peer {
        address: [127, 0, 0, 1].into(),
        identity,
        certificate: None,
    });
    if let Some(token) = token {
        let value = format!("Bearer {token}").parse().expect("a header value");
        request.headers_mut().insert("authorization", value);
    }
    gate(&limits()).oneshot(request).await.expect("an answer")
}

fn reason(status: &Status) -> String {
    let details = status.get_error_details();
    details.error_info().map(|info| info.reason.clone()).unwrap_or_default()
}

#[test]
fn every_call_has_one_row() {
    let rows: Vec<_> =
        CALLS.iter().map(|call| (call.service.to_owned(), call.name.to_owned())).collect();
    let distinct: BTreeSet<_> = rows.iter().cloned().collect();
    assert_eq!(distinct.len(), rows.len(), "a call has two rows");
    assert_eq!(distinct, declared(), "api/roles.rs and crates/wire/proto disagree");
    assert!(rows.len() > 16, "the declarations were not found");
}

#[tokio::test]
async fn each_role_may_make_only_its_own_calls() {
    for (service, name) in guarded() {
        let path = format!("/{service}/{name}");
        let is_licensing = [".Licensing", ".Catalog", ".Devices", ".Sources"]
            .iter()
            .any(|it| service.ends_with(it));

        let operator = call_status(Some("trine://operator/ana"), None, &path).await;
        assert_eq!(operator.code(), Code::Ok, "operator {name}");

        for application in [
            call_status(Some("trine://application/cad"), None, &path).await,
            call_status(None, Some(SECRET), &path).await,
        ] {
            if is_licensing || name == "GetRenewal" {
                assert_eq!(application.code(), Code::Ok, "application {name}");
            } else {
                assert_eq!(application.code(), Code::PermissionDenied, "application {name}");
                assert_eq!(reason(&application), "WRONG_ROLE");
            }
        }

        let peer = call_status(Some("trine://peer/node-2"), None, &path).await;
        assert_eq!(peer.code(), Code::PermissionDenied, "peer {name}");
        assert_eq!(reason(&peer), "WRONG_ROLE");

        for anonymous in
            [call_status(None, None, &path).await, call_status(None, Some("guess"), &path).await]
        {
            assert_eq!(anonymous.code(), Code::Unauthenticated, "anonymous {name}");
            assert_eq!(reason(&anonymous), "NO_IDENTITY");
        }
    }
}

/// Every gRPC call and REST route, by certificate and by token.
#[tokio::test]
async fn viewers_and_backup_credentials_make_exactly_these_calls() {
    let viewer = "Clock Products Holders GetRenewal ListExpiring Status NodeStatus Seats \
        ListLicenses UsagePages ListTokens ListRevoked ListTrust ListValidity ListLicenseRoots \
        ListHolders ListWaiters ListTerms ListNamedUsers ListChanges GetPolicy ListReservations \
        ListDeviceQuotas ListBalancers ListCrowdedAddresses GetLastBackup ListAccounts GetAccount \
        ListRevokedNames ListJoinCodes ListMachines GetAdmission products holders license-usage \
        product-usage seat-usage";
    let backup = "Clock GetRenewal Backup UsagePages Status NodeStatus GetRecovery RecordBackup \
        GetLastBackup";
    let routes =
        include_str!("../../src/api/roles.rs").split('"').filter(|it| it.starts_with("/v1/"));
    let calls = guarded().map(|(service, name)| format!("/{service}/{name}"));
    let paths: Vec<_> = calls.chain(routes.map(|it| it.replace(['{', '}'], ""))).collect();
    for (role, allowed) in [("viewer", viewer), ("backup", backup)] {
        let uri = format!("trine://{role}/x");
        for (identity, token) in [(Some(uri.as_str()), None), (None, Some(role))] {
            let mut admitted = BTreeSet::new();
            for path in &paths {
                let response = respond(identity, token, path).await;
                match Status::from_header_map(response.headers()) {
                    Some(status) => assert_eq!(reason(&status), "WRONG_ROLE", "{path}"),
                    None if response.status() == 200 => admitted.extend(path.rsplit('/').next()),
                    None => assert_eq!(response.status(), 403, "{path}"),
                }
            }
            assert_eq!(admitted, allowed.split(' ').collect(), "{role}");
        }
    }
}

/// A revocation also applies to open connections, from their next call on.
#[tokio::test]
async fn a_revoked_certificate_is_refused_on_every_call() {
    let revoked = Fingerprint([7; 32]);
    let stub = |_: Request<Body>| async { Response::new(Body::empty()) };
    let metrics = Arc::new(Metrics::new("embedded"));
    let is_revoked = Arc::new(AtomicBool::new(false));
    let revoked_flag = is_revoked.clone();
    let routes = Gate::new(&limits(), metrics, |_| Some(application("robot").expect("a name")))
        .refusing(move |fingerprint| {
            *fingerprint == revoked && revoked_flag.load(Ordering::Relaxed)
        })
        .guard(Router::new().fallback(stub));
    let call_status = async |uri: &str, path: &str, certificate: Fingerprint| {
        let mut request = Request::post(path).body(Body::empty()).expect("a request");
        let identity = Some(uri.parse().expect("an identity"));
        let certificate = Some(certificate);
        let peer = Peer { address: [127, 0, 0, 1].into(), identity, certificate };
        request.extensions_mut().insert(peer);
        // A valid bearer token does not make up for a revoked certificate.
        let value = format!("Bearer {SECRET}").parse().expect("a header value");
        request.headers_mut().insert("authorization", value);
        let response = routes.clone().oneshot(request).await.expect("an answer");
        Status::from_header_map(response.headers()).unwrap_or_else(|| Status::ok(""))
    };
    let calls = CALLS.iter().flat_map(|call| {
        let path = format!("/{}/{}", call.service, call.name);
        let roles = call.roles.iter().map(|role| match role {
            Role::Application => "trine://application/cad",
            Role::Operator => "trine://operator/ana",
        });
        roles.map(move |uri| (uri, path.clone())).collect::<Vec<_>>()
    });
    for (uri, path) in calls {
        is_revoked.store(false, Ordering::Relaxed);
        assert_eq!(call_status(uri, &path, revoked).await.code(), Code::Ok);
        is_revoked.store(true, Ordering::Relaxed);
        let refused = call_status(uri, &path, revoked).await;
        assert_eq!(refused.code(), Code::Unauthenticated);
        assert_eq!(reason(&refused), "CERTIFICATE_REVOKED");
        assert_eq!(
            call_status(uri, &path, Fingerprint([8; 32])).await.code(),
            Code::Ok,
            "another certificate is accepted"
        );
    }
}

#[tokio::test]
async fn an_unknown_method_is_unimplemented() {
    for path in ["/trine.v1.Cluster/Destroy", "/trine.v1.Nothing/Acquire", "/", "/metrics"] {
        let status = call_status(Some("trine://operator/ana"), None, path).await;
        assert_eq!(status.code(), Code::Unimplemented, "{path}");
    }
}

/// A call beyond the in-flight limit gets a definite refusal.
#[tokio::test]
async fn a_call_beyond_the_in_flight_limit_is_refused_as_overloaded() {
    let limits = Limits { in_flight: 1, ..limits() };
    let (entered, mut has_entered) = tokio::sync::mpsc::channel::<()>(1);
    let wait = move |_: Request<Body>| {
        let entered = entered.clone();
        async move {
            entered.send(()).await.expect("the test listens");
            std::future::pending::<Response<Body>>().await
        }
    };
    let metrics = Arc::new(Metrics::new("embedded"));
    let routes = Gate::new(&limits, metrics.clone(), |_| None).guard(Router::new().fallback(wait));
    let call = || {
        let mut request =
            Request::post("/trine.v1.Licensing/Renew").body(Body::empty()).expect("a request");
        let identity = "trine://application/cad".parse().expect("an identity");
        let peer =
            Peer { address: [127, 0, 0, 1].into(), identity: Some(identity), certificate: None };
        request.extensions_mut().insert(peer);
        routes.clone().oneshot(request)
    };
    let first = tokio::spawn(call());
    has_entered.recv().await.expect("the first call reaches the handler");
    let second = call().await.expect("an answer");
    let status = Status::from_header_map(second.headers()).expect("a refusal");
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert_eq!(reason(&status), "OVERLOADED");
    first.abort();
    assert!(first.await.is_err());
    let text = metrics.text();
    assert!(text.contains("trine_calls_turned_away_total{reason=\"OVERLOADED\"} 1"), "{text}");
    assert!(text.contains("trine_requests_in_flight 0"), "{text}");
}

/// A caller whose calls never end must not block the renewals of others.
#[tokio::test]
async fn one_caller_may_use_at_most_half_of_the_in_flight_slots() {
    let never = |_: Request<Body>| std::future::pending::<Response<Body>>();
    let limits = Limits { in_flight: 4, ..limits() };
    let metrics = Arc::new(Metrics::new("embedded"));
    let routes = Gate::new(&limits, metrics, |_| None).guard(Router::new().fallback(never));
    let is_full = async |name: &str| {
        let mut request =
            Request::post("/trine.v1.Licensing/Renew").body(Body::empty()).expect("a request");
        let identity = format!("trine://application/{name}").parse().expect("an identity");
        let peer =
            Peer { address: [127, 0, 0, 1].into(), identity: Some(identity), certificate: None };
        request.extensions_mut().insert(peer);
        let call = tokio::spawn(routes.clone().oneshot(request));
        tokio::time::sleep(Duration::from_millis(20)).await;
        call.is_finished()
    };
    assert_eq!(
        [is_full("eve").await, is_full("eve").await, is_full("eve").await],
        [false, false, true]
    );
    assert_eq!([is_full("cad").await, is_full("cad").await], [false, false]);
}

/// A caller cannot hold an in-flight slot forever by sending half a request.
#[tokio::test(start_paused = true)]
async fn a_call_that_never_completes_times_out() {
    let never = |_: Request<Body>| std::future::pending::<Response<Body>>();
    let metrics = Arc::new(Metrics::new("embedded"));
    let routes =
        Gate::new(&limits(), metrics.clone(), |_| None).guard(Router::new().fallback(never));
    let mut request =
        Request::post("/trine.v1.Licensing/Renew").body(Body::empty()).expect("a request");
    let identity = Some("trine://application/cad".parse().expect("an identity"));
    let peer = Peer { address: [127, 0, 0, 1].into(), identity, certificate: None };
    request.extensions_mut().insert(peer);
    let answer = tokio::time::timeout(Duration::from_secs(31), routes.oneshot(request)).await;
    let answer = answer.expect("the call times out").expect("an answer");
    let status = Status::from_header_map(answer.headers()).expect("a refusal");
    assert_eq!(reason(&status), "OUTCOME_UNKNOWN", "{status:?}");
    assert!(metrics.text().contains("trine_requests_in_flight 0"), "{}", metrics.text());
}

/// A call that is held open for a seat frees its in-flight slot. Once the limit on such calls is
/// reached, the next is answered at once.
#[tokio::test]
async fn a_call_that_waits_for_a_seat_frees_its_in_flight_slot() {
    let limits = Limits { in_flight: 2, ..limits() };
    let (holding, mut is_holding) = tokio::sync::mpsc::channel::<()>(1);
    let wait = move |request: Request<Body>| {
        let holding = holding.clone();
        async move {
            let place = request.extensions().get::<Place>().expect("the gate adds the place");
            let Some(_held) = place.hold_open() else { return Response::new(Body::empty()) };
            holding.send(()).await.expect("the test listens");
            std::future::pending().await
        }
    };
    let metrics = Arc::new(Metrics::new("embedded"));
    let routes = Gate::new(&limits, metrics, |_| None).guard(Router::new().fallback(wait));
    let call = || {
        let mut request =
            Request::post("/trine.v1.Licensing/Acquire").body(Body::empty()).expect("a request");
        let identity = "trine://application/cad".parse().expect("an identity");
        let peer =
            Peer { address: [127, 0, 0, 1].into(), identity: Some(identity), certificate: None };
        request.extensions_mut().insert(peer);
        routes.clone().oneshot(request)
    };
    let first = tokio::spawn(call());
    is_holding.recv().await.expect("the first call is held open");
    for _ in 0..3 {
        let answer = call().await.expect("an answer");
        assert!(Status::from_header_map(answer.headers()).is_none(), "the call succeeds at once");
    }
    first.abort();
    assert!(first.await.is_err());
    let again = tokio::spawn(call());
    is_holding.recv().await.expect("another call can be held open");
    again.abort();
}

/// A node that may lag waits briefly for an unknown token, which may have just been issued. A node
/// that is up to date refuses it at once.
#[tokio::test(start_paused = true)]
async fn a_lagging_node_waits_briefly_for_an_unknown_token() {
    let stub = |_: Request<Body>| async { Response::new(Body::empty()) };
    let call_status = async |lag: Duration, may_lag: bool| {
        let issued = Instant::now();
        let find_token = move |_: &[u8; 32]| {
            (issued.elapsed() >= lag).then(|| application("robot").expect("a name"))
        };
        let metrics = Arc::new(Metrics::new("embedded"));
        let gate = Gate::new(&limits(), metrics, find_token).waiting_while(move || may_lag);
        let mut request =
            Request::post("/trine.v1.Licensing/Clock").body(Body::empty()).expect("a request");
        request.extensions_mut().insert(Peer {
            address: [127, 0, 0, 1].into(),
            identity: None,
            certificate: None,
        });
        let value = format!("Bearer {SECRET}").parse().expect("a header value");
        request.headers_mut().insert("authorization", value);
        let routes = gate.guard(Router::new().fallback(stub));
        let response = routes.oneshot(request).await.expect("an answer");
        (Status::from_header_map(response.headers()).map(|status| status.code()), issued.elapsed())
    };
    let (refused, took) = call_status(Duration::from_millis(300), false).await;
    assert_eq!((refused, took), (Some(Code::Unauthenticated), Duration::ZERO));
    let (answered, _) = call_status(Duration::from_millis(300), true).await;
    assert_eq!(answered, None, "the token arrived during the wait");
    let (refused, took) = call_status(Duration::from_secs(60), true).await;
    assert_eq!(refused, Some(Code::Unauthenticated));
    assert!(took < Duration::from_secs(1), "the wait must be short: {took:?}");
}

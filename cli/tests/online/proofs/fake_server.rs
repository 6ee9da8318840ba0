//! A server under the trusted cluster CA that alters calls to the real cluster.

use std::sync::Mutex;
use std::time::Duration;

use devcluster::Server;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use tower::ServiceExt as _;
use trine_client::clock::{BootClock, Clock};
use trine_client::{AcquireError, CallError, LeaseId, Reason, Seat, Standing};
use wire::v1::acquire_reply::Outcome;
use wire::v2::licensing_client::LicensingClient;
use wire::v2::licensing_server::{Licensing, LicensingServer};
use wire::{v1, v2};

use super::{channel, identity, pinned, pinned_within, vendor};
use crate::caller::eventually;
use crate::cluster::word;
use crate::shared::shared;

const TTL: Duration = Duration::from_secs(6);

type AlterRequest = fn(&mut v2::AcquireRequest);
type AlterReply = fn(&mut v2::AcquireReply);
type AlterConsume = fn(&mut v2::ConsumeRequest);

/// Forwards an altered acquire, and answers renewals with the proof of that grant.
struct Fake {
    cluster: LicensingClient<Channel>,
    request: AlterRequest,
    reply: AlterReply,
    /// `None` for a server that is too old to prove a charge.
    consume: Option<AlterConsume>,
    proof: Mutex<Vec<u8>>,
}

#[tonic::async_trait]
impl Licensing for Fake {
    async fn acquire(
        &self,
        request: Request<v2::AcquireRequest>,
    ) -> Result<Response<v2::AcquireReply>, Status> {
        let mut request = request.into_inner();
        (self.request)(&mut request);
        let mut reply = self.cluster.clone().acquire(request).await?.into_inner();
        (self.reply)(&mut reply);
        self.proof.lock().unwrap().clone_from(&reply.proof);
        Ok(Response::new(reply))
    }

    async fn renew(
        &self,
        _: Request<v2::RenewRequest>,
    ) -> Result<Response<v2::RenewReply>, Status> {
        let reply =
            Some(v1::RenewReply { envelope: Some(Default::default()), deadline_ms: 60_000 });
        Ok(Response::new(v2::RenewReply {
            reply,
            proof: self.proof.lock().unwrap().clone(),
            details: None,
        }))
    }

    async fn release(
        &self,
        request: Request<v2::ReleaseRequest>,
    ) -> Result<Response<v1::ReleaseReply>, Status> {
        self.cluster.clone().release(request.into_inner()).await
    }

    async fn consume(
        &self,
        request: Request<v2::ConsumeRequest>,
    ) -> Result<Response<v2::ConsumeReply>, Status> {
        let mut request = request.into_inner();
        (request.vendor_roots, request.nonce, request.proof_id, request.require_proof) =
            Default::default();
        self.cluster.clone().consume(request).await
    }

    async fn consume_with_proof(
        &self,
        request: Request<v2::ConsumeRequest>,
    ) -> Result<Response<v2::ConsumeWithProofReply>, Status> {
        let mut request = request.into_inner();
        self.consume.ok_or_else(|| Status::unimplemented(""))?(&mut request);
        self.cluster.clone().consume_with_proof(request).await
    }

    type SessionStream = Streaming<v2::SessionReply>;

    async fn session(
        &self,
        _: Request<Streaming<v2::SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        Err(Status::unimplemented("only unary calls are altered"))
    }

    async fn content_key(
        &self,
        request: Request<v2::ContentKeyRequest>,
    ) -> Result<Response<v2::ContentKeyReply>, Status> {
        self.cluster.clone().content_key(request.into_inner()).await
    }
}

/// Starts a fake server, and returns its port.
fn start(request: AlterRequest, reply: AlterReply, consume: Option<AlterConsume>) -> u16 {
    let cluster = shared();
    let balancer = cluster.servers().ports().client(Server::BALANCERS[0]);
    let real = channel(cluster, "application-developer", balancer);
    let upstream = LicensingClient::new(real.clone());
    let fake = LicensingServer::new(Fake {
        cluster: upstream,
        request,
        reply,
        consume,
        proof: Mutex::default(),
    });
    let fake = tower::service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let (fake, real) = (fake.clone(), real.clone());
        async move {
            if request.uri().path().ends_with("/Clock") {
                return real.oneshot(request.map(tonic::body::Body::new)).await;
            }
            Ok(fake.oneshot(request).await.unwrap())
        }
    });
    let (trust, shown) = identity(cluster, "node-1");
    let tls =
        TlsAcceptor::from(pki::server_config(&trust, &shown, pki::ClientAuth::Optional).unwrap());
    let listener = cluster.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let port = listener.local_addr().unwrap().port();
    cluster.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = tls.accept(stream).await else { continue };
            let http = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(
                http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(fake.clone())),
            );
        }
    });
    port
}

fn acquire(
    product: &str,
    version: &str,
    request: AlterRequest,
    reply: AlterReply,
) -> Result<Seat, Box<AcquireError>> {
    let cluster = shared();
    let client = pinned(cluster, Some(start(request, reply, None)));
    let now_ms = cluster.block_on(pinned(cluster, None).whoami()).unwrap().cluster_time_ms;
    cluster
        .block_on(
            client.acquire(product).version(version).ttl(TTL).not_after_ms(now_ms + 30_000).send(),
        )
        .map_err(Box::new)
}

fn inner(request: &mut v2::AcquireRequest) -> &mut v1::AcquireRequest {
    request.request.as_mut().unwrap()
}

fn granted(reply: &mut v2::AcquireReply) -> &mut v1::Granted {
    match &mut reply.reply.as_mut().unwrap().outcome {
        Some(Outcome::Granted(granted)) => granted,
        other => panic!("{other:?}"),
    }
}

fn license(product: &str, terms: &[&str]) {
    // Other tests issue from the same vendor directory under this lock.
    let (vendor, _turn) = (vendor(shared()), shared().servers());
    let [request, file] = ["request", "license"].map(|kind| format!("{product}.{kind}"));
    let ca = word(&vendor.json(&["license", "request", "-o", &request]), "ca_fingerprint");
    let issue = ["vendor", "issue", "--request", &request, "--ca-fingerprint", &ca];
    vendor.json(&[&issue[..], &["--product", product, "-o", &file], terms].concat());
    vendor.json(&["license", "install", &file]);
}

#[test]
fn a_grant_without_the_matching_proof_is_refused() {
    license("v3", &["--seats", "20", "--version-max", "3"]);
    let cases: [(&str, &str, AlterRequest, AlterReply, &str); 9] = [
        ("v3", "3", |it| it.count = 2, |_| {}, "another count"),
        ("v3", "3", |it| inner(it).ttl_ms += 1_000, |_| {}, "another TTL"),
        ("v3", "3", |_| {}, |reply| reply.proof.clear(), "missing"),
        ("v3", "3", |_| {}, |reply| granted(reply).token += 1, "another lease"),
        ("v3", "3", |it| inner(it).lease[0] ^= 1, |_| {}, "another lease"),
        ("v3", "3", |it| it.nonce[0] ^= 1, |_| {}, "another nonce"),
        ("v3", "3", |it| it.release_lock[0] ^= 1, |_| {}, "another release lock"),
        ("premium", "3", |it| inner(it).product = "v3".into(), |_| {}, "another product"),
        ("v3", "4", |it| inner(it).version.clear(), |_| {}, "versions up to 3.0"),
    ];
    for (product, version, request, reply, why) in cases {
        let error = acquire(product, version, request, reply).expect_err(why);
        assert_eq!(error.reason(), Reason::ProofRefused, "{error}");
        assert!(error.to_string().contains(why), "{why}: {error}");
    }
}

#[test]
fn unsigned_values_are_ignored_and_a_replayed_proof_renews_nothing() {
    shared().license("replayed", 1);
    let inflate = |reply: &mut v2::AcquireReply| {
        let granted = granted(reply);
        granted.feature_map = u32::MAX;
        granted.standing.as_mut().unwrap().deadline_ms += 3_600_000;
        reply.details.as_mut().unwrap().outage_tolerance_ms = 3_600_000;
    };
    let seat = acquire("replayed", "", |_| {}, inflate).unwrap();
    let latest = BootClock.now() + TTL;
    assert_eq!(seat.grant().feature_map, 0);
    assert_eq!(seat.outage_tolerance(), Duration::ZERO);
    let why = eventually("the hold to end", || match seat.standing() {
        Standing::Held { until } | Standing::AtRisk { until, .. } => {
            assert!(until < latest);
            None
        }
        Standing::Overdue { why } => why.filter(|why| why.reason == Reason::ProofRefused),
        Standing::Lost(loss) => panic!("{loss}"),
    });
    assert!(why.message.contains("another nonce"), "{why}");
}

#[test]
fn a_charge_without_the_matching_proof_is_unknown_and_its_retry_pays_once() {
    license("altered", &["--seats", "1", "--units", "100"]);
    let (cluster, direct) = (shared(), pinned(shared(), None));
    let consume = |id: u8| direct.consume("altered", 5).id(LeaseId(u128::from_be_bytes([id; 16])));
    assert!(cluster.block_on(consume(1).send()).unwrap().proved);
    let cases: [(u8, AlterConsume, &str); 3] = [
        (2, |it| it.nonce[0] ^= 1, "another nonce"),
        (3, |it| it.units = 1, "another number of units"),
        // The id of the charge that has been paid already.
        (4, |it| it.proof_id = std::mem::replace(&mut it.id, vec![1; 16]), "another request"),
    ];
    for (id, alter, why) in cases {
        let client = pinned_within(cluster, Some(start(|_| {}, |_| {}, Some(alter))), TTL / 2);
        let request = client.consume("altered", 5).id(LeaseId(u128::from_be_bytes([id; 16])));
        let error = cluster.block_on(request.send()).expect_err(why);
        assert!(
            matches!(error, CallError::Unknown(_)) && error.to_string().contains(why),
            "{error}"
        );
    }
    let retry = cluster.block_on(consume(2).send()).unwrap();
    assert_eq!((retry.remaining, retry.proved), (90, true));
}

#[test]
fn a_server_that_does_not_know_the_call_charges_nothing() {
    license("older", &["--seats", "1", "--units", "100"]);
    let cluster = shared();
    let client = pinned(cluster, Some(start(|_| {}, |_| {}, None)));
    let error = cluster.block_on(client.consume("older", 7).send()).unwrap_err();
    assert_eq!(error.reason(), Reason::UnknownCall, "{error}");
    let consumed = cluster.block_on(pinned(cluster, None).consume("older", 1).send()).unwrap();
    assert_eq!(consumed.remaining, 99);
}

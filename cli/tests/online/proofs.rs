//! Grant proofs and protected content on real clusters.

mod content;
mod fake_server;
mod hostile_leader;

use std::fs;
use std::time::Duration;

use admin::connection::Connection;
use admin::context::Purpose;
use devcluster::Server;
use futures_util::future::join_all;
use hyper_util::rt::TokioIo;
use pki::{Credentials, Pem, Shown, Trust};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use trine_client::{Client, Seat};

use super::caller::{Caller, PATIENCE, eventually, text};
use super::cluster::{Cluster, word};
use super::shared::shared;

/// The development vendor's root, from the caller's directory.
const ROOT: &str = "vendor/vendor.root";

/// A client that pins the development vendor's root, at the balancers or at `port`.
fn pinned(cluster: &Cluster, port: Option<u16>) -> Client {
    pinned_within(cluster, port, PATIENCE)
}

fn pinned_within(cluster: &Cluster, port: Option<u16>, patience: Duration) -> Client {
    let mut target = cluster.servers().target(Purpose::Application);
    if let Some(port) = port {
        target.hosts = vec![trine_client::Endpoint::new("127.0.0.1", port)];
    }
    let root = fs::read(cluster.caller().dir().join(ROOT)).unwrap();
    let root = trine_client::proof::vendor_root(&root).unwrap();
    let connection = Connection::configured(target, |it| it.vendor_root(root).patience(patience));
    cluster.block_on(connection).unwrap().client
}

fn vendor(cluster: &Cluster) -> Caller {
    cluster.caller().with("TRINE_VENDOR_PASSPHRASE", "development")
}

/// The cluster CA and the certificate with this file stem.
fn identity(cluster: &Cluster, stem: &str) -> (Trust, Shown) {
    let dir = cluster.servers().layout().pki();
    let [ca, own, key] = ["ca.pem".to_owned(), format!("{stem}.pem"), format!("{stem}.key")]
        .map(|name| fs::read(dir.join(name)).unwrap());
    let parsed =
        Credentials::parse(Pem::new("ca", &ca), Pem::new("own", &own), Pem::new("key", &key));
    let parsed = parsed.unwrap();
    (Trust::new(std::slice::from_ref(parsed.ca())).unwrap(), Shown::new(&parsed).unwrap())
}

/// A gRPC channel to a port of the cluster.
pub(crate) fn channel(cluster: &Cluster, stem: &str, port: u16) -> Channel {
    let (trust, shown) = identity(cluster, stem);
    let tls = TlsConnector::from(pki::client_config(&trust, Some(&shown)).unwrap());
    let dial = tower::service_fn(move |_| {
        let tls = tls.clone();
        async move {
            let stream = TcpStream::connect(("127.0.0.1", port)).await?;
            tls.connect(pki::server_name(), stream).await.map(TokioIo::new)
        }
    });
    cluster
        .block_on(async { Endpoint::from_static("http://trine").connect_with_connector_lazy(dial) })
}

#[test]
fn a_proved_seat_is_verified_offline_and_freed_only_with_its_secret() {
    let (cluster, user) = (shared(), shared().caller());
    cluster.license("proved", 1);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("seat.proof");
    let seat =
        user.json(&["acquire", "proved", "--vendor-root", ROOT, "--save-proof", text(&file)]);
    let [lease, token, secret] = ["lease", "token", "release_secret"].map(|key| word(&seat, key));
    assert_eq!(seat["proof"]["seats"], 1);

    let offline = Caller::new(user.dir());
    let verify = ["proof", "verify", text(&file), "--vendor-root", ROOT];
    let nonce = word(&seat["proof"], "nonce");
    let expected = ["--product", "proved", "--version", "7", "--lease", &lease, "--nonce", &nonce];
    assert_eq!(offline.json(&[&verify[..], &expected].concat()), seat["proof"]);
    for other in [["--product", "cad"], ["--lease", &"0".repeat(32)], ["--nonce", &"0".repeat(64)]]
    {
        offline.refused(3, &[&verify[..], &other].concat()).says(&["another", &other[0][2..]]);
    }

    user.json(&[
        "renew",
        &lease,
        "--token",
        &token,
        "--vendor-root",
        ROOT,
        "--release-secret",
        &secret,
    ]);
    let release = ["release", &lease, "--token", &token];
    let wrong_secret = [&release[..], &["--release-secret", &lease]].concat();
    for words in [&release[..], &release[..2], &wrong_secret] {
        assert_eq!(user.refused(3, words).reason, "RELEASE_LOCKED");
    }
    assert_eq!(user.refused(3, &["acquire", "proved"]).reason, "NO_SEAT_FREE");

    let mut queued = user.start(&[
        "run",
        "proved",
        "--version",
        "1",
        "--vendor-root",
        ROOT,
        "--wait",
        "1m",
        "--",
        "true",
    ]);
    queued.until_said("place 1");
    user.json(&[&release[..], &["--release-secret", &secret]].concat());
    assert_eq!(queued.finish().code, 0);
    assert!(cluster.held("proved").is_empty());
}

#[test]
fn a_self_issued_license_is_refused_and_its_seat_returned() {
    let cluster = Cluster::single();
    cluster.block_on(cluster.servers().self_issue("cad-pro", 1_000_000)).unwrap();
    let user = cluster.caller();
    user.give_back(&user.json(&["acquire", "cad-pro"]));
    let refusal = user.refused(3, &["run", "cad-pro", "--vendor-root", ROOT, "--", "touch", "ran"]);
    assert_eq!(refusal.reason, "PROOF_REFUSED");
    refusal.says(&["not the vendor's"]);
    assert!(!user.dir().join("ran").exists());
    assert!(cluster.held("cad-pro").is_empty());
}

#[test]
fn proofs_are_batched_and_continue_through_failover_and_share_loss() {
    let cluster = Cluster::for_failover();
    let license = cluster.license("cad", 60).license;
    cluster.license("cam", 60);
    let client = pinned(&cluster, None);
    let take_of = |product| client.acquire(product).ttl(Duration::from_secs(12)).send();
    let take = || take_of("cad");
    let seats = cluster.block_on(join_all(["cad", "cam"].repeat(20).into_iter().map(take_of)));
    let mut seats: Vec<Seat> = seats.into_iter().map(Result::unwrap).collect();
    let signature = |seat: &Seat| *seat.proof().unwrap().as_bytes().last_chunk::<64>().unwrap();
    let [cad, cam] = [0, 1].map(|first| seats.iter().skip(first).step_by(2).map(signature));
    let cad: Vec<_> = cad.collect();
    assert!(cam.into_iter().any(|it| cad.contains(&it)), "no batch has both products");
    seats.truncate(1);

    let leader = Server::Node(cluster.leader());
    cluster.block_on(cluster.servers().kill(leader)).unwrap();
    let after = cluster.block_on(take()).unwrap();
    let key = cluster.block_on(after.content_key()).unwrap().id();
    let stamp = |seat: &Seat| seat.proof().unwrap().claim().stamp_ms;
    let failed_over = stamp(&after);
    eventually("a proved renewal", || (stamp(&seats[0]) > failed_over).then_some(()));

    // A leader without a share has the other two nodes sign.
    cluster.restart_as(leader, super::cluster::trine());
    let operator = cluster.block_on(cluster.servers().operate()).unwrap().operator();
    cluster.block_on(operator.withdraw_share(&license, cluster.leader().into())).unwrap();
    let seat = eventually("a proved grant", || cluster.block_on(take()).ok());
    assert_eq!(cluster.block_on(seat.content_key()).unwrap().id(), key);
}

#[test]
fn the_benchmark_measures_proved_pairs() {
    let dir = tempfile::tempdir().unwrap();
    let words = ["bench", "--spawn", "--proofs", "--clients", "2", "--secs", "1", "--closed-loop"];
    assert_eq!(Caller::new(dir.path()).json(&words)["proofs"], true);
}

#[test]
fn the_seat_of_a_dead_holder_is_proved_again_when_it_expires() {
    shared().license("abandoned", 1);
    let acquire = ["acquire", "abandoned", "--vendor-root", ROOT, "--ttl", "3s", "--wait", "30s"];
    let [first, second] = [(); 2].map(|()| shared().caller().json(&acquire)["proof"].clone());
    assert!(second["stamp_ms"].as_u64() >= first["deadline_ms"].as_u64(), "{first} {second}");
}

#[test]
fn after_a_reduction_the_oldest_seat_is_still_proved() {
    let cluster = Cluster::single();
    let license = cluster.license("cad", 5).license;
    let client = pinned(&cluster, None);
    let take = |()| {
        cluster
            .block_on(client.acquire("cad").ttl(Duration::from_secs(600)).send())
            .unwrap()
            .detach()
    };
    let [oldest, .., newest] = [(); 5].map(take);
    let four_seats = super::cluster::issued_anew(&cluster, "cad", &license);
    let installed = cluster.caller().start(&["license", "install", text(&four_seats)]).finish();
    assert!(installed.said.contains("5 seats are held"), "{installed:?}");
    cluster.block_on(client.renew(oldest)).unwrap();
    let refusal = cluster.block_on(client.renew(newest)).unwrap_err();
    assert_eq!(refusal.reason(), trine_client::Reason::LicenseGone);
}

//! Programs without our library, which speak gRPC or JSON by themselves: one
//! connection, dialed again when it is gone, and no call made twice.

mod calls;

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use devcluster::{Server, health};
use futures_util::future::join_all;
use http_body_util::BodyExt as _;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use nix::sys::signal::Signal;
use pki::{Credentials, Pem, Shown, Trust};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use self::calls::{Seats, Speech, call};
use super::caller::eventually;
use super::cluster::Cluster;
use super::shared::shared;

/// Between two seats.
const PAUSE: Duration = Duration::from_millis(20);

/// Names each lease of these callers, and none twice.
static LEASES: AtomicU32 = AtomicU32::new(1);

/// The way in: whichever of two doors is open, the first before the second, as one
/// address that moves would lead there.
#[derive(Clone)]
struct Way {
    doors: [u16; 2],
    tls: TlsConnector,
    dialed: Arc<AtomicU32>,
}

impl Way {
    async fn dial(&self) -> std::io::Result<TokioIo<TlsStream<TcpStream>>> {
        let stream = match TcpStream::connect(("127.0.0.1", self.doors[0])).await {
            Ok(stream) => stream,
            Err(_) => TcpStream::connect(("127.0.0.1", self.doors[1])).await?,
        };
        let stream = self.tls.connect(pki::server_name(), stream).await?;
        self.dialed.fetch_add(1, Ordering::Relaxed);
        Ok(TokioIo::new(stream))
    }
}

/// A plain caller at work.
struct Plain {
    stop: Arc<AtomicBool>,
    dialed: Arc<AtomicU32>,
    done: Arc<AtomicU32>,
    working: JoinHandle<()>,
}

impl Plain {
    /// Takes and gives back seats of `product`.
    fn start(cluster: &Cluster, doors: [Server; 2], product: &'static str, speech: Speech) -> Self {
        let doors = doors.map(|door| cluster.servers().ports().client(door));
        let (stop, dialed, done) = <(Arc<AtomicBool>, Arc<AtomicU32>, Arc<AtomicU32>)>::default();
        let way = Way { doors, tls: tls(cluster, speech), dialed: dialed.clone() };
        let working = cluster.spawn({
            let (stop, done) = (stop.clone(), done.clone());
            async move {
                let mut seats = Seats::through(way, speech);
                while !stop.load(Ordering::Relaxed) {
                    let lease = LEASES.fetch_add(1, Ordering::Relaxed);
                    match seats.take_and_give_back(product, lease).await {
                        Ok(()) => drop(done.fetch_add(1, Ordering::Relaxed)),
                        Err(why) => println!("{speech:?}: {why}"),
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        });
        let plain = Self { stop, dialed, done, working };
        plain.goes_on();
        plain
    }

    fn dialed(&self) -> u32 {
        self.dialed.load(Ordering::Relaxed)
    }

    #[track_caller]
    fn goes_on(&self) {
        let enough = self.done.load(Ordering::Relaxed) + 10;
        eventually("seats for a plain caller", || {
            (self.done.load(Ordering::Relaxed) >= enough).then_some(())
        });
    }

    /// Ends it, after it has connected again and got further seats.
    #[track_caller]
    fn has_moved(self, cluster: &Cluster, what: &str) {
        eventually(what, || (self.dialed() > 1).then_some(()));
        self.goes_on();
        self.stop.store(true, Ordering::Relaxed);
        cluster.block_on(self.working).expect("it ends");
    }
}

fn tls(cluster: &Cluster, speech: Speech) -> TlsConnector {
    let pki = cluster.servers().layout().pki();
    let read = |name: &str| fs::read(pki.join(name)).expect("a file of the cluster's");
    let (ca, cert) = (read("ca.pem"), read("application-developer.pem"));
    let key = read("application-developer.key");
    let own =
        Credentials::parse(Pem::new("ca", &ca), Pem::new("cert", &cert), Pem::new("key", &key));
    let own = own.expect("credentials");
    let trust = Trust::new(std::slice::from_ref(own.ca())).expect("a CA");
    let shown = Shown::new(&own).expect("a pair");
    let mut config = pki::client_config(&trust, Some(&shown)).expect("TLS");
    if matches!(speech, Speech::Json) {
        Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".to_vec()];
    }
    config.into()
}

/// Until then a new connection may go to an ex-leader.
fn wait_until_balancers_know_the_leader(cluster: &Cluster) {
    let ports = Server::BALANCERS.map(|balancer| cluster.servers().ports().health(balancer));
    eventually("both balancers know the leader", || {
        let leader = cluster.leader();
        let known = ports.iter().all(|port| {
            let answer = cluster.block_on(health::get(*port, "/status"));
            let status = answer.and_then(|answer| serde_json::from_str(&answer.body).ok());
            status.is_some_and(|status: serde_json::Value| status["leader"]["node"] == leader)
        });
        known.then_some(())
    });
}

/// An ex-leader would serve on, one hop from the leader, and so asks its callers
/// to connect anew; a node and a balancer that leave have to.
/// The simulator counts the calls and connections that this costs (`planned_moves.rs`).
#[test]
fn a_plain_caller_follows_a_planned_move() {
    let cluster = Cluster::for_failover();
    cluster.license("work", 8);
    let [first, second] = Server::BALANCERS;
    let start = || {
        wait_until_balancers_know_the_leader(&cluster);
        let doors = [first, second];
        [Speech::Grpc, Speech::Json].map(|speech| Plain::start(&cluster, doors, "work", speech))
    };
    let have_moved = |callers: [Plain; 2], what: &str| {
        for caller in callers {
            caller.has_moved(&cluster, what);
        }
    };

    let callers = start();
    eventually("somebody takes over", || {
        let output = cluster.caller().run(&["cluster", "transfer-leader"]);
        output.status.success().then_some(())
    });
    have_moved(callers, "the ex-leader asks its callers to move");

    let callers = start();
    cluster.stop(Server::Node(cluster.leader()));
    have_moved(callers, "a drained node");

    let callers = start();
    cluster.stop(first);
    have_moved(callers, "a drained balancer");
}

/// What a program reads that calls in JSON: the same reasons as everybody.
#[test]
fn a_no_in_json_says_why_and_what_became_of_the_request() {
    let cluster = shared();
    let door = cluster.servers().ports().client(Server::Balancer(1));
    let way = Way { doors: [door; 2], tls: tls(cluster, Speech::Json), dialed: Arc::default() };
    let asked = |name: &'static str, message: Value| {
        let refused = cluster.block_on(call(&way, &mut None, name, &message));
        let said: Value = serde_json::from_str(&refused.expect_err("a no")).expect("JSON");
        (said["code"].clone(), said["reason"].clone(), said["outcome"].clone(), said)
    };
    let lease = "000000000000000000000A==";
    let (code, reason, outcome, said) = asked("Release", json!({"lease": lease, "token": 7}));
    assert_eq!([code, reason, outcome], ["not_found", "NO_SUCH_LEASE", "refused"], "{said}");
    for (name, message, told) in [
        ("Release", json!({"lease": lease, "tokn": 7}), "tokn"),
        ("Release", json!({"lease": "no base64!"}), "ReleaseRequest in JSON"),
        ("Release", json!({"lease": "A".repeat(1 << 20)}), "the limit"),
    ] {
        let (code, reason, outcome, said) = asked(name, message);
        assert_eq!([code, reason, outcome], ["invalid_argument", "INVALID", "not-done"], "{said}");
        assert!(said["message"].as_str().is_some_and(|said| said.contains(told)), "{said}");
    }
    let (code, reason, ..) = asked("Reserve", json!({}));
    assert_eq!([code, reason], ["unimplemented", "UNKNOWN_CALL"]);
}

#[test]
fn a_request_that_is_neither_grpc_nor_json_gets_an_http_error() {
    let cluster = shared();
    let port = cluster.servers().ports().client(Server::Balancer(1));
    let way = Way { doors: [port; 2], tls: tls(cluster, Speech::Json), dialed: Arc::default() };
    let acquire = "/trine.v1.Licensing/Acquire";
    cluster.block_on(async {
        let stream = way.dial().await.expect("a connection");
        let (mut sender, driver) = http1::handshake(stream).await.expect("HTTP");
        tokio::spawn(driver);
        for (method, path, content_type, status, remedy) in [
            ("POST", acquire, Some("application/x-www-form-urlencoded"), 415, "application/json"),
            ("POST", acquire, Some("application/grpc-web"), 415, "application/json"),
            ("POST", acquire, None, 415, "application/json"),
            ("GET", acquire, Some("application/json"), 405, "POST"),
            ("PUT", acquire, Some("application/grpc"), 405, "POST"),
            ("GET", "/readyz", None, 404, "path"),
        ] {
            let mut request = http::Request::builder().method(method).uri(path);
            if let Some(content_type) = content_type {
                request = request.header("content-type", content_type);
            }
            let request = request.header("host", "trine").body("{}".to_owned()).expect("a request");
            sender.ready().await.expect("the connection stays open");
            let response = sender.send_request(request).await.expect("a response");
            assert_eq!(response.status(), status, "{method} {path} {content_type:?}");
            assert_eq!(response.headers().contains_key("allow"), status == 405);
            let body = response.into_body().collect().await.expect("a body").to_bytes();
            let body: Value = serde_json::from_slice(&body).expect("JSON");
            assert!(body["message"].to_string().contains(remedy), "{body}");
        }
    });
}

/// Both followers freeze, and requests queue on a leader that has not noticed yet.
#[test]
fn stalled_replication_is_unavailable_and_not_overloaded() {
    let cluster = Cluster::for_failover();
    let tls = tls(&cluster, Speech::Json);
    let release = json!({"lease": "000000000000000000000A==", "token": 7});
    let stalled = (0..20).find_map(|_| {
        let leader = Server::Node(cluster.leader());
        let port = cluster.servers().ports().client(leader);
        let way = Way { doors: [port; 2], tls: tls.clone(), dialed: Arc::default() };
        let signal_others = |signal| {
            for process in cluster.servers().running().filter(|it| it.server() != leader) {
                process.signal(signal).expect("a signal");
            }
        };
        let mut clients: [_; 12] = Default::default();
        // One at a time: a busy leader would send all twelve in one batch, and none would queue.
        for open in &mut clients {
            cluster.block_on(call(&way, open, "Release", &release)).expect_err("no such lease");
        }
        let mut call_all = || {
            let (way, release) = (&way, &release);
            cluster.block_on(join_all(clients.iter_mut().zip(0..).map(|(open, turn)| async move {
                tokio::time::sleep(Duration::from_millis(3 * turn)).await;
                call(way, open, "Release", release).await.expect_err("no such lease")
            })))
        };
        signal_others(Signal::SIGSTOP);
        let errors = call_all();
        signal_others(Signal::SIGCONT);
        assert!(!errors.iter().any(|error| error.contains("OVERLOADED")), "{errors:?}");
        errors.into_iter().find(|error| error.contains("stalled"))
    });
    let error: Value = serde_json::from_str(&stalled.expect("a stalled request")).expect("JSON");
    let fields = ["code", "reason", "outcome"].map(|field| &error[field]);
    assert_eq!(fields, ["unavailable", "NO_QUORUM", "not-done"]);
}

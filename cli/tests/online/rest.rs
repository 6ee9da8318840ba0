//! The REST API against real clusters. `crates/rest/tests/e2e` adds outside clients.

mod https;

use std::io::Write as _;
use std::os::unix::net::UnixStream;

use devcluster::Server;
use serde_json::{Value, json};

use self::https::{Https, Reply};
use super::backup::{hosts, lose_everything};
use super::caller::{Caller, eventually};
use super::cluster::{Cluster, word};
use super::shared::Shared;

const KEY: &str = "idempotency-key";

/// This module's cluster with a new product, and an application of the same name.
fn licensed(product: &str, seats: u32) -> (&'static Cluster, Https<'static>) {
    static SHARED: Shared<Cluster> = Shared::new("rest", |cluster| cluster);
    let cluster = SHARED.get();
    cluster.license(product, seats);
    (cluster, Https::new(cluster, product))
}

#[track_caller]
fn granted((status, lease): Reply) -> Value {
    assert_eq!(status, 201, "{lease}");
    lease
}

#[track_caller]
fn refused((status, problem): Reply, expected: u16, reason: &str) -> Value {
    assert_eq!((status, &problem["reason"]), (expected, &json!(reason)), "{problem}");
    problem
}

#[track_caller]
fn until_queued(cluster: &Cluster, product: &str, length: usize) {
    eventually("the queue's length", || (cluster.waiting(product).len() == length).then_some(()));
}

/// For the test that restores a 0.1.0 backup. `vendor` runs beside that backup's vendor keys.
pub(super) fn assert_served_at_level_1(cluster: &Cluster, vendor: &Caller) {
    let requested = || vendor.run(&["--json", "license", "request", "-o", "rest.request"]).stdout;
    let request: Value = eventually("a request", || serde_json::from_slice(&requested()).ok());
    let ca = word(&request, "ca_fingerprint");
    let issue = "vendor issue --request rest.request --product plain --seats 2 -o rest.license";
    vendor.json(&issue.split(' ').chain(["--ca-fingerprint", &ca]).collect::<Vec<_>>());
    vendor.json(&["license", "install", "rest.license"]);

    let api = Https::new(cluster, "plain");
    let request = json!({"product": "plain", "user": "ana", "wait": 30});
    let leases = Server::NODES.map(|node| granted(api.header(KEY, "k").at(node).acquire(&request)));
    assert_eq!(cluster.held("plain").len(), 1);
    assert_eq!([api.renew(&leases[1]).0, api.release(&leases[2]).0], [200, 204]);
    let counted = api.header(KEY, "two").acquire(&json!({"product": "plain", "count": 2}));
    assert_eq!(refused(counted, 403, "LEVEL_TOO_LOW")["outcome"], "not-done");

    // The ledger ignores features at this level, so REST, the client and the agent give the seat back.
    let pro = json!({"product": "plain", "features": 2, "ttl": 3_600});
    let needing = api.header(KEY, "pro").acquire(&pro);
    assert_eq!(refused(needing, 403, "FEATURE_MISSING")["outcome"], "refused");
    assert_eq!(
        vendor.refused(3, &["acquire", "plain", "--features", "2", "--ttl", "1h"]).reason,
        "FEATURE_MISSING"
    );
    let are_free = || cluster.held("plain").is_empty().then_some(());
    eventually("the seats are free", are_free);
    let mut agent = vendor.start(&["agent", "--state-dir", "plain", "--socket", "plain.sock"]);
    agent.until_said("The agent is ready");
    let mut socket = UnixStream::connect(vendor.dir().join("plain.sock")).unwrap();
    let head = "POST /v1/leases HTTP/1.0\r\nHost: localhost\r\nContent-Type: application/json";
    write!(socket, "{head}\r\nContent-Length: {}\r\n\r\n{pro}", pro.to_string().len()).unwrap();
    let response = std::io::read_to_string(socket).unwrap();
    assert!(response.contains("FEATURE_MISSING"), "{response}");
    eventually("the agent's seat is free", are_free);
}

#[test]
fn a_seat_is_taken_listed_renewed_and_released() {
    let (cluster, api) = licensed("cycle", 1);
    let request = json!({"product": "Cycle", "count": 1.0, "version": "2.1.4"});
    refused(api.acquire(&json!({"product": "cycle", "features": 2})), 403, "FEATURE_MISSING");
    let lease = granted(api.acquire(&request));
    assert_eq!([&lease["renew_in"], &lease["expires_in"]], [20, 60]);
    assert_eq!(refused(api.acquire(&request), 409, "NO_SEAT_FREE")["outcome"], "refused");

    let product = &cluster.caller().json(&["products", "cycle"])["products"][0];
    assert_eq!(["total", "used", "free", "queue"].map(|field| &product[field]), [1, 1, 0, 0]);
    let (_, listed) = api.send("GET", "products", &Value::Null);
    assert!(listed["products"].as_array().unwrap().contains(product), "{listed}");
    assert!(cluster.caller().page(&["products"]).contains("cycle"));
    cluster.caller().refused(3, &["products", "absent"]).says(&["absent"]);

    refused(Https::new(cluster, "stranger").release(&lease), 404, "NO_SUCH_LEASE");
    for node in Server::NODES {
        assert_eq!(api.at(node).renew(&lease).1["expires_in"], 60);
    }
    assert_eq!([api.release(&lease).0, api.release(&lease).0], [204, 204]);
    refused(api.renew(&lease), 410, "LEASE_ENDED");
    assert!(cluster.held("cycle").is_empty());
}

#[test]
fn a_rejected_request_names_the_field_and_takes_no_seat() {
    let (cluster, api) = licensed("strict", 9);
    for (name, value, status, field) in [
        ("product", json!("a b"), 400, "product"),
        ("ttl", json!(0), 400, "ttl"),
        ("ttl", json!("60s"), 400, "ttl"),
        ("ttl", json!(1.5), 400, "ttl"),
        ("tll", json!(60), 400, "tll"),
        ("wait", json!(86_401), 400, "wait"),
        ("count", json!(-1), 400, "count"),
        ("version", json!("1,2"), 400, "version"),
        ("features", json!(1u64 << 32), 400, "features"),
        ("user", json!("a\nb"), 400, "user"),
        ("release_date", json!("2026-02-30"), 400, "release_date"),
        ("nonce", json!("00"), 400, "nonce"),
        ("pid", json!(1), 400, "pid"),
        ("also", json!([{"count": 1}]), 400, "also[0].product"),
        ("also", json!([{"product": "STRICT"}]), 422, "also[0].product"),
        ("holder", json!("é".repeat(65)), 400, "holder"),
        ("holder", json!("h".repeat(1 << 20)), 413, "holder"),
    ] {
        let reply = api.acquire(&json!({"product": "strict", name: value}));
        assert_eq!(refused(reply, status, "INVALID")["field"], field);
    }
    assert_eq!(refused(api.acquire(&json!({})), 400, "INVALID")["field"], "product");
    let request = json!({"product": "strict"});
    refused(api.header(KEY, &"k".repeat(256)).acquire(&request), 400, "INVALID");
    refused(api.header("origin", "null").acquire(&request), 403, "CROSS_SITE");
    refused(api.header("sec-fetch-site", "same-site").acquire(&request), 403, "CROSS_SITE");
    refused(Https::anonymous(cluster).acquire(&request), 401, "NO_IDENTITY");
    refused(api.send("PUT", "leases", &request), 405, "INVALID");
    refused(api.send("POST", "lease", &request), 404, "UNKNOWN_CALL");
    assert!(cluster.held("strict").is_empty());
}

#[test]
fn a_key_grants_once_for_each_caller_and_body() {
    let (cluster, api) = licensed("once", 20);
    let request = json!({"product": "once", "wait": 30, "ttl": 600});
    for round in 0..10 {
        let api = api.header(KEY, &round.to_string());
        let leases = std::thread::scope(|scope| {
            let (api, request) = (&api, &request);
            let racing =
                Server::NODES.map(|node| scope.spawn(move || api.at(node).acquire(request)));
            racing.map(|reply| granted(reply.join().unwrap()))
        });
        assert!(leases.iter().all(|lease| lease["id"] == leases[0]["id"]), "{leases:?}");
    }
    assert_eq!(cluster.held("once").len(), 10);

    let api = api.header(KEY, "0");
    for field in ["wait", "ttl", "count"] {
        let mut changed = request.clone();
        changed[field] = json!(2);
        assert_eq!(refused(api.acquire(&changed), 422, "ID_REUSED")["outcome"], "not-done");
    }
    let lease = granted(api.acquire(&request));
    let other = granted(Https::new(cluster, "neighbor").header(KEY, "0").acquire(&request));
    assert_ne!(lease["id"], other["id"]);
    api.release(&lease);
    refused(api.acquire(&request), 410, "LEASE_ENDED");
}

#[test]
fn a_wait_ends_with_a_seat_a_timeout_or_a_disconnect() {
    let (cluster, api) = licensed("queue", 1);
    let request = json!({"product": "queue", "wait": 600, "ttl": 600});
    let lease = granted(api.acquire(&request));
    refused(api.acquire(&json!({"product": "queue", "wait": 1})), 409, "WAITED_IN_VAIN");

    let leaves = api.start("POST", "leases", &request);
    until_queued(cluster, "queue", 1);
    let stays = api.start("POST", "leases", &request);
    until_queued(cluster, "queue", 2);
    // Unless the node withdraws this request, it gets the seat and keeps it.
    leaves.abort();
    api.release(&lease);
    eventually("the second waiter's reply", || stays.is_finished().then_some(()));
    granted(cluster.block_on(stays).unwrap().unwrap());
}

#[test]
fn revoking_a_token_ends_its_wait() {
    let (cluster, api) = licensed("revoked", 1);
    let request = json!({"product": "revoked", "wait": 60, "ttl": 600});
    granted(api.acquire(&request));
    let waiting = api.start("POST", "leases", &request);
    until_queued(cluster, "revoked", 1);
    cluster.caller().json(&["token", "revoke", "revoked"]);
    refused(cluster.block_on(waiting).unwrap().unwrap(), 401, "NO_IDENTITY");
}

#[test]
fn grants_and_queue_positions_survive_a_leader_kill() {
    let cluster = Cluster::for_failover();
    cluster.license("work", 1);
    let api = Https::new(&cluster, "work");
    let leader = cluster.leader();
    let (leader, follower) = (Server::Node(leader), Server::Node(leader % 3 + 1));
    let request = json!({"product": "work", "wait": 60, "ttl": 600});
    let (first, second) = (api.header(KEY, "first"), api.header(KEY, "second"));
    let lease = granted(first.at(leader).acquire(&request));
    let cut_off = second.at(leader).start("POST", "leases", &request);
    until_queued(&cluster, "work", 1);
    let third = api.at(follower).start("POST", "leases", &request);
    until_queued(&cluster, "work", 2);

    cluster.block_on(cluster.servers().kill(leader)).unwrap();
    assert!(cluster.block_on(cut_off).unwrap().is_err());
    assert_eq!(granted(first.acquire(&request))["id"], lease["id"]);
    api.release(&lease);
    let lease = granted(second.acquire(&request));
    api.release(&lease);
    let last = granted(cluster.block_on(third).unwrap().unwrap());
    assert!(lease["token"].as_u64() < last["token"].as_u64());

    let waiting = api.at(follower).start("POST", "leases", &request);
    until_queued(&cluster, "work", 1);
    cluster.stop(follower);
    refused(cluster.block_on(waiting).unwrap().unwrap(), 503, "DRAINING");
}

#[test]
fn the_grant_freeze_refuses_only_keys_without_a_lease() {
    let cluster = Cluster::alone();
    cluster.license("cad", 3);
    let api = Https::new(&cluster, "cad");
    let request = json!({"product": "cad", "ttl": 600});
    let lease = granted(api.header(KEY, "held").acquire(&request));
    let operator = cluster.caller().with("TRINE_BACKUP_PASSPHRASE", "correct horse");
    operator.json(&["cluster", "backup", "today.backup", "--without-containers"]);
    lose_everything(&cluster, &[1, 2, 3]);
    let nodes = hosts(&cluster);
    operator.json(&["--host", &nodes, "cluster", "restore", "today.backup", "--yes"]);
    assert_eq!(api.renew(&lease).0, 200);

    let waiting = json!({"product": "cad", "wait": 1});
    for (key, body, outcome) in [
        ("held", &request, "unknown"),
        ("new", &request, "refused"),
        ("waits", &waiting, "refused"),
    ] {
        let reply = eventually("a decision", || {
            let reply = cluster.block_on(api.header(KEY, key).start("POST", "leases", body));
            let is_decided = |it: &Value| it["reason"] == "RESTORED" || it["outcome"] == "refused";
            reply.unwrap().ok().filter(|(_, problem)| is_decided(problem))
        });
        assert_eq!(refused(reply, 503, "RESTORED")["outcome"], outcome, "{key}");
    }
}

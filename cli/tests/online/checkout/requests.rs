//! Counts, several products, and who a request is for.

use std::time::Duration;

use admin::connection::Connection;
use admin::context::{Credential, Purpose};
use devcluster::Server;
use serde_json::json;
use tonic::Code;
use trine_client::{Client, Endpoint, Item};
use wire::{v1, v2};

use super::{degraded, words};
use crate::cluster::word;
use crate::proofs::channel;

#[test]
fn a_request_names_its_features_and_a_full_version() {
    let site = degraded();
    site.sell("paint", "--seats 2 --feature-map 0x3 --version-max 2.1 --borrow 1d");
    site.sell("sketch", "--seats 2 --feature-map 0x4");
    assert_eq!(site.refusal("acquire paint --features 0x6 --wait 1m"), "FEATURE_MISSING");
    assert_eq!(site.refusal("borrow paint --for 1h --features 4"), "FEATURE_MISSING");
    assert_eq!(site.refusal("acquire paint@2.2.0"), "VERSION_TOO_HIGH");
    assert_eq!(site.json("acquire paint --or sketch --features 4")["product"], "sketch");
    let pinned = "acquire paint@v2.1.4-rc1 --features 2 --vendor-root vendor/vendor.root";
    assert_eq!(site.json(pinned)["feature_map"], 3);
}

#[test]
fn several_products_are_granted_or_queued_all_or_none() {
    let site = degraded();
    site.sell("Mesh", "--seats 2 --version-max 3");
    site.sell("solver", "--seats 8");
    let six = site.json("acquire solver --count 6 --ttl 10m");
    assert_eq!(six["count"], 6);
    assert_eq!(site.refusal("acquire solver:9 --wait 1m"), "COUNT_TOO_HIGH");
    assert_eq!(site.refusal("acquire mesh solver:3"), "NO_SEAT_FREE");
    assert_eq!(site.refusal("acquire solver mesh@4"), "VERSION_TOO_HIGH");
    let too_many = (0..65).fold("acquire".to_owned(), |line, number| format!("{line} p{number}"));
    for wrong in ["acquire mesh MESH", "acquire mesh:0", &too_many] {
        assert_eq!(site.caller().run(&words(wrong)).status.code(), Some(2), "{wrong}");
    }

    let run =
        words("run mesh@3 solver:3 --wait 1m --user bob --vendor-root vendor/vendor.root -- sh -c");
    let script = "echo $TRINE_PRODUCT=$TRINE_COUNT $TRINE_PRODUCT_2=$TRINE_COUNT_2";
    let mut job = site.caller().start(&[&run[..], &[script]].concat());
    job.until_said("Waiting");
    assert!(site.cluster.held("mesh").is_empty());
    let waiter = &site.cluster.waiting("solver")[0];
    assert_eq!(json!([waiter["count"], waiter["user"]]), json!([3, "bob"]));
    site.caller().give_back(&six);
    job.until_said("mesh=1 solver=3");
    assert_eq!(job.finish().code, 0);

    let all = site.json("acquire solver:8 mesh:2");
    assert_eq!(all["also"][0]["display_name"], "Mesh");
    site.caller().give_back(&all["also"][0]);
    assert_eq!((site.cluster.held("solver").len(), site.cluster.held("mesh").len()), (1, 0));
}

#[test]
fn a_job_that_loses_one_product_gives_up_all_of_them() {
    let site = degraded();
    site.sell("left", "--seats 1");
    site.sell("right", "--seats 1");
    for (action, message) in [("terminate", "right is lost"), ("suspend", "held again")] {
        let run = format!("run left right --ttl 5s --wait 1m --on-loss {action} -- sh -c");
        let mut job =
            site.caller().start(&[&words(&run)[..], &["echo started; sleep 600"]].concat());
        job.until_said("started");
        let [left, right] = ["left", "right"].map(|it| word(&site.cluster.held(it)[0], "seat"));
        site.json(&format!("seats revoke {right}"));
        job.until_said(message);
        if action == "terminate" {
            assert_eq!(job.finish().code, 3);
        }
        assert!(site.cluster.held("left").iter().all(|seat| word(seat, "seat") != left));
    }
}

/// A client with a new token of this name.
fn client_named(name: &str) -> Client {
    let site = degraded();
    let file = site.caller().dir().join(format!("{name}.token"));
    std::fs::write(&file, site.caller().page(&["token", "issue", name])).unwrap();
    let mut target = site.cluster.servers().target(Purpose::Application);
    target.credential = Credential::TokenFile(file);
    site.cluster.block_on(Connection::to(target)).unwrap().client
}

#[test]
fn only_a_credential_authenticates_a_user_or_machine() {
    let site = degraded();
    site.sell("who", "--seats 1");
    for (credential, verified, expected) in [
        ("shared", true, json!(["eve", false, "laptop", false])),
        ("superuser=root,agent=", true, json!(["eve", false, "laptop", false])),
        ("user=alice", true, json!(["alice", true, "laptop", false])),
        ("machine=ws7", true, json!(["eve", false, "ws7", true])),
        ("cad,user=bob,machine=ws8", false, json!(["bob", true, "ws8", true])),
        ("agent=ws9", true, json!(["eve", true, "ws9", true])),
        ("agent=ws9", false, json!(["eve", false, "ws9", true])),
    ] {
        let request = client_named(credential).acquire("who").machine("laptop");
        let request = if verified { request.verified_user("eve") } else { request.user("eve") };
        let seat = site.cluster.block_on(request.send()).unwrap();
        let held = &site.cluster.held("who")[0];
        let keys = ["user", "user_authenticated", "machine", "machine_authenticated"];
        assert_eq!(json!(keys.map(|key| &held[key])), expected, "{credential}");
        assert_eq!(held["address"], "127.0.0.1");
        site.cluster.block_on(seat.release()).unwrap();
    }
}

#[test]
fn v1_callers_are_identified_and_malformed_v2_requests_take_no_seat() {
    let (site, cluster) = (degraded(), &degraded().cluster);
    site.sell("raw", "--seats 9");
    site.json("pki issue application user=carol --dir pki");
    let port = cluster.servers().ports().client(Server::BALANCERS[0]);
    let channel = channel(cluster, "application-user=carol", port);
    let mut old = v1::licensing_client::LicensingClient::new(channel.clone());
    let mut new = v2::licensing_client::LicensingClient::new(channel);
    let now = cluster.block_on(old.clock(v1::ClockRequest {})).unwrap().into_inner();
    let plain = v1::AcquireRequest {
        lease: vec![7; 16],
        product: "raw".into(),
        ttl_ms: 60_000,
        not_after_ms: now.cluster_time_ms + 50_000,
        ..Default::default()
    };
    type Spoil = fn(&mut v2::AcquireRequest);
    let cases: [(Spoil, &str); 5] = [
        (|it| it.count = u32::MAX, "count"),
        (|it| it.borrow_ms = 60_000, "release_lock"),
        (|it| it.more = vec![v2::Item::default(); 64], "at most 64"),
        (|it| it.more.push(v2::Item { product: "RAW".into(), ..Default::default() }), "twice"),
        (|it| it.requester.get_or_insert_default().machine = "a\nb".into(), "machine"),
    ];
    for (spoil, field) in cases {
        let mut request = v2::AcquireRequest { request: Some(plain.clone()), ..Default::default() };
        spoil(&mut request);
        let status = cluster.block_on(new.acquire(request)).unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(status.message().contains(field), "{status}");
    }
    cluster.block_on(old.acquire(plain)).unwrap();
    let [held] = &cluster.held("raw")[..] else { panic!("not exactly one seat") };
    let keys = ["user", "user_authenticated", "machine", "address"];
    assert_eq!(json!(keys.map(|key| &held[key])), json!(["carol", true, null, "127.0.0.1"]));
}

#[test]
fn a_follower_answers_like_the_leader() {
    let site = degraded();
    site.sell("Plain", "--seats 4");
    site.sell("Rich", "--seats 4 --units 10 --trial --outage-tolerance 1h");
    for (node, remaining) in Server::NODES.into_iter().zip([7, 4]) {
        let mut target = site.cluster.servers().target(Purpose::Application);
        target.hosts =
            vec![Endpoint::new("127.0.0.1", site.cluster.servers().ports().client(node))];
        site.cluster.block_on(async {
            let client = Connection::to(target).await.unwrap().client;
            let seats =
                client.acquire("plain").and(Item::new("rich").count(2)).send().await.unwrap();
            let (plain, rich) = (seats[0].details(), seats[1].details());
            assert_eq!(
                (plain.display_name.as_str(), plain.trial, plain.end),
                ("Plain", false, None)
            );
            assert!(rich.trial && rich.end.is_some());
            assert_eq!(rich.outage_tolerance, Duration::from_hours(1));
            assert_eq!(client.consume("rich", 3).send().await.unwrap().remaining, remaining);
        });
    }
}

#[test]
fn holders_are_searched_and_paged() {
    let site = degraded();
    site.sell("paged", "--seats 3");
    site.json("acquire paged --user Zoë --machine lab-1");
    site.caller()
        .with("TRINE_USER", "yann")
        .with("TRINE_MACHINE", "lab-2")
        .json(&["acquire", "paged"]);
    site.json("acquire paged");
    let host = nix::unistd::gethostname().unwrap();
    assert_eq!(site.cluster.held("paged")[2]["machine"], host.to_str().unwrap());
    let found = site.caller().page(&words("seats paged --search LAB-2"));
    assert!(found.contains("yann") && !found.contains("Zoë"), "{found}");
    assert_eq!(site.json("seats paged --borrowed")["seats"], json!([]));

    let target = site.cluster.servers().target(Purpose::Operator);
    site.cluster.block_on(async {
        let operator = Connection::to(target).await.unwrap().operator();
        let mut request =
            v2::ListSeatsRequest { product: "paged".into(), limit: 2, ..Default::default() };
        let first = operator.list_holders(&request).await.unwrap();
        request.cursor = first.next.unwrap();
        let last = operator.list_holders(&request).await.unwrap();
        assert_eq!((first.holders.len(), last.holders.len(), last.next), (2, 1, None));
    });
}

#[test]
fn the_benchmark_acquires_as_the_given_number_of_users() {
    let site = degraded();
    site.sell("benched", "--seats 9 --named-users 9");
    site.json("bench --product benched --clients 3 --users 2 --secs 1 --warmup 0 --rate 9 --yes");
    assert_eq!(site.terms("benched")["named_users_assigned"], 2);
}

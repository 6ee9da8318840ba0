//! A rolling upgrade under load, a rollback, and raising the feature level.

use std::collections::BTreeMap;
use std::path::PathBuf;

use devcluster::Server;
use ledger::level::{CHANGES, HIGHEST};
use trine_client::Endpoint;

use crate::caller::{PATIENCE, eventually};
use crate::cluster::{Cluster, trine, word};
use crate::findings::until_found;
use crate::load::Load;
use crate::released;

/// Drains a server and starts it again with another build.
pub(crate) fn replace_build(cluster: &Cluster, server: Server, program: PathBuf) {
    let mut servers = cluster.servers();
    cluster.block_on(async {
        servers.stop(server).await.expect("it drains");
        servers.use_program(program);
        servers.start(server).expect("it starts");
        servers.until_healthy(&[server], "/readyz", PATIENCE).await.expect("it is ready");
    });
}

/// Followers first, the leader last, as the runbook says.
fn rolling_order(cluster: &Cluster) -> [u8; 3] {
    let leader = cluster.leader();
    let [a, b] = match leader {
        1 => [2, 3],
        2 => [1, 3],
        _ => [1, 2],
    };
    [a, b, leader]
}

/// Looks at all three nodes until every two of them have been seen at two or
/// more equal places of the log, and at each of those with equal hashes.
pub(crate) fn same_hashes(cluster: &Cluster) {
    let (connection, nodes) = {
        let servers = cluster.servers();
        let connection = cluster.block_on(servers.operate()).expect("a connection");
        let at = |node| Endpoint::new("127.0.0.1", servers.ports().client(Server::Node(node)));
        (connection, [1, 2, 3].map(at))
    };
    let mut seen: BTreeMap<u64, BTreeMap<usize, String>> = BTreeMap::new();
    eventually("equal places in the log", || {
        for (number, endpoint) in nodes.iter().enumerate() {
            let node = connection.operator().at(endpoint.clone());
            let status = cluster.block_on(node.node_status()).ok()?;
            seen.entry(status.state_index).or_default().insert(number, status.state_hash);
        }
        for (index, hashes) in &seen {
            let mut hashes = hashes.values();
            let first = hashes.next();
            assert!(hashes.all(|hash| Some(hash) == first), "at {index}: {:?}", seen[index]);
        }
        let common = |one, other| {
            let both = |hashes: &&BTreeMap<usize, String>| {
                hashes.contains_key(&one) && hashes.contains_key(&other)
            };
            seen.values().filter(both).count() >= 2
        };
        (common(0, 1) && common(1, 2) && common(0, 2)).then_some(())
    });
}

/// What `trine cluster status` says a node runs.
fn version_of(cluster: &Cluster, node: u8) -> String {
    let status = cluster.caller().json(&["cluster", "status"]);
    let nodes = status["nodes"].as_array().expect("nodes").clone();
    let of = nodes.iter().find(|seen| seen["id"] == node);
    word(of.expect("the node"), "version")
}

/// Checks that the doctor reports exactly those of the warnings that apply.
fn until_warned(cluster: &Cluster, warnings: &[(&str, bool)]) {
    let applying = warnings.iter().filter(|(_, applies)| *applies);
    let expected: Vec<_> = applying.map(|(code, _)| (*code, "cluster")).collect();
    until_found(cluster.caller(), &[], if expected.is_empty() { 0 } else { 7 }, &expected);
}

/// Both command lines take seats with the features of the cluster's first level, and all nodes
/// reach the same state.
fn assert_both_builds_are_served(cluster: &Cluster) {
    for user in [&released::caller(cluster.caller()), cluster.caller()] {
        user.page(&["run", "work", "--", "true"]);
        if released::level() >= 2 {
            let run = "run work:2 extra --user ana --vendor-root vendor/vendor.root -- true";
            user.page(&run.split(' ').collect::<Vec<_>>());
        }
    }
    same_hashes(cluster);
}

/// The level cannot rise while a node runs the release, and the refusal names that node.
fn assert_release_blocks_the_level(cluster: &Cluster) {
    let caller = cluster.caller();
    let (code, plan) = eventually("the newer build is reported", || {
        let output = caller.run(&["--json", "cluster", "upgrade", "--check"]);
        let plan: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
        (plan["to"] == HIGHEST.number()).then_some((output.status.code(), plan))
    });
    assert_eq!(code, Some(3), "{plan}");
    let refusal = caller.refused(3, &["cluster", "upgrade"]);
    assert_eq!(refusal.reason, "BUILD_TOO_OLD", "{refusal:?}");
    refusal.says(&["node-", released::version(), "upgrade it first"]);
}

/// `trine cluster upgrade` finds the cluster at `level` and has nothing to raise.
fn assert_level_stays(cluster: &Cluster, level: u16) {
    let plan = cluster.caller().json(&["cluster", "upgrade"]);
    assert_eq!((&plan["level"], &plan["raised"]), (&level.into(), &false.into()), "{plan}");
    let status = cluster.caller().json(&["cluster", "status"]);
    assert_eq!(status["cluster"]["level"], level, "{status}");
}

fn raise_level(cluster: &Cluster) {
    let level = HIGHEST.number();
    released::until_ready_for(cluster.caller(), level);
    let raised = cluster.caller().json(&["cluster", "upgrade", "--to", &level.to_string()]);
    assert_eq!((&raised["level"], &raised["raised"]), (&level.into(), &true.into()), "{raised}");
    let (_, changes) = CHANGES.last().expect("a level");
    assert!(raised["changes"].to_string().contains(changes), "{raised}");
}

/// Above its level the release stops with exit code 6, and the node works again with this build.
fn assert_rollback_is_refused(cluster: &Cluster, load: &Load) {
    let number = rolling_order(cluster)[0];
    let node = Server::Node(number);
    let start = |program| {
        let mut servers = cluster.servers();
        servers.use_program(program);
        cluster.block_on(async { servers.start(node) }).expect("the node starts");
    };
    cluster.stop(node);
    start(released::program());
    let death = eventually("the older build stops", || {
        let mut servers = cluster.servers();
        cluster.block_on(async { servers.deaths().pop() })
    });
    assert_eq!(death.status.code(), Some(6), "{}", death.last_words);
    // It stops at the first entry that it cannot read, which may be of an earlier level.
    for words in ["feature level", "start the newer build"] {
        assert!(death.last_words.contains(words), "{words:?}: {}", death.last_words);
    }
    until_found(cluster.caller(), &[], 8, &[("NODE_DOWN", &format!("node-{number}"))]);
    load.go_on("work while one node is down");

    start(trine());
    let ready = cluster.block_on(cluster.servers().until_healthy(&[node], "/readyz", PATIENCE));
    ready.expect("it is ready");
    load.go_on("work with all three again");
    same_hashes(cluster);
}

/// The nodes and then the balancers get this build while applications work. A node can be
/// rolled back until the level rises above the release's.
#[test]
fn a_rolling_upgrade_interrupts_no_application() {
    let cluster = released::cluster();
    let caller = cluster.caller();
    cluster.license("work", Load::SEATS + 2);
    cluster.license("extra", 1);
    let spare = cluster.license("spare", 1).license;
    // A command of level 2.
    let remove = ["license", "remove", &spare, "--yes"];
    let load = Load::start(&cluster, "work");
    load.go_on("work on the released build");
    assert!(caller.page(&["license", "list"]).contains(&spare));
    assert_eq!(caller.json(&["cluster", "status"])["cluster"]["level"], released::level());
    let is_below_release = released::level() < released::highest_level();
    let has_new_level = released::highest_level() < HIGHEST.number();
    if !is_below_release {
        assert_level_stays(&cluster, released::level());
    }
    assert_both_builds_are_served(&cluster);

    let version = env!("CARGO_PKG_VERSION");
    for (upgraded, node) in (1..).zip(rolling_order(&cluster)) {
        caller.page(&["cluster", "may-stop", &node.to_string(), "--wait", "1m"]);
        replace_build(&cluster, Server::Node(node), trine());
        load.go_on("work on mixed builds");
        assert_eq!(version_of(&cluster, node), version);
        assert_both_builds_are_served(&cluster);
        if upgraded < 3 {
            until_warned(
                &cluster,
                &[("VERSIONS_DIFFER", true), ("LEVEL_CAN_RISE", is_below_release)],
            );
            if has_new_level {
                assert_release_blocks_the_level(&cluster);
            }
        }
    }
    until_warned(&cluster, &[("LEVEL_CAN_RISE", released::level_can_rise())]);

    // The standby first: applications name `balancer-1` first.
    for balancer in [2, 1] {
        replace_build(&cluster, Server::Balancer(balancer), trine());
        load.go_on("work behind mixed balancers");
    }

    let follower = Server::Node(rolling_order(&cluster)[0]);
    replace_build(&cluster, follower, released::program());
    load.go_on("work with a node rolled back");
    // A command must reach the log only if the cluster's level has it.
    let removal = caller.run(&remove);
    assert_eq!(removal.status.success(), released::level() >= 2, "{removal:?}");
    same_hashes(&cluster);
    replace_build(&cluster, follower, trine());
    // On a busy machine, one call may time out.
    assert!(load.doubts() <= 1, "a planned upgrade leaves no outcome unknown");

    if released::level() < 2 {
        let refusal = caller.refused(3, &remove);
        assert_eq!(refusal.reason, "LEVEL_TOO_LOW", "{refusal:?}");
        refusal.says(&["level 2", "trine cluster upgrade"]);
    }
    if released::level_can_rise() {
        raise_level(&cluster);
    }
    load.go_on("work at the highest level");
    until_found(caller, &[], 0, &[]);
    assert_level_stays(&cluster, HIGHEST.number());
    if released::level() < 2 {
        caller.json(&remove);
    }
    assert_both_builds_are_served(&cluster);
    if has_new_level {
        assert_rollback_is_refused(&cluster, &load);
    } else if is_below_release {
        replace_build(&cluster, follower, released::program());
        load.go_on("work with a node rolled back after the raise");
        same_hashes(&cluster);
    }

    load.finish(&cluster);
    for node in [1, 2, 3] {
        let log = cluster.servers().layout().log(Server::Node(node));
        let log = std::fs::read_to_string(log).expect("its log");
        assert!(!log.contains("panicked"), "node-{node}: {log}");
    }
}

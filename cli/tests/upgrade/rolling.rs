//! A rolling upgrade, the level raised, and the way back that is closed.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ledger::level::HIGHEST;
use trine_cli::devcluster::Server;
use trine_client::Endpoint;

use crate::caller::{PATIENCE, eventually};
use crate::cluster::{Cluster, trine, word};
use crate::findings::until_found;
use crate::load::Load;
use crate::released;

/// Drains a server and starts it again with another build.
fn replace_build(cluster: &Cluster, server: Server, program: PathBuf) {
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

/// Node after node, then balancer after balancer, gets this build while
/// applications work; then the level is raised and what the build brings works; then
/// nobody can go back.
#[test]
fn a_rolling_upgrade_is_noticed_by_nobody_and_only_then_can_the_level_rise() {
    let (old, new) = (released::program(), trine());
    let cluster = released::cluster();
    cluster.license("work", Load::SEATS + 1);
    let spare = cluster.license("spare", 1).license;
    let remove = ["license", "remove", &spare, "--yes"];
    let caller = cluster.caller();
    let old_caller = released::caller(caller);
    let level = u64::from(HIGHEST.number());
    let load = Load::start(&cluster, "work");
    load.go_on("work on the released build");
    assert!(caller.page(&["license", "list"]).contains(&spare));
    let plan = caller.json(&["cluster", "upgrade"]);
    assert_eq!(
        (&plan["level"], &plan["raised"]),
        (&released::LEVEL.into(), &false.into()),
        "{plan}"
    );

    for (upgraded, node) in rolling_order(&cluster).into_iter().enumerate() {
        replace_build(&cluster, Server::Node(node), new.clone());
        load.go_on("work on mixed builds");
        assert_eq!(version_of(&cluster, node), env!("CARGO_PKG_VERSION"));
        old_caller.page(&["run", "work", "--", "true"]);
        same_hashes(&cluster);
        if upgraded == 2 {
            until_found(caller, &[], 7, &[("LEVEL_CAN_RISE", "cluster")]);
            break;
        }
        until_found(caller, &[], 7, &[("VERSIONS_DIFFER", "cluster")]);
        // Somebody still runs the released build, and is named.
        let blocked = eventually("the newer build is heard", || {
            let output = caller.run(&["--json", "cluster", "upgrade", "--check"]);
            let plan: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
            (plan["to"] == level).then_some((output.status.code(), plan))
        });
        assert_eq!(blocked.0, Some(3), "{}", blocked.1);
        let refusal = caller.refused(3, &["cluster", "upgrade"]);
        assert_eq!(refusal.reason, "BUILD_TOO_OLD", "{refusal:?}");
        refusal.says(&["node-", released::VERSION, "upgrade it first"]);
    }

    // Then the balancers, the standby first: applications name `balancer-1` first.
    for balancer in [2, 1] {
        replace_build(&cluster, Server::Balancer(balancer), new.clone());
        load.go_on("work behind mixed balancers");
    }

    // Going back is still open.
    let first = rolling_order(&cluster)[0];
    replace_build(&cluster, Server::Node(first), old.clone());
    load.go_on("work with a node gone back");
    // A command of the new level must not reach that node's log.
    let early = caller.run(&remove);
    assert!(!early.status.success(), "{early:?}");
    same_hashes(&cluster);
    replace_build(&cluster, Server::Node(first), new.clone());
    // A machine that compiles something else may answer nobody for a client's patience.
    assert!(load.doubts() <= 1, "a planned upgrade leaves nobody in doubt");

    // The builds know the new rule and may not write it yet.
    let refusal = caller.refused(3, &remove);
    assert_eq!(refusal.reason, "LEVEL_TOO_LOW", "{refusal:?}");
    refusal.says(&[&format!("level {level}"), "trine cluster upgrade"]);

    released::until_ready_for(caller, level);
    let raised = caller.json(&["cluster", "upgrade", "--to", &level.to_string()]);
    assert_eq!((&raised["level"], &raised["raised"]), (&level.into(), &true.into()), "{raised}");
    assert!(raised["changes"].to_string().contains("license removal"), "{raised}");
    load.go_on("work on the new level");
    until_found(caller, &[], 0, &[]);
    let again = caller.json(&["cluster", "upgrade"]);
    assert_eq!((&again["level"], &again["raised"]), (&level.into(), &false.into()), "{again}");
    let status = caller.json(&["cluster", "status"]);
    assert_eq!(status["cluster"]["level"], level, "{status}");
    caller.json(&remove);
    old_caller.page(&["run", "work", "--", "true"]);
    same_hashes(&cluster);

    // The way back is closed, and who takes it harms nobody.
    let back = rolling_order(&cluster)[0];
    let death = {
        let mut servers = cluster.servers();
        let node = Server::Node(back);
        cluster.block_on(async {
            servers.stop(node).await.expect("the node drains");
            servers.use_program(old);
            servers.start(node).expect("the node starts");
        });
        drop(servers);
        eventually("the older build stops", || {
            let mut servers = cluster.servers();
            cluster.block_on(async { servers.deaths().pop() })
        })
    };
    assert_eq!(death.status.code(), Some(6), "{}", death.last_words);
    for words in [&format!("feature level {level}"), "start the newer build"] {
        assert!(death.last_words.contains(words), "{words:?}: {}", death.last_words);
    }
    until_found(caller, &[], 8, &[("NODE_DOWN", &format!("node-{back}"))]);
    load.go_on("work while one node is away");
    {
        let mut servers = cluster.servers();
        let node = Server::Node(back);
        servers.use_program(new);
        cluster.block_on(async {
            servers.start(node).expect("the node starts");
            servers.until_healthy(&[node], "/readyz", PATIENCE).await.expect("it is ready");
        });
    }
    load.go_on("work with all three again");
    same_hashes(&cluster);
    load.finish(&cluster);
    for node in [1, 2, 3] {
        let log = cluster.servers().layout().log(Server::Node(node));
        let log = std::fs::read_to_string(log).expect("its log");
        assert!(!log.contains("panicked"), "node-{node}: {log}");
    }
}

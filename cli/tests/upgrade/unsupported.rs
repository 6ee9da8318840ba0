//! This build against running servers that are older than 0.1.5. It must say what to upgrade.

use std::fs;
use std::time::Duration;

use devcluster::Server;
use serde_json::Value;

use crate::caller::{Caller, eventually};
use crate::cluster::{Cluster, trine, word};
use crate::released;

/// Far longer than a follower takes to join its peers.
const JOIN_MAX: Duration = Duration::from_secs(5);

/// A cluster of the release with two seats of `cad`, and a user of its command line.
fn old_cluster() -> (Cluster, Caller) {
    assert!(!released::is_supported(), "TRINE_RELEASED must be older than 0.1.5");
    let cluster = released::cluster();
    let old = released::caller(&cluster.caller().with("TRINE_VENDOR_PASSPHRASE", "a passphrase"));
    let ca = released::trust_new_vendor(&old);
    let issue = format!("vendor issue --dir acme --request request --ca-fingerprint {ca}");
    released::run(&old, &format!("{issue} --product cad --seats 2 -o cad.license"));
    released::run(&old, "license install cad.license");
    (cluster, old)
}

#[test]
fn a_node_refuses_older_peers_and_they_keep_serving() {
    let (cluster, old) = old_cluster();
    let node = Server::Node(3);
    cluster.restart_as(node, trine());

    let log = cluster.servers().layout().log(node);
    let line = eventually("the node names the cause", || {
        let log = fs::read_to_string(&log).expect("its log");
        log.lines().find(|line| line.contains("older than 0.1.5")).map(str::to_owned)
    });
    assert!(line.to_lowercase().contains("upgrade"), "{line}");
    let ready = cluster.block_on(cluster.servers().until_healthy(&[node], "/readyz", JOIN_MAX));
    assert!(ready.is_err(), "the node has joined older peers");
    old.page(&["run", "cad", "--wait", "30s", "--", "true"]);
}

/// The result of a command, or `None` if it fails and asks for an upgrade.
#[track_caller]
fn unless_upgrade_needed(user: &Caller, line: &str) -> Option<Value> {
    let output = user.run(&["--json"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
    if output.status.success() {
        return Some(serde_json::from_slice(&output.stdout).expect("JSON"));
    }
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.to_lowercase().contains("upgrade"), "{line}: {error}");
    None
}

#[test]
fn a_command_is_right_or_asks_for_an_upgrade() {
    let (cluster, old) = old_cluster();
    let new = cluster.caller();
    released::run(&old, "acquire cad --ttl 1h --holder first");

    for (line, pointer, expected) in [
        ("cluster status", "/cluster/level", Value::from(released::level())),
        ("license list", "/licenses/0/product", "cad".into()),
        ("seats cad", "/seats/0/holder", "first".into()),
        ("products cad", "/products/0/used", 1.into()),
    ] {
        if let Some(result) = unless_upgrade_needed(new, line) {
            assert_eq!(result.pointer(pointer), Some(&expected), "{line}: {result}");
        }
    }

    let held = || released::run(&old, "seats cad")["seats"].as_array().expect("seats").len();
    let seat = unless_upgrade_needed(new, "acquire cad --ttl 1h");
    assert_eq!(held(), 1 + usize::from(seat.is_some()));
    if let Some(seat) = seat {
        assert_eq!(new.refused(3, &["acquire", "cad"]).reason, "NO_SEAT_FREE");
        let (lease, token) = (word(&seat, "lease"), word(&seat, "token"));
        let release = unless_upgrade_needed(new, &format!("release {lease} --token {token}"));
        assert_eq!(held(), 2 - usize::from(release.is_some()));
    }
}

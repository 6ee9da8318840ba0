//! The site policy on a real cluster, through failures.

use std::fs;

use devcluster::Server;
use serde_json::Value;

use super::backup::{hosts, lose_everything};
use super::caller::{Caller, PATIENCE, eventually};
use super::cluster::{Cluster, word};

const POLICY: &str = r#"# Comments are kept.
groups.design.users = ["alice", "bob"]
allow = [{ name = "staff", products = "cad", groups = "design", hosts = "lab-*" }]
deny = [
  { name = "left", users = "bob" },
  { name = "local", products = "remote", subnets = "127.0.0.0/8" },
]
reserve = [{ name = "kept", products = "cad", groups = "design", seats = 2 }]
max = [{ name = "one each", products = "cad", per = "user", seats = 1 }]
priority = [{ users = "urgent", level = 5 }]
require = [{ name = "proved", products = "solver", authenticated = "user" }]
user_domains = ["corp.test"]
"#;

fn apply(user: &Caller, text: &str) -> Value {
    fs::write(user.dir().join("policy.toml"), text).expect("a file");
    user.json(&["policy", "apply", "policy.toml"])
}

fn acquire<'a>(product: &'a str, user: &'a str, machine: &'a str) -> [&'a str; 8] {
    ["acquire", product, "--ttl", "10m", "--user", user, "--machine", machine]
}

/// Holds while alice and one outsider each have one of the three seats of `cad`.
fn assert_enforced(user: &Caller) {
    eventually("grants resume", || user.run(&["acquire", "demo"]).status.success().then_some(()));
    for (request, reason, rule) in [
        (acquire("cad", "eve", "pc"), "POLICY_DENIED", "\"staff\" (policy line 3)"),
        (acquire("cad", r"CORP\Bob", "pc"), "POLICY_DENIED", "\"left\" (policy line 5)"),
        (acquire("remote", "eve", "pc"), "POLICY_DENIED", "\"local\""),
        (acquire("solver", "alice", "pc"), "POLICY_DENIED", "\"proved\""),
        (acquire("cad", "eve", "lab-1"), "SEATS_RESERVED", "\"kept\""),
        (acquire("cad", "ALICE@corp.test", "pc"), "POLICY_MAXIMUM", "\"one each\""),
    ] {
        let refusal = user.refused(3, &request);
        assert_eq!(refusal.reason, reason, "{request:?}");
        refusal.says(&[rule]);
    }
    assert_eq!(user.page(&["policy", "show"]), POLICY);
}

#[test]
fn rules_hold_with_a_node_down_and_after_restart_and_restore() {
    let cluster = Cluster::for_failover();
    let user = cluster.caller();
    for product in ["cad", "demo", "solver", "remote"] {
        cluster.license(product, 3);
    }
    let outsider = user.json(&acquire("cad", "olga", "pc"));
    apply(user, POLICY);
    let leader = Server::NODES[usize::from(cluster.leader()) - 1];
    cluster.block_on(cluster.servers().kill(leader)).expect("a dead leader");
    user.json(&acquire("cad", "alice", "pc"));
    assert_enforced(user);

    // The policy denies the outsider, but evicts nobody.
    user.json(&["renew", &word(&outsider, "lease"), "--token", &word(&outsider, "token")]);

    let token = user.dir().join("alice.token");
    fs::write(&token, user.page(&["token", "issue", "user=alice"])).expect("a file");
    user.with("TRINE_TOKEN_FILE", token).json(&["acquire", "solver"]);

    let [patient, urgent] = ["patient", "urgent"].map(|name| {
        let mut waiter =
            user.start(&[&acquire("cad", name, "lab-1")[..], &["--wait", "5m"]].concat());
        waiter.until_said("place 1 of");
        waiter
    });
    user.give_back(&outsider);
    assert_eq!(urgent.finish().code, 0);
    // A new policy also applies to the queue.
    apply(user, &POLICY.replace("users = \"bob\"", "users = \"patient\""));
    assert_eq!(patient.finish().code, 3);
    assert_eq!(apply(user, POLICY)["revision"], 3);

    let mut servers = cluster.servers();
    cluster.block_on(servers.stop_all()).expect("stopped servers");
    cluster.block_on(async { servers.start_all() }).expect("started servers");
    cluster.block_on(servers.until_healthy(&Server::NODES, "/readyz", PATIENCE)).expect("nodes");
    drop(servers);
    assert_enforced(user);

    fs::write(user.dir().join("secret"), "correct horse").expect("a file");
    user.json(&[
        "cluster",
        "backup",
        "backup",
        "--passphrase-file",
        "secret",
        "--without-containers",
    ]);
    lose_everything(&cluster, &[1, 2, 3]);
    let restore = ["--host", &hosts(&cluster), "cluster", "restore", "backup", "--yes"];
    user.json(&[&restore[..], &["--passphrase-file", "secret", "--quiet", "1s"]].concat());
    assert_enforced(user);
}

#[test]
fn only_a_valid_and_intended_file_changes_the_policy() {
    let cluster = Cluster::single();
    let user = cluster.caller();
    let write = |text: &str| fs::write(user.dir().join("new.toml"), text).expect("a file");
    assert_eq!(apply(user, POLICY)["applied"], true);
    assert_eq!(apply(user, POLICY)["applied"], false);

    write(&POLICY.replace("seats = 2", "seat = 2"));
    user.refused(2, &["policy", "apply", "new.toml"]).says(&["new.toml: line 8", "\"seats\""]);
    write("");
    user.refused(2, &["policy", "apply", "new.toml"]).says(&["no rules", "--yes"]);
    write(&POLICY.replace("level = 5", "level = 6"));
    assert!(user.page(&["policy", "apply", "new.toml", "--dry-run"]).contains("\n+priority"));
    let stale = user.refused(3, &["policy", "apply", "new.toml", "--revision", "0"]);
    assert_eq!(stale.reason, "POLICY_CHANGED");
    assert_eq!(user.json(&["policy", "check", "new.toml"])["warnings"][0]["line"], 3);
    assert_eq!(user.json(&["policy", "show"])["revision"], 1);

    let allowed =
        |words: &[&str]| user.json(&[&["policy", "explain"], words].concat())["allowed"] == true;
    assert!(allowed(&["cad", "--user", "eve", "--machine", "lab-1"]));
    assert!(!allowed(&["remote", "--address", "127.0.0.9", "--credential", "farm"]));
    assert!(allowed(&["solver", "--authenticated", "user"]));

    cluster.license("demo", 1);
    // Larger than an ordinary request, and than one log entry.
    let users = Vec::from_iter((0..50_000).map(|number| format!("user-{number}")));
    apply(user, &format!("[[deny]]\nusers = {users:?}"));
    assert_eq!(user.refused(3, &acquire("demo", "user-49999", "pc")).reason, "POLICY_DENIED");
    user.json(&["policy", "apply", "/dev/null", "--yes"]);
    user.json(&acquire("demo", "user-49999", "pc"));
}

#[test]
fn an_import_needs_no_cluster_and_overwrites_nothing_unasked() {
    let dir = tempfile::tempdir().expect("a directory");
    let user = Caller::new(dir.path());
    fs::write(dir.path().join("a.opt"), "EXCLUDE cad USER bob\nEXCLUDE cad PROJECT x\n")
        .expect("a file");
    let import = ["policy", "import", "a.opt", "-o", "p.toml", "--allow-wider-access"];
    user.refused(2, &import[..5]).says(&["line 2", "PROJECT", "--allow-wider-access"]);
    assert!(!dir.path().join("p.toml").exists());
    assert_eq!(user.run(&import[..3]).stdout, b"");
    assert_eq!(user.json(&import)["notes"][0]["impact"], "wider");
    user.refused(2, &import).says(&["--force"]);
    fs::write(
        dir.path().join("rlm.opt"),
        "TIMEOUT 3600 cad
",
    )
    .expect("a file");
    let notes = |format| {
        user.json(&["policy", "import", "rlm.opt", "--format", format, import[5]])["notes"].take()
    };
    assert_eq!((notes("rlm").get(0), &notes("flexnet")[0]["line"]), (None, &1.into()));
    let warnings =
        String::from_utf8(user.run(&["policy", "import", "rlm.opt"]).stderr).expect("text");
    assert!(warnings.contains("ignores the case") && !warnings.contains("FlexNet"), "{warnings}");
    user.refused(2, &["policy", "import", "a.opt", "-o", "a.opt", "--force", import[5]]);
    assert_eq!(user.json(&["policy", "check", "p.toml", "--offline"])["rules"], 1);
    let bob = user.page(&["policy", "explain", "cad", "--user", "bob", "--file", "p.toml"]);
    assert!(bob.starts_with("Denied: cad is denied by rule \"EXCLUDE cad\""), "{bob}");
}

#[test]
fn the_benchmark_runs_under_a_policy() {
    let dir = tempfile::tempdir().unwrap();
    let load = ["--clients", "2", "--secs", "1", "--closed-loop", "--users", "100"];
    let words = [&["bench", "--spawn", "--policy-rules", "100"][..], &load].concat();
    assert_eq!(super::caller::Caller::new(dir.path()).json(&words)["policy_rules"], 100);
}

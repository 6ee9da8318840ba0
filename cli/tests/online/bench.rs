//! `trine bench`: it measures, leaves no seat taken, and says what it needs.

use devcluster::Server;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::caller::Caller;
use super::cluster::exclude_other_failovers;
use super::shared::shared;
use super::terminal::Terminal;

/// What was measured; each run must have done something, and nothing wrong.
#[track_caller]
fn runs(report: &Value) -> Vec<(String, u64)> {
    let runs = report["runs"].as_array().expect("runs");
    let checked = runs.iter().map(|run| {
        let count = |key: &str| run[key].as_u64().expect(key);
        assert!(count("operations") > 0 && run["per_second"].as_f64() > Some(0.0), "{run}");
        assert_eq!((count("refused"), count("unknown"), count("failed")), (0, 0, 0), "{run}");
        let latency = |key: &str| run["latency_us"][key].as_u64().expect(key);
        assert!(latency("p50") <= latency("p99") && latency("p99") <= latency("max"), "{run}");
        (run["mode"].as_str().expect("a mode").to_owned(), count("clients"))
    });
    checked.collect()
}

const SHORT: [&str; 4] = ["--secs", "1", "--warmup", "0"];

#[test]
fn a_cluster_that_runs_is_measured_and_no_seat_stays_taken() {
    let cluster = shared();
    cluster.license("measured", 4);
    let caller = cluster.caller();
    let words =
        ["bench", "pair", "renew", "mixed", "--product", "measured", "--clients", "1,4", "--yes"];
    let report = caller.json(&[&words[..], &SHORT].concat());
    let expected = ["pair", "renew", "mixed"].map(|mode| [(mode.into(), 1), (mode.into(), 4)]);
    assert_eq!(runs(&report), expected.concat());
    assert_eq!(report["runs"][0]["cost"], Value::Null, "no server was asked");
    let settings = ["secs", "warmup_secs", "connections", "calls_alone"].map(|key| &report[key]);
    assert_eq!(settings, [&json!(1), &json!(0), &json!(4), &json!(false)], "to repeat it");
    assert_eq!(report["runs"][2]["leases"], 1, "renew: one each");
    for run in report["runs"].as_array().expect("runs") {
        let (most, due) = (&run["per_second"], &run["latency_at"]["due_per_second"]);
        let half = (most.as_f64().expect("a rate") / 2.0).floor();
        assert_eq!(due.as_f64(), Some(half), "{run}");
    }

    // Half of eight clients wait, so it is measured while they all work.
    let contended = ["bench", "contended", "--product", "measured", "--clients", "8", "--yes"];
    let report = caller.json(&[&contended[..], &SHORT].concat());
    assert_eq!(report["runs"][0]["latency_at"]["due_per_second"], Value::Null, "{report}");

    // A steady rate has its own column.
    let words = [
        "bench",
        "contended",
        "--product",
        "measured",
        "--clients",
        "8",
        "--rate",
        "50",
        "--connections",
        "2",
        "--alone",
        "--yes",
    ];
    let page = caller.page(&[&words[..], &SHORT].concat());
    assert!(page.contains("contended") && page.contains("seat p50"), "{page}");
    assert!(cluster.held("measured").is_empty() && cluster.waiting("measured").is_empty());
}

#[test]
fn servers_that_are_named_say_what_an_operation_costs_them() {
    let cluster = shared();
    cluster.license("priced", 8);
    let health = |server| format!("127.0.0.1:{}", cluster.servers().ports().health(server));
    let servers = Server::NODES.into_iter().chain([Server::Balancer(1)]).map(health);
    let servers: Vec<_> = servers.collect();
    let list = servers.join(",");
    let words = ["bench", "--product", "priced", "--clients", "8", "--yes", "--server", &list];
    let report = cluster.caller().json(&[&words[..], &["--closed-loop"], &SHORT].concat());
    assert_eq!(report["runs"][0]["latency_at"]["due_per_second"], Value::Null, "measured once");
    let cost = &report["runs"][0]["cost"];
    let processes = cost["processes"].as_array().expect("processes");
    let names: Vec<_> = processes.iter().map(|it| it["name"].as_str().expect("a name")).collect();
    assert_eq!(names, [&servers[..], &["bench".to_owned()]].concat());
    for process in processes {
        assert!(process["cpu_us"].as_f64() > Some(0.0), "{process}");
        assert!(process["memory_bytes"].as_u64() > Some(1 << 20), "{process}");
    }
    assert!(cost["syncs"].as_f64() > Some(0.0), "{cost}");
    assert!(servers[..3].iter().any(|it| cost["leader"] == it.as_str()), "{cost}");

    let door = format!("127.0.0.1:{}", cluster.servers().ports().client(Server::Node(1)));
    let wrong = ["bench", "--product", "priced", "--yes", "--server", &door];
    cluster.caller().refused(2, &wrong).says(&[&door, "health listener"]);
    assert!(cluster.held("priced").is_empty());
}

#[test]
fn what_cannot_be_measured_is_refused_with_the_way_out() {
    let cluster = shared();
    cluster.license("small", 3);
    let caller = cluster.caller();
    let few = caller.refused(3, &["bench", "--product", "small", "--clients", "1,5", "--yes"]);
    few.says(&["needs 5 free seats of small", "3 are free", "--clients", "--spawn"]);
    let many =
        caller.refused(2, &["bench", "contended", "--product", "small", "--clients", "4", "--yes"]);
    many.says(&["small has more", "--spawn"]);
    caller
        .refused(3, &["bench", "--product", "no-such-product", "--yes"])
        .says(&["trine license list"]);
    let unasked = caller.refused(2, &["bench", "--product", "small"]);
    unasked.says(&["Up to 16 seats of small", "--yes"]);
    for wrong in [
        &["bench", "quickly"][..],
        &["bench", "--clients", "0"],
        &["bench", "--clients", "one"],
        &["bench", "--secs", "0"],
        &["bench", "--rate", "0"],
        &["bench", "--engine", "embedded"],
        &["bench", "pair", "--leases", "5"],
        &["bench", "renew", "--leases", "5", "--clients", "1,6"],
        &["--host", "elsewhere", "bench", "--spawn"],
    ] {
        caller.refused(2, wrong);
    }
    assert!(cluster.held("small").is_empty());

    let home = tempfile::tempdir().expect("a directory");
    let nowhere = Caller::new(home.path());
    nowhere.refused(2, &["bench"]).says(&["`trine up`", "`trine bench --spawn`"]);
    nowhere.refused(2, &["--host", "elsewhere", "bench"]).says(&["TRINE_CA", "--spawn"]);
}

#[test]
fn ctrl_c_ends_it_early_and_prints_what_there_is() {
    let cluster = shared();
    cluster.license("early", 2);
    let words = [
        "bench",
        "renew",
        "--warmup",
        "0",
        "--product",
        "early",
        "--clients",
        "2",
        "--secs",
        "600",
        "--yes",
    ];
    let mut bench = cluster.caller().start(&words);
    bench.until_said("renew, 2 clients");
    // So that there is something.
    std::thread::sleep(std::time::Duration::from_secs(2));
    bench.signal(Signal::SIGINT);
    let ended = bench.finish();
    assert_eq!(ended.code, 130, "{}", ended.said);
    assert!(ended.said.contains("per second") && ended.said.contains("interrupted"));
    assert!(cluster.held("early").is_empty(), "{}", ended.said);
}

/// What the warm-up was behind with once filled the time that counts.
#[test]
fn a_rate_that_no_cluster_can_keep_is_measured_all_the_same() {
    let cluster = shared();
    cluster.license("hurried", 4);
    let words = ["bench", "--product", "hurried", "--clients", "4", "--yes", "--secs", "1"];
    let report = cluster.caller().json(&[&words[..], &["--rate", "100000"]].concat());
    assert_eq!(runs(&report), [("pair".into(), 4)]);
    assert!(report["runs"][0]["never_begun"].as_u64() > Some(0), "{report}");
}

#[test]
fn ctrl_c_ends_the_question() {
    let caller = shared().caller();
    let Some(mut bench) = Terminal::open(&caller.command(&["bench"])) else {
        crate::skip("a terminal needs script(1) of util-linux");
        return;
    };
    bench.until("[y/N]");
    bench.types("\x03");
    assert_eq!(bench.ends(), 130, "{}", bench.seen);
}

/// Seats that nobody renews end at once; beside it stands what all of it cost.
#[test]
fn a_cluster_of_its_own_is_weighed_and_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    let caller = Caller::new(dir.path());
    let words = ["bench", "expire", "--spawn", "--dir", ".", "--engine", "embedded"];
    let wish = ["--clients", "2", "--leases", "200"];
    let report = caller.json(&[&words[..], &wish, &SHORT].concat());
    assert_eq!(runs(&report), [("expire-before".into(), 2), ("expire".into(), 2)]);
    assert_eq!(report["runs"][1]["expiry"]["seats"], 200);
    assert_eq!(report["engine"], "embedded");
    let cost = &report["runs"][0]["cost"];
    let names: Vec<&str> = cost["processes"]
        .as_array()
        .expect("processes")
        .iter()
        .filter_map(|process| process["name"].as_str())
        .collect();
    assert_eq!(names, ["node-1", "node-2", "node-3", "balancer-1", "balancer-2", "bench"]);
    assert!(cost["syncs"].as_f64() > Some(0.0), "{cost}");
    assert!(cost["commands_per_entry"].as_f64() >= Some(1.0), "{cost}");
    let left = std::fs::read_dir(dir.path()).expect("the directory").flatten();
    let left: Vec<_> = left.filter(|entry| entry.file_name() != ".config").collect();
    assert!(left.is_empty(), "{left:?}");
}

/// Starts commands, and the servers they start, under this limit on open files.
fn with_open_files(dir: &tempfile::TempDir, limit: &str) -> Caller {
    Caller::new(dir.path()).through(["prlimit".into(), format!("--nofile={limit}").into()])
}

/// The benchmark must raise a soft limit that is too low for its clients.
#[test]
fn a_site_keeps_its_seats_through_the_loss_of_the_leader_and_a_balancer() {
    exclude_other_failovers();
    let dir = tempfile::tempdir().expect("a directory");
    let words = ["--json", "bench", "site", "--clients", "150", "--secs", "1"];
    let cluster = ["--dir", ".", "--engine", "embedded", "--proofs", "--products", "5"];
    let output = with_open_files(&dir, "128:").run(&[&words[..], &cluster].concat());
    let report: Value = serde_json::from_slice(&output.stdout).expect("a report");
    let said = format!("{report}\n{}", String::from_utf8_lossy(&output.stderr));
    let phases = report["phases"].as_array().expect(&said).iter();
    let phases: Vec<_> = phases.map(|phase| json!([phase["name"], phase["failed"]])).collect();
    assert_eq!(
        json!(phases),
        json!([["arrival", 0], ["leader-killed", 0], ["balancer-killed", 0]]),
        "{said}"
    );
    assert_eq!((&report["seats_held"], &report["seats_lost"]), (&json!(150), &json!(0)), "{said}");
    assert!(report["phases"][0]["handshakes_per_client"].as_f64() >= Some(1.0), "{said}");
    // Other tests can starve these servers, so an election only has to be reported.
    assert_eq!(output.status.success(), report["further_elections"] == 0, "{said}");
}

#[test]
fn a_site_that_cannot_be_played_is_refused_with_the_remedy() {
    let dir = tempfile::tempdir().expect("a directory");
    let caller = with_open_files(&dir, "4096");
    caller.refused(2, &["bench", "site"]).says(&["11024 open files", "4096", "ulimit"]);
    caller.refused(2, &["bench", "site", "--host", "localhost"]).says(&["its own cluster"]);
}

#[test]
fn pairs_are_spread_over_many_products() {
    let dir = tempfile::tempdir().expect("a directory");
    let caller = Caller::new(dir.path());
    let bench = ["bench", "--spawn", "--products", "40", "--closed-loop", "--secs", "1"];
    let report = caller.json(&[&bench[..], &["--clients", "8", "--warmup", "0"]].concat());
    assert_eq!(report["products"], 40);
    assert!(report["runs"][0]["per_second"].as_f64() > Some(0.0), "{report}");
    caller.refused(2, &[&bench[..], &["renew"]].concat()).says(&["--products", "pair"]);
}

#[test]
fn proved_pairs_are_spread_over_accounts() {
    let dir = tempfile::tempdir().expect("a directory");
    let bench = ["bench", "--spawn", "--accounts", "3", "--proofs", "--closed-loop", "--secs", "2"];
    let report = Caller::new(dir.path()).json(&[&bench[..], &["--clients", "4"]].concat());
    assert_eq!(report["accounts"], 3);
    assert!(report["runs"][0]["per_second"].as_f64() > Some(0.0), "{report}");
}

#[test]
fn failover_is_measured_for_a_killed_and_a_frozen_leader() {
    exclude_other_failovers();
    let dir = tempfile::tempdir().expect("a directory");
    let caller = Caller::new(dir.path());
    let leaders = |words: &[&str]| {
        let report = caller.json(&[&["bench", "failover"][..], words].concat());
        let runs = report["runs"].as_array().expect("runs");
        assert!(runs.iter().all(|run| run["next_grant_ms"].is_u64()), "{report}");
        runs.iter().map(|run| run["leader"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(leaders(&[]), ["killed", "frozen"]);
    assert_eq!(leaders(&["--leader", "frozen", "--direct", "--products", "3"]), ["frozen"]);
}

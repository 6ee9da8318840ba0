//! The data and files that every release has written since 0.1.1.

use std::fs::File;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use admin::world::World;
use devcluster::{DevCluster, Plan, Ports, Server};
use license::product::ProductName;
use plan::{Bundle, Inputs, PlanDir};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use trine_client::content::Protected;
use vendor::directory::VendorDir;

use super::level_3::at_recording;
use super::{as_recorder, fields, rows, run, since_level};
use crate::backup::enroll_nodes;
use crate::caller::{Caller, PATIENCE, eventually};
use crate::cluster::WORLD;
use crate::wrong_clock::WrongClock;

/// 2026-12-01. Certificates from this day are valid at the time of every recording.
const BEFORE_FIRST_RELEASE: Duration = Duration::from_secs(1_796_083_200);

/// Starts three empty nodes with the user's clock. Returns them, and the user as their operator.
fn start_empty_nodes(user: &Caller, runtime: &Runtime) -> (DevCluster, Caller) {
    let plan = Plan {
        dir: user.dir().join("new-cluster"),
        program: user.program.clone(),
        ports: Some(Ports::free().expect("free ports")),
        engine: None,
    };
    let world = World { wall: || UNIX_EPOCH + BEFORE_FIRST_RELEASE, ..WORLD };
    let mut nodes = DevCluster::prepare(plan, world).expect("a development cluster");
    enroll_nodes(user, nodes.layout(), user.dir(), &[1, 2, 3]);
    runtime.block_on(async {
        for node in Server::NODES {
            nodes.start(node).expect("a node");
        }
        nodes.until_healthy(&Server::NODES, "/livez", PATIENCE).await.expect("live nodes");
    });
    let hosts = Server::NODES.map(|node| format!("127.0.0.1:{}", nodes.ports().client(node)));
    let context = nodes.save_context().expect("a context");
    (nodes, user.with("TRINE_CONTEXT", context).with("TRINE_HOST", hosts.join(",")))
}

/// One cluster serves all checks that need the recorded ledger. It runs at the time of the
/// recording, because some entries in that ledger expire.
#[test]
fn its_backup_is_restored_and_its_agent_station_and_borrow_carry_on() {
    let runtime = Runtime::new().expect("a runtime");
    for files in since_level(2) {
        let clock = WrongClock::new();
        let (_nodes, user) = start_empty_nodes(&at_recording(&files, &clock), &runtime);
        run(&user, "cluster restore cluster.backup --identity backup.key --quiet 1s --yes");

        assert_ledger_is_restored(&user);
        assert_agent_releases_its_seats(&user);
        assert_station_reports_its_devices(&user);
        let level = files.backup().ledger.level().number();
        assert_eq!(run(&user, "cluster status")["cluster"]["level"], level);
        if level == 2 {
            assert_install_stops_at_64_licenses(&user);
        } else {
            super::level_3::assert_account_and_history_are_restored(&user);
        }
        if level >= 4 {
            super::level_4::assert_pool_machines_and_window_are_restored(&user);
        }
        if level == 4 {
            super::level_4::assert_tokens_cannot_be_reserved(&user);
        } else if level >= 5 {
            super::level_5::assert_machines_and_payments_are_restored(&user);
        }
        if level >= 6 {
            super::level_6::assert_license_rule_machine_and_charge_are_restored(&user);
        }
        assert_pinned_units_need_a_proof(&user, level >= 6);

        // The borrow and the join code were made for seven days.
        let eight_days_later = files.backup().header.taken.plus_millis(8 * 86_400_000);
        clock.is_off(eight_days_later.0 - jiff::Timestamp::now().as_millisecond());
        if level >= 4 {
            super::level_4::assert_join_code_expires_and_its_machine_stays(&user);
        }
        assert_borrow_is_returned(&user);
    }
}

fn assert_pinned_units_need_a_proof(user: &Caller, can_prove: bool) {
    let report = user.run(&["--json", "cluster", "doctor"]).stdout;
    assert_eq!(String::from_utf8_lossy(&report).contains("UNITS_UNPROVED"), !can_prove);
    let refusal = |flag: &[&str]| {
        let consume = ["units", "consume", "solver", "1", "--vendor-root", "vendor/vendor.root"];
        user.refused(3, &[&consume, flag].concat())
    };
    // These nodes have no shares, which is what a request hears once its level is enough.
    assert_eq!(refusal(&["--allow-unproved"]).reason, "SHARES_MISSING");
    assert_eq!(refusal(&[]).reason, if can_prove { "SHARES_MISSING" } else { "LEVEL_TOO_LOW" });
    if !can_prove {
        refusal(&[]).says(&["trine cluster upgrade"]);
    }
}

fn assert_install_stops_at_64_licenses(user: &Caller) {
    let user = user.with("TRINE_VENDOR_PASSPHRASE", "development");
    let rows: String = (0..100).map(|number| format!("tool-{number},1\n")).collect();
    std::fs::write(user.dir().join("all.csv"), format!("product,seats\n{rows}")).unwrap();
    run(&user, "vendor init --dir tools --name Tools --firm 7000001");
    run(&user, "trust add tools/vendor.root");
    let ca = run(&user, "license request -o all.request")["ca_fingerprint"].clone();
    let issue = "vendor issue --dir tools --request all.request --from all.csv -o all";
    run(&user, &format!("{issue} --ca-fingerprint {}", ca.as_str().unwrap()));
    let refusal = user.refused(3, &["license", "install", "all"]);
    refusal.says(&["of 100 licenses are installed", "tool-99", "`trine cluster upgrade`"]);
    assert_eq!(run(&user, "cluster status")["licenses"].as_array().unwrap().len(), 64);
}

fn assert_ledger_is_restored(user: &Caller) {
    let seats =
        |product| rows(&user.json(&["seats", product])["seats"], "count user machine borrowed");
    assert_eq!(
        seats("cad"),
        json!([[2, "alice", "ws1", false], [1, "bob", "ws3", false], [3, "carol", "laptop", true]])
    );
    assert_eq!(seats("solver"), json!([[8, "alice", "ws1", false], [4, "dave", "ws4", false]]));
    assert_eq!(
        rows(&run(user, "license users list cad")["users"], "user machines"),
        json!([["alice", ["ws1"]], ["bob", ["ws3"]], ["carol", ["laptop"]]])
    );
    assert!(user.page(&["policy", "show"]).contains("no guests"));
    // The request id is known, so this consumes nothing.
    let consume = "units consume solver 30 --id job-1 --user alice --machine ws1";
    assert_eq!(run(user, consume)["remaining"], 70);
}

/// The state file is from another boot, so the agent must release the lease in it.
fn assert_agent_releases_its_seats(user: &Caller) {
    let mut agent = user.start(&["agent", "--state-dir", "agent", "--socket", "agent.sock"]);
    agent.until_said("The agent is ready");
    eventually("the agent's seats are released", || {
        (rows(&run(user, "seats solver")["seats"], "holder") == json!([["batch"]])).then_some(())
    });
}

fn assert_station_reports_its_devices(user: &Caller) {
    let quota = || fields(&run(user, "device status sensor")["quotas"][0], "issued held remaining");
    assert_eq!(quota(), json!([2, 4, 44]));
    run(user, "device station return --station station");
    assert_eq!(quota(), json!([3, 0, 47]));
}

/// A return works on any day, but only with the machine id from which the release key derives.
fn assert_borrow_is_returned(user: &Caller) {
    let user = user.with("TRINE_BORROW_DIR", "borrowed");
    user.refused(3, &["return", "cad"]).says(&["borrowed on another machine"]);

    let Some(recorder) = as_recorder(&user) else { return };
    run(&recorder, "return cad");
    assert_eq!(rows(&run(&user, "seats cad")["seats"], "user"), json!([["alice"], ["bob"]]));
}

#[test]
fn its_history_has_its_details() {
    for files in since_level(2) {
        let records = files.user().told(&["--file", "history.usage", "--last", "1000"]);
        let expected = [
            json!({"what": "granted", "product": "solver", "user": "alice", "machine": "ws1", "count": 8}),
            json!({"what": "granted", "product": "cad", "user": "carol", "flags": "borrowed"}),
            json!({"what": "denied", "product": "cad", "user": "guest", "reason": "policy_denied"}),
            json!({"what": "consumed", "product": "solver", "user": "alice", "units": 30}),
        ];
        for expected in expected {
            let fields = expected.as_object().expect("an object");
            let matches =
                |record: &Value| fields.iter().all(|(name, value)| record[name] == *value);
            assert!(records.iter().any(matches), "{expected} is not in {records:?}");
        }
    }
}

#[test]
fn its_proof_verifies_and_its_protected_file_decrypts() {
    for files in since_level(2) {
        let proof = run(&files.user(), "proof verify seat.proof --vendor-root vendor/vendor.root");
        assert_eq!(
            fields(&proof, "product seats feature_map feature_text"),
            json!(["cad", 10, 5, "pro"])
        );
        assert_eq!(fields(&proof["checkout"], "count user machine"), json!([1, "bob", "ws3"]));

        let vendor =
            VendorDir::new(files.path("vendor")).open("development").expect("its firm key");
        let key = vendor.content_key(&ProductName::parse("cad").expect("a name"));
        let file = File::open(files.path("content.protected")).expect("a fixture");
        let plaintext = Protected::open(file).and_then(|file| file.decrypt(&key));
        assert_eq!(
            plaintext.and_then(io::read_to_string).expect("it decrypts"),
            "licensed content\n"
        );
    }
}

#[test]
fn its_station_issues_offline() {
    for files in since_level(2) {
        let user = files.user().with("TRINE_STATION", "station");
        assert_eq!(
            rows(
                &run(&user, "device station status")["draws"],
                "product state count issued remaining"
            ),
            json!([["sensor", "open", 5, 2, 3]])
        );
        run(&user, "device issue sensor --id b1 -o again.lic --offline");
        assert_eq!(files.read("again.lic"), files.read("device.lic"));

        run(&user, "device issue sensor --id b3 -o new.lic --offline");
        let verified = run(&user, "device verify new.lic --id b3 --vendor-root vendor/vendor.root");
        assert_eq!(fields(&verified, "product serial"), json!(["sensor", 3]));
        let denied = ["device", "issue", "sensor", "--id", "dead", "-o", "denied.lic", "--offline"];
        user.refused(3, &denied).says(&["deny list"]);
    }
}

#[test]
fn its_plan_is_planned_again_and_its_bundles_install() {
    for files in since_level(2) {
        let user = files.user();
        Bundle::read(&files.read("plan/node-1.bundle")[..]).expect("a node's bundle");
        let install = "cluster install plan/balancer-1.bundle --root host";
        assert_eq!(run(&user, install)["server"], "balancer-1");

        // The certificates were valid when the backup was taken.
        let (kept, then) = (files.read("plan/pki/node-1.pem"), files.backup().header.taken);
        let planned = PlanDir(&files.path("plan")).plan(Inputs::default(), then).expect("a plan");
        let hosts: Vec<_> = planned.bundles.iter().map(|bundle| bundle.host.as_str()).collect();
        assert_eq!(hosts, ["n1", "n2", "n3", "127.0.0.21", "127.0.0.22"]);
        assert_eq!(files.read("plan/pki/node-1.pem"), kept);

        // The host's installation record accepts only its own bundle of this plan.
        run(&user, install);
        let other = ["cluster", "install", "plan/balancer-2.bundle", "--root", "host"];
        assert_eq!(user.refused(3, &other).reason, "WRONG_HOST");
    }
}

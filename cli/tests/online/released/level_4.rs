//! The data and files that every release has written since 0.1.3.

use std::fs::{self, File};
use std::io;

use license::product::ProductName;
use serde_json::{Value, json};
use trine_client::content::Protected;
use vendor::directory::VendorDir;

use super::level_3::{at_recording, start_server};
use super::{as_recorder, fields, replace_in, rows, run, since_level};
use crate::caller::{Caller, eventually};
use crate::wrong_clock::WrongClock;

pub(super) fn assert_pool_machines_and_window_are_restored(user: &Caller) {
    let held = &run(user, "seats tokens")["seats"];
    assert_eq!(rows(held, "holder user"), json!([["priced", "erin"]]));
    let products = rows(&run(user, "products")["products"], "name used");
    assert!(products.as_array().unwrap().contains(&json!(["mesh", 2])), "{products}");
    assert_eq!(rows(&run(user, "machine list")["machines"], "name"), json!([["ws6"]]));
    assert_eq!(rows(&run(user, "machine codes")["codes"], "name used"), json!([["desktops", 1]]));
    assert!(run(user, "cluster maintenance")["left_ms"].as_u64() > Some(0));
    assert!(user.page(&["policy", "show"]).contains("[[min_ttl]]"));
    assert_eq!(user.refused(3, &["acquire", "mesh", "--wait", "30s"]).reason, "POLICY_DENIED");
}

pub(super) fn assert_join_code_expires_and_its_machine_stays(user: &Caller) {
    eventually("the join code expires", || {
        (run(user, "machine codes")["codes"] == json!([])).then_some(())
    });
    assert_eq!(rows(&run(user, "machine list")["machines"], "name"), json!([["ws6"]]));
}

pub(super) fn assert_tokens_cannot_be_reserved(user: &Caller) {
    let rule = "reserve = [{ products = 'mesh', users = 'erin', seats = 1 }]";
    fs::write(user.dir().join("reserve.toml"), rule).unwrap();
    let refusal = user.refused(2, &["policy", "apply", "reserve.toml", "--yes"]);
    refusal.says(&["cannot be enforced at feature level 4", "trine cluster upgrade"]);
}

#[test]
fn its_history_has_prices_and_projects_and_its_pseudonyms_stay_the_same() {
    for files in since_level(4) {
        let user = files.user();
        let records = user.told(&["--file", "history.usage", "--last", "1000"]);
        let charged = records.into_iter().filter(|it| it["project"] == "Apollo").collect();
        // From level 5 on, a lease that tokens pay for is recorded under its product.
        let granted = match files.backup().ledger.level().number() {
            4 => json!(["granted", "tokens", "mesh", 50, null]),
            _ => json!(["granted", "mesh", null, 2, null]),
        };
        assert_eq!(
            rows(&charged, "what product paid_for count units"),
            json!([granted, ["consumed", "tokens", null, null, 15]])
        );

        let recorded: Value = serde_json::from_slice(&files.read("pseudonyms.json")).expect("JSON");
        let again =
            run(&user, "usage --file history.usage --holder priced --pseudonyms pseudonyms.key");
        let names = "user machine holder";
        assert_eq!(rows(&again["records"], names), rows(&recorded["records"], names));
    }
}

#[test]
fn the_proof_of_its_token_pool_verifies_and_the_listed_products_file_decrypts() {
    for files in since_level(4) {
        let proof = run(&files.user(), "proof verify token.proof --vendor-root vendor/vendor.root");
        assert_eq!(fields(&proof, "product seats feature_map"), json!(["mesh", 100, 3]));
        assert_eq!(proof["checkout"]["count"], 50);

        let vendor =
            VendorDir::new(files.path("vendor")).open("development").expect("its firm key");
        let key = vendor.content_key(&ProductName::parse("mesh").expect("a name"));
        let file = File::open(files.path("token.protected")).expect("a fixture");
        let plaintext = Protected::open(file).and_then(|file| file.decrypt(&key));
        assert_eq!(plaintext.and_then(io::read_to_string).unwrap(), "licensed content\n");
    }
}

#[test]
fn its_single_server_knows_its_joined_machine_revoked_name_and_charged_units() {
    for files in since_level(4) {
        let clock = WrongClock::new();
        let Some(user) = as_recorder(&at_recording(&files, &clock)) else { return };
        let _server = start_server(&user, "servers");
        let admin = user.with("TRINE_CONTEXT", "server/context.toml");
        let again = run(&admin, "pki revoke --again --dir server/pki --yes");
        assert_eq!(rows(&again["names"], "subject"), json!([["app:lost"]]));

        // The journal sends the repeat to the server, although a node-locked license comes first.
        let both = admin.with("TRINE_LOCAL_DIR", "local-terms");
        let both = both.with("XDG_DATA_HOME", files.path("data"));
        assert_eq!(run(&both, "units consume office 3 --id job-4")["remaining"], 7);
        assert_eq!(run(&both, "units consume office 1")["remaining"], 4);

        let joined = user.with("TRINE_SERVERS_DIR", "servers");
        assert_eq!(run(&joined, "units consume office 1")["remaining"], 6);
    }
}

#[test]
fn its_node_locked_store_keeps_its_emergency_and_its_agent_resumes_a_seat() {
    for files in since_level(4) {
        let clock = WrongClock::new();
        let user = at_recording(&files, &clock).with("TRINE_LOCAL_DIR", "local-terms");
        let Some(user) = as_recorder(&user) else { return };
        let program = "run line -- printenv TRINE_EMERGENCY TRINE_LICENSEE TRINE_FIELDS";
        let shown = user.page(&program.split(' ').collect::<Vec<_>>());
        assert_eq!(shown.trim_end(), "1\nExample Ltd\ntier=gold");

        // The agent resumes only the seats of this boot.
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
        replace_in(
            &files.path("local-agent/seats"),
            "00000000-0000-4000-8000-000000000000",
            boot.trim(),
        );
        let mut agent =
            user.start(&["agent", "--state-dir", "local-agent", "--socket", "agent.sock"]);
        agent.until_said("The agent is ready");
        eventually("the agent holds the only seat", || {
            (!user.run(&["run", "kiosk", "--", "true"]).status.success()).then_some(())
        });
        assert_eq!(user.refused(3, &["run", "kiosk", "--", "true"]).reason, "NO_SEAT_FREE");
    }
}

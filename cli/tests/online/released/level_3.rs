//! The data and files that every release has written since 0.1.2.

use std::fs;

use serde_json::{Value, json};

use super::{Fixtures, as_recorder, replace_in, rows, run, since_level};
use crate::caller::{Caller, Running, eventually};
use crate::cluster::unused_address;
use crate::wrong_clock::WrongClock;

pub(super) fn assert_account_and_history_are_restored(user: &Caller) {
    let units = run(user, "units list --account acme");
    assert_eq!(rows(&units["counters"], "product remaining"), json!([["acme/cloud", 30]]));
    eventually("the history from before the backup", || {
        (!user.told(&["--holder", "ended"]).is_empty()).then_some(())
    });
}

/// A user at the time of the recording, when the sign-in's token was valid.
pub(super) fn at_recording(files: &Fixtures, clock: &WrongClock) -> Caller {
    clock.is_off(files.backup().header.taken.0 - jiff::Timestamp::now().as_millisecond());
    let mut user = files.user();
    user.program = clock.program();
    user
}

/// Starts the server in `server/`, and waits until its own and its hosted license serve. The files
/// in the directory `clients` get its new port.
pub(super) fn start_server(user: &Caller, clients: &str) -> Running {
    let address = unused_address();
    let mut server = user.start(&["--json", "serve", "--dir", "server", "--listen", &address]);
    server.until_said("  \"context\": ");
    replace_in(&user.dir().join(clients), "127.0.0.1:31492", &address);
    let admin = user.with("TRINE_CONTEXT", "server/context.toml");
    eventually("both licenses serve", || {
        let serving = rows(&run(&admin, "license list")["licenses"], "serving");
        (serving == json!([[true], [true]])).then_some(())
    });
    server
}

/// The server's seats are held, and the signed-in device gets one.
fn assert_server_serves(user: &Caller, holders: &Value) {
    let _server = start_server(user, "sign-ins");
    let admin = user.with("TRINE_CONTEXT", "server/context.toml");
    assert_eq!(rows(&run(&admin, "seats office")["seats"], "holder"), *holders);
    let device = user.with("TRINE_SIGN_IN_DIR", "sign-ins");
    run(&device, "acquire online --wait 30s --vendor-root vendor/vendor.root");
}

/// The recorded server was killed, so it must replay its journal.
#[test]
fn its_single_server_starts_and_accepts_its_sign_in() {
    for files in since_level(3) {
        let clock = WrongClock::new();
        let Some(user) = as_recorder(&at_recording(&files, &clock)) else { return };
        assert_server_serves(&user, &json!([["kept"], ["last"]]));
    }
}

#[test]
fn its_single_server_is_restored_from_its_backup() {
    for files in since_level(3) {
        let clock = WrongClock::new();
        let Some(user) = as_recorder(&at_recording(&files, &clock)) else { return };
        fs::remove_dir_all(files.path("server")).unwrap();
        run(&user, "serve restore server.backup --dir server --identity backup.key --quiet 0s");
        assert_server_serves(&user, &json!([["kept"]]));
    }
}

#[test]
fn its_node_locked_store_keeps_its_license_and_units() {
    for files in since_level(3) {
        let clock = WrongClock::new();
        let elsewhere = at_recording(&files, &clock).with("TRINE_LOCAL_DIR", "local");
        let Some(user) = as_recorder(&elsewhere) else { return };
        let program = "run desktop --vendor-root vendor/vendor.root -- printenv TRINE_FEATURE_TEXT";
        let program: Vec<_> = program.split(' ').collect();
        assert_eq!(user.page(&program), "pro\n");
        assert_eq!(elsewhere.refused(3, &program).reason, "OTHER_MACHINE");
        // The request id is known, so this consumes nothing.
        assert_eq!(run(&user, "units consume desktop 3 --id job-3")["remaining"], 7);
        assert_eq!(run(&user, "units consume desktop 1")["remaining"], 6);
    }
}

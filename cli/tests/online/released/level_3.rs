//! The data and files that release 0.1.2 was the first to write.

use std::fs;

use serde_json::{Value, json};

use super::{Fixtures, as_recorder, rows, run};
use crate::caller::{Caller, eventually};
use crate::cluster::unused_address;
use crate::wrong_clock::WrongClock;

const RELEASE: &str = "0.1.2";

pub(super) fn assert_account_and_history_are_restored(user: &Caller) {
    let units = run(user, "units list --account acme");
    assert_eq!(rows(&units["counters"], "product remaining"), json!([["acme/cloud", 30]]));
    eventually("the history from before the backup", || {
        (!user.told(&["--holder", "ended"]).is_empty()).then_some(())
    });
}

/// A user at the time of the recording, when the sign-in's token was valid.
fn at_recording(files: &Fixtures, clock: &WrongClock) -> Caller {
    clock.is_off(files.backup().header.taken.0 - jiff::Timestamp::now().as_millisecond());
    let mut user = files.user();
    user.program = clock.program();
    user
}

/// Starts the server in `server/`. Its seats are held, and its own and its hosted license serve.
fn assert_server_serves(user: &Caller, holders: &Value) {
    let address = unused_address();
    let mut server = user.start(&["--json", "serve", "--dir", "server", "--listen", &address]);
    server.until_said("  \"context\": ");
    let admin = user.with("TRINE_CONTEXT", "server/context.toml");
    assert_eq!(rows(&run(&admin, "seats office")["seats"], "holder"), *holders);
    eventually("both licenses serve", || {
        let serving = rows(&run(&admin, "license list")["licenses"], "serving");
        (serving == json!([[true], [true]])).then_some(())
    });

    // The sign-in names the recorded port.
    let sign_ins = fs::read_dir(user.dir().join("sign-ins")).unwrap().map(|it| it.unwrap().path());
    for path in sign_ins.filter(|path| path.extension().is_some_and(|it| it == "json")) {
        let text = fs::read_to_string(&path).unwrap();
        fs::write(path, text.replace("127.0.0.1:31492", &address)).unwrap();
    }
    let device = user.with("TRINE_SIGN_IN_DIR", "sign-ins");
    run(&device, "acquire online --wait 30s --vendor-root vendor/vendor.root");
}

/// The recorded server was killed, so it must replay its journal.
#[test]
fn its_single_server_starts_and_accepts_its_sign_in() {
    let (files, clock) = (Fixtures::copy(RELEASE), WrongClock::new());
    let Some(user) = as_recorder(&at_recording(&files, &clock)) else { return };
    assert_server_serves(&user, &json!([["kept"], ["last"]]));
}

#[test]
fn its_single_server_is_restored_from_its_backup() {
    let (files, clock) = (Fixtures::copy(RELEASE), WrongClock::new());
    let Some(user) = as_recorder(&at_recording(&files, &clock)) else { return };
    fs::remove_dir_all(files.path("server")).unwrap();
    run(&user, "serve restore server.backup --dir server --identity backup.key --quiet 0s");
    assert_server_serves(&user, &json!([["kept"]]));
}

#[test]
fn its_node_locked_store_keeps_its_license_and_units() {
    let (files, clock) = (Fixtures::copy(RELEASE), WrongClock::new());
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

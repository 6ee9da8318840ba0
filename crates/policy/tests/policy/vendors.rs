//! Importing RLM files, and the files of several vendors.

use license::product::FirmCode;
use policy::Compiled;
use policy::flexnet::Impact::{self, Changed, Ignored, Wider};
use policy::flexnet::{self, Source};

use crate::conditions::ask_in;
use crate::flexnet::{import, limits};
use crate::{ask, check, compile};

const A: &str = "GROUP staff ann\nINCLUDE cad GROUP staff\nEXCLUDEALL USER bob\nTIMEOUTALL 900";
const B: &str = "GROUP staff bob\nINCLUDEALL GROUP staff\nRESERVE 1 fem GROUP staff";

fn import_all(files: [(&str, Option<u32>); 2]) -> (Compiled, Vec<Impact>) {
    let sources = files.map(|(text, firm)| Source {
        name: "options.opt",
        bytes: text.as_bytes(),
        vendor: firm.map(FirmCode),
        format: None,
    });
    let import = flexnet::import(&sources, &[]).unwrap();
    (compile(&import.policy.source), import.notes.iter().map(|note| note.impact).collect())
}

#[test]
fn groups_and_rules_for_all_stay_with_their_file() {
    let (policy, notes) = import_all([(A, None), (B, None)]);
    assert_eq!(notes, [Changed; 3]);
    check(&policy, "cad", &["ann"], &["bob", "eve"]);
    check(&policy, "fem", &["bob"], &["ann", "eve"]);
    // Either vendor may own a product that no file names.
    check(&policy, "other", &[], &["ann", "bob"]);
    let timeouts = ["cad", "fem"].map(|name| ask(&policy, name, "ann").idle_timeout_ms);
    assert_eq!(timeouts, [Some(900_000), None]);
}

#[test]
fn firm_codes_make_the_separation_exact() {
    let (policy, notes) = import_all([(A, Some(1)), (B, Some(2))]);
    assert_eq!(notes, []);
    let allowed =
        |firm| ["ann", "bob"].map(|user| ask_in(&policy, "other", user, firm, "").allowed);
    assert_eq!([1, 2, 3].map(allowed), [[true, false], [false, true], [true, true]]);
}

#[test]
fn lists_that_would_be_joined_are_reported() {
    for other in ["INCLUDEALL USER eve", "INCLUDE fem USER eve"] {
        assert!(import_all([(B, None), (other, None)]).1.contains(&Wider), "{other}");
    }
}

#[test]
fn an_rlm_file_keeps_its_meaning() {
    let (policy, notes) = import(
        "EXEMPT_MAX nuke group Leads
        GROUP leads ann
        INTERNET_GROUP Farm 10.1.*.*
        MAX 1 nuke user *
        MAX 2 mari user *
        EXEMPTALL_MAX internet_group farm
        ROAM_MAX_COUNT 3 nuke
        ROAM_MAX_DAYS 5 nuke
        EXCLUDEALL_ROAM user temp
        PRIORITY 1 nuke group LEADS
        PRIORITY 7 nuke user bob
        ROTATE monthly
        INCLUDE katana user ann id=4",
    );
    assert_eq!(notes, [(9, Changed), (12, Ignored), (13, Wider)]);
    assert_eq!(
        ["ann", "bob", "bob r1 10.1.0.9"].map(|it| limits(&policy, "nuke", it).len()),
        [0, 1, 0]
    );
    assert_eq!(limits(&policy, "mari", "ann"), [2]);
    assert_eq!(["ann", "bob", "eve"].map(|it| ask(&policy, "nuke", it).priority), [999, 993, 0]);
    assert_eq!(["ann", "temp"].map(|it| ask(&policy, "nuke", it).may_borrow), [true, false]);
    let rules = ask(&policy, "nuke", "ann").rules.concat();
    assert!(
        rules.contains("3 for everyone (borrowed seats)") && rules.contains("to 5d"),
        "{rules}"
    );
    check(&policy, "katana", &["ann"], &["bob"]);
}

#[test]
fn rlm_needs_both_include_lists() {
    let (policy, _) = import(
        "INCLUDEALL user ann\nINCLUDEALL user bob\nINCLUDE cad user bob\nINCLUDE cad user cy\nEXPRESS ON",
    );
    check(&policy, "cad", &["bob"], &["ann", "cy"]);
    check(&policy, "fem", &["ann", "bob"], &["cy"]);
}

#[test]
fn the_last_rlm_timeout_wins() {
    let (policy, _) = import("TIMEOUT 9000 cad\nTIMEOUT 3600\nTIMEOUT 7200 fem");
    let timeouts = ["cad", "fem"].map(|name| ask(&policy, name, "ann").idle_timeout_ms);
    assert_eq!(timeouts, [Some(3_600_000), Some(7_200_000)]);
}

//! Importing FlexNet options files.

use policy::flexnet::Impact::{self, Changed, Ignored, Wider};
use policy::{Compiled, flexnet};

use crate::conditions::ask_in;
use crate::{ask, check, compile, product, who};

const SITE: &str = include_str!("site.opt");

fn convert(bytes: &[u8]) -> Result<flexnet::Import, Vec<policy::Problem>> {
    let source = flexnet::Source { bytes, ..flexnet::Source::default() };
    flexnet::import(&[source], &[]).map_err(|(_, problems)| problems)
}

pub(crate) fn import(bytes: impl AsRef<[u8]>) -> (Compiled, Vec<(u32, Impact)>) {
    let import = convert(bytes.as_ref()).unwrap();
    (compile(&import.policy.source), import.notes.iter().map(|it| (it.line, it.impact)).collect())
}

/// The maximums that apply to a requester.
pub(crate) fn limits(policy: &Compiled, name: &str, requester: &str) -> Vec<u32> {
    policy.decide(&who(requester), &product(name)).maximums.iter().map(|it| it.seats).collect()
}

#[test]
fn only_an_earlier_user_is_an_exception_to_all_users() {
    let (policy, notes) = import(
        "MAX 5 cad USER jan\nMAX 9 fem USER bob\nMAX 1 cad USER ALL_USERS\nMAX 3 cad USER late",
    );
    assert_eq!(notes, [(4, Changed)]);
    let found = ["jan", "bob", "late"].map(|user| limits(&policy, "cad", user));
    assert_eq!(found, [vec![5], vec![1], vec![1, 3]]);

    let (policy, notes) = import("GROUP g a\nMAX 5 cad GROUP g\nMAX 1 cad USER ALL_USERS");
    assert_eq!((limits(&policy, "cad", "a"), notes), (vec![5, 1], vec![(3, Changed)]));
}

#[test]
fn all_groups_limits_each_group_without_its_own_line() {
    let (policy, notes) =
        import("GROUP g a\nGROUP h b\nMAX 5 cad GROUP g\nMAX 2 cad GROUP ALL_GROUPS");
    assert_eq!(notes, []);
    assert_eq!(
        ["a", "b", "c"].map(|user| limits(&policy, "cad", user)),
        [vec![5], vec![2], vec![]]
    );
}

#[test]
fn exceptions_cannot_multiply_without_limit() {
    let users: String = (0..1_001).map(|user| format!("MAX 2 cad USER u{user}\n")).collect();
    let text = users + &"MAX 1 cad USER *\n".repeat(1_001);
    assert!(convert(text.as_bytes()).unwrap_err()[0].message.contains("too many"));
}

#[test]
fn a_timeout_replaces_timeoutall_for_its_feature() {
    let (policy, _) = import("TIMEOUT cad 7200\nTIMEOUT 105 0\nTIMEOUTALL 1800");
    let found = ["cad", "105", "fem"].map(|name| ask(&policy, name, "a").idle_timeout_ms);
    assert_eq!(found, [Some(7_200_000), None, Some(1_800_000)]);
}

#[test]
fn low_water_and_versions_become_rules() {
    let (policy, notes) = import("BORROW_LOWWATER cad 3\nEXCLUDE cad:VERSION=2.000 USER a");
    assert_eq!(notes, [(2, Wider)]);
    assert!(ask(&policy, "cad", "b").rules.concat().contains("keeps 3 from being borrowed"));
    let found = ["1.0", "2.0", ""].map(|version| ask_in(&policy, "cad", "a", 1, version).allowed);
    assert_eq!(found, [true, false, false]);
}

#[test]
fn a_site_file_keeps_its_meaning_and_comments() {
    let (policy, notes) = import(SITE);
    assert_eq!(notes, [(12, Changed), (19, Changed), (20, Ignored)]);
    let allowed = ["ALICE", "jürgen", r"corp\carol", "eve ws-1", "eve pc 10.7.1.1"];
    check(&policy, "cad_pro", &allowed, &["bob", "eve", "Mary", "alice pc 192.168.3.9"]);
    check(&policy, "other", &["bob"], &["eve pc 192.168.3.9"]);
    let borrows = ["alice", "jürgen", "eve ws-1"].map(|it| ask(&policy, "cad_pro", it).may_borrow);
    assert_eq!(borrows, [true, false, false]);
    let rules = ask(&policy, "cad_pro", "alice").rules.concat();
    for says in ["reserves 2 for group design", "maximum of 3 for user alice", "borrowing to 2d"] {
        assert!(rules.contains(says), "{rules}");
    }
    assert!(policy.policy().source.contains("# Design office\n[groups.design]"));
}

#[test]
fn encodings_and_line_endings_do_not_matter() {
    let windows = format!("\u{feff}{}\u{1a}", SITE.replace('\n', " \r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [utf16, windows.into(), SITE.replace('\n', "\r").into()] {
        assert_eq!(import(saved), import(SITE));
    }
    let (policy, notes) = import(b"# B\xfcro\nEXCLUDE cad USER milo\x9a \\");
    assert_eq!(notes, [(2, Changed)]);
    check(&policy, "cad", &["milo"], &["miloš"]);
    let (policy, notes) = import(b"EXCLUDE cad USER \xc8\xe2\xe0\xed\xee\xe2\r\n");
    assert_eq!(notes, [(1, Changed)]);
    check(&policy, "cad", &["ivanov"], &["Иванов"]);
    let (policy, notes) = import(b"# B\xfcro\nEXCLUDE cad USER m\xc3\xbcller");
    assert_eq!(notes, []);
    check(&policy, "cad", &["muller"], &["müller"]);
    let (_, notes) = import(b"EXCLUDE cad USER dvo\xf8\xe1k");
    assert_eq!(notes, [(1, Wider)]);
}

#[test]
fn an_include_that_cannot_be_converted_still_closes_the_product() {
    for rest in ["PROJECT p", "DISPLAY :0", "GROUP missing", "INTERNET 10.1-5.*.*", "USER", ""] {
        let (policy, notes) = import(format!("INCLUDE cad {rest}"));
        assert_eq!(notes, [(1, Changed)], "{rest}");
        check(&policy, "cad", &[], &["alice"]);
    }
}

#[test]
fn every_lost_restriction_is_reported_as_wider() {
    for line in [
        "EXCLUDE cad PROJECT p",
        "EXCLUDE cad GROUP missing",
        "EXCLUDE cad USER a b",
        "EXCLUDE cad USER a,b",
        "EXCLUDE cad USER \"a",
        "EXCLUDE cad HOST 10.0.0.1-9",
        "EXCLUDE cad HOST *.example.com",
        "MAX 1 cad HOST_GROUP h\nHOST_GROUP h a b?.example.com",
        "EXCLUD cad USER a",
        "INCLUDE c++ USER a",
        "INCLUDE cad:VERSION=2.0 USER a",
        "MAX many cad USER a",
        "RESERVE 1 cad PROJECT p",
        "BORROW_LOWWATER cad some",
        "EXCLUDE cad:VERSION=2.0 USER a",
        "GROUP g a \\\nEXCLUDE cad USER b",
        "GROUP g a \\\nexclude cad user b",
        "RESERVE 1 cad:SIGN=AB USER a",
        "INCLUDE cad USER A",
    ] {
        assert_eq!(import(format!("GROUP first a\n{line}")).1, [(2, Wider)], "{line}");
    }
}

#[test]
fn two_spellings_of_a_user_are_wider_only_if_their_rights_differ() {
    for (text, impact) in [
        ("INCLUDE cad USER Ann\nINCLUDE fem USER ann", Wider),
        ("GROUP a Ann\nGROUP b ann", Wider),
        ("INCLUDE cad USER Ann\nINCLUDE cad USER ann", Changed),
        ("GROUP a ann Ann\nGROUP b Ann ann max", Changed),
        ("EXCLUDE cad USER Ann\nEXCLUDE fem USER ann", Changed),
        ("GROUP a Ann\nGROUP b ann\nGROUPCASEINSENSITIVE ON", Changed),
    ] {
        assert_eq!(import(text).1, [(2, impact)], "{text}");
    }
}

#[test]
fn a_comment_in_a_group_is_wider_only_where_the_group_is_restricted() {
    let group = "GROUP g a #b c\n";
    assert_eq!(import(format!("{group}INCLUDE cad GROUP g")).1, [(1, Changed)]);
    for line in ["EXCLUDE cad GROUP g", "MAX 1 cad GROUP g", "MAX 1 cad GROUP ALL_GROUPS"] {
        assert_eq!(import(format!("{group}{line}")).1, [(1, Changed), (2, Wider)], "{line}");
    }
}

#[test]
fn a_full_host_name_also_matches_a_client_that_sends_the_short_one() {
    let (ws1, others) = (["a ws1", "a ws1.example.com"], ["a ws2", "a ws2.example.com"]);
    for who in ["HOST ws1.example.com", "HOST_GROUP g\nHOST_GROUP g ws1.example.com"] {
        let (policy, notes) = import(format!("INCLUDE cad {who}"));
        assert_eq!(notes, [(1, Wider)]);
        check(&policy, "cad", &ws1, &others);
        let (policy, notes) = import(format!("EXCLUDE cad {who}"));
        assert_eq!(notes, [(1, Changed)]);
        check(&policy, "cad", &others, &ws1);
        for (directive, impact) in [("RESERVE 1", Wider), ("MAX 1", Changed)] {
            let (policy, notes) = import(format!("{directive} cad {who}"));
            assert_eq!(notes, [(1, impact)]);
            assert_eq!(policy.decide(&crate::who("a ws1"), &product("cad")).rules.len(), 1);
        }
    }
}

#[test]
fn a_domain_pattern_is_reported_and_admits_no_other_host() {
    let (policy, notes) = import("INCLUDE cad HOST *.example.com");
    assert_eq!(notes, [(1, Changed)]);
    check(&policy, "cad", &["a ws1.example.com"], &["a ws1", "a ws1.example.org"]);
}

#[test]
fn a_maximum_for_a_pattern_counts_each_name_separately() {
    for (target, key, impact) in [
        ("user *", "ann", None),
        ("USER all_users", "ann", None),
        ("HOST *", "ws1", None),
        ("USER a*", "ann", Some(Wider)),
        ("HOST ws?", "ws1", Some(Wider)),
        ("GROUP g", "", None),
    ] {
        let (policy, notes) = import(format!("GROUP g a*\nMAX 2 sim {target}"));
        assert_eq!(notes, Vec::from_iter(impact.map(|it| (2, it))), "{target}");
        let maximums = policy.decide(&who("ann ws1"), &product("sim")).maximums;
        assert_eq!((maximums[0].seats, maximums[0].key.as_str()), (2, key), "{target}");
    }
}

#[test]
fn reservations_add_up_or_are_reported() {
    let first = "GROUP g a b\nRESERVE 2 cad GROUP g\nRESERVE 3";
    let (policy, notes) = import(format!("{first} CAD GROUP g"));
    assert_eq!(notes, []);
    assert!(ask(&policy, "cad", "a").rules.concat().contains("reserves 5 for group g"));
    for apart in ["cad USER c", "fem USER a"] {
        assert_eq!(import(format!("{first} {apart}")).1, [], "{apart}");
    }
    for who in ["USER a", "USER a*", "HOST ws", "INTERNET 10.*.*.*"] {
        assert_eq!(import(format!("{first} cad {who}")).1, [(3, Wider)], "{who}");
    }
}

#[test]
fn a_directive_lost_to_a_backslash_is_reported() {
    assert_eq!(import("DEBUGLOG C:\\logs\\\nexclude cad USER a").1, [(1, Wider), (1, Ignored)]);
    assert_eq!(import("GROUP g a\nEXCLUDE cad \\\nGROUP g").1, []);
}

#[test]
fn qualified_features_name_their_product() {
    for feature in ["cad:VERSION=R2", "\"cad asset_info=17\"", "cad:SIGN=\"00AB 12:CD\""] {
        let (policy, notes) = import(format!("EXCLUDE {feature} USER a"));
        assert_eq!(notes, [(1, Changed)]);
        check(&policy, "cad", &["b"], &["a"]);
    }
}

#[test]
fn includeall_closes_every_product() {
    let (policy, _) = import("INCLUDEALL USER a\nINCLUDE cad USER b\nEXCLUDE fem USER a");
    check(&policy, "cad", &["a", "b"], &["c"]);
    check(&policy, "fem", &[], &["a", "b"]);
}

#[test]
fn a_license_file_is_refused() {
    assert!(convert(b"SERVER host ANY 27000\nVENDOR cad\n").is_err());
}

#[test]
fn a_group_name_is_shortened_if_its_label_or_suffix_does_not_fit() {
    let name = "ä".repeat(64);
    let text = format!("GROUP {name} ann\nHOST_GROUP {name} ws1\nINCLUDE cad GROUP {name}\n");
    let source = flexnet::Source { name: "a.opt", bytes: text.as_bytes(), ..Default::default() };
    for files in 1..=2 {
        let imported = flexnet::import(&vec![source; files], &[]).unwrap().policy;
        assert_eq!(imported.groups.len(), 2 * files);
        crate::check(&crate::compile(&imported.source), "cad", &["ann pc"], &["bob ws1"]);
    }
}

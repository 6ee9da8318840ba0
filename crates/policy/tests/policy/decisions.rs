//! Matching and precedence.

use std::sync::Arc;

use policy::{Compiled, Context, Who};

use crate::{EXAMPLE, ask, check, compile, product, who};

#[test]
fn an_allow_rule_closes_its_product_and_deny_beats_it() {
    let (policy, guest) = (compile(EXAMPLE), "alice pc 192.168.99.4");
    check(&policy, "cad-pro", &["alice", "student-7", "eve render01"], &["eve", guest]);
    check(&policy, "other", &["eve"], &[guest]);
    assert!(ask(&policy, "cad-pro", guest).reason.contains("\"guest network\" (policy line 25)"));
    let farm = Who { subject: "app:render-farm", ..Who::default() };
    assert_eq!(policy.groups_of(&farm), ["farm"]);
}

#[test]
fn an_empty_list_matches_nobody_and_no_list_everyone() {
    check(&compile("[[allow]]\nusers = []"), "cad", &[], &["alice"]);
    check(&compile("[[deny]]\nusers = []"), "cad", &["alice"], &[]);
    check(&compile("[[deny]]\nproducts = 'CAD'"), "cad", &[], &["alice"]);
}

#[test]
fn names_ignore_case_and_may_have_wildcards() {
    let policy = compile(
        "[[allow]]\nusers = ['Jürgen', 'a*ab', '*-ext', '*mid*', 'x?']\nhosts = ['ws7', '*.lab']",
    );
    let allowed =
        ["JÜRGEN", "aab", "aaabab", "é-EXT", "mid", "xé", "u WS7.example.com", "u a.b.lab"];
    check(
        &policy,
        "cad",
        &allowed,
        &["ab", "aaba", "x", "xyz", "ééé", "*", "u ws77", "u a.lab.com"],
    );
}

#[test]
fn subnets_match_both_address_families() {
    let policy =
        compile("[[allow]]\nsubnets = ['10.1.0.0/17', '172.*.3.*', '192.0.2.1', 'fd00::/64']");
    let allowed = ["u m 10.1.127.1", "u m ::ffff:10.1.0.1", "u m 172.9.3.4", "u m fd00::9"];
    let denied =
        ["u m", "u m 10.1.128.1", "u m 172.9.4.4", "u m 192.0.2.2", "u m 1::ffff:10.1.0.1"];
    check(&policy, "cad", &allowed, &denied);
}

#[test]
fn a_directory_name_is_never_a_pattern() {
    let mut policy = policy::parse("[groups.g]\nldap = 'g'\n[[allow]]\ngroups = 'g'").unwrap().0;
    policy.directory.insert("g".into(), vec!["*".into(), "Bob".into()]);
    check(&Compiled::new(Arc::new(policy), Default::default()), "cad", &["bob"], &["eve"]);
}

#[test]
fn borrowing_and_authentication_have_their_own_rules() {
    let (policy, cad) = (compile(EXAMPLE), product("cad-pro"));
    let borrow = |user, days: u64| {
        let decision = policy.decide(&who(user), &cad);
        policy.check(&decision, &cad, Some(days * 86_400_000)).map_err(|why| why.to_string())
    };
    assert_eq!(borrow("alice", 3), Ok(()));
    assert!(borrow("alice", 4).unwrap_err().contains("to 3d"));
    assert!(borrow("student-1", 1).unwrap_err().contains("not permitted"));
    check(&policy, "solver", &[], &["alice"]);
    let proved = Who { user_authenticated: true, ..who("alice") };
    assert!(policy::explain(&policy, &proved, &product("solver"), Context::default()).allowed);
}

#[test]
fn every_maximum_counts_once_and_the_highest_priority_wins() {
    let policy = compile(&format!("{EXAMPLE}[[priority]]\ngroups = 'students'\nlevel = -3"));
    let decision = policy.decide(&who("Student-1 render01 10.20.0.1"), &product("cad-pro"));
    let maximums: Vec<_> = decision.maximums.iter().map(|it| (it.seats, &*it.key)).collect();
    assert_eq!((maximums, decision.priority), (vec![(20, ""), (1, "student-1")], -3));
}

#[test]
fn a_rule_names_a_user_of_the_sites_domains_in_any_spelling() {
    let policy = compile(
        r"user_domains = ['corp.test', 'OLD']
        [groups.staff]
        users = ['CORP\ann', 'bob', 'OLD\student-*', 'eve@partner.test']
        [[allow]]
        groups = ['staff']",
    );
    let own = ["ann", r"old\Ann", "bob@corp.test", "student-1@corp.test", "eve@partner.test"];
    check(&policy, "cad", &own, &["ann@partner.test", "student-1@partner.test", "eve", "OLD"]);
    assert_eq!(policy.groups_of(&who("corp.test")), [""; 0]);
    for wrong in ["'@corp.test'", "'*'", "'a,b'", "''", "7"] {
        assert!(policy::parse(&format!("user_domains = [{wrong}]")).is_err(), "{wrong}");
    }
}

#[test]
fn user_domains_below_a_heading_is_refused_with_the_remedy() {
    for table in ["[groups]\n", "[groups.staff]\nusers = 'ann'", "[[allow]]\nusers = 'ann'"] {
        let problems = policy::parse(&format!("{table}\nuser_domains = ['corp.test']"));
        let problems = problems.expect_err("refused");
        assert_eq!((problems.len(), problems[0].line), (1, 3), "{problems:?}");
        assert!(problems[0].message.contains("move it to the top of the file"), "{problems:?}");
    }
}

//! Errors, warnings and differences.

use policy::{Policy, parse};

use crate::EXAMPLE;

#[test]
fn an_error_names_its_line_and_remedy() {
    for (text, line, says) in [
        ("\n[[alow]]\nusers = 'a'", 2, "did you mean \"allow\""),
        ("[[allow]]\nuser = 'a'", 2, "did you mean \"users\""),
        ("[groups.design]\n[[deny]]\ngroups = [\n'desing']", 4, "did you mean \"design\""),
        ("[[deny]]\ngroups = 'x'", 2, "define [groups."),
        ("[[max]]\nseats = 1\n[[max]]\nusers = 'a'", 3, "no `seats`"),
        ("[[max]]\nseats = -1", 2, "from 0 to 1000000"),
        ("[[max]]\nseats = 1\nper = 'team'", 3, "\"user\" or \"machine\""),
        ("[[reserve]]\nseats = 1\nproducts = 'a'", 1, "who the seats are for"),
        ("[[reserve]]\nseats = 1\nusers = 'a'", 1, "no `products`"),
        ("[[deny]]\nproducts = []", 2, "leave it out"),
        ("[[deny]]", 1, "empty"),
        ("[[deny]]\nusers = 'a, b'", 2, "write a list"),
        ("[[deny]]\nusers = \"a\\nb\"", 2, "control characters"),
        ("[[deny]]\nusers = \"CORP\\alice\"", 2, "single quotes"),
        ("[[deny]]\nhosts = '10.0.0.1'", 2, "`subnets`"),
        ("[[deny]]\nsubnets = '10.0.0.0/33'", 2, "not a subnet"),
        ("[deny]\nusers = 'a'\n[deny]", 3, "double brackets"),
        ("[[idle]]\ntimeout = 900", 2, "with its unit"),
        ("[[idle]]\ntimeout = '30M'", 2, "with its unit"),
        ("[[idle]]\ntimeout = '1h'\nonly_if_waiting = 'yes'", 3, "true or false"),
        ("[[max_ttl]]\nttl = '2d'", 2, "from 1s to 1d"),
        ("[[min_ttl]]\nttl = '2h'", 2, "from 1s to 1h"),
        ("[[deny]]\nexcept = ['jan']", 2, "except = {"),
        ("[[deny]]\nexcept.user = 'jan'", 2, "did you mean \"users\""),
        ("[[deny]]\nvendor = 'acme'", 2, "firm code"),
        ("[[deny]]\nproducts = 'a'\nvendor = 1", 3, "remove one"),
        ("[[deny]]\nversions = '3..2'", 2, "not a version"),
        ("[[priority]]\nlevel = 1\nversions = '3'", 3, "all versions"),
        ("time_zone = 'Mars/Base'", 1, "Europe/Berlin"),
        ("[[deny]]\ntime_zone = 'UTC'", 2, "top of the file"),
        ("#\r\nINCLUDE cad USER a", 2, "trine policy import"),
    ] {
        let problem = &parse(text).unwrap_err()[0];
        assert!(problem.line == line && problem.message.contains(says), "{text}: {problem}");
    }
}

#[test]
fn limits_are_enforced() {
    assert_eq!(parse(&"[[deny]]\n".repeat(99)).unwrap_err().len(), 50);
    for (text, says) in [
        ("#".repeat(policy::SOURCE_BYTES_MAX + 1), "larger than"),
        ("[[max]]\nseats = 1\n".repeat(10_001), "10001 rules"),
        (format!("[[deny]]\nusers = {:?}", ["a*"; 1_001]), "1001 patterns"),
        (format!("deny = {}", "[".repeat(100_000)), "invalid TOML"),
    ] {
        assert!(parse(&text).unwrap_err()[0].message.contains(says), "{says}");
    }
}

#[test]
fn warnings_cover_products_capacity_and_unsynced_groups() {
    let policy = parse(&EXAMPLE.replace("# ldap", "ldap")).unwrap().0;
    let capacities = [("cad-pro".into(), Some(3)), ("solver2".into(), None)].into();
    let found = policy::warnings(&policy, &Policy::default(), &capacities);
    assert_eq!(found.len(), 3);
    for (warning, says) in found.iter().zip(["policy sync", "capacity is 3", "\"solver2\""]) {
        assert!(warning.message.contains(says), "{warning}");
    }
}

#[test]
fn line_endings_make_no_difference() {
    let windows = EXAMPLE.replace('\n', "\r\n");
    assert_eq!(parse(&windows), parse(EXAMPLE));
    assert_eq!(policy::diff(EXAMPLE, &windows), "");
    assert_eq!(policy::diff("a\nb\n", "a\nc\n"), "@@ -1,2 +1,2 @@\n a\n-b\n+c\n");
}

//! The rules and keys of feature level 3.

use ledger::level::Level;
use license::product::{FirmCode, Version};
use policy::{Compiled, Context, Explanation, Policy};

use crate::{EXAMPLE, ask, check, compile, product, who};

pub(crate) fn ask_in(
    policy: &Compiled,
    name: &str,
    user: &str,
    firm: u32,
    version: &str,
) -> Explanation {
    let (vendor, version) = (Some(FirmCode(firm)), Version::parse(version).ok());
    policy::explain(
        policy,
        &who(user),
        &product(name),
        Context { vendor, version, borrowed: false },
    )
}

#[test]
fn the_shortest_matching_timeout_and_ttl_apply() {
    let policy = compile(
        "[groups.sim]\nusers = 'sam'
        [[idle]]\ntimeout = '4h'\nexcept = { groups = ['sim'], products = ['solver'] }
        [[idle]]\nproducts = 'cad'\ntimeout = '30m'\nonly_if_waiting = true
        [[max_ttl]]\nttl = '1h'
        [[max_ttl]]\nusers = 'ann'\nttl = '10m'
        [[show_holders]]\nproducts = 'cad'",
    );
    let minutes = |name, user| {
        let it = ask(&policy, name, user);
        let times = [it.idle_timeout_ms, it.idle_timeout_if_waiting_ms, it.max_ttl_ms];
        (times.map(|millis| millis.unwrap_or(0) / 60_000), it.may_list_holders)
    };
    assert_eq!(minutes("cad", "ann"), ([240, 30, 10], true));
    assert_eq!(minutes("cad", "sam"), ([0, 30, 60], true));
    assert_eq!(minutes("fem", "bob"), ([240, 240, 60], false));
    assert_eq!(minutes("solver", "bob"), ([0, 0, 60], false));
}

#[test]
fn an_allow_rule_closes_only_its_vendor_and_versions() {
    let policy = compile("[[allow]]\nusers = 'ann'\nvendor = 7\nversions = ['2', '4.1..']");
    for (version, is_closed) in
        [("1.9", false), ("2.7", true), ("4.0", false), ("5", true), ("", true)]
    {
        assert!(ask_in(&policy, "cad", "ann", 7, version).allowed);
        assert_eq!(ask_in(&policy, "cad", "bob", 7, version).allowed, !is_closed, "{version}");
        assert!(ask_in(&policy, "cad", "bob", 8, version).allowed);
    }
    let rules = ask_in(&policy, "cad", "ann", 7, "2").rules.concat();
    assert!(rules.ends_with("(vendor 7, version 2, version 4.1..)"), "{rules}");
}

#[test]
fn an_exception_to_an_allow_rule_leaves_the_product_closed() {
    let policy =
        compile("[[allow]]\nusers = 'a*'\nexcept = { hosts = 'kiosk', products = 'free' }");
    check(&policy, "cad", &["ann ws"], &["ann kiosk", "bob ws"]);
    check(&policy, "free", &["ann kiosk", "bob ws"], &[]);
}

#[test]
fn overridden_timeouts_and_restricted_versions_are_reported() {
    let text = "[[idle]]\ntimeout = '1h'\n[[idle]]\nusers = 'sam'\ntimeout = '8h'";
    let lines = |text: &str| {
        let found =
            policy::warnings(&policy::parse(text).unwrap().0, &Policy::default(), &[].into());
        Vec::from_iter(found.iter().map(|warning| warning.line))
    };
    assert_eq!(lines(text), [3]);
    assert_eq!(lines("[[deny]]\nversions = '..2'"), [1]);
    assert!(lines(&text.replace("'1h'", "'1h'\nexcept.users = 'sam'")).is_empty());
}

#[test]
fn only_new_keys_need_a_higher_level() {
    assert_eq!(policy::parse(EXAMPLE).unwrap().0.level(), Level::TWO);
    let all_keys = EXAMPLE.replace("#> ", "");
    assert_eq!(policy::parse(&all_keys).unwrap().0.level(), Level::FOUR);
    let with_all = policy::parse(&all_keys.replace("[[min_ttl]]\nttl = \"5m\"", "")).unwrap().0;
    assert_eq!((with_all.level(), with_all.time_zone()), (Level::THREE, Some("Europe/Berlin")));
}

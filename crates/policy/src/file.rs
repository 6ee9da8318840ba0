//! The policy file's format.

use std::ops::RangeInclusive;

use common::dates::{parse_duration, parse_short_duration, show_millis};
use common::text::parse_product;
use ledger::policy::{
    Conditions, Effect, Group, Members, NAME_BYTES_MAX, Per, Policy, Rule, RuleLicenses,
    SOURCE_BYTES_MAX, is_valid_name,
};
use ledger::time::Ttl;
use license::product::{FirmCode, LicenseId, ProductName};
use toml::Spanned;
use toml::de::DeTable;

use crate::reader::{Problem, Reader, SETTINGS, Value, items, misplaced, quoted, suggest};
use crate::{subnet, versions};

pub(crate) const SEATS_MAX: i64 = 1_000_000;
const LDAP_NAME_BYTES_MAX: usize = 1_024;
const IDLE_MS_MAX: u64 = 30 * 86_400_000;
const RULE_KEYS: &[&str] =
    &["name", "products", "licenses", "vendor", "versions", "groups", "except"];
const MEMBER_KEYS: &[&str] = &["users", "hosts", "subnets", "credentials"];

/// A kind of rule: its table, its own keys, and how to read them.
struct Kind(&'static str, &'static [&'static str], fn(&mut Reader, &Value<'_>) -> Option<Effect>);

const KINDS: [Kind; 15] = [
    Kind("allow", &[], |_, _| Some(Effect::Allow)),
    Kind("deny", &[], |_, _| Some(Effect::Deny)),
    Kind("reserve", &["seats"], reserve),
    Kind("max", &["seats", "per", "borrowed"], maximum),
    Kind("priority", &["level"], priority),
    Kind("allow_borrow", &[], |_, _| Some(Effect::AllowBorrow)),
    Kind("deny_borrow", &[], |_, _| Some(Effect::DenyBorrow)),
    Kind("max_borrow", &["period"], maximum_borrow),
    Kind("require", &["authenticated"], require),
    Kind("require_project", &[], |_, _| Some(Effect::RequireProject)),
    Kind("idle", &["timeout", "only_if_waiting"], idle),
    Kind("max_ttl", &["ttl"], maximum_ttl),
    Kind("min_ttl", &["ttl"], minimum_ttl),
    Kind("show_holders", &[], |_, _| Some(Effect::ShowHolders)),
    Kind("unborrowable", &["seats"], unborrowable),
];

/// Parses and validates a policy file. Returns the policy, whose LDAP groups are empty, and the
/// licenses that its rules name.
///
/// # Errors
/// Up to 50 problems, in line order.
pub fn parse(text: &str) -> Result<(Policy, RuleLicenses), Vec<Problem>> {
    let whole_file = |message| vec![Problem { line: 0, message }];
    if text.len() > SOURCE_BYTES_MAX {
        return Err(whole_file(format!(
            "the policy is larger than {SOURCE_BYTES_MAX} bytes; use wildcards or LDAP groups"
        )));
    }
    let source = text.trim_start_matches(input::BOM).replace("\r\n", "\n");
    let mut reader = Reader::new(&source);
    let (groups, rules) = match DeTable::parse(&source) {
        Ok(document) => read(&mut reader, document.get_ref()),
        Err(error) => {
            let line = reader.line(&Spanned::new(error.span().unwrap_or_default(), ()));
            let hint = syntax_hint(source.lines().nth(line as usize - 1).unwrap_or_default());
            let message = format!("invalid TOML: {:.200}{hint}", error.message());
            return Err(vec![Problem { line, message }]);
        }
    };
    if !reader.problems.is_empty() {
        reader.problems.sort_by_key(|problem| problem.line);
        return Err(reader.problems);
    }
    let (rules, licenses): (_, Vec<_>) = rules.into_iter().unzip();
    let licenses = (0..).zip(licenses).filter(|(_, ids)| !ids.is_empty()).collect();
    let policy = Policy { source, groups, rules, ..Policy::default() };
    policy.validate().and(policy.validate_licenses(&licenses)).map_err(whole_file)?;
    Ok((policy, licenses))
}

fn syntax_hint(line: &str) -> &'static str {
    if line.split_whitespace().next().is_some_and(crate::flexnet::is_keyword) {
        "; convert a FlexNet or RLM options file with `trine policy import`"
    } else if line.contains(['\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}', '\u{a0}']) {
        "; replace typographic quotes and no-break spaces with plain ones"
    } else if line.contains('\\') {
        r"; put a name with a backslash in single quotes, as in 'CORP\alice'"
    } else if KINDS.iter().any(|kind| line.starts_with(&format!("[{}]", kind.0))) {
        "; begin each rule with double brackets, as in [[allow]]"
    } else {
        ""
    }
}

fn read(reader: &mut Reader, document: &DeTable<'_>) -> (Vec<Group>, Vec<(Rule, Vec<LicenseId>)>) {
    reader.check_keys(document, &[&["groups"], SETTINGS, &KINDS.map(|kind| kind.0)].concat());
    let named = document.get("groups").map(|value| groups(reader, value)).unwrap_or_default();
    let groups: Vec<Group> = settings(reader, document).into_iter().chain(named).collect();
    let names: Vec<&str> = groups.iter().map(|group| group.name.as_str()).collect();
    let mut rules = Vec::new();
    for kind in &KINDS {
        for table in document.get(kind.0).into_iter().flat_map(items) {
            let licenses = licenses(reader, kind.0, table);
            rules.extend(rule(reader, kind, table, &names).map(|rule| (rule, licenses)));
        }
    }
    rules.sort_by_key(|(rule, _)| rule.line);
    (groups, rules)
}

fn settings(reader: &mut Reader, document: &DeTable<'_>) -> Option<Group> {
    let domain = |text: &str| match text.contains(['@', '\\', '*', '?', ',']) {
        true => Err(format!("{} is not a domain; write [\"corp.test\", \"CORP\"]", quoted(text))),
        false => name(text),
    };
    let zone = |text: &str| match common::dates::time_zone(text) {
        // A node may run without any tzdata.
        Err(why) if !jiff::tz::db().is_definitively_empty() => Err(why),
        _ => name(text),
    };
    let list = |key| document.get(key).into_iter().flat_map(items);
    // See `Group::settings`.
    let members = Members {
        users: list("user_domains").filter_map(|value| reader.text(value, domain)).collect(),
        hosts: Vec::from_iter(document.get("time_zone").and_then(|value| reader.text(value, zone))),
        subjects: list("projects").filter_map(|value| reader.text(value, name)).collect(),
        subnets: list("anonymous_subnets")
            .filter_map(|value| reader.text(value, subnet::parse))
            .collect(),
    };
    (members != Members::default()).then(|| Group { members, ..Group::default() })
}

/// The groups, sorted by name.
fn groups(reader: &mut Reader, value: &Value<'_>) -> Vec<Group> {
    let form = "a table such as [groups.NAME], followed by users = [...]";
    let mut groups = Vec::new();
    for (key, value) in reader.expect(value, value.get_ref().as_table(), form).into_iter().flatten()
    {
        if let Err(message) = name(key.get_ref()) {
            reader.report(key, message);
            continue;
        }
        if SETTINGS.contains(&key.get_ref().as_ref()) && value.get_ref().as_table().is_none() {
            reader.report(key, misplaced(key.get_ref()));
            continue;
        }
        if let Some(table) = reader.expect(value, value.get_ref().as_table(), form) {
            reader.check_keys(table, &[MEMBER_KEYS, &["ldap"]].concat());
        }
        groups.push(Group {
            name: key.get_ref().to_string(),
            line: reader.line(key),
            members: members(reader, value),
            ldap: value.get_ref().get("ldap").and_then(|value| reader.text(value, ldap_name)),
        });
    }
    groups.sort_by(|a, b| a.name.cmp(&b.name));
    groups
}

fn rule(reader: &mut Reader, kind: &Kind, value: &Value<'_>, groups: &[&str]) -> Option<Rule> {
    let Kind(heading, own_keys, effect) = *kind;
    let form = format!("a table that begins with [[{heading}]]");
    let table = reader.expect(value, value.get_ref().as_table(), &form)?;
    reader.check_keys(table, &[RULE_KEYS, MEMBER_KEYS, own_keys].concat());
    // These need no key to apply to everyone.
    if table.is_empty() && !matches!(heading, "show_holders" | "require_project") {
        reader.report(value, "this rule is empty; add products or requesters, or remove it");
    }
    if let Some(products) = table.get("products").filter(|products| items(products).is_empty()) {
        reader.report(products, "`products` is empty; leave it out to cover every product");
    }
    if let Some(versions) = table.get("versions")
        && matches!(heading, "priority" | "show_holders")
    {
        reader
            .report(versions, format!("[[{heading}]] applies to all versions; remove `versions`"));
    }
    Some(Rule {
        name: table.get("name").and_then(|value| reader.text(value, name)).unwrap_or_default(),
        line: reader.line(value),
        products: reader.list(value, "products", product),
        everyone: !names_requesters(value),
        groups: reader.list(value, "groups", |name| group(name, groups)),
        members: members(reader, value),
        conditions: conditions(reader, value, groups),
        effect: effect(reader, value)?,
    })
}

fn licenses(reader: &mut Reader, heading: &str, rule: &Value<'_>) -> Vec<LicenseId> {
    let get = |key: &str| rule.get_ref().get(key);
    let Some(value) = get("licenses") else { return Vec::new() };
    let excepts_products = get("except").is_some_and(|it| it.get_ref().get("products").is_some());
    let other = ["products", "vendor", "versions"].into_iter().find(|key| get(key).is_some());
    if !matches!(heading, "allow" | "deny") {
        let remedy = "to keep a license for some requesters, name it in an [[allow]] rule";
        reader.report(value, format!("[[{heading}]] applies to whole products; {remedy}"));
    } else if let Some(key) = other.or(excepts_products.then_some("except.products")) {
        reader
            .report(value, format!("`licenses` already says what the rule covers; remove `{key}`"));
    } else if items(value).is_empty() {
        reader.report(value, "`licenses` is empty; add an id from `trine license list`");
    }
    let mut ids =
        reader.list(rule, "licenses", |id| LicenseId::parse(id).map_err(|why| why.to_string()));
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// `None` if the rule has none, so that it stays valid at level 2.
fn conditions(reader: &mut Reader, rule: &Value<'_>, groups: &[&str]) -> Option<Box<Conditions>> {
    let get = |key: &str| rule.get_ref().get(key);
    let mut found = Conditions {
        vendor: get("vendor").and_then(|value| vendor(reader, value)),
        versions: reader.list(rule, "versions", versions::parse),
        borrowed: reader.flag(rule, "borrowed"),
        ..Conditions::default()
    };
    if let Some(versions) = get("versions").filter(|versions| items(versions).is_empty()) {
        reader.report(versions, "`versions` is empty; leave it out to cover every version");
    }
    if let Some(except) = get("except") {
        let form = "a table, as in except = { users = [\"jan\"] }";
        let table = reader.expect(except, except.get_ref().as_table(), form)?;
        reader.check_keys(table, &[&["products", "groups"], MEMBER_KEYS].concat());
        found.except_products = reader.list(except, "products", product);
        found.except_groups = reader.list(except, "groups", |name| group(name, groups));
        found.except = members(reader, except);
    }
    let excepted = get("except").and_then(|except| except.get_ref().get("products"));
    if let Some(value) = get("vendor").or(excepted).filter(|_| get("products").is_some()) {
        reader.report(
            value,
            "`vendor` and `except.products` are for rules without `products`; remove one",
        );
    }
    (found != Conditions::default()).then(|| Box::new(found))
}

fn vendor(reader: &mut Reader, value: &Value<'_>) -> Option<FirmCode> {
    let what =
        "the vendor's firm code, unquoted: the first number of an id in `trine license list`";
    reader.expect(value, value.get_ref().as_integer(), what)?;
    reader.number(value, 0..=u32::MAX.into()).map(FirmCode)
}

fn group(name: &str, groups: &[&str]) -> Result<u32, String> {
    groups.binary_search(&name).map(|index| index as u32).map_err(|_| {
        let remedy = suggest(name, groups);
        let remedy = remedy.unwrap_or_else(|| format!("define [groups.{}]", quoted(name)));
        format!("unknown group {}; {remedy}", quoted(name))
    })
}

fn product(name: &str) -> Result<ProductName, String> {
    match name {
        "*" => Err("leave `products` out to cover every product".to_owned()),
        _ => parse_product(name).map_err(|error| error.to_string()),
    }
}

fn names_requesters(rule: &Value<'_>) -> bool {
    MEMBER_KEYS.iter().chain(&["groups"]).any(|key| rule.get_ref().get(*key).is_some())
}

fn members(reader: &mut Reader, table: &Value<'_>) -> Members {
    let one = |text: &str| match text.contains(',') {
        true => Err(format!("{} contains a comma; write a list: [\"a\", \"b\"]", quoted(text))),
        false => name(text),
    };
    let host = |text: &str| match subnet::parse(text) {
        Ok(_) => Err(format!("{} is an address; move it to `subnets`", quoted(text))),
        Err(_) => one(text),
    };
    Members {
        users: reader.list(table, "users", one),
        hosts: reader.list(table, "hosts", host),
        subjects: reader.list(table, "credentials", |text| name(&subject(&name(text)?))),
        subnets: reader.list(table, "subnets", subnet::parse),
    }
}

/// The subject of a credential: an application's, unless the name begins with `op:`.
pub fn subject(credential: &str) -> String {
    let credential = &input::escape_name(credential);
    match credential.split_once(':') {
        Some(("app" | "op", _)) => credential.to_owned(),
        _ => format!("app:{credential}"),
    }
}

pub(crate) fn name(text: &str) -> Result<String, String> {
    let visible = common::text::without_invisible(text);
    if is_valid_name(&visible) && visible.trim() == visible {
        return Ok(visible.into_owned());
    }
    Err(format!(
        "{} is not a valid name; use 1 to {NAME_BYTES_MAX} bytes without control characters or outer spaces",
        quoted(text)
    ))
}

fn ldap_name(text: &str) -> Result<String, String> {
    if (1..=LDAP_NAME_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control) {
        return Ok(text.to_owned());
    }
    Err(format!("expected the LDAP group's cn or DN, in 1 to {LDAP_NAME_BYTES_MAX} bytes"))
}

fn reserve(reader: &mut Reader, rule: &Value<'_>) -> Option<Effect> {
    reader.required(rule, "products");
    if !names_requesters(rule) {
        reader.report(rule, "say who the seats are for: add groups, users, hosts or subnets");
    }
    let seats = reader.required(rule, "seats")?;
    reader.number(seats, 1..=SEATS_MAX).map(Effect::Reserve)
}

fn maximum(reader: &mut Reader, rule: &Value<'_>) -> Option<Effect> {
    let per = match rule.get_ref().get("per") {
        Some(value) => reader.text(value, user_or_machine)?,
        None => Per::Rule,
    };
    let seats = reader.required(rule, "seats")?;
    Some(Effect::Maximum(reader.number(seats, 0..=SEATS_MAX)?, per))
}

fn priority(reader: &mut Reader, rule: &Value<'_>) -> Option<Effect> {
    let level = reader.required(rule, "level")?;
    reader.number(level, -1_000..=1_000).map(Effect::Priority)
}

fn maximum_borrow(reader: &mut Reader, rule: &Value<'_>) -> Option<Effect> {
    let period = reader.required(rule, "period")?;
    let period = reader.text(period, |text| {
        parse_duration(text).map_err(|_| "expected a period such as \"36h\" or \"7d\"".to_owned())
    })?;
    Some(Effect::MaximumBorrow(period.as_millis().try_into().unwrap_or(u64::MAX)))
}

fn idle(reader: &mut Reader, rule: &Value<'_>) -> Option<Effect> {
    let if_waiting = reader.flag(rule, "only_if_waiting");
    let timeout_ms = millis(reader, rule, "timeout", Ttl::MILLIS_MIN..=IDLE_MS_MAX)?;
    Some(Effect::Idle { timeout_ms, if_waiting })
}

fn maximum_ttl(reader: &mut Reader, rule: &Value<'_>) -> Option<Effect> {
    millis(reader, rule, "ttl", Ttl::MILLIS_MIN..=Ttl::MILLIS_MAX).map(Effect::MaximumTtl)
}

fn minimum_ttl(reader: &mut Reader, rule: &Value<'_>) -> Option<Effect> {
    let range = Ttl::MILLIS_MIN..=ledger::limits::MINIMUM_TTL_MILLIS_MAX;
    millis(reader, rule, "ttl", range).map(Effect::MinimumTtl)
}

fn unborrowable(reader: &mut Reader, rule: &Value<'_>) -> Option<Effect> {
    let seats = reader.required(rule, "seats")?;
    reader.number(seats, 1..=SEATS_MAX).map(Effect::Unborrowable)
}

/// A required duration.
fn millis(
    reader: &mut Reader,
    rule: &Value<'_>,
    key: &str,
    range: RangeInclusive<u64>,
) -> Option<u64> {
    let value = reader.required(rule, key)?;
    let (least, most) = (show_millis(*range.start()), show_millis(*range.end()));
    let what = format!("a time from {least} to {most} with its unit, such as \"30m\"");
    let duration = value.get_ref().as_str().and_then(|text| parse_short_duration(text).ok());
    let millis = duration.and_then(|duration| duration.as_millis().try_into().ok());
    reader.expect(value, millis.filter(|millis| range.contains(millis)), &what)
}

fn require(reader: &mut Reader, rule: &Value<'_>) -> Option<Effect> {
    let value = reader.required(rule, "authenticated")?;
    reader.expect(value, items(value).first(), "\"user\", \"machine\" or both")?;
    let named = reader.list(rule, "authenticated", user_or_machine);
    Some(Effect::Require {
        user: named.contains(&Per::User),
        machine: named.contains(&Per::Machine),
    })
}

fn user_or_machine(text: &str) -> Result<Per, String> {
    match text {
        "user" => Ok(Per::User),
        "machine" | "host" => Ok(Per::Machine),
        _ => Err(format!("expected \"user\" or \"machine\", found {}", quoted(text))),
    }
}

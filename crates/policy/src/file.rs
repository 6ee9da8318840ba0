//! The policy file's format.

use common::dates::parse_duration;
use common::text::parse_product;
use ledger::policy::{
    Effect, Group, Members, NAME_BYTES_MAX, Per, Policy, Rule, SOURCE_BYTES_MAX, is_valid_name,
};
use toml::Spanned;
use toml::de::DeTable;

use crate::reader::{MISPLACED_DOMAINS, Problem, Reader, Value, items, quoted, suggest};
use crate::subnet;

pub(crate) const SEATS_MAX: i64 = 1_000_000;
const LDAP_NAME_BYTES_MAX: usize = 1_024;
const MEMBER_KEYS: &[&str] = &["users", "hosts", "subnets", "credentials"];

/// A kind of rule: its table, its own keys, and how to read them.
struct Kind(&'static str, &'static [&'static str], fn(&mut Reader, &Value<'_>) -> Option<Effect>);

const KINDS: [Kind; 9] = [
    Kind("allow", &[], |_, _| Some(Effect::Allow)),
    Kind("deny", &[], |_, _| Some(Effect::Deny)),
    Kind("reserve", &["seats"], reserve),
    Kind("max", &["seats", "per"], maximum),
    Kind("priority", &["level"], priority),
    Kind("allow_borrow", &[], |_, _| Some(Effect::AllowBorrow)),
    Kind("deny_borrow", &[], |_, _| Some(Effect::DenyBorrow)),
    Kind("max_borrow", &["period"], maximum_borrow),
    Kind("require", &["authenticated"], require),
];

/// Parses and validates a policy file. Its LDAP groups are empty.
///
/// # Errors
/// Up to 50 problems, in line order.
pub fn parse(text: &str) -> Result<Policy, Vec<Problem>> {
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
    let policy = Policy { source, groups, rules, ..Policy::default() };
    policy.validate().map_err(whole_file)?;
    Ok(policy)
}

fn syntax_hint(line: &str) -> &'static str {
    if line.split_whitespace().next().is_some_and(crate::flexnet::is_keyword) {
        "; convert a FlexNet options file with `trine policy import`"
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

fn read(reader: &mut Reader, document: &DeTable<'_>) -> (Vec<Group>, Vec<Rule>) {
    reader.check_keys(
        document,
        &[&["groups", "user_domains"][..], &KINDS.map(|kind| kind.0)].concat(),
    );
    let named = document.get("groups").map(|value| groups(reader, value)).unwrap_or_default();
    let domains = document.get("user_domains").and_then(|value| user_domains(reader, value));
    let groups: Vec<Group> = domains.into_iter().chain(named).collect();
    let names: Vec<&str> = groups.iter().map(|group| group.name.as_str()).collect();
    let mut rules = Vec::new();
    for kind in &KINDS {
        let tables = document.get(kind.0).into_iter().flat_map(items);
        rules.extend(tables.filter_map(|table| rule(reader, kind, table, &names)));
    }
    rules.sort_by_key(|rule| rule.line);
    (groups, rules)
}

/// The site's domains, which the ledger stores as the users of an unnamed group.
fn user_domains(reader: &mut Reader, value: &Value<'_>) -> Option<Group> {
    let domain = |text: &str| match text.contains(['@', '\\', '*', '?', ',']) {
        true => Err(format!("{} is not a domain; write [\"corp.test\", \"CORP\"]", quoted(text))),
        false => name(text),
    };
    let users: Vec<_> = items(value).iter().filter_map(|it| reader.text(it, domain)).collect();
    let members = Members { users, ..Members::default() };
    let group = Group { line: reader.line(value), members, ..Group::default() };
    (!group.members.users.is_empty()).then_some(group)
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
        if key.get_ref() == "user_domains" && value.get_ref().as_table().is_none() {
            reader.report(key, MISPLACED_DOMAINS);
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
    reader.check_keys(table, &[&["name", "products", "groups"], MEMBER_KEYS, own_keys].concat());
    if table.is_empty() {
        reader.report(value, "this rule is empty; add products or requesters, or remove it");
    }
    if let Some(products) = table.get("products").filter(|products| items(products).is_empty()) {
        reader.report(products, "`products` is empty; leave it out to cover every product");
    }
    let group = |name: &str| {
        groups.binary_search(&name).map(|index| index as u32).map_err(|_| {
            let remedy = suggest(name, groups);
            let remedy = remedy.unwrap_or_else(|| format!("define [groups.{}]", quoted(name)));
            format!("unknown group {}; {remedy}", quoted(name))
        })
    };
    let product = |name: &str| match name {
        "*" => Err("leave `products` out to cover every product".to_owned()),
        _ => parse_product(name).map_err(|error| error.to_string()),
    };
    Some(Rule {
        name: table.get("name").and_then(|value| reader.text(value, name)).unwrap_or_default(),
        line: reader.line(value),
        products: reader.list(value, "products", product),
        everyone: !names_requesters(value),
        groups: reader.list(value, "groups", group),
        members: members(reader, value),
        effect: effect(reader, value)?,
    })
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
    match credential.split_once(':') {
        Some(("app" | "op", _)) => credential.to_owned(),
        _ => format!("app:{credential}"),
    }
}

pub(crate) fn name(text: &str) -> Result<String, String> {
    if is_valid_name(text) && text.trim() == text {
        return Ok(text.to_owned());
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

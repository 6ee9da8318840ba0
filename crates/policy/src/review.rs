//! What an operator should see before applying a policy.

use std::collections::BTreeMap;
use std::time::Duration;

use ledger::policy::{Effect, Policy, Rule};
use similar::TextDiff;

use crate::reader::{Problem, suggest};

/// The seats of each licensed product; `None` if unlimited.
pub type Capacities = BTreeMap<String, Option<u64>>;

/// The unified difference of two policy files, without file headers. Empty if they are equal.
pub fn diff(old: &str, new: &str) -> String {
    let [old, new] = [old, new].map(|text| text.replace("\r\n", "\n"));
    // After the timeout the difference is still correct, but not minimal.
    let lines = TextDiff::configure().timeout(Duration::from_secs(1)).diff_lines(&old, &new);
    lines.unified_diff().missing_newline_hint(false).to_string()
}

/// Likely mistakes in a valid policy, given the one in force and the licensed products.
pub fn warnings(policy: &Policy, current: &Policy, capacities: &Capacities) -> Vec<Problem> {
    let mut found = Vec::new();
    for group in &policy.groups {
        if group.ldap.is_some() && current.synced_users(group).is_none() {
            let message = format!(
                "group {:?} has no LDAP members yet; run `trine policy sync` after applying",
                group.name
            );
            found.push(Problem { line: group.line, message });
        }
    }
    let licensed: Vec<&str> = capacities.keys().map(String::as_str).collect();
    // For each product: the first line that names it, its reserved seats, and the last
    // line that reserves any.
    let mut products = BTreeMap::new();
    for rule in &policy.rules {
        for product in &rule.products {
            let (_, reserved, last) = products.entry(product.as_str()).or_insert((rule.line, 0, 0));
            if let Effect::Reserve(seats) = rule.effect {
                (*reserved, *last) = (*reserved + u64::from(seats), rule.line);
            }
        }
    }
    for (product, (first, reserved, last)) in products {
        let (line, message) = match capacities.get(product) {
            None => {
                let remedy = suggest(product, &licensed);
                let remedy = remedy.as_deref().unwrap_or("see `trine products`");
                (first, format!("no license for {product} is installed; {remedy}"))
            }
            Some(&Some(seats)) if reserved > seats => (
                last,
                format!(
                    "reservations of {product} add up to {reserved}, but its capacity is {seats}; reserve fewer"
                ),
            ),
            Some(_) => continue,
        };
        found.push(Problem { line, message });
    }
    for rule in policy.rules.iter().filter(|it| matches!(it.effect, Effect::Allow | Effect::Deny)) {
        if rule.conditions.as_ref().is_some_and(|conditions| !conditions.versions.is_empty()) {
            let message = "this rule also restricts requests that state no version".to_owned();
            found.push(Problem { line: rule.line, message });
        }
    }
    found.extend(overridden_timeouts(policy));
    found.sort_by_key(|problem| problem.line);
    found
}

/// Idle rules that have no effect, because a rule for everyone is shorter.
fn overridden_timeouts(policy: &Policy) -> impl Iterator<Item = Problem> {
    let timeouts = policy.rules.iter().filter_map(|rule| match rule.effect {
        Effect::Idle { timeout_ms, if_waiting } => Some((rule, timeout_ms, if_waiting)),
        _ => None,
    });
    // The shortest timeout for everyone, by product; `None` stands for all products.
    let products = |rule: &Rule| match rule.products.is_empty() {
        true => vec![None],
        false => rule.products.iter().cloned().map(Some).collect(),
    };
    let mut shortest = BTreeMap::new();
    for (rule, millis, if_waiting) in timeouts.clone() {
        let is_general = rule.everyone && rule.conditions.is_none() && !if_waiting;
        for product in products(rule).into_iter().filter(|_| is_general) {
            let known = shortest.entry(product).or_insert((millis, rule.line));
            *known = (millis, rule.line).min(*known);
        }
    }
    timeouts.filter_map(move |(rule, millis, _)| {
        let general = products(rule).into_iter().chain([None]).filter_map(|it| shortest.get(&it));
        let (_, line) = general.min().filter(|(shorter, _)| *shorter < millis)?;
        let message =
            format!("the shorter timeout at line {line} also applies; add `except` there");
        Some(Problem { line: rule.line, message })
    })
}

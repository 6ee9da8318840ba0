//! Puts a decision into words, using the same evaluation as the ledger.

use common::dates::show_millis;
use ledger::policy::{Compiled, Conditions, Context, Effect, Members, Per, Policy, Rule, Who};
use license::product::{LicenseId, ProductName};
use serde::Serialize;

use crate::versions;

/// Requesters named in one description.
const NAMED_MAX: usize = 5;

/// What a policy says about one requester and product, whatever the seats in use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Explanation {
    /// Whether the requester may take a seat.
    pub allowed: bool,
    /// Why.
    pub reason: String,
    /// The groups that contain the requester.
    pub groups: Vec<String>,
    /// One sentence for each matching rule.
    pub rules: Vec<String>,
    /// The rank in the queue, higher first.
    pub priority: i32,
    /// Whether the policy permits borrowing. The license must permit it too.
    pub may_borrow: bool,
    /// After how long an idle seat is reclaimed, unless the license has a higher minimum.
    pub idle_timeout_ms: Option<u64>,
    /// The same while someone waits for the product.
    pub idle_timeout_if_waiting_ms: Option<u64>,
    /// The longest TTL.
    pub max_ttl_ms: Option<u64>,
    /// The time to which shorter leases are extended.
    pub min_ttl_ms: Option<u64>,
    /// Whether the requester may list the product's holders.
    pub may_list_holders: bool,
    /// The licenses that rules keep the requester off.
    pub denied_licenses: Vec<String>,
}

impl Explanation {
    /// Adds the rules that name the token pools which pay for the product. One must allow it.
    pub fn in_pools(
        mut self,
        policy: &Compiled,
        who: &Who<'_>,
        pools: &[ProductName],
        context: Context,
    ) -> Self {
        let (mut refusals, mut lends) = (Vec::new(), pools.is_empty());
        for pool in pools {
            let [decision, borrow] = [false, true]
                .map(|borrowed| policy.decide_in(who, pool, Context { borrowed, ..context }, true));
            self.rules
                .extend(borrow.rules.iter().map(|id| describe(policy.policy(), policy.rule(*id))));
            refusals.extend(policy.check(&decision, pool, None).err());
            lends |= policy.check(&borrow, pool, Some(1)).is_ok();
        }
        if self.allowed && refusals.len() == pools.len().max(1) {
            (self.allowed, self.reason) = (false, refusals[0].to_string());
        }
        Self { may_borrow: self.may_borrow && lends, ..self }
    }

    /// Adds the rules that name the licenses which pay for the product. One must be allowed. If those
    /// are not known, it adds the rules of all licenses.
    pub fn on_licenses(
        mut self,
        policy: &Compiled,
        who: &Who<'_>,
        product: &ProductName,
        licenses: &[LicenseId],
    ) -> Self {
        let (matching, mut refusals) = (policy.decide(who, product).license_rules, Vec::new());
        let named = policy.by_license().iter();
        for (license, rules) in named.filter(|it| licenses.is_empty() || licenses.contains(it.0)) {
            for id in rules.iter().filter(|id| matching.contains(id)) {
                let rule = describe(policy.policy(), policy.rule(*id));
                self.rules.push(format!("{rule} (license {license})"));
            }
            if let Err(refusal) = policy.check_license(&matching, *license, product) {
                self.denied_licenses.push(license.to_string());
                refusals.push(refusal);
            }
        }
        if self.allowed && !licenses.is_empty() && refusals.len() == licenses.len() {
            (self.allowed, self.may_borrow) = (false, false);
            self.reason = refusals[0].to_string();
        }
        self
    }

    /// The idle timeout, TTL, view of holders and denied licenses, each as a label and a text.
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        let time = |millis: Option<u64>| millis.map_or("none".to_owned(), show_millis);
        let mut idle = time(self.idle_timeout_ms);
        if self.idle_timeout_if_waiting_ms != self.idle_timeout_ms {
            idle += &format!("; {} while someone waits", time(self.idle_timeout_if_waiting_ms));
        }
        let holders = if self.may_list_holders { "yes" } else { "no" }.to_owned();
        let mut facts = vec![
            ("idle timeout", idle),
            ("TTL limit", time(self.max_ttl_ms)),
            ("minimum TTL", time(self.min_ttl_ms)),
            ("may list holders", holders),
        ];
        if !self.denied_licenses.is_empty() {
            facts.push(("denied licenses", self.denied_licenses.join(", ")));
        }
        facts
    }
}

/// Explains why a requester is allowed or denied.
pub fn explain(
    policy: &Compiled,
    who: &Who<'_>,
    product: &ProductName,
    context: Context,
) -> Explanation {
    let [decision, borrow] = [false, true]
        .map(|borrowed| policy.decide_in(who, product, Context { borrowed, ..context }, false));
    let rules = || borrow.rules.iter().map(|id| policy.rule(*id));
    let refusal = policy.check(&decision, product, None).err().or_else(|| {
        let zero = decision.maximums.iter().find(|maximum| maximum.seats == 0)?;
        Some(policy.over_maximum(zero, product))
    });
    let reason = match (&refusal, rules().find(|rule| rule.effect == Effect::Allow)) {
        (Some(refusal), _) => refusal.to_string(),
        (None, Some(rule)) => format!("{product} is allowed by {}", rule.cite()),
        (None, None) => format!("{product} has no allow rule, and no deny rule matches"),
    };
    Explanation {
        allowed: refusal.is_none(),
        reason,
        groups: policy.groups_of(who).into_iter().map(str::to_owned).collect(),
        rules: rules().map(|rule| describe(policy.policy(), rule)).collect(),
        priority: decision.priority,
        may_borrow: policy.check(&borrow, product, Some(1)).is_ok()
            && borrow.maximums.iter().all(|maximum| maximum.seats > 0),
        idle_timeout_ms: decision.idle_ms,
        idle_timeout_if_waiting_ms: decision
            .idle_ms
            .into_iter()
            .chain(decision.idle_waiting_ms)
            .min(),
        max_ttl_ms: decision.ttl_max_ms,
        min_ttl_ms: decision.ttl_min_ms.map(|it| it.min(decision.ttl_max_ms.unwrap_or(it))),
        may_list_holders: decision.may_list_holders,
        denied_licenses: Vec::new(),
    }
}

fn describe(policy: &Policy, rule: &Rule) -> String {
    let effect = match rule.effect {
        Effect::Allow => "allows",
        Effect::Deny => "denies",
        Effect::Reserve(seats) => &format!("reserves {seats} for"),
        Effect::Maximum(seats, Per::Rule) => &format!("sets a shared maximum of {seats} for"),
        Effect::Maximum(seats, Per::User) => &format!("sets a maximum of {seats} per user for"),
        Effect::Maximum(seats, Per::Machine) => {
            &format!("sets a maximum of {seats} per machine for")
        }
        Effect::Priority(level) => &format!("gives queue priority {level} to"),
        Effect::AllowBorrow => "allows borrowing by",
        Effect::DenyBorrow => "denies borrowing by",
        Effect::MaximumBorrow(millis) => {
            &format!("limits borrowing to {} for", show_millis(millis))
        }
        Effect::Require { machine: false, .. } => "requires an authenticated user for",
        Effect::Require { user: false, .. } => "requires an authenticated machine for",
        Effect::Require { .. } => "requires an authenticated user and machine for",
        Effect::Idle { timeout_ms, if_waiting } => {
            let when = if if_waiting { " while someone waits" } else { "" };
            &format!("reclaims seats that are idle for {}{when} from", show_millis(timeout_ms))
        }
        Effect::MaximumTtl(millis) => &format!("limits the TTL to {} for", show_millis(millis)),
        Effect::MinimumTtl(millis) => &format!("raises the TTL to {} for", show_millis(millis)),
        Effect::RequireProject => "requires a project from",
        Effect::ShowHolders => "shows the holders to",
        Effect::Unborrowable(seats) => &format!("keeps {seats} from being borrowed by"),
    };
    let scope = rule.conditions.as_deref().map(describe_scope).unwrap_or_default();
    format!("{} {effect} {}{scope}", rule.cite(), describe_requesters(policy, rule))
}

fn describe_scope(conditions: &Conditions) -> String {
    let mut parts = Vec::from_iter(conditions.vendor.map(|firm| format!("vendor {}", firm.0)));
    let versions = conditions.versions.iter().take(NAMED_MAX);
    parts.extend(versions.map(|range| format!("version {}", versions::show(*range))));
    parts.extend(conditions.borrowed.then(|| "borrowed seats".to_owned()));
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
}

/// Whom a rule matches, such as `group design, user bob`. Names at most five.
pub fn describe_requesters(policy: &Policy, rule: &Rule) -> String {
    let matched = match rule.everyone {
        true => "everyone".to_owned(),
        false => names(policy, &rule.groups, &rule.members).unwrap_or_else(|| "nobody".to_owned()),
    };
    match rule.conditions.as_ref().and_then(|it| names(policy, &it.except_groups, &it.except)) {
        Some(excepted) => format!("{matched} except {excepted}"),
        None => matched,
    }
}

fn names(policy: &Policy, groups: &[u32], members: &Members) -> Option<String> {
    let groups = groups.iter().filter_map(|index| policy.groups.get(*index as usize));
    let mut all = groups
        .map(|group| format!("group {}", group.name))
        .chain(members.users.iter().map(|user| format!("user {user}")))
        .chain(members.hosts.iter().map(|host| format!("host {host}")))
        .chain(members.subnets.iter().map(|subnet| format!("subnet {subnet}")))
        .chain(members.subjects.iter().map(|subject| format!("credential {subject}")));
    let named = all.by_ref().take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    match all.next() {
        None if named.is_empty() => None,
        None => Some(named),
        Some(_) => Some(format!("{named} and others")),
    }
}

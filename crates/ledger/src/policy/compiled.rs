//! Evaluates a policy. A decision visits only the rules that match its requester.
//!
//! A rule for a product applies to its pool in every account.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use license::product::{FirmCode, LicenseId, ProductName};

use super::matcher::{ListId, Matcher, fold};
use super::spelling::Domains;
use super::{
    Citation, Context, Effect, Per, Policy, PolicyRefusal, Rule, RuleLicenses, Who, project_key,
};
use crate::command::Refusal;
use crate::level::{HIGHEST, Level};

/// The member list that contains every requester. The groups' lists are numbered from 0,
/// and the rules' own lists follow them, and then the rules' exceptions.
const EVERYONE: ListId = ListId::MAX;

/// A rule's position in one revision of the policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RuleId(pub u32);

/// Seats of a product that are kept for the requesters of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reservation {
    /// The rule.
    pub rule: RuleId,
    /// How many.
    pub seats: u32,
}

/// A limit on the seats of a product that are held under one rule and key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Maximum {
    /// The rule.
    pub rule: RuleId,
    /// The limit.
    pub seats: u32,
    /// The user or machine, or the subject if that is unknown. Empty for a shared limit.
    pub key: String,
}

/// The result of evaluating the policy for one requester and product. It is complete even for a
/// denied requester, who may hold seats from an earlier policy. [`Compiled::check`] admits or
/// denies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    /// Every matching rule that names no license, in file order.
    pub rules: Vec<RuleId>,
    /// The matching rules that name licenses, of any product, in file order.
    pub license_rules: Vec<RuleId>,
    /// The reservations that the requester may use.
    pub reservations: Vec<Reservation>,
    /// The limits that its seats count toward.
    pub maximums: Vec<Maximum>,
    /// Its priority in the queue, higher first; 0 without a rule.
    pub priority: i32,
    /// The shortest idle timeout that always applies.
    pub idle_ms: Option<u64>,
    /// The shortest one that applies only while someone waits.
    pub idle_waiting_ms: Option<u64>,
    /// The longest TTL.
    pub ttl_max_ms: Option<u64>,
    /// The shortest TTL.
    pub ttl_min_ms: Option<u64>,
    /// Whether the requester may list the product's holders.
    pub may_list_holders: bool,
    /// The highest number of seats that a matching rule keeps from being borrowed, and that rule.
    pub(crate) unborrowable: Option<(u32, RuleId)>,
    /// The first rule that requires a project.
    pub project: Option<RuleId>,
    context: Context,
    /// Whether only the rules that name the product apply.
    is_named_only: bool,
    user_authenticated: bool,
    machine_authenticated: bool,
}

/// A policy with its indexes. The default has no rules.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Compiled {
    policy: Arc<Policy>,
    /// The feature level whose rules apply.
    pub(crate) level: Level,
    matcher: Matcher,
    by_product: BTreeMap<ProductName, Scope>,
    by_vendor: BTreeMap<FirmCode, Scope>,
    every_product: Scope,
    licenses: RuleLicenses,
    pub(super) by_license: BTreeMap<LicenseId, Vec<RuleId>>,
    /// The listed projects, normalized by [`project_key`].
    projects: BTreeSet<String>,
    /// Whether any idle rule depends on waiters.
    pub(crate) reclaims_for_waiters: bool,
    /// Whether any maximum is per machine.
    pub(crate) limits_machines: bool,
}

/// The rules of one product or vendor, or those for all products.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Scope {
    by_list: BTreeMap<ListId, Vec<RuleId>>,
    reservations: Vec<Reservation>,
    allows: Vec<RuleId>,
    borrow_allows: Vec<RuleId>,
}

impl Scope {
    fn add_requesters(&mut self, id: RuleId, rule: &Rule, own_list: ListId) {
        let groups = rule.groups.iter().map(|group| *group as ListId);
        for list in groups.chain([if rule.everyone { EVERYONE } else { own_list }]) {
            self.by_list.entry(list).or_default().push(id);
        }
    }

    fn add(&mut self, id: RuleId, rule: &Rule, own_list: ListId) {
        self.add_requesters(id, rule, own_list);
        match rule.effect {
            Effect::Allow => self.allows.push(id),
            Effect::AllowBorrow => self.borrow_allows.push(id),
            // A rule may name a product twice.
            Effect::Reserve(seats) if self.reservations.last().is_none_or(|it| it.rule != id) => {
                self.reservations.push(Reservation { rule: id, seats });
            }
            _ => {}
        }
    }
}

impl Compiled {
    /// Indexes a policy that passed [`Policy::validate`] and [`Policy::validate_licenses`].
    pub fn new(policy: Arc<Policy>, licenses: RuleLicenses) -> Self {
        Self::at_level(policy, licenses, HIGHEST)
    }

    pub(crate) fn at_level(policy: Arc<Policy>, licenses: RuleLicenses, level: Level) -> Self {
        let mut this = Self { level, ..Self::default() };
        this.matcher.domains = Domains::new(policy.user_domains());
        this.projects = policy.projects().iter().map(|name| project_key(name)).collect();
        for (list, group) in policy.groups.iter().enumerate().filter(|(_, it)| !it.name.is_empty())
        {
            this.matcher.add(list, &group.members);
            if let Some(users) = policy.synced_users(group) {
                this.matcher.add_literal_users(list, users);
            }
        }
        for (id, rule) in (0..).map(RuleId).zip(&policy.rules) {
            let own_list = policy.groups.len() + id.0 as ListId;
            this.matcher.add(own_list, &rule.members);
            this.limits_machines |= matches!(rule.effect, Effect::Maximum(_, Per::Machine));
            this.reclaims_for_waiters |=
                matches!(rule.effect, Effect::Idle { if_waiting: true, .. });
            if let Some(conditions) = &rule.conditions {
                this.matcher.add(own_list + policy.rules.len(), &conditions.except);
            }
            if let Some(named) = licenses.get(&id.0) {
                this.every_product.add_requesters(id, rule, own_list);
                named.iter().for_each(|it| this.by_license.entry(*it).or_default().push(id));
            } else if let Some(vendor) = rule.conditions.as_ref().and_then(|it| it.vendor) {
                this.by_vendor.entry(vendor).or_default().add(id, rule, own_list);
            } else if rule.products.is_empty() {
                this.every_product.add(id, rule, own_list);
            }
            for product in &rule.products {
                this.by_product.entry(product.clone()).or_default().add(id, rule, own_list);
            }
        }
        Self { policy, licenses, ..this }
    }

    /// Calls [`Compiled::decide_in`] for a request without a vendor or version.
    pub fn decide(&self, who: &Who<'_>, product: &ProductName) -> Decision {
        self.decide_in(who, product, Context::default(), false)
    }

    /// Collects the rules that apply to a requester of a product. With `is_named_only`, it skips
    /// the rules for a vendor or for all products.
    pub fn decide_in(
        &self,
        who: &Who<'_>,
        product: &ProductName,
        context: Context,
        is_named_only: bool,
    ) -> Decision {
        let mut decision = Decision { context, is_named_only, ..Decision::default() };
        let scopes = self.scopes(product, context, is_named_only);
        if scopes.clone().all(|scope| scope.by_list.is_empty()) {
            return decision;
        }
        let lists = self.matcher.find(who);
        decision.rules.reserve(8);
        for scope in scopes.clone() {
            let rules = lists.iter().chain(&[EVERYONE]).filter_map(|list| scope.by_list.get(list));
            decision.rules.extend(rules.flatten());
        }
        // If the site lists no domains, a rule that denies `bob` also denies `bob@corp.test`.
        if self.level >= Level::THREE && self.matcher.domains.is_empty() {
            let denies =
                |id: &&RuleId| matches!(self.rule(**id).effect, Effect::Deny | Effect::DenyBorrow);
            for list in self.matcher.find_unqualified(who) {
                let rules = scopes.clone().filter_map(|scope| scope.by_list.get(&list));
                decision.rules.extend(rules.flatten().filter(denies));
            }
        }
        decision.rules.sort_unstable();
        decision.rules.dedup();
        decision
            .rules
            .retain(|id| self.covers(*id, product, context) && !self.excepts(*id, &lists));
        decision.license_rules =
            decision.rules.extract_if(.., |id| self.licenses.contains_key(&id.0)).collect();
        let shorten = |known: &mut Option<u64>, millis: u64| {
            *known = Some(known.map_or(millis, |it| it.min(millis)))
        };
        let mut priority = None;
        for &rule in &decision.rules {
            match self.rule(rule).effect {
                Effect::Reserve(seats) => decision.reservations.push(Reservation { rule, seats }),
                Effect::Maximum(seats, per) => {
                    let key = match (per, who.user) {
                        (Per::Rule, _) => String::new(),
                        (Per::User, Some(user)) => self.normalize_user(user),
                        (Per::User, None) => fold(who.subject),
                        (Per::Machine, _) => fold(who.machine.unwrap_or(who.subject)),
                    };
                    decision.maximums.push(Maximum { rule, seats, key });
                }
                Effect::Priority(level) => priority = priority.max(Some(level)),
                Effect::Idle { timeout_ms, if_waiting: false } => {
                    shorten(&mut decision.idle_ms, timeout_ms)
                }
                Effect::Idle { timeout_ms, .. } => {
                    shorten(&mut decision.idle_waiting_ms, timeout_ms)
                }
                Effect::MaximumTtl(millis) => shorten(&mut decision.ttl_max_ms, millis),
                Effect::MinimumTtl(millis) => {
                    decision.ttl_min_ms = decision.ttl_min_ms.max(Some(millis));
                }
                Effect::RequireProject => decision.project = decision.project.or(Some(rule)),
                Effect::ShowHolders => decision.may_list_holders = true,
                Effect::Unborrowable(seats) => {
                    decision.unborrowable = decision.unborrowable.max(Some((seats, rule)));
                }
                _ => {}
            }
        }
        Decision {
            priority: priority.unwrap_or(0),
            user_authenticated: who.user_authenticated,
            machine_authenticated: who.machine_authenticated,
            ..decision
        }
    }

    /// Applies the rules that do not depend on the seats in use. `decision` must come from
    /// this policy and product.
    ///
    /// # Errors
    /// The refusal, which cites the rule.
    pub fn check(
        &self,
        decision: &Decision,
        product: &ProductName,
        borrow_ms: Option<u64>,
    ) -> Result<(), Refusal> {
        let (mut allowed, mut may_borrow) = (false, borrow_ms.is_none());
        for &id in &decision.rules {
            let effect = self.rule(id).effect;
            allowed |= effect == Effect::Allow;
            may_borrow |= effect == Effect::AllowBorrow;
            let refusal = match effect {
                Effect::Deny => PolicyRefusal::Denied,
                Effect::Require { user: true, .. } if !decision.user_authenticated => {
                    PolicyRefusal::UserClaimed
                }
                Effect::Require { machine: true, .. } if !decision.machine_authenticated => {
                    PolicyRefusal::MachineClaimed
                }
                Effect::DenyBorrow if borrow_ms.is_some() => PolicyRefusal::BorrowDenied,
                Effect::MaximumBorrow(limit) if borrow_ms > Some(limit) => {
                    let refusal =
                        PolicyRefusal::BorrowTooLong(self.cite(id), product.clone(), limit);
                    return Err(refusal.into());
                }
                _ => continue,
            };
            return Err(refusal(self.cite(id), product.clone()).into());
        }
        let first = |rules: fn(&Scope) -> &Vec<RuleId>| {
            let mut rules =
                self.scopes(product, decision.context, decision.is_named_only).flat_map(rules);
            rules.find(|id| self.covers(**id, product, decision.context)).copied()
        };
        if !allowed && let Some(id) = first(|scope| &scope.allows) {
            return Err(PolicyRefusal::NotAllowed(self.cite(id), product.clone()).into());
        }
        if !may_borrow && let Some(id) = first(|scope| &scope.borrow_allows) {
            return Err(PolicyRefusal::BorrowDenied(self.cite(id), product.clone()).into());
        }
        Ok(())
    }

    /// Applies a rule that requires a project.
    pub(crate) fn check_project(
        &self,
        rule: RuleId,
        product: &ProductName,
        project: Option<&str>,
    ) -> Result<(), Refusal> {
        let key = project.map(project_key).filter(|key| !key.is_empty());
        if key.as_ref().is_some_and(|key| self.projects.is_empty() || self.projects.contains(key)) {
            return Ok(());
        }
        Err(PolicyRefusal::Project(self.cite(rule), product.clone(), key.is_some()).into())
    }

    /// Returns the name in lower case and without the site's domains.
    pub(crate) fn normalize_user(&self, name: &str) -> String {
        self.matcher.domains.normalize(name)
    }

    /// Returns the refusal for a request that would exceed a maximum.
    pub fn over_maximum(&self, maximum: &Maximum, product: &ProductName) -> Refusal {
        PolicyRefusal::Maximum(self.cite(maximum.rule), product.clone(), maximum.seats).into()
    }

    /// Returns the refusal for a request that only seats reserved for others could serve.
    pub fn reserved(&self, rule: RuleId, product: &ProductName) -> Refusal {
        PolicyRefusal::Reserved(self.cite(rule), product.clone()).into()
    }

    /// Returns all reservations of a product, in file order.
    pub fn reservations(&self, product: &ProductName) -> &[Reservation] {
        self.by_product.get(&product.bare()).map_or(&[], |scope| &scope.reservations)
    }

    /// Returns the products that rules name, in order.
    pub fn products(&self) -> impl Iterator<Item = &ProductName> {
        self.by_product.keys()
    }

    /// Returns the names of the groups that contain a requester.
    pub fn groups_of(&self, who: &Who<'_>) -> Vec<&str> {
        let lists = self.matcher.find(who).into_iter();
        lists.filter_map(|list| Some(self.policy.groups.get(list)?.name.as_str())).collect()
    }

    /// Returns a requester for each entry of a rule and of its groups. A pattern stands for a name
    /// that matches it.
    pub(crate) fn members(&self, id: RuleId) -> impl Iterator<Item = Who<'_>> {
        let (rule, nobody) = (self.rule(id), Who::default());
        let groups = || rule.groups.iter().filter_map(|it| self.policy.groups.get(*it as usize));
        let lists = move || groups().map(|it| &it.members).chain([&rule.members]);
        let synced = groups().filter_map(|it| self.policy.synced_users(it)).flatten();
        let users = lists().flat_map(|it| &it.users).chain(synced);
        let (hosts, subjects) =
            (lists().flat_map(|it| &it.hosts), lists().flat_map(|it| &it.subjects));
        let addresses = lists().flat_map(|it| &it.subnets).map(|it| Some(it.network()));
        (rule.everyone.then_some(nobody).into_iter())
            .chain(hosts.map(move |it| Who { machine: Some(it), ..nobody }))
            .chain(subjects.map(move |subject| Who { subject, ..nobody }))
            .chain(addresses.map(move |address| Who { address, ..nobody }))
            .chain(users.map(move |it| Who { user: Some(it), ..nobody }))
    }

    /// Returns whether there are no rules.
    pub fn is_empty(&self) -> bool {
        self.policy.rules.is_empty()
    }

    /// Returns the policy that was compiled.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns a rule. Panics if the policy has no rule with this id.
    pub fn rule(&self, id: RuleId) -> &Rule {
        &self.policy.rules[id.0 as usize]
    }

    /// Returns a rule's name and line. Panics if the policy has no rule with this id.
    pub fn cite(&self, id: RuleId) -> Citation {
        self.rule(id).cite()
    }

    pub(crate) fn has_vendor_rules(&self) -> bool {
        !self.by_vendor.is_empty()
    }

    fn scopes(
        &self,
        product: &ProductName,
        context: Context,
        is_named_only: bool,
    ) -> impl Iterator<Item = &Scope> + Clone {
        let vendor = context.vendor.and_then(|vendor| self.by_vendor.get(&vendor));
        [self.by_product.get(&product.bare()), vendor, Some(&self.every_product)]
            .into_iter()
            .take(if is_named_only { 1 } else { 3 })
            .flatten()
    }

    fn covers(&self, id: RuleId, product: &ProductName, context: Context) -> bool {
        self.rule(id).conditions.as_ref().is_none_or(|it| it.cover(&product.bare(), context))
    }

    /// Returns whether a rule excepts a requester who is in these member lists.
    fn excepts(&self, id: RuleId, lists: &[ListId]) -> bool {
        let Some(conditions) = &self.rule(id).conditions else { return false };
        let own = self.policy.groups.len() + self.policy.rules.len() + id.0 as ListId;
        let groups = conditions.except_groups.iter().map(|group| *group as ListId);
        groups.chain([own]).any(|list| lists.binary_search(&list).is_ok())
    }
}

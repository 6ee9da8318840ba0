//! Site policy (level 2): who may take, reserve and borrow seats.
//!
//! The ledger stores a parsed [`Policy`] and never reads its source text, so replicas do
//! not depend on the version of a TOML parser. [`Compiled`] evaluates it.

mod compiled;
mod conditions;
mod licenses;
mod matcher;
mod refusal;
mod spelling;
mod store;

use std::collections::BTreeMap;
use std::net::IpAddr;

use license::product::ProductName;
use serde::{Deserialize, Serialize};

pub use self::compiled::{Compiled, Decision, Maximum, Reservation, RuleId};
pub use self::conditions::{Conditions, Context};
pub use self::licenses::RuleLicenses;
pub use self::matcher::Subnet;
pub(crate) use self::matcher::fold;
pub use self::refusal::{Citation, PolicyRefusal};
pub use self::store::{ApplyPolicy, PolicyPart, StoredPolicy};
use crate::level::Level;
use crate::time::Ttl;

/// The maximum size of the source text, in bytes.
pub const SOURCE_BYTES_MAX: usize = 4 << 20;
/// The maximum size of an encoded policy with its source and directory members, in bytes.
pub const ENCODED_BYTES_MAX: usize = 16 << 20;
/// The maximum number of rules, and also of groups.
pub const RULES_MAX: usize = 10_000;
/// The maximum number of names and subnets in all groups and rules, with directory members.
pub const MEMBERS_MAX: usize = 250_000;
/// The maximum number of names with wildcards.
pub const PATTERNS_MAX: usize = 1_000;
/// The maximum number of pairs of a product and a group, version or excepted product, in all rules.
pub const PAIRS_MAX: usize = 100_000;
/// The maximum number of entries in `user_domains`.
pub const DOMAINS_MAX: usize = 256;
/// The maximum length of any name, in bytes.
pub const NAME_BYTES_MAX: usize = 128;

/// A parsed policy file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The file, with its comments.
    pub source: String,
    /// The groups. At level 3 the first may be unnamed: see [`Group::settings`].
    pub groups: Vec<Group>,
    /// The rules, in file order.
    pub rules: Vec<Rule>,
    /// The users last read from LDAP, by [`Group::ldap`]. These names have no wildcards.
    pub directory: BTreeMap<String, Vec<String>>,
}

/// A named set of requesters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The name.
    pub name: String,
    /// Its line in the source, from 1.
    pub line: u32,
    /// The members listed in the file.
    pub members: Members,
    /// The LDAP group whose users are also members.
    pub ldap: Option<String>,
}

/// Requesters that match any entry. Names ignore case and may contain `*` and `?`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// User names.
    pub users: Vec<String>,
    /// Machine names, compared with the whole name and with its first label.
    pub hosts: Vec<String>,
    /// Subjects, such as `app:render-farm`.
    pub subjects: Vec<String>,
    /// Client addresses.
    pub subnets: Vec<Subnet>,
}

/// An effect on some requesters of some products.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "conditions::StoredRule", into = "conditions::StoredRule")]
pub struct Rule {
    /// The name that refusals cite. May be empty.
    pub name: String,
    /// Its line in the source, from 1.
    pub line: u32,
    /// The products that it applies to, each separately. If empty, it applies to every product.
    pub products: Vec<ProductName>,
    /// Whether it applies to every requester.
    pub everyone: bool,
    /// Indexes into [`Policy::groups`].
    pub groups: Vec<u32>,
    /// Requesters listed in the rule itself.
    pub members: Members,
    /// Its effect on the matching requests.
    pub effect: Effect,
    /// Additional conditions (level 3).
    pub conditions: Option<Box<Conditions>>,
}

/// What a rule does to the requesters that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Admits them, and denies the product to any requester that no such rule admits.
    Allow,
    /// Refuses them, even if an allow rule matches.
    Deny,
    /// Keeps this many seats for them.
    Reserve(u32),
    /// Limits them to this many seats.
    Maximum(u32, Per),
    /// Orders the queue, higher first.
    Priority(i32),
    /// Like `Allow`, for borrowing.
    AllowBorrow,
    /// Like `Deny`, for borrowing.
    DenyBorrow,
    /// Limits a borrow to this many milliseconds.
    MaximumBorrow(u64),
    /// Refuses requests whose user or machine is not authenticated.
    Require {
        /// The user must be authenticated.
        user: bool,
        /// The machine must be authenticated.
        machine: bool,
    },
    /// Reclaims their idle seats (level 3).
    Idle {
        /// After this many milliseconds.
        timeout_ms: u64,
        /// Only while someone waits for the product.
        if_waiting: bool,
    },
    /// Limits their TTL to this many milliseconds (level 3).
    MaximumTtl(u64),
    /// Lets them list the product's holders (level 3).
    ShowHolders,
    /// Keeps this many of the product's seats from being borrowed (level 3).
    Unborrowable(u32),
    /// Extends their leases to this many milliseconds, if their clients accept that (level 4).
    MinimumTtl(u64),
    /// Refuses their requests without one of [`Policy::projects`] (level 4).
    RequireProject,
}

/// The scope in which seats are counted toward a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Per {
    /// All matching requesters together.
    Rule,
    /// Each user.
    User,
    /// Each machine.
    Machine,
}

/// A requester.
#[derive(Debug, Clone, Copy, Default)]
pub struct Who<'a> {
    /// The subject of its credential.
    pub subject: &'a str,
    /// Its user, if known.
    pub user: Option<&'a str>,
    /// Its machine, if known.
    pub machine: Option<&'a str>,
    /// The address of its connection, if known.
    pub address: Option<IpAddr>,
    /// Whether the credential proves the user.
    pub user_authenticated: bool,
    /// Whether the credential proves the machine.
    pub machine_authenticated: bool,
}

impl Rule {
    /// Creates an unnamed rule for every product, which matches no requester yet.
    pub fn new(line: u32, effect: Effect) -> Self {
        let (name, products, groups, members) = Default::default();
        Self { name, line, products, everyone: false, groups, members, effect, conditions: None }
    }

    /// Returns the lowest feature level that can apply the rule.
    pub fn level(&self) -> Level {
        use Effect::{Idle, MaximumTtl, ShowHolders, Unborrowable};
        let is_new =
            matches!(self.effect, Idle { .. } | MaximumTtl(_) | ShowHolders | Unborrowable(_));
        match self.effect {
            Effect::MinimumTtl(_) | Effect::RequireProject => Level::FOUR,
            _ if is_new || self.conditions.is_some() => Level::THREE,
            _ => Level::TWO,
        }
    }

    /// Returns the groups that the rule does not apply to.
    pub fn except_groups(&self) -> &[u32] {
        self.conditions.as_ref().map_or(&[], |it| &it.except_groups)
    }

    fn validate(&self, groups: usize) -> Result<(), &'static str> {
        if self.groups.iter().chain(self.except_groups()).any(|group| *group as usize >= groups) {
            return Err("names a group that does not exist");
        }
        let excepted = self.conditions.iter().flat_map(|it| &it.except_products);
        if self.products.iter().chain(excepted).any(|product| product.account().is_some()) {
            return Err("names an account's pool; name only the product");
        }
        let selects_products =
            |it: &Conditions| it.vendor.is_some() || !it.except_products.is_empty();
        match self.effect {
            Effect::Reserve(_) if self.products.is_empty() => {
                Err("reserves seats but names no product")
            }
            Effect::Idle { timeout_ms: ..Ttl::MILLIS_MIN, .. } => {
                Err("has a timeout below a second")
            }
            Effect::MaximumTtl(millis) if Ttl::from_millis(millis).is_err() => {
                Err("has an invalid TTL")
            }
            Effect::MinimumTtl(millis) if millis > crate::limits::MINIMUM_TTL_MILLIS_MAX => {
                Err("has a minimum TTL above an hour")
            }
            Effect::Priority(_) | Effect::ShowHolders
                if self.conditions.as_ref().is_some_and(|it| !it.versions.is_empty()) =>
            {
                Err("cannot depend on versions")
            }
            _ if !self.products.is_empty()
                && self.conditions.as_deref().is_some_and(selects_products) =>
            {
                Err("names products, and also a vendor or excepted products")
            }
            _ => Ok(()),
        }
    }

    /// Returns the name and line by which messages refer to the rule.
    pub fn cite(&self) -> Citation {
        Citation { name: self.name.clone(), line: self.line }
    }
}

impl Group {
    /// Builds the unnamed first group, which stores the settings of level 3 in the encoding of
    /// level 2. Returns `None` if there are no settings.
    pub fn settings(user_domains: Vec<String>, time_zone: Option<String>) -> Option<Self> {
        let members =
            Members { users: user_domains, hosts: Vec::from_iter(time_zone), ..Members::default() };
        (members != Members::default()).then(|| Self { members, ..Self::default() })
    }
}

impl Members {
    fn names(&self) -> impl Iterator<Item = &String> {
        self.users.iter().chain(&self.hosts).chain(&self.subjects)
    }
}

/// Returns whether a name has 1 to [`NAME_BYTES_MAX`] bytes and no control characters.
pub fn is_valid_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control)
}

/// Normalizes a project's name: lower case, single spaces between words, and no invisible
/// characters.
pub fn project_key(name: &str) -> String {
    let visible = fold(&name.replace(license::product::is_invisible, ""));
    visible.split([' ', '\u{a0}']).filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

impl Policy {
    /// Returns the users that a group has from LDAP, or `None` if it was never synced.
    pub fn synced_users(&self, group: &Group) -> Option<&Vec<String>> {
        self.directory.get(group.ldap.as_ref()?)
    }

    /// Returns the domains whose users are the site's own (level 3).
    pub fn user_domains(&self) -> &[String] {
        self.settings().map_or(&[], |settings| &settings.users)
    }

    /// Returns the site's time zone, which only reports use (level 3).
    pub fn time_zone(&self) -> Option<&str> {
        self.settings()?.hosts.first().map(String::as_str)
    }

    /// Returns the projects that satisfy a rule which requires one. If empty, any does (level 4).
    pub fn projects(&self) -> &[String] {
        self.settings().map_or(&[], |settings| &settings.subjects)
    }

    /// Returns the subnets from which applications need no credential (level 4).
    pub fn anonymous_subnets(&self) -> &[Subnet] {
        self.settings().map_or(&[], |settings| &settings.subnets)
    }

    fn settings(&self) -> Option<&Members> {
        self.groups.first().filter(|group| group.name.is_empty()).map(|group| &group.members)
    }

    /// Returns the groups that the file defines.
    pub fn named_groups(&self) -> &[Group] {
        &self.groups[usize::from(self.settings().is_some())..]
    }

    /// Checks the limits, names and references.
    ///
    /// # Errors
    /// A sentence that says what is wrong.
    pub fn validate(&self) -> Result<(), String> {
        let excepted = self.rules.iter().filter_map(|rule| Some(&rule.conditions.as_ref()?.except));
        let of_rules = self.rules.iter().map(|rule| &rule.members).chain(excepted);
        let lists = self.groups.iter().map(|group| &group.members).chain(of_rules);
        let names = || lists.clone().flat_map(Members::names);
        let subnets: usize = lists.clone().map(|members| members.subnets.len()).sum();
        let synced = self.groups.iter().filter_map(|group| self.synced_users(group));
        let members = names().count() + subnets + synced.clone().map(Vec::len).sum::<usize>();
        let pairs = |rule: &Rule| {
            let conditions = rule.conditions.as_deref().map_or(0, Conditions::size);
            rule.products.len().max(1) * (rule.groups.len().max(1) + conditions)
        };
        for (found, limit, what) in [
            (self.source.len(), SOURCE_BYTES_MAX, "bytes"),
            (self.rules.len(), RULES_MAX, "rules"),
            (self.groups.len(), RULES_MAX, "groups"),
            (self.user_domains().len(), DOMAINS_MAX, "user domains"),
            (self.anonymous_subnets().len(), PATTERNS_MAX, "anonymous subnets"),
            (members, MEMBERS_MAX, "members"),
            (names().filter(|name| matcher::is_pattern(name)).count(), PATTERNS_MAX, "patterns"),
            (self.rules.iter().map(pairs).sum(), PAIRS_MAX, "pairs of a product and a group"),
        ] {
            if found > limit {
                return Err(format!("the policy has {found} {what}; reduce them to {limit}"));
            }
        }
        let rule_and_group_names =
            self.rules.iter().map(|rule| &rule.name).filter(|name| !name.is_empty());
        let rule_and_group_names =
            rule_and_group_names.chain(self.named_groups().iter().map(|group| &group.name));
        if !names()
            .chain(synced.flatten())
            .chain(rule_and_group_names)
            .all(|name| is_valid_name(name))
        {
            return Err(format!(
                "a name is invalid; use 1 to {NAME_BYTES_MAX} bytes without control characters"
            ));
        }
        for rule in &self.rules {
            rule.validate(self.groups.len()).map_err(|why| format!("{} {why}", rule.cite()))?;
        }
        Ok(())
    }
}

//! Finds the member lists that contain a requester, without scanning them.
//!
//! A *member list* is the set of requesters of a group, of a rule, or of a rule's exceptions.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, Ipv6Addr};

use serde::{Deserialize, Serialize};

use super::spelling::{self, Domains};
use super::{Members, Who};

const WILDCARDS: [char; 2] = ['*', '?'];

/// The number of a member list.
pub(super) type ListId = usize;

/// A set of addresses. IPv4 is stored as IPv4-mapped IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    network: u128,
    mask: u128,
}

impl Subnet {
    /// Creates the set of addresses that equal `network` in the bits of `mask`, which
    /// may have gaps.
    pub fn new(network: IpAddr, mask: IpAddr) -> Self {
        let mask = if mask.is_ipv4() { bits(mask) | (u128::MAX << 32) } else { bits(mask) };
        Self { network: bits(network) & mask, mask }
    }

    pub(super) fn network(&self) -> IpAddr {
        Ipv6Addr::from_bits(self.network).to_canonical()
    }

    /// Returns whether the subnet contains an address.
    pub fn contains(&self, address: IpAddr) -> bool {
        bits(address) & self.mask == self.network
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let length = self.mask.leading_ones();
        match self.network() {
            IpAddr::V6(network) => write!(f, "{network}/{length}"),
            network if length == self.mask.count_ones() => {
                write!(f, "{network}/{}", length.saturating_sub(96))
            }
            IpAddr::V4(network) => {
                let (octets, mask) = (network.octets(), self.mask.to_be_bytes());
                let octet = |i: usize| match mask[12 + i] {
                    0 => "*".to_owned(),
                    _ => octets[i].to_string(),
                };
                f.write_str(&[0, 1, 2, 3].map(octet).join("."))
            }
        }
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Matcher {
    pub(super) domains: Domains,
    users: Names,
    /// Patterns such as `CORP\*`, without the domain. They match no user of another domain.
    own_users: Names,
    hosts: Names,
    subjects: Names,
    /// By mask, then by network.
    subnets: BTreeMap<u128, BTreeMap<u128, Vec<ListId>>>,
}

impl Matcher {
    pub(super) fn add(&mut self, list: ListId, members: &Members) {
        for name in &members.users {
            let user = self.domains.normalize(name);
            let is_own = is_pattern(name) && user != fold(name);
            (if is_own { &mut self.own_users } else { &mut self.users }).add(list, &user);
        }
        members.hosts.iter().for_each(|name| self.hosts.add(list, name));
        members.subjects.iter().for_each(|name| self.subjects.add(list, name));
        for Subnet { network, mask } in &members.subnets {
            self.subnets.entry(*mask).or_default().entry(*network).or_default().push(list);
        }
    }

    pub(super) fn add_literal_users(&mut self, list: ListId, users: &[String]) {
        users.iter().for_each(|name| self.users.add_literal(list, &self.domains.normalize(name)));
    }

    /// Returns the lists that contain the user's name without its domain, if it has one.
    pub(super) fn find_unqualified(&self, who: &Who<'_>) -> Vec<ListId> {
        let mut found = Vec::new();
        if let Some((user, _)) = who.user.and_then(spelling::split) {
            self.users.find(user, &mut found);
        }
        found
    }

    /// Returns the lists that contain the requester, in ascending order.
    pub(super) fn find(&self, who: &Who<'_>) -> Vec<ListId> {
        let mut found = Vec::new();
        self.subjects.find(who.subject, &mut found);
        if let Some(user) = who.user {
            self.users.find(user, &mut found);
            if !self.domains.is_empty() {
                let user = self.domains.normalize(user);
                self.users.find(&user, &mut found);
                if spelling::split(&user).is_none() {
                    self.own_users.find(&user, &mut found);
                }
            }
        }
        if let Some(machine) = who.machine {
            self.hosts.find(machine, &mut found);
            if let Some((label, _domain)) = machine.split_once('.') {
                self.hosts.find(label, &mut found);
            }
        }
        if let Some(address) = who.address.map(bits) {
            for (mask, networks) in &self.subnets {
                found.extend(networks.get(&(address & mask)).into_iter().flatten());
            }
        }
        found.sort_unstable();
        found.dedup();
        found
    }
}

/// The lists by exact name. This is a hash map because, in a tree of 50,000 names, the cache misses
/// of one lookup take half the time of evaluating a policy.
#[expect(clippy::disallowed_types, reason = "never iterated, and its hasher has no random seed")]
type Literals = std::collections::HashMap<String, Vec<ListId>, BuildHasherDefault<DefaultHasher>>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Names {
    literals: Literals,
    /// Patterns by their literal prefix or suffix, whichever is longer.
    patterns: BTreeMap<String, Vec<(String, ListId)>>,
    /// The lengths of the keys of `patterns`.
    affix_lengths: BTreeSet<usize>,
}

impl Names {
    fn add(&mut self, list: ListId, name: &str) {
        if !is_pattern(name) {
            return self.add_literal(list, name);
        }
        let pattern = fold(name);
        let ends = [pattern.split(WILDCARDS).next(), pattern.rsplit(WILDCARDS).next()];
        let affix = ends.into_iter().flatten().max_by_key(|end| end.len()).unwrap_or_default();
        self.affix_lengths.insert(affix.len());
        self.patterns.entry(affix.to_owned()).or_default().push((pattern, list));
    }

    fn add_literal(&mut self, list: ListId, name: &str) {
        self.literals.entry(fold(name)).or_default().push(list);
    }

    fn find(&self, name: &str, found: &mut Vec<ListId>) {
        if self.literals.is_empty() && self.patterns.is_empty() {
            return;
        }
        let is_folded = name.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase());
        let name = if is_folded { Cow::Borrowed(name) } else { Cow::Owned(fold(name)) };
        found.extend(self.literals.get(&*name).into_iter().flatten());
        for length in self.affix_lengths.range(..=name.len()) {
            let prefix = name.get(..*length);
            let suffix = name.get(name.len() - length..).filter(|suffix| Some(*suffix) != prefix);
            let candidates = [prefix, suffix].into_iter().filter_map(|end| self.patterns.get(end?));
            let matching = candidates.flatten().filter(|(pattern, _)| glob(pattern, &name));
            found.extend(matching.map(|(_, list)| list));
        }
    }
}

pub(super) fn is_pattern(name: &str) -> bool {
    name.contains(WILDCARDS)
}

/// Converts Latin, Greek and Cyrillic letters to lower case. Unicode still adds case pairs to other
/// scripts, on which replicas built with different compilers would disagree.
pub(crate) fn fold(name: &str) -> String {
    if name.is_ascii() {
        return name.to_ascii_lowercase();
    }
    let lower = |c: char| if c < '\u{500}' { c.to_lowercase().next().unwrap_or(c) } else { c };
    name.chars().map(lower).collect()
}

/// Matches `*` and `?`. Only the last `*` is retried, so the cost is at most quadratic.
fn glob(pattern: &str, name: &str) -> bool {
    let (mut pattern, mut name) = (pattern.chars(), name.chars());
    let mut retry = None;
    loop {
        let wanted = pattern.next();
        if wanted == Some('*') {
            retry = Some((pattern.clone(), name.clone()));
            continue;
        }
        match (wanted, name.next(), &mut retry) {
            (_, None, _) => return wanted.is_none(),
            (Some(wanted), Some(found), _) if wanted == '?' || wanted == found => {}
            (_, _, None) => return false,
            (_, _, Some((after_star, rest))) => {
                rest.next();
                (pattern, name) = (after_star.clone(), rest.clone());
            }
        }
    }
}

//! Which LDAP groups are not in sync with the directory.
//!
//! The groups whose last sync failed are listed in [`Policy::directory`] under the empty key,
//! which no group can have. The list is thus replicated and backed up with the policy, and
//! affects no decision.

use std::collections::BTreeSet;

use crate::Policy;

const KEY: &str = "";

/// The `ldap` values of the groups that were never synced, or whose last sync failed.
pub fn groups(policy: &Policy) -> BTreeSet<&str> {
    let never_synced = policy.groups.iter().filter(|group| policy.synced_users(group).is_none());
    let failed = policy.directory.get(KEY).into_iter().flatten();
    never_synced.filter_map(|group| group.ldap.as_ref()).chain(failed).map(String::as_str).collect()
}

/// Each synced group's `ldap` value, its users, and whether its last sync failed.
pub fn synced(policy: &Policy) -> impl Iterator<Item = (&String, &Vec<String>, bool)> {
    let stale = groups(policy);
    let synced = policy.directory.iter().filter(|(ldap, _)| *ldap != KEY);
    synced.map(move |(ldap, users)| (ldap, users, stale.contains(ldap.as_str())))
}

/// Records that the last sync of a group failed.
pub fn mark(policy: &mut Policy, ldap: &str) {
    policy.directory.entry(KEY.to_owned()).or_default().push(ldap.to_owned());
}

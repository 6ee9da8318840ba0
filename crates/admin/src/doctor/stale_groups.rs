//! LDAP groups of the site policy that are not in sync with the directory.

use super::finding::Finding;
use crate::policy::Current;

pub(super) fn of(current: &Current) -> Vec<Finding> {
    let findings = current.policy.groups.iter().filter_map(|group| {
        let ldap = group.ldap.as_ref()?;
        let state = match current.policy.synced_users(group) {
            None => "was never synced, so rules miss its users",
            Some(_) if current.stale.contains(ldap) => {
                "failed its last sync, so users who left it are still members"
            }
            Some(_) => return None,
        };
        Some(Finding::warning(
            "LDAP_GROUP_STALE",
            format_args!("group {}", group.name),
            format_args!("the LDAP group {ldap:?} {state}"),
            "run `trine policy sync --url URL --base DN` with the flags of your scheduled sync; it gives the cause if it fails",
        ))
    });
    findings.collect()
}

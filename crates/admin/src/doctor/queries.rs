//! The checks that need calls of their own, beyond what `gather` observes.

use license::product::WallTime;

use super::finding::Finding;
use super::observations::Observations;
use super::{
    backups, credentials, direct, outdated_rules, stale_groups, syncing, units, virtual_ip,
};
use crate::connection::Connection;

/// Their findings, unsorted.
pub async fn findings(connection: &Connection, seen: &Observations, now: WallTime) -> Vec<Finding> {
    let mut bypass = None;
    if seen.doors.iter().any(|door| door.answer.is_err()) {
        let answers =
            seen.nodes.iter().filter_map(|it| Some((it.address.clone(), it.answer.as_ref().ok()?)));
        bypass = direct::connect(connection, answers.collect()).await;
    }
    let connection = bypass.as_ref().unwrap_or(connection);
    let mut findings = virtual_ip::findings(connection, seen).await;
    findings.extend(credentials::findings(connection, seen, now).await);
    findings.extend(super::connection_limits::findings(connection, seen).await);
    if seen.cluster.is_ok() {
        // At once, so that a quorum that is lost meanwhile costs one timeout.
        let (policy, backups, clones, tokens, syncs) = tokio::join!(
            async { crate::policy::current(&connection.operator()).await.unwrap_or_default() },
            backups::findings(connection),
            super::clones::findings(connection),
            super::tokens::findings(connection),
            syncing::findings(connection, seen),
        );
        findings.extend(units::unproved(connection, seen).await);
        findings.extend(stale_groups::of(&policy));
        findings.extend(outdated_rules::of(&policy, seen));
        findings.extend([backups, clones, tokens, syncs].into_iter().flatten());
    }
    findings
}

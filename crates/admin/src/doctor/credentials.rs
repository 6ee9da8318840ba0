//! Callers' certificates and tokens that end soon.

use std::collections::BTreeMap;

use common::dates::show_date;
use futures_util::future::join_all;
use license::product::WallTime;
use pki::Role;
use trine_client::Endpoint;
use wire::v2::Expiring;

use super::finding::Finding;
use super::observations::Observations;
use crate::certificates::{self, Filed};
use crate::connection::Connection;

/// The same as the nodes' notice.
const NOTICE_MILLIS: i64 = 14 * 24 * 60 * 60 * 1_000;

/// Asks each node that has answered, and reads the CA's directory if it is on this machine.
pub async fn findings(connection: &Connection, seen: &Observations, now: WallTime) -> Vec<Finding> {
    let answering = seen.nodes.iter().filter(|node| node.answer.is_ok());
    let nodes = answering.filter_map(|node| Endpoint::parse(&node.address).ok());
    let ask = |node| async move { connection.operator().at(node).list_expiring().await };
    let replies = join_all(nodes.map(ask)).await.into_iter().flatten();
    let mut expiring: Vec<_> = replies.flat_map(|reply| reply.credentials).collect();
    // A node whose clock is ahead reports credentials that have time left.
    expiring.retain(|one| one.expires_ms <= now.plus_millis(NOTICE_MILLIS).0);
    let ca = &connection.target.ca;
    if let Some(dir) = ca.parent().filter(|_| ca.ends_with("ca.pem")) {
        let all = certificates::all(dir).unwrap_or_default();
        expiring.extend(all.iter().filter_map(|filed| in_directory(filed, seen, now)));
    }
    expiring.sort_by_key(|one| one.expires_ms);
    let mut findings = BTreeMap::new();
    for one in expiring {
        let about = format!("{} {}", one.kind, one.subject);
        findings.entry(about.clone()).or_insert_with(|| finding(about, &one, now));
    }
    findings.into_values().collect()
}

/// The nodes do not know a certificate that has not been used lately.
fn in_directory(filed: &Filed, seen: &Observations, now: WallTime) -> Option<Expiring> {
    let identity = filed.certificate.identity.as_ref().ok().filter(|it| it.role() != Role::Peer)?;
    let is_revoked =
        filed.revoked || seen.revoked.contains(&filed.certificate.fingerprint.to_string());
    let is_ending = (now..=now.plus_millis(NOTICE_MILLIS)).contains(&filed.expires());
    (is_ending && !filed.superseded && !is_revoked).then(|| Expiring {
        subject: identity.subject(),
        kind: "certificate".to_owned(),
        expires_ms: filed.expires().0,
        ..Expiring::default()
    })
}

fn finding(about: String, one: &Expiring, now: WallTime) -> Finding {
    let verb = if one.expires_ms < now.0 { "expired" } else { "expires" };
    let mut what = format!("it {verb} at {}", show_date(WallTime(one.expires_ms)));
    if !one.address.is_empty() {
        what += &format!(", and was last presented from {}", one.address);
    }
    let advice = match one.kind.as_str() {
        "token" => format!(
            "issue another with `trine token issue {}` and replace its file, or revoke it if it is \
             no longer needed",
            holder_arguments(&one.subject)
        ),
        _ => "issue another and replace its file, or revoke it if it is no longer needed; see \
             \"Renew automatically\" in docs/operate/certificates.md"
            .to_owned(),
    };
    Finding::warning("CREDENTIAL_ENDING", about, what, advice)
}

/// The arguments of `trine token issue` for a subject such as `viewer:grafana`.
fn holder_arguments(subject: &str) -> String {
    let (role, name) = subject.split_once(':').unwrap_or(("app", subject));
    let is_plain =
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._=@".contains(&byte));
    let name =
        if is_plain { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) };
    match role {
        "viewer" | "backup" => format!("{name} --role {role}"),
        _ => name,
    }
}

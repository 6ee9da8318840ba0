//! Certificates that end soon, and files that are not taken.

use common::dates::{show_date, show_millis};
use license::product::WallTime;

use super::super::finding::{Finding, INSTALL_CERTIFICATE};
use super::super::observations::{Observations, name};

const DAY_MILLIS: i64 = 24 * 60 * 60 * 1_000;
/// Time enough to renew one in working hours.
const WARNING_MILLIS: i64 = 30 * DAY_MILLIS;
/// ACME clients renew a public certificate about 30 days before its end.
const PUBLIC_WARNING_MILLIS: i64 = 14 * DAY_MILLIS;
/// Nobody has renewed it.
const ERROR_MILLIS: i64 = 3 * DAY_MILLIS;

/// By the clock of this machine: a node's own may be what is wrong.
pub(super) fn findings(seen: &Observations, now: WallTime) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in seen.answering() {
        let refused = node.checkup.as_ref().map_or("", |checkup| &checkup.certificates_refused);
        if !refused.is_empty() {
            findings.push(Finding::error(
                "CERTIFICATE_REFUSED",
                name(node.id),
                format!(
                    "its changed certificate files were rejected: {refused}. It still uses the \
                     previous ones and may fail to restart"
                ),
                "fix the problems that `sudo -u trine trine node --config /etc/trine/node.toml --check` \
                 reports on that node; it reloads the files without a restart",
            ));
        }
        let ca = node.certificates.iter().find(|it| it.which == "ca");
        for certificate in &node.certificates {
            let left = certificate.expires_ms.saturating_sub(now.0);
            let is_public = certificate.which == "public";
            if left > if is_public { PUBLIC_WARNING_MILLIS } else { WARNING_MILLIS } {
                continue;
            }
            // No renewal helps one that ends with its CA, and the CA has a finding.
            if matches!(certificate.which.as_str(), "client" | "peer")
                && ca.is_some_and(|ca| ca.expires_ms == certificate.expires_ms)
            {
                continue;
            }
            let which = match certificate.which.as_str() {
                "ca" => "the cluster CA it trusts",
                "public" => "its public certificate",
                "peer" => "the certificate of its peer listener",
                _ => "the certificate of its client listener",
            };
            let until = show_date(WallTime(certificate.expires_ms));
            let what = match left {
                ..=0 => format!("{which} expired at {until}: connections to it fail"),
                _ => format!("{which} expires at {until}, in {}", show_millis(left.unsigned_abs())),
            };
            let advice = match certificate.which.as_str() {
                "ca" => {
                    "rotate the cluster CA before it expires (docs/operate/rotate-ca.md)".to_owned()
                }
                "public" => {
                    "renew it with its CA; the node reloads the files of [tls.public]".to_owned()
                }
                _ => format!(
                    "run `trine pki autorenew` where the CA's key is, and check its timer; or run `trine pki renew {}`, then {INSTALL_CERTIFICATE}. No restart is needed",
                    name(node.id)
                ),
            };
            findings.push(if left <= ERROR_MILLIS {
                Finding::error("CERTIFICATE_ENDING", name(node.id), what, advice)
            } else {
                Finding::warning("CERTIFICATE_ENDING", name(node.id), what, advice)
            });
        }
    }
    findings
}

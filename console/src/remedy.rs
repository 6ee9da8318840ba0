//! The page on which an administrator deals with a finding.

use admin::doctor::finding::Finding;
use license::product::LicenseId;

use crate::show;

pub(crate) struct Link {
    pub(crate) text: &'static str,
    pub(crate) href: String,
}

/// A finding without a page of its own is about a server.
pub(crate) fn link(finding: &Finding) -> Link {
    let to = |text, href: &str| Link { text, href: href.to_owned() };
    let search = |text, path: &str, q: &str| Link {
        text,
        href: format!("{path}?{}", show::query(&[("q", q)])),
    };
    let about = finding.about.as_str();
    // As in `machine ws-1` or `firm 6000010`.
    let (kind, name) = about.split_once(' ').unwrap_or((about, ""));
    match finding.code {
        "BACKUP_NONE" | "BACKUP_OLD" => to("Backups", "/maintenance#backups"),
        "CREDENTIAL_ENDING" if kind == "token" => to("Tokens", "/access#tokens"),
        "CREDENTIAL_ENDING" | "CERTIFICATE_ENDING" | "CERTIFICATE_REFUSED" => {
            to("Certificates", "/access#certificates")
        }
        "DEVICES_LOW" => to("Device stock", "/devices"),
        "LDAP_GROUP_STALE" | "POLICY_LICENSE_OUTDATED" => to("Site policy", "/policy#source"),
        "LICENSE_NONE" => to("Install a license", "/licenses"),
        "MACHINE_CLONED" => search("Joined machines", "/machines", name),
        "NOT_SYNCED" => search("The vendor's licenses", "/licenses", &format!("{name}:")),
        "REPEATED_DENIALS" => search("Recent refusals", "/refusals", about),
        "UNITS_LOW" => search("Install a refill", "/licenses", about),
        "USAGE_UNREADABLE" => to("Usage reports", "/reports"),
        _ if about.ends_with(" more licenses") => to("All licenses", "/licenses"),
        _ => match LicenseId::parse(name.trim_matches(['(', ')'])) {
            Ok(id) => to("Open the license", &format!("/licenses/{id}")),
            Err(_) => to("Server status", "/#servers"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_links_to_what_it_is_about() {
        for (code, about, href) in [
            ("LICENSE_EXPIRING", "cad (7:1:2)", "/licenses/7:1:2"),
            ("SHARE_MISSING", "acme/cad (7:1:2)", "/licenses/7:1:2"),
            ("LICENSE_EXPIRING", "cad (7:1:2) and 30 more licenses", "/licenses"),
            ("TOKENS_UNPRICED", "license 7:1:2", "/licenses/7:1:2"),
            ("LICENSE_NONE", "server", "/licenses"),
            ("NOT_SYNCED", "firm 7", "/licenses?q=7%3A"),
            ("BACKUP_NONE", "backups", "/maintenance#backups"),
            ("CREDENTIAL_ENDING", "token app:ci", "/access#tokens"),
            ("CREDENTIAL_ENDING", "certificate app:ci", "/access#certificates"),
            ("MACHINE_CLONED", "machine a&b c", "/machines?q=a%26b+c"),
            ("REPEATED_DENIALS", "cad", "/refusals?q=cad"),
            ("NODE_DOWN", "node-2", "/#servers"),
            ("BALANCER_DOWN", "balancer 10.0.0.5:22450", "/#servers"),
        ] {
            assert_eq!(link(&Finding::warning(code, about, "", "")).href, href, "{code}");
        }
    }
}

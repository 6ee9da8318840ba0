//! Recognizes a single server, and rewords the findings that assume three machines.

use wire::v1;

use super::finding::Finding;
use super::lost_share::SHARES_MISSING_ADVICE;
use super::observations::{Observations, name};
use super::settling::is_unheard;

const RESTORE: &str = "see its log. If a restart does not help, follow \"If part of the directory \
    is damaged\" in docs/operate/single-server.md";

/// The server's address, if all members have the same. A cluster's configuration forbids that.
pub fn address(status: &v1::StatusReply) -> Option<&str> {
    shared(status.nodes.iter().map(|node| &node.client_address))
}

/// Whether the connection leads to a single server that answers.
pub async fn is_reached(connection: &crate::connection::Connection) -> bool {
    connection.operator().status_without_licenses().await.is_ok_and(|it| address(&it).is_some())
}

/// Like [`address`], from what one node says; it needs no quorum.
pub(super) fn address_in(node: &v1::NodeStatusReply) -> Option<&str> {
    shared(node.checkup.as_ref()?.members.iter().map(|member| &member.client_address))
}

fn shared<'a>(addresses: impl Iterator<Item = &'a String>) -> Option<&'a str> {
    match addresses.collect::<Vec<_>>()[..] {
        [a, b, c] if a == b && b == c && !a.is_empty() => Some(a),
        _ => None,
    }
}

/// Whether these observations are of a single server.
pub fn is_seen(seen: &Observations) -> bool {
    seen.cluster.as_ref().is_ok_and(|status| address(status).is_some())
        || seen.answering().any(|node| address_in(node).is_some())
}

/// Adds the nodes that have stopped within the server.
pub(super) fn findings(seen: &Observations) -> Vec<Finding> {
    let Ok(status) = &seen.cluster else { return Vec::new() };
    let answers = |id| seen.answering().any(|node| node.id == id);
    let stopped = status.nodes.iter().filter(|it| !it.alive && !is_unheard(status, it));
    let finding = |node: &v1::Node| {
        let what = format!(
            "{} has stopped, and it serves from the other two copies of its data",
            name(node.id)
        );
        Finding::error("NODE_SILENT", "server", what, RESTORE)
    };
    stopped.filter(|node| !answers(node.id)).map(finding).collect()
}

/// Makes a finding speak of the server, with advice that applies to it.
pub fn reword(finding: &mut Finding) {
    if finding.about == "cluster"
        || finding.about.strip_prefix("node-").is_some_and(|id| id.parse::<u64>().is_ok())
    {
        "server".clone_into(&mut finding.about);
    }
    let advice = match finding.code {
        "NO_QUORUM" | "NODE_DOWN" => {
            "check that it runs (systemctl status trine-server, or sc.exe query Trine), and read its log"
        }
        "NODE_SILENT" | "LEDGER_DIFFERS" | "PEER_UNREACHED" => RESTORE,
        "DATA_LOST" => {
            "do not stop it yet. If the data was moved or unmounted, put it back; a copy does not do. Otherwise follow \"If the directory is deleted\" in docs/operate/single-server.md"
        }
        "CERTIFICATE_ENDING" | "CERTIFICATE_REFUSED" => {
            "it renews its certificates by itself: check its clock, and see its log for why it did not"
        }
        "CLOCK_WRONG" | "CLOCK_HERE_DIFFERS" => {
            "correct the clock that is wrong and run NTP there; if DATE_AHEAD is then reported, ask each vendor for a clock reset"
        }
        "LICENSE_NOT_SERVING" if finding.advice == SHARES_MISSING_ADVICE => {
            "run `trine license request`, and have the vendor reissue it for this single server"
        }
        "DOOR_CLOSED" | "DOOR_NOT_TRUSTED" => {
            finding.what =
                "credentials files name this address, but the server does not answer there"
                    .to_owned();
            finding.severity = super::finding::Severity::Warning;
            "if clients cannot reach it either, restart it with --address and write the files again"
        }
        _ => return,
    };
    advice.clone_into(&mut finding.advice);
}

//! Faults of servers that run and call themselves healthy: closed ports and blocked logs.

use wire::v2::Balancer;

use super::finding::Finding;
use super::observations::{Observations, name};
use super::single_server;

/// Judges the latest report of each balancer.
pub(super) fn findings(seen: &Observations, reports: &[&Balancer]) -> Vec<Finding> {
    // A node that does not answer the doctor has a finding of its own.
    let answers = |node: &&u64| seen.answering().any(|answering| answering.id == **node);
    let mut findings = Vec::new();
    for report in reports {
        let ports =
            [("client", &report.closed_client_ports), ("health", &report.closed_health_ports)];
        for (port, nodes) in ports {
            findings
                .extend(nodes.iter().filter(answers).map(|node| node_port(report, *node, port)));
        }
        findings.extend(balancer_port(report, reports));
        findings.extend(report.log_is_failing.then(|| log(format!("balancer {}", report.address))));
    }
    findings
}

fn node_port(report: &Balancer, node: u64, port: &str) -> Finding {
    Finding::error(
        "NODE_PORT_CLOSED",
        name(node),
        format!("its {port} port does not answer balancer {}, which avoids it", report.address),
        format!(
            "allow that balancer to reach the node's listen.{port}, and check the address under [[nodes]] in its configuration"
        ),
    )
}

/// Balancers that both miss each other have a firewall between them, which harms no client.
fn balancer_port(report: &Balancer, reports: &[&Balancer]) -> Option<Finding> {
    let peer = reports.iter().find(|other| other.address == report.peer)?;
    (report.peer_answers == Some(true) && peer.peer_answers == Some(false)).then(|| {
        Finding::error(
            "BALANCER_PORT_CLOSED",
            format!("balancer {}", report.address),
            format!("its client port does not answer balancer {}, which keeps the virtual IP", peer.address),
            "open that port in its host's firewall. If it is open, run `systemctl restart trine-balancer` there",
        )
    })
}

pub(super) fn node_log(seen: &Observations, node: u64) -> Finding {
    log(if single_server::is_seen(seen) { "server".to_owned() } else { name(node) })
}

fn log(about: String) -> Finding {
    Finding::warning(
        "LOG_BLOCKED",
        about,
        "its standard error takes no output, so log lines are lost; it still serves",
        "check what reads it: journald, the container's log driver, or the disk of its log file",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blamed(first: Option<bool>, second: Option<bool>) -> Vec<String> {
        let report = |address: &str, peer: &str, peer_answers| Balancer {
            address: address.into(),
            peer: peer.into(),
            peer_answers,
            ..Balancer::default()
        };
        let reports = [&report("a", "b", first), &report("b", "a", second)];
        let findings = reports.iter().filter_map(|report| balancer_port(report, &reports));
        findings.map(|finding| finding.about).collect()
    }

    #[test]
    fn a_balancer_is_blamed_only_if_its_own_probe_of_the_other_passes() {
        assert_eq!(blamed(Some(false), Some(true)), ["balancer b"]);
        assert!(blamed(Some(false), Some(false)).is_empty(), "a firewall between them");
        assert!(blamed(Some(false), None).is_empty(), "no probe result");
    }
}

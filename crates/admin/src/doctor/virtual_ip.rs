//! Balancer pairs: both running, and exactly one holding the virtual IP.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use trine_client::Endpoint;
use wire::v1;
use wire::v2::{Balancer, ListBalancersReply};

use super::finding::Finding;
use super::observations::{Observations, Seen};
use super::silent;
use crate::connection::Connection;

/// Longer than the virtual IP takes to move, during which both or neither may hold it.
const SETTLE: Duration = Duration::from_millis(1_500);

/// Asks the nodes what the balancers report.
pub(super) async fn findings(connection: &Connection, seen: &Observations) -> Vec<Finding> {
    let is_closed = seen.doors.iter().any(|door| door.answer.is_err());
    let ask = async |node: &Seen<v1::NodeStatusReply>| {
        let (id, address) = (node.answer.as_ref().ok()?.id, Endpoint::parse(&node.address).ok()?);
        Some((id, connection.operator().at(address).balancers().await.ok()?))
    };
    let look = async || {
        let replies: Vec<_> =
            join_all(seen.nodes.iter().map(&ask)).await.into_iter().flatten().collect();
        let failing = replies.iter().filter(|(_, reply)| reply.log_is_failing);
        let logs: Vec<_> = failing.map(|(node, _)| silent::node_log(seen, *node)).collect();
        let replies: Vec<_> = replies.into_iter().map(|(_, reply)| reply).collect();
        [silent::findings(seen, &latest(&replies)), judge(replies, is_closed), logs].concat()
    };
    let mut findings = look().await;
    if !findings.is_empty() {
        tokio::time::sleep(SETTLE).await;
        let later = look().await;
        findings.retain(|finding| later.contains(finding));
    }
    findings
}

/// The latest report of each balancer.
fn latest(replies: &[ListBalancersReply]) -> Vec<&Balancer> {
    let mut reports: Vec<_> = replies.iter().flat_map(|reply| &reply.balancers).collect();
    reports
        .sort_by_key(|report| (report.virtual_ip.clone(), report.address.clone(), report.age_ms));
    reports.dedup_by_key(|report| (report.virtual_ip.clone(), report.address.clone()));
    reports
}

/// `is_closed` is whether an address that clients use fails to answer.
fn judge(replies: Vec<ListBalancersReply>, is_closed: bool) -> Vec<Finding> {
    let mut pairs = BTreeMap::<_, Vec<_>>::new();
    for balancer in latest(&replies) {
        pairs.entry(&balancer.virtual_ip).or_default().push(balancer);
    }
    let mut findings = Vec::new();
    for (ip, pair) in pairs {
        findings.extend(of_holders(ip, &pair, is_closed));
        findings.extend(pair.iter().filter_map(|balancer| of_keepalived(balancer)));
        let alone = pair.iter().filter(|it| pair.iter().all(|other| other.address != it.peer));
        findings.extend(alone.map(|balancer| {
            Finding::error(
                "BALANCER_DOWN",
                format!("balancer {}", balancer.peer),
                format!("no node hears from it, so the virtual IP {ip} cannot fail over"),
                "check its host and `systemctl status trine-balancer`. If it is running, check that it reaches the nodes' health listeners and is in their proxy.trusted, and upgrade it if it is older than 0.1.5",
            )
        }));
    }
    findings
}

fn of_holders(ip: &str, pair: &[&Balancer], is_closed: bool) -> Option<Finding> {
    let holders: Vec<_> = pair.iter().filter(|it| it.holds_ip).map(|it| &*it.address).collect();
    // A balancer that no node hears may still hold it.
    let is_certain = pair.len() > 1 || is_closed;
    match holders.len() {
        0 if is_certain => Some(Finding::error(
            "VIRTUAL_IP_MISSING",
            format!("virtual IP {ip}"),
            "no running balancer holds it, so applications without a fallback address cannot connect",
            "read `journalctl -u keepalived` on both balancers, then `systemctl restart keepalived`",
        )),
        0 | 1 => None,
        _ => Some(Finding::error(
            "VIRTUAL_IP_DUPLICATE",
            format!("virtual IP {ip}"),
            format!("{} both hold it, so connections break at random", holders.join(" and ")),
            "allow VRRP (IP protocol 112) between the balancers, and check that keepalived.router and advert_ms are the same on both. Remove the address with `ip address del ADDRESS/PREFIX dev INTERFACE` if keepalived did not add it",
        )),
    }
}

fn of_keepalived(balancer: &Balancer) -> Option<Finding> {
    let about = format!("balancer {}", balancer.address);
    match balancer.state.as_str() {
        "unknown" => Some(Finding::error(
            "KEEPALIVED_DOWN",
            about,
            "its keepalived is not running, so it cannot take the virtual IP",
            "run `systemctl restart keepalived` on that host, and read its log",
        )),
        "fault" => Some(Finding::error(
            "KEEPALIVED_FAULT",
            about,
            "its keepalived is in the FAULT state or has lost its interface, so it cannot take the virtual IP",
            "check that keepalived.interface is up and has keepalived.address, then `systemctl restart keepalived`",
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(address: &str, peer: &str, state: &str, age_ms: u64) -> ListBalancersReply {
        let balancer = Balancer {
            address: address.into(),
            peer: peer.into(),
            virtual_ip: "v".into(),
            state: state.into(),
            holds_ip: state == "master",
            age_ms,
            ..Balancer::default()
        };
        ListBalancersReply { balancers: vec![balancer], ..ListBalancersReply::default() }
    }

    fn codes(replies: Vec<ListBalancersReply>) -> Vec<&'static str> {
        judge(replies, false).iter().map(|finding| finding.code).collect()
    }

    #[test]
    fn the_latest_report_of_a_balancer_counts() {
        let mut replies = vec![reply("a", "b", "master", 900), reply("b", "a", "master", 0)];
        assert_eq!(codes(replies.clone()), ["VIRTUAL_IP_DUPLICATE"]);
        replies.push(reply("a", "b", "fault", 10));
        assert_eq!(codes(replies), ["KEEPALIVED_FAULT"]);
    }

    #[test]
    fn a_partner_without_a_report_is_down() {
        assert_eq!(codes(vec![reply("a", "b", "backup", 0)]), ["BALANCER_DOWN"]);
    }
}

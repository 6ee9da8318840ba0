//! Client addresses that have too many connections.

use futures_util::future::join_all;
use trine_client::Endpoint;
use wire::v2::CrowdedAddress;

use super::finding::Finding;
use super::observations::Observations;
use crate::connection::Connection;

/// Asks each node that has answered.
pub(super) async fn findings(connection: &Connection, seen: &Observations) -> Vec<Finding> {
    let ask = async |address: &str| {
        let node = connection.operator().at(Endpoint::parse(address).ok()?);
        let crowded = node.crowded_addresses().await.ok()?.addresses;
        Some(crowded.iter().map(|client| finding(address, client)).collect::<Vec<_>>())
    };
    let nodes = seen.nodes.iter().filter(|node| node.answer.is_ok());
    join_all(nodes.map(|node| ask(&node.address))).await.into_iter().flatten().flatten().collect()
}

fn finding(server: &str, client: &CrowdedAddress) -> Finding {
    let CrowdedAddress { address, caller, evicted, refused } = client;
    let caller = if caller.is_empty() { String::new() } else { format!(" as {caller}") };
    Finding::warning(
        "CONNECTION_LIMIT",
        format_args!("client {address}"),
        format_args!(
            "it has too many connections{caller} to {server}, which has closed {evicted} idle \
             ones and refused {refused} new ones"
        ),
        "find the program that leaks connections with `ss -tnp` on that machine. If many machines \
         share the address, raise limits.connections_per_address. This warning ends 10 minutes \
         after the limit was last reached",
    )
}

//! The addresses that a join code names.

use common::failure::Failure;
use trine_client::Endpoint;

use crate::connection::Connection;
use crate::doctor::single_server;

/// The addresses in `given`. If it is empty: a single server's own address, or those that this
/// operator uses, or the nodes' if these work only on the operator's machine.
pub async fn hosts(connection: &Connection, given: &str) -> Result<Vec<Endpoint>, Failure> {
    let parse = |list: &str| Endpoint::parse_list(list).map_err(Failure::usage);
    if !given.trim().is_empty() {
        let hosts = Some(parse(given)?).filter(|all| all.iter().all(|it| it.socket().is_none()));
        return hosts
            .ok_or_else(|| Failure::usage("a join code needs a host name or an IP address"));
    }
    let status = connection.operator().status_without_licenses().await;
    let status = status.map_err(|error| connection.unread(&error))?;
    let nodes: Vec<_> = status.nodes.iter().map(|node| &*node.client_address).collect();
    let is_remote = |hosts: &[Endpoint]| hosts.iter().all(|it| it.loopback().is_empty());
    match (single_server::address(&status), &connection.target.hosts, parse(&nodes.join(","))) {
        (Some(address), ..) => parse(address),
        (None, own, Ok(nodes)) if !is_remote(own) && is_remote(&nodes) => Ok(nodes),
        (None, own, _) => Ok(own.clone()),
    }
}

//! Reaching the leader without the balancers, so that their failure is not taken for a
//! lost quorum.

use trine_client::Endpoint;
use wire::v1;

use crate::connection::Connection;
use crate::context::Target;

/// A connection to the nodes that answered, if one of them leads and `usual` does not list it.
pub async fn connect(
    usual: &Connection,
    answers: Vec<(String, &v1::NodeStatusReply)>,
) -> Option<Connection> {
    let (leader, _) = answers.iter().find(|(_, node)| node.role == "leader")?;
    if usual.target.hosts.contains(&Endpoint::parse(leader).ok()?) {
        return None;
    }
    let hosts = answers.iter().filter_map(|(address, _)| Endpoint::parse(address).ok()).collect();
    Connection::to(Target { hosts, ..usual.target.clone() }).await.ok()
}

//! Systems that count as one machine, because nothing tells them apart.

use super::finding::Finding;
use crate::connection::Connection;

/// Asks the leader. Other findings explain why it may not answer.
pub(crate) async fn findings(connection: &Connection) -> Vec<Finding> {
    let cloned = connection.operator().admission().await.unwrap_or_default().cloned;
    let finding = |name: String| {
        Finding::warning(
            "MACHINE_CLONED",
            format_args!("machine {name}"),
            "several systems with the same traits count as this one machine",
            "give each its own host name and machine id; see \"How machines are recognized\" in \
             docs/operate/joining.md",
        )
    };
    cloned.into_iter().map(finding).collect()
}

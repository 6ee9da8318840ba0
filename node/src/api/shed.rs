//! Asks the clients of a node that cannot serve to reconnect.
//!
//! A node that is cut off from its peers cannot serve, while the other two may. The balancers send
//! new connections to those two, but existing connections would stay on this node.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use crate::base::throttle::Throttle;
use crate::net::http::Closer;
use crate::raft::service::Service;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The number of consecutive checks that must find the node unready. Together they take longer
/// than an election. An overloaded node is briefly unready at times, and must keep its clients.
const UNREADY_CHECKS: u32 = 7;

/// Sends GOAWAY to the connected clients periodically while the node cannot serve. Never returns.
pub(crate) async fn run(service: &Service, closer: &Closer) -> Infallible {
    let (mut unready, log_throttle) = (0, Throttle::default());
    loop {
        sleep(CHECK_INTERVAL).await;
        unready = if service.node_status().unready.is_some() { unready + 1 } else { 0 };
        // A node that is starved of CPU, or whose disk alone has stalled, sheds its clients sooner,
        // at the second check. By then the balancers know that it is not ready.
        let speeds = service.speeds();
        let is_stalled = speeds.is_disk_stalled() && !speeds.are_disks_stuck();
        let is_avoided = unready == 2 && (is_stalled || speeds.is_to_be_avoided());
        if unready == UNREADY_CHECKS || is_avoided {
            if log_throttle.allows() {
                tracing::info!("this node cannot serve; its clients are sent elsewhere");
            }
            closer.move_on();
            unready %= UNREADY_CHECKS;
        }
    }
}

//! Callers of a node that cannot serve are asked to go elsewhere.
//!
//! A leader that lost its followers goes on leading nobody, and a follower that lost its
//! leader waits for another, while the two others may serve. The balancers send new
//! connections there; who has one already would stay.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use crate::base::throttle::Throttle;
use crate::net::http::Closer;
use crate::raft::service::Service;

const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Looks in a row that must find the node unready: together longer than an election takes.
/// An overloaded node is unready now and then, and its clients must stay.
const UNREADY_LOOKS: u32 = 7;

/// Asks those who are connected to go elsewhere for as long as the node cannot serve.
/// Never resolves.
pub(crate) async fn run(service: &Service, closer: &Closer) -> Infallible {
    let (mut unready, notice) = (0, Throttle::default());
    loop {
        sleep(LOOK_EVERY).await;
        unready = if service.node_status().unready.is_some() { unready + 1 } else { 0 };
        // After one look, the balancers know that the node is not ready.
        let is_avoided = unready == 2 && service.speeds().is_to_be_avoided();
        if unready == UNREADY_LOOKS || is_avoided {
            if notice.allows() {
                tracing::info!("this node cannot serve; its clients are sent elsewhere");
            }
            closer.move_on();
            unready %= UNREADY_LOOKS;
        }
    }
}

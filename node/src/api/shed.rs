//! Callers of a node that cannot serve are asked to go elsewhere.
//!
//! A leader that lost its followers goes on leading nobody, and a follower that lost its
//! leader waits for another, while the two others may serve. The balancers send new
//! connections there; who has one already would stay.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use crate::net::http::Closer;
use crate::raft::service::Service;

/// Longer than an election takes.
const LOOK_EVERY: Duration = Duration::from_secs(3);

/// Asks those who are connected to go elsewhere for as long as the node cannot serve.
/// Never resolves.
pub(crate) async fn run(service: &Service, closer: &Closer) -> Infallible {
    let mut was_ready = true;
    loop {
        sleep(LOOK_EVERY).await;
        let is_ready = service.node_status().unready.is_none();
        if !is_ready && !was_ready {
            closer.move_on();
        }
        was_ready = is_ready;
    }
}

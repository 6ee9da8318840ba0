//! Waiting for hosts.

use std::time::Duration;

use common::exit::Exit;
use common::failure::Failure;
use tokio::time::{Instant, sleep};

const PAUSE: Duration = Duration::from_millis(300);

/// Repeats `step` while something is unreachable or not ready, until `wait` after its first
/// failure. `waiting` hears each new reason.
pub async fn retry<T>(
    wait: Duration,
    step: impl AsyncFn() -> Result<T, Failure>,
    waiting: impl Fn(&str),
) -> Result<T, Failure> {
    let (mut since, mut reason) = (None, String::new());
    loop {
        let failure = match step().await {
            Err(failure) if failure.exit() == Exit::Unreachable => failure,
            result => return result,
        };
        if since.get_or_insert_with(Instant::now).elapsed() >= wait {
            return Err(failure);
        }
        if reason != failure.message() {
            failure.message().clone_into(&mut reason);
            waiting(&reason);
        }
        sleep(PAUSE).await;
    }
}

/// A failure that [`retry`] waits out.
pub fn not_ready(message: impl std::fmt::Display) -> Failure {
    Failure::unreachable("NOT_READY", message)
}

/// Says what to do if the failure is one that [`retry`] has given up on.
pub fn if_unreachable(next: impl std::fmt::Display) -> impl FnOnce(Failure) -> Failure {
    move |failure| if failure.exit() == Exit::Unreachable { failure.next(next) } else { failure }
}

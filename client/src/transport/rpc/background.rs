//! Releases and cancels that continue after their caller has moved on.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use super::RpcClient;
use crate::types::deadline::RetryDeadline;
use crate::types::error::{CallError, Reason};
use crate::types::log::debug;
use crate::types::protocol::Call;
use crate::types::task::Boxed;

/// The maximum number of releases and cancels in the background. Further ones are skipped, and
/// their seats expire after the TTL.
const BACKGROUND_CALLS_MAX: usize = 4_096;
/// The retry deadline of a background release's first round of attempts.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before each further round.
const ROUND_PAUSE: Duration = Duration::from_secs(20);

pub(super) struct Background {
    permits: Arc<Semaphore>,
    tasks: TaskTracker,
}

impl Default for Background {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(BACKGROUND_CALLS_MAX)), tasks: TaskTracker::new() }
    }
}

impl RpcClient {
    /// Sends a release or cancel in the background, and retries until the reply is definite. It
    /// gives up after about `ttl`, when the seat has expired anyway.
    pub(crate) fn send_in_background(self: &Arc<Self>, call: Call, ttl: Duration) {
        self.send_in_background_then(call, ttl, Box::new(drop));
    }

    /// Like [`Self::send_in_background`], and calls `on_reply` on a definite reply: with the reason
    /// of a refusal, or with `None` on success.
    pub(crate) fn send_in_background_then(
        self: &Arc<Self>,
        call: Call,
        ttl: Duration,
        on_reply: Box<dyn FnOnce(Option<Reason>) + Send>,
    ) {
        let Ok(permit) = Arc::clone(&self.background.permits).try_acquire_owned() else {
            tracing::warn!(
                "too many releases in the background; the seat will expire after its TTL"
            );
            return;
        };
        let rpc = Arc::clone(self);
        let give_up_at = self.now() + ttl;
        let task = async move {
            let mut round_timeout = FIRST_ROUND_TIMEOUT;
            loop {
                match rpc.seat_call(&call, RetryDeadline::until(rpc.now() + round_timeout)).await {
                    Ok(_) => break on_reply(None),
                    Err(CallError::Refused(refusal)) => break on_reply(Some(refusal.reason)),
                    Err(error) if rpc.now() + ROUND_PAUSE >= give_up_at => {
                        debug!(%error, "release failed; the seat will expire after its TTL");
                        break;
                    }
                    Err(_) => tokio::time::sleep(ROUND_PAUSE).await,
                }
                round_timeout = 2 * rpc.context.answer_within;
            }
            drop(permit);
        };
        self.background.tasks.spawn_on(Box::pin(task) as Boxed<'_, ()>, &self.context.runtime());
    }

    /// Waits up to `limit` for the background calls to finish. Returns `true` if they have.
    pub(crate) async fn settle(&self, limit: Duration) -> bool {
        self.background.tasks.close();
        let settled = tokio::time::timeout(limit, self.background.tasks.wait()).await.is_ok();
        self.background.tasks.reopen();
        settled
    }
}

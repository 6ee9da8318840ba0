//! Waiting for news from a part of the node that may have ended.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

/// Between two looks of who follows the ledger and need not see every entry.
const PACE: Duration = Duration::from_millis(50);

/// Resolves with the news. When nobody is left to tell any, because the node is
/// ending, it never does: whoever waits is ended with the node.
pub(crate) async fn or_never<E>(news: impl Future<Output = Result<(), E>>) {
    if news.await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// The next news, but not sooner than a moment after the last: a thousand entries a
/// second would else wake each listener a thousand times.
pub(crate) async fn now_and_then<T>(news: &mut watch::Receiver<T>) {
    sleep(PACE).await;
    or_never(news.changed()).await;
}

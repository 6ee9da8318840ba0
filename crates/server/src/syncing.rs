//! A server's own sync with the portals at which tickets were activated.

use std::convert::Infallible;
use std::time::Duration;

use admin::call::Call;
use admin::connection::Connection;
use admin::sync::{self, RETRY_AFTER, ReportArgs, Schedule};
use common::failure::Failure;
use ledger::Ledger;
use node::server::host::Local;
use tokio::time::sleep;

/// The name of a leader's sync in the history of changes.
const OPERATOR: &str = "automatic-sync";
const EVERY: Duration = Duration::from_hours(1);
const ANSWER_MAX: Duration = Duration::from_secs(15);
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A new leader first serves the clients that reconnect. This also limits the syncs of a cluster
/// whose leader keeps changing.
const FIRST_SYNC_AFTER: Duration = Duration::from_secs(5);

/// Syncs whenever `node` leads a cluster that has recorded a portal.
pub(crate) async fn while_leading(call: &Call, node: &Local) -> Infallible {
    let has_portal = |it: &Ledger| it.firm_roots().any(|(firm, _)| it.portal_of(firm).is_some());
    let until_duty_is = async |wanted| {
        while (node.leads() && node.look(has_portal) == Some(true)) != wanted {
            sleep(LOOK_INTERVAL).await;
        }
    };
    let connect = async || crate::local::connect(node, OPERATOR, ANSWER_MAX).await;
    loop {
        until_duty_is(true).await;
        sleep(FIRST_SYNC_AFTER).await;
        tokio::select! {
            biased;
            () = until_duty_is(false) => {}
            never = repeat(call, EVERY, connect) => match never {},
        }
    }
}

/// Syncs now, and then at least once in `every`.
pub(crate) async fn repeat(
    call: &Call,
    every: Duration,
    connect: impl AsyncFn() -> Result<Connection, Failure>,
) -> Infallible {
    let call = call.without_progress();
    let mut schedule = Schedule::default();
    loop {
        let (connection, mut pause) = (connect().await, every);
        let synced = async { once(&call, connection.as_ref().map_err(Clone::clone)?).await };
        if let Err(failure) = synced.await {
            tracing::warn!(%failure, "cannot sync the licenses");
            pause = pause.min(RETRY_AFTER);
        }
        schedule.wait(connection.ok(), pause).await;
    }
}

async fn once(call: &Call, connection: &Connection) -> Result<(), Failure> {
    let outcome = sync::sync_all(call, connection, &ReportArgs::default()).await?;
    let outcome = outcome.unwrap_or_default();
    for synced in outcome.licenses.iter().filter(|it| it.status == "updated") {
        tracing::info!(synced.license, synced.serial, "installed an update from the portal");
    }
    outcome.failure.map_or(Ok(()), Err)
}

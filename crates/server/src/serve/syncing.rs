//! Fetches license updates from the portals at which tickets were activated.

use std::convert::Infallible;
use std::time::Duration;

use admin::call::Call;
use admin::connection::Connection;
use admin::context::Target;
use admin::sync::{self, RETRY_AFTER, ReportArgs, StockWatch};
use admin::terminal::Console;
use clap::Args;
use common::dates::parse_short_duration;
use common::failure::Failure;

#[derive(Debug, Args)]
#[command(next_help_heading = "Syncing with portals")]
pub(super) struct SyncArgs {
    /// How often to fetch renewals from the portals at which tickets were activated
    #[arg(long, value_name = "DURATION", value_parser = parse_short_duration, default_value = "1h")]
    sync_every: Duration,
    /// Never contact a portal
    #[arg(long, conflicts_with_all = ["sync_every", "send_reports"])]
    no_sync: bool,
    #[command(flatten)]
    reports: ReportArgs,
}

impl SyncArgs {
    pub(super) async fn keep_syncing(&self, call: &Call, target: &Target) -> Infallible {
        if self.no_sync {
            return std::future::pending().await;
        }
        // Progress lines would break the format of the log.
        let call = Call { console: Console::of_process(true), ..call.clone() };
        let mut watch = StockWatch::default();
        loop {
            let mut pause = self.sync_every.max(Duration::from_secs(1));
            if let Err(failure) = self.sync(&call, target).await {
                tracing::warn!(%failure, "cannot sync the licenses");
                pause = pause.min(RETRY_AFTER);
            }
            watch.pause(Connection::to(target.clone()).await.ok(), pause).await;
        }
    }

    async fn sync(&self, call: &Call, target: &Target) -> Result<(), Failure> {
        let connection = Connection::to(target.clone()).await?;
        let outcome = sync::sync_all(call, &connection, &self.reports).await?.unwrap_or_default();
        for synced in outcome.licenses.iter().filter(|it| it.status == "updated") {
            tracing::info!(synced.license, synced.serial, "installed an update from the portal");
        }
        outcome.failure.map_or(Ok(()), Err)
    }
}

//! `trine cluster end-freeze`

use admin::connection::Connection;
use admin::context::Target;
use clap::Args;
use common::dates::show_millis;
use common::exit::Exit;
use common::failure::Failure;
use serde_json::json;

use super::Call;

/// End the grant freeze of a restored cluster or server
///
/// A program that got its seat after the backup may still be running without being counted.
/// Until its lease ends, that seat can be granted a second time. The history records who ended
/// the freeze. This needs feature level 5.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  trine cluster end-freeze")]
pub(super) struct EndFreeze {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl EndFreeze {
    pub(super) async fn run(self, call: &Call, target: Target) -> Result<Exit, Failure> {
        let connection = Connection::to(target).await?;
        let status = connection.operator().status_without_licenses().await;
        let left_ms = status.map_err(|error| connection.unread(&error))?.quiet_ms.unwrap_or(0);
        let left = show_millis(left_ms.next_multiple_of(1_000));
        if left_ms > 0 {
            if !self.yes {
                let question = format!(
                    "the freeze has {left} left. Without it, a seat that was granted after the backup can be granted twice.\nEnd it?"
                );
                call.console.confirm(&question, "add --yes to confirm")?;
            }
            connection.operator().end_freeze().await.map_err(|error| connection.failed(&error))?;
        }
        call.console.result(&json!({ "ended": left_ms > 0, "left_ms": left_ms }), |page| {
            match left_ms {
                0 => page.line("Grants are not frozen"),
                _ => page.line(format_args!("The grant freeze has ended, {left} early")),
            }
        })?;
        Ok(Exit::Done)
    }
}

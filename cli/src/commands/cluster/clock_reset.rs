//! `trine cluster clock-reset`: installing a vendor's clock reset.

use std::path::PathBuf;

use admin::connection::Connection;
use admin::context::Target;
use admin::terminal::Tone;
use clap::Args;
use common::dates::show_date;
use common::exit::Exit;
use common::failure::Failure;
use common::files;
use license::product::WallTime;
use serde::Serialize;
use vendor::directory::FILE_BYTES_MAX;

use super::Call;

/// Apply a vendor-signed date reset
///
/// License validity depends on the cluster's date (see `trine cluster status`), which
/// does not move back when a node's clock does. A reset moves it back once, for that
/// vendor's licenses. Correct the nodes' clocks first. While they are still ahead, the
/// reset is refused and remains usable.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster status                 the cluster's id and the wrong date, for the vendor
  trine cluster doctor                 find the wrong clock
  trine cluster clock-reset customer.clock-reset")]
pub(super) struct ClockReset {
    /// The reset, made by `trine vendor clock-reset`
    file: PathBuf,
}

/// `trine cluster clock-reset --json`
#[derive(Debug, Serialize)]
struct Reset {
    /// Whose licenses.
    firm: u32,
    /// The date they go on from, RFC 3339.
    to: String,
}

impl ClockReset {
    pub(super) async fn run(self, call: &Call, target: Target) -> Result<Exit, Failure> {
        let file = files::read("clock reset", &self.file, FILE_BYTES_MAX)?;
        let connection = Connection::to(target).await?;
        let done = connection.operator().reset_clock(file).await;
        let done = done.map_err(|error| connection.failed(&error))?;
        let reset = Reset { firm: done.firm, to: show_date(WallTime(done.to_ms)) };
        call.console.result(&reset, |page| {
            let title =
                format!("The date for licenses of firm {} is reset to {}", reset.firm, reset.to);
            let title = page.tone(Tone::Good, &title);
            page.line(title);
            page.line("The nodes' clocks advance the date to today; see `trine cluster status`.");
        })?;
        Ok(Exit::Done)
    }
}

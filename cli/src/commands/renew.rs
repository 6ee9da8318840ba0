//! `trine renew`: one lease's deadline, moved on by hand.

use admin::connection;
use clap::Args;
use common::dates::show_millis;
use common::exit::Exit;
use common::failure::Failure;
use launcher::connect::Pinned;
use serde::Serialize;
use trine_client::proof::ReleaseSecret;
use trine_client::{LeaseId, Reason, Ticket};

use super::Call;

/// Renew a seat taken with `trine acquire`
///
/// Renews the lease for its TTL. A lease that has ended cannot be renewed: the exit
/// code is 3, and you must acquire a new seat.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine renew 7f3a09c2d4e1485bb02c6f1e9d8a7b65 --token 42")]
#[command(mut_arg("vendor_root", |arg| arg.requires("release_secret")))]
pub struct Renew {
    /// The lease id, as `trine acquire` printed it
    lease: LeaseId,
    /// The token, as `trine acquire` printed it
    #[arg(long)]
    token: u64,
    /// The release secret that `trine acquire --vendor-root` printed
    #[arg(long, value_name = "HEX")]
    release_secret: Option<ReleaseSecret>,
    #[command(flatten)]
    pinned: Pinned,
}

/// `trine renew --json`
#[derive(Debug, Serialize)]
struct Renewed {
    /// The seat.
    token: u64,
    /// Until when, in cluster time (milliseconds).
    deadline_ms: u64,
    /// How long that was when it was decided, in milliseconds.
    lasts_ms: u64,
    /// Where in history it was renewed: EPOCH.INDEX.POSITION
    log_id: String,
}

impl Renew {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::block_on(async {
            let connection = self.pinned.connect(call, self.release_secret).await?;
            let ticket = Ticket { lease: self.lease, token: self.token };
            let renewal = connection.client.renew(ticket).await;
            let renewal = renewal.map_err(|error| match error.reason() {
                Reason::SeatRevoked => connection.failed(&error).next(format!(
                    "stop using the seat, then free it with `trine release {} --token {}`",
                    self.lease, self.token
                )),
                _ => connection.failed(&error),
            })?;
            let renewed = Renewed {
                token: self.token,
                deadline_ms: renewal.deadline_ms,
                lasts_ms: u64::try_from(renewal.lasts.as_millis()).unwrap_or(u64::MAX),
                log_id: renewal.at.to_string(),
            };
            call.console.result(&renewed, |page| {
                page.line(format_args!(
                    "Seat {} is renewed for {}",
                    renewed.token,
                    show_millis(renewed.lasts_ms)
                ));
            })?;
            Ok(Exit::Done)
        })
    }
}

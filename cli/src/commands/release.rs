//! `trine release`: one seat, or a request for one, given up by hand.

use admin::connection;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use launcher::connect::Pinned;
use serde::Serialize;
use trine_client::proof::ReleaseSecret;
use trine_client::{LeaseId, Ticket};

use super::Call;

/// Release a seat taken with `trine acquire`
///
/// Releasing twice is harmless. Without a token, cancels the request in any state: a
/// queued request leaves the queue, a granted seat is released, and a request that has
/// not arrived yet will not be granted.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine release 7f3a09c2d4e1485bb02c6f1e9d8a7b65 --token 42
  trine release 7f3a09c2d4e1485bb02c6f1e9d8a7b65               # the answer was lost")]
pub struct Release {
    /// The lease id printed by `trine acquire` or passed as its --id
    lease: LeaseId,
    /// The token, as `trine acquire` printed it
    #[arg(long)]
    token: Option<u64>,
    /// The release secret that `trine acquire --vendor-root` printed
    #[arg(long, value_name = "HEX")]
    release_secret: Option<ReleaseSecret>,
    #[command(flatten)]
    pinned: Pinned,
}

/// `trine release --json`
#[derive(Debug, Serialize)]
struct Released {
    /// The seat; null if the request was given up.
    token: Option<u64>,
    /// Always true.
    released: bool,
}

impl Release {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::block_on(async {
            let connection = self.pinned.connect(call, self.release_secret).await?;
            let lease = self.lease;
            let released = match self.token {
                Some(token) => connection.client.release(Ticket { lease, token }).await,
                None => connection.client.cancel(lease).await,
            };
            released.map_err(|error| connection.failed(&error))?;
            let released = Released { token: self.token, released: true };
            call.console.result(&released, |page| {
                page.line(match released.token {
                    Some(token) => format!("Seat {token} is released"),
                    None => "The request is canceled and holds no seat".to_owned(),
                });
            })?;
            Ok(Exit::Done)
        })
    }
}

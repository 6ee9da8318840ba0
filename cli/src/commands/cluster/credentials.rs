//! `trine cluster credentials`

use std::path::PathBuf;

use admin::authority::ClientRole;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use plan::PlanDir;

use super::Call;
use super::plan::{quoted, show_requests, tell_replaced};

/// Write an application's credentials file: servers, CA, certificate and key
///
/// Writes NAME.credentials in the plan's directory, or ROLE-NAME.credentials for another
/// role. An existing certificate is reused, but a revoked one is replaced, with a new key. With
/// your own CA, the first run writes a signing request.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster credentials render-farm
  trine cluster credentials contractor --days 90")]
pub(super) struct Credentials {
    /// The application's name: 1 to 120 letters, digits and -._~!$&'()*+,;=:@
    name: String,
    /// What the holder may do
    #[arg(long, value_enum, default_value = "application")]
    role: ClientRole,
    /// Issue a new certificate that lasts so long [default: as long as the CA, or the plan's --days]
    #[arg(long, value_parser = admin::authority::days_parser())]
    days: Option<u32>,
    /// The directory from `trine cluster plan`
    #[arg(long, default_value = "cluster", value_name = "DIR")]
    dir: PathBuf,
}

impl Credentials {
    pub(super) async fn run(self, call: &Call) -> Result<Exit, Failure> {
        let identity = self.role.identity(&self.name)?;
        let plan = PlanDir(&self.dir);
        plan.follow_revocations().await?;
        let planned = plan.credentials(&identity, self.days, call.world.wall_time())?;
        tell_replaced(call, &planned);
        call.console.result(&planned, |page| match &planned.credentials {
            Some(file) => page.line(format_args!(
                "Wrote {}. Keep it secret; the application sets TRINE_CREDENTIALS to it.",
                quoted(file)
            )),
            None => show_requests(page, &planned.requests),
        })?;
        Ok(Exit::Done)
    }
}

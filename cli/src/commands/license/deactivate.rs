//! `trine license deactivate`: gives a ticket back, so that another cluster can activate it.

use admin::activation::{self, Deactivated};
use admin::connection::Connection;
use admin::sync::{self, ReportArgs};
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use serde_json::json;

use super::Call;
use super::portal::PortalArgs;

/// Give up a ticket, to activate it on another cluster or server
///
/// Installs the vendor's revocation of the ticket's licenses here, and sends the receipts that
/// prove it. The subscription goes on. The next site gets borrowed seats when they end or are
/// returned. Works with one node down. After an interruption, run the command again, or
/// activate the ticket here to keep it.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license deactivate 7K3QM-X9D2B-4HT8N-WC5RA-PF6ZE --portal https://portal.example.com")]
pub(super) struct Deactivate {
    /// The ticket's code
    #[arg(env = "TRINE_TICKET", hide_env_values = true)]
    ticket: String,
    #[command(flatten)]
    portal: PortalArgs,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Deactivate {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let portal = self.portal.open()?;
        if !self.yes {
            let question = "The ticket's licenses stop here, and their holders lose their seats.\n\
                            Deactivate it?";
            call.console.confirm(question, "add --yes to confirm")?;
        }
        let licenses = activation::deactivate(call, connection, &portal, self.ticket).await?;
        // The server may be switched off before its next daily report.
        let mut reports = ReportArgs::default();
        reports.until_now = true;
        let synced = sync::sync(call, connection, &portal, &reports).await;
        if let Some(failure) = synced.map_or_else(Some, |outcome| outcome.failure) {
            call.console.progress(format_args!(
                "warning: the last use may be unreported; run `trine license sync --until-now`: {failure}"
            ));
        }
        call.console.result(&json!({ "deactivated": true, "licenses": licenses }), |page| {
            let products: Vec<_> = licenses.iter().map(|it| it.product.as_str()).collect();
            page.line(format_args!("Deactivated {}", products.join(", ")));
            for Deactivated { product, borrowed, borrowed_until, .. } in &licenses {
                if let Some(until) = borrowed_until {
                    page.line(format_args!(
                        "Borrowed seats of {product}: {borrowed}. The next site gets them at {until}, or once they are returned here and both sites have synced."
                    ));
                }
            }
            page.line("Run `trine license activate` with this ticket on the new cluster or server");
        })?;
        Ok(Exit::Done)
    }
}

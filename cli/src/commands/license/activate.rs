//! `trine license activate`: redeems a ticket at the vendor's portal.

use admin::activation::{self, Root};
use admin::connection::Connection;
use admin::installed::Installed;
use admin::receipts::Signer;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use serde::Serialize;

use super::Call;
use super::portal::PortalArgs;

/// Redeem a ticket: request the license from the vendor's portal and install it
///
/// All three nodes must be up. A ticket belongs to the first cluster that redeems it. That
/// cluster may repeat the command and gets the same license, or new shares if a node was
/// replaced. A suite's ticket installs all its products. The server then fetches renewals by
/// itself, and sends the totals of licenses that are billed by use. `trine license deactivate` moves the ticket.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine license activate 7K3QM-X9D2B-4HT8N-WC5RA-PF6ZE --portal https://portal.example.com
  trine license activate \"$TICKET\" --portal https://portal.example.com \\
      --root-fingerprint 1f2e-3d4c-5b6a-7988-1f2e-3d4c-5b6a-7988")]
pub(super) struct Activate {
    /// The ticket's code
    #[arg(env = "TRINE_TICKET", hide_env_values = true)]
    ticket: String,
    #[command(flatten)]
    portal: PortalArgs,
    /// Trust the vendor's root if it has this fingerprint [default: ask about a new vendor]
    #[arg(long, value_name = "FINGERPRINT")]
    root_fingerprint: Option<String>,
}

/// `trine license activate --json`: the ticket's own product, and all its licenses.
#[derive(Debug, Serialize)]
struct Reply<'a> {
    #[serde(flatten)]
    first: &'a Activated,
    licenses: &'a [Activated],
    /// What the server sends to portals by itself, if anything.
    sync: Option<&'a str>,
}

#[derive(Debug, Serialize)]
struct Activated {
    product: String,
    #[serde(flatten)]
    installed: Installed,
    /// Whether the portal has the receipt.
    confirmed: bool,
    #[serde(skip)]
    done: String,
}

impl Activate {
    pub(super) async fn run(self, call: &Call, connection: &Connection) -> Result<Exit, Failure> {
        let portal = self.portal.open()?;
        let root = activation::root(connection, &portal, self.root_fingerprint.as_deref()).await?;
        if root.is_new && self.root_fingerprint.is_none() {
            let Root { name, fingerprint, .. } = &root;
            call.console.confirm(
                &format!("Trust the new vendor {name:?}, with the root {fingerprint}?"),
                &format!("compare with the vendor, then add --root-fingerprint {fingerprint}"),
            )?;
        }
        let operator = connection.operator();
        let redeemed =
            activation::redeem(connection, &operator, &portal, self.ticket, root).await?;
        let revisions: Vec<_> = redeemed.iter().map(|it| (it.license.clone(), it.serial)).collect();
        let lines: Vec<_> = redeemed.iter().map(ToString::to_string).collect();
        let installed = Installed::await_all(call, connection, &revisions).await;
        let installed = installed.map_err(|failure| failure.after(&lines.join("; ")))?;

        let notice = operator.list_firms().await.ok().as_ref().and_then(admin::sync::notice);
        let is_dated = redeemed.iter().any(|it| it.is_dated);
        let (mut signer, mut licenses) = (Signer::new(connection), Vec::new());
        for ((redeemed, installed), done) in redeemed.into_iter().zip(installed).zip(lines) {
            let sent = redeemed.confirm(&mut signer, &portal).await;
            if let Err(failure) = &sent {
                call.console.progress(format_args!("warning: {failure}"));
            }
            let product = redeemed.product;
            licenses.push(Activated { product, installed, confirmed: sent.is_ok(), done });
        }
        let reply = Reply { first: &licenses[0], licenses: &licenses, sync: notice.as_deref() };
        call.console.result(&reply, |page| {
            for license in &licenses {
                page.line(&license.done);
                if let Some(reason) = &license.installed.reason {
                    page.line(format_args!("It does not serve: {reason}"));
                }
            }
            if let Some(notice) = &notice {
                page.line(notice);
            } else if is_dated {
                page.line(format_args!(
                    "To get renewals, run once: sudo trine license sync --install-service --portal {}",
                    portal.settings().0
                ));
                page.line("By default, a sync also sends the totals of licenses that are billed by use.");
            }
        })?;
        Ok(Exit::Done)
    }
}

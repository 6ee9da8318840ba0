//! `trine license activate`: redeems a ticket at the vendor's portal.

use admin::connection::Connection;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use license::bundle;
use license::package::Package;
use license::trust::VendorRoot;
use serde::Serialize;
use trine_activation::{File, Portal};

use super::install::Installed;
use super::portal::PortalArgs;
use super::{Call, receipt};

/// Redeem a ticket: request the license from the vendor's portal and install it
///
/// All three nodes must be up. A ticket belongs to the first cluster that redeems it. That
/// cluster may repeat the command and gets the same license, or new shares if a node was
/// replaced. A suite's ticket installs all its products. Use `trine license sync` for later
/// updates, and `trine license deactivate` to move the ticket.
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
        let (portal, operator) = (self.portal.open()?, connection.operator());
        let failed = |error| connection.failed(&error);
        let request = File(operator.request_license().await.map_err(failed)?.request);
        let new_root = self.new_root(call, connection, &portal).await?;
        let activate = trine_activation::Activate { ticket: self.ticket, request };
        let File(file) = portal.activate_all(&activate).await?.license;
        let files = bundle::split(&file).map_err(|why| portal.invalid_reply(why))?;
        let packages: Result<Vec<_>, _> = files.iter().map(|file| Package::decode(file)).collect();
        let packages = packages.map_err(|why| portal.invalid_reply(why))?;
        if let Some(root) = new_root {
            operator.add_trust(root).await.map_err(failed)?;
        }
        let (mut revisions, mut lines) = (Vec::new(), Vec::new());
        for (file, package) in files.iter().zip(&packages) {
            let reply = operator.install_license(file.to_vec()).await.map_err(|error| {
                failed(error).during("the ticket is redeemed, and this command can be repeated")
            })?;
            let terms = package.claimed_terms();
            let state = if terms.is_revocation() { "revoked" } else { "activated" };
            lines.push(format!(
                "{} is {state}: license {} serial {}",
                terms.name, reply.license, reply.serial
            ));
            revisions.push((reply.license, reply.serial));
        }
        let installed = Installed::await_all(call, connection, &revisions).await;
        let installed = installed.map_err(|failure| failure.after(&lines.join("; ")))?;

        let (mut signer, mut licenses) = (receipt::Signer::new(connection), Vec::new());
        for ((package, installed), done) in packages.iter().zip(installed).zip(lines) {
            let product = package.claimed_terms().name.to_string();
            let receipt = signer.receipt(&product, &installed.license);
            let sent = async { portal.upload(receipt.await?).await }.await;
            if let Err(failure) = &sent {
                call.console.progress(format_args!(
                    "warning: no receipt was sent; `trine license sync` tries again: {failure}"
                ));
            }
            licenses.push(Activated { product, installed, confirmed: sent.is_ok(), done });
        }
        call.console.result(&Reply { first: &licenses[0], licenses: &licenses }, |page| {
            for license in &licenses {
                page.line(&license.done);
                if let Some(reason) = &license.installed.reason {
                    page.line(format_args!("It does not serve: {reason}"));
                }
            }
        })?;
        Ok(Exit::Done)
    }

    /// The portal's root file if the cluster does not trust it yet, once the operator agrees.
    async fn new_root(
        &self,
        call: &Call,
        connection: &Connection,
        portal: &Portal,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let file = portal.vendor_root().await?;
        let root = VendorRoot::decode(&file).map_err(|why| portal.invalid_reply(why))?;
        let (fingerprint, digest) = (root.fingerprint(), hex::encode(root.key.digest()));
        let trust = connection.operator().list_trust().await;
        let anchors = trust.map_err(|error| connection.unread(&error))?.anchors;
        let is_new = anchors.iter().all(|anchor| anchor.digest != digest);
        let digits = |text: &str| text.replace(['-', ' ', ':'], "").to_ascii_lowercase();
        match &self.root_fingerprint {
            Some(expected) if digits(expected) != digits(&fingerprint) => {
                let what = format!("the portal's vendor root is {fingerprint}, not {expected}");
                return Err(Failure::refused("PORTAL_ROOT_DIFFERS", what)
                    .next("check the address and the fingerprint with the vendor"));
            }
            None if is_new => call.console.confirm(
                &format!("Trust the new vendor {:?}, with the root {fingerprint}?", root.name),
                &format!("compare with the vendor, then add --root-fingerprint {fingerprint}"),
            )?,
            _ => {}
        }
        Ok(is_new.then_some(file))
    }
}

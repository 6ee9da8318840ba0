//! `trine license deactivate`: gives a ticket back, so that another cluster can activate it.

use admin::connection::Connection;
use admin::receipts::Signer;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use license::package::Package;
use license::trust::VendorRoot;
use serde_json::json;
use trine_activation::{File, Offer};

use super::Call;
use super::install::Installed;
use super::portal::PortalArgs;

/// Give up a ticket, to activate it on another cluster or server
///
/// Installs the vendor's revocation of the ticket's licenses here, and sends the receipts that
/// prove it. The subscription goes on. Works with one node down. After an interruption, run the
/// command again, or activate the ticket here to keep it.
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
        let (portal, operator) = (self.portal.open()?, connection.operator());
        if !self.yes {
            let question = "The ticket's licenses stop here, and their holders lose their seats.\n\
                            Deactivate it?";
            call.console.confirm(question, "add --yes to confirm")?;
        }
        let root = VendorRoot::decode(&portal.vendor_root().await?);
        let root = root.map_err(|why| portal.invalid_reply(why))?;
        let status = operator.status_without_licenses().await;
        let status = status.map_err(|error| connection.unread(&error))?;
        let containers = status.nodes.into_iter().map(|node| node.container).collect();
        let request = trine_activation::Deactivate {
            ticket: self.ticket,
            cluster: status.cluster_id,
            containers,
        };
        let unfinished = |failure: Failure| {
            failure.during("the move has begun, and this command can be repeated")
        };

        let (mut revisions, mut products) = (Vec::new(), Vec::new());
        for Offer { package, .. } in portal.deactivate(&request).await?.licenses {
            let File(file) =
                package.ok_or_else(|| portal.invalid_reply("it sent no revocation"))?;
            // A portal gets receipts only for licenses under its own root.
            let package = Package::decode(&file).map_err(|why| portal.invalid_reply(why))?;
            let verified = package.verify_signatures(std::slice::from_ref(&root));
            verified.map_err(|why| portal.invalid_reply(why))?;
            if !package.claimed_terms().is_revocation() {
                return Err(portal.invalid_reply("it sent no revocation"));
            }
            let reply = operator.install_license(file).await;
            let reply = reply.map_err(|error| unfinished(connection.failed(&error)))?;
            revisions.push((reply.license, reply.serial));
            products.push(package.claimed_terms().name.to_string());
        }
        Installed::await_all(call, connection, &revisions).await.map_err(unfinished)?;
        let (mut signer, mut licenses) = (Signer::new(connection), Vec::new());
        for (product, (license, serial)) in products.iter().zip(&revisions) {
            let receipt = signer.receipt(product, license).await.map_err(unfinished)?;
            portal.upload(receipt).await.map_err(unfinished)?;
            licenses.push(json!({ "product": product, "license": license, "serial": serial }));
        }
        call.console.result(&json!({ "deactivated": true, "licenses": licenses }), |page| {
            page.line(format_args!("Deactivated {}", products.join(", ")));
            page.line("Run `trine license activate` with this ticket on the new cluster or server");
        })?;
        Ok(Exit::Done)
    }
}

//! Redeeming a ticket at a vendor's portal, for the command line and the console.

use std::fmt;

use common::failure::Failure;
use license::bundle;
use license::package::Package;
use license::trust::VendorRoot;
use trine_activation::{Activate, File, Portal};
use trine_client::Operator;

use crate::connection::Connection;
use crate::receipts::Signer;
use crate::report::hex;

/// A portal's vendor root.
#[derive(Debug)]
pub struct Root {
    /// The name that the vendor chose.
    pub name: String,
    /// For the operator to compare with the vendor.
    pub fingerprint: String,
    /// Whether the cluster does not trust it yet.
    pub is_new: bool,
    file: Vec<u8>,
}

/// An installed license of a ticket.
#[derive(Debug)]
pub struct Redeemed {
    /// The product's name.
    pub product: String,
    /// The license id.
    pub license: String,
    /// The revision.
    pub serial: u64,
    is_revoked: bool,
}

/// Fetches the portal's root. Fails if it does not have the `expected` fingerprint.
pub async fn root(
    connection: &Connection,
    portal: &Portal,
    expected: Option<&str>,
) -> Result<Root, Failure> {
    let file = portal.vendor_root().await?;
    let root = VendorRoot::decode(&file).map_err(|why| portal.invalid_reply(why))?;
    let (fingerprint, digest) = (root.fingerprint(), hex(&root.key.digest()));
    let digits = |text: &str| text.replace(['-', ' ', ':'], "").to_ascii_lowercase();
    if let Some(expected) = expected.filter(|expected| digits(expected) != digits(&fingerprint)) {
        let what = format!("the portal's vendor root is {fingerprint}, not {expected}");
        return Err(Failure::refused("PORTAL_ROOT_DIFFERS", what)
            .next("check the address and the fingerprint with the vendor"));
    }
    let trust = connection.operator().list_trust().await;
    let anchors = trust.map_err(|error| connection.unread(&error))?.anchors;
    let is_new = anchors.iter().all(|anchor| anchor.digest != digest);
    Ok(Root { name: root.name, fingerprint, is_new, file })
}

/// Redeems a ticket and installs its licenses. A new `root` becomes trusted, so the operator
/// must have agreed to it.
pub async fn redeem(
    connection: &Connection,
    operator: &Operator,
    portal: &Portal,
    ticket: String,
    root: Root,
) -> Result<Vec<Redeemed>, Failure> {
    let failed = |error| connection.failed(&error);
    let request = File(operator.request_license().await.map_err(failed)?.request);
    let File(file) = portal.activate_all(&Activate { ticket, request }).await?.license;
    let files = bundle::split(&file).map_err(|why| portal.invalid_reply(why))?;
    let packages: Result<Vec<_>, _> = files.iter().map(|file| Package::decode(file)).collect();
    let packages = packages.map_err(|why| portal.invalid_reply(why))?;
    if root.is_new {
        operator.add_trust(root.file).await.map_err(failed)?;
    }
    let mut redeemed = Vec::new();
    for (file, package) in files.iter().zip(&packages) {
        let reply = operator.install_license(file.to_vec()).await.map_err(|error| {
            failed(error).during("the ticket is redeemed, and this command can be repeated")
        })?;
        let terms = package.claimed_terms();
        redeemed.push(Redeemed {
            product: terms.name.to_string(),
            license: reply.license,
            serial: reply.serial,
            is_revoked: terms.is_revocation(),
        });
    }
    Ok(redeemed)
}

impl Redeemed {
    /// Sends the portal a receipt.
    pub async fn confirm(&self, signer: &mut Signer<'_>, portal: &Portal) -> Result<(), Failure> {
        let sent =
            async { portal.upload(signer.receipt(&self.product, &self.license).await?).await };
        let not_sent = "no receipt was sent; `trine license sync` tries again";
        sent.await.map(drop).map_err(|failure| failure.during(not_sent))
    }
}

impl fmt::Display for Redeemed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.is_revoked { "revoked" } else { "activated" };
        write!(f, "{} is {state}: license {} serial {}", self.product, self.license, self.serial)
    }
}

//! Redeeming a ticket at a vendor's portal and giving it back, for the command line and the console.

use std::fmt;

use common::dates::show_date;
use common::failure::Failure;
use license::package::Package;
use license::product::FirmCode;
use license::terms::Terms;
use license::trust::VendorRoot;
use license::{bundle, report};
use serde::Serialize;
use trine_activation::{Activate, Deactivate, File, Offer, Portal};
use trine_client::Operator;
use wire::v2::{GetInstallableRequest, ListFirmsReply, RecordPortalRequest};

use crate::call::Call;
use crate::connection::Connection;
use crate::installed::Installed;
use crate::receipts::Signer;
use crate::report::hex;

/// The one of a portal's vendor roots that it should use for this cluster.
#[derive(Debug)]
pub struct Root {
    /// The name that the vendor chose.
    pub name: String,
    /// For the operator to compare with the vendor.
    pub fingerprint: String,
    /// Whether the cluster does not trust it yet.
    pub is_new: bool,
    file: Vec<u8>,
    /// All roots of the portal.
    pub(crate) all: Vec<VendorRoot>,
    /// The firms of the cluster, and its settings.
    pub(crate) listed: ListFirmsReply,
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
    /// Whether it has an expiration date.
    pub is_dated: bool,
    is_revoked: bool,
}

/// A license that a cluster has given up.
#[derive(Debug, Serialize)]
pub struct Deactivated {
    /// The product's name.
    pub product: String,
    license: String,
    serial: u64,
    /// The seats that stay borrowed.
    pub borrowed: u64,
    /// When the last of them ends.
    pub borrowed_until: Option<String>,
}

/// Fetches the portal's roots, and chooses the newest that the cluster accepts. So a cluster
/// changes over with `trine trust rotate`. Fails if it does not have the `expected` fingerprint.
pub async fn root(
    connection: &Connection,
    portal: &Portal,
    expected: Option<&str>,
) -> Result<Root, Failure> {
    let (operator, unread) = (connection.operator(), |error| connection.unread(&error));
    let mut files = portal.vendor_roots().await?;
    let all: Result<Vec<_>, _> = files.iter().map(|file| VendorRoot::decode(file)).collect();
    let all = all.map_err(|why| portal.invalid_reply(why))?;
    let anchors = operator.list_trust().await.map_err(unread)?.anchors;
    let listed = operator.list_firms().await.map_err(unread)?;

    let digits = |text: &str| text.replace(['-', ' ', ':'], "").to_ascii_lowercase();
    let is_expected = |it: &VendorRoot| expected.map(digits) == Some(digits(&it.fingerprint()));
    let is_trusted =
        |it: &VendorRoot| anchors.iter().any(|own| own.digest == hex(&it.key.digest()));
    let is_bound =
        |it: &VendorRoot| listed.firms.iter().any(|own| own.roots.contains(&it.fingerprint()));
    let rank = |it| (is_trusted(it), is_bound(it), is_expected(it));
    let (index, root) = all.iter().enumerate().max_by_key(|(_, it)| rank(it)).expect("one root");
    let (name, fingerprint, is_new) = (root.name.clone(), root.fingerprint(), !is_trusted(root));
    if let Some(expected) = expected.filter(|_| !all.iter().any(is_expected)) {
        let what = format!("the portal's vendor root is {fingerprint}, not {expected}");
        return Err(Failure::refused("PORTAL_ROOT_DIFFERS", what)
            .next("check the address and the fingerprint with the vendor"));
    }
    Ok(Root { name, fingerprint, is_new, file: files.swap_remove(index), all, listed })
}

impl Root {
    /// The terms of a package under one of the portal's roots. A portal gets receipts and reports
    /// only for such licenses, so that it cannot ask for those of another vendor.
    pub(crate) fn verify(&self, portal: &Portal, file: &[u8]) -> Result<Terms, Failure> {
        let package = Package::decode(file).map_err(|why| portal.invalid_reply(why))?;
        package.verify_signatures(&self.all).map_err(|why| portal.invalid_reply(why))?;
        Ok(package.claimed_terms().clone())
    }
}

/// Tells the cluster where a firm's updates come from. Below feature level 4 this does nothing,
/// and the doctor reports the effect of any other failure.
pub(crate) async fn record(operator: &Operator, portal: &Portal, firm: FirmCode, synced: bool) {
    let (url, ca) = portal.settings();
    let ca = ca.unwrap_or_default().to_owned();
    let _ = operator.record_portal(RecordPortalRequest { firm: firm.0, url, ca, synced }).await;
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
    let activate = Activate { ticket, request };
    for (File(terms), File(root)) in portal.preview(&activate, &root.fingerprint).await?.licenses {
        let checked = operator.check_license(GetInstallableRequest { terms, root }).await;
        checked.map_err(|error| failed(error).during("the ticket was not redeemed"))?;
    }
    let File(file) = portal.activate(&activate, &root.fingerprint).await?.license;
    let files = bundle::split(&file).map_err(|why| portal.invalid_reply(why))?;
    let packages: Result<Vec<_>, _> = files.iter().map(|file| Package::decode(file)).collect();
    let packages = packages.map_err(|why| portal.invalid_reply(why))?;
    if root.is_new {
        operator.add_trust(root.file).await.map_err(failed)?;
    }
    let mut redeemed = Vec::new();
    for (file, package) in files.iter().zip(&packages) {
        let reply = operator.install_license(file.to_vec()).await.map_err(|error| {
            failed(error).during("the ticket is redeemed; repeat this command, or free it with `trine license deactivate`")
        })?;
        let terms = package.claimed_terms();
        redeemed.push(Redeemed {
            product: terms.name.to_string(),
            license: reply.license,
            serial: reply.serial,
            is_dated: terms.expiration.is_some(),
            is_revoked: terms.is_revocation(),
        });
    }
    if let Some(package) = packages.first() {
        record(operator, portal, package.claimed_terms().license.firm, false).await;
    }
    Ok(redeemed)
}

/// Installs the revocations of a ticket's licenses, and sends the receipts that free it.
pub async fn deactivate(
    call: &Call,
    connection: &Connection,
    portal: &Portal,
    ticket: String,
) -> Result<Vec<Deactivated>, Failure> {
    let (root, operator) = (root(connection, portal, None).await?, connection.operator());
    let status = operator.status_without_licenses().await;
    let status = status.map_err(|error| connection.unread(&error))?;
    let containers = status.nodes.into_iter().map(|node| node.container).collect();
    let request = Deactivate { ticket, cluster: status.cluster_id, containers };
    let unfinished =
        |failure: Failure| failure.during("the move has begun, and this command can be repeated");

    let (mut revisions, mut products) = (Vec::new(), Vec::new());
    for Offer { package, .. } in portal.deactivate(&request, &root.fingerprint).await?.licenses {
        let File(file) = package.ok_or_else(|| portal.invalid_reply("it sent no revocation"))?;
        let terms = root.verify(portal, &file)?;
        if !terms.is_revocation() {
            return Err(portal.invalid_reply("it sent no revocation"));
        }
        let reply = operator.install_license(file).await;
        let reply = reply.map_err(|error| unfinished(connection.failed(&error)))?;
        revisions.push((reply.license, reply.serial));
        products.push(terms.name.to_string());
    }
    Installed::await_all(call, connection, &revisions).await.map_err(unfinished)?;
    let (mut signer, mut licenses) = (Signer::new(connection), Vec::new());
    for (product, (license, serial)) in products.into_iter().zip(revisions) {
        let receipt = signer.receipt(&product, &license).await.map_err(unfinished)?;
        let named = report::read_unverified(&receipt).unwrap_or_default();
        let named = named.first().and_then(|it| it.statement.borrowed());
        portal.upload(receipt).await.map_err(unfinished)?;
        let (borrowed, borrowed_until) =
            named.map_or((0, None), |it| (it.0, Some(show_date(it.1))));
        licenses.push(Deactivated { product, license, serial, borrowed, borrowed_until });
    }
    Ok(licenses)
}

impl Redeemed {
    /// Sends the portal a receipt.
    pub async fn confirm(&self, signer: &mut Signer<'_>, portal: &Portal) -> Result<(), Failure> {
        let sent =
            async { portal.upload(signer.receipt(&self.product, &self.license).await?).await };
        let not_sent = "no receipt was sent; the next sync tries again";
        sent.await.map(drop).map_err(|failure| failure.during(not_sent))
    }
}

impl fmt::Display for Redeemed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.is_revoked { "revoked" } else { "activated" };
        write!(f, "{} is {state}: license {} serial {}", self.product, self.license, self.serial)
    }
}

//! What a restored portal learns from an account's cluster: newer licenses, and devices.

use ledger::name::Subject;
use license::report::{self, RECEIPT_PERIOD};
use serde_json::json;
use trine_client::Operator;
use wire::v2::{self, AccountLicense, AccountToken, SignReportRequest};

use super::Cluster;
use super::queue::Claim;
use crate::domain::{Device, UID_CHARS};
use crate::error::{Error, Result};
use crate::issuing::HostedLicense;

impl Claim<'_> {
    /// Adopts the revisions that the portal has lost, and names the licenses that have no ticket.
    /// Returns whether there were any.
    pub(super) async fn recover(
        &self,
        operator: &Operator,
        cluster: &Cluster,
        account: &v2::Account,
        known: &[HostedLicense],
    ) -> Result<bool> {
        let serials: std::collections::BTreeMap<_, _> =
            known.iter().map(|it| (&it.license, it.serial)).collect();
        let newer = account
            .licenses
            .iter()
            .filter(|it| !it.removed && serials.get(&it.license) < Some(&it.serial));
        let newer: Vec<_> = newer.collect();
        // The vendor may yet repeat the change that explains a license.
        let retries = !newer.is_empty() && self.read().await?.lost_since().await?.is_some();
        for own in &newer {
            let (action, id) = ("account.unknown_license", self.account.id);
            let detail = json!({"license": own.license, "product": own.product});
            let is_known = serials.contains_key(&own.license);
            if !is_known
                && !retries
                && self.read().await?.is_in_audit_log(action, id, &detail).await?
            {
                continue;
            }
            let package = match package_of(operator, &account.name, own).await {
                // A license without a ticket must not hold up the others.
                Err(_) if !is_known => continue,
                package => package?,
            };
            let mut tx = self.write().await?;
            tx.recover(&package.unwrap_or_default(), None).await?;
            let sql = "SELECT r.id FROM activations a JOIN revisions r ON r.activation_id = a.id \
                       WHERE a.account = $1 AND r.license = $2 AND r.cluster = $3 LIMIT 1";
            if tx.number(sql, json!([account.name, own.license, cluster.cluster])).await?.is_none()
            {
                tx.audit_once(action, id, detail).await?;
            } else {
                tx.assign_usage(cluster, &account.name, &own.license).await?;
            }
            tx.commit().await?;
        }
        Ok(!newer.is_empty())
    }

    /// Records a sign-in that the portal has lost: of a new device, or of a known one again.
    pub(super) async fn adopt_token(
        &self,
        token: &AccountToken,
        known: Option<&Device>,
        tickets: Vec<i64>,
        epoch: u64,
    ) -> Result<()> {
        let (subject, customer) =
            (Subject::parse(&token.subject).map_err(Error::internal)?, self.account.customer_id);
        let mut tx = self.write().await?;
        let id = match (known, subject.device()) {
            (Some(device), _) => {
                // It may have signed in again or been removed during this sync.
                let present = tx.device(device.id).await.ok();
                if present.is_none_or(|it| it.token_digest != device.token_digest) {
                    return Ok(());
                }
                device.id
            }
            // Other tokens were made by hand.
            (None, Some(uid)) if is_uid(uid) && !token.all_licenses => {
                tx.adopt_device(customer, uid, subject.user()).await?
            }
            (None, _) => return Ok(()),
        };
        let fields = json!({"token_digest": hex::encode(&token.digest), "sent_epoch": epoch});
        tx.update("devices", id, fields).await?;
        for ticket in tickets {
            // Only an approved device gets a group's ticket, and it must lose that with the group.
            match tx.ticket(ticket).await?.group_id {
                Some(_) => tx.update("devices", id, json!({"approved": true})).await?,
                None => tx.give_ticket(id, ticket).await?,
            }
        }
        let device = tx.device(id).await?;
        tx.audit("device.adopt", id, json!(device)).await?;
        tx.request_sync(customer).await?;
        tx.commit().await
    }
}

/// Release 0.1.2 made shorter ones.
fn is_uid(text: &str) -> bool {
    [16, UID_CHARS].contains(&text.len()) && text.bytes().all(|it| it.is_ascii_hexdigit())
}

/// A cluster gives out an installed package only within a receipt.
async fn package_of(
    operator: &Operator,
    account: &str,
    own: &AccountLicense,
) -> Result<Option<Vec<u8>>> {
    let product = license::product::ProductName::parse(&own.product).map_err(Error::internal)?;
    let mut request = SignReportRequest {
        product: product.in_account(Some(account)).to_string(),
        license: own.license.clone(),
        from_ms: RECEIPT_PERIOD.0.0,
        to_ms: RECEIPT_PERIOD.1.0,
        ..Default::default()
    };
    loop {
        let reply = operator.sign_report(&request).await?;
        if !reply.report.is_empty() {
            return Ok(report::read_unverified(&reply.report)
                .unwrap_or_default()
                .pop()
                .map(|it| it.package));
        }
        request.job = reply.job;
    }
}

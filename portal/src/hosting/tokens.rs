//! Gives an account's cluster one token for each signed-in device.
//!
//! The cluster may know more than a restored portal. So a token changes only if its device has
//! changed since the portal last sent it, and unknown tokens and licenses stay.

use std::collections::{BTreeMap, BTreeSet};

use ledger::name::Subject;
use license::account::AccountName;
use serde_json::{Value, json};
use trine_client::Operator;
use wire::v2::AccountToken;

use super::Cluster;
use super::queue::Claim;
use crate::db::Tx;
use crate::domain::Device;
use crate::error::{Error, Result};
use crate::issuing::HostedLicense;

const DAY_MS: i64 = 24 * 3_600_000;
const LIFETIME_MS: i64 = 365 * DAY_MS;
const EXTEND_AFTER_MS: i64 = 30 * DAY_MS;

impl Claim<'_> {
    /// `known` has every license that the portal has issued to this account on this cluster.
    pub(super) async fn send_tokens(
        &self,
        operator: &Operator,
        cluster: &Cluster,
        allowed: Vec<&HostedLicense>,
        known: &BTreeSet<&str>,
    ) -> Result<()> {
        let (name, customer) = (&self.account.name, self.account.customer_id);
        let account = AccountName::parse(name).map_err(Error::internal)?;
        let present = operator.list_account_tokens(name).await?;
        let mut tx = self.read().await?;
        let mut licenses = BTreeMap::<i64, Vec<String>>::new();
        for HostedLicense { ticket_id, license, .. } in allowed {
            let ticket = tx.ticket(*ticket_id).await?;
            // A ticket may have gone to another customer during this sync.
            if ticket.customer_id == customer {
                for device in tx.ticket_devices(&ticket).await? {
                    licenses.entry(device).or_default().push(license.clone());
                }
            }
        }
        let (devices, disabled) =
            (tx.all_devices(customer).await?, tx.disabled_users(customer).await?);
        let expires_ms = tx.now.0 + LIFETIME_MS;
        drop(tx);

        let uids: BTreeSet<_> = devices.iter().map(|it| it.uid.as_str()).collect();
        let (mut by_device, mut wanted) = (BTreeMap::new(), Vec::new());
        for token in &present {
            let subject = Subject::parse(&token.subject).map_err(Error::internal)?;
            match subject.device().and_then(|uid| uids.get(uid)) {
                Some(uid) => drop(by_device.insert(*uid, token)),
                None if subject.user().is_some_and(|user| disabled.contains(user)) => {}
                None => wanted.push(token.clone()),
            }
        }
        let mut sent = Vec::new();
        for device in devices.iter().filter(|it| it.removed_at.is_none()) {
            let mut own = AccountToken {
                subject: subject(&account, device)?,
                digest: hex::decode(&device.token_digest).map_err(Error::internal)?,
                expires_ms,
                licenses: licenses.remove(&device.id).unwrap_or_default(),
                all_licenses: false,
            };
            let state = json!([cluster.id, cluster.epoch, own.subject, own.digest, own.licenses]);
            let hash = web::secret::hash(&state.to_string());
            let there = by_device.get(device.uid.as_str()).copied();
            if device.sent_hash.as_ref() != Some(&hash) {
                let unknown = there.into_iter().flat_map(|it| &it.licenses);
                own.licenses.extend(unknown.filter(|it| !known.contains(it.as_str())).cloned());
                wanted.push(own);
                sent.push((device.id, hash));
            } else if let Some(there) = there {
                let is_old = there.expires_ms < expires_ms - EXTEND_AFTER_MS;
                let expires_ms = if is_old { expires_ms } else { there.expires_ms };
                wanted.push(AccountToken { expires_ms, ..there.clone() });
            }
        }
        wanted.sort_by(|one, other| one.subject.cmp(&other.subject));
        if wanted != present {
            // If the outcome stays unknown, the next sync must not trust an earlier hash.
            self.store_hashes(sent.iter().map(|(id, _)| (*id, None)).collect()).await?;
            operator.set_account_tokens(name, wanted).await?;
        }
        self.store_hashes(sent.into_iter().map(|(id, hash)| (id, Some(hash))).collect()).await
    }

    async fn store_hashes(&self, hashes: Vec<(i64, Option<String>)>) -> Result<()> {
        for chunk in hashes.chunks(500) {
            let mut tx = self.write().await?;
            for (device, hash) in chunk {
                tx.update("devices", *device, json!({"sent_hash": hash})).await?;
            }
            tx.commit().await?;
        }
        Ok(())
    }
}

/// An address that is too long or not ASCII is replaced by the user's id.
fn subject(account: &AccountName, device: &Device) -> Result<String> {
    let named = |user: Option<&str>| Subject::in_account(account, user, &device.uid);
    let numbered = device.user_id.map(|id| format!("user-{id}"));
    let subject = named(device.user.as_deref()).or_else(|_| named(numbered.as_deref()));
    subject.map(|it| it.to_string()).map_err(Error::internal)
}

impl Tx {
    /// Has the next sync overwrite the tokens of all devices that the portal knows.
    pub(super) async fn resend_devices(&mut self, customer: i64) -> Result<()> {
        let sql = "UPDATE devices SET sent_hash = NULL WHERE customer_id = $1";
        self.execute(sql, json!([customer])).await?;
        self.request_sync(customer).await
    }

    async fn disabled_users(&mut self, customer: i64) -> Result<BTreeSet<String>> {
        let sql = "SELECT email FROM users WHERE customer_id = $1 AND disabled_flag = 1";
        let rows: Vec<Value> = self.all(sql, json!([customer])).await?;
        Ok(rows.iter().filter_map(|row| Some(row["email"].as_str()?.to_owned())).collect())
    }
}

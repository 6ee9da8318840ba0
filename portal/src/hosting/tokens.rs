//! Gives an account's cluster one token for each signed-in device.
//!
//! The cluster may know more than a restored portal. So a token changes only if its device has
//! changed since the portal last sent it, and unknown tokens and licenses stay. A token that the
//! cluster took and no longer has was removed, unless the cluster has been restored since or
//! has no token of the account at all, as after the account's removal or a jump of its date. So an
//! account whose devices are all removed keeps one token that allows nothing.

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
const PLACEHOLDER: &str = "no-devices";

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
        for HostedLicense { ticket_id, license, .. } in &allowed {
            let ticket = tx.ticket(*ticket_id).await?;
            // A ticket may have gone to another customer during this sync.
            if ticket.customer_id == customer {
                for device in tx.ticket_devices(&ticket).await? {
                    licenses.entry(device).or_default().push(license.clone());
                }
            }
        }
        let devices = tx.all_devices(customer).await?;
        let sql = "SELECT email FROM users WHERE customer_id = $1 AND disabled_flag = 1";
        let disabled = BTreeSet::<String>::from_iter(tx.column(sql, json!([customer])).await?);
        let expires_ms = tx.now.0 + LIFETIME_MS;
        drop(tx);

        let uids: BTreeSet<_> = devices.iter().map(|it| it.uid.as_str()).collect();
        let (mut by_device, mut wanted, mut placeholder) = (BTreeMap::new(), Vec::new(), None);
        // The tickets of a token that are not among these licenses.
        let further = |token: &AccountToken, own: &[String]| {
            let others = allowed
                .iter()
                .filter(|it| token.licenses.contains(&it.license) && !own.contains(&it.license));
            others.map(|it| it.ticket_id).collect::<Vec<_>>()
        };
        let extended = |token: &AccountToken| {
            let is_old = token.expires_ms < expires_ms - EXTEND_AFTER_MS;
            AccountToken {
                expires_ms: if is_old { expires_ms } else { token.expires_ms },
                ..token.clone()
            }
        };
        for token in &present {
            let subject = Subject::parse(&token.subject).map_err(Error::internal)?;
            match subject.device().and_then(|uid| uids.get(uid)) {
                Some(uid) => drop(by_device.insert(*uid, token)),
                None if subject.user().is_some_and(|user| disabled.contains(user)) => {}
                None if subject.device() == Some(PLACEHOLDER) => {
                    placeholder = Some(extended(token))
                }
                None => {
                    self.adopt_token(token, None, further(token, &[]), cluster.epoch).await?;
                    wanted.push(token.clone());
                }
            }
        }
        let (mut sent, mut any_missing, mut lost) = (Vec::new(), false, Vec::new());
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
            if there.is_none() && device.sent_epoch == Some(cluster.epoch) && !present.is_empty() {
                any_missing = true;
            } else if device.sent_hash.as_ref() != Some(&hash) {
                let unknown = there.into_iter().flat_map(|it| &it.licenses);
                own.licenses.extend(unknown.filter(|it| !known.contains(it.as_str())).cloned());
                wanted.push(own);
                sent.push((device.id, json!({"sent_hash": hash, "sent_epoch": cluster.epoch})));
            } else if let Some(there) = there {
                let tickets = further(there, &own.licenses);
                if there.digest != own.digest {
                    self.adopt_token(there, Some(device), tickets, cluster.epoch).await?;
                }
                wanted.push(extended(there));
            } else if present.is_empty() {
                lost.push(own);
            }
        }
        // Beside other tokens, the next sync would take these for removed.
        if !wanted.is_empty() {
            wanted.extend(lost);
        } else if lost.is_empty() && !(devices.is_empty() && present.is_empty()) {
            let subject =
                Subject::in_account(&account, None, PLACEHOLDER).map_err(Error::internal)?;
            let digest = hex::decode(web::secret::random()).map_err(Error::internal)?;
            let new = AccountToken {
                subject: subject.to_string(),
                digest,
                expires_ms,
                ..Default::default()
            };
            wanted.push(placeholder.unwrap_or(new));
        }
        wanted.sort_by(|one, other| one.subject.cmp(&other.subject));
        if wanted != present {
            // If the outcome stays unknown, the next sync must not trust an earlier hash.
            let unknown = sent.iter().map(|(id, _)| (*id, json!({"sent_hash": null})));
            self.update_devices(unknown.collect()).await?;
            operator.set_account_tokens(name, wanted).await?;
        }
        self.update_devices(sent).await?;
        if any_missing {
            self.end_missing_devices(operator, false).await?;
        }
        Ok(())
    }

    /// Removes the devices whose tokens a cluster took and no longer has.
    ///
    /// With `after_lost_move`, it is the cluster to which the account moved after the portal's
    /// backup. That one got all devices of the previous cluster.
    pub(super) async fn end_missing_devices(
        &self,
        operator: &Operator,
        after_lost_move: bool,
    ) -> Result<()> {
        let tokens = operator.list_account_tokens(&self.account.name).await?;
        // A restore or a move also takes tokens away. Ask after the list, so that neither is missed.
        let epoch = operator.status_without_licenses().await?.as_of.map(|it| it.epoch);
        let licenses = operator.get_account(&self.account.name).await?.licenses;
        if tokens.is_empty() || licenses.iter().all(|it| it.removed) {
            return Ok(());
        }
        let uids: BTreeSet<_> =
            tokens.iter().filter_map(|it| it.subject.rsplit('/').next()).collect();
        let mut tx = self.write().await?;
        for device in tx.all_devices(self.account.customer_id).await? {
            let was_there =
                device.sent_epoch.is_some_and(|sent| after_lost_move || Some(sent) == epoch);
            if was_there && device.removed_at.is_none() && !uids.contains(device.uid.as_str()) {
                tx.end_device(&device).await?;
            }
        }
        tx.commit().await
    }

    async fn update_devices(&self, changes: Vec<(i64, Value)>) -> Result<()> {
        for chunk in changes.chunks(500) {
            let mut tx = self.write().await?;
            for (device, fields) in chunk {
                tx.update("devices", *device, fields.clone()).await?;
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
    /// Has the next sync overwrite the tokens that the cluster has for the portal's devices.
    pub(super) async fn resend_devices(&mut self, customer: i64) -> Result<()> {
        let sql = "UPDATE devices SET sent_hash = NULL WHERE customer_id = $1";
        self.execute(sql, json!([customer])).await?;
        self.request_sync(customer).await
    }

    /// Like [`Self::resend_devices`], and also adds the tokens that the cluster lacks.
    pub(super) async fn mark_devices_unsent(&mut self, customer: i64) -> Result<()> {
        let sql = "UPDATE devices SET sent_epoch = NULL WHERE customer_id = $1";
        self.execute(sql, json!([customer])).await?;
        self.resend_devices(customer).await
    }
}

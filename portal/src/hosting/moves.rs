//! Takes an account off its cluster. The next sync installs it on the new one.

use serde_json::json;
use wire::v2::AccountLicense;

use super::Cluster;
use super::queue::{Claim, Progress};
use super::sync::licenses;
use crate::domain::ActivationState;
use crate::error::Result;

impl Claim<'_> {
    /// Waits for borrowed seats, but not for other leases: their holders take new ones at the
    /// target, and would lose their seats if the old leases had to end first.
    pub(super) async fn leave(&self, source: &Cluster, target: i64) -> Result<Progress> {
        let account = &self.account;
        if !account.cluster_gone {
            let operator = self.portal.operator(source).await?;
            if !account.leaving {
                let target = self.read().await?.cluster(target).await?;
                if target.is_pending() {
                    return Ok(target.awaited());
                }
                self.portal.operator(&target).await?.status_without_licenses().await?;
                let borrowed = operator.get_account(&account.name).await?.borrowed;
                if borrowed > 0 {
                    let why = format!("The move begins when no seat is borrowed. Now: {borrowed}.");
                    return Ok(Progress::Waiting(why));
                }
                // The installation may have failed before this step, and the tokens go next.
                self.end_missing_devices(&operator, false).await?;
                let mut tx = self.write().await?;
                if tx.account(account.id).await?.next_cluster_id != Some(target.id) {
                    return Ok(Progress::Done);
                }
                tx.update("accounts", account.id, json!({"leaving": true})).await?;
                tx.commit().await?;
            }
            operator.remove_account(&account.name).await?;
            let left = operator.get_account(&account.name).await?;
            let mut tx = self.write().await?;
            let cluster = source.cluster.as_deref().unwrap_or_default();
            let known = tx.hosted_licenses(&account.name, cluster).await?;
            tx.record_hosted_use(&known, &licenses(&left)).await?;
            tx.commit().await?;
            if left.borrowed > 0 && target != source.id {
                let why = format!(
                    "A borrowed seat ends within {} seconds. To serve the account sooner, move it \
                     to its present cluster.",
                    left.held_for_ms.div_ceil(1_000)
                );
                return Ok(Progress::Waiting(why));
            }
            // The cluster may be deleted next. Its check reports a failure.
            let _ = self.portal.collect_usage(source.id).await;
        }
        self.arrive(source, target).await.map(|()| Progress::Done)
    }

    /// After a restore, finds an account that was moved or opened since the backup. Returns
    /// whether it is on another cluster.
    pub(super) async fn follow_lost_move(&self, source: &Cluster) -> Result<bool> {
        let mut tx = self.read().await?;
        if tx.lost_since().await?.is_none() {
            return Ok(false);
        }
        let others = format!("id <> {} AND error IS NULL AND refreshed_at IS NOT NULL", source.id);
        let others = tx.cluster_ids(&others).await?;
        drop(tx);
        let here = self.portal.operator(source).await?.get_account(&self.account.name).await?;
        for target in others.into_iter().filter(|_| here.licenses.iter().all(|it| it.removed)) {
            if self.has_lost_revision(target).await? {
                return self.arrive(source, target).await.map(|()| true);
            }
        }
        Ok(false)
    }

    /// Records that the account has left `source` for `target`.
    async fn arrive(&self, source: &Cluster, target: i64) -> Result<()> {
        let account = &self.account;
        // Only the target of a lost move knows which devices were removed since.
        if self.has_lost_revision(target).await? {
            let target = self.read().await?.cluster(target).await?;
            self.end_missing_devices(&self.portal.operator(&target).await?, true).await?;
        }
        let mut tx = self.write().await?;
        let latest = tx.account(account.id).await?;
        if (latest.next_cluster_id, latest.cluster_gone)
            != (account.next_cluster_id, account.cluster_gone)
        {
            return Ok(());
        }
        let end = if account.cluster_gone {
            ActivationState::Freed
        } else {
            ActivationState::Deactivated
        };
        for mut site in tx.hosted_activations(&account.name).await? {
            tx.end_activation(&mut site, end).await?;
            tx.changed_tickets.insert(site.ticket_id);
        }
        let moved = json!({
            "cluster_id": target, "next_cluster_id": null, "leaving": false, "cluster_gone": false,
        });
        tx.update("accounts", account.id, moved).await?;
        tx.mark_devices_unsent(account.customer_id).await?;
        tx.audit("account.leave", account.id, json!({"from": source.id, "to": target})).await?;
        tx.commit().await
    }

    /// Whether a cluster serves the account with a revision that the portal does not know.
    async fn has_lost_revision(&self, target: i64) -> Result<bool> {
        let (name, mut tx) = (&self.account.name, self.read().await?);
        let target = tx.cluster(target).await?;
        let known = tx.hosted_licenses(name, target.cluster.as_deref().unwrap_or_default()).await?;
        drop(tx);
        let operator = self.portal.operator(&target).await?;
        let installed = operator.get_account(name).await?.licenses;
        let is_known = |own: &AccountLicense| {
            known.iter().any(|it| it.license == own.license && it.serial >= own.serial)
        };
        Ok(installed.iter().any(|it| !it.removed && !is_known(it)))
    }
}

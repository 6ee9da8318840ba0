//! Checks a cluster, and follows its replaced nodes, restores and certificate renewals.

use std::time::Duration;

use common::dates::show_date;
use license::request::ClusterRequest;
use license::trust::VendorRoot;
use pki::{Pem, Summary};
use serde_json::json;
use trine_activation::File;
use vendor::directory;
use wire::v1::StatusReply;

use super::Cluster;
use super::clusters::certificate_end;
use super::connection::{Connection, describe};
use super::queue::Progress;
use crate::domain::Actor;
use crate::error::{Error, Result};
use crate::portal::Portal;

pub(super) const INTERVAL: Duration = Duration::from_secs(2);
const REFRESH_MS: i64 = 3_600_000;
const USAGE_MS: i64 = 300_000;
const EXPIRY_WARNING_MS: i64 = 14 * 24 * 3_600_000;
const LEVEL_MIN: u32 = 3;
const SHORTAGES_LEVEL: u32 = 5;

impl Cluster {
    /// Whether its settings are new, and could lead to another cluster.
    pub(super) fn is_pending(&self) -> bool {
        self.refreshed_at.is_none() && self.error.is_none()
    }

    pub(super) fn awaited(&self) -> Progress {
        Progress::Waiting(format!("The portal is checking the cluster {}.", self.name))
    }

    /// `None` until the portal has reached it with all three nodes up.
    pub(super) fn license_request(&self) -> Result<Option<ClusterRequest>> {
        let decode = |file: &File| ClusterRequest::decode(&file.0).map_err(Error::internal);
        self.request.as_ref().map(decode).transpose()
    }
}

impl Portal {
    pub(crate) async fn check_cluster(&self, id: i64) -> Result<()> {
        let cluster = self.read(&Actor::portal()).await?.cluster(id).await?;
        let (error, warning) = match self.inspect(&cluster).await {
            Ok(warning) => (None, warning),
            Err(error) => (Some(describe(error)), None),
        };
        if (&error, &warning) == (&cluster.error, &cluster.warning) {
            return Ok(());
        }
        let mut tx = self.write(&Actor::portal()).await?;
        let had_failed = tx.cluster(id).await?.error.is_some();
        tx.update("clusters", id, json!({"error": error, "warning": warning})).await?;
        if error.is_some() && !had_failed {
            tracing::warn!(cluster = cluster.name, error, "cannot use a hosted cluster");
            tx.audit("cluster.fail", id, json!({"message": error})).await?;
        } else if error.is_none() && had_failed {
            tx.audit("cluster.recover", id, json!({})).await?;
            tx.request_syncs("failures > 0").await?;
        }
        tx.commit().await
    }

    /// Returns a problem that does not stop hosting.
    async fn inspect(&self, cluster: &Cluster) -> Result<Option<String>> {
        let connection = self.connect(cluster).await?;
        let status = connection.operator().status_without_licenses().await?;
        if cluster.cluster.as_ref().is_some_and(|known| *known != status.cluster_id) {
            let why = "Another cluster answers at this address. Register that one separately.";
            return Err(Error::Conflict(why.into()));
        }
        if status.level < LEVEL_MIN {
            let why = "Hosting needs feature level 3. Run `trine cluster upgrade`.";
            return Err(Error::Conflict(why.into()));
        }
        let mut warning = self.refresh(cluster, &connection, &status).await?;
        if cluster.usage_until_ms < self.now().0 - USAGE_MS
            && let Err(error) = self.collect_due_usage(cluster.id).await
        {
            warning = Some(format!("The portal cannot read its usage: {}", describe(error)));
        }
        if status.level >= SHORTAGES_LEVEL
            && let Err(error) =
                self.refill_shortages(&status.cluster_id, &connection.operator()).await
        {
            warning = Some(format!("The portal cannot refill its licenses: {}", describe(error)));
        }
        if cluster.certificate_ends_at < show_date(self.now().plus_millis(EXPIRY_WARNING_MS)) {
            let end = &cluster.certificate_ends_at;
            warning = Some(format!("The operator certificate expires at {end}. Renew it."));
        }
        Ok(warning)
    }

    /// Fetches the license request when the nodes have changed, and a renewed certificate hourly.
    async fn refresh(
        &self,
        cluster: &Cluster,
        connection: &Connection,
        status: &StatusReply,
    ) -> Result<Option<String>> {
        let (operator, epoch) = (connection.operator(), status.as_of.map_or(0, |it| it.epoch));
        let known = cluster.license_request()?.as_ref().map(directory::containers);
        let is_member = |it: &String| status.nodes.iter().any(|node| node.container == *it);
        let is_outdated = known.as_ref().is_none_or(|known| !known.iter().all(is_member));
        let is_recent = cluster.refreshed_at > Some(show_date(self.now().plus_millis(-REFRESH_MS)));
        let mut fields = json!({"cluster": status.cluster_id, "epoch": epoch});
        let mut warning = None;
        let mut has_changed = epoch != cluster.epoch;
        if is_outdated {
            match operator.request_license().await {
                Ok(reply) => {
                    let request = directory::decode_request(&reply.request, self.now())
                        .map_err(|why| Error::Conflict(why.message().into()))?;
                    has_changed |= known != Some(directory::containers(&request));
                    fields["request"] = json!(File(reply.request));
                }
                Err(error) if known.is_none() => return Err(error.into()),
                Err(error) => warning = Some(format!("A new node has no shares yet: {error}")),
            }
        }
        if is_recent && !has_changed {
            return Ok(warning);
        }
        // Before it changes anything there.
        let sql = "SELECT id FROM clusters WHERE cluster = $1 AND id <> $2";
        let args = json!([status.cluster_id, cluster.id]);
        if self.read(&Actor::portal()).await?.number(sql, args).await?.is_some() {
            return Err(Error::Conflict(
                "This cluster is registered already. Delete this entry.".into(),
            ));
        }
        let root = self.vendor_root().await?;
        let digest = hex::encode(VendorRoot::decode(&root).map_err(Error::internal)?.key.digest());
        if operator.list_trust().await?.anchors.iter().all(|anchor| anchor.digest != digest) {
            operator.add_trust(root).await?;
        }
        if let Some(renewed) = renewal(connection).await {
            fields["certificate"] = json!(renewed.chain_pem());
            fields["certificate_ends_at"] = json!(certificate_end(&renewed));
        }
        if cluster.cluster.is_none() {
            // A restore may have lost the cluster. One that was deleted has been billed already.
            let mut tx = self.read(&Actor::portal()).await?;
            let sql = "SELECT id FROM revisions WHERE cluster = $1 LIMIT 1";
            let is_new = tx.number(sql, json!([status.cluster_id])).await?.is_none();
            let lost = tx.lost_since().await?.filter(|_| is_new).map(|it| it.0);
            fields["usage_until_ms"] = json!(lost.or(status.wall_floor_ms).unwrap_or(self.now().0));
        }
        let mut tx = self.write(&Actor::portal()).await?;
        let stored = tx.cluster(cluster.id).await?;
        // After an edit in the meantime, the next check begins again.
        let settings =
            |it: &Cluster| json!([it.address, it.operator_address, it.certificate, it.cluster]);
        if settings(&stored) == settings(cluster) {
            fields["refreshed_at"] = json!(show_date(tx.now));
            tx.update("clusters", cluster.id, fields).await?;
            let changed = if has_changed { cluster.id } else { 0 };
            tx.request_syncs(&format!("failures > 0 OR cluster_id = {changed}")).await?;
        }
        tx.commit().await.map(|()| warning)
    }
}

/// The certificate that `trine pki autorenew` has left on a node.
async fn renewal(connection: &Connection) -> Option<pki::Credentials> {
    let own = &connection.credentials;
    for endpoint in &connection.endpoints {
        if let Ok(pem) =
            connection.operator().at(endpoint.clone()).get_renewal(own.chain_pem()).await
            && let Ok(renewal) = Summary::read(Pem::new("the renewal", pem.as_bytes()))
        {
            return own.renewed(&renewal);
        }
    }
    None
}

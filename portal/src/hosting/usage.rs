//! Copies the usage of hosted accounts from each cluster's history into the billing reports.

use std::time::Duration;

use license::product::WallTime;
use license::report::Usage;
use serde_json::json;
use tokio::time::Instant;

use super::Cluster;
use crate::db::Tx;
use crate::domain::{Actor, Day};
use crate::error::{Error, Result};
use crate::portal::Portal;

/// Then a report goes on with the usage that is stored.
const REPORT_WAIT: Duration = Duration::from_secs(3);
/// Reports keep the portal collecting for at most one part in so many.
const REST_FACTOR: u32 = 10;
const POOLS_AT_ONCE: usize = 200;

impl Portal {
    /// Fetches the latest usage for a report. Hold no transaction.
    pub(crate) async fn refresh_usage(&self) {
        let portal = self.clone();
        let collect = async move {
            let mut pause = portal.connections.usage_pause.lock().await;
            let began = Instant::now();
            if pause.is_none_or(|until| until <= began) {
                let mut tx = portal.read(&Actor::portal()).await?;
                let clusters = tx.cluster_ids("error IS NULL").await?;
                drop(tx);
                // The checks of the clusters report failures.
                futures_util::future::join_all(clusters.iter().map(|id| portal.collect_usage(*id)))
                    .await;
                *pause = Some(began + began.elapsed() * REST_FACTOR);
            }
            Ok::<_, Error>(())
        };
        let _ = tokio::time::timeout(REPORT_WAIT, tokio::spawn(collect)).await;
    }

    /// Stores a cluster's usage up to its date, in steps that end at midnight.
    ///
    /// A step's end is fixed before it begins, so any process can repeat or finish it.
    pub(super) async fn collect_usage(&self, id: i64) -> Result<()> {
        let cluster = self.read(&Actor::portal()).await?.cluster(id).await?;
        if cluster.refreshed_at.is_none() {
            return Ok(());
        }
        let operator = self.connect(&cluster).await?.operator();
        let date = operator.status_without_licenses().await?.wall_floor_ms.unwrap_or(0);
        while let Some((from, to)) = self.next_usage_step(id, WallTime(date)).await? {
            let pools = admin::usage::usage_by_pool(&operator, from, to).await;
            let pools = pools.map_err(|why| Error::Conflict(why.message().into()))?;
            let is_used = |usage: &Usage| usage.granted + usage.seat_ms + usage.units > 0;
            let pools: Vec<_> = pools.iter().filter(|(_, usage)| is_used(usage)).collect();
            for chunk in pools.chunks(POOLS_AT_ONCE) {
                let mut tx = self.write(&Actor::portal()).await?;
                for (pool, usage) in chunk {
                    if let Some(account) = pool.account() {
                        let product = pool.bare().to_string();
                        tx.add_usage(&cluster, account, &product, (from, to), usage).await?;
                    }
                }
                tx.commit().await?;
            }
            let mut tx = self.write(&Actor::portal()).await?;
            let sql =
                "UPDATE clusters SET usage_until_ms = $2 WHERE id = $1 AND usage_until_ms < $2";
            tx.execute(sql, json!([id, to])).await?;
            tx.commit().await?;
        }
        Ok(())
    }

    async fn next_usage_step(
        &self,
        id: i64,
        date: WallTime,
    ) -> Result<Option<(WallTime, WallTime)>> {
        let mut tx = self.write(&Actor::portal()).await?;
        let cluster = tx.cluster(id).await?;
        let (from, mut to) = (WallTime(cluster.usage_until_ms), WallTime(cluster.usage_next_ms));
        if to <= from {
            to = date.min(Day::of(from).plus(1).start());
            tx.update("clusters", id, json!({"usage_next_ms": to})).await?;
            tx.commit().await?;
        }
        Ok((from < to && to <= date).then_some((from, to)))
    }
}

impl Tx {
    async fn add_usage(
        &mut self,
        cluster: &Cluster,
        account: &str,
        product: &str,
        period: (WallTime, WallTime),
        usage: &Usage,
    ) -> Result<()> {
        if usage.units > 0 {
            // A sync records each license's units, in case the cluster is lost.
            let sql = "UPDATE accounts SET due_ms = $2 WHERE name = $1 AND due_ms > $2";
            self.execute(sql, json!([account, self.now])).await?;
        }
        let series = format!("hosted/{account}/{}/{product}", cluster.id);
        self.add_hosted_usage(&series, cluster.report_file_id, (account, product), period, usage)
            .await
    }
}

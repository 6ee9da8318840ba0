//! Copies the usage of hosted accounts from each cluster's history into the billing reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use license::hosting::Used;
use license::product::WallTime;
use license::report::Usage;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;
use trine_client::Operator;

use super::Cluster;
use crate::db::Tx;
use crate::domain::{Actor, Day, has_term};
use crate::error::{Error, Result};
use crate::portal::Portal;

/// Then a report goes on with the usage that is stored.
const REPORT_WAIT: Duration = Duration::from_secs(3);
/// Reports keep the portal collecting for at most one part in so many.
const REST_FACTOR: u32 = 10;
const RESTORE_WAIT_MS: i64 = 24 * 3_600_000;
const LICENSES_AT_ONCE: usize = 200;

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
                futures_util::future::join_all(
                    clusters.iter().map(|id| portal.collect_due_usage(*id)),
                )
                .await;
                *pause = Some(began + began.elapsed() * REST_FACTOR);
            }
            Ok::<_, Error>(())
        };
        let _ = tokio::time::timeout(REPORT_WAIT, tokio::spawn(collect)).await;
    }

    /// After a restore, this waits until the vendor has repeated the changes of prices and
    /// customers and asks for a sync. A step that spans such a change cannot be split later.
    pub(super) async fn collect_due_usage(&self, id: i64) -> Result<()> {
        let mut tx = self.read(&Actor::portal()).await?;
        let asked =
            tx.number("SELECT sync_asked_ms FROM clusters WHERE id = $1", json!([id])).await?;
        if tx
            .was_restored_since(WallTime(asked.unwrap_or(0).max(tx.now.0 - RESTORE_WAIT_MS)))
            .await?
        {
            return Ok(());
        }
        drop(tx);
        self.collect_usage(id).await
    }

    /// Stores a cluster's usage up to its date, in steps that end at midnight or with a price.
    ///
    /// A step's end is fixed before it begins, so any process can repeat or finish it.
    pub(super) async fn collect_usage(&self, id: i64) -> Result<()> {
        let cluster = self.read(&Actor::portal()).await?.cluster(id).await?;
        if cluster.refreshed_at.is_none() {
            return Ok(());
        }
        let operator = self.connect(&cluster).await?.operator();
        let date = operator.status_without_licenses().await?.wall_floor_ms.unwrap_or(0);
        let read = async |from, to| {
            let pools = admin::usage::usage_by_license(&operator, from, to).await;
            pools.map_err(|why| Error::Conflict(why.message().into()))
        };
        let mut may_skip = true;
        while let Some((from, mut to)) = self.next_usage_step(id, WallTime(date)).await? {
            let pools = read(from, to).await?;
            let licenses =
                pools.iter().flat_map(|(pool, it)| it.1.iter().map(move |it| (pool, it)));
            let licenses: Vec<_> = licenses.filter(|(pool, _)| pool.account().is_some()).collect();
            for chunk in licenses.chunks(LICENSES_AT_ONCE) {
                let mut tx = self.write(&Actor::portal()).await?;
                for (pool, (license, usage)) in chunk {
                    let step = UsageStep {
                        account: pool.account().unwrap_or_default().into(),
                        license: license.to_string(),
                        product: pool.bare().to_string(),
                        from_ms: from,
                        to_ms: to,
                        usage: (*usage).clone(),
                    };
                    tx.add_usage(&cluster, step).await?;
                }
                tx.commit().await?;
            }
            // A day without use is often followed by more.
            let midnight = Day::of(WallTime(date)).start();
            if licenses.is_empty() && to < midnight && std::mem::take(&mut may_skip) {
                let is_unused = read(to, midnight).await?.values().all(|it| it.1.is_empty());
                to = if is_unused { midnight } else { to };
            }
            let mut tx = self.write(&Actor::portal()).await?;
            let sql =
                "UPDATE clusters SET usage_until_ms = $2 WHERE id = $1 AND usage_until_ms < $2";
            tx.execute(sql, json!([id, to])).await?;
            tx.commit().await?;
        }
        Ok(())
    }

    /// Refills the licenses that have just refused a request for lack of units.
    pub(super) async fn refill_shortages(&self, cluster: &str, operator: &Operator) -> Result<()> {
        let mut refilled = BTreeSet::new();
        for short in operator.list_shortages().await? {
            // A request can take its units from any license of the account's product.
            let Some(total) = short.units.filter(|_| !refilled.contains(&short.product)) else {
                continue;
            };
            let stock = (total.saturating_sub(short.units_used), short.units_missing);
            let mut tx = self.write(&Actor::portal()).await?;
            if tx.refill_license((cluster, &short.license), total, stock).await? {
                refilled.insert(short.product);
                tx.commit().await?;
            }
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
            to = tx.next_sale_change(from).await?.map_or(to, |change| change.min(to));
            tx.update("clusters", id, json!({"usage_next_ms": to})).await?;
            tx.commit().await?;
        }
        Ok((from < to && to <= date).then_some((from, to)))
    }
}

impl Tx {
    /// Books what a license used before the portal adopted it.
    pub(super) async fn assign_usage(
        &mut self,
        cluster: &Cluster,
        account: &str,
        license: &str,
    ) -> Result<()> {
        let rows = "FROM unassigned_usage WHERE cluster = $1 AND account = $2 AND license = $3";
        let args = json!([cluster.cluster, account, license]);
        for step in self.all(&format!("SELECT * {rows} ORDER BY from_ms"), args.clone()).await? {
            self.add_usage(cluster, step).await?;
        }
        self.execute(&format!("DELETE {rows}"), args).await
    }

    async fn add_usage(&mut self, cluster: &Cluster, step: UsageStep) -> Result<()> {
        let UsageStep { account, license, product, from_ms, to_ms, usage } = step;
        let period = (from_ms, to_ms);
        let sql = "SELECT r.ticket_id, a.used_json FROM revisions r JOIN activations a ON a.id = r.activation_id \
                   WHERE r.cluster = $1 AND r.license = $2 AND a.account = $3 LIMIT 1";
        let args = json!([cluster.cluster, license, account]);
        let Some(Site { ticket_id, used }) = self.first(sql, args).await? else {
            if self.lost_since().await?.is_none() {
                return Ok(());
            }
            let sql = "INSERT INTO unassigned_usage \
                       (cluster, account, license, product, from_ms, to_ms, units, usage_json) \
                       VALUES ($1, $2, $3, $4, $5, $6, $7, $8) ON CONFLICT DO NOTHING";
            // Their sum must fit the database's integers.
            let units = usage.units.min(1 << 48);
            let row =
                json!([cluster.cluster, account, license, product, from_ms, to_ms, units, usage]);
            return self.execute(sql, row).await;
        };
        if usage.units > 0
            || usage.granted > 0 && used.get(&product).is_none_or(|it| it.first_use.is_none())
        {
            // A sync records each license's units, in case the cluster is lost, and a trial's start.
            let sql = &format!(
                "UPDATE accounts SET due_ms = $2 WHERE name = $1 AND due_ms > $2 \
                 AND EXISTS (SELECT 1 FROM tickets t WHERE id = $3 AND ({}))",
                ["units", "trial_days", "usage_period"].map(|it| has_term("t", it)).join(" OR ")
            );
            self.execute(sql, json!([account, self.now, ticket_id])).await?;
        }
        // Release 0.1.2 kept one series for a product, and may have begun this step.
        let whole = format!("hosted/{account}/{}/{product}", cluster.id);
        let series = format!("{whole}/{license}");
        let sql = "SELECT id FROM reports WHERE series IN ($1, $2) AND to_ms >= $3 LIMIT 1";
        if self.number(sql, json!([whole, series, period.1])).await?.is_some() {
            return Ok(());
        }
        let payer = self.payer(ticket_id, (&product, &product), period, None).await?;
        self.add_unsigned_usage(&series, &payer, period, usage).await
    }
}

/// The usage of one license in one step.
#[derive(Deserialize)]
struct UsageStep {
    account: String,
    license: String,
    product: String,
    from_ms: WallTime,
    to_ms: WallTime,
    usage: Usage,
}

#[derive(Deserialize)]
struct Site {
    ticket_id: i64,
    used: BTreeMap<String, Used>,
}

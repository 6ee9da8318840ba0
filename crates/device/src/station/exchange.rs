//! A station's calls to the cluster. Each can be interrupted and repeated, and none blocks issuing.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};

use admin::connection::Connection;
use common::exit::Exit;
use common::failure::Failure;
use license::device::{DeviceId, StationKey};
use serde::Serialize;

use super::state::{Draw, Record};
use super::{DrawStatus, Phase, Station, Stock};
use crate::issuer::{EXHAUSTED, NO_QUOTA, count_failed};

/// How a station reports to the cluster.
#[derive(Debug, Clone, Copy)]
pub struct Reconcile {
    /// Ends each draw and returns its unused licenses.
    pub close: bool,
    /// Includes returned draws, for a cluster that was restored from a backup.
    pub again: bool,
}

/// A draw as the cluster counts it.
#[derive(Debug, Serialize)]
pub struct Reconciled {
    /// The station's side.
    #[serde(flatten)]
    pub status: DrawStatus,
    /// Ids that also got a license elsewhere. They count once.
    pub duplicates: u32,
    /// Licenses with a reused serial, or issued after the draw ended.
    pub excess: u32,
    /// Unused licenses credited to the quota.
    pub returned: u32,
}

impl Station {
    /// Draws `count` licenses under a new `key`. An interrupted draw of the same stock and count
    /// is completed instead.
    pub async fn draw(
        &self,
        cluster: &Connection,
        stock: Stock,
        name: String,
        count: u16,
        key: StationKey,
    ) -> Result<DrawStatus, Failure> {
        let _lock = self.lock_exchange()?;
        let quotas = cluster.operator().device_quotas(Some(&stock.product)).await;
        let quotas = quotas.map_err(|error| cluster.unread(&error))?;
        if !quotas.iter().any(|quota| quota.development == stock.development) {
            return Err(Failure::refused(NO_QUOTA, format!("you have no quota for {stock}"))
                .next("see `trine device status`; a development quota needs --development"));
        }
        self.copy_deny_list(cluster, stock.product.clone()).await?;
        let request = self.locked(move |journal| {
            let is_same = |draw: &&Draw| draw.phase == Phase::Drawing && draw.count == count;
            if let Some(interrupted) = journal.state.draws_of(&stock).find(is_same) {
                return Ok(interrupted.clone());
            }
            let (index, key) = (journal.state.draws.len(), hex::encode(key.to_bytes()));
            journal.append(Record::Requested { stock, name, count, key })?;
            Ok(journal.state.draws[index].clone())
        });
        Ok(self.complete(cluster, request.await?).await?.status())
    }

    /// Reports the issued ids and updates the deny lists. Returns one result for each draw, so
    /// that a refused draw does not hold back the others.
    pub async fn reconcile(
        &self,
        cluster: &Connection,
        how: Reconcile,
        progress: impl Fn(&DrawStatus),
    ) -> Result<Vec<Result<Reconciled, Failure>>, Failure> {
        let _lock = self.lock_exchange()?;
        let is_due = move |draw: &&Draw| {
            draw.phase != Phase::Refused && (how.again || draw.phase != Phase::Returned)
        };
        let draws =
            self.locked(move |it| Ok(it.state.draws.iter().filter(is_due).cloned().collect()));
        let draws: Vec<Draw> = draws.await?;
        let mut results = Vec::new();
        for draw in draws {
            progress(&draw.status());
            let context = format!("the draw of {} {}", draw.count, draw.stock);
            match self.report(cluster, draw, how.close).await {
                Err(failure) if failure.exit() == Exit::Unreachable => return Err(failure),
                result => results.push(result.map_err(|failure| failure.during(&context))),
            }
        }
        Ok(results)
    }

    async fn complete(&self, cluster: &Connection, draw: Draw) -> Result<Draw, Failure> {
        let Draw { index, stock: Stock { product, development }, name, count, key, .. } = draw;
        let drawn = cluster
            .operator()
            .draw_devices(&product, development, &name, &key.public(), count)
            .await;
        match drawn.map_err(|error| count_failed(cluster, &error)) {
            Ok(delegation) => {
                let delegation = hex::encode(delegation.encode());
                self.update(index, Record::Drawn { index, delegation }).await
            }
            // Other refusals, such as a revoked credential, may follow a debited attempt.
            Err(failure) if [EXHAUSTED, "DEVICE_REFUSED", "USAGE"].contains(&failure.reason()) => {
                self.enter(index, Phase::Refused).await?;
                Err(failure)
            }
            Err(failure) => Err(failure.next("repeat the command; the draw is debited only once")),
        }
    }

    async fn report(
        &self,
        cluster: &Connection,
        mut draw: Draw,
        close: bool,
    ) -> Result<Reconciled, Failure> {
        // This comes first, so that a return without a connection leaves the draw open.
        self.copy_deny_list(cluster, draw.stock.product.clone()).await?;
        if draw.phase == Phase::Drawing {
            draw = self.complete(cluster, draw).await?;
        }
        if draw.phase == Phase::Open && (close || draw.status().remaining == 0) {
            draw = self.enter(draw.index, Phase::Returning).await?;
        }
        let delegation = draw.delegation.as_ref().expect("a completed draw has a delegation");
        let (ids, close) = (draw.ids(), draw.phase != Phase::Open);
        let reply = cluster.operator().reconcile_devices(delegation, &draw.key, &ids, close).await;
        let reply = reply.map_err(|error| count_failed(cluster, &error))?;
        if reply.closed {
            // If a copy of this station closed the draw, ids may have been issued meanwhile.
            let phase = if close { Phase::Returned } else { Phase::Returning };
            draw = self.enter(draw.index, phase).await?;
        }
        Ok(Reconciled {
            status: draw.status(),
            duplicates: reply.duplicates,
            excess: reply.excess,
            returned: reply.returned,
        })
    }

    async fn copy_deny_list(&self, cluster: &Connection, product: String) -> Result<(), Failure> {
        let new = cluster.operator().denied_devices(&product).await;
        let new = BTreeSet::from_iter(new.map_err(|error| cluster.unread(&error))?);
        self.locked(move |journal| {
            let old = journal.state.denied.get(&product).cloned().unwrap_or_default();
            let added = new.difference(&old).map(DeviceId::to_string).collect();
            let removed = old.difference(&new).map(DeviceId::to_string).collect();
            if new == old {
                Ok(())
            } else {
                journal.append(Record::Denied { product, added, removed })
            }
        })
        .await
    }

    async fn enter(&self, index: usize, phase: Phase) -> Result<Draw, Failure> {
        self.update(index, Record::Changed { index, phase }).await
    }

    async fn update(&self, index: usize, record: Record) -> Result<Draw, Failure> {
        self.locked(move |journal| {
            journal.append(record)?;
            Ok(journal.state.draws[index].clone())
        })
        .await
    }

    /// Only the holder of this lock changes a draw's phase.
    fn lock_exchange(&self) -> Result<File, Failure> {
        let failed = |error| Failure::reading("station", &self.dir, &error);
        let dir = trine_os::fs::open_to_lock(&self.dir).map_err(failed)?;
        match dir.try_lock() {
            Ok(()) => Ok(dir),
            Err(TryLockError::Error(error)) => Err(failed(error)),
            Err(TryLockError::WouldBlock) => {
                Err(Failure::failed("another draw, sync or return is running on this station"))
            }
        }
    }
}

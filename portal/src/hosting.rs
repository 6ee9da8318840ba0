//! Hosted tickets: the portal is an operator of the vendor's own clusters.
//!
//! A change only marks its customer's account as due. A sync then compares the account with its
//! cluster, outside any transaction, and can be repeated at any point. It takes from a cluster
//! only what the portal has a record of, so a restored portal stops no application.

mod accounts;
mod check;
mod clusters;
mod connection;
mod holders;
mod moves;
mod queue;
mod recovery;
mod sync;
mod tokens;
mod usage;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use tokio::task::JoinHandle;

pub(crate) use self::accounts::{Account, AccountMove};
pub(crate) use self::clusters::{Cluster, ClusterInput};
pub(crate) use self::connection::Connections;
pub(crate) use self::holders::Holders;
use crate::domain::Actor;
use crate::error::Result;
use crate::portal::Portal;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For each cluster, so that a slow one delays only its own accounts.
const SYNCS_AT_ONCE: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Check {
        cluster: i64,
    },
    /// The cluster is 0 for accounts that have none yet.
    Sync {
        cluster: i64,
        slot: usize,
    },
}

impl Portal {
    pub(crate) async fn keep_hosting(&self) -> Infallible {
        let mut tasks = BTreeMap::<Job, JoinHandle<()>>::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            tasks.retain(|_, task| !task.is_finished());
            // A failure is already logged, and the next round retries.
            for job in self.hosting_jobs().await.unwrap_or_default() {
                tasks.entry(job).or_insert_with(|| tokio::spawn(self.clone().run_job(job)));
            }
        }
    }

    async fn hosting_jobs(&self) -> Result<Vec<Job>> {
        let mut tx = self.read(&Actor::portal()).await?;
        let clusters = tx.cluster_ids("TRUE").await?;
        let mut jobs: Vec<_> = clusters.into_iter().map(|cluster| Job::Check { cluster }).collect();
        for cluster in tx.clusters_with_due_accounts().await? {
            jobs.extend((0..SYNCS_AT_ONCE).map(|slot| Job::Sync { cluster, slot }));
        }
        Ok(jobs)
    }

    async fn run_job(self, job: Job) {
        match job {
            Job::Check { cluster } => {
                let _ = self.check_cluster(cluster).await;
                tokio::time::sleep(check::INTERVAL).await;
            }
            Job::Sync { cluster, .. } => while let Ok(true) = self.sync_next(cluster).await {},
        }
    }
}

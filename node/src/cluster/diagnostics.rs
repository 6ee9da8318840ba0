//! One node's data for `trine cluster doctor`: its clock, its disk and the peers that it reaches.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all};
use wire::v1;

use crate::base::telemetry::{Metrics, Quantiles};
use crate::cluster::bootstrap::Bootstrapper;
use crate::store::monitor::{Inspection, Monitor};

/// Collects this node's diagnostics. `data` watches its data directory; a simulated node has none.
pub(crate) async fn collect(
    bootstrapper: &Bootstrapper,
    metrics: &Metrics,
    data: Option<&Arc<Monitor>>,
) -> v1::Checkup {
    let members = bootstrapper.roster.all().into_iter().map(|(node, endpoints)| async move {
        let reached = match node == bootstrapper.node {
            true => Ok(()),
            false => bootstrapper.peers.reach(node.0).await,
        };
        v1::checkup::Member {
            id: node.0,
            peer_address: endpoints.peer,
            client_address: endpoints.client,
            problem: reached.err().map(|error| error.to_string()).unwrap_or_default(),
        }
    });
    let members = join_all(members).await;
    let cluster_date = bootstrapper.service.peek(|ledger| ledger.wall());
    // Hundreds of earlier syncs must not hide a disk that is very slow now.
    let current_sync = bootstrapper.service.speeds().own_sync();
    let syncs = (current_sync > Duration::from_secs(1))
        .then_some(Quantiles { count: 1, median: current_sync, p99: current_sync })
        .or_else(|| metrics.recent_syncs());
    let inspection = OptionFuture::from(data.map(Monitor::inspect)).await;
    let Inspection { space, lost } = inspection.unwrap_or_default();
    v1::Checkup {
        wall_ms: bootstrapper.clock.wall().0,
        wall_floor_ms: cluster_date.map(|cluster_date| cluster_date.0),
        disk: data.zip(space).map(|(data, (bytes_total, bytes_free))| v1::checkup::Disk {
            path: data.path().display().to_string(),
            bytes_total,
            bytes_free,
        }),
        lost_file: lost.map(|file| file.display().to_string()).unwrap_or_default(),
        syncs: syncs.map(|syncs| v1::checkup::Syncs {
            count: syncs.count as u64,
            median_us: micros(syncs.median),
            p99_us: micros(syncs.p99),
        }),
        members,
        ..Default::default()
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

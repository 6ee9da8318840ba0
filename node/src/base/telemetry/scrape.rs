//! The metrics that are read from the ledger and Raft at each scrape, not updated continuously.

use std::cmp::Reverse;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ledger::devices::Stock;
use prometheus_client::metrics::counter::Counter;

use super::Metrics;
use super::labels::{License, LicenseProduct, Peer, Product, Reason};

/// The most products with series. Those with waiters have priority, then the fullest.
const PRODUCTS_MAX: usize = 5_000;
/// The most licenses with series. Those that could trigger an alert have priority.
const LICENSES_MAX: usize = 1_000;

/// The values that one scrape reads from the node.
#[derive(Debug, Default)]
pub(crate) struct Scrape {
    pub(crate) counts: Counts,
    pub(crate) pools: Vec<PoolSample>,
    pub(crate) licenses: Vec<LicenseSample>,
    /// The number of all licenses, including those of accounts, which `licenses` mostly omits.
    pub(crate) licenses_installed: u64,
    /// Device quotas, each with its product.
    pub(crate) devices: Vec<(String, Stock)>,
    pub(crate) ldap_groups_stale: u64,
    /// Unix time in seconds, or 0 if there was no backup. `None` if the ledger cannot record one.
    pub(crate) last_backup: Option<i64>,
    pub(crate) grant_freeze: Duration,
    pub(crate) cluster_time: Duration,
    pub(crate) is_leader: bool,
    pub(crate) has_quorum: bool,
    pub(crate) ready: bool,
    /// Each other node, and whether it answers this node's calls.
    pub(crate) links: Vec<(u64, bool)>,
    /// Each other node, and whether its client port answers this node's probes.
    pub(crate) client_ports: Vec<(u64, bool)>,
    pub(crate) term: u64,
    pub(crate) last_log_index: u64,
    pub(crate) applied_index: u64,
    pub(crate) snapshot_index: u64,
    pub(crate) ledgers_differing: u64,
    pub(crate) epochs_differing: u64,
    /// Total and free bytes. `None` on a simulated node, which has no file system.
    pub(crate) disk: Option<(u64, u64)>,
    pub(crate) disk_stalled: bool,
    pub(crate) data_lost: bool,
}

/// Totals since the cluster was formed.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) granted: u64,
    pub(crate) released: u64,
    pub(crate) expired: u64,
    pub(crate) revoked: u64,
    pub(crate) renewed: u64,
    pub(crate) queued: u64,
    pub(crate) refused: Vec<(&'static str, u64)>,
}

/// The seat counts of one product.
#[derive(Debug)]
pub(crate) struct PoolSample {
    pub(crate) product: String,
    pub(crate) capacity: u64,
    pub(crate) held: u64,
    pub(crate) waiting: u64,
}

/// The status of one license.
#[derive(Debug)]
pub(crate) struct LicenseSample {
    pub(crate) license: String,
    pub(crate) shares_live: u64,
    pub(crate) serving: bool,
    pub(crate) product: String,
    /// Whether it is an outage if the license does not serve.
    pub(crate) required: bool,
    /// Negative after the license has expired. `None` if it never expires, has a successor or
    /// belongs to a hosted account.
    pub(crate) remaining_seconds: Option<i64>,
}

impl PoolSample {
    fn rank(&self) -> Reverse<(bool, u64, u64)> {
        let percent = self.held.saturating_mul(100).checked_div(self.capacity).unwrap_or(0);
        Reverse((self.waiting > 0, percent, self.held))
    }
}

impl LicenseSample {
    fn rank(&self) -> (bool, bool, u64, i64) {
        (!self.required, self.serving, self.shares_live, self.remaining_seconds.unwrap_or(i64::MAX))
    }
}

/// Returns the `count` lowest-ranked items. The sort is stable, so that scrapes select the same.
fn first<T, R: Ord>(all: &[T], count: usize, rank: fn(&T) -> R) -> impl Iterator<Item = &T> {
    let mut sorted: Vec<&T> = all.iter().collect();
    sorted.sort_by_key(|it| rank(it));
    sorted.into_iter().take(count)
}

impl Metrics {
    /// Updates the metrics from `scrape`.
    pub(crate) fn set(&self, scrape: &Scrape) {
        let Scrape { counts, pools, licenses, .. } = scrape;
        let store = |counter: &Counter, total| counter.inner().store(total, Ordering::Relaxed);
        store(&self.seats_granted, counts.granted);
        store(&self.seats_released, counts.released);
        store(&self.seats_expired, counts.expired);
        store(&self.seats_revoked, counts.revoked);
        store(&self.renewals, counts.renewed);
        store(&self.queued, counts.queued);
        for (reason, total) in &counts.refused {
            let label = Reason { reason };
            store(&self.refusals.get_or_create(&label), *total);
        }
        // Remove the series of products and licenses that are no longer installed.
        self.seats_capacity.clear();
        self.seats_held.clear();
        self.waiting.clear();
        self.products.set(gauge_value(pools.len() as u64));
        for pool in first(pools, PRODUCTS_MAX, PoolSample::rank) {
            let label = Product { product: pool.product.clone() };
            self.seats_capacity.get_or_create(&label).set(gauge_value(pool.capacity));
            self.seats_held.get_or_create(&label).set(gauge_value(pool.held));
            self.waiting.get_or_create(&label).set(gauge_value(pool.waiting));
        }
        self.shares_live.clear();
        self.serving.clear();
        self.required.clear();
        self.remaining.clear();
        self.licenses.set(gauge_value(scrape.licenses_installed));
        for license in first(licenses, LICENSES_MAX, LicenseSample::rank) {
            let label = License { license: license.license.clone() };
            self.shares_live.get_or_create(&label).set(gauge_value(license.shares_live));
            self.serving.get_or_create(&label).set(i64::from(license.serving));
            self.required.get_or_create(&label).set(i64::from(license.required));
            if let Some(seconds) = license.remaining_seconds {
                let label =
                    LicenseProduct { license: label.license, product: license.product.clone() };
                self.remaining.get_or_create(&label).set(seconds);
            }
        }
        self.devices.set(&scrape.devices);
        self.ldap_groups_stale.set(gauge_value(scrape.ldap_groups_stale));
        self.last_backup.set(scrape.last_backup.unwrap_or(-1));
        self.grant_freeze.set(scrape.grant_freeze.as_secs_f64());
        self.cluster_time.set(scrape.cluster_time.as_secs_f64());
        self.is_leader.set(i64::from(scrape.is_leader));
        self.has_quorum.set(i64::from(scrape.has_quorum));
        self.ready.set(i64::from(scrape.ready));
        for (family, peers) in
            [(&self.peer_link_up, &scrape.links), (&self.client_port_up, &scrape.client_ports)]
        {
            family.clear();
            for &(peer, is_up) in peers {
                family.get_or_create(&Peer { peer }).set(i64::from(is_up));
            }
        }
        self.term.set(gauge_value(scrape.term));
        self.last_log.set(gauge_value(scrape.last_log_index));
        self.applied.set(gauge_value(scrape.applied_index));
        self.snapshot.set(gauge_value(scrape.snapshot_index));
        self.ledgers_differing.set(gauge_value(scrape.ledgers_differing));
        self.epochs_differing.set(gauge_value(scrape.epochs_differing));
        self.disk_stalled.set(i64::from(scrape.disk_stalled));
        self.data_lost.set(i64::from(scrape.data_lost));
        if let Some((size, free)) = scrape.disk {
            self.disk_free.set(gauge_value(free));
            self.disk_size.set(gauge_value(size));
        }
    }
}

fn gauge_value(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_are_limited_and_keep_what_alerts_need() {
        let pool = |n| PoolSample { product: format!("p{n}"), capacity: 9, held: 0, waiting: 0 };
        let license = |n| LicenseSample {
            license: format!("1:{n}:1"),
            shares_live: 3,
            serving: true,
            product: format!("p{n}"),
            required: true,
            remaining_seconds: None,
        };
        let mut scrape = Scrape {
            pools: (0..6_000).map(pool).collect(),
            licenses: (0..6_000).map(license).collect(),
            licenses_installed: 6_000,
            ..Scrape::default()
        };
        scrape.pools[5_999].held = 1;
        scrape.licenses[5_999].serving = false;
        scrape.licenses[5_998].shares_live = 2;
        scrape.licenses[5_997].remaining_seconds = Some(60);
        let metrics = Metrics::new("embedded");
        metrics.set(&scrape);
        let text = metrics.text();
        let count = |start: &str| text.lines().filter(|line| line.starts_with(start)).count();
        assert_eq!(count("trine_seats_held{"), PRODUCTS_MAX);
        assert_eq!(count("trine_license_serving{"), LICENSES_MAX);
        for series in [
            r#"trine_seats_held{product="p5999"} 1"#,
            r#"trine_license_serving{license="1:5999:1"} 0"#,
            r#"trine_shares_live{license="1:5998:1"} 2"#,
            r#"trine_license_remaining_seconds{license="1:5997:1""#,
            "trine_products 6000",
            "trine_licenses 6000",
        ] {
            assert_eq!(count(series), 1, "{series}");
        }
    }
}

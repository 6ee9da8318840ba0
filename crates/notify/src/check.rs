//! One look at the cluster: what is wrong, and what cannot be known now.

use admin::connection::Connection;
use admin::doctor::diagnose::{self, diagnose};
use admin::doctor::finding::Finding;
use admin::doctor::gather::gather;
use admin::doctor::observations::Observations;
use admin::doctor::{queries, quorum};
use common::failure::Failure;
use license::product::WallTime;
use trine_client::Endpoint;

use crate::refusals::Refusals;
use crate::usage::{DEVICES_LOW, REPEATED_DENIALS, Thresholds, UNITS_LOW};

/// The default of `trine cluster doctor`.
const DISK_FREE: u64 = 2 << 30;

/// The result of a check.
#[derive(Debug, Default)]
pub struct Check {
    /// What is wrong.
    pub findings: Vec<Finding>,
    /// Set if no leader answered. The only finding then says so.
    pub is_blind: bool,
    /// The codes that could not be checked.
    pub unknown: &'static [&'static str],
}

/// Makes one check after another.
#[derive(Debug)]
pub struct Checker {
    balancers: Vec<Endpoint>,
    thresholds: Thresholds,
    refusals: Refusals,
}

impl Checker {
    /// `balancers` are health listeners.
    pub fn new(balancers: Vec<Endpoint>, thresholds: Thresholds) -> Self {
        Self { balancers, thresholds, refusals: Refusals::default() }
    }

    /// As of the last check that could read them.
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// `now` is this machine's clock.
    pub async fn check(&mut self, connection: &Connection, now: WallTime) -> Check {
        let target = &connection.target;
        let seeds = if target.nodes.is_empty() { &target.hosts } else { &target.nodes };
        let seen = gather(connection, seeds, &self.balancers).await;
        if let Some(unreachable) = quorum::finding(&seen) {
            return blind(unreachable);
        }
        let mut findings = diagnose(&seen, &diagnose::Thresholds { disk_free: DISK_FREE }, now);
        if let Err(problem) = &seen.cluster {
            let refused = seen.turned_away().or(problem.reason.is_not_allowed().then_some(problem));
            return refused
                .map_or_else(|| cluster_down(&seen, &findings), |it| cannot_check(&it.message));
        }
        findings.extend(queries::findings(connection, &seen, now).await);
        let mut check = Check { findings, ..Check::default() };
        if let Err(why) = self.check_usage(connection, &mut check).await {
            let what = format!("denials or units cannot be read: {}", why.message());
            let advice = "run `trine usage` to see whether the history is readable";
            check.findings.push(Finding::warning("USAGE_UNREADABLE", "cluster", what, advice));
        }
        check
    }

    async fn check_usage(
        &mut self,
        connection: &Connection,
        check: &mut Check,
    ) -> Result<(), Failure> {
        check.unknown = &[REPEATED_DENIALS, UNITS_LOW, DEVICES_LOW];
        let operator = connection.operator();
        let (products, quotas) =
            tokio::try_join!(connection.client.products(), operator.device_quotas(None))
                .map_err(|error| connection.unread(&error))?;
        check.findings.extend(products.iter().filter_map(|it| self.thresholds.low(it)));
        check.findings.extend(crate::usage::low_devices(&quotas));
        check.unknown = &[REPEATED_DENIALS];
        self.refusals.update(connection).await?;
        check.findings.extend(self.thresholds.denied(&products, &self.refusals));
        check.unknown = &[];
        Ok(())
    }
}

/// One condition for the whole outage, however the nodes come and go during it.
fn cluster_down(seen: &Observations, findings: &[Finding]) -> Check {
    let silent = seen.nodes.iter().chain(&seen.doors).filter(|node| node.answer.is_err());
    let silent: Vec<_> = silent.map(Observations::name_of).collect();
    let mut what = match seen.answering().next() {
        Some(_) => "no leader answers, so seats are neither granted nor renewed".to_owned(),
        None => "the servers are down, or the notifier cannot reach them".to_owned(),
    };
    if !silent.is_empty() {
        what = format!("{what}; no answer from {}", silent.join(", "));
    }
    for link in findings.iter().filter(|finding| finding.code == "PEER_UNREACHED") {
        what = format!("{what}; {}: {}", link.about, link.what);
    }
    let advice = "run `trine cluster doctor`; if it finds no fault, check the notifier's network";
    blind(Finding::error("CLUSTER_DOWN", "cluster", what, advice))
}

pub(crate) fn cannot_check(why: &str) -> Check {
    let what = format!("it cannot check the cluster: {why}");
    let advice =
        "give it a valid viewer certificate (`trine pki issue viewer NAME`) and the cluster's CA";
    blind(Finding::error("CANNOT_CHECK", "notifier", what, advice))
}

fn blind(finding: Finding) -> Check {
    Check { findings: vec![finding], is_blind: true, unknown: &[] }
}

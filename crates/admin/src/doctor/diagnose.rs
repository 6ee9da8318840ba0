//! From what was seen to what is wrong. Pure; a file for each subject.

mod balancers;
mod builds;
mod certificates;
mod clocks;
pub(super) mod disks;
mod licenses;
mod nodes;
#[cfg(test)]
mod tests;

use license::product::WallTime;

pub use self::licenses::is_about_terms;
use super::finding::Finding;
use super::observations::Observations;
use super::single_server;

/// What counts as too little.
#[derive(Debug, Clone, Copy)]
pub struct Thresholds {
    /// Warn below so many bytes free; a quarter of it is an error.
    pub disk_free: u64,
}

/// Everything that is wrong, the worst first. `now` is this machine's clock.
pub fn diagnose(seen: &Observations, thresholds: &Thresholds, now: WallTime) -> Vec<Finding> {
    let mut findings = nodes::findings(seen);
    findings.extend(builds::findings(seen));
    findings.extend(licenses::findings(seen));
    findings.extend(clocks::findings(seen, now));
    findings.extend(certificates::findings(seen, now));
    findings.extend(disks::findings(seen, thresholds));
    findings.extend(balancers::findings(seen));
    if single_server::is_seen(seen) {
        findings.extend(single_server::findings(seen));
        findings.iter_mut().for_each(single_server::reword);
    }
    // Stable: within a severity, what explains most stays first.
    findings.sort_by_key(|finding| finding.severity);
    findings
}

//! Decides from a series of checks when a condition starts and ends. No IO.
//!
//! Time is counted in checks, so a changed clock or a stopped notifier starts and ends nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use admin::doctor::finding::{Finding, Severity};
use admin::doctor::quorum::LEADER_UNREACHABLE;
use serde::{Deserialize, Serialize};

use crate::check::Check;

/// The subject of the doctor's summaries, whose own wording has a count that changes.
const MANY_LICENSES: &str = "many licenses";

#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    pub(crate) every: Duration,
    pub(crate) start_after: Duration,
    pub(crate) end_after: Duration,
}

/// A finding as it was last seen.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Condition {
    pub(crate) code: String,
    pub(crate) about: String,
    /// `error` or `warning`.
    pub(crate) severity: String,
    pub(crate) what: String,
    pub(crate) advice: String,
    /// When it was first seen, in RFC 3339.
    pub(crate) since: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    #[serde(rename = "condition.started")]
    Started,
    #[serde(rename = "condition.ended")]
    Ended,
    #[serde(rename = "test")]
    Test,
}

/// The conditions by code and subject.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tracker(BTreeMap<String, Tracked>);

#[derive(Debug, Serialize, Deserialize)]
struct Tracked {
    condition: Condition,
    is_started: bool,
    /// In all, so that a server that keeps crashing is reported too.
    present: Duration,
    /// Without a break.
    absent: Duration,
}

impl Tracker {
    /// Takes in one check, made at the date `now`.
    pub(crate) fn update(
        &mut self,
        check: &Check,
        timing: Timing,
        now: &str,
    ) -> Vec<(Change, Condition)> {
        let (found, mut changes) = (conditions(check, now), Vec::new());
        self.0.retain(|key, tracked| {
            if found.contains_key(key) || may_be_hidden(&tracked.condition, check) {
                return true;
            }
            let is_over = tracked.absent >= timing.end_after;
            tracked.absent += timing.every;
            if is_over && tracked.is_started {
                changes.push((Change::Ended, tracked.condition.clone()));
            }
            !is_over
        });
        for (key, condition) in found {
            let tracked = self.0.entry(key).or_insert_with(|| Tracked {
                condition: condition.clone(),
                is_started: false,
                present: Duration::ZERO,
                absent: Duration::ZERO,
            });
            tracked.condition = Condition { since: tracked.condition.since.clone(), ..condition };
            if !tracked.is_started && tracked.present >= timing.start_after {
                tracked.is_started = true;
                changes.push((Change::Started, tracked.condition.clone()));
            }
            (tracked.present, tracked.absent) = (tracked.present + timing.every, Duration::ZERO);
        }
        changes
    }

    /// The conditions that have started and not ended.
    pub(crate) fn active(&self) -> impl Iterator<Item = &Condition> {
        self.0.values().filter(|it| it.is_started).map(|it| &it.condition)
    }

    /// Drops conditions without ending them.
    pub(crate) fn forget(&mut self, codes: &[String]) {
        self.0.retain(|_, tracked| !codes.contains(&tracked.condition.code));
    }
}

/// Findings with the same code and subject, such as a node's two certificates, become one.
fn conditions(check: &Check, now: &str) -> BTreeMap<String, Condition> {
    let mut conditions = BTreeMap::<_, Condition>::new();
    for finding in &check.findings {
        let severity = match finding.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
            Severity::NotKnownYet => continue,
        };
        conditions
            .entry(format!("{} {}", finding.code, subject(&finding.about)))
            .and_modify(|first| first.what = format!("{}; {}", first.what, finding.what))
            .or_insert_with(|| Condition {
                code: finding.code.to_owned(),
                about: finding.about.clone(),
                severity: severity.to_owned(),
                what: finding.what.clone(),
                advice: finding.advice.clone(),
                since: now.to_owned(),
            });
    }
    conditions
}

/// Whether a condition may still hold although the check lacks its finding.
fn may_be_hidden(condition: &Condition, check: &Check) -> bool {
    let hides = |other: &Finding| {
        let is_same_subject = subject(&other.about) == subject(&condition.about);
        let is_summarized = subject(&other.about) == MANY_LICENSES && other.code == condition.code;
        let is_same_family = other.code.split('_').next() == condition.code.split('_').next();
        let is_worse = match other.severity {
            Severity::NotKnownYet => true,
            // A license that has expired no longer "expires soon", but that is no good news.
            Severity::Error if condition.severity == "warning" && is_same_family => true,
            // A node that does not answer says nothing of its disk and certificates.
            Severity::Error => matches!(other.code, "NODE_DOWN" | "NODE_NOT_TRUSTED"),
            Severity::Warning => false,
        };
        // Only the node that saw a caller knows when its certificate ends.
        let may_know = other.code == "NODE_DOWN" && condition.code == "CREDENTIAL_ENDING";
        is_summarized || may_know || (is_same_subject && is_worse)
    };
    let has_quorum = check.findings.iter().any(|finding| finding.code == LEADER_UNREACHABLE);
    (check.is_blind && !(has_quorum && condition.code == "CLUSTER_DOWN"))
        || check.unknown.contains(&condition.code.as_str())
        || check.findings.iter().any(hides)
}

fn subject(about: &str) -> &str {
    if about.ends_with(" more licenses") { MANY_LICENSES } else { about }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: Timing = Timing {
        every: Duration::from_secs(1),
        start_after: Duration::from_secs(1),
        end_after: Duration::from_secs(2),
    };

    /// Each letter is a check. The notifier restarts after each.
    fn changes(checks: &str) -> Vec<String> {
        let (mut stored, mut all) = ("{}".to_owned(), Vec::new());
        for (number, letter) in checks.chars().enumerate() {
            let expiring = |about| Finding::warning("LICENSE_EXPIRING", about, "", "");
            let finding = match letter {
                'n' => Some(Finding::error("NODE_DOWN", "node-1", "", "")),
                'd' => Some(Finding::error("DISK_FULL", "node-1", "", "")),
                'c' => Some(Finding::error("CLUSTER_DOWN", "cluster", "", "")),
                'l' => Some(Finding::error(LEADER_UNREACHABLE, "cluster", "", "")),
                'e' => Some(expiring("cad".to_owned())),
                'm' => Some(expiring(format!("cad and {number} more licenses"))),
                'x' => Some(Finding::error("LICENSE_NOT_SERVING", "cad", "", "")),
                '?' => Some(Finding::not_known_yet("NOT_SERVING_YET", "cad", "")),
                _ => None,
            };
            let findings = finding.into_iter().collect();
            let check = Check { findings, is_blind: "cl".contains(letter), ..Check::default() };
            let mut tracker: Tracker = serde_json::from_str(&stored).unwrap();
            for (change, condition) in tracker.update(&check, TIMING, "") {
                all.push(format!("{number} {change:?} {}", condition.code));
            }
            stored = serde_json::to_string(&tracker).unwrap();
        }
        all
    }

    #[test]
    fn a_brief_fault_is_not_reported() {
        assert!(changes("n...n...c....???").is_empty());
    }

    #[test]
    fn a_flapping_condition_starts_and_ends_once() {
        assert_eq!(changes("n.n..nn.n....."), ["2 Started NODE_DOWN", "11 Ended NODE_DOWN"]);
    }

    #[test]
    fn a_condition_that_returns_is_reported_again() {
        assert_eq!(changes("nn...nn").last().unwrap(), "6 Started NODE_DOWN");
    }

    #[test]
    fn an_outage_neither_ends_nor_repeats_other_conditions() {
        let expected =
            ["1 Started LICENSE_EXPIRING", "3 Started CLUSTER_DOWN", "9 Ended CLUSTER_DOWN"];
        assert_eq!(changes("eeccccceeee"), expected);
        assert_eq!(changes("ddnnnnnd"), ["1 Started DISK_FULL", "3 Started NODE_DOWN"]);
    }

    #[test]
    fn a_quorum_ends_an_outage_although_the_leader_is_unreachable() {
        let changes = changes("ddccllll");
        assert_eq!(changes[2..], ["5 Started LEADER_UNREACHABLE", "6 Ended CLUSTER_DOWN"]);
    }

    #[test]
    fn a_warning_that_comes_true_is_not_resolved() {
        let expected = ["1 Started LICENSE_EXPIRING", "3 Started LICENSE_NOT_SERVING"];
        assert_eq!(changes("eexxxxx?????"), expected);
    }

    #[test]
    fn a_summary_is_one_condition_whatever_its_count() {
        assert_eq!(
            changes("eemmmmmm"),
            ["1 Started LICENSE_EXPIRING", "3 Started LICENSE_EXPIRING"]
        );
    }
}

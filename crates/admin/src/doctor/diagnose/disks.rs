//! Disks that are nearly full, slow or stalled, and data directories that are gone.

use wire::v1;

use super::super::finding::Finding;
use super::super::observations::{Observations, name};
use super::Thresholds;

/// Half of the latest syncs took longer: every answer waits for one.
const MEDIAN_MAX_US: u64 = 50_000;
/// One of a hundred took longer: a leader that waits so long may lose its office.
const P99_MAX_US: u64 = 400_000;
/// A node whose syncs take longer at present reports only that one time.
const PRESENT_MAX_US: u64 = 1_000_000;
/// A node whose sync takes longer is not ready, however slow the other disks are.
const STALLED_US: u64 = 8_000_000;
/// Fewer syncs say nothing of the median.
const SYNCS_MIN: u64 = 20;
/// Fewer say nothing of one in a hundred: it would be the slowest one or two, and a
/// machine that was busy for a moment is no slow disk. Of so many it is five.
const SYNCS_MIN_OF_P99: u64 = 400;

/// The finding for a node that would not start again.
pub(crate) fn data_lost(node: &v1::NodeStatusReply) -> Option<Finding> {
    let checkup = node.checkup.as_ref()?;
    let lost = match checkup.lost_file.as_str() {
        "" if checkup.disk.is_some() => return None,
        "" => "its data directory",
        file => file,
    };
    Some(Finding::error(
        "DATA_LOST",
        name(node.id),
        format!("{lost} was deleted, moved or replaced: its data ends with this process"),
        "if it was moved or unmounted, put it back; a copy does not do. Otherwise replace this node before you stop any other (docs/operate/replace-node.md)",
    ))
}

/// The finding for a node whose disk does not complete a write.
pub(super) fn disk_stalled(node: &v1::NodeStatusReply) -> Option<Finding> {
    let syncs = node.checkup.as_ref()?.syncs.filter(|syncs| syncs.median_us > STALLED_US)?;
    Some(Finding::error(
        "DISK_STALLED",
        name(node.id),
        format!("its disk has stalled: a write has taken {} s", syncs.median_us / 1_000_000),
        "check the storage (dmesg), and thaw the file system if a snapshot tool has frozen it (fsfreeze --unfreeze); it recovers without a restart",
    ))
}

pub(super) fn findings(seen: &Observations, thresholds: &Thresholds) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in seen.answering() {
        let Some(checkup) = &node.checkup else { continue };
        let about = name(node.id);
        findings.extend(data_lost(node));
        if let Some(disk) = checkup.disk.as_ref().filter(|d| d.bytes_free < thresholds.disk_free) {
            let what = format!(
                "the disk of {} has {} MiB of {} MiB free",
                disk.path,
                disk.bytes_free >> 20,
                disk.bytes_total >> 20
            );
            let advice = "free up space or enlarge the disk: a node stops when its disk is full";
            findings.push(if disk.bytes_free < thresholds.disk_free / 4 {
                Finding::error("DISK_FULL", &about, what, advice)
            } else {
                Finding::warning("DISK_FILLING", &about, what, advice)
            });
        }
        let slow = |syncs: &&v1::checkup::Syncs| {
            syncs.median_us > PRESENT_MAX_US
                || (syncs.count >= SYNCS_MIN && syncs.median_us > MEDIAN_MAX_US)
                || (syncs.count >= SYNCS_MIN_OF_P99 && syncs.p99_us > P99_MAX_US)
        };
        if let Some(stalled) = disk_stalled(node) {
            findings.push(stalled);
        } else if let Some(syncs) = checkup.syncs.as_ref().filter(slow) {
            let (median, p99) = (syncs.median_us / 1_000, syncs.p99_us / 1_000);
            let what = match syncs.count {
                1 => format!("its disk needs {median} ms for a sync at present"),
                count => format!(
                    "its last {count} log syncs took {median} ms at the median and {p99} ms at p99"
                ),
            };
            findings.push(Finding::warning(
                "DISK_SLOW",
                &about,
                what,
                "give the data directory a disk of its own, or a faster one; see what else writes to it (iostat -x 1)",
            ));
        }
    }
    findings
}

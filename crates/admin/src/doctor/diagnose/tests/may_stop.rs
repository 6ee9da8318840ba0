//! Which nodes may stop.

use wire::v2::revision::Phase;
use wire::v2::{Revision, Validity};

use super::*;
use crate::doctor::may_stop::{behind, obstacles};

/// The nodes that may stop after one change to a healthy cluster.
fn may_stop(change: impl FnOnce(&mut Observations)) -> Vec<u64> {
    let mut seen = healthy();
    change(&mut seen);
    let status = seen.cluster.as_ref().expect("a leader answers");
    (1..=3).filter(|node| obstacles(&seen, status, *node).is_empty()).collect()
}

#[test]
fn only_the_impaired_node_may_stop() {
    assert_eq!(may_stop(|_| {}), [1, 2, 3]);
    assert_eq!(may_stop(|seen| seen.down(2)), [2]);
    assert_eq!(may_stop(|seen| seen.cluster().nodes[1].alive = false), [2]);
    assert_eq!(may_stop(|seen| seen.cluster().nodes[1].ledger_differs = true), [2]);
    assert_eq!(
        may_stop(|seen| seen.cluster().licenses[0].shares[1].state = "withdrawn".into()),
        [2]
    );
    let sync = |us| Some(Syncs { count: 1, median_us: us, p99_us: us });
    assert_eq!(may_stop(|seen| seen.checkup(2).syncs = sync(5_000_000)), [2]);
    assert_eq!(may_stop(|seen| seen.checkup(2).syncs = sync(3_000_000)), [1, 2, 3], "only slow");
}

#[test]
fn the_nodes_that_stay_must_reach_each_other() {
    assert_eq!(may_stop(|seen| seen.checkup(2).members[2].problem = "refused".into()), [2, 3]);
}

#[test]
fn a_license_that_is_not_needed_keeps_no_node_running() {
    for (required, phase) in [(false, Phase::NotYetActive), (true, Phase::Expired)] {
        let unused = |seen: &mut Observations| {
            seen.cluster().licenses[0].shares[1].state = "withdrawn".into();
            let license = seen.cluster().licenses[0].id.clone();
            let current = Some(Revision { phase: phase.into(), ..Default::default() });
            seen.validity = vec![Validity { license, required, current, ..Default::default() }];
        };
        assert_eq!(may_stop(unused), [1, 2, 3]);
    }
}

#[test]
fn no_node_may_stop_in_a_replacement_a_single_server_or_after_a_loss_of_data() {
    assert!(may_stop(|seen| seen.cluster().replacement = Some(Default::default())).is_empty());
    assert!(may_stop(|seen| seen.checkup(3).lost_file = "/data/engine".into()).is_empty());
    let single = |seen: &mut Observations| {
        seen.cluster().nodes.iter_mut().for_each(|node| node.client_address = client(1));
    };
    assert!(may_stop(single).is_empty());
}

#[test]
fn the_other_nodes_must_have_stored_and_applied_a_new_entry() {
    let is_behind = |matched_index, applied_index| {
        let nodes = vec![v1::Node { id: 2, matched_index, applied_index, ..Default::default() }];
        let status = v1::StatusReply { nodes, ..Default::default() };
        assert!(behind(&status, 2, 7).is_empty(), "the node that stops may lag");
        !behind(&status, 1, 7).is_empty()
    };
    assert!(!is_behind(Some(8), Some(8)));
    assert!(is_behind(Some(9), Some(7)) && is_behind(Some(7), Some(9)) && is_behind(None, Some(9)));
}

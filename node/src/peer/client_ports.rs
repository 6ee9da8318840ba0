//! The results of probing the members' client ports.
//!
//! A leader cannot see a firewall in front of its own port. So its followers probe that port, and
//! report the result in their answers to its heartbeats.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use tonic::metadata::MetadataMap;

const HEADER: &str = "trine-client-port";

#[derive(Default)]
pub(crate) struct ClientPorts {
    state: Mutex<State>,
    suspected: Notify,
}

#[derive(Default)]
struct State {
    is_stuck: bool,
    /// Whether each other member passed its last probe.
    members: BTreeMap<u64, bool>,
    /// The result of the last probe of the leader, and the term in which that probe began.
    leader: Option<(bool, u64)>,
    /// Whether each follower last reported this node's port as open. `None` if its answer had no
    /// report.
    reports: BTreeMap<u64, Option<bool>>,
}

impl ClientPorts {
    /// Returns whether this node's listener fails its own probe and serves no client either.
    pub(crate) fn is_stuck(&self) -> bool {
        self.state().is_stuck
    }

    pub(crate) fn set_stuck(&self, is_stuck: bool) {
        self.state().is_stuck = is_stuck;
        if is_stuck {
            self.suspected.notify_one();
        }
    }

    /// Records a probe of another member. `leads_in` is its term, if it is the leader.
    pub(crate) fn probed(&self, member: u64, is_open: bool, leads_in: Option<u64>) {
        let mut state = self.state();
        state.members.insert(member, is_open);
        state.leader = leads_in.map(|term| (is_open, term)).or(state.leader);
    }

    /// Returns whether `member` passed its last probe.
    pub(crate) fn is_open(&self, member: u64) -> Option<bool> {
        self.state().members.get(&member).copied()
    }

    /// Returns whether `follower` reports this node's port as open.
    pub(crate) fn report_of(&self, follower: u64) -> Option<bool> {
        self.state().reports.get(&follower).copied().flatten()
    }

    /// Resolves when this node's port has failed a probe.
    pub(crate) async fn suspected(&self) {
        self.suspected.notified().await;
    }

    pub(crate) fn add_reply_headers(&self, term: u64, answer: &mut MetadataMap) {
        if let Some((is_open, _)) = self.state().leader.filter(|(_, probed)| *probed == term) {
            answer.insert(HEADER, u16::from(is_open).into());
        }
    }

    pub(crate) fn read_reply_headers(&self, follower: u64, answer: &MetadataMap) {
        let is_open = answer.get(HEADER).map(|value| value == "1");
        self.state().reports.insert(follower, is_open);
        if is_open == Some(false) {
            self.suspected.notify_one();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that has just restarted failed its probes, and may be elected before the next one.
    #[test]
    fn a_follower_reports_only_probes_from_the_leaders_term() {
        let (follower, leader) = (ClientPorts::default(), ClientPorts::default());
        let report_in = |term| {
            let mut answer = MetadataMap::new();
            follower.add_reply_headers(term, &mut answer);
            leader.read_reply_headers(2, &answer);
            leader.report_of(2)
        };
        follower.probed(1, false, Some(7));
        follower.probed(3, true, None);
        assert_eq!([7, 8].map(report_in), [Some(false), None]);
        follower.probed(1, true, Some(8));
        assert_eq!(report_in(8), Some(true));
    }
}

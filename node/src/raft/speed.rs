//! Detects slow disks and CPU starvation, to extend deadlines and move work off an impaired node.
//!
//! A follower reports its own [`Speed`] in its replies to heartbeats. The leader summarizes the
//! reports as [`Findings`], and sends those with its heartbeats. Both travel in a gRPC header,
//! which is absent while all nodes are healthy.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use license::hosting::Hosting;
use openraft::async_runtime::WatchReceiver as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::metadata::{MetadataMap, MetadataValue};

use super::Raft;
use super::leader_transfer::transfer_leadership;
use super::service::Service;
use super::timing::{HEARTBEAT, SILENCE_MAX};
use crate::base::clock::Clock;
use crate::base::throttle::Throttle;
use crate::store::log::Log;

const HEADER: &str = "trine-speed-bin";

/// A shorter sync fits into the usual deadlines.
const SYNC_MIN: Duration = Duration::from_millis(100);
/// A disk that has not finished a sync in this time counts as failed.
pub(crate) const SYNC_MAX: Duration = Duration::from_secs(8);

/// A write that takes this long has stalled, unless the other disks are slow too.
const STALL_MIN: Duration = Duration::from_secs(4);

/// A node is starved if its timer is [`HEARTBEAT`] late this often within [`LATE_WINDOW`].
const LATE_TIMES: usize = 5;
const LATE_WINDOW: Duration = Duration::from_secs(3);
/// The minimum time between two leadership transfers by a starved or stalled leader.
const TRANSFER_GAP: Duration = Duration::from_secs(2);

/// How often an overdue call checks whether the disks still explain its delay.
const RECHECK: Duration = Duration::from_millis(250);

/// A node's report on its own disk and CPU.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct Speed {
    /// The recent sync time; zero below [`SYNC_MIN`].
    sync: Duration,
    is_stuck: bool,
    /// Its timer was late more than once within [`LATE_WINDOW`].
    is_late: bool,
}

/// The leader's summary of the reports of itself and the voters that reply.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Findings {
    /// The nodes with slow disks, if commits must wait for one of them.
    slow: Vec<u64>,
    /// Their longest sync time.
    sync: Duration,
    /// Whether too many disks are stuck for a quorum to sync.
    is_stuck: bool,
    /// The two healthy nodes, if the third is slow, starved or unreachable.
    well: Option<[u64; 2]>,
}

impl Findings {
    fn of(speeds: &BTreeMap<u64, Speed>) -> Self {
        let nodes_where = |test: fn(&Speed) -> bool| -> Vec<u64> {
            speeds.iter().filter(|(_, it)| test(it)).map(|(node, _)| *node).collect()
        };
        let has_quorum = |test| nodes_where(test).len() >= 2;
        let well = nodes_where(|it| *it == Speed::default()).try_into().ok();
        if speeds.len() < 2 || has_quorum(|it| it.sync.is_zero()) {
            return Self { well, ..Self::default() };
        }
        Self {
            slow: nodes_where(|it| !it.sync.is_zero()),
            sync: speeds.values().map(|it| it.sync).max().unwrap_or_default(),
            is_stuck: !has_quorum(|it| !it.is_stuck),
            well,
        }
    }
}

/// What this node knows of all nodes' speeds. Clones share it.
#[derive(Clone)]
pub(crate) struct Speeds(Arc<Shared>);

struct Shared {
    own: u64,
    hosting: Hosting,
    log: Log,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When this node's timer was late.
    late: VecDeque<Instant>,
    followers: BTreeMap<u64, (Speed, Instant)>,
    findings: Option<(Findings, Instant)>,
    /// Until when a transfer to a follower counts as slow and in progress.
    slow_transfer_until: Option<Instant>,
}

impl Speeds {
    pub(crate) fn new(own: u64, hosting: Hosting, log: Log) -> Self {
        Self(Arc::new(Shared { own, hosting, log, state: Mutex::default() }))
    }

    /// Returns the extra time that a commit may take: the sync in progress, and its own sync.
    pub(crate) fn delay(&self) -> Duration {
        2 * self.findings().sync.min(SYNC_MAX)
    }

    /// Returns the extra time that `follower` may take to reply to an append.
    pub(super) fn delay_of(&self, follower: u64) -> Duration {
        2 * self.of_follower(follower).unwrap_or_default().sync.min(SYNC_MAX)
    }

    /// Returns how long this node's syncs currently take, or zero if they are fast.
    pub(crate) fn own_sync(&self) -> Duration {
        self.own().sync
    }

    /// Returns whether too many disks are stuck for a quorum to sync.
    pub(crate) fn are_disks_stuck(&self) -> bool {
        self.findings().is_stuck
    }

    /// Returns whether this node's disk has stopped completing writes. An idle node notices that
    /// too, because it logs share heartbeats every second.
    pub(crate) fn is_disk_stalled(&self) -> bool {
        let current = self.0.log.sync_time().current();
        current > SYNC_MAX || (current > STALL_MIN && self.findings().slow.is_empty())
    }

    /// Returns whether this node is starved of CPU while the others can do its work.
    pub(crate) fn is_to_be_avoided(&self) -> bool {
        self.lags(self.0.own) && self.times_late() == LATE_TIMES
    }

    /// Returns whether `node` is slow, starved or unreachable while the two others are healthy.
    pub(crate) fn lags(&self, node: u64) -> bool {
        self.findings().well.is_some_and(|well| !well.contains(&node))
    }

    /// Returns whether `follower` replies to this leader and is neither slow nor starved.
    pub(super) fn is_healthy(&self, follower: u64) -> bool {
        self.of_follower(follower) == Some(Speed::default())
    }

    /// Returns whether `follower` has answered one of the last two heartbeats.
    pub(super) fn has_just_answered(&self, follower: u64) -> bool {
        self.state().followers.get(&follower).is_some_and(|(_, at)| at.elapsed() < 2 * HEARTBEAT)
    }

    /// Records progress of a transfer that `began` then, and that has `extra` time for a slow link.
    pub(super) fn note_transfer(&self, began: Instant, extra: Duration) {
        if !extra.is_zero() && began.elapsed() > SILENCE_MAX {
            self.state().slow_transfer_until = Some(Instant::now() + extra);
        }
    }

    /// Returns whether a follower is catching up over a slow link.
    pub(super) fn has_slow_transfer(&self) -> bool {
        self.state().slow_transfer_until.is_some_and(|until| Instant::now() < until)
    }

    /// Names the disks that delay commits, if any do.
    pub(crate) fn slow_disks(&self) -> Option<String> {
        let Findings { slow, sync, .. } = self.findings();
        let nodes: Vec<_> = slow.iter().map(|node| format!("node-{node}")).collect();
        let disks = match nodes.as_slice() {
            [] => return None,
            _ if self.0.hosting == Hosting::Server => "the server's disk".to_owned(),
            [one] => format!("the disk of {one}"),
            _ => format!("the disks of {}", nodes.join(", ")),
        };
        Some(format!("a sync takes {:.1} s or more on {disks}", sync.as_secs_f32()))
    }

    /// Waits for `future` until `deadline` plus [`Self::delay`]. Returns `None` on timeout.
    pub(crate) async fn wait<T>(
        &self,
        deadline: Instant,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let (mut future, mut until) = (pin!(future), deadline);
        loop {
            if let Ok(output) = timeout_at(until, &mut future).await {
                return Some(output);
            }
            until = (deadline + self.delay()).min(Instant::now() + RECHECK);
            if until <= Instant::now() {
                return None;
            }
        }
    }

    pub(super) fn add_heartbeat_headers(&self, heartbeat: &mut MetadataMap) {
        write(heartbeat, &self.findings());
    }

    pub(crate) fn hear_leader(&self, heartbeat: &MetadataMap) {
        self.state().findings = Some((read(heartbeat), Instant::now()));
    }

    pub(crate) fn add_reply_headers(&self, reply: &mut MetadataMap) {
        write(reply, &self.own());
    }

    pub(super) fn read_reply_headers(&self, follower: u64, reply: &MetadataMap) {
        self.state().followers.insert(follower, (read(reply), Instant::now()));
    }

    fn own(&self) -> Speed {
        let times = self.0.log.sync_time();
        Speed {
            sync: Some(times.recent()).filter(|sync| *sync >= SYNC_MIN).unwrap_or_default(),
            is_stuck: times.current() > SYNC_MAX,
            is_late: self.times_late() > 1,
        }
    }

    fn times_late(&self) -> usize {
        self.state().late.iter().filter(|at| at.elapsed() < LATE_WINDOW).count()
    }

    fn of_follower(&self, follower: u64) -> Option<Speed> {
        let report = self.state().followers.get(&follower).copied();
        report.filter(|(_, at)| at.elapsed() < SILENCE_MAX).map(|(speed, _)| speed)
    }

    fn findings(&self) -> Findings {
        let state = self.state();
        let recent = state.findings.as_ref().filter(|(_, at)| at.elapsed() < SILENCE_MAX);
        recent.map(|(findings, _)| findings.clone()).unwrap_or_default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Measures how late this node's timer fires. A leader also updates the findings, and transfers
    /// leadership if it is starved itself or its disk has stalled.
    pub(crate) async fn run(
        &self,
        raft: &Raft,
        service: &Service,
        clock: &dyn Clock,
    ) -> Infallible {
        let (mut transferred, warning) = (None::<Instant>, Throttle::default());
        let mut was_stalled = false;
        loop {
            let sleep_began = clock.boot();
            sleep(HEARTBEAT).await;
            if clock.boot().saturating_sub(sleep_began) >= 2 * HEARTBEAT {
                let late = &mut self.state().late;
                late.drain(..late.len().saturating_sub(LATE_TIMES - 1));
                late.push_back(Instant::now());
            }
            if self.is_to_be_avoided() && warning.allows() {
                tracing::warn!("this node is short of CPU; its clients go to the others");
            }
            let is_stalled = self.is_disk_stalled();
            match (std::mem::replace(&mut was_stalled, is_stalled), is_stalled) {
                (false, true) => tracing::error!("this node's disk does not complete writes"),
                (true, false) => tracing::info!("this node's disk completes writes again"),
                _ => {}
            }
            if !service.leads() {
                continue;
            }
            let membership = raft.server_metrics().borrow_watched().membership_config.clone();
            let voters = membership.membership().voter_ids().filter(|node| *node != self.0.own);
            let followers = voters.filter_map(|node| Some((node, self.of_follower(node)?)));
            let speeds = followers.chain([(self.0.own, self.own())]).collect();
            let findings = Findings::of(&speeds);
            let before = self.findings();
            self.state().findings = Some((findings.clone(), Instant::now()));
            if findings.sync >= SILENCE_MAX && before.sync < SILENCE_MAX {
                tracing::warn!(cause = self.slow_disks(), "answers are slow");
            }
            let must_transfer = self.is_to_be_avoided()
                || has_stalled_alone(self.0.log.sync_time().current(), &speeds);
            if must_transfer && transferred.is_none_or(|at| at.elapsed() > TRANSFER_GAP) {
                drop(transfer_leadership(raft, service, None).await);
                transferred = Some(Instant::now());
            }
        }
    }
}

/// Returns whether a write has stalled for `current` while a quorum has much faster disks. If
/// shared storage stalls, all nodes wait about equally long, and no election could succeed.
fn has_stalled_alone(current: Duration, speeds: &BTreeMap<u64, Speed>) -> bool {
    current > STALL_MIN && speeds.values().filter(|it| it.sync < current / 2).count() >= 2
}

fn write<T: Serialize + Default + PartialEq>(headers: &mut MetadataMap, value: &T) {
    if *value != T::default()
        && let Ok(bytes) = postcard::to_allocvec(value)
    {
        headers.insert_bin(HEADER, MetadataValue::from_bytes(&bytes));
    }
}

fn read<T: DeserializeOwned + Default>(headers: &MetadataMap) -> T {
    let bytes = headers.get_bin(HEADER).and_then(|value| value.to_bytes().ok());
    bytes.and_then(|bytes| postcard::from_bytes(&bytes).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: Speed = Speed { sync: Duration::ZERO, is_stuck: false, is_late: false };
    const SLOW: Speed = Speed { sync: Duration::from_secs(2), ..HEALTHY };
    const STUCK: Speed = Speed { sync: Duration::from_secs(9), is_stuck: true, ..HEALTHY };
    const STARVED: Speed = Speed { is_late: true, ..HEALTHY };

    fn of(speeds: &[Speed]) -> Findings {
        Findings::of(&(1..).zip(speeds.iter().copied()).collect())
    }

    #[test]
    fn a_disk_counts_only_if_commits_must_wait_for_it() {
        assert_eq!(of(&[STUCK, HEALTHY, HEALTHY]).sync, Duration::ZERO);
        assert_eq!(of(&[SLOW]), Findings::default(), "no disk is blamed without a quorum");
        assert_eq!(of(&[HEALTHY, SLOW]).slow, [2]);
        assert!(!of(&[HEALTHY, SLOW, STUCK]).is_stuck && of(&[HEALTHY, STUCK, STUCK]).is_stuck);
    }

    #[test]
    fn a_stalled_leader_transfers_only_to_a_quorum_with_faster_disks() {
        let transfers = |seconds, followers: &[Speed]| {
            let own = Speed { sync: Duration::from_secs(seconds), ..HEALTHY };
            let speeds = (1..).zip([own].into_iter().chain(followers.iter().copied()));
            has_stalled_alone(own.sync, &speeds.collect())
        };
        assert!(transfers(5, &[HEALTHY, HEALTHY]) && transfers(5, &[SLOW, STARVED]));
        assert!(!transfers(3, &[HEALTHY, HEALTHY]), "the disk is only slow");
        assert!(!transfers(60, &[HEALTHY]), "an election would need this node's vote");
        assert!(!transfers(10, &[STUCK, STUCK]) && !transfers(10, &[HEALTHY, STUCK]));
    }

    #[test]
    fn a_starved_node_is_avoided_only_if_two_others_are_healthy() {
        assert_eq!(of(&[HEALTHY, STARVED, HEALTHY]).well, Some([1, 3]));
        assert_eq!(of(&[HEALTHY; 3]), Findings::default());
        for others in
            [&[STARVED, HEALTHY][..], &[STARVED, STARVED, HEALTHY], &[STARVED, SLOW, HEALTHY]]
        {
            assert_eq!(of(others).well, None);
        }
    }
}

//! The scenarios of a drill: what each is called, does, and may cost.

use serde::Deserialize;

/// What is done to the installation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Scenario {
    /// The leader gets SIGKILL, and is started again
    LeaderKilled,
    /// The leader is paused (SIGSTOP) for five seconds
    LeaderFrozen,
    /// The leader is disconnected from the network for five seconds
    LeaderUnplugged,
    /// Packets to the leader's peer port are dropped for ten seconds; its own connections work
    LeaderPortClosed,
    /// The leader's standard error is a full pipe for five seconds
    LeaderLogStalled,
    /// The leader accepts clients' connections and answers none, for ten seconds
    LeaderSilent,
    /// The standby's network interface is deleted and created again; then the other balancer is disconnected
    StandbyInterfaceRecreated,
    /// A follower gets SIGKILL, and is started again
    FollowerKilled,
    /// A follower is paused (SIGSTOP) for five seconds
    FollowerFrozen,
    /// The balancer with the virtual IP gets SIGKILL, and is started again
    BalancerKilled,
    /// The balancer with the virtual IP is paused for five seconds
    BalancerFrozen,
    /// The balancer with the virtual IP is disconnected from the network for five seconds
    BalancerUnplugged,
    /// The balancers cannot reach each other for five seconds, and both take the virtual IP
    SplitBrain,
    /// Packets between two nodes are dropped in one direction for five seconds
    OneWay,
    /// The leader drains and stops (SIGTERM), and is started again
    LeaderDrained,
    /// The balancer with the virtual IP drains and stops, and is started again
    BalancerDrained,
    /// An operator transfers leadership to another node
    LeaderMoved,
    /// All five servers restart one at a time, as in an upgrade; with --cluster, only the nodes
    RollingRestart,
    /// Two nodes get SIGKILL, and are started again after five seconds
    QuorumLost,
    /// One node's wall clock is an hour ahead, then an hour behind
    ClockOff,
    /// One node's disk is full for five seconds
    DiskFull,
    /// The leader's file system is frozen until it has handed over and is not ready; then a follower's
    DiskFrozen,
    /// Every sync on all three nodes takes 1.5 s, for fifteen seconds
    SlowDisk,
    /// One node is paused for 300 ms of every 320, for ten seconds
    StarvedNode,
    /// One packet in twenty is dropped, for ten seconds
    PacketLoss,
}

impl Scenario {
    /// Those that do a shared cluster no harm: nothing is killed, cut or filled.
    pub(super) const GENTLE: [Self; 2] = [Self::LeaderMoved, Self::RollingRestart];

    /// Its name, as flags, limits and reports have it.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::LeaderKilled => "leader-killed",
            Self::LeaderFrozen => "leader-frozen",
            Self::LeaderUnplugged => "leader-unplugged",
            Self::LeaderPortClosed => "leader-port-closed",
            Self::LeaderLogStalled => "leader-log-stalled",
            Self::LeaderSilent => "leader-silent",
            Self::StandbyInterfaceRecreated => "standby-interface-recreated",
            Self::FollowerKilled => "follower-killed",
            Self::FollowerFrozen => "follower-frozen",
            Self::BalancerKilled => "balancer-killed",
            Self::BalancerFrozen => "balancer-frozen",
            Self::BalancerUnplugged => "balancer-unplugged",
            Self::SplitBrain => "split-brain",
            Self::OneWay => "one-way",
            Self::LeaderDrained => "leader-drained",
            Self::BalancerDrained => "balancer-drained",
            Self::LeaderMoved => "leader-moved",
            Self::RollingRestart => "rolling-restart",
            Self::QuorumLost => "quorum-lost",
            Self::ClockOff => "clock-off",
            Self::DiskFull => "disk-full",
            Self::DiskFrozen => "disk-frozen",
            Self::SlowDisk => "slow-disk",
            Self::StarvedNode => "starved-node",
            Self::PacketLoss => "packet-loss",
        }
    }
}

//! What one seed makes of a world: how big, who does what, what goes wrong.
//!
//! Each seed switches off a random part of the operations and of the faults
//! (swarm testing): a world with everything in it rarely comes to where one
//! thing alone leads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use rand::seq::IndexedRandom as _;
use rand::{Rng, RngExt as _};
use serde::{Deserialize, Serialize};

use super::site::Plan;
use super::sources::Seed;
use crate::workload::{Deed, Habits, Tempo};

/// One thing that goes wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// A node loses its power, and comes back.
    Crash,
    /// The leader loses its power, and comes back.
    CrashLeader,
    /// A node loses its power again and again.
    CrashLoop,
    /// Two nodes lose their power at once, and with it the quorum.
    CrashTwo,
    /// All three nodes lose their power at once.
    CrashAll,
    /// A node loses its power at one moment in the life of a write.
    CrashPoint,
    /// A node loses the vote that it is writing, while the others elect.
    VoteLost,
    /// A leader is deposed with entries that nobody else has, and loses its power
    /// when they have just been cut off its log.
    Deposed,
    /// A node comes up with an older copy of its disk; then its own is put back.
    OldDisk,
    /// A node dies for good, and a new one gets its place; then the old one comes back.
    Replace,
    /// A bit of a dead node's disk flips, and is found out; then it flips back.
    Rot,
    /// A read fails with EIO.
    ReadError,
    /// A machine is suspended: nothing comes or goes, and then its clock has jumped.
    Suspend,
    /// A machine full of clients is suspended.
    ClientsSuspend,
    /// A balancer loses its power, and comes back.
    BalancerCrash,
    /// A balancer does not reach some node.
    BalancerCut,
    /// The virtual address is on both balancers.
    AddressOnBoth,
    /// The virtual address is on neither.
    AddressOnNone,
    /// The virtual address goes to and fro.
    AddressFlaps,
    /// The license shrinks, and grows again.
    Shrink,
    /// The license ends, and a new one comes.
    LicenseEnds,
    /// A share is withdrawn while another node is dead, and comes back with an update.
    ShareLost,
    /// A node is cut off from the other two; clients still reach it.
    Isolate,
    /// What a node sends to another is lost, what that one sends is not.
    OneWay,
    /// Each node hears one other and is heard by the third.
    Ring,
    /// Two nodes do not reach each other until the very end.
    HalfForEver,
    /// A machine full of clients does not reach some node.
    ClientsCut,
    /// What nodes send is lost on the way to a machine full of clients.
    AnswersLost,
    /// The lines of a node are slow and uneven.
    Delay,
    /// What is sent to and from a node is held up, and then all arrives.
    Stall,
    /// A machine full of clients loses its power, and comes back.
    ClientsDie,
    /// A boot clock jumps.
    BootJump,
    /// A wall clock jumps.
    WallJump,
    /// A machine's clocks run fast or slow.
    Drift,
    /// A machine's clocks stand still.
    Freeze,
    /// A write, or a sync, fails with EIO.
    DiskError,
    /// A disk runs full.
    DiskFull,
    /// A disk takes its time.
    DiskSlow,
    /// Programs with a valid certificate knock that do not keep to the rules.
    Strangers,
    /// An operator asks for what makes no sense.
    Mistakes,
    /// An operator has another node lead.
    Handover,
    /// An operator revokes seats.
    Revoke,
    /// A firewall closes some ports of a node, and opens them again.
    ClosedPorts,
}

impl Fault {
    /// What it is called in sums and on the command line: `disk-full`.
    pub fn name(&self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Whether it needs balancers.
    fn is_of_doors(self) -> bool {
        matches!(
            self,
            Self::BalancerCrash
                | Self::BalancerCut
                | Self::AddressOnBoth
                | Self::AddressOnNone
                | Self::AddressFlaps
        )
    }
}

/// One thing that stays broken, after all else was healed, while the load goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Aftermath {
    /// The leader crashes, and stays dead.
    LeaderDead,
    /// A follower does.
    FollowerDead,
    /// A follower's disk is slow.
    FollowerSlow,
    /// The leader's is.
    LeaderSlow,
    /// A follower crashes and starts again and again.
    FollowerFlaps,
    /// A follower hears nothing of what the leader sends.
    FollowerDeaf,
    /// No client reaches anybody for a while, and then all do at once.
    AllComeBack,
    /// The leader and a follower lose their power for a while.
    QuorumLost,
}

impl Aftermath {
    const ALL: [Self; 8] = [
        Self::LeaderDead,
        Self::FollowerDead,
        Self::FollowerSlow,
        Self::LeaderSlow,
        Self::FollowerFlaps,
        Self::FollowerDeaf,
        Self::AllComeBack,
        Self::QuorumLost,
    ];
}

/// The last thing that goes wrong in a world whose applications end before it does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum LastFault {
    /// The leader is cut off, and goes on alone.
    LeaderCutOff,
    /// A follower is cut off, and lags.
    FollowerCutOff,
    /// All nodes lose their power.
    PowerLost,
    /// The leader is cut off, and then all lose their power.
    Both,
}

impl LastFault {
    const ALL: [Self; 4] = [Self::LeaderCutOff, Self::FollowerCutOff, Self::PowerLost, Self::Both];
}

/// Where clients knock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Door {
    /// At the virtual address of the two balancers.
    Balancers,
    /// At the three nodes; there are no balancers.
    Nodes,
    /// At the virtual address, or else at the nodes.
    Any,
}

/// What the clients of a world do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Single seats of one product, under every fault and every check.
    Seats,
    /// Many products with their terms and policy, proofs, REST, the agent, accounts and devices.
    Site,
}

impl Workload {
    /// Every third seed is a site.
    pub fn of(seed: u64) -> Self {
        if seed.is_multiple_of(3) { Self::Site } else { Self::Seats }
    }
}

/// How long a world lives, at least, in seconds.
const LIFE: u64 = 120;

/// The part of it in which all is healed, in seconds.
const HEALED: u64 = 25;

/// How many calls are made in a life of that length, at least.
const CALLS_MIN: u64 = 1_000;

/// What a seed makes of a world.
#[derive(Debug, Clone, Serialize)]
pub struct Weather {
    /// The seed.
    pub seed: u64,
    /// Present for the site workload, which has licenses and clients of its own.
    pub site: Option<Plan>,
    /// Seats sold.
    pub seats: u32,
    /// Clients on each of the machines full of them.
    pub clients: u32,
    /// Applications of each client.
    pub applications: u32,
    /// Where they knock.
    pub door: Door,
    /// What they do.
    pub deeds: BTreeSet<Deed>,
    /// How many holds are long, in hundredths.
    pub long_holds: u32,
    /// From one thing that an application does to the next, at most, in milliseconds.
    pub pause_max_ms: u64,
    /// How many things a second the clients of one machine do at most, on average.
    pub things_per_second: u64,
    /// What goes wrong.
    pub faults: BTreeSet<Fault>,
    /// From one fault to the next, at most, in milliseconds.
    pub calm_max_ms: u64,
    /// The longest that a message is on its way, in milliseconds.
    pub latency_max_ms: u64,
    /// What a sync takes on a healthy disk, in milliseconds.
    pub sync_ms: u64,
    /// How fine time is, in milliseconds. Coarse steps cost less and let more happen at once.
    pub step_ms: u64,
    /// Entries between two snapshots.
    pub snapshot_interval: u32,
    /// Entries kept behind a snapshot.
    pub entries_kept: u32,
    /// What stays broken in the end, for a while, with the load going on.
    pub aftermath: Option<Aftermath>,
    /// What breaks while the applications end, in worlds in which nobody asks anything
    /// while it heals (L10).
    pub quiet_end: Option<LastFault>,
    /// Whether the disks report syncs that they do not make. No seed does: it
    /// is for seeing that the laws notice.
    pub syncs_lie: bool,
    /// How long the world lives, at least, in seconds. What is not for faults
    /// is for recovering from them.
    pub seconds: u64,
}

impl Weather {
    /// What `seed` makes.
    pub fn of(seed: u64, workload: Workload) -> Self {
        let site = (workload == Workload::Site).then(|| Plan::of(seed));
        let mut rng = Seed::new(seed).stream("options", 0);
        let rng = &mut rng;
        // In most worlds more applications want a seat than there are.
        let saturated = rng.random_bool(0.85);
        let clients = *[2, 4, 8, 16, 20].choose(rng).expect("some");
        let applications = if clients < 8 { rng.random_range(1..4) } else { 1 };
        let wanted = super::FLOORS * clients * applications;
        let seats = if saturated {
            rng.random_range(1..=(wanted / 2).max(1))
        } else {
            wanted + rng.random_range(0..10)
        };
        let door = *[Door::Balancers, Door::Balancers, Door::Balancers, Door::Any, Door::Nodes]
            .choose(rng)
            .expect("some");
        let door =
            if site.as_ref().is_some_and(|it| it.is_single_server) { Door::Nodes } else { door };
        let possible: Vec<Fault> = Fault::value_variants()
            .iter()
            .copied()
            .filter(|fault| door != Door::Nodes || !fault.is_of_doors())
            .filter(|fault| site.as_ref().is_none_or(|it| it.allows(*fault)))
            .collect();
        Self {
            seed,
            site,
            seats,
            clients,
            applications,
            door,
            deeds: some(&Deed::ALL, 2, rng),
            long_holds: if rng.random_bool(0.8) { rng.random_range(30..80) } else { 5 },
            // The same number of things in all, however many do them.
            pause_max_ms: u64::from(wanted) * rng.random_range(20..80),
            things_per_second: rng.random_range(2..4),
            // Some come once, and two more must be left.
            faults: some(&possible, 5, rng),
            calm_max_ms: rng.random_range(1_000..6_000),
            latency_max_ms: rng.random_range(2..20),
            // Without any, each start goes through the whole log: dear, and seldom worth it.
            snapshot_interval: *[100, 300, 300, 1_000, 1_000, 20_000].choose(rng).expect("some"),
            entries_kept: *[10, 50, 5_000].choose(rng).expect("some"),
            aftermath: rng.random_bool(0.8).then(|| *Aftermath::ALL.choose(rng).expect("some")),
            quiet_end: rng.random_bool(0.2).then(|| *LastFault::ALL.choose(rng).expect("some")),
            syncs_lie: false,
            sync_ms: *[0, 0, 1, 3, 10].choose(rng).expect("some"),
            step_ms: *[1, 3, 5, 5].choose(rng).expect("some"),
            seconds: LIFE,
        }
    }

    /// When the faults end.
    pub(super) fn faults_until(&self) -> Duration {
        Duration::from_secs(self.seconds.saturating_sub(HEALED))
    }

    /// How many calls its applications make at least, if they can.
    pub(super) fn calls_min(&self) -> u64 {
        CALLS_MIN * self.seconds / LIFE
    }

    pub(super) fn habits(&self) -> Habits {
        let often = |deed: &Deed| match deed {
            Deed::Take | Deed::Queue => 4,
            Deed::GiveUp | Deed::AskTwice | Deed::AskMuchLater => 2,
            _ => 1,
        };
        Habits {
            deeds: self.deeds.iter().map(|deed| (*deed, often(deed))).collect(),
            long_holds: f64::from(self.long_holds) / 100.0,
            pause_max: Duration::from_millis(self.pause_max_ms.max(1)),
            tempo: Some(Arc::new(Tempo::new(self.things_per_second, || {
                turmoil::sim_elapsed().unwrap_or_default()
            }))),
            ..Habits::default()
        }
    }
}

/// A random part of `all`, at least so many.
pub(super) fn some<T: Copy + Ord>(all: &[T], least: usize, rng: &mut impl Rng) -> BTreeSet<T> {
    let count = rng.random_range(least..=all.len());
    all.sample(rng, count).copied().collect()
}

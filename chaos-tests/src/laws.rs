//! The laws, one file each, with the sentence that each checks.
//!
//! A law looks after every step of the world at what the nodes are (a
//! [`Sight`]), and at the end at what the run was (an [`End`]). What the
//! clients were told is judged in log order by the [oracle](crate::oracle);
//! the laws that it checks say so.

mod l01_healing;
mod l02_two_serve;
mod l03_failover;
mod l04_quorum_back;
mod l05_dead_clients;
mod l06_head_of_queue;
mod l07_fill;
mod l08_one_slow;
mod l09_all_at_once;
mod l10_no_traffic;
mod observed;
mod on_paper;
mod s01_capacity;
mod s02_conservation;
mod s03_exactly_once;
mod s04_no_phantom_no_loss;
mod s05_token;
mod s06_release;
mod s07_renew;
mod s08_never_early;
mod s09_never_forgotten;
mod s10_waiters;
mod s11_quorum_and_shares;
mod s12_shrink;
mod s13_terms;
mod s14_time_rises;
mod s15_time_is_not_ahead;
mod s16_stale_stamp;
mod s17_raft;
mod s18_same_hash;
mod s19_snapshot;
pub(crate) mod s20_durability;
mod s21_amnesia;
mod s22_versions;
mod s23_stateless_balancers;
mod s24_reads;
mod s25_clean_refusal;
mod s26_bounds;
mod s27_proofs;
mod s28_counted_once;
mod s29_accounts;
mod s30_keys;
mod second_opinion;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use ledger::counters::Counters;
use ledger::view::{LicenseView, PoolView};
use node::config::Snapshots;
use node::raft::{Entry, LogId};
use node::store::machine::View;
use node::store::mem::Platter;
use node::window::Standing;

pub use self::observed::{Key, KeyAnswer, Log, Observed, Proof, Replay, Spent};
use crate::history::Event;
use crate::linear::Opinion;
use crate::oracle::Verdict;
use crate::world::{Aftermath, PRODUCT};

/// How much faster than true time cluster time may run (S8, S15).
pub(crate) const DRIFT: f64 = 0.005;

/// What one jump of a boot clock may add to it: a tick (S8).
pub(crate) const JUMP: Duration = Duration::from_millis(100);

/// The laws that judge a whole run of the site workload. All judge its steps.
const OF_SITES: [&str; 8] = ["S25", "S27", "S28", "S29", "S30", "PAPER", "L1", "L4"];

/// What a law says of what it sees.
pub type Held = Result<(), String>;

/// One law.
pub trait Law {
    /// As invariants.md names it; `PAPER` and `LIN` for the checks of all answers at once.
    fn name(&self) -> &'static str;

    /// What it demands, as far as it is checked here.
    fn sentence(&self) -> &'static str;

    /// Looks at the world after a step.
    ///
    /// # Errors
    /// How it was broken.
    fn step(&mut self, sight: &Sight<'_>) -> Held {
        let _ = sight;
        Ok(())
    }

    /// Looks at the whole run. What the log-order check found is not for here.
    ///
    /// # Errors
    /// How it was broken.
    fn end(&mut self, end: &End<'_>) -> Held {
        let _ = end;
        Ok(())
    }
}

/// The world after one step.
pub struct Sight<'a> {
    /// True time.
    pub at: Duration,
    /// The nodes that run.
    pub nodes: &'a [NodeSight<'a>],
    /// The disks of the three places, running or not: each a member's, and while it
    /// is being replaced also that of the node that comes. A disk that is damaged or
    /// replaced by an older copy is followed by what it held before.
    pub disks: &'a [Vec<(u64, &'a Platter)>],
    /// The entries that no ledger had seen before, and the first that has.
    pub newly_applied: &'a [(&'a NodeSight<'a>, Entry)],
    /// What clients did and heard in this step.
    pub events: &'a [Event],
    /// Tokens of the seats that applications use at this moment.
    pub in_use: &'a [u64],
    /// Seats sold.
    pub seats: u32,
    /// How often a node's boot clock jumped so far.
    pub jumps: u64,
    /// How often nodes write their ledgers down, and how much of their logs they keep.
    pub snapshots: Snapshots,
}

impl Sight<'_> {
    /// The disk of a member.
    pub fn nodes_disk(&self, node: u64) -> Option<&Platter> {
        let mut disks = self.disks.iter().flatten();
        disks.find(|(owner, _)| *owner == node).map(|(_, disk)| *disk)
    }

    /// In how many places a disk is so.
    pub fn disks_that(&self, is_so: impl Fn(&Platter) -> bool) -> usize {
        self.disks.iter().filter(|place| place.iter().any(|(_, disk)| is_so(disk))).count()
    }
}

/// One node that runs.
pub struct NodeSight<'a> {
    /// Which.
    pub node: u64,
    /// Which of its starts this is.
    pub start: u64,
    /// Where Raft stands.
    pub standing: Standing,
    /// The last entry that its ledger has seen.
    pub applied: Option<LogId>,
    /// Whether that is another than one step ago.
    pub moved: bool,
    /// Its ledger.
    pub view: &'a View,
    /// What several laws want to see, once somebody has looked.
    pub(crate) shown: OnceCell<Shown>,
}

impl NodeSight<'_> {
    /// What its ledger shows of pools, licenses and counters.
    pub fn shown(&self) -> &Shown {
        self.shown.get_or_init(|| {
            self.view.look(|ledger| Shown {
                pools: ledger.pools(),
                licenses: ledger.licenses(),
                counters: ledger.counters().clone(),
            })
        })
    }
}

/// What a ledger shows.
pub struct Shown {
    /// Its pools.
    pub pools: Vec<PoolView>,
    /// Its licenses.
    pub licenses: Vec<LicenseView>,
    /// What it has counted.
    pub counters: Counters,
}

impl Shown {
    /// The one pool of the seat workload. The reference model checks those of a site.
    fn seat_pool(&self) -> Option<&PoolView> {
        self.pools.iter().find(|pool| pool.product.as_str() == PRODUCT)
    }
}

/// What each node showed one entry ago: a law that compares must know that nothing
/// else came between.
struct OneEntryAgo<T>(BTreeMap<u64, (u64, T)>);

impl<T> Default for OneEntryAgo<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> OneEntryAgo<T> {
    /// Takes what a node shows now; what it showed before, if that was one entry ago.
    fn swap(&mut self, node: &NodeSight<'_>, now: T) -> Option<T> {
        let index = node.applied.map_or(0, |applied| applied.index);
        let (seen, before) = self.0.insert(node.node, (index, now))?;
        (seen + 1 == index).then_some(before)
    }
}

/// The whole run.
pub struct End<'a> {
    /// The committed log.
    pub log: &'a Log,
    /// For the site workload: what its programs saw, and what a ledger makes of the log.
    pub site: Option<(&'a Observed, &'a Replay)>,
    /// What the log-order check found.
    pub verdict: &'a Verdict,
    /// How the cluster came out of it.
    pub recovery: &'a Recovery,
    /// What the second, independent check found.
    pub opinion: &'a Opinion,
    /// What the clients did and heard.
    pub history: &'a [Event],
    /// Seats sold.
    pub seats: u32,
    /// Whether the run came to its end; if not, there is no healing to judge, but what
    /// was told counts.
    pub is_whole: bool,
}

impl End<'_> {
    /// What the log-order check found of this law.
    fn told(&self, law: &str) -> Held {
        match self.verdict.violations.iter().find(|violation| violation.law == law) {
            Some(violation) => Err(format!("at {}: {}", violation.at, violation.what)),
            None => Ok(()),
        }
    }
}

/// What was measured when everything was healed.
#[derive(Debug, Clone, Default, serde::Serialize)]
pub struct Recovery {
    /// Whether nobody asked anything meanwhile.
    pub without_traffic: bool,
    /// From healing until there was one leader and three equal ledgers.
    pub same_after: Option<Duration>,
    /// From healing until a read was answered. Without traffic until somebody led, and what a
    /// read took then.
    pub read_after: Option<Duration>,
    /// Seats still listed when every lease had had its time; `None` if nobody listed them.
    pub left_over: Option<Vec<u64>>,
    /// Seats that came out of the empty pool, and what the next one was told.
    pub filled: Option<(u32, String)>,
    /// What was measured with one thing broken under load, in runs that do that.
    pub endured: Option<Endured>,
}

/// One thing that stayed broken while the applications went on.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Endured {
    /// What.
    pub what: Aftermath,
    /// From the second second on: the longest time in which nobody was granted or renewed a
    /// seat, or told that none is free.
    pub silence: Duration,
    /// From the crash of the leader until the next call was served like that.
    pub failover: Option<Duration>,
    /// From when a quorum had its power back until the next call was served.
    pub served: Option<Duration>,
    /// How far cluster time fell behind true time before, in some seconds of health under one
    /// leader.
    pub behind: Option<Duration>,
    /// From when all clients were let in again until calls were served at half
    /// the rate of before.
    pub reconnected: Option<Duration>,
    /// From then until every seat was renewed that was held all the while, or how one
    /// stands that was not.
    pub renewed: Option<Result<Duration, String>>,
    /// What 99 of 100 calls took before, and then, if a follower was broken or a disk slow.
    pub p99_before: Option<Duration>,
    /// And then; `None` after a `p99_before` if hardly a call was made any more.
    pub p99: Option<Duration>,
}

impl Endured {
    /// What 99 of 100 calls took in health, and then, if there were enough of both to say.
    pub fn compared(&self) -> Option<(Duration, Duration)> {
        Some((self.p99_before?, self.p99?))
    }
}

/// A law that was broken.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Broken {
    /// Its [name](Law::name); `run` for none.
    pub law: Cow<'static, str>,
    /// How.
    pub how: String,
}

impl Broken {
    /// Whether it is one of L1 to L10: `LIN` is another matter.
    pub(crate) fn is_of_liveness(&self) -> bool {
        self.law.strip_prefix('L').is_some_and(|number| number.parse::<u8>().is_ok())
    }

    /// No law by name: the run itself did not come to its end.
    pub fn run(how: String) -> Self {
        Self { law: "run".into(), how }
    }
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} broken: {}", self.law, self.how)
    }
}

/// All of them, for one run.
pub struct Laws(Vec<Box<dyn Law>>, Log);

impl Default for Laws {
    fn default() -> Self {
        let laws: Vec<Box<dyn Law>> = vec![
            Box::new(s01_capacity::Capacity),
            Box::<s02_conservation::Conservation>::default(),
            Box::new(s03_exactly_once::ExactlyOnce),
            Box::new(s04_no_phantom_no_loss::NoPhantomNoLoss),
            Box::new(s05_token::Token),
            Box::new(s06_release::Release),
            Box::new(s07_renew::Renew),
            Box::<s08_never_early::NeverEarly>::default(),
            Box::new(s09_never_forgotten::NeverForgotten),
            Box::new(s10_waiters::Waiters),
            Box::<s11_quorum_and_shares::QuorumAndShares>::default(),
            Box::<s12_shrink::Shrink>::default(),
            Box::<s13_terms::SignedTerms>::default(),
            Box::<s14_time_rises::TimeRises>::default(),
            Box::new(s15_time_is_not_ahead::TimeIsNotAhead),
            Box::new(s16_stale_stamp::StaleStamp),
            Box::<s17_raft::RaftsOwn>::default(),
            Box::<s18_same_hash::SameHash>::default(),
            Box::<s19_snapshot::Snapshots>::default(),
            Box::<s20_durability::Durability>::default(),
            Box::new(s21_amnesia::Amnesia),
            Box::<s22_versions::Versions>::default(),
            Box::new(s23_stateless_balancers::StatelessBalancers),
            Box::new(s24_reads::Reads),
            Box::<s25_clean_refusal::CleanRefusal>::default(),
            Box::new(s26_bounds::Bounds),
            Box::new(s27_proofs::Proofs),
            Box::new(s28_counted_once::CountedOnce),
            Box::new(s29_accounts::Accounts),
            Box::new(s30_keys::Keys),
            Box::<on_paper::OnPaper>::default(),
            Box::new(second_opinion::SecondOpinion),
            Box::new(l01_healing::Healing),
            Box::new(l02_two_serve::TwoServe),
            Box::new(l03_failover::Failover),
            Box::new(l04_quorum_back::QuorumBack),
            Box::new(l05_dead_clients::DeadClients),
            Box::new(l06_head_of_queue::HeadOfQueue),
            Box::new(l07_fill::Fill),
            Box::new(l08_one_slow::OneSlow),
            Box::new(l09_all_at_once::AllAtOnce),
            Box::new(l10_no_traffic::NoTraffic),
        ];
        Self(laws, Log::default())
    }
}

impl Laws {
    /// Holds all of them against what is seen after a step.
    ///
    /// # Errors
    /// The first that was broken.
    pub fn step(&mut self, sight: &Sight<'_>) -> Result<(), Broken> {
        sight.newly_applied.iter().for_each(|(_, entry)| self.1.push(entry));
        self.0.iter_mut().try_for_each(|law| {
            let name = law.name();
            law.step(sight).map_err(|how| Broken { law: name.into(), how })
        })
    }

    /// The entries that the steps applied, for the [`End`].
    pub fn take_log(&mut self) -> Log {
        std::mem::take(&mut self.1)
    }

    /// Holds all of them against the whole run; all that were broken.
    pub fn end(&mut self, end: &End<'_>) -> Vec<Broken> {
        let broken = |law: &mut Box<dyn Law>| {
            let how = match end.site {
                Some(_) => OF_SITES.contains(&law.name()).then(|| law.end(end))?.err()?,
                None => law.end(end).and_then(|()| end.told(law.name())).err()?,
            };
            Some(Broken { law: law.name().into(), how })
        };
        self.0.iter_mut().filter_map(broken).collect()
    }

    /// What a law demands, by its name.
    pub fn sentence(&self, law: &str) -> Option<&'static str> {
        self.sentences().find(|(name, _)| *name == law).map(|(_, sentence)| sentence)
    }

    /// Each law's name and sentence.
    pub fn sentences(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.0.iter().map(|law| (law.name(), law.sentence()))
    }
}

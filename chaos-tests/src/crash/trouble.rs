//! What goes wrong in each round, and what must come of it.

use std::fmt;
use std::time::Duration;

use common::exit::Exit;
use devcluster::{Death, Server};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use tokio::time::{Instant, sleep};

use super::{DEAD, HEALED_WITHIN, Stop, Test};
use crate::disk::{Health, Loss};
use crate::workload::TTL_MAX;

/// How long processes stand still: shorter than an election takes, and longer than a lease lives.
const STILL: std::ops::Range<Duration> = Duration::from_millis(100)..TTL_MAX.saturating_mul(2);
/// How long a full disk may go unnoticed: an engine may have room of its own.
const FULL_FOR: Duration = Duration::from_secs(3);
/// A node that may not run as it is: what it had acknowledged is not on its disk.
const MUST_NOT_RUN: Exit = Exit::MustNotRun;
/// Any other reason to stop.
const FAILED: Exit = Exit::Failed;

/// One kind of trouble.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trouble {
    /// Servers are killed, and nodes lose what was not synced.
    PowerCut,
    /// Servers stand still for a while (SIGSTOP).
    StandStill,
    /// A disk is full.
    FullDisk,
    /// A disk cannot write.
    FailedWrite,
    /// A disk cannot sync, and loses what it should have synced.
    FailedSync,
    /// A disk cannot be read when its node starts.
    FailedRead,
    /// A bit on a disk turned over while its node was down.
    Rot,
    /// A node gets an older copy of its disk, and then its own again.
    OldCopy,
    /// A node is started a second time while it runs.
    StartedTwice,
}

impl Trouble {
    /// How often each comes in twenty rounds.
    const OFTEN: [(Self, usize); 9] = [
        (Self::PowerCut, 8),
        (Self::StandStill, 3),
        (Self::FullDisk, 1),
        (Self::FailedWrite, 1),
        (Self::FailedSync, 2),
        (Self::FailedRead, 1),
        (Self::Rot, 2),
        (Self::OldCopy, 1),
        (Self::StartedTwice, 1),
    ];

    /// So many, shuffled by twenty, so that twenty rounds have seen everything.
    pub(super) fn deal(rounds: u32, random: &mut StdRng) -> Vec<Self> {
        let deck = Self::OFTEN.iter().flat_map(|(trouble, often)| [*trouble].repeat(*often));
        let deck: Vec<Self> = deck.collect();
        let mut dealt = Vec::new();
        while dealt.len() < rounds as usize {
            let mut shuffled = deck.clone();
            shuffled.shuffle(random);
            dealt.append(&mut shuffled);
        }
        dealt.truncate(rounds as usize);
        dealt
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PowerCut => "power cut",
            Self::StandStill => "standing still",
            Self::FullDisk => "full disk",
            Self::FailedWrite => "failed write",
            Self::FailedSync => "failed sync",
            Self::FailedRead => "failed read",
            Self::Rot => "rot",
            Self::OldCopy => "older copy",
            Self::StartedTwice => "started twice",
        })
    }
}

impl Test {
    /// Makes it, and takes back what does not heal by itself. Says in words what came of it.
    pub(super) async fn strike(&mut self, trouble: Trouble) -> Result<String, Stop> {
        if trouble == Trouble::PowerCut {
            return self.power_cut().await;
        }
        if trouble == Trouble::StandStill {
            return self.stand_still().await;
        }
        // What befalls one node is judged by itself: the others are well.
        self.heal().await?;
        let node = *Server::NODES.choose(&mut self.random).expect("three");
        self.until_well(node).await?;
        match trouble {
            Trouble::FullDisk => self.ail(node, Health::Full).await,
            Trouble::FailedWrite => self.ail(node, Health::CannotWrite).await,
            Trouble::FailedSync => self.ail(node, Health::CannotSync).await,
            Trouble::FailedRead => self.start_unread(node).await,
            Trouble::Rot => self.rot(node).await,
            Trouble::OldCopy => self.go_back(node).await,
            Trouble::StartedTwice => self.start_twice(node).await,
            Trouble::PowerCut | Trouble::StandStill => unreachable!("done above"),
        }
    }

    async fn power_cut(&mut self) -> Result<String, Stop> {
        let victims = self.victims();
        let loss = if self.random.random_bool(0.5) { Loss::Everything } else { Loss::Torn };
        if self.random.random_bool(0.5) {
            self.rig.aim(&victims).await;
        }
        let died = self.rig.crash(&victims, loss, &mut self.random).await?;
        let dead = self.random.random_range(DEAD);
        sleep(dead).await;
        self.rig.restart(&victims)?;
        Ok(format!("killed {died}"))
    }

    /// One node, two, all, or a balancer with or without one.
    fn victims(&mut self) -> Vec<Server> {
        if self.rig.is_single() {
            return vec![Server::Node(1)];
        }
        let nodes = match self.random.random_range(0..20) {
            0..12 => 1,
            12..15 => 2,
            15..17 => 3,
            _ => 0,
        };
        let mut victims: Vec<Server> =
            Server::NODES.sample(&mut self.random, nodes).copied().collect();
        if nodes == 0 || self.random.random_bool(0.1) {
            victims.extend(Server::BALANCERS.choose(&mut self.random));
        }
        victims
    }

    async fn stand_still(&mut self) -> Result<String, Stop> {
        let victims = self.victims();
        let time = self.random.random_range(STILL);
        self.rig.stand_still(&victims, true)?;
        sleep(time).await;
        self.rig.stand_still(&victims, false)?;
        let names: Vec<String> = victims.iter().map(ToString::to_string).collect();
        Ok(format!("{} for {time:.1?}", names.join(", ")))
    }

    /// A disk that runs can no more do what it should: its node stops, and says why.
    async fn ail(&mut self, node: Server, health: Health) -> Result<String, Stop> {
        self.rig.disk(node).set_health(health);
        let full = health == Health::Full;
        let patience = if full { FULL_FOR } else { HEALED_WITHIN };
        let mut death = self.until_ended(node, patience).await?;
        self.rig.disk(node).set_health(Health::Well);
        if death.is_none() && full {
            // It may have met the end of its disk just now.
            death = self.until_settled(node).await?;
        }
        let Some(death) = death else {
            if full {
                return Ok(format!("{node} had room enough of its own"));
            }
            return Err(Stop::Found(format!("S20: {node} goes on with a disk that is {health:?}")));
        };
        stopped_in_order(&death, FAILED)?;
        // What was not synced is gone for good: the kernel forgets it with the error.
        self.rig.crash(&[node], Loss::Everything, &mut self.random).await?;
        self.rig.restart(&[node])?;
        Ok(format!("{node} stopped: {}", why(&death)))
    }

    /// A node starts on a disk that cannot be read.
    async fn start_unread(&mut self, node: Server) -> Result<String, Stop> {
        self.rig.crash(&[node], Loss::Torn, &mut self.random).await?;
        self.rig.disk(node).set_health(Health::CannotRead);
        self.rig.restart(&[node])?;
        let death = self.until_ended(node, HEALED_WITHIN).await?;
        self.rig.disk(node).set_health(Health::Well);
        let Some(death) = death else {
            return Err(Stop::Found(format!("{node} starts on a disk that it cannot read")));
        };
        stopped_in_order(&death, FAILED)?;
        self.rig.restart(&[node])?;
        Ok(format!("{node} did not start: {}", why(&death)))
    }

    /// A bit turned over while the node was down. It finds it, or never looks there.
    async fn rot(&mut self, node: Server) -> Result<String, Stop> {
        self.rig.crash(&[node], Loss::Everything, &mut self.random).await?;
        let whole = self.rig.disk(node).back_up(&mut self.random);
        let Some(rot) = self.rig.tamper(node, |disk| disk.rot(&mut self.random))? else {
            return Err(Stop::Found(format!("{node} has nothing on its disk")));
        };
        self.history.note(format!("{rot} of {node} turns over"));
        self.rig.restart(&[node])?;
        let death = self.until_settled(node).await?;
        self.rig.crash(&[node], Loss::Everything, &mut self.random).await?;
        let came_of_it = match death {
            None => format!("{node} runs with {rot} turned over"),
            Some(death) if death.status.code() == Some(MUST_NOT_RUN.code().into()) => {
                // An engine may take it for the end of its log. So the node has done
                // nothing since, and its disk may be what it was.
                self.rig.tamper(node, |disk| disk.restore(&whole))?;
                format!("{node} found {rot} gone: {}", why(&death))
            }
            Some(death) => {
                stopped_in_order(&death, FAILED)?;
                if death.last_words.contains("the journal has sync") {
                    // redb may have discarded its damaged commit before the gap was found.
                    self.rig.tamper(node, |disk| disk.restore(&whole))?;
                }
                format!("{node} found {rot} turned over: {}", why(&death))
            }
        };
        self.rig.tamper(node, |disk| disk.unrot(&rot))?;
        self.rig.restart(&[node])?;
        Ok(came_of_it)
    }

    /// S21: a node that comes up on an older copy of its disk must stop by itself.
    async fn go_back(&mut self, node: Server) -> Result<String, Stop> {
        let old = self.rig.disk(node).back_up(&mut self.random);
        self.until_well(node).await?;
        self.rig.crash(&[node], Loss::Everything, &mut self.random).await?;
        let own = self.rig.disk(node).back_up(&mut self.random);
        self.rig.tamper(node, |disk| disk.restore(&old))?;
        self.rig.restart(&[node])?;
        let Some(death) = self.until_ended(node, HEALED_WITHIN).await? else {
            return Err(Stop::Found(format!("S21: {node} runs on an older copy of its disk")));
        };
        stopped_in_order(&death, MUST_NOT_RUN)?;
        self.rig.tamper(node, |disk| disk.restore(&own))?;
        self.rig.restart(&[node])?;
        Ok(format!("{node} noticed: {}", why(&death)))
    }

    /// Waits until this node has ended, or serves and has more in its log: one that
    /// is about to stop takes its time.
    async fn until_settled(&mut self, node: Server) -> Result<Option<Death>, Stop> {
        let door = self.operator.at(self.rig.endpoint(node));
        let deadline = Instant::now() + HEALED_WITHIN;
        let mut first = None;
        while Instant::now() < deadline {
            if let Some(death) = self.ended(node)? {
                return Ok(Some(death));
            }
            if self.rig.is_ready(node).await
                && let Ok(status) = door.node_status().await
            {
                let last = status.last_log_index;
                if last >= *first.get_or_insert(last) + 10 {
                    return Ok(None);
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
        Err(Stop::Found(format!("{node} runs, and does not take part")))
    }

    /// The same of a node that has no cause to end.
    async fn until_well(&mut self, node: Server) -> Result<(), Stop> {
        match self.until_settled(node).await? {
            Some(death) => Err(Stop::Found(self.rig.in_words(death))),
            None => Ok(()),
        }
    }

    /// A data directory serves one process.
    async fn start_twice(&mut self, node: Server) -> Result<String, Stop> {
        let death = self.rig.start_another(node).await?;
        stopped_in_order(&death, FAILED)?;
        if !death.last_words.contains("in use by another process") {
            return Err(Stop::Found(format!("{node} started twice says {}", death.last_words)));
        }
        Ok(format!("the other {node} stopped: {}", why(&death)))
    }

    /// Whether this node has ended by itself; nobody else may.
    fn ended(&mut self, node: Server) -> Result<Option<Death>, Stop> {
        match self.rig.deaths().into_iter().next() {
            Some(death) if death.server != node => Err(Stop::Found(self.rig.in_words(death))),
            death => Ok(death),
        }
    }

    /// Waits until it has.
    async fn until_ended(
        &mut self,
        node: Server,
        patience: Duration,
    ) -> Result<Option<Death>, Stop> {
        let deadline = Instant::now() + patience;
        while Instant::now() < deadline {
            if let Some(death) = self.ended(node)? {
                return Ok(Some(death));
            }
            sleep(Duration::from_millis(20)).await;
        }
        Ok(None)
    }
}

/// It ended by its own decision, with this exit code, and said so.
fn stopped_in_order(death: &Death, exit: Exit) -> Result<(), Stop> {
    let Death { server, status, last_words, .. } = death;
    let code = i32::from(exit.code());
    if status.code() != Some(code) || last_words.contains("panicked") {
        return Err(Stop::Found(format!(
            "{server} ended with {status} and should have with exit code {code}: {last_words}"
        )));
    }
    Ok(())
}

/// The last thing that it said.
fn why(death: &Death) -> &str {
    death.last_words.lines().last().unwrap_or("nothing")
}

//! Playing one scenario once: what is done to the lab, in which order, and
//! which stretch of time is judged.

use std::time::Duration;

use admin::context::Target;
use common::failure::Failure;
use trine_client::clock::Moment;

use super::lab::{Host, Lab};
use super::load::{Load, now};
use super::record::{Kind, Mark, Marks, Span};
use super::scenario::Scenario;
use super::{hand_over, until_may_stop};

/// How long a fault lasts that ends by itself.
const FAULT: Duration = Duration::from_secs(5);

/// A moment to let things settle.
const BREATH: Duration = Duration::from_secs(1);

/// How long the installation may take to be whole again before the drill gives up.
const WHOLE_MAX: Duration = Duration::from_secs(90);

/// How long it is watched once it is whole: what a return upsets shows here.
const AFTER: Duration = Duration::from_millis(500);

/// Calls of each kind that say "it serves again".
const SERVES: usize = 10;

/// Where to look when the lab does not come back.
const LEFT_UP: &str = "`trine drill --lab --keep` leaves it up; the hosts' logs are *.log under the lab's directory \
 (TRINE_LAB_DIR, else /var/lib/trine-lab)";

/// One repeat of a scenario.
pub(super) struct Play<'a> {
    lab: &'a Lab,
    load: &'a Load,
    /// Where operators' commands go.
    operator: &'a Target,
    /// Which repeat it is, from 0: who is hit takes turns.
    round: usize,
    marks: Marks,
}

impl<'a> Play<'a> {
    pub(super) fn new(lab: &'a Lab, load: &'a Load, operator: &'a Target, round: usize) -> Self {
        Self { lab, load, operator, round, marks: Marks::from(now()) }
    }

    /// Plays `scenario`. Gives the time that is judged, and what was done when.
    pub(super) async fn play(mut self, scenario: Scenario) -> Result<(Span, Vec<Mark>), Failure> {
        self.whole("before it begins").await?;
        self.served(now()).await?;
        tokio::time::sleep(AFTER).await;
        self.marks = Marks::from(now());
        let judged_from = self.act(scenario).await?;
        self.whole("after it").await?;
        self.mark("healthy again");
        tokio::time::sleep(AFTER).await;
        Ok((Span { from: judged_from, to: now() }, self.marks.list))
    }

    async fn act(&mut self, scenario: Scenario) -> Result<Moment, Failure> {
        let from = self.marks.began;
        match scenario {
            Scenario::LeaderKilled => {
                let leader = self.leader().await?;
                self.kill_and_restart(leader).await?;
            }
            Scenario::FollowerKilled => {
                let follower = self.follower().await?;
                self.kill_and_restart(follower).await?;
            }
            Scenario::BalancerKilled => {
                let master = self.master().await?;
                self.kill_and_restart(master).await?;
            }
            Scenario::LeaderFrozen => {
                let leader = self.leader().await?;
                self.freeze(leader).await?;
            }
            Scenario::FollowerFrozen => {
                let follower = self.follower().await?;
                self.freeze(follower).await?;
            }
            Scenario::BalancerFrozen => {
                let master = self.master().await?;
                self.freeze(master).await?;
            }
            Scenario::LeaderUnplugged => {
                let leader = self.leader().await?;
                self.unplug(leader).await?;
            }
            Scenario::LeaderPortClosed => {
                let leader = self.leader().await?;
                self.mark(format_args!("packets to the peer port of {leader} are dropped"));
                self.lab.run(&["close", &leader.to_string(), "peer"]).await?;
                tokio::time::sleep(FAULT).await;
                self.heal().await?;
            }
            Scenario::LeaderLogStalled => {
                let leader = self.leader().await?;
                self.mark(format_args!("nobody reads the log of {leader}"));
                self.lab.run(&["block-log", &leader.to_string(), "stall"]).await?;
                self.heal().await?;
            }
            Scenario::LeaderSilent => {
                let leader = self.leader().await?;
                self.mark(format_args!("{leader} answers no client"));
                self.lab.run(&["close", &leader.to_string(), "client", "silence"]).await?;
                tokio::time::sleep(FAULT).await;
                self.heal().await?;
            }
            Scenario::StandbyInterfaceRecreated => self.recreate_standby().await?,
            Scenario::BalancerUnplugged => {
                let master = self.master().await?;
                self.unplug(master).await?;
            }
            Scenario::SplitBrain => self.split_balancers().await?,
            Scenario::OneWay => self.cut_one_way().await?,
            Scenario::LeaderDrained => {
                let leader = self.leader().await?;
                self.restart(leader).await?;
            }
            Scenario::BalancerDrained => {
                let master = self.master().await?;
                self.restart(master).await?;
            }
            Scenario::LeaderMoved => self.move_leader().await?,
            Scenario::RollingRestart => self.restart_all().await?,
            Scenario::QuorumLost => return self.lose_quorum().await,
            Scenario::ClockOff => self.move_clock().await?,
            Scenario::DiskFull => self.fill_disk().await?,
            Scenario::DiskFrozen => {
                let leader = self.leader().await?;
                self.freeze_disk(leader).await?;
                self.whole("after the thaw").await?;
                let follower = self.follower().await?;
                self.freeze_disk(follower).await?;
            }
            Scenario::SlowDisk => self.slow_disks().await?,
            Scenario::StarvedNode => return self.starve().await,
            Scenario::PacketLoss => {
                self.mark("5% of all packets are lost");
                self.lab.run(&["lose", "5"]).await?;
                tokio::time::sleep(FAULT).await;
                self.heal().await?;
            }
        }
        Ok(from)
    }

    async fn kill_and_restart(&mut self, host: Host) -> Result<(), Failure> {
        self.mark(format_args!("{host} gets SIGKILL"));
        self.lab.signal(host, "KILL").await?;
        self.served(now()).await?;
        self.mark("it serves");
        tokio::time::sleep(BREATH).await;
        self.mark(format_args!("{host} is started"));
        self.lab.start(host).await
    }

    async fn freeze(&mut self, host: Host) -> Result<(), Failure> {
        self.mark(format_args!("{host} is frozen"));
        self.lab.signal(host, "STOP").await?;
        tokio::time::sleep(FAULT).await;
        self.mark(format_args!("{host} thaws"));
        self.lab.signal(host, "CONT").await
    }

    async fn unplug(&mut self, host: Host) -> Result<(), Failure> {
        self.mark(format_args!("{host} is disconnected"));
        self.lab.run(&["unplug", &host.to_string()]).await?;
        self.heal().await
    }

    async fn heal(&mut self) -> Result<(), Failure> {
        tokio::time::sleep(FAULT).await;
        self.mark("the fault ends");
        self.lab.run(&["heal"]).await
    }

    /// Two balancers that both serve are the subject: without them it shows nothing.
    async fn split_balancers(&mut self) -> Result<(), Failure> {
        self.mark("the balancers cannot reach each other");
        self.lab.run(&["cut", "balancer-1", "balancer-2"]).await?;
        let until = now() + FAULT;
        let mut masters = self.lab.masters().await;
        while masters.len() < Host::BALANCERS.len() && now() < until {
            tokio::time::sleep(BREATH / 10).await;
            masters = self.lab.masters().await;
        }
        self.heal().await?;
        both_are_master(&masters)
    }

    async fn recreate_standby(&mut self) -> Result<(), Failure> {
        let master = self.master().await?;
        let standby = Host::BALANCERS.into_iter().find(|other| *other != master).expect("two");
        self.mark(format_args!("the interface of {standby} is deleted and created again"));
        self.lab.run(&["recreate", &standby.to_string()]).await?;
        tokio::time::sleep(FAULT).await;
        self.unplug(master).await
    }

    /// From the leader to a follower, the other way, and between followers.
    async fn cut_one_way(&mut self) -> Result<(), Failure> {
        let leader = self.leader().await?;
        let others: Vec<Host> = Host::NODES.into_iter().filter(|node| *node != leader).collect();
        let (from, to) = match self.round % 3 {
            0 => (leader, others[0]),
            1 => (others[0], leader),
            _ => (others[0], others[1]),
        };
        self.mark(format_args!("nothing from {from} reaches {to}"));
        self.lab.run(&["cut", "--one-way", &from.to_string(), &to.to_string()]).await?;
        self.heal().await
    }

    async fn restart(&mut self, host: Host) -> Result<(), Failure> {
        self.mark(format_args!("{host} drains"));
        self.lab.stop(host).await?;
        self.mark(format_args!("{host} is started"));
        self.lab.start(host).await
    }

    async fn move_leader(&mut self) -> Result<(), Failure> {
        hand_over(self.operator, &mut self.marks).await?;
        tokio::time::sleep(BREATH).await;
        Ok(())
    }

    /// Followers, then the leader; the standby, then the active: as in a rolling upgrade.
    async fn restart_all(&mut self) -> Result<(), Failure> {
        let leader = self.leader().await?;
        let master = self.master().await?;
        let nodes = Host::NODES.into_iter().filter(|node| *node != leader).chain([leader]);
        let balancers =
            Host::BALANCERS.into_iter().filter(|balancer| *balancer != master).chain([master]);
        for host in nodes.chain(balancers) {
            if let Host::Node(node) = host {
                until_may_stop(self.operator, node.into(), WHOLE_MAX).await?;
            }
            self.restart(host).await?;
            self.whole("before the next is restarted").await?;
        }
        Ok(())
    }

    /// Judged from the return: before it nobody can be served.
    async fn lose_quorum(&mut self) -> Result<Moment, Failure> {
        let leader = self.leader().await?;
        let follower = self.follower().await?;
        for host in [leader, follower] {
            self.mark(format_args!("{host} gets SIGKILL"));
            self.lab.signal(host, "KILL").await?;
        }
        tokio::time::sleep(FAULT).await;
        let back = now();
        self.mark("both are started");
        for host in [leader, follower] {
            self.lab.start(host).await?;
        }
        self.served(back).await?;
        self.mark("it serves");
        Ok(back)
    }

    async fn move_clock(&mut self) -> Result<(), Failure> {
        let node = Host::NODES[self.round % Host::NODES.len()].to_string();
        for (seconds, how) in
            [("3600", "an hour ahead"), ("-3600", "an hour behind"), ("0", "right")]
        {
            self.mark(format_args!("{node}'s clock is {how}"));
            self.lab.run(&["clock", &node, seconds]).await?;
            tokio::time::sleep(FAULT).await;
        }
        Ok(())
    }

    async fn slow_disks(&mut self) -> Result<(), Failure> {
        for (millis, how, lasts) in [("1500", "take 1.5 s", 3 * FAULT), ("0", "are fast", FAULT)] {
            self.mark(format_args!("all syncs {how}"));
            for node in Host::NODES {
                self.lab.run(&["slow", &node.to_string(), millis]).await?;
            }
            tokio::time::sleep(lasts).await;
        }
        Ok(())
    }

    /// Judged from five seconds on, when the node must cost nothing any more.
    async fn starve(&mut self) -> Result<Moment, Failure> {
        let (node, judged_from) = (self.leader_or_follower().await?, now() + FAULT);
        self.mark(format_args!("{node} is starved of CPU"));
        self.lab.run(&["starve", &node.to_string(), "10"]).await?;
        self.mark(format_args!("{node} runs freely"));
        Ok(judged_from)
    }

    async fn leader_or_follower(&self) -> Result<Host, Failure> {
        if self.round.is_multiple_of(2) { self.leader().await } else { self.follower().await }
    }

    async fn fill_disk(&mut self) -> Result<(), Failure> {
        let node = self.leader_or_follower().await?;
        self.mark(format_args!("{node}'s disk is full"));
        self.lab.run(&["fill", &node.to_string()]).await?;
        tokio::time::sleep(FAULT).await;
        self.mark(format_args!("{node}'s disk has free space"));
        self.lab.run(&["empty", &node.to_string()]).await?;
        // A node that cannot write stops, unless it had nothing to write.
        if !self.lab.runs(node).await {
            self.mark(format_args!("{node} had stopped, and is started"));
            self.lab.start(node).await?;
        }
        Ok(())
    }

    async fn freeze_disk(&mut self, node: Host) -> Result<(), Failure> {
        self.mark(format_args!("{node}'s file system is frozen"));
        self.lab.run(&["freeze", &node.to_string()]).await?;
        let noticed = tokio::time::timeout(3 * FAULT, async {
            while !self.lab.reports_stall(node).await || self.lab.leader().await.is_none() {
                tokio::time::sleep(BREATH / 10).await;
            }
        });
        if noticed.await.is_err() {
            self.lab.run(&["thaw", &node.to_string()]).await?;
            let what = format!("{node} did not report its frozen disk, or no other node led");
            return Err(Failure::failed(what).next(LEFT_UP));
        }
        self.mark(format_args!("{node} is not ready, and another node leads"));
        self.heal().await
    }

    async fn leader(&self) -> Result<Host, Failure> {
        let nobody = || {
            Failure::failed("no node leads")
                .next("see with `trine cluster status` which nodes are up")
        };
        self.lab.leader().await.ok_or_else(nobody)
    }

    async fn follower(&self) -> Result<Host, Failure> {
        let leader = self.leader().await?;
        let followers: Vec<Host> = Host::NODES.into_iter().filter(|node| *node != leader).collect();
        Ok(followers[self.round % followers.len()])
    }

    async fn master(&self) -> Result<Host, Failure> {
        let nobody = || {
            Failure::failed("the virtual IP is not on exactly one balancer")
                .next("`deploy/lab/lab status` says who holds it")
        };
        self.lab.master().await.ok_or_else(nobody)
    }

    fn mark(&mut self, what: impl ToString) {
        self.marks.add(now(), what);
    }

    /// Waits until everything runs and agrees.
    async fn whole(&self, when: &str) -> Result<(), Failure> {
        let deadline = now() + WHOLE_MAX;
        while let Some(missing) = self.lab.unwell().await {
            if now() >= deadline {
                return Err(Failure::failed(format!(
                    "the lab is not healthy {when}, {} s later: {missing}",
                    WHOLE_MAX.as_secs()
                ))
                .next(LEFT_UP));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Waits until seats are granted and renewed again.
    async fn served(&self, from: Moment) -> Result<(), Failure> {
        let deadline = now() + WHOLE_MAX;
        let done = |kind| self.load.record.done_since(kind, from) >= SERVES;
        while !(done(Kind::Grant) && done(Kind::Renewal)) {
            if now() >= deadline {
                return Err(Failure::failed(format!(
                    "nothing is served, {} s later",
                    WHOLE_MAX.as_secs()
                ))
                .next(LEFT_UP));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }
}

fn both_are_master(masters: &[Host]) -> Result<(), Failure> {
    let missing = Host::BALANCERS.into_iter().find(|balancer| !masters.contains(balancer));
    missing.map_or(Ok(()), |balancer| {
        Err(Failure::failed(format!(
            "invalid run: {balancer} did not take the virtual IP while it was cut off from the other"
        ))
        .next(LEFT_UP))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brains_are_split_only_when_both_balancers_are_master() {
        let [one, other] = Host::BALANCERS;
        assert!(both_are_master(&[one, other]).is_ok());
        for too_few in [&[][..], &[one], &[other]] {
            assert!(both_are_master(too_few).is_err(), "{too_few:?}");
        }
    }
}

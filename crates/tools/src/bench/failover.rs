//! `trine bench failover`: the time from a leader's failure to the next grant.

use std::time::Duration;

use admin::call::Call;
use admin::connection::Connection;
use admin::context::Purpose;
use clap::{Args, ValueEnum};
use common::exit::Exit;
use common::failure::Failure;
use devcluster::PRODUCT;
use nix::sys::signal::Signal;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::plan::product_name;
use super::spawned::{ClusterArgs, START_MAX, Spawned};

/// Lets the balancers find the leader before the client connects.
const SETTLE: Duration = Duration::from_secs(1);
/// The age of the connection at the failure. A client waits longer on a new one.
const CONNECTED_FOR: Duration = Duration::from_secs(3);
/// Lets the signal take effect, so that the old leader cannot grant the seat.
const DELIVERY: Duration = Duration::from_millis(10);

/// Measure the time from a leader's failure to the next grant
///
/// Each failure is injected into a new temporary cluster. One client with default
/// settings is connected through a balancer and asks for a seat just after the failure.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine bench failover
  trine --json bench failover --leader frozen")]
pub(super) struct Failover {
    /// How the leader fails
    #[arg(long, value_name = "HOW", value_delimiter = ',', default_value = "killed,frozen")]
    leader: Vec<Fault>,
    /// Connect to the nodes instead of the balancers, the leader first
    #[arg(long)]
    direct: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum Fault {
    /// SIGKILL: its host refuses connections
    Killed,
    /// SIGSTOP: it answers nothing, like a dead virtual machine
    Frozen,
}

#[derive(Serialize)]
struct Report {
    products: u32,
    runs: Vec<Run>,
}

#[derive(Serialize)]
struct Run {
    leader: Fault,
    next_grant_ms: u128,
    engine: String,
    data_in_memory: bool,
}

impl Failover {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let runtime = server::process::runtime()?;
        let runs = self.leader.iter().map(|fault| {
            let measure = async |spawned: &mut Spawned| self.measure(spawned, *fault).await;
            runtime.block_on(self.cluster.measure(call, 2, measure))
        });
        let report =
            Report { products: self.cluster.products, runs: runs.collect::<Result<_, _>>()? };
        call.console.result(&report, |page| {
            let rows = report.runs.iter().map(|run| {
                vec![
                    format!("{:?}", run.leader).to_lowercase(),
                    format!("{} ms", run.next_grant_ms),
                ]
            });
            page.table(&["leader", "next grant after"], rows);
        })?;
        Ok(Exit::Done)
    }

    async fn measure(&self, spawned: &mut Spawned, fault: Fault) -> Result<Run, Failure> {
        sleep(SETTLE).await;
        let cluster = &mut spawned.cluster;
        let (leader, _) = cluster.leader(START_MAX).await?;
        let mut target = cluster.target(Purpose::Application);
        if self.direct {
            target.hosts = target.nodes.clone();
            target.hosts.sort_by_key(|node| node.port() != cluster.ports().client(leader));
        }
        let connection = Connection::to(target).await?;
        let product = product_name(PRODUCT, self.cluster.products - 1);
        let acquire = async || {
            let granted = connection.client.acquire(&product).send().await;
            granted.map(|seat| seat.detach()).map_err(|error| connection.not_acquired(&error))
        };
        acquire().await?;
        // The failure falls anywhere between two heartbeats and two probes.
        sleep(CONNECTED_FOR + Duration::from_millis((connection.client.mint().0 % 200) as u64))
            .await;

        let signal = match fault {
            Fault::Killed => Signal::SIGKILL,
            Fault::Frozen => Signal::SIGSTOP,
        };
        let failed = Instant::now();
        for process in cluster.running().filter(|process| process.server() == leader) {
            process.signal(signal).map_err(Failure::failed)?;
        }
        sleep(DELIVERY).await;
        let granted = acquire().await;
        let next_grant_ms = failed.elapsed().as_millis();
        cluster.kill(leader).await?;
        granted?;
        let (engine, data_in_memory) = (spawned.engine().to_owned(), spawned.is_in_memory());
        Ok(Run { leader: fault, next_grant_ms, engine, data_in_memory })
    }
}

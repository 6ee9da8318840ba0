//! `trine bench site`: thousands of connected clients keep their seats through two failures.

mod handshakes;
mod report;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use admin::call::Call;
use admin::context::Purpose;
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use devcluster::{DevCluster, PRODUCT, Server};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use trine_client::clock::{BootClock, Clock};
use trine_client::{Client, Options, Seat, Standing};

use self::handshakes::Handshakes;
use self::report::{Phase, Report, Usage};
use super::cost::Reading;
use super::plan::product_name;
use super::spawned::{ClusterArgs, START_MAX, Spawned};
use super::workstations::{Workstations, require_open_files};

/// How long a renewal is waited for.
const PHASE_MAX: Duration = Duration::from_secs(50);
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The first host of every client.
const BALANCER: Server = Server::Balancer(1);
/// `RestartSec` of the balancer's systemd unit.
const RESTART_AFTER: Duration = Duration::from_secs(1);

/// Simulate a large site through a leader failure and a balancer failure
///
/// Starts a temporary cluster. Servers and clients have default settings. Each client has its own loopback
/// address and TLS connection, and holds one seat with the default TTL. All clients
/// arrive at once. Then the leader is killed. Then a balancer is killed, and restarted
/// a second later. After each failure, every client must reconnect and renew in time.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine bench site
  trine bench site --proofs --products 1000
  trine --json bench site --clients 2000 --secs 5

Exits with code 1 if a call failed, a seat was lost, or the load caused an election; the
result is still printed. See docs/operate/sizing.md.")]
pub(super) struct Site {
    /// Number of clients, up to the servers' default connection limit
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    clients: u32,
    /// How long the seats are held before the first failure, to measure what they cost
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=3_600))]
    secs: u32,
    /// Request and verify a proof for each grant and renewal
    #[arg(long)]
    proofs: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Site {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        require_open_files(self.clients)?;
        let measure = async |spawned: &mut Spawned| self.measure(call, spawned).await;
        let measuring = self.cluster.measure(call, self.clients, measure);
        // This runtime polls tasks in order. Under load, the multi-threaded one leaves one of its
        // queues waiting for many seconds, and no workstation starves another like that.
        let runtime = Builder::new_current_thread().enable_all().build();
        let report = runtime.map_err(Failure::failed)?.block_on(measuring)?;
        call.console.result(&report, |page| report.show(page))?;
        report.verdict()
    }

    async fn measure(&self, call: &Call, spawned: &mut Spawned) -> Result<Report, Failure> {
        let say = |what: &str| call.console.progress(what);
        let tellers = spawned.tellers();
        let workstations = Workstations::new(&spawned.target(Purpose::Application))?;
        let root = self.proofs.then(|| spawned.vendor_root()).transpose()?;
        let mut clients = Vec::new();
        for number in 0..self.clients {
            let options = workstations.options(number);
            let options = root.clone().into_iter().fold(options, Options::vendor_root);
            let client = Client::connect(options).await.map_err(Failure::failed)?;
            clients.push((client, product_name(PRODUCT, number % self.cluster.products)));
        }
        // The balancers learn of the leader at their next probe.
        sleep(RESTART_AFTER).await;
        let (_, first_term) = spawned.cluster.leader(START_MAX).await?;
        let empty = Reading::of(&tellers).await;
        let mut counted = Handshakes::read(&spawned.cluster).await?;
        let mut count = async |phase: Phase, cluster: &DevCluster| -> Result<_, Failure> {
            let earlier = std::mem::replace(&mut counted, Handshakes::read(cluster).await?);
            Ok(phase.with_handshakes(counted.per_client(&earlier, self.clients)))
        };

        say(&format!("{} clients arrive", self.clients));
        let lost = Arc::new(AtomicUsize::new(0));
        let (arrival, seats) = arrive(clients, &lost).await;

        say(&format!("They hold their seats for {} s", self.secs));
        let (seated, began) = (Reading::of(&tellers).await, Instant::now());
        sleep(Duration::from_secs(self.secs.into())).await;
        let cost = seated.until(Reading::of(&tellers).await, &tellers).ok();
        let usage = Usage::of(&empty, cost, began.elapsed());

        let cluster = &mut spawned.cluster;
        let arrival = count(arrival, cluster).await?;
        let (leader, term) = cluster.leader(START_MAX).await?;
        say(&format!("The leader, {leader}, is killed"));
        cluster.kill(leader).await?;
        let (failover, next) =
            tokio::join!(until_renewed("leader-killed", &seats), cluster.leader(START_MAX));
        let (_, next_term) = next?;
        let failover = count(failover, cluster).await?;

        say(&format!("{BALANCER} is killed"));
        cluster.kill(BALANCER).await?;
        let restart = async {
            sleep(RESTART_AFTER).await;
            cluster.start(BALANCER)
        };
        let (reconnect, restarted) =
            tokio::join!(until_renewed("balancer-killed", &seats), restart);
        restarted?;
        let reconnect = count(reconnect, cluster).await?;

        let (_, last_term) = cluster.leader(START_MAX).await?;
        let operator = cluster.operate().await?;
        let listed = operator.operator().list_licenses().await;
        let licenses = listed.map_err(|error| operator.unread(&error))?.licenses;
        let seats_held = licenses.iter().map(|license| license.seats_held).sum();
        let seats_lost = lost.load(Ordering::Relaxed);
        // The cluster is about to be removed, so nothing is released.
        seats.into_iter().for_each(|seat| _ = seat.detach());
        Ok(Report {
            clients: self.clients,
            products: self.cluster.products,
            proofs: self.proofs,
            engine: spawned.engine().to_owned(),
            phases: [arrival, failover, reconnect],
            usage,
            seats_held,
            seats_lost,
            further_elections: (term - first_term) + (last_term - next_term),
        })
    }
}

/// Lets all clients acquire a seat at once. Counts in `lost` each that is ever told to stop.
async fn arrive(clients: Vec<(Client, String)>, lost: &Arc<AtomicUsize>) -> (Phase, Vec<Seat>) {
    let began = Instant::now();
    let acquire = |(client, product): (Client, String)| {
        let lost = Arc::clone(lost);
        async move {
            let seat = client.acquire(&product).send().await;
            if let Ok(mut standing) = seat.as_ref().map(Seat::watch) {
                tokio::spawn(async move {
                    drop(standing.wait_for(|it| !it.is_usable()).await);
                    lost.fetch_add(1, Ordering::Relaxed);
                });
            }
            (seat, began.elapsed())
        }
    };
    let (mut seats, mut times, mut errors) = (Vec::new(), Vec::new(), Vec::new());
    for (seat, took) in clients.into_iter().map(acquire).collect::<JoinSet<_>>().join_all().await {
        times.push(took);
        match seat {
            Ok(seat) => seats.push(seat),
            Err(error) => errors.push(error.to_string()),
        }
    }
    (Phase::new("arrival", times, errors), seats)
}

/// Waits until the client library has renewed every seat with a request sent from now on.
async fn until_renewed(name: &'static str, seats: &[Seat]) -> Phase {
    let began = BootClock.now();
    let (mut waiting, mut times) = (Vec::from_iter(seats), Vec::new());
    let may_renew = |seat: &&Seat| !matches!(seat.standing(), Standing::Lost(_));
    while waiting.iter().any(may_renew) && BootClock.now().since(began) < PHASE_MAX {
        sleep(LOOK_EVERY).await;
        waiting.retain(|seat| seat.hold().start() < began);
        times.resize(seats.len() - waiting.len(), BootClock.now().since(began));
    }
    Phase::new(name, times, vec!["a seat was not renewed".to_owned(); waiting.len()])
}

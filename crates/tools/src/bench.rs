//! `trine bench`: how many seats a second, how soon, and at what cost.

mod accounts;
mod cost;
mod crowd;
mod expiry;
mod failover;
mod machines;
mod pace;
mod plan;
mod policy;
mod report;
mod rest;
mod shift;
mod site;
mod spawned;
mod tally;
mod worker;
mod workstations;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use admin::call::Call;
use admin::connection::interrupted;
use admin::context::{Purpose, Target};
use admin::report::seats;
use clap::{Args, Subcommand};
use common::dates::show_date;
use common::exit::Exit;
use common::failure::Failure;
use devcluster::PRODUCT;
use tokio_util::sync::CancellationToken;
use trine_client::{Endpoint, Ticket};

use self::accounts::Accounts;
use self::cost::{Cost, Reading, Teller};
use self::crowd::Crowd;
use self::plan::{Mode, Step};
use self::report::{Report, Run};
use self::shift::Shift;
use self::spawned::Spawned;
use self::tally::Tally;
use self::workstations::Workstations;

/// Measure a cluster's throughput and latency
///
/// Each step runs twice: at full load for throughput and cost, then at half that rate
/// for latency. With --rate, it runs once at that rate. `contended` runs only at full
/// load, because no client would wait at half.
///
/// At a fixed rate, latency is measured from each operation's scheduled time, so a
/// server stall is counted in full. Operations still unsent at the end (`never begun`)
/// count with their delay so far. Failed operations count as the slowest. Refused
/// operations have no latency. All three are also reported separately.
///
/// The clients run in this process and use the client library. Up to 256 clients get a
/// connection each; more share connections. Use --connections for more, or to model
/// threads that share one. All seats are released afterwards.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  trine bench --spawn                             start a temporary local cluster
  trine bench --spawn pair renew --clients 64 --secs 10
  trine bench --spawn --single                    the same for `trine serve`
  trine bench --spawn --alone pair rest           compare unary gRPC with REST
  trine bench --spawn expire --leases 20000 --clients 16
  trine bench --spawn --dir /var/lib              keep its data on this disk
  trine bench site                                10,000 clients through two failures
  trine bench failover                            the time to replace a leader
  trine bench --product cad-pro --clients 1,16    measure a running cluster
  trine bench --product cad-pro --rate 500        a fixed 500 operations per second
  trine bench --product cad-pro --server 10.0.0.1:22452,10.0.0.2:22452,10.0.0.3:22452
  trine --json bench --spawn | jq '.runs[] | {mode, clients, per_second, latency_us}'

With --spawn, or --server for each server, the result includes the cost per operation:
server CPU time, memory and log syncs. Work for other clients during the run is included.
With --spawn, clients and servers share one machine, so the cost figures are more
meaningful than the throughput.

Exits with code 1 if an operation failed or its outcome is unknown; the result is still
printed. Ctrl-C prints partial results and exits with code 130.
For a comparison with semaphores on etcd and Redis, see docs/reference/performance.md."
)]
pub struct Bench {
    #[command(subcommand)]
    scenario: Option<Scenario>,
    /// Workloads to measure, in order
    #[arg(value_name = "MODE", default_value = "pair")]
    modes: Vec<Mode>,
    /// Measure a temporary cluster: five local processes with TLS, removed afterwards
    #[arg(long)]
    spawn: bool,
    /// With --spawn: measure a single server (`trine serve`) instead
    #[arg(long, requires = "spawn", conflicts_with = "engine")]
    single: bool,
    /// The product whose seats are taken [default: demo]
    #[arg(long, conflicts_with = "spawn", value_parser = common::text::product_name)]
    product: Option<String>,
    /// Health listeners of the nodes and balancers, used to measure the cost per operation
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with = "spawn")]
    server: Vec<Endpoint>,
    /// Concurrent clients; a list runs once per value [default: 1,16,64,256,1024 with --spawn, else
    /// 1,16]
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: Vec<u32>,
    /// Connections shared by the clients [default: one each, 256 at most]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    connections: Option<u32>,
    /// Duration of each measurement, in seconds
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=3_600))]
    secs: u32,
    /// Warm-up before each measurement, in seconds; clients connect during it
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=600))]
    warmup: u32,
    /// Total operations per second [default: the maximum, then half of it]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: Option<u32>,
    /// Measure once, with each client at full speed; this understates latency when a server stalls
    #[arg(long, conflicts_with = "rate")]
    closed_loop: bool,
    /// Leases that `renew` keeps alive [default: one each] or `expire` abandons [default: 10000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    leases: Option<u32>,
    /// Acquire as user-0 on host-0, user-1 on host-1 and so on, cycling through this many
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    users: Option<u32>,
    /// Use unary calls, as plain gRPC clients do, instead of one stream per connection
    #[arg(long)]
    alone: bool,
    /// With --spawn: request and verify a proof for each grant and renewal
    #[arg(long, requires = "spawn")]
    proofs: bool,
    /// With --spawn and `pair`: license this many products; each client keeps to one of them
    #[arg(long, value_name = "N", requires = "spawn", value_parser = plan::products_parser())]
    products: Option<u32>,
    /// With --spawn and `pair`: create this many accounts, each with a license and three tokens;
    /// each connection keeps to one of them
    #[arg(long, value_name = "N", requires = "spawn", conflicts_with = "products", value_parser = clap::value_parser!(u32).range(1..100_000))]
    accounts: Option<u32>,
    /// With --spawn: join this many machines; the connections use their credentials
    #[arg(long, value_name = "N", requires = "spawn", conflicts_with = "accounts", value_parser = clap::value_parser!(u32).range(1..=250_000))]
    machines: Option<u32>,
    /// Do not ask for confirmation; implied by --spawn
    #[arg(long)]
    yes: bool,
    /// With --spawn: first apply a site policy with this many rules, 50,000 users and idle timeouts
    #[arg(long, value_name = "N", requires = "spawn", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    policy_rules: Option<u32>,
    /// With --spawn: parent directory for the cluster's data [default: the temporary directory]
    #[arg(long, value_name = "DIR", requires = "spawn")]
    dir: Option<PathBuf>,
    /// With --spawn: the storage engine, embedded, or rocksdb in builds that have it
    #[arg(long, requires = "spawn", value_parser = devcluster::engine)]
    engine: Option<String>,
}

/// Measurements that inject failures, each into a cluster of its own.
#[derive(Debug, Subcommand)]
enum Scenario {
    Site(site::Site),
    Failover(failover::Failover),
}

/// The most connections unless `--connections` is given.
const CONNECTIONS_DEFAULT: u32 = 256;

/// How often a person is told how long a stretch of work still takes.
const TOLD_EVERY: Duration = Duration::from_secs(10);

/// Clients where a cluster of our own has as many seats as it takes.
const CLIENTS_SPAWNED: [u32; 5] = [1, 16, 64, 256, 1_024];
/// Clients where others may want the seats.
const CLIENTS_SHARED: [u32; 2] = [1, 16];

impl Bench {
    /// Runs the benchmark.
    pub fn run(self, call: &Call) -> Result<Exit, Failure> {
        if self.scenario.is_some() && (call.global.host.is_some() || call.global.context.is_some())
        {
            return Err(Failure::usage(
                "this benchmark kills servers, so it starts its own cluster",
            )
            .next("leave out --host and --context; to test your cluster, see `trine drill`"));
        }
        match self.scenario {
            Some(Scenario::Site(site)) => return site.run(call),
            Some(Scenario::Failover(failover)) => return failover.run(call),
            None => {}
        }
        if self.spawn && (call.global.host.is_some() || call.global.context.is_some()) {
            return Err(Failure::usage(
                "--spawn starts its own cluster, but another cluster is specified",
            )
            .next("leave out --spawn, or --host and --context"));
        }
        if self.modes.contains(&Mode::Rest) && (self.proofs || self.users.is_some()) {
            return Err(Failure::usage("the mode rest supports neither --proofs nor --users"));
        }
        if self.modes.contains(&Mode::Consume) && !self.spawn {
            return Err(Failure::usage("the mode consume uses up units, so it needs --spawn"));
        }
        if self.products.or(self.accounts).is_some()
            && self.modes.iter().any(|mode| *mode != Mode::Pair)
        {
            return Err(Failure::usage("--products and --accounts are for the mode pair"));
        }
        let has_leases = |mode: &Mode| matches!(mode, Mode::Renew | Mode::Expire);
        if self.leases.is_some() && !self.modes.iter().any(has_leases) {
            return Err(Failure::usage("--leases is for the modes renew and expire"));
        }
        let most = self.clients.iter().max().copied().unwrap_or(1);
        if self.modes.contains(&Mode::Renew) && self.leases.is_some_and(|leases| leases < most) {
            let why = format!("{most} clients need at least one lease each");
            return Err(Failure::usage(why).next("raise --leases or lower --clients"));
        }
        // Asked before signals are caught, so that Ctrl-C ends the question.
        let running = (!self.spawn).then(|| self.running(call)).transpose()?;
        server::process::runtime()?.block_on(async {
            let stop = CancellationToken::new();
            tokio::select! {
                // Signals are caught before anything is made that would have to be removed.
                biased;
                ended = self.interrupted_twice(call, &stop) => Err(ended),
                measured = self.measure(call, &stop, running) => measured,
            }
        })
    }

    /// The first signal lets everybody finish and give back; the second does not wait.
    async fn interrupted_twice(&self, call: &Call, stop: &CancellationToken) -> Failure {
        if let Err(failure) = interrupted().await {
            return failure;
        }
        call.console.progress("Stopping: releasing the clients' seats");
        stop.cancel();
        let left = if self.spawn {
            "interrupted; the temporary cluster was removed"
        } else {
            "interrupted; unreleased seats will expire, most within two minutes"
        };
        match interrupted().await {
            Ok(signal) => Failure::signalled(signal, left),
            Err(failure) => failure,
        }
    }

    async fn measure(
        &self,
        call: &Call,
        stop: &CancellationToken,
        running: Option<Target>,
    ) -> Result<Exit, Failure> {
        let steps = self.steps();
        if let Some(application) = running {
            let operator = || Target::resolve(&call.global, Purpose::Operator);
            let tellers = self.tellers().await?;
            let ground = Ground { application, operator: &operator, spawned: None, tellers };
            let report = self.measure_on(call, stop, ground, &steps).await?;
            return tell(call, &report);
        }
        let mut cluster =
            Spawned::prepare(self.dir.as_deref(), self.single, self.engine.clone(), call)?;
        let measured = async {
            let starting = cluster.start(&steps, call.console);
            let Some(started) = stop.run_until_cancelled(starting).await else {
                return Err(Failure::signalled(2, "interrupted before anything was measured"));
            };
            started?;
            if let Some(rules) = self.policy_rules {
                policy::apply(cluster.target(Purpose::Operator), rules, &steps).await?;
            }
            let operator = || Ok(cluster.target(Purpose::Operator));
            let application = cluster.target(Purpose::Application);
            let (spawned, tellers) = (Some(&cluster), cluster.tellers());
            let ground = Ground { application, operator: &operator, spawned, tellers };
            self.measure_on(call, stop, ground, &steps).await
        };
        let measured = measured.await;
        let report = cluster.end(measured, call.console).await?;
        tell(call, &report)
    }

    /// The servers that --server names; each once, or its syncs would count twice.
    async fn tellers(&self) -> Result<Vec<Teller>, Failure> {
        let mut tellers: Vec<Teller> = Vec::new();
        for health in &self.server {
            if tellers.iter().all(|known| known.health != *health) {
                let teller = Teller { name: health.to_string(), health: health.clone() };
                teller.see_that_it_tells().await?;
                tellers.push(teller);
            }
        }
        Ok(tellers)
    }

    /// The cluster that is measured, if whoever runs it agrees.
    fn running(&self, call: &Call) -> Result<Target, Failure> {
        let target = Target::resolve(&call.global, Purpose::Application)
            .map_err(|failure| failure.or("measure a temporary cluster: `trine bench --spawn`"))?;
        self.consent(call, &self.steps())?;
        Ok(target)
    }

    /// Others may want the seats that it takes.
    fn consent(&self, call: &Call, steps: &[Step]) -> Result<(), Failure> {
        let most = steps.iter().map(|step| step.need().seats()).max().unwrap_or(0);
        let product = steps.first().map_or(PRODUCT, |step| step.product.as_str());
        if self.yes {
            return Ok(());
        }
        let question = format!(
            "Up to {} of {product} are taken during the benchmark and released afterwards; \
             applications may be refused meanwhile, and `trine usage` lists each. Continue?",
            seats(most.into())
        );
        call.console.confirm(&question, "add --yes, or measure a temporary cluster: --spawn")
    }

    /// One step for each mode and number of clients.
    fn steps(&self) -> Vec<Step> {
        let clients = match (&self.clients[..], self.spawn) {
            ([], true) => &CLIENTS_SPAWNED[..],
            ([], false) => &CLIENTS_SHARED[..],
            (chosen, _) => chosen,
        };
        let each = |mode: &Mode| {
            let (mode, product) = (*mode, self.product.as_deref().unwrap_or(PRODUCT));
            clients.iter().map(move |clients| {
                let products = self.products.unwrap_or(1);
                let step = Step { products, ..Step::new(mode, *clients, self.leases, product) };
                if self.spawn { step.with_own_pool() } else { step }
            })
        };
        self.modes.iter().flat_map(each).collect()
    }

    async fn measure_on(
        &self,
        call: &Call,
        stop: &CancellationToken,
        ground: Ground<'_>,
        steps: &[Step],
    ) -> Result<Report, Failure> {
        let began = (call.world.monotonic)();
        let say = |what: String| {
            let elapsed = (call.world.monotonic)().duration_since(began);
            call.console.progress(format_args!("{:>5.1} s  {what}", elapsed.as_secs_f32()));
        };
        let most = steps.iter().map(|step| step.clients).max().unwrap_or(1);
        let connections = self.connections.unwrap_or(CONNECTIONS_DEFAULT).min(most);
        workstations::require_open_files(connections)?;
        let idle =
            if self.single { Some(cost::idle_memory(&ground.tellers[0]).await?) } else { None };
        let root = ground.spawned.filter(|_| self.proofs).map(Spawned::vendor_root).transpose()?;
        let mut accounts = None;
        if let Some((spawned, count)) = ground.spawned.zip(self.accounts) {
            let creating = Accounts::create(spawned, count, most, call.console);
            accounts = stop.run_until_cancelled(creating).await.transpose()?;
        }
        let mut tokens = accounts.as_ref().map(|it| it.tokens(connections)).unwrap_or_default();
        if let Some((spawned, count)) = ground.spawned.zip(self.machines) {
            call.console.progress(format_args!("Joining {count} machines"));
            let joining = machines::join(spawned, count, connections);
            tokens = stop.run_until_cancelled(joining).await.transpose()?.unwrap_or_default();
        }
        let hosts = ground.spawned.map(|_| Workstations::with_tokens(&ground.application, tokens));
        let hosts = hosts.transpose()?;
        let crowd =
            Crowd::gather(&ground.application, hosts, connections, self.alone, root, stop).await?;
        let crowd = crowd.with_users(self.users);
        let crowd = if self.modes.contains(&Mode::Rest) { crowd.with_rest()? } else { crowd };
        let mut report = Report {
            version: env!("CARGO_PKG_VERSION"),
            began: show_date(call.world.wall_time()),
            secs: self.secs,
            warmup_secs: self.warmup,
            connections,
            calls_alone: self.alone,
            products: self.products.unwrap_or(1),
            accounts: self.accounts,
            account_memory_bytes: accounts.and_then(|it| it.memory_bytes_each),
            proofs: self.proofs,
            engine: ground.spawned.map(|cluster| cluster.engine().to_owned()),
            data_in_memory: ground.spawned.is_some_and(Spawned::is_in_memory),
            policy_rules: self.policy_rules.unwrap_or(0),
            idle_memory_bytes: idle,
            interrupted: false,
            runs: Vec::new(),
        };
        // A cluster of its own is licensed for these steps, and nobody else takes its
        // seats. Its clients connect while they warm up.
        let mut failed = None;
        if ground.spawned.is_none() {
            say("checking that enough seats are free".to_owned());
            failed = crowd.see_that_seats_suffice(steps).await.err();
        }
        for step in steps {
            if stop.is_cancelled() || failed.is_some() {
                break;
            }
            say(format!("{step}"));
            let bench =
                Measuring { bench: self, call, ground: &ground, crowd: &crowd, stop, say: &say };
            match bench.play(step).await {
                // Ctrl-C may come before anything is counted.
                Ok(runs) => report.runs.extend(runs.into_iter().filter(|run| run.seconds > 0.0)),
                Err(failure) => failed = Some(failure),
            }
        }
        report.interrupted = stop.is_cancelled();
        crowd.settle(call.console).await;
        let Some(failure) = failed else { return Ok(report) };
        // What was measured before is not lost to what could not be.
        if !report.runs.is_empty() {
            call.console.result(&report, |page| report.show(page))?;
        }
        Err(failure)
    }
}

/// What is measured: some cluster, or our own.
struct Ground<'a> {
    application: Target,
    /// Asked for only where an operator is needed.
    operator: &'a dyn Fn() -> Result<Target, Failure>,
    spawned: Option<&'a Spawned>,
    /// Servers that are asked what they use.
    tellers: Vec<Teller>,
}

/// All that a step needs.
struct Measuring<'a> {
    bench: &'a Bench,
    call: &'a Call,
    ground: &'a Ground<'a>,
    crowd: &'a Crowd,
    stop: &'a CancellationToken,
    /// Tells a person how far it is.
    say: &'a dyn Fn(String),
}

impl Measuring<'_> {
    async fn play(&self, step: &Step) -> Result<Vec<Run>, Failure> {
        if step.mode == Mode::Expire {
            return self.expire(step).await;
        }
        if step.leases > step.clients {
            (self.say)(format!("  taking {} first", seats(step.leases.into())));
        }
        let held = self.crowd.take(&step.product, step.leases).await?;
        Ok(vec![self.work(step, held, step.mode.name()).await?])
    }

    /// Lets the clients of `step` work, as fast as they can and then at a pace that they
    /// can keep, or at the rate that was asked for. Gives back what they `held`.
    async fn work(
        &self,
        step: &Step,
        held: Vec<Ticket>,
        what: &'static str,
    ) -> Result<Run, Failure> {
        let (tally, cost, mut held) = self.one_shift(step, held, self.bench.rate).await?;
        let mut run = Run::new(what, step, self.bench.rate, tally, cost);
        // With fewer operations there would be seats for all.
        let is_crowded = step.mode == Mode::Contended;
        let once = self.bench.closed_loop || is_crowded || self.stop.is_cancelled();
        if let Some(rate) = run.steady_rate().filter(|_| !once) {
            (self.say)(format!("  latency at {rate} a second"));
            let (tally, _, still_held) = self.one_shift(step, held, Some(rate)).await?;
            run.take_latency(rate, tally);
            held = still_held;
        }
        self.crowd.give_back(held).await;
        Ok(run)
    }

    /// One stretch of work: what came of it, what it cost, and what the clients still hold.
    async fn one_shift(
        &self,
        step: &Step,
        held: Vec<Ticket>,
        rate: Option<u32>,
    ) -> Result<(Tally, Option<Cost>, Vec<Ticket>), Failure> {
        let from = self.now() + Duration::from_secs(self.bench.warmup.into());
        let mut shift = Shift::new(from, rate, self.call.world, self.stop)?;
        shift.begin(self.crowd.workers(step, held));
        let used_before = self.sleep_and_weigh(from).await;
        let to = from + Duration::from_secs(self.bench.secs.into());
        let cost = self.spent(used_before, to).await;
        let (tally, held) = shift.end().await?;
        Ok((tally, cost, held))
    }

    /// What the servers have used when it is `at`, or Ctrl-C came.
    async fn sleep_and_weigh(&self, at: Instant) -> Reading {
        let sleeps = async {
            while self.now() + TOLD_EVERY < at {
                tokio::time::sleep(TOLD_EVERY).await;
                let left = at.saturating_duration_since(self.now()).as_secs_f32();
                (self.say)(format!("  {left:.0} s to go"));
            }
            tokio::time::sleep_until(at.into()).await;
        };
        self.stop.run_until_cancelled(sleeps).await;
        Reading::of(&self.ground.tellers).await
    }

    /// What the servers used from `before` until it is `at`; `None` where that is not known.
    async fn spent(&self, before: Reading, at: Instant) -> Option<Cost> {
        let tellers = &self.ground.tellers;
        let after = self.sleep_and_weigh(at).await;
        if tellers.is_empty() {
            return None;
        }
        let silent = |name| {
            (self.say)(format!("  {name} did not respond or restarted, so no cost is reported"));
        };
        before.until(after, tellers).map_err(silent).ok()
    }

    fn now(&self) -> Instant {
        (self.call.world.monotonic)()
    }
}

/// Prints what was measured, and judges whether it may be believed.
fn tell(call: &Call, report: &Report) -> Result<Exit, Failure> {
    if report.interrupted && report.runs.is_empty() {
        return Err(Failure::signalled(2, "interrupted before anything was measured"));
    }
    call.console.result(report, |page| report.show(page))?;
    if report.interrupted {
        return Err(Failure::signalled(2, "interrupted; the results are partial"));
    }
    match report.troubles() {
        0 => Ok(Exit::Done),
        troubles => Err(Failure::failed(format!(
            "operations that failed or have an unknown outcome: {troubles}; see the result"
        ))),
    }
}

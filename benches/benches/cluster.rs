//! A cluster with almost a million leases: what a seat takes while its nodes write them down,
//! and how soon it serves again, all of it from standing still, and one node beside two that
//! run. Each beside the goal.
//!
//! Real processes, disks and TLS, as `trine up` starts them.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use admin::authority;
use admin::connection::Connection;
use admin::context::{Credential, Pair, Purpose, Target};
use admin::world::World;
use clap::Parser;
use common::failure::Failure;
use common::files::Existing;
use devcluster::{DevCluster, Plan, Ports, Server, health};
use futures_util::{StreamExt as _, stream};
use hdrhistogram::Histogram;
use ledger::limits::SUBJECT_SEATS_MAX;
use license::terms::Terms;
use tokio::time::Instant;

/// As many as one license can have.
const SEATS: u32 = Terms::SEATS_MAX;
/// Identities that hold them: the ledger gives none more than `SUBJECT_SEATS_MAX`.
const HOLDERS: u32 = SEATS / SUBJECT_SEATS_MAX;
/// Seats that each holds. The rest stay free, to show that the cluster grants again.
const HELD: u32 = SUBJECT_SEATS_MAX - 1_000;
/// Calls under way at once while the seats are taken.
const AT_ONCE: usize = 64;
/// Longer than the bench runs, so that no lease ends meanwhile.
const TTL: Duration = Duration::from_hours(24);
const PRODUCT: &str = "demo";

/// Starts of each kind.
const TIMES: usize = 5;
/// When the bench gives up on a start.
const START_MAX: Duration = Duration::from_mins(2);
/// For the slowest of them.
const GOAL: Duration = Duration::from_secs(3);

/// Measure what a million leases cost a cluster
#[derive(Debug, Parser)]
struct Args {
    /// The program that is measured [default: trine in the target directory, optimized]
    #[arg(long)]
    trine: Option<PathBuf>,
    /// Storage engine: embedded, or rocksdb where this bench and the program are built with it
    #[arg(long, default_value = "embedded", value_parser = devcluster::engine)]
    engine: String,
    /// Given by Cargo
    #[arg(long, hide = true)]
    bench: bool,
    /// Given by Cargo's tests, which have nothing to see here
    #[arg(long, hide = true)]
    test: bool,
}

#[tokio::main]
async fn main() -> ExitCode {
    let args = Args::parse();
    if args.test {
        return ExitCode::SUCCESS;
    }
    match measure(args).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            ExitCode::FAILURE
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the process's clocks, handed to the cluster")]
const WORLD: World = World { wall: std::time::SystemTime::now, monotonic: std::time::Instant::now };

async fn measure(args: Args) -> Result<(), Failure> {
    let named = args.trine.is_some();
    let program = args.trine.unwrap_or_else(beside_this);
    if !program.is_file() && !named {
        // The other benches need no program, and are to go on.
        eprintln!("SKIPPED cluster: it measures `trine`; build it with `cargo build --release`");
        return Ok(());
    }
    if !program.is_file() {
        return Err(Failure::usage(format!("there is no {}", program.display()))
            .next("build it with `cargo build --release`, or name it with --trine"));
    }
    let dir = tempfile::Builder::new().prefix("trine-bench-").tempdir().map_err(Failure::failed)?;
    let plan = Plan {
        dir: dir.path().join("cluster"),
        program,
        ports: Some(Ports::free()?),
        engine: Some(args.engine),
    };
    let mut cluster = DevCluster::prepare(plan, WORLD)?;
    cluster.bring_up(START_MAX).await?;
    cluster.ensure_license(PRODUCT, Some(SEATS), SEATS).await?;
    fill(&cluster).await?;
    println!("{} leases live, engine {}", HOLDERS * HELD, cluster.engine());
    let [written, quiet] = through_a_snapshot(&cluster).await?;
    took("a seat is taken while each node writes a snapshot", &written);
    took("as many when none does", &quiet);

    let mut whole = Vec::new();
    for _ in 0..TIMES {
        cluster.stop_all().await?;
        let began = Instant::now();
        cluster.start_all()?;
        a_seat(cluster.target(Purpose::Application)).await?;
        whole.push(began.elapsed());
    }
    report("all five servers, until a seat is taken", whole);

    let mut one = Vec::new();
    for lap in 0..TIMES {
        let node = Server::NODES[lap % Server::NODES.len()];
        cluster.stop(node).await?;
        let began = Instant::now();
        cluster.start(node)?;
        cluster.until_healthy(&[node], "/readyz", START_MAX).await?;
        one.push(began.elapsed());
    }
    report("one node beside two that run, until it is ready", one);
    cluster.stop_all().await
}

/// The program that Cargo built last, in `release/` beside this one's `release/deps/`.
fn beside_this() -> PathBuf {
    let here = std::env::current_exe().unwrap_or_default();
    here.ancestors().nth(2).unwrap_or(Path::new("")).join("trine")
}

/// Takes the seats, as so many identities.
async fn fill(cluster: &DevCluster) -> Result<(), Failure> {
    let dir = cluster.layout().pki();
    let authority = authority::open_authority(&dir)?;
    for holder in 1..=HOLDERS {
        let identity = pki::Identity::new(pki::Role::Application, &format!("holder-{holder}"));
        let identity = identity.map_err(Failure::usage)?;
        let day = authority::validity(&authority, 1, &WORLD);
        let stem =
            dir.join(authority::issue(&authority, &dir, &identity, &[], day, Existing::Keep)?);
        let pair = Pair { cert: stem.with_extension("pem"), key: stem.with_extension("key") };
        let target = Target {
            credential: Credential::Certificate(pair),
            ..cluster.target(Purpose::Application)
        };
        let connection = Connection::to(target).await?;
        let seats = (0..HELD).map(|_| connection.client.acquire(PRODUCT).ttl(TTL).send());
        let mut seats = stream::iter(seats).buffer_unordered(AT_ONCE);
        while let Some(seat) = seats.next().await {
            seat.map_err(|error| connection.not_acquired(&error))?.detach();
        }
        eprintln!("{} of {} leases", holder * HELD, HOLDERS * HELD);
    }
    Ok(())
}

/// Before a snapshot is seen to be whole, in which it was being written.
const WRITING: Duration = Duration::from_secs(2);

/// One client takes seats and gives them back, until each node has written all those leases
/// into another snapshot; then as many more as were taken while one was being written. How long
/// it took to take each of these.
async fn through_a_snapshot(cluster: &DevCluster) -> Result<[Histogram<u64>; 2], Failure> {
    // A busy node may be silent for a moment.
    let snapshot = async |node| {
        let page = health::get(cluster.ports().health(node), "/metrics").await?.body;
        health::metric(&page, "trine_raft_snapshot_index")
    };
    let connection = Connection::to(cluster.target(Purpose::Application)).await?;
    let turn = async || {
        let began = Instant::now();
        let seat = connection.client.acquire(PRODUCT).send().await;
        let took = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        seat.map(|_| (began, took)).map_err(|error| connection.not_acquired(&error))
    };
    let mut to_write = Vec::new();
    for node in Server::NODES {
        let last = snapshot(node).await;
        to_write.push((node, last.ok_or_else(|| Failure::failed("a node tells no figures"))?));
    }
    let [mut written, mut quiet] = [(); 2].map(|()| Histogram::new(3).expect("three digits"));
    let mut lately: VecDeque<(Instant, u64)> = VecDeque::new();
    while !to_write.is_empty() {
        for _ in 0..100 {
            lately.push_back(turn().await?);
        }
        while lately.front().is_some_and(|(began, _)| began.elapsed() > WRITING) {
            lately.pop_front();
        }
        for (node, last) in std::mem::take(&mut to_write) {
            match snapshot(node).await {
                Some(index) if index > last => {
                    lately.drain(..).for_each(|(_, took)| written += took);
                }
                _ => to_write.push((node, last)),
            }
        }
    }
    // Until what they cover is deleted.
    tokio::time::sleep(Duration::from_secs(5)).await;
    for _ in 0..written.len() {
        quiet += turn().await?.1;
    }
    connection.client.settle(START_MAX).await;
    Ok([written, quiet])
}

/// Takes a seat and gives it back, however long that takes.
async fn a_seat(target: Target) -> Result<(), Failure> {
    let connection = Connection::to(target).await?;
    let seat = connection.client.acquire(PRODUCT).patience(START_MAX).send().await;
    drop(seat.map_err(|error| connection.not_acquired(&error))?);
    connection.client.settle(START_MAX).await;
    Ok(())
}

fn took(what: &str, latencies: &Histogram<u64>) {
    let at = |quantile| latencies.value_at_quantile(quantile) as f64 / 1_000.0;
    let [median, high, worst] = [0.5, 0.99, 1.0].map(at);
    let taken = latencies.len();
    println!("{what}, {taken}: p50 {median:.1} ms, p99 {high:.1} ms, worst {worst:.1} ms");
}

fn report(what: &str, mut times: Vec<Duration>) {
    times.sort();
    let [least, median, most] = [0, times.len() / 2, times.len() - 1].map(|at| times[at]);
    let reached = if most <= GOAL { "reached" } else { "missed" };
    println!("{what}: {median:.1?} ({least:.1?} to {most:.1?}); goal {GOAL:?}: {reached}");
}

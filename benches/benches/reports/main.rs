//! A report's memory and time by period, and a real cluster's grant rate while reports run.

mod archive;

use std::path::PathBuf;
use std::time::Duration;

use admin::connection::Connection;
use admin::context::{Credential, Purpose};
use admin::world::World;
use archive::{Archive, DAYS, date};
use clap::Parser;
use common::failure::Failure;
use devcluster::{DevCluster, Plan, Ports};
use futures_util::future::try_join_all;
use ledger::command::Requester;
use ledger::name::Subject;
use reports::Query;
use tokio::process::Command;
use tokio::time::Instant;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[expect(clippy::disallowed_methods, reason = "the process's clocks, handed to the cluster")]
const WORLD: World = World { wall: std::time::SystemTime::now, monotonic: std::time::Instant::now };
const CLIENTS: u32 = 64;
const ROUNDS: u32 = 3;

/// Measure usage reports
#[derive(Debug, Parser)]
struct Args {
    /// Records to generate; ten million take about 800 MB in the temporary directory
    #[arg(long, default_value_t = 10_000_000)]
    records: u64,
    /// Length of each measurement of the grant rate
    #[arg(long, default_value_t = 6.0)]
    seconds: f64,
    /// The program that is measured [default: trine in the target directory]
    #[arg(long)]
    trine: Option<PathBuf>,
    /// Given by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
    #[arg(long, hide = true)]
    test: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let args = Args::parse();
    if args.test || !args.bench {
        return Ok(());
    }
    periods(args.records).await?;
    let beside = || Some(std::env::current_exe().ok()?.ancestors().nth(2)?.join("trine"));
    let Some(program) = args.trine.or_else(|| beside().filter(|path| path.is_file())) else {
        eprintln!("SKIPPED the grant rate: build `trine` with `cargo build --release`");
        return Ok(());
    };
    grants(program, Duration::from_secs_f64(args.seconds)).await
}

async fn periods(records: u64) -> Result<(), Failure> {
    let mut archive = Archive::generate(records);
    println!("{} generated records in {DAYS} days", archive.records);
    let groups = |_: &Subject, _: &Requester| vec!["everyone"];
    for days in [1, 10, 30, DAYS] {
        let (mut query, first) = (Query::default(), (DAYS - days) / 2);
        (query.from, query.to) = (Some(date(first)), Some(date(first + days)));
        let began = Instant::now();
        let report = reports::report(&mut archive, &query, &groups).await?;
        let seconds = began.elapsed().as_secs_f64();
        let granted: u64 = report.products.iter().map(|product| product.granted).sum();
        assert_eq!(granted, days * archive.grants_per_day);
        println!("{days:>4} days: {seconds:6.2} s, {:.3} s a day", seconds / days as f64);
    }
    let status = std::fs::read_to_string("/proc/self/status").map_err(Failure::failed)?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or_default();
    println!("peak memory: {} (target: under 204800 kB)", peak.trim());
    Ok(())
}

async fn grants(program: PathBuf, length: Duration) -> Result<(), Failure> {
    let home = tempfile::tempdir().map_err(Failure::failed)?;
    let (dir, ports) = (home.path().join("cluster"), Some(Ports::free()?));
    let plan = Plan { dir, program: program.clone(), ports, engine: None };
    let mut cluster = DevCluster::prepare(plan, WORLD)?;
    cluster.bring_up(Duration::from_mins(1)).await?;
    cluster.ensure_license("demo", Some(CLIENTS), CLIENTS).await?;
    let connection = Connection::to(cluster.target(Purpose::Application)).await?;

    let mut usage = Command::new(program);
    usage
        .args(["usage", "--by", "product"])
        .env_clear()
        .env("TRINE_CONTEXT", cluster.save_context()?);
    let (mut curl, operator) = (Command::new("curl"), cluster.target(Purpose::Operator));
    let Credential::Certificate(pair) = &operator.credential else {
        return Err(Failure::failed("the operator has no certificate"));
    };
    curl.args(["-fsS", "--noproxy", "*", "--json", "{}", "--cacert"]).arg(&operator.ca);
    curl.arg("--cert").arg(&pair.cert).arg("--key").arg(&pair.key);
    curl.arg(format!("https://{}/v1/reports/product-usage", operator.hosts[0]));

    // Fills the history.
    rate(&connection, length * 3).await?;
    let (mut alone, mut cases) = (0.0, [("trine usage", usage, 0.0), ("the API", curl, 0.0)]);
    for _ in 0..ROUNDS {
        alone += rate(&connection, length).await?;
        for (_, command, sum) in &mut cases {
            *sum += tokio::select! {
                rate = rate(&connection, length) => rate?,
                failure = repeat(command) => return Err(failure),
            };
        }
    }
    println!("grants without a report: {:.0} a second", alone / f64::from(ROUNDS));
    for (name, _, sum) in cases {
        println!("during reports by {name}: {:.2} of that (target: 0.80)", sum / alone);
    }
    cluster.stop_all().await
}

/// Runs a command again and again, until it fails.
async fn repeat(command: &mut Command) -> Failure {
    loop {
        match command.kill_on_drop(true).output().await {
            Ok(output) if output.status.success() => {}
            other => return Failure::failed(format!("{command:?}: {other:?}")),
        }
    }
}

/// Grants a second, each followed by its release.
async fn rate(connection: &Connection, length: Duration) -> Result<f64, Failure> {
    let began = Instant::now();
    let client = |_| async move {
        let mut grants = 0.0;
        while began.elapsed() < length {
            let seat = connection.client.acquire("demo").send().await.map_err(Failure::failed)?;
            seat.release().await.map_err(Failure::failed)?;
            grants += 1.0;
        }
        Ok::<f64, Failure>(grants)
    };
    let grants = try_join_all((0..CLIENTS).map(client)).await?;
    Ok(grants.iter().sum::<f64>() / began.elapsed().as_secs_f64())
}

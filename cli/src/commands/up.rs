//! `trine up`: a development cluster that stays until Ctrl-C.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::context::environment;
use admin::report;
use admin::terminal::{Console, Page, Tone};
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use devcluster::{Death, DevCluster, PRODUCT, Plan, Ports, Server, process};
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use super::{Call, console};

/// Start a development cluster, until Ctrl-C
///
/// Three nodes and two balancers as processes on this machine's loopback, with
/// certificates, a development vendor and a license for the product `demo`. Commands in
/// another terminal find it automatically. Its data is kept between runs. For
/// development only: the machine is a single point of failure, and the vendor's keys
/// are stored with the cluster, in `vendor`, under the passphrase `development`.
///
/// A server that dies is restarted after five seconds. To watch a failover, kill one by
/// the process id shown. The web console runs too; its login link is printed.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine up
  trine up --seats 3
  trine up --dir /tmp/second --port 23450
  trine run demo -- sleep 60        (in another terminal)
  trine cluster status")]
pub struct Up {
    /// Directory for the cluster's files [default: trine/dev in the user's data directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// First of the 33 loopback ports it may use [default: 22450]
    #[arg(long, value_name = "BASE", value_parser = clap::value_parser!(u16).range(1..=(u16::MAX - Ports::SPAN) as i64))]
    port: Option<u16>,
    /// Seats of the product `demo` [default: 50, or the current number]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    seats: Option<u32>,
    /// Storage engine: embedded, or rocksdb in builds that have it
    #[arg(long, value_parser = devcluster::engine)]
    engine: Option<String>,
    /// Append this file's TOML tables, such as [limits] or [tls.public], to each node's
    /// configuration; use absolute paths in it
    #[arg(long, value_name = "FILE")]
    node_config: Option<PathBuf>,
}

/// Its seats, unless told otherwise.
const SEATS_DEFAULT: u32 = 50;
/// How long a cluster may take to come up.
const START_MAX: Duration = Duration::from_secs(30);
/// How long a server stays dead before it is started again.
const RESTART_AFTER: Duration = Duration::from_secs(5);
/// A server that died so often in a row, each time this soon, is left alone.
const DEATHS_MAX: u32 = 3;
const SOON: Duration = Duration::from_secs(10);

/// `trine up --json`, printed once when the cluster is ready.
#[derive(Debug, Serialize)]
struct Ready {
    /// Where it keeps everything.
    dir: PathBuf,
    /// 131-…
    virtual_container: String,
    /// The product with a license.
    product: String,
    /// Its seats.
    seats: u64,
    /// The servers to ask, as `--host` takes them.
    hosts: Vec<String>,
    /// The storage engine of its nodes.
    engine: String,
    /// The client context; null when it is the current one already.
    context: Option<PathBuf>,
    /// The five processes.
    servers: Vec<Running>,
    /// The web console.
    console: super::console::Started,
}

#[derive(Debug, Serialize)]
struct Running {
    /// node-1 to node-3, balancer-1, balancer-2.
    server: String,
    /// Its process.
    pid: i32,
    /// Where it takes clients.
    client: String,
    /// Where it tells its health and metrics.
    health: String,
    /// Where it logs.
    log: PathBuf,
}

impl Up {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let dir = match &self.dir {
            Some(dir) => dir.clone(),
            None => default_dir()?,
        };
        let program = std::env::current_exe().map_err(|error| {
            Failure::failed(format!("cannot find this program's own file: {error}"))
        })?;
        let ports = self.port.map(Ports::from_base);
        let plan = Plan { dir, program, ports, engine: self.engine.clone() };
        admin::connection::block_on(self.stay_up(plan, call))
    }

    async fn stay_up(&self, plan: Plan, call: &Call) -> Result<Exit, Failure> {
        let console = call.console;
        let mut cluster = DevCluster::prepare(plan, call.world)?;
        if let Some(file) = &self.node_config {
            let tables = input::read_text(file, 1 << 20);
            let tables = tables.map_err(|error| Failure::reading("configuration", file, &error))?;
            cluster.configure_nodes(&tables)?;
        }
        let mut interrupt = catch(SignalKind::interrupt())?;
        let mut terminate = catch(SignalKind::terminate())?;
        console.note(format_args!(
            "Starting a development cluster in {}",
            cluster.layout().dir().display()
        ));
        let ended = tokio::select! {
            ended = self.serve(&mut cluster, call) => ended,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
        };
        console.note("Stopping: balancers, then nodes");
        let stopped = tokio::select! {
            stopped = cluster.stop_all() => stopped,
            // A second signal: what still runs is killed when it is dropped.
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
        };
        ended.and(stopped)?;
        Ok(Exit::Done)
    }

    async fn serve(&self, cluster: &mut DevCluster, call: &Call) -> Result<(), Failure> {
        let formed = cluster.bring_up(START_MAX).await?;
        let installed = cluster.ensure_license(PRODUCT, self.seats, SEATS_DEFAULT).await?;
        let (console, serving) = start_console(call, cluster).await?;
        let ready = Ready {
            dir: cluster.layout().dir().to_owned(),
            virtual_container: formed,
            product: installed.product,
            seats: installed.seats,
            hosts: Server::BALANCERS.map(|server| address(cluster.ports().client(server))).to_vec(),
            engine: cluster.engine().to_owned(),
            context: cluster.write_context()?,
            servers: running(cluster),
            console,
        };
        call.console.result(&ready, |page| show(&ready, page))?;
        tokio::select! {
            never = serving => match never {},
            ended = keep_alive(cluster, call.console) => ended,
        }
    }
}

/// Watches the servers for ever, and starts again those that die.
async fn keep_alive(cluster: &mut DevCluster, console: Console) -> Result<(), Failure> {
    let mut record: BTreeMap<Server, (Instant, u32)> = BTreeMap::new();
    let mut dead: Vec<(Instant, Server)> = Vec::new();
    let mut look = tokio::time::interval(Duration::from_millis(250));
    loop {
        let now = look.tick().await;
        for death in cluster.deaths() {
            let (started, deaths) = record.get(&death.server).copied().unwrap_or((now, 0));
            let soon = deaths > 0 && now.duration_since(started) < SOON;
            let deaths = if soon { deaths + 1 } else { 1 };
            record.insert(death.server, (started, deaths));
            console.note(obituary(&death, deaths, &cluster.layout().log(death.server)));
            if deaths < DEATHS_MAX {
                dead.push((now + RESTART_AFTER, death.server));
            }
        }
        let due: Vec<Server> =
            dead.extract_if(.., |(at, _)| *at <= now).map(|(_, server)| server).collect();
        for server in due {
            cluster.start(server)?;
            record.entry(server).and_modify(|(started, _)| *started = now);
            let pid = cluster
                .running()
                .find(|process| process.server() == server)
                .map(process::Process::pid);
            console.note(format_args!(
                "{server} is started again, process {}",
                pid.unwrap_or_default()
            ));
        }
    }
}

fn obituary(death: &Death, deaths: u32, log: &Path) -> String {
    let Death { server, pid, status, .. } = death;
    let what = format!("{server} (process {pid}) {}", process::in_words(*status));
    if deaths >= DEATHS_MAX {
        return format!(
            "{what}, {deaths} times in a row; it stays down. Its log is {}",
            log.display()
        );
    }
    format!("{what}; it is started again in {} s", RESTART_AFTER.as_secs())
}

/// The console serves while the returned future is polled.
async fn start_console(
    call: &Call,
    cluster: &DevCluster,
) -> Result<(console::Started, impl Future<Output = std::convert::Infallible> + use<>), Failure> {
    let ports = cluster.ports();
    let (listener, local) = console::bind_loopback(ports.client(Server::Balancer(1))).await?;
    let address = web::Address::new(local, false, None).map_err(Failure::failed)?;
    let mut config =
        trine_console::Config::new(cluster.target(admin::context::Purpose::Operator), address);
    config.balancers = Server::BALANCERS
        .map(|server| trine_client::Endpoint::new("127.0.0.1", ports.health(server)))
        .into();
    config.pki = Some(cluster.layout().pki());
    console::start(call, config, listener, None).await
}

fn catch(kind: SignalKind) -> Result<tokio::signal::unix::Signal, Failure> {
    signal(kind).map_err(|error| Failure::failed(format!("cannot catch signals: {error}")))
}

/// `trine/dev` in the user's data directory.
pub fn default_dir() -> Result<PathBuf, Failure> {
    let home = || environment("HOME").map(|home| Path::new(&home).join(".local").join("share"));
    let data = environment("XDG_DATA_HOME").map(PathBuf::from).or_else(home);
    data.map(|data| data.join("trine").join("dev")).ok_or_else(|| {
        Failure::usage("neither XDG_DATA_HOME nor HOME is set, so there is no default directory")
            .next("name a directory with --dir")
    })
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn running(cluster: &DevCluster) -> Vec<Running> {
    let ports = cluster.ports();
    cluster
        .running()
        .map(|process| Running {
            server: process.server().to_string(),
            pid: process.pid(),
            client: address(ports.client(process.server())),
            health: address(ports.health(process.server())),
            log: process.log().to_owned(),
        })
        .collect()
}

fn show(ready: &Ready, page: &mut Page) {
    let title = page.tone(Tone::Strong, "A development cluster is up. Not for production.");
    page.line(title);
    page.facts(&[
        ("container", ready.virtual_container.clone()),
        ("license", format!("{} of {}", report::seats(ready.seats), ready.product)),
        ("engine", ready.engine.clone()),
        ("data", ready.dir.display().to_string()),
    ]);
    let rows = ready.servers.iter().map(|server| {
        vec![
            server.server.clone(),
            server.pid.to_string(),
            server.client.clone(),
            server.health.clone(),
            server.log.display().to_string(),
        ]
    });
    page.table(&["server", "pid", "clients", "health", "log"], rows);
    page.line("Web console (the link works once; `trine console link` prints another):");
    page.line(format_args!("  {}", ready.console.entry()));
    page.line("In another terminal:");
    if let Some(context) = &ready.context {
        page.line(format_args!("  export TRINE_CONTEXT={}", context.display()));
    }
    page.line("  trine cluster status");
    page.line(format_args!("  trine run {} -- sleep 60", ready.product));
    page.line("  trine seats");
    page.line("Ctrl-C stops it; its data is kept for the next `trine up`.");
}

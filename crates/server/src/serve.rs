//! `trine serve`: a license server in one process, with one port and one directory.

mod certificates;
mod directory;
mod forward;
mod keys;
mod marker;
mod owner;
mod rotation;
pub mod service;

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use admin::call::Call;
use admin::connection::Connection;
use admin::context::Target;
use admin::sync::SyncArgs;
use admin::terminal::{Page, Tone};
use admin::world::World;
pub use certificates::ADMIN;
use clap::Args;
use common::dates::parse_short_duration;
use common::failure::Failure;
use common::sync::SyncSettings;
pub use directory::{Growth, NewNode, ServerDir, State};
pub use keys::Keys;
use marker::Marker;
use node::base::clock::SystemClock;
use node::base::config::Format;
use node::server::host::Machine;
use node::server::host::single::{self, Nodes};
pub use rotation::Rotation;
use serde::Serialize;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use trine_client::{Endpoint, Reason};

use crate::node::{SystemEntropy, failure_of};
use crate::open_files::Budget;
use crate::process::{self, Ending, LogStyle};
use crate::syncing;

/// Covers the first election.
const ANSWER_MAX: Duration = Duration::from_secs(15);
/// How often the server looks whether it is to grow.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Certificates are checked when the clock has moved so far, in either direction.
const CHECK_MILLIS: u64 = 10 * 60 * 1_000;
const NAMES_MAX: usize = 16;

/// The flag that names a single server's directory.
#[derive(Debug, Args)]
pub struct DirArg {
    /// The server's directory [default: /var/lib/trine/server for root, else
    /// ~/.local/state/trine/server; on Windows, %ProgramData%\TrineServer\server for an administrator]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl DirArg {
    pub fn resolve(&self) -> Result<ServerDir, Failure> {
        ServerDir::new(self.dir.as_deref())
    }
}

/// The flags of `trine serve`.
#[derive(Debug, Args)]
pub struct ServeArgs {
    #[command(flatten)]
    dir: DirArg,
    /// The address to listen on
    #[arg(long, value_name = "IP:PORT", default_value_t = (Ipv4Addr::UNSPECIFIED, wire::CLIENT_PORT).into())]
    listen: SocketAddr,
    /// The name that clients use, for credentials files; more names are for HTTPS clients [default:
    /// the listening address, or the host name]
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
    address: Vec<String>,
    /// Also serve /livez, /readyz and /metrics, in plain HTTP
    #[arg(long, value_name = "IP:PORT")]
    health: Option<SocketAddr>,
    /// The longest time between two syncs with the portals at which tickets were activated
    #[arg(long, value_name = "DURATION", value_parser = parse_short_duration, default_value = "1h")]
    sync_every: Duration,
    #[command(flatten)]
    sync: SyncArgs,
    /// Exit when stdin closes, for use by a parent process
    #[arg(long, hide = true)]
    while_stdin_open: bool,
}

/// `trine serve --json`
#[derive(Debug, Serialize)]
struct Ready {
    /// Where clients connect.
    address: String,
    listen: SocketAddr,
    dir: PathBuf,
    /// The operator's context file.
    context: PathBuf,
    /// 32 hexadecimal digits.
    cluster: String,
    virtual_container: String,
    licenses: usize,
}

impl ServeArgs {
    pub fn run(self, call: &Call) -> Result<(), Failure> {
        let dir = self.dir.resolve()?;
        let (address, names) = self.addresses()?;
        let marker = Marker::check(&dir)?;
        let _lock = dir.enter(false)?;
        dir.complete_switch()?;
        let before = dir.state()?;
        let state =
            State { listen: self.listen, address, names, ..before.clone().unwrap_or_default() };
        let log = dir.configs(&state)?[0].log;
        let json = log.format == Format::Json;
        process::log_to_stderr(LogStyle { level: log.level.name(), json })?;
        let is_grown = dir.growth()?.is_some_and(|growth| growth.done);
        match before {
            None => dir.save(&state)?,
            Some(_) if is_grown => {}
            Some(before) => {
                dir.check_usable(&before)?;
                if before.address != state.address && before.backup.is_none() {
                    tracing::warn!(
                        "the address was {} and is now {}; existing credentials files stay valid \
                         but name the old one: run `trine serve credentials` again, or set TRINE_HOST",
                        before.address,
                        state.address
                    );
                }
            }
        }
        process::runtime()?.block_on(async {
            let mut ending = pin!(Ending::listen(self.while_stdin_open)?.wanted());
            let hangups = process::reload_wishes()?;
            if !is_grown {
                let growing = CancellationToken::new();
                let sync = self.sync.applied_to(SyncSettings::default());
                let serving = async |target: Target| {
                    let announcing = async {
                        announce(call, &dir, &state, marker, target.clone()).await?;
                        if !sync.enabled {
                            return std::future::pending().await;
                        }
                        let connect = async || Connection::to(target.clone()).await;
                        Ok(syncing::repeat(call, self.sync_every, connect).await)
                    };
                    tokio::select! {
                        () = &mut ending => Ok(true),
                        () = maintain(&dir, &state, &growing, &hangups, &call.world) => Ok(false),
                        Err::<Infallible, _>(failure) = announcing => Err(failure),
                    }
                };
                let listeners = (self.health, growing.clone());
                if run_nodes(&dir, &state, listeners, &sync, &call.world, serving).await?
                    == Some(true)
                {
                    return Ok(());
                }
            }
            let growth = dir.growth()?.ok_or_else(|| {
                Failure::must_not_run("REPLACED", "all nodes of this server were replaced")
                    .next("run `trine cluster grow` again")
            })?;
            forward::run(&growth, self.listen, self.health, ending).await
        })
    }

    /// Where clients connect, and the names for the certificates.
    fn addresses(&self) -> Result<(String, Vec<String>), Failure> {
        let (ip, port) = (self.listen.ip(), self.listen.port());
        if !(1..=State::PORT_MAX).contains(&port) {
            return Err(Failure::usage(format!(
                "--listen needs a port from 1 to {}",
                State::PORT_MAX
            )));
        }
        if self.address.len() > NAMES_MAX {
            return Err(Failure::usage(format!("--address takes at most {NAMES_MAX} names")));
        }
        let host_name = || trine_os::host_name().unwrap_or_default();
        let given = match &self.address[..] {
            [] if ip.is_unspecified() => vec![host_name()],
            [] => vec![self.listen.to_string()],
            given => given.to_vec(),
        };
        let parse = |text: &String| {
            let endpoint = Endpoint::parse(text).ok().filter(|it| {
                it.socket().is_none()
                    && pki::ServerName::try_from(it.host()).is_ok()
                    && !it.host().parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
            });
            let endpoint = endpoint.ok_or_else(|| {
                Failure::usage(format!("clients cannot connect to {text:?}"))
                    .next("give --address a DNS name or an IP address, with an optional port")
            })?;
            let has_port = text.contains('@') || text.ends_with(&format!(":{}", endpoint.port()));
            Ok(if has_port { endpoint } else { Endpoint::new(endpoint.host(), port) })
        };
        let endpoints = given.iter().map(parse).collect::<Result<Vec<_>, Failure>>()?;
        Ok((endpoints[0].to_string(), endpoints.iter().map(|it| it.host().to_owned()).collect()))
    }
}

/// Runs the nodes of a directory that is being restored, for as long as `restore` takes.
pub async fn while_restoring<T>(
    dir: &ServerDir,
    state: &State,
    world: &World,
    restore: impl AsyncFnOnce(Target) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let (listeners, sync) = ((None, CancellationToken::new()), SyncSettings::default());
    let restored = run_nodes(dir, state, listeners, &sync, world, restore).await?;
    restored.ok_or_else(|| Failure::failed("the server stopped during the restore"))
}

/// The clock and the randomness of this process. Nodes notice renewed files by themselves.
pub fn machine() -> Machine {
    Machine {
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy),
        reload: Arc::default(),
    }
}

/// Runs the nodes, and `work` once they listen. `None` if they were replaced before it ended.
async fn run_nodes<T>(
    dir: &ServerDir,
    state: &State,
    (health, growing): (Option<SocketAddr>, CancellationToken),
    sync: &SyncSettings,
    world: &World,
    work: impl AsyncFnOnce(Target) -> Result<T, Failure>,
) -> Result<Option<T>, Failure> {
    certificates::renew(dir, state, world).await?;
    let mut configs = dir.configs(state)?;
    let connections = Budget::NODE.fit(configs[0].limits.connections.into()) as u32;
    for config in &mut configs {
        config.limits.connections = connections;
        config.sync = sync.clone();
    }
    let listening = CancellationToken::new();
    let nodes = Nodes { configs, health, listening: listening.clone(), growing };
    let mut outcome = None;
    let working = async {
        listening.cancelled().await;
        outcome = Some(async { work(dir.write_context(state)?).await }.await);
    };
    let shutdown = CancellationToken::new();
    let mut running = single::run(nodes, machine(), Box::pin(shutdown.cancelled()));
    let ended = tokio::select! {
        ended = &mut running => ended,
        () = working => {
            shutdown.cancel();
            running.await
        }
    };
    ended.map_err(|error| with_remedy(failure_of(error)))?;
    outcome.transpose()
}

/// A node's own advice is for a cluster.
fn with_remedy(failure: Failure) -> Failure {
    match failure.reason() {
        "OTHER_HOST" | "LOST_DATA" => failure.next(
            "a single server has no node to replace: move its directory away and run `trine serve \
             restore` with a backup (docs/operate/single-server.md)",
        ),
        _ => failure,
    }
}

/// Forms the cluster if the server is new, and prints the result once it serves.
async fn announce(
    call: &Call,
    dir: &ServerDir,
    state: &State,
    marker: Marker,
    target: Target,
) -> Result<(), Failure> {
    let connection = Connection::patient(target, ANSWER_MAX).await?;
    let (operator, mut reason) = (connection.operator(), None);
    let status = loop {
        let attempt = async {
            if state.cluster.is_none()
                && let Err(error) = operator.at(state.local()).init().await
                && error.reason() != Reason::AlreadyFormed
            {
                return Err(error);
            }
            operator.status().await
        };
        match attempt.await {
            Ok(status) if !status.withheld => break status,
            Err(error) if reason.replace(error.reason()) != Some(error.reason()) => {
                tracing::info!(%error, "the server is not ready yet");
            }
            _ => {}
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    dir.save(&State { cluster: Some(status.cluster_id.clone()), backup: None, ..state.clone() })?;
    marker.record(&status.cluster_id);
    let ready = Ready {
        address: state.address.clone(),
        listen: state.listen,
        dir: dir.path().to_owned(),
        context: dir.context(),
        cluster: status.cluster_id,
        virtual_container: status.virtual_container,
        licenses: status.licenses.len(),
    };
    // A closed stdout is no reason to stop serving.
    drop(call.console.result(&ready, |page| ready.show(page)));
    Ok(())
}

impl Ready {
    fn show(&self, page: &mut Page) {
        let title = page.tone(Tone::Good, &format!("The server is ready at {}", self.address));
        page.line(title);
        let (dir, context) = (self.dir.display(), self.context.display());
        page.facts(&[("directory", dir.to_string()), ("licenses", self.licenses.to_string())]);
        if self.licenses == 0 {
            page.line("Next:");
            page.line(format_args!(
                "  trine --context {context} license activate TICKET --portal URL"
            ));
            page.line(format_args!("  trine --context {context} machine invite NAME --uses COUNT"));
            page.line(format_args!("  or: trine serve credentials NAME --dir {dir}"));
        }
    }
}

/// Renews certificates and follows `trine cluster grow`. Returns when the server has grown.
async fn maintain(
    dir: &ServerDir,
    state: &State,
    growing: &CancellationToken,
    hangups: &Notify,
    world: &World,
) {
    let mut checked = world.wall_time();
    loop {
        match dir.growth() {
            Ok(Some(growth)) if growth.done => return,
            Ok(Some(_)) => growing.cancel(),
            Ok(None) => {}
            Err(failure) => tracing::error!(%failure, "cannot tell whether the server is to grow"),
        }
        let is_asked = tokio::time::timeout(LOOK_INTERVAL, hangups.notified()).await.is_ok();
        let now = world.wall_time();
        if is_asked || now.0.abs_diff(checked.0) >= CHECK_MILLIS {
            checked = now;
            if let Err(failure) = certificates::renew(dir, state, world).await {
                tracing::error!(%failure, "cannot renew the certificates; trying again in 10 min");
            }
        }
    }
}

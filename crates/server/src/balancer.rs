//! `trine balancer`: one balancer in the foreground, and its dealings with keepalived.

mod check;
mod fifo;
mod guard;
mod interface;
mod keepalived_config;

use std::path::Path;
use std::{fs, io};

use admin::call::Call;
use balancer::Parts;
use balancer::config::Config;
use balancer::keepalived::Keepalived;
use balancer::net::{TcpConnector, TcpIncoming};
use balancer::pair::Pair;
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
use common::files;

use crate::open_files::Budget;
use crate::process::{self, Checked, Ending, LogStyle, ServerArgs, listen};

/// Run one balancer in the foreground
///
/// A balancer forwards connections from applications and operators to the leader. TLS
/// is end to end, so the balancer holds no keys or state and cannot read or forge a
/// grant. It logs to stderr. SIGTERM or SIGINT drains connections; a second signal
/// exits immediately. SIGHUP does not reload the configuration.
///
/// Two balancers can share a virtual IP through keepalived: give both a [keepalived]
/// table and run `trine balancer keepalived-config`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "\
Examples:
  trine balancer --config /etc/trine/balancer.toml --check
  trine balancer --config /etc/trine/balancer.toml
  trine balancer keepalived-config --config /etc/trine/balancer.toml > /etc/keepalived/keepalived.conf
  trine balancer check --config /etc/trine/balancer.toml"
)]
pub struct Balancer {
    #[command(flatten)]
    server: Option<ServerArgs>,
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    KeepalivedConfig(keepalived_config::KeepalivedConfig),
    Check(check::Check),
    #[command(hide = true)]
    Guard(guard::Guard),
}

impl Balancer {
    pub fn run(self, call: &Call) -> Result<Exit, Failure> {
        match (self.verb, self.server) {
            (Some(Verb::KeepalivedConfig(verb)), _) => verb.run(call),
            (Some(Verb::Check(verb)), _) => verb.run(call),
            (Some(Verb::Guard(verb)), _) => verb.run(),
            (None, Some(server)) => serve(server, call),
            (None, None) => Err(Failure::usage("no configuration is specified; use --config FILE")),
        }
    }
}

fn serve(server: ServerArgs, call: &Call) -> Result<Exit, Failure> {
    let mut config = read(&server.config)?;
    if server.check {
        let checked = Checked::of(&server.config);
        call.console.result(&checked, |page| checked.show(page))?;
        return Ok(Exit::Done);
    }
    process::log_to_stderr(LogStyle { level: "info", json: call.console.json() })?;
    config.limits.connections = Budget::BALANCER.fit(config.limits.connections as u64) as usize;
    let runtime = process::runtime()?;
    runtime.block_on(async {
        let ending = Ending::listen(server.while_stdin_open)?;
        let wishes = process::reload_wishes()?;
        tokio::spawn(async move {
            loop {
                wishes.notified().await;
                tracing::info!(
                    "a balancer does not reload its configuration; restart it to apply changes"
                );
            }
        });
        let clients = TcpIncoming(listen("listen", config.listen)?);
        let health = TcpIncoming(listen("health", config.health)?);
        let connector = TcpConnector::new(config.source);
        let pair = config.keepalived.as_ref().map(pair).transpose()?;
        // Ends with this process, however that ends, and says so to keepalived.
        let _guard = config.keepalived.as_ref().map(guard::start).transpose()?;
        let parts = Parts { clients, health, connector, pair };
        balancer::run(config, parts, ending.wanted()).await.map_err(Failure::failed)
    })?;
    Ok(Exit::Done)
}

/// The balancer's configuration in `file`.
fn read(file: &Path) -> Result<Config, Failure> {
    let text = files::read_text("configuration", file, 1 << 20)?;
    Config::parse(&text).map_err(|error| Failure::usage(format!("{}: {error}", file.display())))
}

/// The `[keepalived]` table of the configuration in `file`.
fn read_pair(file: &Path) -> Result<Keepalived, Failure> {
    read(file)?.keepalived.ok_or_else(|| {
        Failure::usage(format!("{} has no [keepalived] table", file.display()))
            .next("deploy/balancer.example.toml explains its keys")
    })
}

/// Opens the way to keepalived and back.
fn pair(config: &Keepalived) -> Result<Pair, Failure> {
    let fifo = &config.notify_fifo;
    let failed = |error: io::Error| {
        Failure::failed(format!("the notify FIFO {}: {error}", fifo.display())).next(
            "make its directory, writable for the balancer's user (RuntimeDirectory= in the unit)",
        )
    };
    let notices = fifo::follow(fifo.clone()).map_err(failed)?;
    let track_file = config.track_file.clone();
    let tell = move |weight| tell(&track_file, weight);
    Ok(Pair { notices: Box::new(notices), tell: Box::new(tell) })
}

/// Puts a weight into the track file, whole: keepalived takes an empty file for 0, and one
/// that it made itself is not ours to write to.
fn tell(track_file: &Path, weight: i32) -> io::Result<()> {
    let new = track_file.with_extension(format!("{}.new", std::process::id()));
    fs::write(&new, format!("{weight}\n"))?;
    fs::rename(new, track_file)
}

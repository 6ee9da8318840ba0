//! `trine agent`

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use admin::context::{Pair, environment};
use clap::Args;
use common::dates::parse_short_duration;
use common::exit::Exit;
use common::failure::Failure;
use launcher::connect::{Fallback, Pinned, connect_with};
use server::process::{self, Ending, LogStyle};
use trine_client::local::Store;
use trine_client::{Endpoint, Options};

use super::Call;

const AFTER_HELP: &str = "\
Examples:
  trine agent                                       listen on 127.0.0.1:22450
  trine agent --socket /run/trine-agent/agent.sock   identify users, tie seats to processes
  trine agent --https 0.0.0.0:8443 --accounts accounts.toml

The agent finds its servers and node-locked licenses like any other command. Programs
then need only TRINE_HOST or CODEMETER_HOST, set to the agent's address or socket.";

/// Serve seats to the programs on this machine, which then need no credentials
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct Agent {
    /// Serve REST, gRPC and the ctrlX API on this Unix socket
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Serve REST and gRPC on this loopback address [default without another listener: 127.0.0.1:22450]
    #[arg(long, value_name = "LOOPBACK", value_parser = address)]
    listen: Option<SocketAddr>,
    /// Directory for leases and the device certificate [default: ~/.local/state/trine/agent]
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Release a REST lease without a pid when its holder has not renewed it for this long and for its TTL
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_short_duration)]
    idle_timeout: Duration,
    /// Serve the ctrlX API over TLS on this address
    #[arg(long, value_name = "ADDRESS", value_parser = address, requires = "accounts", help_heading = "ctrlX")]
    https: Option<SocketAddr>,
    /// TOML file of accounts, for HTTPS and for operators
    #[arg(long, value_name = "FILE", help_heading = "ctrlX")]
    accounts: Option<PathBuf>,
    /// PEM certificate chain for --https [default: the device certificate]
    #[arg(long, value_name = "FILE", requires_all = ["tls_key", "https"], help_heading = "ctrlX")]
    tls_cert: Option<PathBuf>,
    /// Key of --tls-cert
    #[arg(long, value_name = "FILE", requires = "tls_cert", help_heading = "ctrlX")]
    tls_key: Option<PathBuf>,
    /// PEM certificate chain for signed responses [default: generated]
    #[arg(long, value_name = "FILE", requires = "device_key", help_heading = "ctrlX")]
    device_cert: Option<PathBuf>,
    /// P-256 key of --device-cert
    #[arg(long, value_name = "FILE", requires = "device_cert", help_heading = "ctrlX")]
    device_key: Option<PathBuf>,
    /// Let an operator start emergency mode once without a license: ten days, for every ctrlX app
    #[arg(long, requires = "accounts", help_heading = "ctrlX")]
    unlicensed_emergency: bool,
}

impl Agent {
    pub fn run(self, call: &Call) -> Result<Exit, Failure> {
        let config = self.config()?;
        process::log_to_stderr(LogStyle { level: "info", json: call.global.json })?;
        // One thread, because handing a call between threads costs more than relaying it.
        admin::connection::block_on(async {
            tokio::spawn(trine_os::watchdog::run());
            let ending = Ending::listen(false)?;
            // SIGHUP must not end the agent.
            process::reload_wishes()?;
            let store = Store::from_env().ok();
            // An operator can upload the first license.
            let is_local = |store: &Store| {
                config.unlicensed_emergency
                    || store.has_licenses()
                    || (config.accounts.is_some() && store.has_request())
            };
            let fallback = || store.as_ref().is_some_and(is_local).then_some(Fallback::Local);
            let configure = |options: Options| {
                options.usual_patience(agent::PATIENCE).local_licenses(store.clone())
            };
            let connection = connect_with(call, &Pinned::default(), fallback, configure).await?;
            let agent = agent::Agent::start(config, connection, store, call.world.wall).await?;
            let ready = &agent.ready;
            call.console.result(ready, |page| {
                page.line(format_args!(
                    "The agent is ready. Its state is in {}.",
                    ready.state_dir.display()
                ));
                if let Some(path) = &ready.socket {
                    page.line(format_args!("  TRINE_HOST=unix:{}", path.display()));
                }
                if let Some(address) = ready.listen {
                    page.line(format_args!("  TRINE_HOST={address}"));
                }
                if let Some(address) = ready.https {
                    page.line(format_args!("  https://{address}/license-manager/api/v1"));
                }
            })?;
            ending.wanted().await;
            Ok(Exit::Done)
        })
    }

    fn config(self) -> Result<agent::Config, Failure> {
        // The sidecar's manifests set both.
        if environment("TRINE_POD_IP").is_some_and(|it| Some(it) == environment("TRINE_NODE_IP")) {
            let what = "this pod has hostNetwork, so its agent would serve the whole machine";
            return Err(Failure::usage(what)
                .next("remove the agent from the pod, and give the program a credentials file"));
        }
        let pair = |(cert, key)| Pair { cert, key };
        let default = SocketAddr::from((Ipv4Addr::LOCALHOST, wire::CLIENT_PORT));
        Ok(agent::Config {
            listen: self
                .listen
                .or((self.socket.is_none() && self.https.is_none()).then_some(default)),
            socket: self.socket,
            https: self.https,
            state_dir: self.state_dir.or_else(default_state_dir).ok_or_else(|| {
                Failure::usage("HOME is not set").next("choose a directory with --state-dir")
            })?,
            idle_timeout: self.idle_timeout,
            machine: environment("TRINE_MACHINE").and_then(|name| name.into_string().ok()),
            accounts: self.accounts,
            unlicensed_emergency: self.unlicensed_emergency,
            tls: self.tls_cert.zip(self.tls_key).map(pair),
            device: self.device_cert.zip(self.device_key).map(pair),
        })
    }
}

fn default_state_dir() -> Option<PathBuf> {
    let path = |name| environment(name).map(PathBuf::from);
    let state = path("XDG_STATE_HOME").or_else(|| Some(path("HOME")?.join(".local/state")))?;
    Some(state.join("trine/agent"))
}

/// A bare port is on 127.0.0.1, and a bare address has the client port.
fn address(text: &str) -> Result<SocketAddr, &'static str> {
    if let Ok(port) = text.trim_start_matches("localhost:").parse::<u16>() {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    let with_default_port = || {
        let endpoint = Endpoint::parse(text).ok()?;
        let ip: IpAddr = endpoint.host().parse().ok().or(endpoint.loopback().first().copied())?;
        Some(SocketAddr::new(ip, endpoint.port()))
    };
    text.parse().ok().or_else(with_default_port).ok_or("write it as 127.0.0.1:22450 or [::1]:22450")
}

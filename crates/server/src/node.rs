//! `trine node`: one node in the foreground, its enrollment, its host.

mod enroll;
mod prepare_restore;
mod traits;

use std::sync::Arc;

use admin::call::Call;
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
pub use enroll::ask;
use node::base::clock::SystemClock;
use node::base::config::{Config, Format};
use node::base::entropy::Entropy;
use node::peer::fencing::Denial;
use node::server::host::{self, HostError, Local, Machine};
use node::server::node::NodeError;
use node::store::recovery::Recovery;
use rand::TryRng;

use crate::open_files::Budget;
use crate::process::{self, Checked, Ending, LogStyle, ServerArgs};
use crate::syncing;

/// Run one node of a cluster in the foreground
///
/// Three nodes make a cluster. Each holds one share of every license and a copy of the
/// ledger; any two are enough. The node logs to stderr. SIGTERM or SIGINT transfers
/// leadership and finishes requests in flight; a second signal exits immediately.
/// The leader fetches renewals from the portals at which tickets were activated.
/// Changed certificate files are reloaded within seconds, or immediately on SIGHUP.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine node --config /etc/trine/node.toml --check
  trine node --config /etc/trine/node.toml
  trine node enroll --config /etc/trine/node.toml
  trine node traits --config /etc/trine/node.toml")]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Node {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    server: Option<ServerArgs>,
}

#[derive(Debug, Subcommand)]
enum Action {
    Enroll(enroll::Enroll),
    PrepareRestore(prepare_restore::PrepareRestore),
    Traits(traits::ShowTraits),
}

impl Node {
    pub fn run(self, call: &Call) -> Result<Exit, Failure> {
        let server = match (self.action, self.server) {
            (Some(Action::Enroll(enroll)), _) => return enroll.run(call),
            (Some(Action::PrepareRestore(prepare)), _) => return prepare.run(call),
            (Some(Action::Traits(traits)), _) => return traits.run(call),
            (None, Some(server)) => server,
            (None, None) => return Err(Failure::usage("--config is missing")),
        };
        let mut config = Config::load(&server.config).map_err(Failure::usage)?;
        Recovery::recipients(&config.backup_recipients).map_err(Failure::usage)?;
        if server.check {
            config.load_service_accounts().map_err(Failure::usage)?;
            let now = call.world.wall_time();
            let unusable = |wrong| failure_of(HostError::Config { wrong });
            let files = config.check(now).map_err(unusable)?;
            let mut expired = Vec::new();
            if let Some(public) = &config.public_certificate {
                config.check_public(public, None).map_err(unusable)?;
                expired = config.check_public(public, Some(now)).err().unwrap_or_default();
            }
            // The container may not exist yet, or be readable only by the service's user.
            let container = host::look(&config).ok().and_then(|seal| seal.container);
            let container = container.map(|(sealed, _)| sealed.identity().clone());
            let warnings =
                config.check_later_use(&files, container.as_ref(), now).map_err(Failure::usage)?;
            let mut checked = Checked::of_node(&server.config, &config.tls.container);
            checked.warnings = warnings.iter().chain(&expired).map(ToString::to_string).collect();
            call.console.result(&checked, |page| checked.show(page))?;
            return Ok(Exit::Done);
        }
        let json = config.log.format == Format::Json;
        process::log_to_stderr(LogStyle { level: config.log.level.name(), json })?;
        process::remember_config(&server.config);
        config.limits.connections = Budget::NODE.fit(config.limits.connections.into()) as u32;
        let runtime = process::runtime()?;
        runtime.block_on(async {
            let ending = Ending::listen(server.while_stdin_open)?;
            let machine = Machine {
                clock: Arc::new(SystemClock),
                entropy: Arc::new(SystemEntropy),
                reload: process::reload_wishes()?,
            };
            let (local, syncs) = (Local::default(), config.sync.enabled);
            let ending = Box::pin(ending.wanted());
            tokio::select! {
                ended = host::run(config, machine, local.clone(), ending) => ended.map_err(failure_of),
                never = syncing::while_leading(call, &local), if syncs => match never {},
            }
        })?;
        Ok(Exit::Done)
    }
}

/// Chooses the exit code.
pub(crate) fn failure_of(error: HostError) -> Failure {
    match error {
        // What --check would have said, with its exit code.
        HostError::Config { .. } => Failure::usage(error),
        HostError::Node(NodeError::Denied(Denial::LostData { .. } | Denial::Rewrote { .. })) => {
            Failure::must_not_run("LOST_DATA", error)
        }
        HostError::Node(NodeError::Denied(Denial::BeforeRestore { .. })) => {
            Failure::must_not_run("BEFORE_RESTORE", error)
        }
        HostError::Node(NodeError::Denied(Denial::RunsElsewhere { .. })) => {
            Failure::must_not_run("RUNS_ELSEWHERE", error)
        }
        HostError::OtherHost { .. } => Failure::must_not_run("OTHER_HOST", error),
        HostError::Node(NodeError::TooOld { .. }) => Failure::must_not_run("BUILD_TOO_OLD", error),
        HostError::Node(NodeError::Gone { .. }) => Failure::must_not_run("REPLACED", error),
        _ => Failure::failed(error),
    }
}

/// The operating system's randomness, asked each time.
pub(crate) struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        if let Err(error) = rand::rngs::SysRng.try_fill_bytes(bytes) {
            // A node without randomness would sign with nonces that can be
            // guessed, and so give its share away.
            tracing::error!(%error, "the operating system's random number generator failed; exiting");
            trine_os::log::flush();
            std::process::exit(1);
        }
    }
}

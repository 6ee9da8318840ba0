//! The command line of `trine`: the global flags and one variant per verb.

use std::ffi::OsString;
use std::path::Path;

use admin::global::Global;
use clap::{Parser, Subcommand};
use common::exit;
use server::version;

use crate::commands::{self, linux_only};

const AFTER_HELP: &str = "\
Examples:
  trine demo                               show a failover on a local cluster
  trine up                                 run a development cluster until Ctrl-C
  trine serve                              run a single license server
  trine cluster status                     show the leader, nodes and shares
  trine run cad-pro -- ./render scene.cad  hold a seat while a program runs
  trine acquire cad-pro --wait 5m          acquire a seat, queueing if necessary
  trine seats cad-pro                      list the seats in use

Finding the server: --host, else TRINE_HOST, else CODEMETER_HOST, else the context.
A host list works everywhere: 10.0.0.11,10.0.0.12:22450. A bare host means the
default port.

Identity: TRINE_CA with TRINE_CERT and TRINE_KEY, or with TRINE_TOKEN_FILE; else
the context. The context is the file named by --context, TRINE_CREDENTIALS or
TRINE_CONTEXT, else trine/context.toml in the user's configuration directory;
`trine up` writes one. Without that, the context of a `trine serve`
in its default directory. Without any, seat commands use what `trine join` or
`trine login` has saved.";

/// A high-availability floating-license server
#[derive(Debug, Parser)]
#[command(
    name = "trine",
    version,
    long_version = version::TEXT.as_str(),
    subcommand_required = true,
    arg_required_else_help = true,
    after_help = format!("{AFTER_HELP}\n\n{}", exit::HELP),
)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub verb: Verb,
}

/// Only `trine run` and `--version`. Building all commands would delay the start of each job.
#[derive(Parser)]
#[command(name = "trine", version, long_version = version::TEXT.as_str())]
pub(crate) struct RunOnly {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: RunCommand,
}

#[derive(Subcommand)]
enum RunCommand {
    Run(commands::run::Run),
}

impl RunOnly {
    pub(crate) fn into_cli(self) -> Cli {
        let RunCommand::Run(run) = self.command;
        Cli { global: self.global, verb: Verb::Run(run) }
    }
}

/// The process's arguments. A link named `lmstat` runs `trine lmstat`.
///
/// Monitors run `lmutil` without arguments to see whether it works, so that prints the usage.
pub(crate) fn of_process() -> Vec<OsString> {
    let mut words: Vec<OsString> = std::env::args_os().collect();
    let name = words.first().and_then(|program| Path::new(program).file_name()?.to_str());
    match name.map(|name| name.trim_end_matches(".exe")) {
        Some("lmstat") => drop(words.splice(..1, ["trine".into(), "lmstat".into()])),
        Some("lmutil") if words.len() == 1 => words.extend(["lmstat".into(), "--help".into()]),
        _ => {}
    }
    words
}

/// What can be asked of `trine`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    Demo(linux_only::Demo),
    Drill(linux_only::Drill),
    Bench(linux_only::Bench),
    Up(linux_only::Up),
    Node(linux_only::Node),
    Balancer(linux_only::Balancer),
    Pki(commands::pki::Pki),
    Cluster(commands::cluster::Cluster),
    License(commands::license::License),
    Vendor(commands::vendor::Vendor),
    Account(commands::account::Account),
    Token(commands::token::Token),
    Trust(commands::trust::Trust),
    Acquire(commands::acquire::Acquire),
    Renew(commands::renew::Renew),
    Release(commands::release::Release),
    Run(commands::run::Run),
    Seats(commands::seats::Seats),
    Usage(commands::usage::Usage),
    Completions(commands::completions::Completions),
    Man(commands::man::Man),
    Proof(commands::proof::Proof),
    Products(commands::products::Products),
    Why(Box<commands::why::Why>),
    Borrow(commands::borrow::Borrow),
    Return(commands::borrow::Return),
    Lmstat(commands::lmstat::Lmstat),
    Policy(commands::policy::Policy),
    Units(commands::units::Units),
    Agent(linux_only::Agent),
    Console(Box<commands::console::Console>),
    Device(Box<commands::device::Device>),
    Local(commands::local::Local),
    Serve(Box<commands::serve::Serve>),
    Notify(notify::Notify),
    Login(commands::login::Login),
    Logout(commands::login::Logout),
    Call(commands::call::CallFunction),
    Join(commands::join::Join),
    Machine(commands::machine::Machine),
    Slurm(commands::slurm::Slurm),
}

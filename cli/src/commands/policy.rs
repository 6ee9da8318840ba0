//! `trine policy`: the site's rules for who gets seats.

mod apply;
mod explain;
mod import;
mod show;
mod sync;

use std::path::Path;

use admin::connection::{Connection, block_on};
use admin::context::Purpose;
use admin::policy::uploader;
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
use policy::{Problem, RuleLicenses, SOURCE_BYTES_MAX};

use super::Call;

/// Control who may take, reserve and borrow seats
///
/// The site policy is one TOML file of groups and rules, stored in the cluster.
/// See docs/operate/policy.md.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine policy check policy.toml
  trine policy apply policy.toml
  trine policy explain cad-pro --user alice

A small policy:
  [groups.design]
  users = [\"alice\", \"bob\"]

  [[reserve]]
  products = [\"cad-pro\"]
  groups = [\"design\"]
  seats = 2

Other rules: allow, deny, max, priority, allow_borrow, deny_borrow, max_borrow, require,
idle, max_ttl, min_ttl, show_holders, unborrowable.")]
pub struct Policy {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Check(apply::Check),
    Apply(apply::Apply),
    Show(show::Show),
    Explain(explain::Explain),
    Import(import::Import),
    Sync(sync::SyncGroups),
}

impl Policy {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        block_on(async {
            match self.action {
                Action::Check(check) => check.run(call).await,
                Action::Apply(apply) => apply.run(call).await,
                Action::Show(show) => show.run(call).await,
                Action::Explain(explain) => explain.run(call).await,
                Action::Import(import) => import.run(call),
                Action::Sync(sync) => sync.run(call).await,
            }
        })?;
        Ok(Exit::Done)
    }
}

async fn connect(call: &Call) -> Result<Connection, Failure> {
    Connection::find(&call.global, Purpose::Operator).await
}

fn read(path: &Path) -> Result<(policy::Policy, RuleLicenses), Failure> {
    let text = input::read_text(path, SOURCE_BYTES_MAX as u64)
        .map_err(|error| Failure::reading("policy", path, &error).with_exit(Exit::Usage))?;
    policy::parse(&text).map_err(|problems| invalid(path, &problems))
}

fn invalid(path: &Path, problems: &[Problem]) -> Failure {
    let lines = problems.iter().map(|problem| format!("{}: {problem}", path.display()));
    Failure::usage(lines.collect::<Vec<_>>().join("\n"))
}

/// Such as `3 rules, 1 group`.
fn size(policy: &policy::Policy) -> String {
    let count = |n: usize, noun| format!("{n} {noun}{}", if n == 1 { "" } else { "s" });
    format!(
        "{}, {}",
        count(policy.rules.len(), "rule"),
        count(policy.named_groups().len(), "group")
    )
}

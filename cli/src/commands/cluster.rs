//! `trine cluster`: forming a cluster, seeing how it is, backing it up.

pub(super) mod backup;
mod backup_key;
mod clock_reset;
mod credentials;
mod doctor;
mod end_freeze;
mod enroll;
mod form;
mod freezes;
mod grow;
mod install;
mod maintenance;
mod may_stop;
mod plan;
mod replace;
pub(super) mod restore;
mod rotate_ca;
mod status;
mod support_bundle;
mod transfer_leader;
mod upgrade;

use std::time::Duration;

use admin::connection::{self, Connection};
use admin::context::{Purpose, Target};
use admin::terminal::Tone;
use clap::{Args, Subcommand};
use common::exit::Exit;
use common::failure::Failure;
use serde::Serialize;
use trine_client::{CallError, Endpoint, Outcome, Reason};

use super::Call;

/// Plan, form, inspect, maintain, back up and restore the cluster
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine --host node1.acme.example cluster init
  trine cluster status
  trine cluster upgrade --check
  trine cluster doctor
  trine cluster replace 3 --with node4.acme.example
  trine cluster backup today.backup --recipient ops.pub")]
pub struct Cluster {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Plan(plan::Plan),
    Install(install::Install),
    Form(form::Form),
    Grow(grow::Grow),
    Credentials(credentials::Credentials),
    Init(Init),
    Status(status::Status),
    ClockReset(clock_reset::ClockReset),
    Enroll(enroll::Enroll),
    Doctor(doctor::Doctor),
    SupportBundle(support_bundle::SupportBundle),
    TransferLeader(transfer_leader::TransferLeader),
    MayStop(may_stop::MayStop),
    Maintenance(maintenance::Maintenance),
    EndFreeze(end_freeze::EndFreeze),
    Upgrade(upgrade::Upgrade),
    Replace(replace::Replace),
    RotateCa(rotate_ca::RotateCa),
    Backup(backup::Backup),
    BackupKey(backup_key::BackupKey),
    Restore(restore::RestoreCluster),
}

/// Form a new cluster from the configured members
///
/// All three nodes must be up. Pass any node as --host. Do not use a balancer: it has
/// no leader to route to until the cluster is formed.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine --host node1.acme.example cluster init")]
struct Init {}

/// `trine cluster init --json`
#[derive(Debug, Serialize)]
struct Formed {
    /// 32 hexadecimal digits.
    cluster: String,
    /// The container that users see, 131-…
    virtual_container: String,
}

/// How long forming may take: three containers are asked for, a leader elected.
const FORMING_MAX: Duration = Duration::from_secs(30);

impl Cluster {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        if let Action::Restore(command) = &self.action
            && command.restore.rehearse
        {
            return command.rehearse(call);
        }
        connection::block_on(async {
            // Not before it is known that there is somebody to ask.
            let target = || Target::resolve(&call.global, Purpose::Operator);
            match self.action {
                Action::Plan(plan) => plan.run(call).await,
                Action::Install(install) => install.run(call),
                Action::Form(form) => form.run(call).await,
                Action::Grow(grow) => grow.run(call).await,
                Action::Credentials(credentials) => credentials.run(call).await,
                Action::Init(Init {}) => init(call, target()?).await,
                Action::Status(status) => status.run(call, target()?).await,
                Action::Backup(backup) if backup.is_offline() => backup.run_offline(call).await,
                Action::Backup(backup) => {
                    let target = target()?;
                    let server = server::serve::ServerDir::owning(&target.ca);
                    backup.run(call, target, server.as_ref()).await
                }
                Action::BackupKey(key) => key.run(call),
                Action::Restore(restore) => restore.run(call).await,
                Action::ClockReset(reset) => reset.run(call, target()?).await,
                Action::Enroll(enroll) => enroll.run(call, target()?).await,
                Action::Doctor(doctor) => doctor.run(call, target()?).await,
                Action::SupportBundle(bundle) => bundle.run(call).await,
                Action::TransferLeader(transfer) => transfer.run(call).await,
                Action::EndFreeze(end) => end.run(call, target()?).await,
                Action::MayStop(question) => question.run(call, target()?).await,
                Action::Maintenance(window) => window.run(call, target()?).await,
                Action::Upgrade(upgrade) => upgrade.run(call, target()?).await,
                Action::Replace(replace) => replace.run(call).await,
                Action::RotateCa(rotate) => rotate.run(call).await,
            }
        })
    }
}

async fn init(call: &Call, target: Target) -> Result<Exit, Failure> {
    let nodes = nodes(&target, call);
    let connection = Connection::patient(target, FORMING_MAX).await?;
    let formed = form(&connection, &nodes).await.map_err(|error| connection.failed(&error))?;
    call.console.result(&formed, |page| {
        let title = page.tone(Tone::Good, "The cluster is formed");
        page.line(title);
        page.facts(&[
            ("cluster", formed.cluster.clone()),
            ("virtual container", formed.virtual_container.clone()),
        ]);
        page.line("Next: trine license request");
    })?;
    Ok(Exit::Done)
}

/// The nodes themselves: what --host names, else the context's nodes.
fn nodes(target: &Target, call: &Call) -> Vec<Endpoint> {
    if call.global.host.is_some() || target.nodes.is_empty() {
        return target.hosts.clone();
    }
    target.nodes.clone()
}

/// Asks the first node that is there: the request is not repeated once one has it.
async fn form(connection: &Connection, nodes: &[Endpoint]) -> Result<Formed, CallError> {
    let mut answer = None;
    for node in nodes {
        match connection.operator().at(node.clone()).init().await {
            Ok(formed) => {
                let (cluster, virtual_container) = (formed.cluster_id, formed.virtual_container);
                return Ok(Formed { cluster, virtual_container });
            }
            Err(error) => {
                let what = error.failure();
                let absent = what.reason == Reason::Unreachable && what.outcome == Outcome::NotDone;
                answer = Some(error.clone());
                if !absent {
                    break;
                }
            }
        }
    }
    Err(answer.unwrap_or_else(|| {
        CallError::NotDone(trine_client::Failure {
            outcome: Outcome::NotDone,
            reason: Reason::Unreachable,
            message: "no server is specified".to_owned(),
            at: None,
            leader: None,
        })
    }))
}

//! `trine serve`: a single server, its credentials files, backup and restore.

mod service;

use std::path::PathBuf;

use admin::authority::ClientRole;
use admin::context::Target;
use clap::{Args, Subcommand};
use common::dates::show_date;
use common::exit::Exit;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use serde_json::json;
use server::process::{self, LogStyle};
use server::serve::{self, DirArg, ServeArgs};

use super::Call;
use super::cluster::{backup, restore};

/// Run a single license server: one process, one port, one directory
///
/// The first start creates the directory and all certificates, which then renew
/// themselves. Operator commands on this machine find a server in the default directory;
/// otherwise pass --context DIR/context.toml. Only licenses that the vendor issued for a
/// single server install here. It can grow into a cluster later: see `trine cluster grow`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Examples:
  trine serve
  trine serve --dir /srv/trine --address licenses.acme.example --health 127.0.0.1:22452
  trine license activate TICKET --portal https://portal.example.com
  trine serve credentials alice")]
pub struct Serve {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    server: ServeArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    Credentials(WriteCredentials),
    Backup(BackUpServer),
    Restore(RestoreServer),
    RotateCa(RotateCa),
    Install(service::Install),
    /// Stop and remove the Windows service; its data is kept
    #[command(after_help = "Examples:\n  trine serve uninstall")]
    Uninstall,
    /// Run as the Windows service; the service manager starts this
    #[command(hide = true, after_help = "Examples:\n  trine serve service")]
    Service,
}

/// Move the running server to a new CA, as after a theft of its key
///
/// The first run trusts a new CA beside the old one, and writes a new file for every credential.
/// Hand those out, then run it with --finish. Joined machines need nothing. Programs keep their
/// seats. If interrupted, run it again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine serve rotate-ca
  trine serve rotate-ca --finish")]
struct RotateCa {
    /// Switch to the new CA and remove the old one; exits with 3 while callers still use that
    #[arg(long)]
    finish: bool,
    /// Switch even so
    #[arg(long, requires = "finish")]
    force: bool,
    #[command(flatten)]
    dir: DirArg,
}

/// Write an application's credentials file: address, CA, certificate and key
///
/// The application sets TRINE_CREDENTIALS to the file. Running this again for the same name
/// writes the current address, and reuses the certificate unless it expires within 90
/// days or was revoked.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine serve credentials alice
  trine serve credentials grafana --role viewer
  trine serve credentials contractor --days 90 -o /tmp/contractor.credentials")]
struct WriteCredentials {
    /// The application's name: 1 to 120 letters, digits and -._~!$&'()*+,;=:@
    name: String,
    /// What the holder may do
    #[arg(long, value_enum, default_value_t)]
    role: ClientRole,
    /// Where to write the file [default: NAME.credentials]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Issue a new certificate that lasts so long; from 365 days on, it is renewed [default: 36500]
    #[arg(long, value_parser = admin::authority::days_parser())]
    days: Option<u32>,
    /// Overwrite an existing file
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    dir: DirArg,
}

/// Write an encrypted backup of the running server: ledger, history, CA, containers and settings
///
/// The file and its key are enough to restore the server, with its licenses, on any machine.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine cluster backup-key -o backup.key > backup.pub
  trine serve backup today.backup --recipient backup.pub
  trine serve backup --verify today.backup --identity backup.key")]
struct BackUpServer {
    #[command(flatten)]
    backup: backup::Backup,
    #[command(flatten)]
    dir: DirArg,
}

/// Restore a backup into a new directory, for `trine serve` to start
///
/// Applications keep their credentials files. Seats granted after the backup may still be
/// in use, so each product is frozen for its longest recent lease, or all for --quiet.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine serve restore today.backup --identity backup.key --rehearse
  trine serve restore today.backup --identity backup.key --quiet 10m

If interrupted, run the same command again.")]
struct RestoreServer {
    #[command(flatten)]
    restore: restore::Restore,
    #[command(flatten)]
    dir: DirArg,
}

impl Serve {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        if call.global.host.is_some() || call.global.context.is_some() {
            return Err(Failure::usage("`trine serve` takes neither --host nor --context")
                .next("name the server's directory with --dir, and its address with --address"));
        }
        match self.action {
            None => self.server.run(call).map(|()| Exit::Done),
            Some(Action::Credentials(credentials)) => credentials.run(call),
            Some(Action::Backup(command)) => command.run(call),
            Some(Action::RotateCa(command)) => command.run(call),
            Some(Action::Restore(command)) => command.run(call),
            Some(Action::Install(command)) => command.run(call).map(|()| Exit::Done),
            Some(Action::Uninstall) => service::uninstall(call).map(|()| Exit::Done),
            Some(Action::Service) => service::run(call).map(|()| Exit::Done),
        }
    }
}

impl WriteCredentials {
    fn run(self, call: &Call) -> Result<Exit, Failure> {
        let Self { name, role, output, days, force, dir } = self;
        let output = output
            .unwrap_or_else(|| format!("{}.credentials", trine_os::fs::escape_name(&name)).into());
        let (what, existing) = ("credentials file", Existing::forced(force));
        files::must_be_new(what, &output, existing)?;
        let (file, expires) =
            dir.resolve()?.credentials(&role.identity(&name)?, days, &call.world)?;
        files::write(what, &output, file.encode().as_bytes(), Access::Secret, existing)?;
        let expires = show_date(expires);
        let path = output.display().to_string();
        let result = json!({ "credentials": path, "address": file.hosts, "expires": expires });
        call.console.result(&result, |page| {
            page.line(format_args!(
                "Wrote {path} for the server at {}, valid until {expires}.",
                file.hosts
            ));
            page.line("Keep it secret; the application sets TRINE_CREDENTIALS to it.");
        })?;
        Ok(Exit::Done)
    }
}

impl RotateCa {
    fn run(self, call: &Call) -> Result<Exit, Failure> {
        let dir = self.dir.resolve()?;
        let rotating = dir.rotate_ca((self.finish, self.force), &call.world);
        let rotation = admin::connection::runtime()?.block_on(rotating)?;
        call.console.result(&rotation, |page| {
            let serve::Rotation { finished, credentials, ca, tokens, old_callers } = &rotation;
            page.line(match finished {
                true => "The new CA has replaced the old one. Take a backup, and make new join codes.",
                false => "The server trusts both CAs, and has not switched yet.",
            });
            let mut list = |title: &str, lines: &[String]| {
                if !lines.is_empty() {
                    page.line(title);
                    lines.iter().for_each(|line| page.line(format_args!("  {line}")));
                }
            };
            let files: Vec<_> = credentials.iter().map(|it| it.display().to_string()).collect();
            if *finished {
                return list("If the old key was stolen, hand these out again; they no longer trust it:", &files);
            }
            list("Hand out these files:", &files);
            list(&format!("These tokens' holders need {} as TRINE_CA:", ca.display()), tokens);
            list("These callers have not connected with their new files, and could be locked out:", old_callers);
            page.line("Then run this with --finish. Add --force if all listed callers have their new files.");
        })?;
        Ok(if self.finish && !rotation.finished { Exit::Refused } else { Exit::Done })
    }
}

impl BackUpServer {
    fn run(self, call: &Call) -> Result<Exit, Failure> {
        if self.backup.is_offline() {
            return admin::connection::block_on(self.backup.run_offline(call));
        }
        let dir = self.dir.resolve()?;
        dir.started()?;
        let target = Target::operator_of(&dir.context())?;
        admin::connection::block_on(self.backup.run(call, target, Some(&dir)))
    }
}

impl RestoreServer {
    fn run(self, call: &Call) -> Result<Exit, Failure> {
        if self.restore.rehearse {
            return restore::rehearsal::of_server(&self.restore, call);
        }
        let dir = self.dir.resolve()?;
        let opened = self.restore.read(call)?;
        let (state, _lock) = dir.begin_restore(&opened.backup, &opened.keys)?;
        process::log_to_stderr(LogStyle { level: "error", json: call.console.json() })?;
        let restoring = async |target| self.restore.apply(call, target, &opened).await;
        let restoring = serve::while_restoring(&dir, &state, &call.world, restoring);
        let restored = process::runtime()?.block_on(restoring)?;
        dir.finish_restore(state, &opened.backup)?;
        call.console.result(&restored, |page| {
            restored.show(page);
            page.line(format_args!("Start the server: trine serve --dir {}", dir.path().display()));
            if !trine_os::IS_LINUX
                && admin::context::system_server_dir().is_ok_and(|it| it == dir.path())
            {
                page.line("Or as a service: trine serve install");
            }
        })?;
        Ok(Exit::Done)
    }
}

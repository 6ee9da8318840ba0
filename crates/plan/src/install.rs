//! Installing a bundle on its host.

mod record;
mod stale;
mod system;

use std::path::{Path, PathBuf};
use std::process::Command;

use common::failure::Failure;
use serde::Serialize;

use self::record::Record;
use self::system::Account;
use crate::bundle::{self, Bundle, Files, Manifest, Role};

const STATE: &str = "var/lib/trine";

/// How to install.
#[derive(Debug)]
pub struct Installer {
    /// The absolute path of `trine`.
    pub program: PathBuf,
    /// Installs below this directory for the current user, and leaves the system alone.
    pub root: Option<PathBuf>,
    /// Replaces files that were edited or that no bundle installed.
    pub force: bool,
    /// Whether to create a node's container and start the services.
    pub start: bool,
    /// Whether a bundle from a restore moves the node's data aside.
    pub replace_data: bool,
}

/// What an installation did.
#[derive(Debug, Serialize)]
pub struct Installed {
    /// Such as `node-1`.
    pub server: String,
    /// The network interface with the host's address.
    pub interface: String,
    /// Files that were created or replaced.
    pub written: Vec<PathBuf>,
    /// Files whose local edits were kept.
    pub kept: Vec<PathBuf>,
    /// The fingerprint of a node's container.
    pub fingerprint: Option<String>,
    /// The systemd units that are now enabled and running.
    pub services: Vec<&'static str>,
}

impl Installer {
    /// Installs the bundle. One that is refused changes nothing.
    pub fn install(&self, bundle: &Bundle) -> Result<Installed, Failure> {
        let (manifest, role) = (&bundle.manifest, bundle.manifest.role);
        let root = self.root.as_deref().unwrap_or(Path::new("/"));
        let root = std::path::absolute(root).map_err(Failure::usage)?;
        let on_system = self.root.is_none();
        let interface = system::interface_of(manifest)?;
        if on_system {
            system::check_prerequisites(role, &self.program, self.start)?;
        }
        let mut files = self.adapt(bundle, &root, &interface)?;
        let replace_data = self.replace_data;
        let restore = files.remove(bundle::RESTORE).map(|file| Restore { file, replace_data });
        if replace_data && restore.is_none() {
            return Err(Failure::usage("--replace-data is for a node's bundle from a restore")
                .next("leave it out"));
        }
        let mut record = Record::open(&root, manifest, self.force)?;
        stale::check(bundle, &record, &root)?;
        record.revision = manifest.revision;
        let changes = record.compare(&root, &files, self.force)?;
        self.check_draft(role, &files, restore.as_ref())?;

        let account = if on_system { Account::create()? } else { Account::CURRENT };
        // Saved first, so that the restart is not lost if this run is interrupted.
        record.restart_due |=
            changes.write.iter().any(|it| !it.starts_with("etc/trine/tls/") && *it != bundle::PLAN);
        record.save(&root)?;
        for path in &changes.back_up {
            system::back_up(&root.join(path))?;
        }
        for &path in &changes.write {
            let owner = if path == bundle::KEY { account } else { Account::CURRENT };
            owner.write(&root.join(path), &files[path], bundle::mode(path))?;
        }
        record.set_files(&files);
        record.save(&root)?;
        match role {
            Role::Node => {
                account.create_dir(&root.join(STATE), 0o700)?;
                // A new file system that is mounted there belongs to root.
                account.take_if_present(&root.join(STATE).join("node"))?;
            }
            Role::Balancer => account.create_dir(&root.join("run/trine"), 0o755)?,
        }
        system::run(self.server(account, role, &[], &root).arg("--check"))?;
        if let Some(restore) = &restore {
            restore.run(&mut self.server(account, role, &Restore::ARGUMENTS, &root))?;
        }

        let fingerprint = (self.start && role == Role::Node)
            .then(|| self.fingerprint(account, manifest, &root))
            .transpose()?;
        let mut services = Vec::new();
        if on_system && self.start {
            services = system::start(role, record.restart_due)?;
            record.restart_due = false;
            record.save(&root)?;
        }
        let [written, kept] = [changes.write, changes.keep]
            .map(|paths| paths.iter().map(|path| root.join(path)).collect());
        Ok(Installed { server: manifest.server(), interface, written, kept, fingerprint, services })
    }

    /// The bundle's files with this host's paths, user and interface.
    fn adapt(&self, bundle: &Bundle, root: &Path, interface: &str) -> Result<Files, Failure> {
        let (program, prefix) = (plain(&self.program)?, plain(root)?.trim_end_matches('/'));
        let user = if self.root.is_some() { system::current_user() } else { system::USER.into() };
        let mut files = bundle.files.clone();
        for text in files.values_mut() {
            *text = text
                .replace(&format!("{} ", bundle::PROGRAM), &format!("{program} "))
                .replace("@ROOT@", prefix)
                .replace("@USER@", &user)
                .replace("@INTERFACE@", interface);
        }
        // A copy in /etc would hide the package's unit and its later upgrades.
        for unit in [bundle::NODE_UNIT, bundle::BALANCER_UNIT] {
            let packaged = root.join(unit.replacen("etc", "usr/lib", 1));
            if program == bundle::PROGRAM && packaged.exists() && !root.join(unit).exists() {
                files.remove(unit);
            }
        }
        Ok(files)
    }

    /// Checks the files in a private directory, before they replace any that work.
    fn check_draft(
        &self,
        role: Role,
        files: &Files,
        restore: Option<&Restore>,
    ) -> Result<(), Failure> {
        let draft = tempfile::tempdir().map_err(Failure::failed)?;
        for (path, text) in files {
            Account::CURRENT.write(&draft.path().join(path), text, 0o600)?;
        }
        let command = |arguments| self.server(Account::CURRENT, role, arguments, draft.path());
        let checked = system::run(command(&[]).arg("--check")).and_then(|_| {
            restore.map_or(Ok(()), |it| it.run(command(&Restore::ARGUMENTS).arg("--check")))
        });
        checked.map_err(|failure| failure.during("nothing was installed"))
    }

    /// Creates the node's container if it has none.
    fn fingerprint(
        &self,
        account: Account,
        node: &Manifest,
        root: &Path,
    ) -> Result<String, Failure> {
        let request = root.join(STATE).join(format!("{}.enroll", node.server()));
        let mut command = self.server(account, Role::Node, &["enroll", "--json", "--force"], root);
        let output = system::run(command.arg("--output").arg(request))?;
        let reply: serde_json::Value = serde_json::from_slice(&output).map_err(Failure::failed)?;
        serde_json::from_value(reply["fingerprint"].clone()).map_err(Failure::failed)
    }

    /// `trine ROLE ARGUMENTS --config FILE`
    fn server(&self, account: Account, role: Role, arguments: &[&str], root: &Path) -> Command {
        let config = root.join(format!("etc/trine/{}.toml", role.name()));
        let mut command = account.command(&self.program);
        command.arg(role.name()).args(arguments).arg("--config").arg(config);
        command
    }
}

/// The part of a bundle that prepares its node for a restore.
struct Restore {
    file: String,
    replace_data: bool,
}

impl Restore {
    const ARGUMENTS: [&str; 2] = ["prepare-restore", "-"];

    /// Passes the file through a pipe, because it holds the container unencrypted.
    fn run(&self, command: &mut Command) -> Result<(), Failure> {
        let (reader, mut writer) = std::io::pipe().map_err(Failure::failed)?;
        // A pipe holds at least so much, and a real file is far shorter.
        let bytes = &self.file.as_bytes()[..self.file.len().min(4_096)];
        std::io::Write::write_all(&mut writer, bytes).map_err(Failure::failed)?;
        drop(writer);
        let flag = self.replace_data.then_some("--replace-data");
        system::run(command.args(flag).stdin(reader)).map(drop)
    }
}

/// A path that needs no quoting for TOML, systemd or keepalived.
fn plain(path: &Path) -> Result<&str, Failure> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+".contains(&byte);
    path.to_str().filter(|text| text.bytes().all(allowed)).ok_or_else(|| {
        Failure::usage(format!("the path {path:?} cannot be used in configuration files"))
            .next("use only letters, digits and / . _ - +")
    })
}

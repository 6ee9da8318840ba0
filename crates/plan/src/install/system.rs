//! The host's interfaces, users, files and services.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use common::failure::Failure;
use trine_os::user::{User, is_administrator};

use crate::bundle::{self, Manifest, Role};

pub(super) const USER: &str = "trine";

/// `systemctl start` returns before a server binds its ports, which may fail.
const SETTLE: Duration = Duration::from_millis(1_500);

/// The interface that has the bundle's address.
pub(super) fn interface_of(manifest: &Manifest) -> Result<String, Failure> {
    let address = manifest.address;
    let interfaces = if_addrs::get_if_addrs()
        .map_err(|error| Failure::failed(format!("cannot list network interfaces: {error}")))?;
    let found = interfaces.iter().find(|interface| {
        interface.ip() == address || (interface.is_loopback() && address.is_loopback())
    });
    // An address label such as eth0:1 is not an interface.
    found.and_then(|found| found.name.split(':').next()).map(str::to_owned).ok_or_else(|| {
        let message = format!(
            "this bundle is for {} at {address}, which is not an address of this host",
            manifest.server()
        );
        Failure::refused("WRONG_HOST", message).next("install it on that host")
    })
}

pub(super) fn check_prerequisites(role: Role, program: &Path, start: bool) -> Result<(), Failure> {
    if !is_administrator() {
        return Err(Failure::usage("installing a bundle needs root")
            .next("run it with sudo, or stage the files with --root DIR"));
    }
    // The units hide home and temporary directories, and keepalived runs the program as root.
    if !["/usr", "/opt"].iter().any(|dir| program.starts_with(dir)) {
        return Err(Failure::usage(format!("a service cannot run {}", program.display()))
            .next("copy it to /usr/local/bin and run that copy"));
    }
    if start && !Path::new("/run/systemd/system").exists() {
        return Err(Failure::usage("systemd is not running on this host")
            .next("add --no-start, and start the server yourself"));
    }
    if start && role == Role::Balancer {
        run(Command::new("keepalived").arg("--version"))
            .map_err(|failure| failure.next("install keepalived 2.2 or later"))?;
    }
    Ok(())
}

/// Enables and starts the services, and gives their names.
pub(super) fn start(role: Role, restart: bool) -> Result<Vec<&'static str>, Failure> {
    let units = match role {
        Role::Node => vec!["trine-node"],
        Role::Balancer => {
            let root = Path::new("/");
            run(Command::new("sysctl").args(["-e", "-p"]).arg(root.join(bundle::SYSCTL)))?;
            run(Command::new("keepalived").arg("--config-test"))?;
            vec!["trine-balancer", "keepalived"]
        }
    };
    run(Command::new("systemctl").arg("daemon-reload"))?;
    for &unit in &units {
        let systemctl = |verb| {
            run(Command::new("systemctl").args([verb, unit])).map_err(|failure| {
                failure.next(format!("see `journalctl -u {unit}`, then run this again"))
            })
        };
        systemctl("enable")?;
        // Clears the start limit after a failed run. It fails for a unit that is not loaded.
        drop(systemctl("reset-failed"));
        systemctl(if restart { "restart" } else { "start" })?;
        std::thread::sleep(SETTLE);
        systemctl("is-active")?;
    }
    Ok(units)
}

/// Runs a command and gives its standard output.
pub(super) fn run(command: &mut Command) -> Result<Vec<u8>, Failure> {
    let problem = match command.output() {
        Ok(output) if output.status.success() => return Ok(output.stdout),
        Ok(output) => {
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
        }
        Err(error) => error.to_string(),
    };
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
    Err(Failure::failed(format!("`{}` failed: {}", words.join(" "), problem.trim())))
}

pub(super) fn current_user() -> String {
    User::current().and_then(User::name).unwrap_or(USER.to_owned())
}

/// Copies a file to the first unused name `FILE.old-N`.
pub(super) fn back_up(path: &Path) -> Result<(), Failure> {
    let mut names = (1..).map(|number| path.with_added_extension(format!("old-{number}")));
    let copy = names.find(|name| !name.exists()).expect("the names are unlimited");
    fs::copy(path, &copy).map(drop).map_err(|error| Failure::writing("file", &copy, &error))
}

/// The user and group that own files and run commands.
#[derive(Clone, Copy)]
pub(super) struct Account(Option<User>);

impl Account {
    pub(super) const CURRENT: Self = Self(None);

    /// The service user, created if missing.
    pub(super) fn create() -> Result<Self, Failure> {
        let find = || User::named(USER);
        if find().is_none() {
            let lines = include_str!("../../files/trine.conf").lines();
            let users = lines.filter(|line| line.starts_with("u "));
            run(Command::new("systemd-sysusers").arg("--inline").args(users))?;
        }
        let user =
            find().ok_or_else(|| Failure::failed(format!("cannot create the user {USER}")))?;
        Ok(Self(Some(user)))
    }

    pub(super) fn command(self, program: &Path) -> Command {
        let mut command = Command::new(program);
        if let Some(user) = self.0 {
            user.apply_to(command.current_dir("/"));
        }
        command
    }

    /// Replaces a file atomically. The umask does not apply.
    pub(super) fn write(self, path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
        let write = || {
            let dir = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
            create_dirs(dir)?;
            let mut draft = tempfile::NamedTempFile::new_in(dir)?;
            draft.write_all(text.as_bytes())?;
            User::set_access(draft.as_file(), self.0, mode)?;
            draft.as_file().sync_all()?;
            draft.persist(path)?;
            trine_os::fs::sync_dir(dir)
        };
        write().map_err(|error| Failure::writing("file", path, &error))
    }

    /// Becomes the owner of `path`. A link is not followed, because the service can create one.
    pub(super) fn take_if_present(self, path: &Path) -> Result<(), Failure> {
        match self.0.filter(|_| path.exists()) {
            Some(user) => {
                user.give(path).map_err(|error| Failure::writing("directory", path, &error))
            }
            None => Ok(()),
        }
    }

    pub(super) fn create_dir(self, path: &Path, mode: u32) -> Result<(), Failure> {
        create_dirs(path)
            .and_then(|()| User::set_access(&File::open(path)?, self.0, mode))
            .map_err(|error| Failure::writing("directory", path, &error))
    }
}

/// Creates missing directories that the service user can enter, whatever the umask.
fn create_dirs(path: &Path) -> io::Result<()> {
    let missing: Vec<_> = path.ancestors().take_while(|dir| !dir.exists()).collect();
    fs::create_dir_all(path)?;
    missing.iter().try_for_each(|dir| trine_os::fs::set_mode(dir, 0o755))
}

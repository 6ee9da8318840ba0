//! Sets up the packaged unit `trine-sync.service`.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use admin::connection::Connection;
use admin::context::Credential;
use admin::sync::ReportArgs;
use common::failure::Failure;
use common::files::{self, Access, Existing};
use trine_activation::Portal;
use trine_os::user::{User, is_administrator};

const NAME: &str = "trine-sync";
/// The unit's state directory, where its certificate can renew itself.
const DIR: &str = "/var/lib/trine-sync";
const SETTINGS: &str = "/etc/trine/sync.env";

pub(super) struct Service(User);

impl Service {
    pub(super) fn prepare() -> Result<Self, Failure> {
        if !trine_os::IS_LINUX {
            return Err(Failure::needs_linux("--install-service")
                .next("keep `trine license sync --every 1h` running instead"));
        }
        if !is_administrator() {
            return Err(Failure::usage("--install-service needs root").next("run it with sudo"));
        }
        User::named(NAME).map(Self).ok_or_else(|| {
            Failure::usage(format!("there is no user {NAME}"))
                .next("install the trine package, or run `trine license sync --every 1h` yourself")
        })
    }

    pub(super) async fn install(
        &self,
        connection: &Connection,
        portal: Option<&Portal>,
        (reports, every): (&ReportArgs, Option<Duration>),
    ) -> Result<(), Failure> {
        let target = &connection.target;
        let Credential::Certificate(pair) = &target.credential else {
            return Err(Failure::usage("the service needs an operator's certificate"));
        };
        let hosts = target.hosts.iter().chain(target.fallbacks());
        let hosts: Vec<_> = hosts.map(ToString::to_string).collect();
        let mut settings =
            format!("TRINE_HOST={}\nTRINE_SYNC_FLAGS={}\n", hosts.join(","), reports.flag());
        let mut set = |name: &str, value: &str| _ = writeln!(settings, "{name}={value}");
        files::private_dir("service directory", Path::new(DIR))?;
        self.give(Path::new(DIR))?;
        for (variable, name, source) in [
            ("TRINE_CA", "ca.pem", &target.ca),
            ("TRINE_CERT", "operator.pem", &pair.cert),
            ("TRINE_KEY", "operator.key", &pair.key),
        ] {
            set(variable, &self.store(name, &files::read_raw("credential", source, 1 << 20)?)?);
        }
        // Without a named portal, the service also follows vendors that are activated later.
        let firms = connection.operator().list_firms().await;
        let firms = firms.map_err(|error| connection.unread(&error))?.firms;
        let is_recorded =
            |url: &str| firms.iter().flat_map(|it| &it.portal).any(|it| it.url == url);
        if let Some((url, ca)) = portal.map(Portal::settings).filter(|it| !is_recorded(&it.0)) {
            set("TRINE_PORTAL", &url);
            if let Some(ca) = ca {
                set("TRINE_PORTAL_CA", &self.store("portal-ca.pem", ca.as_bytes())?);
            }
        }
        if let Some(every) = every {
            set("TRINE_SYNC_EVERY", &format!("{}s", every.as_secs().max(1)));
        }
        for name in ["HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"] {
            if let Ok(value) = std::env::var(name) {
                set(name, &format!("'{}'", value.replace(['\'', '\n'], "")));
            }
        }
        let path = Path::new(SETTINGS);
        let created = std::fs::create_dir_all(files::parent(path));
        created.map_err(|error| Failure::writing("settings", path, &error))?;
        files::write("settings", path, settings.as_bytes(), Access::Secret, Existing::Replace)?;
        for verb in ["enable", "restart"] {
            let status = Command::new("systemctl").args([verb, NAME]).status();
            if !status.is_ok_and(|it| it.success()) {
                return Err(Failure::failed(format!("`systemctl {verb} {NAME}` failed"))
                    .next(format!("{SETTINGS} is written; see `systemctl status {NAME}`")));
            }
        }
        Ok(())
    }

    /// Returns the file's path.
    fn store(&self, name: &str, bytes: &[u8]) -> Result<String, Failure> {
        let path = format!("{DIR}/{name}");
        files::write("credential", Path::new(&path), bytes, Access::Secret, Existing::Replace)?;
        self.give(Path::new(&path)).map(|()| path)
    }

    fn give(&self, path: &Path) -> Result<(), Failure> {
        self.0.give(path).map_err(|error| Failure::writing("credential", path, &error))
    }
}

//! Deciding whether a command uses the sign-in of `trine login`, or the server of `trine join`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use common::detail::Detail;
use trine_client::sign_in::Store;
use trine_client::{Client, Endpoint, Options, Reason, credentials};

use super::{ContextFile, Credential, Environment, Purpose, Target};
use crate::global::Global;

/// How long an unknown address has to show which server it is.
const PROBE_MAX: Duration = Duration::from_secs(3);

impl Target {
    /// Whether this is a sign-in or a joined server. Its file stands for both the CA and the token.
    pub fn is_sign_in(&self) -> bool {
        let is_both = matches!(&self.credential, Credential::TokenFile(it) if *it == self.ca);
        is_both && (self.has_extension("json") || self.has_extension("credentials"))
    }

    /// Whether this is a joined server, or another file in a folder of servers. Without `nodes`,
    /// it is asked alone, and only at `hosts`.
    pub fn is_joined(&self) -> bool {
        self.is_sign_in()
            && (trine_client::join::is_record(&self.ca) || self.has_extension("credentials"))
    }

    fn has_extension(&self, extension: &str) -> bool {
        self.ca.extension().is_some_and(|it| it.eq_ignore_ascii_case(extension))
    }
}

/// For a command that names no CA. A default context comes first, unless `TRINE_PORTAL` names a
/// sign-in.
pub(super) fn find(
    global: &Global,
    context: &ContextFile,
    purpose: Purpose,
    environment: Environment<'_>,
) -> Option<Target> {
    let is_set = |name| environment(name).is_some();
    let has_context = global.context.is_some()
        || is_set("TRINE_CONTEXT")
        || is_set("TRINE_CREDENTIALS")
        || (!context.hosts.is_empty() && !is_set("TRINE_PORTAL"));
    if has_context || purpose != Purpose::Application {
        return None;
    }
    let var = |name: &str| {
        let flag = global.host.clone().filter(|_| name == "TRINE_HOST");
        flag.or_else(|| environment(name)?.into_string().ok())
    };
    let (file, hosts, nodes) = if global.host.is_some() {
        let hosts = credentials::bare_hosts(var);
        (file_for(&hosts, &var)?, hosts, Vec::new())
    } else {
        let joined = trine_client::join::servers(var);
        let (file, hosts) = joined.into_iter().chain(sign_ins(environment)).next()?;
        (file, hosts.clone(), hosts)
    };
    let credential = Credential::TokenFile(file.clone());
    Some(Target { nodes, hosts, ca: file, credential, development: None })
}

/// The file in a folder of servers for the server at `hosts`. If several files or none have that
/// address, it is the first that works there.
fn file_for(hosts: &[Endpoint], var: &dyn Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let (first, mut named) = (hosts.first()?, credentials::named_files(var));
    if named.len() == 1 {
        return named.pop();
    }
    let files = if named.is_empty() { credentials::further_files(var) } else { named.clone() };
    if files.is_empty() || (named.is_empty() && super::agent::answers_as_agent(first)) {
        return None;
    }
    let proxy = var("TRINE_PROXY");
    let fits = async |file: &Path| {
        let options = Options::of_file_at(file, hosts).ok()?.patience(PROBE_MAX);
        let options = options.with_settings(|name| proxy.clone().filter(|_| name == "TRINE_PROXY"));
        let answer = Client::connect(options.ok()?).await.ok()?.whoami().await;
        let Err(error) = answer else { return Some(true) };
        Some(match error.reason() {
            // The command will report the clock.
            Reason::Untrusted if Detail::CertificateDate.is_in(&error.failure().message) => true,
            // The command will report the outage. On loopback, an agent may yet start there.
            Reason::Unreachable => first.loopback().is_empty(),
            reason => !reason.is_not_allowed(),
        })
    };
    let search = || {
        let runtime = crate::connection::runtime().ok()?;
        let found = files.iter().find(|file| runtime.block_on(fits(file)) == Some(true)).cloned();
        // A name lookup may be stuck.
        runtime.shutdown_background();
        found
    };
    // The caller may be inside a runtime, where another cannot run.
    std::thread::scope(|scope| scope.spawn(search).join().ok()?).or(named.into_iter().next())
}

/// Whether `TRINE_HOST` names a server in a folder, or may be the new address of a joined one.
pub(super) fn may_name_joined(environment: Environment<'_>) -> bool {
    let var = |name: &str| environment(name)?.into_string().ok();
    let hosts = credentials::hosts_for_joined(var);
    !credentials::named_files(var).is_empty()
        || hosts.first().is_some_and(|first| !super::agent::answers_as_agent(first))
}

/// The file and the servers of each sign-in that applies, newest first.
pub fn sign_ins(environment: Environment<'_>) -> Vec<(PathBuf, Vec<Endpoint>)> {
    Store::selected(|name| environment(name)?.into_string().ok())
}

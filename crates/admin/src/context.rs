//! Which servers to ask and as whom: flags, then environment, then the context file, then
//! a sign-in.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use common::failure::Failure;
use common::files;
use input::place;
use serde::{Deserialize, Serialize};
use trine_client::Endpoint;
use trine_client::credentials::{self, CredentialsFile};
use trine_os::{UserDir, dirs};

use crate::global::Global;

mod agent;
mod sign_in;

pub use sign_in::sign_ins;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// What a command does, and so in which role it speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Takes, renews and releases seats.
    Application,
    /// Runs the cluster.
    Operator,
}

/// A context file, as it is written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContextFile {
    /// The servers that commands ask, balancers or nodes: `host` or `host:port`.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// The nodes themselves, for `trine cluster status` without a quorum, and for any command
    /// while `hosts` cannot be reached.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// The cluster CA's certificate.
    pub ca: Option<PathBuf>,
    /// An application's bearer token.
    pub token_file: Option<PathBuf>,
    /// The directory of the development cluster that this was written for.
    pub development: Option<PathBuf>,
    /// Who asks for seats.
    pub application: Option<Pair>,
    /// Who runs the cluster.
    pub operator: Option<Pair>,
}

/// A certificate and its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pair {
    /// The certificate, PEM.
    pub cert: PathBuf,
    /// Its key, PEM.
    pub key: PathBuf,
}

/// How a command proves who it speaks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credential {
    /// By certificate.
    Certificate(Pair),
    /// By the bearer token in this file.
    TokenFile(PathBuf),
}

/// Where a command goes, and as whom.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The servers to ask, in order of preference.
    pub hosts: Vec<Endpoint>,
    /// The nodes themselves, as far as anybody named them.
    pub nodes: Vec<Endpoint>,
    /// The cluster CA's certificate. Empty for a [local agent](Self::is_agent).
    pub ca: PathBuf,
    /// Who asks.
    pub credential: Credential,
    /// The development cluster behind it, if it is one.
    pub development: Option<PathBuf>,
}

/// Looks a variable up; an empty one counts as absent.
type Environment<'a> = &'a dyn Fn(&str) -> Option<OsString>;

/// The variables that name a file, into which its contents may have been pasted.
const FILES: [&str; 6] = [
    "TRINE_CREDENTIALS",
    "TRINE_CONTEXT",
    "TRINE_CA",
    "TRINE_CERT",
    "TRINE_KEY",
    "TRINE_TOKEN_FILE",
];

/// The process's own environment.
pub fn environment(name: &str) -> Option<OsString> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(if FILES.contains(&name) { credentials::hide_secret(value) } else { value })
}

impl Target {
    /// Finds the servers and the identity for a command.
    pub fn resolve(global: &Global, purpose: Purpose) -> Result<Self, Failure> {
        Self::resolve_in(global, purpose, &environment)
    }

    /// The operator of a context file, whatever the environment says.
    pub fn operator_of(context: &Path) -> Result<Self, Failure> {
        let global = Global { host: None, context: Some(context.to_owned()), json: false };
        Self::resolve_in(&global, Purpose::Operator, &|_| None)
    }

    /// The nodes, if the hosts are a virtual IP or balancers in front of them.
    pub fn fallbacks(&self) -> &[Endpoint] {
        let asks_a_node = self.hosts.iter().any(|host| self.nodes.contains(host));
        // A development cluster runs on one machine, and lists both of its balancers.
        if asks_a_node || self.development.is_some() { &[] } else { &self.nodes }
    }

    /// Where the user named the servers.
    pub fn hosts_origin(&self) -> &'static str {
        let Some((name, list)) =
            SERVERS.into_iter().find_map(|name| Some((name, environment(name)?)))
        else {
            return match environment("TRINE_CREDENTIALS") {
                _ if self.is_joined() && self.nodes.is_empty() => "--host",
                _ if self.is_joined() => "the join code",
                _ if self.is_sign_in() => "the sign-in",
                Some(_) => "--host or TRINE_CREDENTIALS",
                None => "--host or the context file",
            };
        };
        let listed = Endpoint::parse_list(&list.to_string_lossy()).unwrap_or_default();
        if self.hosts.iter().all(|host| listed.contains(host)) { name } else { "--host" }
    }

    fn resolve_in(
        global: &Global,
        purpose: Purpose,
        environment: Environment<'_>,
    ) -> Result<Self, Failure> {
        let mut context = read_context(global, environment)?;
        let named =
            global.host.is_some() || SERVERS.into_iter().any(|name| environment(name).is_some());
        let is_own = !named || global.host.is_some() || sign_in::may_name_joined(environment);
        if is_own && let Some(target) = sign_in::find(global, &context, purpose, environment) {
            return Ok(target);
        }
        if let Some(agent) = agent::find(global, &context, purpose, environment)? {
            return Ok(agent);
        }
        if named {
            // Other servers than the context's, so other nodes too.
            (context.nodes, context.development) = (Vec::new(), None);
        }
        if environment("TRINE_CA").is_some() && environment("TRINE_CREDENTIALS").is_none() {
            // Another cluster, which the context's identities are unknown to.
            (context.application, context.operator, context.token_file) = (None, None, None);
        }
        let path = |name: &str| environment(name).map(PathBuf::from);
        let ca = path("TRINE_CA").or_else(|| context.ca.clone()).ok_or_else(|| {
            let missing = Failure::usage("no cluster CA is set, so servers cannot be verified");
            missing.next(if named { HOW_TO_TRUST } else { HOW_TO_CONNECT })
        })?;
        let hosts = hosts(global, &context, environment)?;
        let nodes = match &context.nodes[..] {
            [] => hosts.clone(),
            nodes => endpoints("the context's nodes", &nodes.join(","))?,
        };
        Ok(Self {
            hosts,
            nodes,
            ca,
            credential: credential(&context, purpose, environment)?,
            development: context.development,
        })
    }
}

/// The variables that name servers, the first that is set counts.
const SERVERS: [&str; 2] = ["TRINE_HOST", "CODEMETER_HOST"];

const HOW_TO_CONNECT: &str = "run `trine join CODE`, or `trine up` for a development cluster, set TRINE_CREDENTIALS, or set TRINE_HOST, TRINE_CA, \
     and TRINE_CERT with TRINE_KEY or TRINE_TOKEN_FILE; for seats that a vendor hosts, run `trine login`; \
     for a node-locked license, see `trine local --help`";

/// Where the servers are named already.
const HOW_TO_TRUST: &str = "set TRINE_CA to the cluster's ca.pem, and set your identity: TRINE_CERT with TRINE_KEY, or \
 TRINE_TOKEN_FILE; an application can instead run `trine join CODE` for that server";

fn hosts(
    global: &Global,
    context: &ContextFile,
    environment: Environment<'_>,
) -> Result<Vec<Endpoint>, Failure> {
    if let Some(hosts) = &global.host {
        if hosts.is_empty() {
            return Err(Failure::usage("--host is empty").next("name a server, or omit the flag"));
        }
        return endpoints("--host", hosts);
    }
    for name in SERVERS {
        let Some(hosts) = environment(name) else { continue };
        let mut hosts = hosts.to_string_lossy().into_owned();
        if name == "CODEMETER_HOST" && environment("TRINE_CREDENTIALS").is_some() {
            hosts = credentials::with_codemeter(Some(&hosts), &context.hosts.join(","));
        }
        return endpoints(name, &hosts);
    }
    if context.hosts.is_empty() {
        return Err(Failure::usage("no server is specified").next(HOW_TO_CONNECT));
    }
    endpoints("the context's hosts", &context.hosts.join(","))
}

fn endpoints(source: &str, list: &str) -> Result<Vec<Endpoint>, Failure> {
    if list.is_empty() {
        return Ok(Vec::new());
    }
    Endpoint::parse_list(list).map_err(|error| Failure::usage(format!("{source}: {error}")))
}

fn credential(
    context: &ContextFile,
    purpose: Purpose,
    environment: Environment<'_>,
) -> Result<Credential, Failure> {
    let path = |name: &str| environment(name).map(PathBuf::from);
    match (path("TRINE_CERT"), path("TRINE_KEY"), path("TRINE_TOKEN_FILE")) {
        (Some(_), _, Some(_)) | (_, Some(_), Some(_)) => {
            let set = if path("TRINE_CERT").is_some() { "TRINE_CERT" } else { "TRINE_KEY" };
            return Err(Failure::usage(format!("both {set} and TRINE_TOKEN_FILE are set"))
                .next("unset one of them"));
        }
        (Some(cert), Some(key), None) => return Ok(Credential::Certificate(Pair { cert, key })),
        (Some(_), None, None) | (None, Some(_), None) => {
            return Err(Failure::usage(
                "TRINE_CERT and TRINE_KEY must be set together; one is missing",
            )
            .next("set both to PEM files, or set TRINE_TOKEN_FILE alone"));
        }
        (None, None, Some(token)) => return Ok(Credential::TokenFile(token)),
        (None, None, None) => {}
    }
    let (certificate, role) = match purpose {
        Purpose::Application => (&context.application, "application"),
        Purpose::Operator => (&context.operator, "operator"),
    };
    let token = context.token_file.clone().filter(|_| purpose == Purpose::Application);
    match (certificate, token) {
        (Some(pair), _) => Ok(Credential::Certificate(pair.clone())),
        (None, Some(token)) => Ok(Credential::TokenFile(token)),
        (None, None) => Err(Failure::not_allowed(
            "NO_IDENTITY",
            format!("this needs an {role}'s identity and none is set"),
        )
        .next(HOW_TO_CONNECT)),
    }
}

/// The context file in force; an empty one when none was named and none is in
/// the usual place.
fn read_context(global: &Global, environment: Environment<'_>) -> Result<ContextFile, Failure> {
    if let Some(path) = &global.context {
        return load(path);
    }
    let listed = environment("TRINE_CREDENTIALS").map(|list| credentials::split(&list));
    if let Some(path) = listed.into_iter().flatten().next() {
        return files::read_text("credentials file", &path, FILE_BYTES_MAX)
            .and_then(|text| from_credentials(&path, &text))
            .map_err(|failure| failure.during("TRINE_CREDENTIALS"));
    }
    if let Some(path) = environment("TRINE_CONTEXT") {
        return load(Path::new(&path)).map_err(|failure| failure.during("TRINE_CONTEXT"));
    }
    let servers = [user_server_dir(environment), system_server_dir().ok()];
    let servers = servers.into_iter().flatten().map(|dir| dir.join("context.toml"));
    let found = default_path(environment).into_iter().chain(servers).find(|path| path.exists());
    found.map_or_else(|| Ok(ContextFile::default()), |path| load(&path))
}

/// The directory of the single server that systemd or root runs.
pub const SYSTEM_SERVER_DIR: &str = "/var/lib/trine/server";

/// The same on any system.
pub fn system_server_dir() -> std::io::Result<PathBuf> {
    Ok(dirs::service()?.join("server"))
}

/// `trine` in one of the user's standard directories.
pub fn user_dir(kind: UserDir, environment: Environment<'_>) -> Option<PathBuf> {
    dirs::user(kind, |name| environment(name).map(PathBuf::from))
}

/// The default directory of a single server that this user runs.
pub fn user_server_dir(environment: Environment<'_>) -> Option<PathBuf> {
    Some(user_dir(UserDir::State, environment)?.join("server"))
}

/// Where the current context is kept: `trine/context.toml` in the user's
/// configuration directory. `None` when the user has none.
pub fn default_path(environment: Environment<'_>) -> Option<PathBuf> {
    Some(user_dir(UserDir::Config, environment)?.join("context.toml"))
}

/// The context of a credentials file. The server checks the role of its one identity.
fn from_credentials(path: &Path, text: &str) -> Result<ContextFile, Failure> {
    let file = CredentialsFile::parse(text.as_bytes()).ok_or_else(|| {
        Failure::usage(format!("{}: {}", path.display(), CredentialsFile::INVALID))
            .next("`trine cluster credentials` creates one")
    })?;
    let pair = Pair { cert: path.to_owned(), key: path.to_owned() };
    Ok(ContextFile {
        hosts: vec![file.hosts],
        ca: Some(path.to_owned()),
        application: Some(pair.clone()),
        operator: Some(pair),
        ..ContextFile::default()
    })
}

/// Reads a context file or a credentials file. Relative paths in it start at its folder.
pub fn load(path: &Path) -> Result<ContextFile, Failure> {
    let text = files::read_text("context file", path, FILE_BYTES_MAX)?;
    if input::to_pem(text.as_bytes()).contains("\n-----BEGIN ") {
        return from_credentials(path, &text);
    }
    let mut context: ContextFile = toml::from_str(&text).map_err(|error| {
        Failure::usage(format!("the context file {} is not readable: {error}", path.display()))
    })?;
    let base = path.parent().unwrap_or(Path::new(""));
    let paths = [&mut context.ca, &mut context.token_file].into_iter().flatten();
    let pairs = [&mut context.application, &mut context.operator].into_iter().flatten();
    for relative in paths.chain(pairs.flat_map(|pair| [&mut pair.cert, &mut pair.key])) {
        *relative = place(&base.join(&relative));
    }
    Ok(context)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use common::exit::Exit;

    use super::*;

    const CONTEXT: &str = r#"
hosts = ["127.0.0.1:1", "127.0.0.1:2"]
ca = "pki/ca.pem"
application = { cert = "pki/app.pem", key = "pki/app.key" }
"#;

    fn global(context: Option<&Path>, host: Option<&str>) -> Global {
        Global { host: host.map(str::to_owned), context: context.map(Path::to_owned), json: false }
    }

    fn resolve(
        global: &Global,
        purpose: Purpose,
        variables: &[(&str, &str)],
    ) -> Result<Target, Failure> {
        let variables: BTreeMap<_, _> = variables.iter().copied().collect();
        Target::resolve_in(global, purpose, &|name| variables.get(name).map(OsString::from))
    }

    #[test]
    fn the_flag_beats_the_environment_beats_the_context() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("context.toml");
        std::fs::write(&file, CONTEXT).expect("the context");
        let ports = |host: Option<&str>, variables: &[(&str, &str)]| -> Vec<u16> {
            resolve(&global(Some(&file), host), Purpose::Application, variables)
                .expect("a target")
                .hosts
                .iter()
                .map(Endpoint::port)
                .collect()
        };
        let both = [("TRINE_HOST", "b:4"), ("CODEMETER_HOST", "c:5")];
        assert_eq!(ports(Some("a:3"), &both), [3]);
        assert_eq!(ports(None, &both), [4]);
        assert_eq!(ports(None, &both[1..]), [5]);
        assert_eq!(ports(None, &[]), [1, 2]);
        assert_eq!(ports(Some("a,b:9"), &[]), [wire::CLIENT_PORT, 9]);
    }

    #[test]
    fn paths_in_a_context_start_at_its_folder() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("context.toml");
        std::fs::write(&file, CONTEXT).expect("the context");
        let target = resolve(&global(Some(&file), None), Purpose::Application, &[]);
        let target = target.expect("a target");
        assert_eq!(target.ca, dir.path().join("pki/ca.pem"));
        let pair =
            Pair { cert: dir.path().join("pki/app.pem"), key: dir.path().join("pki/app.key") };
        assert_eq!(target.credential, Credential::Certificate(pair));
    }

    #[test]
    fn servers_named_elsewhere_are_asked_and_not_the_contexts_nodes() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("context.toml");
        std::fs::write(&file, CONTEXT).expect("the context");
        let variables = [("TRINE_HOST", "elsewhere:7")];
        let target = resolve(&global(Some(&file), None), Purpose::Application, &variables);
        let target = target.expect("a target");
        assert_eq!(target.nodes, target.hosts);
        assert_eq!(target.development, None);
    }

    #[test]
    fn another_clusters_ca_takes_no_identity_of_the_context() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("context.toml");
        std::fs::write(&file, CONTEXT).expect("the context");
        let variables = [("TRINE_HOST", "elsewhere"), ("TRINE_CA", "ca")];
        let refused = resolve(&global(Some(&file), None), Purpose::Application, &variables);
        assert_eq!(refused.expect_err("no identity").exit(), Exit::NotAllowed);
    }

    #[test]
    fn an_identity_of_the_other_role_is_not_used() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("context.toml");
        std::fs::write(&file, CONTEXT).expect("the context");
        let refused = resolve(&global(Some(&file), None), Purpose::Operator, &[]);
        assert_eq!(refused.expect_err("no operator").exit(), Exit::NotAllowed);
    }

    #[test]
    fn half_a_pair_is_a_mistake() {
        let variables = [("TRINE_HOST", "a"), ("TRINE_CA", "ca"), ("TRINE_CERT", "cert")];
        let refused = resolve(&global(None, None), Purpose::Operator, &variables);
        assert_eq!(refused.expect_err("no key").exit(), Exit::Usage);
    }

    #[test]
    fn nobody_named_is_a_usage_error_that_says_how_to_begin() {
        let refused = resolve(&global(None, None), Purpose::Operator, &[]).expect_err("nothing");
        assert!(refused.to_string().contains("trine up"), "{refused}");
    }
}

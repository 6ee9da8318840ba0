//! Deciding whether a command uses the sign-in of `trine login`, or the server of `trine join`.

use std::path::PathBuf;

use trine_client::Endpoint;
use trine_client::sign_in::Store;

use super::{ContextFile, Credential, Environment, Purpose, Target};
use crate::global::Global;

impl Target {
    /// Whether this is a sign-in or a joined server. Its file stands for both the CA and the token.
    #[doc(hidden)]
    pub fn is_sign_in(&self) -> bool {
        let is_both = matches!(&self.credential, Credential::TokenFile(it) if *it == self.ca);
        is_both && !self.is_agent() && self.ca.extension().is_some_and(|it| it == "json")
    }

    #[doc(hidden)]
    pub fn is_joined(&self) -> bool {
        self.is_sign_in() && trine_client::join::is_record(&self.ca)
    }
}

/// For a command that names no server. A default context comes first, unless `TRINE_PORTAL`
/// names a sign-in.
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
    let joined = trine_client::join::servers(|name| environment(name)?.into_string().ok());
    let (file, hosts) = joined.into_iter().chain(sign_ins(environment)).next()?;
    let credential = Credential::TokenFile(file.clone());
    Some(Target { nodes: hosts.clone(), hosts, ca: file, credential, development: None })
}

/// Whether `TRINE_HOST` may be the new address of a joined server.
pub(super) fn may_name_joined(environment: Environment<'_>) -> bool {
    let var = |name: &str| environment(name)?.into_string().ok();
    let hosts = trine_client::credentials::hosts_for_joined(var);
    hosts.first().is_some_and(|first| !super::agent::answers_as_agent(first))
}

/// The file and the servers of each sign-in that applies, newest first.
#[doc(hidden)]
pub fn sign_ins(environment: Environment<'_>) -> Vec<(PathBuf, Vec<Endpoint>)> {
    Store::selected(|name| environment(name)?.into_string().ok())
}

//! Deciding whether a command talks to a local `trine agent`.

use std::path::PathBuf;

use common::failure::Failure;
use trine_client::Endpoint;

use super::{ContextFile, Credential, Environment, Purpose, Target, hosts};
use crate::global::Global;
use crate::{connection, health};

impl Target {
    /// Whether this is a local agent, which needs no CA or credential. Both paths are empty.
    pub fn is_agent(&self) -> bool {
        self.ca.as_os_str().is_empty()
    }
}

pub(super) fn find(
    global: &Global,
    context: &ContextFile,
    purpose: Purpose,
    environment: Environment<'_>,
) -> Result<Option<Target>, Failure> {
    let Ok(hosts) = hosts(global, context, environment) else { return Ok(None) };
    let Some(first) = hosts.first() else { return Ok(None) };
    let is_set = |name| environment(name).is_some();
    let is_agent = match (first.socket(), purpose) {
        (Some(_), Purpose::Application) => true,
        (Some(_), Purpose::Operator) => {
            let message = format!("{first} is an agent, which serves no operator commands");
            return Err(Failure::usage(message).next("name the cluster with --host"));
        }
        (None, Purpose::Operator) => false,
        _ if hosts.iter().any(|host| host.loopback().is_empty()) => false,
        _ if ["TRINE_CREDENTIALS", "TRINE_CA", "TRINE_CERT", "TRINE_KEY", "TRINE_TOKEN_FILE"]
            .into_iter()
            .any(is_set) =>
        {
            false
        }
        _ if context.ca.is_none() => context.application.is_none() && context.token_file.is_none(),
        _ if global.context.is_some() || is_set("TRINE_CONTEXT") => false,
        // Beside a default context, an unlisted port is an agent or a tunnel to its cluster.
        _ => !is_listed(first, context) && answers_as_agent(first),
    };
    Ok(is_agent.then(|| Target {
        hosts,
        nodes: Vec::new(),
        ca: PathBuf::new(),
        credential: Credential::TokenFile(PathBuf::new()),
        development: None,
    }))
}

fn is_listed(host: &Endpoint, context: &ContextFile) -> bool {
    let mut listed = context.hosts.iter().chain(&context.nodes);
    listed.any(|text| Endpoint::parse_list(text).is_ok_and(|list| list.contains(host)))
}

pub(super) fn answers_as_agent(host: &Endpoint) -> bool {
    let probe = |ip| {
        let asked = health::get_at((ip, host.port()).into(), "/healthz");
        Some(connection::runtime().ok()?.block_on(asked)?.body == "trine agent\n")
    };
    let probe_all = || host.loopback().into_iter().any(|ip| probe(ip) == Some(true));
    // The caller may be inside a runtime, where another cannot run.
    std::thread::scope(|scope| scope.spawn(probe_all).join().unwrap_or(false))
}

//! Who is calling the agent.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;

use axum::http::Extensions;
use nix::errno::Errno;
use nix::unistd::User;
use rest::idle::Activity;
use serde::{Deserialize, Serialize};
use wire::v2::Requester;

use crate::{Uptime, lock};

/// How long a login name is cached, because a lookup may query a directory server.
const NAME_CACHE_MS: u64 = 60_000;
/// Beyond this many names, old ones are no longer kept for a directory outage.
const NAMES_MAX: usize = 4_096;

/// Whom a lease or connection belongs to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Owner {
    /// A user of the socket.
    Uid(u32),
    /// Anyone on the loopback port.
    Loopback,
    /// A ctrlX account on HTTPS.
    Account(String),
    /// An HTTPS client before authentication.
    Address(IpAddr),
}

#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) owner: Owner,
    /// The login or account name.
    pub(crate) user: Option<String>,
    /// The connecting process, if the agent's pid namespace contains it.
    pub(crate) pid: Option<i32>,
    /// It has connected from another machine.
    pub(crate) is_remote: bool,
    /// The marker of a gRPC client that wants its leases released when it dies.
    pub(crate) marker: Option<String>,
    /// The state of its connection.
    pub(crate) activity: Activity,
}

impl Caller {
    pub(crate) fn anonymous(owner: Owner) -> Self {
        let is_remote =
            matches!(owner, Owner::Address(address) if !address.to_canonical().is_loopback());
        Self {
            owner,
            user: None,
            pid: None,
            is_remote,
            marker: None,
            activity: Activity::default(),
        }
    }

    pub(crate) fn of(extensions: &Extensions) -> &Self {
        extensions.get().expect("every listener adds the caller")
    }

    pub(crate) fn of_grpc<T>(request: &tonic::Request<T>) -> Self {
        let marker = request.metadata().get(wire::HOLDER_HEADER).and_then(|it| it.to_str().ok());
        Self { marker: marker.map(str::to_owned), ..Self::of(request.extensions()).clone() }
    }

    /// What the cluster is told. Only peer credentials verify a user.
    pub(crate) fn requester(&self, claimed: Requester, this_machine: &str) -> Requester {
        let Requester { user, machine, fingerprint, .. } = claimed;
        Requester {
            user: self.user.clone().unwrap_or(user),
            machine: if machine.is_empty() { this_machine.to_owned() } else { machine },
            user_verified: matches!(self.owner, Owner::Uid(_)) && self.user.is_some(),
            fingerprint,
        }
    }

    /// Separates this caller's request ids from those of other users and machines.
    pub(crate) fn scope(&self, this_machine: &str) -> String {
        serde_json::json!([this_machine, self.owner]).to_string()
    }

    /// The same for units. A job may be retried on another machine, and must not pay again.
    pub(crate) fn scope_of_units(&self) -> String {
        self.scope("")
    }
}

/// Login names by user id, each with the time of its lookup.
#[derive(Default)]
pub(crate) struct LoginNames(Mutex<BTreeMap<u32, (String, u64)>>);

impl LoginNames {
    /// The name, or `uid-N` for a user without an account, as is common in containers.
    /// If the lookup fails, the last known name.
    pub(crate) async fn get(&self, uid: u32) -> Option<String> {
        let now = Uptime::SYSTEM.millis();
        let is_fresh = |at: u64| now < at + NAME_CACHE_MS;
        let cached = match lock(&self.0).get(&uid).cloned() {
            Some((name, at)) if is_fresh(at) => return Some(name),
            old => old.map(|(name, _)| name),
        };
        let found = tokio::task::spawn_blocking(move || User::from_uid(uid.into())).await.ok()?;
        let name = match (found, cached) {
            (Ok(Some(user)), _) => user.name,
            (Err(_), Some(name)) => name,
            // getpwuid_r(3) also reports a missing user this way, as without /etc/passwd.
            (Ok(None) | Err(Errno::ENOENT | Errno::ESRCH), _) => format!("uid-{uid}"),
            (Err(error), None) => {
                tracing::warn!(uid, %error, "refused a connection: cannot look up its user");
                return None;
            }
        };
        let mut names = lock(&self.0);
        if names.len() >= NAMES_MAX {
            names.retain(|_, (_, at)| is_fresh(*at));
        }
        names.insert(uid, (name.clone(), now));
        Some(name)
    }
}

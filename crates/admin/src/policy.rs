//! The site policy in force, and checks of a new one against the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use common::failure::Failure;
use policy::{Capacities, Compiled, Policy, Problem};
use trine_client::{CallError, Operator, Reason};

use crate::connection::{Connection, translate};
use crate::context::Target;

/// The policy in force. It is empty, at revision 0, if none was ever applied.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Current {
    /// Counts changes, including LDAP syncs.
    pub revision: u64,
    /// The operator who made the last change.
    pub applied_by: String,
    /// When, in milliseconds since 1970.
    pub applied_ms: Option<i64>,
    /// The policy, with its source text and LDAP users.
    pub policy: Policy,
    /// The synced LDAP groups whose last sync failed.
    pub stale: BTreeSet<String>,
}

impl Current {
    /// Prepares it for evaluation.
    pub fn compile(&self) -> Compiled {
        Compiled::new(Arc::new(self.policy.clone()))
    }
}

/// Fetches the policy in force.
pub async fn current(operator: &Operator) -> Result<Current, Failure> {
    let reply = match operator.get_policy().await {
        Err(error) if error.failure().reason == Reason::UnknownCall => {
            return Ok(Current::default());
        }
        reply => reply.map_err(unread)?,
    };
    let mut policy = policy::parse(&reply.source).map_err(|problems| {
        Failure::failed(format!("this build cannot read the cluster's policy: {}", problems[0]))
            .next("use the same version of trine as the nodes")
    })?;
    let stale = reply.directory.iter().filter(|it| it.stale).map(|it| it.ldap.clone()).collect();
    policy.directory = reply.directory.into_iter().map(|it| (it.ldap, it.users)).collect();
    let (revision, applied_by, applied_ms) = (reply.revision, reply.applied_by, reply.applied_ms);
    Ok(Current { revision, applied_by, applied_ms, policy, stale })
}

/// Unknown products, reservations beyond capacity, and LDAP groups that were never synced.
pub async fn warnings(operator: &Operator, policy: &Policy) -> Result<Vec<Problem>, Failure> {
    let mut capacities = Capacities::new();
    for license in operator.status().await.map_err(unread)?.licenses {
        let total = capacities.entry(license.product).or_insert(Some(0));
        if license.serving {
            *total = total.filter(|_| license.seats > 0).map(|total| total + license.seats);
        }
    }
    let uses_ldap = policy.groups.iter().any(|group| group.ldap.is_some());
    let in_force = if uses_ldap { current(operator).await? } else { Current::default() };
    Ok(policy::warnings(policy, &in_force.policy, &capacities))
}

pub(crate) fn unread(error: CallError) -> Failure {
    let failure = error.failure();
    translate(failure.outcome, failure.reason, &failure.message)
}

/// A connection that allows time to upload a policy of several megabytes.
#[doc(hidden)]
pub async fn uploader(target: Target) -> Result<Connection, Failure> {
    let (attempt, total) = (Duration::from_secs(20), Duration::from_secs(60));
    Connection::configured(target, |options| options.answer_within(attempt).patience(total)).await
}

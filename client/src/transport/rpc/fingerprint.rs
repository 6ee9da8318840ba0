//! Adds the host fingerprint to a request, hashed for the cluster that receives it.
//!
//! A [`MachineClaim`] is the hashed fingerprint that a client reports. It is not authenticated.

use license::local::MachineClaim;
use wire::v2::Requester;

use super::RpcClient;
use crate::types::protocol::Call;

impl RpcClient {
    /// Returns a copy of an acquire or consume call with the fingerprint set. Returns `None` for
    /// other calls.
    pub(super) fn with_fingerprint(&self, call: &Call) -> Option<Call> {
        let mut call = matches!(call, Call::Acquire(_) | Call::Consume(_)).then(|| call.clone())?;
        if let Call::Acquire(wire::v2::AcquireRequest { requester: Some(requester), .. })
        | Call::Consume(wire::v2::ConsumeRequest { requester: Some(requester), .. }) = &mut call
        {
            self.set_fingerprint(requester);
        }
        Some(call)
    }

    /// Sets the requester's fingerprint. An agent gets it without a cluster's salt, and hashes it
    /// for each of its servers.
    pub(crate) fn set_fingerprint(&self, requester: &mut Requester) {
        let relayed = MachineClaim::decode(&requester.fingerprint);
        let claim = || {
            let is_own = || {
                requester.machine == self.context.requester.machine
                    || whoami::hostname().is_ok_and(|name| name == requester.machine)
            };
            relayed
                .as_ref()
                .or_else(|| (!self.context.is_machine_named && is_own()).then(trine_host::claim))
        };
        let encoded = match self.cluster() {
            _ if self.is_agent() => claim().map(MachineClaim::encode),
            Some((cluster, _)) => {
                claim().map(|claim| claim.for_cluster(cluster.as_bytes()).encode())
            }
            None => None,
        };
        requester.fingerprint = encoded.unwrap_or_default();
    }

    /// Returns the id and feature level of the server's cluster, once it has reported them.
    pub(crate) fn cluster(&self) -> Option<(String, u16)> {
        let header = self.connections.cluster()?;
        let mut words = header.to_str().ok()?.split(' ');
        Some((words.next()?.to_owned(), words.next()?.parse().ok()?))
    }

    /// Returns whether both reach the same cluster. It compares addresses until both have reported
    /// a cluster id.
    pub(crate) fn is_same_server(&self, other: &Self) -> bool {
        match self.cluster().zip(other.cluster()) {
            Some(((own, _), (other, _))) => own == other,
            None => self.name == other.name,
        }
    }

    pub(crate) fn is_agent(&self) -> bool {
        self.connections.is_agent()
    }
}

//! What has happened to a planned cluster since it was formed.

use std::net::IpAddr;

use common::failure::Failure;
use license::product::WallTime;
use serde::{Deserialize, Serialize};

use crate::spec::{Host, Spec};

/// The part of a plan that follows the cluster instead of the operator's flags.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct History {
    /// Rises with each change of the nodes or the CA. Hosts refuse bundles of a lower one.
    pub(crate) revision: i64,
    /// The nodes' ids, once they differ from the first ones.
    pub(crate) ids: Option<[u64; 3]>,
    /// The activation id, which a new container can no longer derive after a CA rotation.
    pub(crate) act: Option<u32>,
    pub(crate) retired: Vec<Retired>,
    pub(crate) joining: Option<Joining>,
    /// The digests of earlier CAs, oldest first.
    pub(crate) retired_cas: Vec<String>,
    /// When the last CA rotation finished, in milliseconds since 1970.
    pub(crate) rotated: Option<i64>,
}

/// A node that has left, or whose joining was canceled.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Retired {
    pub(crate) id: u64,
    pub(crate) address: IpAddr,
    pub(crate) successor: Option<u64>,
}

/// A node that has a bundle and is not yet a member.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Joining {
    pub(crate) old: u64,
    pub(crate) id: u64,
    pub(crate) host: Host,
}

impl History {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Uses the time, so that a plan restored from an older copy overtakes the lost one.
    pub(crate) fn revise(&mut self, act: u32, now: WallTime) {
        self.revision = now.0.max(self.revision.saturating_add(1));
        self.act = Some(act);
    }
}

impl Spec {
    /// The ids in the order of `nodes`.
    pub(crate) fn ids(&self) -> [u64; 3] {
        let first = self.origin.as_ref().map_or(1, |origin| origin.first_node);
        self.history.ids.unwrap_or([first, first + 1, first + 2])
    }

    pub(crate) fn host_of(&self, id: u64) -> Option<&Host> {
        self.numbered_nodes().find(|node| node.0 == id).map(|node| node.1)
    }

    /// The plan with these nodes. A balancer that shares a node's host moves with it.
    pub(crate) fn with_nodes(&self, nodes: [(u64, Host); 3]) -> Result<Self, Failure> {
        let mut next = self.clone();
        let ids = nodes.each_ref().map(|node| node.0);
        for ((old, before), (id, host)) in self.numbered_nodes().zip(&nodes) {
            if let Some(at) = self.balancers.iter().position(|it| it.address == before.address)
                && nodes.iter().all(|node| node.1.address != before.address)
            {
                next.balancers[at] = host.clone();
            }
            if !ids.contains(&old) {
                let retired = Retired { id: old, address: before.address, successor: Some(*id) };
                next.history.retired.push(retired);
            }
        }
        // A restore can bring an id back.
        next.history.retired.retain(|retired| !ids.contains(&retired.id));
        next.history.ids = Some(ids);
        next.history.joining = None;
        next.nodes = nodes.map(|node| node.1);
        next.check()?;
        Ok(next)
    }

    /// The plan as it will be once `joining` is a member.
    pub(crate) fn joined_by(&self, joining: &Joining) -> Result<Self, Failure> {
        let ids = self.ids();
        self.with_nodes([0, 1, 2].map(|slot| match ids[slot] == joining.old {
            true => (joining.id, joining.host.clone()),
            false => (ids[slot], self.nodes[slot].clone()),
        }))
    }

    /// Puts the hosts of `--nodes` in the order of the ids, which a replacement has changed.
    pub(crate) fn in_order(&self, mut hosts: [Host; 3]) -> Result<[Host; 3], Failure> {
        if self.history.ids.is_none() {
            return Ok(hosts);
        }
        for (slot, node) in self.nodes.iter().enumerate() {
            if let Some(at) = hosts.iter().position(|host| host.address == node.address) {
                hosts.swap(slot, at);
            }
        }
        let moved = hosts.iter().zip(&self.nodes).filter(|(new, old)| new.address != old.address);
        for (Host { address, .. }, _) in moved {
            if let Some(gone) = self.history.retired.iter().find(|it| it.address == *address) {
                let message = format!("{address} is node-{}, which has left the cluster", gone.id);
                return Err(Failure::refused("PLAN_STALE", message)
                    .next("omit --nodes; the plan knows the current ones"));
            }
        }
        Ok(hosts)
    }
}

//! Queue reviews, which refuse a waiter that can never fit beside the reservations.
//!
//! Such a request waits while a license of its product has no signature for the Raft term. Freed
//! seats do not end that wait, but the next review of the queue may. A review follows each change
//! of the licenses or the policy.

use super::{Edition, Model, Node};

/// The state at a queue's last review. A change of it causes the next review.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Conditions {
    /// Each license's id, serial and seat limit, and whether it can serve.
    licenses: Vec<(u32, u64, u64, Result<(), &'static str>)>,
    /// The Raft term and the members, from level 3.
    cluster: Option<(u64, [Member; 3])>,
    /// Whether this product is frozen, and whether any is.
    frozen: (bool, bool),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Member {
    node: Node,
    has_recent_heartbeat: bool,
    has_signed: bool,
    /// For each license, whether its share is in service, and whether it is withdrawn.
    shares: Vec<(bool, bool)>,
}

impl Model {
    /// Applies an operator's request to raise the level. It has no effect unless every member has
    /// a recent heartbeat.
    pub fn request_level(&mut self, level: u16) {
        if self.members.iter().all(|node| self.has_recent_heartbeat(*node)) {
            self.raise_level(level);
        }
    }

    /// Raises the feature level unconditionally. From level 3, every term signature and every
    /// change of a node or a share causes a review.
    pub fn raise_level(&mut self, level: u16) {
        let reaches_6 = self.level < 6 && level >= 6;
        let reaches_7 = self.level < 7 && level >= 7;
        self.level = self.level.max(level);
        if reaches_6 || reaches_7 {
            self.reviewed.clear();
        }
        if reaches_6 && self.has_expired {
            self.note_losses();
        }
    }

    pub(super) fn conditions(&self, product: &str) -> Conditions {
        let editions = self.editions(product);
        let license = |it: &&Edition| (it.id, it.serial, self.limit(it), self.serves(it));
        let member = |node| Member {
            node,
            has_recent_heartbeat: self.has_recent_heartbeat(node),
            has_signed: self.signed.get(&node) == Some(&self.term),
            shares: editions
                .iter()
                .map(|it| (it.is_in_service(node), it.withdrawn.contains(&node)))
                .collect(),
        };
        Conditions {
            licenses: editions.iter().map(license).collect(),
            cluster: (self.level >= 3).then(|| (self.term, self.members.map(member))),
            frozen: (self.is_frozen(product), self.is_any_frozen()),
        }
    }

    pub(super) fn has_unsigned(&self, product: &str) -> bool {
        self.editions(product).iter().any(|it| self.serves(it) == Err("term_unsigned"))
    }
}

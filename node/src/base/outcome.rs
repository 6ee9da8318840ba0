//! The errors of a request that gets no reply from the ledger, and their encoding between nodes.
//!
//! "Not done" means that the request definitely had no effect (invariant S25).

use common::detail::Detail;
use ledger::command::Refusal;
use ledger::level::Level;
use license::product::NodeId;
use wire::peer::{NotDone, not_done};

/// The reason why a request got no reply from the ledger.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotAnswered {
    /// Not done: there is no quorum, or its disks are too slow.
    #[error("{}", no_quorum_message(detail))]
    NoQuorum {
        /// A description of the cause.
        detail: String,
    },
    /// Not done: the leader changed while the request was in flight.
    #[error("the leader changed while the request was on its way; nothing was done, ask again")]
    LeaderChanged,
    /// Not done: only the leader answers this request.
    #[error("this node does not lead{}", leader.as_ref().filter(|l| !l.client_address.is_empty()).map(|l| format!("; node-{} at {} does", l.node, l.client_address)).unwrap_or_default())]
    NotLeader {
        /// The current leader, if known.
        leader: Option<LeaderHint>,
    },
    /// Not done: two nodes' ledgers differ, and no third node can break the tie (invariant S18).
    #[error(
        "the ledger of {with} differs from the leader's and no third node is reachable to break the tie; nothing is granted until it is"
    )]
    LedgersDiffer {
        /// The other node.
        with: NodeId,
    },
    /// Not done: a member reports a later restore epoch than the leader's (invariant S21). The
    /// *epoch* increases with each restore from a backup. Either the leader's data predates a
    /// restore, or the member belongs to a separately restored copy.
    #[error(
        "{by} was restored from a backup, in epoch {theirs}, and the leader's data has epoch {ours}; nothing is granted or renewed while both are up, because a seat could be held in both"
    )]
    EpochsDiffer {
        /// The member that reports the later epoch.
        by: NodeId,
        /// The leader's epoch.
        ours: u64,
        /// The member's epoch.
        theirs: u64,
    },
    /// Not done: the leader has just started, and a member has not yet reported its restore
    /// epoch (invariant S21).
    #[error(
        "the leader has just started and is asking the other nodes whether the cluster was restored meanwhile; nothing was done, ask again in a moment"
    )]
    EpochsUnknown,
    /// Not done: too many requests are waiting.
    #[error("too many requests are waiting; nothing was done, ask again in a moment")]
    Overloaded,
    /// Not done: this node is closing the connection.
    #[error(
        "this node is closing the connection; nothing was done, retry on another node or a new connection"
    )]
    Draining,
    /// Not done: the cluster has not been formed.
    #[error(
        "the cluster is not formed yet, and nothing was done; an operator must form it or restore it from a backup"
    )]
    NotFormed,
    /// Not done: the request needs a higher feature level than the cluster's.
    #[error("{}", Refusal::LevelTooLow { needs: *needs, level: *level })]
    LevelTooLow {
        /// The level that the request needs.
        needs: Level,
        /// The cluster's level.
        level: Level,
    },
    /// The request may have taken effect. A retry with the same request id is safe.
    #[error("the outcome is unknown: {detail}; ask again with the same request id")]
    Unknown {
        /// A description of the failure.
        detail: String,
    },
}

fn no_quorum_message(detail: &str) -> String {
    match Detail::SlowDisks.strip(detail) {
        Some(disks) => {
            format!("{disks}; nothing was done, ask again when the storage has recovered")
        }
        None => format!(
            "no quorum: {detail}; nothing was done, ask again when the server, or most of the cluster, is up"
        ),
    }
}

/// The leader's id and the address at which clients reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader's node id.
    pub node: u64,
    /// Its client address.
    pub client_address: String,
}

impl NotAnswered {
    /// Returns the error for nodes that are up, but cannot write. `disks` names the slow disks.
    /// It is not a variant, because other crates match the enum without a wildcard.
    pub(crate) fn slow_disks(disks: &str) -> Self {
        Self::NoQuorum { detail: Detail::SlowDisks.tag(disks) }
    }

    /// Returns whether [`NotAnswered::slow_disks`] made this error. An immediate retry is useless.
    pub(crate) fn is_slow_disks(&self) -> bool {
        matches!(self, Self::NoQuorum { detail } if Detail::SlowDisks.is_in(detail))
    }

    /// Encodes the error for the node that forwarded the request. Returns `None` for `Unknown`.
    pub(crate) fn to_wire(&self) -> Option<NotDone> {
        use not_done::Why;
        let with_reason = |why: Why| NotDone { why: why.into(), ..NotDone::default() };
        Some(match self {
            Self::NoQuorum { detail } => match Detail::SlowDisks.strip(detail) {
                // A nonzero `node` marks slow disks.
                Some(disks) => {
                    NotDone { detail: disks.into(), node: 1, ..with_reason(Why::NoQuorum) }
                }
                None => NotDone { detail: detail.clone(), ..with_reason(Why::NoQuorum) },
            },
            // In both cases, the forwarding node must find the leader again.
            Self::LeaderChanged | Self::NotLeader { .. } => with_reason(Why::LeaderChanged),
            Self::LedgersDiffer { with } => {
                NotDone { node: with.0, ..with_reason(Why::LedgersDiffer) }
            }
            Self::EpochsDiffer { by, ours, theirs } => {
                let (epoch, later_epoch) = (*ours, *theirs);
                NotDone { node: by.0, epoch, later_epoch, ..with_reason(Why::EpochsDiffer) }
            }
            Self::EpochsUnknown => with_reason(Why::EpochsUnknown),
            Self::Overloaded => with_reason(Why::Overloaded),
            Self::Draining => with_reason(Why::Draining),
            Self::NotFormed => with_reason(Why::NotFormed),
            Self::LevelTooLow { needs, level } => {
                let (needs, level) = (needs.number().into(), level.number().into());
                NotDone { needs, level, ..with_reason(Why::LevelTooLow) }
            }
            Self::Unknown { .. } => return None,
        })
    }

    /// Decodes the leader's error into the one that the forwarding node returns to its caller.
    pub(crate) fn from_wire(encoded: NotDone) -> Self {
        use not_done::Why;
        match encoded.why() {
            Why::NoQuorum if encoded.node != 0 => Self::slow_disks(&encoded.detail),
            Why::NoQuorum | Why::Unspecified => Self::NoQuorum { detail: encoded.detail },
            // A draining leader transfers leadership first, so another node will serve a retry.
            Why::LeaderChanged | Why::Draining => Self::LeaderChanged,
            Why::LedgersDiffer => Self::LedgersDiffer { with: NodeId(encoded.node) },
            Why::EpochsDiffer => Self::EpochsDiffer {
                by: NodeId(encoded.node),
                ours: encoded.epoch,
                theirs: encoded.later_epoch,
            },
            Why::EpochsUnknown => Self::EpochsUnknown,
            Why::Overloaded => Self::Overloaded,
            Why::NotFormed => Self::NotFormed,
            Why::LevelTooLow => {
                let level = |number: u32| u16::try_from(number).ok().and_then(Level::new);
                let (needs, level) = (level(encoded.needs), level(encoded.level));
                Self::LevelTooLow {
                    needs: needs.unwrap_or_default(),
                    level: level.unwrap_or_default(),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overloaded_survives_forwarding() {
        let encoded = NotAnswered::Overloaded.to_wire().expect("a not-done error");
        assert_eq!(NotAnswered::from_wire(encoded), NotAnswered::Overloaded);
    }

    #[test]
    fn epoch_errors_survive_forwarding() {
        let why = NotAnswered::EpochsDiffer { by: NodeId(3), ours: 0, theirs: 9 };
        let encoded = why.to_wire().expect("a not-done error");
        assert_eq!(NotAnswered::from_wire(encoded), why);
        let encoded = NotAnswered::EpochsUnknown.to_wire().expect("a not-done error");
        assert_eq!(NotAnswered::from_wire(encoded), NotAnswered::EpochsUnknown);
    }

    #[test]
    fn slow_disks_keep_the_wire_form_and_message_of_release_0_1_3() {
        let why = NotAnswered::slow_disks("a sync takes 2.0 s");
        let encoded = why.to_wire().expect("a not-done error");
        assert_eq!((encoded.why(), encoded.node), (not_done::Why::NoQuorum, 1));
        assert_eq!(encoded.detail, "a sync takes 2.0 s");
        assert_eq!(NotAnswered::from_wire(encoded), why);
        assert!(why.is_slow_disks());
        assert_eq!(
            why.to_string(),
            "a sync takes 2.0 s; nothing was done, ask again when the storage has recovered"
        );
    }

    #[test]
    fn a_draining_leader_is_forwarded_as_a_leader_change() {
        let encoded = NotAnswered::Draining.to_wire().expect("a not-done error");
        assert_eq!(NotAnswered::from_wire(encoded), NotAnswered::LeaderChanged);
    }

    #[test]
    fn level_too_low_survives_forwarding_and_names_the_remedy() {
        let level = |number| Level::new(number).expect("a level");
        let why = NotAnswered::LevelTooLow { needs: level(3), level: level(2) };
        let encoded = why.to_wire().expect("a not-done error");
        assert_eq!(NotAnswered::from_wire(encoded), why);
        assert!(why.to_string().contains("an operator can raise the level"), "{why}");
    }

    #[test]
    fn an_unknown_outcome_is_never_encoded_as_not_done() {
        assert_eq!(NotAnswered::Unknown { detail: String::new() }.to_wire(), None);
    }
}

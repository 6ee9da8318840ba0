//! Acquires with options, and the command that ends a locked lease (level 2).

use serde::{Deserialize, Serialize};

use crate::command::{Acquire, LeaseId, Token};
use crate::level::Level;
use crate::name::Subject;

/// An [`Acquire`] with options, which a retry must repeat.
///
/// Without options it is the same request as the plain [`Acquire`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcquireWith {
    /// The request.
    pub acquire: Acquire,
    /// At most one of each kind, in the order of [`AcquireOption`]'s variants.
    pub options: Vec<AcquireOption>,
}

/// One option of an acquire. The order is the log format's: new options go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AcquireOption {
    /// SHA-256 of a key. The lease ends only at its deadline or by an [`Unlock`] with that
    /// key, so a proxy or leader cannot free the seat while its holder runs.
    ReleaseLock([u8; 32]),
}

impl AcquireOption {
    /// The variant's position, and the level that added it.
    fn kind(&self) -> (u8, Level) {
        match self {
            Self::ReleaseLock(_) => (0, Level::TWO),
        }
    }

    pub(crate) fn release_lock(&self) -> Option<[u8; 32]> {
        match self {
            Self::ReleaseLock(lock) => Some(*lock),
        }
    }
}

impl AcquireWith {
    /// Whether the options are in order and none is repeated, which also bounds their number.
    pub fn is_canonical(&self) -> bool {
        self.options.is_sorted_by(|first, second| first.kind().0 < second.kind().0)
    }

    pub(crate) fn level(&self) -> Level {
        self.options.iter().map(|option| option.kind().1).fold(Level::TWO, Level::max)
    }
}

/// A release or a cancel that shows the key of the lease's release lock.
///
/// The key is ignored unless the lease is live and locked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unlock {
    /// The lease.
    pub lease: LeaseId,
    /// Must be the subject that acquired it.
    pub subject: Subject,
    /// The grant's token to release; `None` to cancel.
    pub token: Option<Token>,
    /// The preimage of [`AcquireOption::ReleaseLock`].
    pub key: [u8; 32],
}

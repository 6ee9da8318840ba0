//! The commands of level 6.
//!
//! Logs store them inside [`AccessChange::Later`], so they cannot move to [`Command`]. Other crates
//! use [`Command::later`] and [`Command::as_later`], and do not depend on that nesting.

use serde::{Deserialize, Serialize};

use super::{AccessChange, Command, ConsumePinned};
use crate::level::Level;

/// A command of level 6. A variant is stored by its position. New commands go in [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LaterCommand {
    /// Shortens the default grant freeze of a restore to each product's own length. It does not
    /// change a freeze of another length.
    NarrowFreeze,
    /// Consumes units, only from the licenses of pinned vendor roots.
    ConsumePinned(Box<ConsumePinned>),
}

impl LaterCommand {
    pub(crate) fn level(&self) -> Level {
        match self {
            Self::NarrowFreeze | Self::ConsumePinned(_) => Level::SIX,
        }
    }
}

impl Command {
    /// Wraps a command of level 6 for the log.
    pub fn later(command: LaterCommand) -> Self {
        Self::Access(AccessChange::Later(command).into())
    }

    /// Returns the command that [`Command::later`] has wrapped, if any.
    pub fn as_later(&self) -> Option<&LaterCommand> {
        match self {
            Self::Access(change) if let AccessChange::Later(command) = &**change => Some(command),
            _ => None,
        }
    }
}

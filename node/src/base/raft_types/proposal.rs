//! What a log entry proposes, and its one encoding.

use std::fmt;
use std::sync::{Arc, OnceLock};

use ledger::CodecError;
use ledger::command::Batch;
use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A batch, shared because the log's window, every follower's stream and the machine hold
/// the same entry at once.
///
/// It is encoded once: disk and followers get the same bytes, and a follower writes to its
/// disk what it was sent.
#[derive(Debug, Clone)]
pub struct Proposal(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    batch: Batch,
    /// Empty until somebody needs them.
    bytes: OnceLock<Box<[u8]>>,
}

impl Proposal {
    /// What is proposed.
    pub fn batch(&self) -> &Batch {
        &self.0.batch
    }

    /// [`Batch::encode`], kept.
    pub(crate) fn encoded(&self) -> Result<&[u8], CodecError> {
        if let Some(bytes) = self.0.bytes.get() {
            return Ok(bytes);
        }
        let bytes = self.batch().encode()?;
        Ok(self.0.bytes.get_or_init(|| bytes.into()))
    }

    /// [`Batch::decode`], which keeps the bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let batch = Batch::decode(bytes)?;
        Ok(Self(Arc::new(Shared { batch, bytes: OnceLock::from(Box::from(bytes)) })))
    }
}

impl From<Batch> for Proposal {
    fn from(batch: Batch) -> Self {
        Self(Arc::new(Shared { batch, bytes: OnceLock::new() }))
    }
}

impl PartialEq for Proposal {
    fn eq(&self, other: &Self) -> bool {
        self.batch() == other.batch()
    }
}

impl Eq for Proposal {}

/// Says how much, not what: openraft logs its entries, and commands hold lease ids.
impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands at {}", self.batch().commands.len(), self.batch().stamp.time)
    }
}

impl Serialize for Proposal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.encoded().map_err(S::Error::custom)?)
    }
}

impl<'de> Deserialize<'de> for Proposal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = <&[u8]>::deserialize(deserializer)?;
        Self::decode(bytes).map_err(D::Error::custom)
    }
}

//! The on-disk formats of batches, snapshots and the usage history.
//!
//! Each begins with a magic number and a format version. A feature level follows, except in the
//! header of an exported history. Decoding is strict: it refuses trailing bytes, unknown versions,
//! levels above this build's highest, and values out of bounds.
//!
//! The version covers the header and the use of postcard. The level covers the content. At a given
//! level, every build writes the same bytes, so a rolling upgrade does not change the encoding.

use std::iter;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::command::Batch;
use crate::level::{HIGHEST, Level};
use crate::limits::{BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, PAGE_RECORDS_MAX};
use crate::state::tagged::Tagged;
use crate::state::{State, encoding};
use crate::usage::Page;
use crate::usage::audit::Ends;
use crate::usage::detail::{Detail, DetailedPage};

/// An encoding or decoding error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The magic number is missing or wrong.
    #[error("these bytes are not a {what}; the file is damaged or of another type")]
    Magic {
        /// The expected kind of data.
        what: &'static str,
    },
    /// The format version is not the one that this build reads.
    #[error(
        "this {what} has format version {found} and this build reads {known}; use a newer build"
    )]
    Version {
        /// The kind of data.
        what: &'static str,
        /// Its version.
        found: u16,
        /// The version this build reads.
        known: u16,
    },
    /// The data has a feature level that this build does not support.
    #[error(
        "this {what} has feature level {found} and this build supports levels up to {known}; start the newer build again"
    )]
    Level {
        /// The kind of data.
        what: &'static str,
        /// Its level.
        found: Level,
        /// The highest level this build knows.
        known: Level,
    },
    /// The data does not decode, or fails a check.
    #[error("the {what} is damaged, or an incompatible development build wrote it: {detail}")]
    Damaged {
        /// The kind of data.
        what: &'static str,
        /// What is wrong with it.
        detail: String,
    },
    /// The data exceeds a size limit.
    #[error("the {what} has {found} {unit} and the limit is {limit}")]
    TooLarge {
        /// The kind of data.
        what: &'static str,
        /// The actual size.
        found: usize,
        /// The limit.
        limit: usize,
        /// The unit of `found` and `limit`, such as `bytes`.
        unit: &'static str,
    },
}

/// The length of the magic number and the version, which precede the body.
const HEADER_BYTES: usize = 6;
const BATCH: Format = Format { what: "batch", magic: *b"TRLB", version: 2 };
const SNAPSHOT: Format = Format { what: "snapshot", magic: *b"TRLS", version: 2 };
const HISTORY_FILE: Format = Format { what: "history file", magic: *b"TRLX", version: 1 };
const PAGE: Format = Format { what: "page of history", magic: *b"TRLU", version: 1 };

/// The version of the format of batches in the log.
pub const BATCH_FORMAT: u16 = BATCH.version;
/// The version of the format of ledger snapshots.
pub const SNAPSHOT_FORMAT: u16 = SNAPSHOT.version;

/// A binary format. `what` names it in error messages.
pub(crate) struct Format {
    pub(crate) what: &'static str,
    pub(crate) magic: [u8; 4],
    pub(crate) version: u16,
}

impl Format {
    pub(crate) fn encode(&self, body: &impl Serialize) -> Vec<u8> {
        let mut bytes = self.magic.to_vec();
        bytes.extend_from_slice(&self.version.to_le_bytes());
        encoding::encode(bytes, body)
    }

    /// Checks the magic number and the version, and returns the bytes after them.
    pub(crate) fn body<'a>(&self, bytes: &'a [u8]) -> Result<&'a [u8], CodecError> {
        let magic = CodecError::Magic { what: self.what };
        let Some((header, body)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Err(magic);
        };
        if header[..4] != self.magic {
            return Err(magic);
        }
        let found = u16::from_le_bytes([header[4], header[5]]);
        if found != self.version {
            return Err(CodecError::Version { what: self.what, found, known: self.version });
        }
        Ok(body)
    }

    pub(crate) fn decode<'a, T: Deserialize<'a>>(&self, body: &'a [u8]) -> Result<T, CodecError> {
        match postcard::take_from_bytes(body) {
            Ok((value, [])) => Ok(value),
            Ok((_, rest)) => Err(self.damaged(format!("{} bytes follow its end", rest.len()))),
            Err(error) => Err(self.damaged(error.to_string())),
        }
    }

    /// Encodes `body` with a feature level before it.
    fn encode_at(&self, level: Level, body: &impl Serialize) -> Vec<u8> {
        self.encode(&(level, body))
    }

    /// Returns the feature level and the bytes after it. Fails if this build lacks that level.
    fn level<'a>(&self, bytes: &'a [u8]) -> Result<(Level, &'a [u8]), CodecError> {
        let (found, body) = self.take(self.body(bytes)?)?;
        if found > HIGHEST {
            return Err(CodecError::Level { what: self.what, found, known: HIGHEST });
        }
        Ok((found, body))
    }

    /// Decodes one value, and returns it with the remaining bytes.
    fn take<'a, T: Deserialize<'a>>(&self, bytes: &'a [u8]) -> Result<(T, &'a [u8]), CodecError> {
        postcard::take_from_bytes(bytes).map_err(|error| self.damaged(error.to_string()))
    }

    /// Decodes data with a feature level. The declared level must equal the level that `level_of`
    /// computes from the content.
    fn decode_at<'a, T: Deserialize<'a>>(
        &self,
        bytes: &'a [u8],
        level_of: impl FnOnce(&T) -> Level,
    ) -> Result<T, CodecError> {
        let (declared, body) = self.level(bytes)?;
        let value = self.decode(body)?;
        self.check_level(declared, level_of(&value))?;
        Ok(value)
    }

    fn check_level(&self, declared: Level, actual: Level) -> Result<(), CodecError> {
        if declared == actual {
            return Ok(());
        }
        Err(self.damaged("its declared feature level does not match its contents".to_owned()))
    }

    pub(crate) fn damaged(&self, detail: String) -> CodecError {
        CodecError::Damaged { what: self.what, detail }
    }
}

impl Batch {
    /// Encodes the batch as the payload of one log entry.
    ///
    /// # Errors
    /// [`CodecError::TooLarge`] if the batch exceeds the [limits](crate::limits) and must be split.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let bytes = BATCH.encode_at(self.level(), self);
        check_size(self.commands.len(), bytes.len())?;
        Ok(bytes)
    }

    /// Decodes a batch strictly.
    ///
    /// # Errors
    /// The bytes are not a valid batch, exceed a limit, or were written by a newer build.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        check_size(0, bytes.len())?;
        let batch: Self = BATCH.decode_at(bytes, Self::level)?;
        check_size(batch.commands.len(), bytes.len())?;
        Ok(batch)
    }
}

fn check_size(commands: usize, bytes: usize) -> Result<(), CodecError> {
    for (found, limit, unit) in
        [(commands, BATCH_COMMANDS_MAX, "commands"), (bytes, BATCH_BYTES_MAX, "bytes")]
    {
        if found > limit {
            return Err(CodecError::TooLarge { what: BATCH.what, found, limit, unit });
        }
    }
    Ok(())
}

pub(crate) fn encode_ends(ends: &Ends) -> Vec<u8> {
    HISTORY_FILE.encode(ends)
}

pub(crate) fn decode_ends(bytes: &[u8]) -> Result<Ends, CodecError> {
    HISTORY_FILE.decode(HISTORY_FILE.body(bytes)?)
}

pub(crate) fn encode_page(page: &Page) -> Vec<u8> {
    PAGE.encode_at(page.level(), page)
}

pub(crate) fn encode_detailed_page(detailed: &DetailedPage) -> Vec<u8> {
    let DetailedPage { page, trailer, .. } = detailed;
    if trailer.is_empty() {
        encode_page(page)
    } else {
        let details = trailer.iter().filter_map(|(_, detail)| detail.as_ref());
        PAGE.encode_at(details.map(Detail::level).fold(Level::TWO, Level::max), &(page, trailer))
    }
}

pub(crate) fn decode_page(bytes: &[u8]) -> Result<DetailedPage, CodecError> {
    let page = match PAGE.level(bytes)? {
        (level, _) if level < Level::TWO => DetailedPage::new(PAGE.decode_at(bytes, Page::level)?),
        (_, body) => {
            let (page, trailer): (Page, Vec<(bool, Option<Detail>)>) = PAGE.decode(body)?;
            let covered = trailer.iter().filter(|(has_fact, _)| *has_fact).count();
            let is_canonical =
                matches!(trailer.last(), Some((_, Some(_)))) && !trailer.contains(&(false, None));
            if !is_canonical || covered > page.records.len() {
                return Err(PAGE.damaged("its details do not match its records".to_owned()));
            }
            DetailedPage { page, trailer, covered }
        }
    };
    let (found, limit) = (page.entries().count(), PAGE_RECORDS_MAX);
    if found > limit {
        return Err(CodecError::TooLarge { what: PAGE.what, found, limit, unit: "records" });
    }
    Ok(page)
}

/// Encodes a snapshot in chunks: the header, the state, its hash, and a checksum of all that.
pub(crate) fn snapshot_chunks(state: State) -> impl Iterator<Item = Vec<u8>> {
    let level = iter::once(SNAPSHOT.encode(&state.scalars.level));
    let hash = iter::once(state.hash().to_vec());
    let mut pieces = level.chain(state.into_pieces()).chain(hash);
    let mut checksum = Some(Sha256::new());
    iter::from_fn(move || match pieces.next() {
        Some(piece) => {
            checksum.as_mut()?.update(&piece);
            Some(piece)
        }
        None => Some(checksum.take()?.finalize().to_vec()),
    })
}

/// Decodes a snapshot, and verifies its checksum and state hash.
pub(crate) fn decode_snapshot(bytes: &[u8]) -> Result<State, CodecError> {
    SNAPSHOT.body(bytes)?;
    let truncated = || SNAPSHOT.damaged("it is truncated".to_owned());
    let (summed, checksum) = bytes.split_last_chunk::<32>().ok_or_else(truncated)?;
    if Sha256::digest(summed)[..] != checksum[..] {
        return Err(SNAPSHOT.damaged("its checksum does not match".to_owned()));
    }
    let (file, hash) = summed.split_last_chunk::<32>().ok_or_else(truncated)?;
    let state = decode_state(file)?;
    if state.hash() != *hash {
        return Err(SNAPSHOT.damaged("its state does not match its recorded hash".to_owned()));
    }
    Ok(state)
}

/// Decodes a snapshot without its trailing hash and checksum.
fn decode_state(file: &[u8]) -> Result<State, CodecError> {
    let (declared, body) = SNAPSHOT.level(file)?;
    let (mut state, rest) = SNAPSHOT.take::<State>(body)?;
    state.tagged = Tagged::decode(rest).map_err(|detail| SNAPSHOT.damaged(detail))?;
    SNAPSHOT.check_level(declared, state.scalars.level)?;
    Ok(state)
}

/// Appends the hash and checksum that an edited snapshot needs to be read.
pub fn seal_snapshot(file: &[u8]) -> Result<Vec<u8>, CodecError> {
    let summed = [file, &decode_state(file)?.hash()].concat();
    Ok([&summed[..], &Sha256::digest(&summed)].concat())
}

/// Decodes a snapshot only up to its licenses. Checks neither checksum nor hash.
pub(crate) fn decode_licenses(start: &[u8]) -> Result<State, CodecError> {
    let (_, body) = SNAPSHOT.level(start)?;
    let (scalars, body): (super::Scalars, _) = SNAPSHOT.take(body)?;
    // From level 3, `start` may not contain all licenses, and the ledger verifies them itself.
    if scalars.level >= Level::THREE {
        return Ok(State::default());
    }
    let ((last_heartbeat, licenses), _) = SNAPSHOT.take(body)?;
    Ok(State { scalars, last_heartbeat, licenses, ..State::default() })
}

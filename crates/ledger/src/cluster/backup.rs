//! The backup format: a header, followed by a snapshot of the ledger.
//!
//! The layout is `TRBK · version (u16) · header length (u32) · header · SHA-256 of all preceding
//! bytes · snapshot`. The header has the snapshot's length and SHA-256, and the snapshot has its
//! own checksum and state hash.
//!
//! This crate does not encrypt backups. Anyone who may list the seat holders may also read a
//! backup's ledger: the shares in packages are encrypted, and tokens are stored as digests.

use license::product::{ClusterId, WallTime};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::ledger::{Ledger, Still};
use crate::level::Level;
use crate::limits::{EPOCH_MAX, RESTORE_BYTES_MAX, TOKENS_PER_EPOCH};
use crate::state::State;
use crate::state::codec::{CodecError, Format};
use crate::time::ClusterTime;
use crate::usage::Reach;

const BACKUP: Format = Format { what: "backup", magic: *b"TRBK", version: 1 };

/// The maximum length of a header, in bytes. A header has only numbers and one short string.
pub const HEADER_BYTES_MAX: usize = 4_096;

/// The operator action that records a stored backup.
pub const BACKUP_ACTION: &str = "backup";

/// The marker of optional data after the snapshot, which this crate does not read.
pub const EXTRAS: &[u8] = b"trine backup extras 1\n";

/// The length of the fields before the header: magic number, version and header length.
const PREFIX_BYTES: usize = 10;

/// How many epochs a restore skips if it cannot use the wall clock. They hold 2^40 fencing tokens,
/// enough for a thousand grants a second for 34 years.
const EPOCHS_SKIPPED: u64 = 1 << 20;

/// 2020-01-01T00:00:00Z in seconds since 1970.
const EPOCHS_BEGIN: i64 = 1_577_836_800;

/// The metadata of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its restore epoch.
    pub epoch: u64,
    /// The index of the last log entry that the snapshot includes.
    pub index: u64,
    /// The cluster time at that entry.
    pub clock: ClusterTime,
    /// The last fencing token issued up to that entry.
    pub last_token: u64,
    /// The cluster date at that entry.
    pub wall: Option<WallTime>,
    /// When the backup was taken, by the wall clock of the node that took it.
    pub taken: WallTime,
    /// The version of the build that took it.
    pub version: String,
    /// The hash of the ledger's state.
    pub state_hash: [u8; 32],
    /// The snapshot's length in bytes.
    pub bytes: u64,
    /// SHA-256 of the snapshot.
    pub digest: [u8; 32],
}

/// The decoded part of a backup that precedes the snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Front {
    /// The backup's metadata.
    pub header: Header,
    /// The snapshot's offset in the file, in bytes.
    pub length: usize,
}

/// A backup that was fully read and verified.
#[derive(Debug)]
pub struct Backup {
    /// The backup's metadata.
    pub header: Header,
    /// The decoded ledger.
    pub ledger: Ledger,
    /// The encoded ledger, which a restore uploads.
    pub snapshot: Vec<u8>,
}

impl Header {
    /// Returns the header for a snapshot of `ledger` with this length and SHA-256, taken at `taken`
    /// by a build of `version`.
    ///
    /// Returns `None` if the cluster is not formed.
    pub fn of(
        ledger: &Still,
        (bytes, digest): (u64, [u8; 32]),
        taken: WallTime,
        version: &str,
    ) -> Option<Self> {
        let State { scalars, .. } = &ledger.0;
        Some(Self {
            cluster: scalars.charter.as_ref()?.cluster,
            epoch: scalars.epoch,
            index: scalars.applied,
            clock: scalars.clock,
            last_token: scalars.last_token,
            wall: ledger.0.wall(),
            taken,
            version: version.to_owned(),
            state_hash: ledger.0.hash(),
            bytes,
            digest,
        })
    }

    /// Encodes the part of a backup that precedes the snapshot.
    pub fn encode(&self) -> Vec<u8> {
        let file = BACKUP.encode(self);
        let (front, header) = file.split_at(PREFIX_BYTES - 4);
        let length = u32::try_from(header.len()).unwrap_or(u32::MAX);
        let mut bytes = [front, &length.to_le_bytes(), header].concat();
        let checksum: [u8; 32] = Sha256::digest(&bytes).into();
        bytes.extend_from_slice(&checksum);
        bytes
    }
}

impl Front {
    /// Decodes the part of a backup that precedes the snapshot. Ignores further bytes in `prefix`.
    ///
    /// # Errors
    /// The bytes are truncated, damaged or of another format, or the snapshot is too large.
    pub fn decode(prefix: &[u8]) -> Result<Self, CodecError> {
        let truncated = || BACKUP.damaged("it is truncated".to_owned());
        let rest = BACKUP.body(prefix)?;
        let (length, rest) = rest.split_first_chunk().ok_or_else(truncated)?;
        let length = u32::from_le_bytes(*length) as usize;
        if length > HEADER_BYTES_MAX {
            return Err(BACKUP.damaged(format!("its header claims {length} bytes")));
        }
        let header = rest.get(..length).ok_or_else(truncated)?;
        let checksum = rest.get(length..length + 32).ok_or_else(truncated)?;
        if Sha256::digest(&prefix[..PREFIX_BYTES + length])[..] != *checksum {
            return Err(BACKUP.damaged("the checksum of its header does not match".to_owned()));
        }
        let header: Header = BACKUP.decode(header)?;
        if header.bytes > RESTORE_BYTES_MAX {
            let (found, limit) = (header.bytes as usize, RESTORE_BYTES_MAX as usize);
            return Err(CodecError::TooLarge { what: BACKUP.what, found, limit, unit: "bytes" });
        }
        Ok(Self { header, length: PREFIX_BYTES + length + 32 })
    }
}

impl Backup {
    /// Decodes and verifies a whole backup. Checks every checksum, the state's hash and invariants,
    /// the licenses' signatures, and that the header matches the ledger.
    ///
    /// # Errors
    /// The file does not decode, or one of these checks fails.
    pub fn decode(mut file: Vec<u8>) -> Result<Self, CodecError> {
        let Front { header, length } = Front::decode(&file)?;
        let end = length + header.bytes as usize;
        if file.get(end..).is_some_and(|rest| rest.starts_with(EXTRAS)) {
            file.truncate(end);
        }
        let snapshot = file.split_off(length);
        drop(file);
        let found = snapshot.len() as u64;
        if found != header.bytes {
            let bytes = header.bytes;
            return Err(BACKUP.damaged(format!("it holds {found} of the ledger's {bytes} bytes")));
        }
        if Sha256::digest(&snapshot)[..] != header.digest {
            return Err(BACKUP.damaged("the checksum of its ledger does not match".to_owned()));
        }
        let ledger = Ledger::restore(&snapshot)?;
        let Header { bytes, digest, taken, version, .. } = &header;
        let expected = Header::of(&ledger.still(), (*bytes, *digest), *taken, version);
        if expected.as_ref() != Some(&header) {
            return Err(BACKUP.damaged("its header belongs to another ledger".to_owned()));
        }
        ledger.state.check_ranges().map_err(|detail| BACKUP.damaged(detail.to_owned()))?;
        ledger.state.verify_licenses().map_err(|detail| BACKUP.damaged(detail))?;
        Ok(Self { header, ledger, snapshot })
    }

    /// Drops the history parts that begin before page `first`, and returns the extent of the
    /// remaining history. Returns `None` and changes nothing if no part would remain.
    ///
    /// From level 3, a restore of the result keeps the remaining parts. The caller must then upload
    /// their pages to the nodes.
    pub fn supply_history(&mut self, first: u64) -> Option<Reach> {
        let parts = &mut self.ledger.state.history_parts;
        parts.iter().next_back().filter(|(last, _)| **last >= first)?;
        while parts.iter().next().is_some_and(|(page, _)| *page < first) {
            parts.pop_first();
        }
        if self.ledger.level() >= Level::THREE {
            self.ledger.state.tagged.history_supplied.insert((), true);
            self.snapshot = Vec::new();
            self.snapshot = self.ledger.snapshot();
            self.header.state_hash = self.ledger.hash();
            self.header.bytes = self.snapshot.len() as u64;
            self.header.digest = Sha256::digest(&self.snapshot).into();
        }
        Some(self.ledger.history())
    }
}

impl Ledger {
    /// Returns when the last backup was recorded. Level 1 records none.
    pub fn last_backup(&self) -> Option<WallTime> {
        let (date, _) = self.actions().find(|(_, action)| action.action == BACKUP_ACTION)?;
        // A cluster has no date in its first second.
        date.or(self.charter().map(|charter| charter.formed))
    }

    /// Removes the oldest operator action. From level 3, the record of the last backup is exempt.
    pub(crate) fn drop_oldest_action(&mut self) {
        let keeps_last_backup = self.level() >= Level::THREE;
        let actions = &mut self.state.tagged.actions;
        let last = actions.iter().rfind(|(_, (_, it))| it.action == BACKUP_ACTION);
        let exempt = last.filter(|_| keeps_last_backup).map(|(number, _)| *number);
        let oldest = actions.iter().map(|(number, _)| *number).find(|it| Some(*it) != exempt);
        if let Some(oldest) = oldest {
            actions.remove(&oldest);
        }
    }
}

impl Header {
    /// Returns the epoch for a restore: the seconds since 2020 by the wall clock. Two independent
    /// restores of one backup therefore get different epochs.
    ///
    /// A clock that is not later than the backup is wrong. In that case the epoch exceeds every
    /// epoch known to the backup, by enough to skip all fencing tokens issued since. `random` is a
    /// random number that makes two such restores differ.
    pub fn next_epoch(&self, wall: WallTime, random: u64) -> u64 {
        let seconds = seconds_since_2020(wall);
        if seconds > self.known_epoch() {
            return seconds;
        }
        self.known_epoch().saturating_add(EPOCHS_SKIPPED + random % EPOCHS_SKIPPED)
    }

    /// Returns whether the backup was taken in the same second as `wall`. A restore then waits for
    /// the next second, so that a correct clock is not mistaken for a stopped one.
    pub fn is_of_this_second(&self, wall: WallTime) -> bool {
        seconds_since_2020(wall) == seconds_since_2020(self.taken)
    }

    /// Returns the lowest epoch that an operator may choose. It skips more fencing tokens than a
    /// cluster can issue between its backup and its loss.
    pub fn lowest_epoch(&self) -> u64 {
        self.tokens_epoch().saturating_add(EPOCHS_SKIPPED)
    }

    /// Returns the highest epoch of the backup's fencing tokens.
    fn tokens_epoch(&self) -> u64 {
        self.epoch.max(self.last_token / TOKENS_PER_EPOCH)
    }

    /// Returns the highest epoch that a restore could have had when the backup was taken. The
    /// backup's timestamp may be wrong too, so it is capped to leave half of all epochs available.
    fn known_epoch(&self) -> u64 {
        self.tokens_epoch().max(seconds_since_2020(self.taken).min(EPOCH_MAX / 2))
    }
}

/// Returns 0 for a date before 2020.
fn seconds_since_2020(wall: WallTime) -> u64 {
    let since = i128::from(wall.0.div_euclid(1_000)) - i128::from(EPOCHS_BEGIN);
    u64::try_from(since).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(seconds: i64) -> WallTime {
        WallTime((EPOCHS_BEGIN + seconds) * 1_000)
    }

    /// Returns the header of a backup that was taken `taken` seconds after the start of 2020.
    fn header(epoch: u64, last_token: u64, taken: i64) -> Header {
        Header {
            cluster: ClusterId([7; 16]),
            epoch,
            index: 1,
            clock: ClusterTime(1),
            last_token,
            wall: None,
            taken: second(taken),
            version: "0.1.0".to_owned(),
            state_hash: [0; 32],
            bytes: 1,
            digest: [0; 32],
        }
    }

    #[test]
    fn the_next_epoch_increases_even_if_the_wall_clock_is_wrong() {
        const TAKEN: i64 = 200_000_000;
        let first = header(0, 5_000_000, TAKEN);
        assert_eq!(first.next_epoch(second(TAKEN + 1), 9), 200_000_001);
        // The clock has stopped since the backup was taken.
        assert!(first.next_epoch(second(TAKEN), 0) >= 200_000_000 + EPOCHS_SKIPPED);
        // The clock shows 1970, or the lowest possible time.
        for wrong in [WallTime(0), WallTime(i64::MIN)] {
            assert_eq!(first.next_epoch(wrong, 7), 200_000_000 + EPOCHS_SKIPPED + 7);
        }
        let again = header(200_000_000, 200_000_000 << 20, TAKEN);
        assert_eq!(again.next_epoch(second(TAKEN + 1), 9), 200_000_001);
        assert!(
            first.next_epoch(WallTime(i64::MAX), 0) > EPOCH_MAX,
            "expected an epoch above the maximum"
        );
        // Epochs remain available even if the clock was far ahead when the backup was taken.
        let ahead = Header { taken: WallTime(i64::MAX), ..first };
        assert!(ahead.next_epoch(second(TAKEN), u64::MAX) < EPOCH_MAX);
    }

    /// The cluster was lost right after its backup, and its clocks are correct.
    #[test]
    fn a_restore_in_the_same_second_as_its_backup_waits_for_the_next_second() {
        let backup = header(0, 0, 200_000_000);
        assert!(backup.is_of_this_second(WallTime(second(200_000_000).0 + 999)));
        assert!(!backup.is_of_this_second(second(200_000_001)));
        assert_eq!(backup.next_epoch(second(200_000_001), 5), 200_000_001);
    }

    /// Both restores see the same wrong time.
    #[test]
    fn two_restores_with_the_same_wrong_clock_get_different_epochs() {
        let backup = header(0, 0, 200_000_000);
        let epochs = [1, 2].map(|random| backup.next_epoch(WallTime(0), random));
        assert_ne!(epochs[0], epochs[1]);
        assert!(
            epochs.iter().all(|epoch| *epoch < EPOCH_MAX),
            "each epoch must be below the maximum"
        );
    }

    #[test]
    fn the_lowest_allowed_epoch_is_above_all_issued_fencing_tokens() {
        assert_eq!(header(0, 0, 0).lowest_epoch(), EPOCHS_SKIPPED);
        assert_eq!(header(3, 50 << 20, 0).lowest_epoch(), 50 + EPOCHS_SKIPPED);
        assert_eq!(header(60, 50 << 20, 0).lowest_epoch(), 60 + EPOCHS_SKIPPED);
    }
}

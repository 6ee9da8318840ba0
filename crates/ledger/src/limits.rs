//! The ledger's limits (S26).
//!
//! | limit | value | when exceeded |
//! |---|---|---|
//! | live and waiting requests | 2,000,000 | `LedgerFull` |
//! | remembered, waiting and live requests | 4,000,000 | `LedgerFull` |
//! | live and waiting requests of one subject | 100,000 | `TooManySeats` |
//! | requests waiting for one product | 10,000; 1,000 in an account | `QueueFull` |
//! | seats of one lease | 1,000,000 | `OptionsInvalid` |
//! | products of one request | 64; 8 below level 3 | `OptionsInvalid` |
//! | large requests of a queue that hold seats back | first 64, with 512 products | others do not |
//! | ids of unit consumptions | 24 h, the latest 1,000,000 | the id may be used again |
//! | named users removed in 30 days | as many as the license has, 3 or more | `TooManyRemovals` |
//! | denied devices; applications allowed to license devices | 100,000; 10,000 | `TableFull` |
//! | draws on one device quota | 65,535 | `TableFull` |
//! | reports of one device quota | the latest 10,000 | `UnknownReport` |
//! | licenses | 100,000; 64 below level 3 | `LedgerFull` |
//! | removed licenses | 100,000; 1,024 below level 3 | `TableFull` |
//! | pairs of a firm and a vendor root | 4,096 | `TableFull` |
//! | bearer tokens outside accounts | 10,000 | `LedgerFull` |
//! | bearer tokens of all accounts; of one | 1,000,000; 50,000 | `LedgerFull`; `AccountFull` |
//! | licenses of one account | 1,000 | `AccountFull` |
//! | requests of one account | as many as remain free | `AccountFull` |
//! | consumption ids of one account | as many as remain free | its own oldest id is forgotten |
//! | consumption ids of all callers without a credential | as for one account | the same |
//! | TTL in an account | 5 min | the TTL is shortened |
//! | vendors trusted | 256; 16 below level 3 | `TrustRefusal` |
//! | cluster CAs trusted | 4 of 4,096 bytes | `TrustRefusal` |
//! | retired nodes | 1,000 | `LedgerFull` |
//! | revoked certificates | 10,000 | a long-expired one is dropped, or else `LedgerFull` |
//! | retention of a revoked certificate | 30 days after expiry | dropped if the table is full |
//! | not-after ahead of the clock | 60 s | `TooFarAhead` |
//! | wait ahead of the clock | 24 h | `TooFarAhead` |
//! | time between the polls of a queued request | 15 s | `Withdrawn` |
//! | retention of an ended request | 60 s, or the not-after if later | the id may be used again |
//! | time since a node's last heartbeat | 3 s | its shares are `Silent` |
//! | age of a node's last wall clock reading | 10 min | the date may jump without that node |
//! | leases and queued requests that expire in one entry | 1,024 | the next entry continues |
//! | request records dropped in one entry | 2,048 | the next entry continues |
//! | facts in one page of history | 256 | a new page begins |
//! | distinct denials in a minute | 4,096; 64 of a subject, 1,024 with users | merged (see below) |
//! | a part (segment) of the history | 16 MiB, a day | a new part begins |
//! | age of the history | 1 to 3,650 days; 400 unless set | its oldest part is dropped |
//! | size of the history | 1 to 65,536 MiB; 4,096 unless set | its oldest part is dropped |
//! | commands in one batch | 4,096 | does not encode or decode |
//! | bytes of one batch | 8 MiB | does not encode or decode |
//! | bytes of a backup to restore | 4 GiB | `Restore` |
//!
//! Denials beyond their limit are merged into one record without holder and product, and then into
//! one without subject.

use std::ops::RangeInclusive;

use crate::level::Level;

/// A limit that level 3 raises.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LevelLimit {
    /// The limit below level 3.
    pub(crate) before: u64,
    pub(crate) from_three: u64,
}

impl LevelLimit {
    pub(crate) fn at(self, level: Level) -> u64 {
        if level < Level::THREE { self.before } else { self.from_three }
    }
}

pub(crate) const PRODUCTS: LevelLimit = LevelLimit { before: 8, from_three: PRODUCTS_MAX as u64 };
pub(crate) const LICENSES: LevelLimit = LevelLimit { before: 64, from_three: LICENSES_MAX };
pub(crate) const REMOVED_LICENSES: LevelLimit =
    LevelLimit { before: 1_024, from_three: REMOVED_LICENSES_MAX };
pub(crate) const VENDOR_ROOTS: LevelLimit =
    LevelLimit { before: 16, from_three: VENDOR_ROOTS_MAX as u64 };

/// The maximum size of a backed-up ledger, in bytes. It equals that of a snapshot sent to a peer.
pub const RESTORE_BYTES_MAX: u64 = 4 << 30;
/// The size of each part of a backup except the last, in bytes. A part fits the smallest message
/// size limit that a node can have.
pub const RESTORE_PART_BYTES: usize = 48 << 10;
/// The fencing tokens reserved for each restore epoch. Epochs are seconds (see
/// [`crate::cluster::backup::Header::next_epoch`]), and no cluster grants a million seats a second.
pub const TOKENS_PER_EPOCH: u64 = 1 << 20;
/// The highest restore epoch. Its tokens stay below 2^53, so that JSON parsers that use
/// double-precision floats read them exactly.
pub const EPOCH_MAX: u64 = (1 << 33) - 1;
/// Live and waiting requests in all.
pub const LEASES_MAX: u64 = 2_000_000;
/// Requests known by id: live, waiting and remembered.
pub const REQUESTS_MAX: u64 = 4_000_000;
/// Live and waiting requests of one subject.
pub const SUBJECT_SEATS_MAX: u32 = 100_000;
/// Requests waiting for one product.
pub const QUEUE_MAX: u32 = 10_000;
/// Seats of one lease.
pub const COUNT_MAX: u32 = 1_000_000;
/// Products of one request.
pub const PRODUCTS_MAX: usize = 64;
/// Queued requests for several seats or products, counted from the head, that hold free seats back.
pub const CLAIMANTS_MAX: usize = 64;
/// Products that those requests name in total. Never reached below level 3.
pub const CLAIMED_PRODUCTS_MAX: usize = CLAIMANTS_MAX * PRODUCTS.before as usize;
/// Remembered ids of unit consumptions.
pub const CONSUMPTIONS_MAX: u64 = 1_000_000;
/// Additional ids that a burst may store while its sender's own are too recent to drop (level 6).
pub(crate) const CONSUMPTIONS_RESERVE: u64 = 250_000;
/// Vendor roots in a request for units.
pub const PINNED_ROOTS_MAX: usize = 64;
/// How long the id of a unit consumption is remembered, in milliseconds.
pub const CONSUMPTION_MEMORY_MILLIS: u64 = 24 * 60 * 60 * 1_000;
/// The window in which a license may remove as many named users as it has, in milliseconds.
pub const NAMED_REMOVALS_MILLIS: u64 = 30 * 24 * 60 * 60 * 1_000;
/// Removals in that window that even the smallest license allows.
pub const NAMED_REMOVALS_MIN: u32 = 3;
/// The window in which a named user's changes of machine are counted, in milliseconds.
pub(crate) const DEVICE_CHANGES_MILLIS: u64 = 24 * 60 * 60 * 1_000;
/// Additional changes in that window for each device after the first. Every user has one change.
pub(crate) const DEVICE_CHANGES_PER_DEVICE: u32 = 10;
/// How long a named user's machine must be unused to give way before all others, in milliseconds.
pub(crate) const DEVICE_UNUSED_MILLIS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// How long the named users of an ended license wait for a successor, in milliseconds.
pub(crate) const SUCCESSION_MILLIS: u64 = 90 * 24 * 60 * 60 * 1_000;
/// The days for which a feature bit stays scarce after the day of its last request.
pub(crate) const SCARCE_DAYS: u64 = 90;
/// The most licenses that the record of a denial lists.
pub(crate) const UNSERVED_LICENSES_MAX: usize = 32;
/// Ids on the deny lists of all products.
pub const DENIED_DEVICES_MAX: u64 = 100_000;
/// Pairs of a product and an application that may license its devices.
pub const LINES_MAX: u64 = 10_000;
/// Device reports of one license that can be signed again.
pub const DEVICE_REPORTS_KEPT: u32 = 10_000;
/// Operator actions kept in the ledger.
pub const ACTIONS_KEPT: u64 = 1_000;
/// Each part of the history begins with a list of the live leases, unless there are more than this.
pub const RESTATED_MAX: u64 = 20_000;
/// Installed licenses.
pub const LICENSES_MAX: u64 = 100_000;
/// Removed licenses that are remembered, so that installing one again resets nothing.
pub const REMOVED_LICENSES_MAX: u64 = 100_000;
/// Pairs of a firm and a vendor root that signs, or once signed, for it.
pub const FIRM_ROOTS_MAX: u64 = 4_096;
/// Vendors whose licenses may be installed.
pub const VENDOR_ROOTS_MAX: u32 = 256;
/// CAs of the cluster trusted at once.
pub const CLUSTER_CAS_MAX: u32 = 4;
/// Longest certificate of a cluster CA, in bytes of DER.
pub const CA_BYTES_MAX: usize = 4 * 1024;
/// Bearer tokens outside accounts.
pub const BEARER_TOKENS_MAX: u64 = 10_000;
/// Retired nodes and superseded containers, whose records are permanent. A node is retired when it
/// is replaced, or when its joining is abandoned.
pub const DEPARTED_MAX: u64 = 1_000;
/// Revoked certificates.
pub const REVOKED_CERTIFICATES_MAX: u64 = 10_000;
/// How long after it expired a revoked certificate is remembered, in milliseconds.
pub const REVOKED_KEPT_MILLIS: u64 = 30 * 24 * 60 * 60 * 1_000;
/// How far ahead of the clock a request's deadline (`not_after`) may be, in milliseconds.
pub const NOT_AFTER_AHEAD_MILLIS: u64 = 60_000;
/// How far ahead of the clock a wait may end, in milliseconds.
pub const WAIT_AHEAD_MILLIS: u64 = 24 * 60 * 60 * 1_000;
/// How long a queued request keeps its position without being repeated, in milliseconds.
pub const SESSION_MILLIS: u64 = 15_000;
/// How long an ended request is remembered at least, in milliseconds.
pub const MEMORY_MILLIS: u64 = 60_000;
/// How long a node's shares stay live after its last heartbeat, in milliseconds.
pub const SILENCE_MILLIS: u64 = 3_000;
/// How far two nodes' wall clocks may differ before operators are told, in milliseconds.
pub const WALL_AGREEMENT_MILLIS: u64 = 5 * 60 * 1_000;
/// How far a wall clock must be behind the cluster date to count as wrong, in milliseconds. With a
/// leader's clock that is 0.5 % fast, the cluster date gains less than this in half a year.
pub const WALL_DISPROOF_MILLIS: u64 = 24 * 60 * 60 * 1_000;
/// How long a node's last wall clock reading counts for the date, in milliseconds of cluster time.
pub const WALL_WORD_MILLIS: u64 = 10 * 60 * 1_000;
/// Leases and queued requests that can expire in one log entry.
pub const ENDINGS_PER_ENTRY: usize = 1_024;
/// Expired request records that one log entry drops; likewise bearer tokens and consumption ids.
pub const FORGETS_PER_ENTRY: usize = 2_048;
/// Facts in one page of the history.
pub const PAGE_RECORDS_MAX: usize = 256;
/// The window in which equal denials are merged into one record with a count, in milliseconds.
pub const DENIAL_WINDOW_MILLIS: u64 = 60_000;
/// Distinct denials that are recorded separately in that window.
pub const DENIALS_APART_MAX: u64 = 4_096;
/// Distinct denials of one subject that are recorded separately in that window.
pub const DENIALS_OF_SUBJECT_MAX: u32 = 64;
/// The same for requests that name a user: one credential may serve a whole site.
pub const DENIALS_OF_USERS_MAX: u32 = 1_024;
/// The size at which a part of the history ends, in bytes. A quarter of the retention size applies
/// if that is less.
pub const HISTORY_PART_BYTES: u64 = 16 << 20;
/// Bytes for each license to which that size is raised, since a part begins with all licenses.
pub const HISTORY_PART_BYTES_PER_LICENSE: u64 = 512;
/// Cluster time after which a part of the history ends, in milliseconds.
pub const HISTORY_PART_MILLIS: u64 = 24 * 60 * 60 * 1_000;
/// The allowed range of the history's retention time, in days.
pub const HISTORY_DAYS: RangeInclusive<u32> = 1..=3_650;
/// The allowed range of the history's retention size, in MiB.
pub const HISTORY_MEBIBYTES: RangeInclusive<u32> = 1..=65_536;
/// Commands in one batch.
pub const BATCH_COMMANDS_MAX: usize = 4_096;
/// Bytes of one encoded batch.
pub const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The interval between checkpoints of the state hash, in log indexes. Each is taken by the first
/// effective batch at or after a multiple of it.
pub const CHECKPOINT_EVERY: u64 = 256;
/// Checkpoints kept.
pub const CHECKPOINTS_KEPT: usize = 8;

/// Alternatives of one request, after its first product.
pub const ALTERNATIVES_MAX: usize = 7;
/// Idle time from which listings and the history count a lease as idle, unless its timeout
/// is shorter.
pub const IDLE_MILLIS: u64 = 5 * 60 * 1_000;

/// Bearer tokens of all accounts.
pub const ALL_ACCOUNT_TOKENS_MAX: u64 = 1_000_000;
/// Bearer tokens of one account.
pub const ACCOUNT_TOKENS_MAX: usize = 50_000;
/// Tokens in one command.
pub const ACCOUNT_TOKENS_AT_ONCE: usize = 1_024;
/// Installed licenses of one account.
pub const ACCOUNT_LICENSES_MAX: usize = 1_000;
/// Requests waiting for one product in an account. A release may have to visit them all, and
/// other accounts wait for that.
pub(crate) const ACCOUNT_QUEUE_MAX: u32 = 1_000;
/// The longest TTL in an account, in milliseconds. It bounds how long a removed device
/// keeps its seat.
pub const ACCOUNT_TTL_MILLIS: u64 = 5 * 60 * 1_000;
/// Distinct denials a minute that an account can always record, regardless of other accounts.
pub(crate) const ACCOUNT_DENIALS_MIN: u64 = 16;
/// Consumption ids that an account can always store, regardless of other accounts.
pub(crate) const ACCOUNT_CONSUMPTIONS_MIN: usize = 10_000;
/// Devices that may borrow one user's seat, once one of those devices has been removed.
pub(crate) const ACCOUNT_BORROWING_DEVICES_MAX: usize = 3;

/// The longest maintenance window, in milliseconds. With its margin, it stays within the five
/// hours by which clients let a proof exceed their TTL.
pub const MAINTENANCE_MILLIS_MAX: u64 = 4 * 60 * 60 * 1_000;

/// The highest minimum TTL, in milliseconds.
pub const MINIMUM_TTL_MILLIS_MAX: u64 = 60 * 60 * 1_000;

pub(crate) const JOIN_CODES_MAX: u64 = 10_000;
pub(crate) const MACHINES_MAX: u64 = 250_000;
/// Machines that are recognized by their host fingerprint, in total. Others are counted by name.
pub(crate) const KNOWN_MACHINES_MAX: u64 = 250_000;
/// The limits on such machines outside accounts, and in one account.
pub(crate) const SCOPE_MACHINES_MAX: (u64, u64) = (100_000, 2_000);
/// How long a joined machine's credential may go unused before it expires, in milliseconds. A
/// machine's host fingerprint can be forgotten after the same time.
pub(crate) const MACHINE_UNUSED_MILLIS: u64 = 400 * 86_400_000;
/// Subjects whose certificates are revoked by name.
pub(crate) const REVOKED_NAMES_MAX: u64 = 10_000;
/// How long a request that was refused for lack of seats counts as waiting when idle seats are
/// reclaimed, in milliseconds.
pub(crate) const REFUSAL_COUNTS_AS_WAITING_MILLIS: u64 = 5 * 60_000;
/// The cluster time after which a large jump of the date is permanent, in milliseconds.
pub(crate) const JUMP_PERMANENT_AFTER_MILLIS: u64 = 86_400_000;

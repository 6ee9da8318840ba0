//! Commands and refusals of the license models (the ways in which a license is sold): units, named
//! users and emergency mode (level 2).

use license::product::{LicenseId, ProductName, WallTime};
use serde::{Deserialize, Serialize};

use crate::command::{Bound, DeviceRefusal, LeaseId, Refusal, Requester};
use crate::level::Level;
use crate::limits::{ACCOUNT_LICENSES_MAX, ACCOUNT_TOKENS_AT_ONCE};
use crate::name::{Name, Subject};
use crate::reason::Reason;
use crate::time::{ClusterTime, Span};

/// Consumes units of a product, either all that are requested or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consume {
    /// Retries with this id and the same subject, product and units consume once.
    pub id: LeaseId,
    /// The authenticated caller.
    pub subject: Subject,
    /// The user and machine that use the units.
    pub requester: Requester,
    /// The product.
    pub product: ProductName,
    /// At least 1.
    pub units: u64,
    /// After this the request has no effect. At most 60 s ahead.
    pub not_after: ClusterTime,
}

/// A [`Consume`] from a program that pins its vendor root (level 6). A retry may use another
/// encoding or other roots, and still consumes only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumePinned {
    /// The request.
    pub consume: Consume,
    /// The project that the units are charged to.
    pub project: Option<Name>,
    /// The host fingerprint of the machine.
    pub claim: Option<license::local::MachineClaim>,
    /// The digests of the vendor roots whose licenses may pay.
    pub roots: Vec<[u8; 32]>,
    /// The program's own id for the request, which the proof includes.
    pub request: [u8; 16],
}

/// Starts emergency mode. Does nothing while it is on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartEmergency {
    /// The license.
    pub license: LicenseId,
    /// The operator.
    pub by: Subject,
}

/// A user to assign to a license, or to remove from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedUser {
    /// The license.
    pub license: LicenseId,
    /// The user.
    pub user: Name,
    /// The operator.
    pub by: Subject,
}

/// A refusal because of a seat count or a term of the license model.
///
/// The log encodes a variant by its position, so new ones go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant and fields")]
pub enum RuleRefusal {
    #[error("{count} seats of {product} were requested, and {taken} of {capacity} are taken")]
    TooFewFree { product: ProductName, count: u32, taken: u64, capacity: u64 },
    #[error("the free seats of {product} are held for a request that is ahead in the queue")]
    HeldForQueue { product: ProductName },
    #[error(
        "{count} seats of {product} were requested, and its licenses allow this request at most {most}; ask for fewer"
    )]
    CountTooHigh { product: ProductName, count: u32, most: u64 },
    #[error("license {license} of {product} does not allow borrowing; ask the vendor")]
    NoBorrowing { product: ProductName, license: LicenseId },
    #[error(
        "license {license} of {product} allows borrowing for at most {}; choose a shorter period",
        Span(*longest_ms)
    )]
    BorrowTooLong { product: ProductName, license: LicenseId, longest_ms: u64 },
    #[error(
        "not enough units of {product}: {units} requested, {left} left; ask the vendor for a top-up"
    )]
    UnitsExhausted { product: ProductName, units: u64, left: u64 },
    #[error("no license of {product} has a unit counter")]
    NoUnitCounter { product: ProductName },
    #[error(
        "license {license} of {product} is for named users; send a user and a machine with the request"
    )]
    IdentityRequired { product: ProductName, license: LicenseId },
    #[error(
        "{user} is not a named user of license {license}, which has reached its limit of {users}; an operator can remove another"
    )]
    NamedUsersFull { license: LicenseId, user: Name, users: u32 },
    #[error(
        "named user {user} has reached the device limit of license {license}, which is {devices}; an operator can clear the devices"
    )]
    TooManyDevices { license: LicenseId, user: Name, devices: u32 },
    #[error("license {license} is not a named-user license")]
    NoNamedUsers { license: LicenseId },
    #[error(
        "license {license} allows {limit} named users to be removed in 30 days; try again in {}",
        Span(*wait_ms)
    )]
    TooManyRemovals { license: LicenseId, limit: u32, wait_ms: u64 },
    #[error(
        "the {} period of license {license} of {product} ended at {end}; ask the vendor for an update",
        if *trial { "trial" } else { "usage" }
    )]
    UsagePeriodOver { product: ProductName, license: LicenseId, trial: bool, end: WallTime },
    #[error(
        "the maintenance period of license {license} of {product} covers programs released before {until}, not at {released}; use an older release or renew maintenance"
    )]
    MaintenanceExpired {
        product: ProductName,
        license: LicenseId,
        until: WallTime,
        released: WallTime,
    },
    #[error(
        "license {license} {}; ask the vendor for an update that allows it",
        if *used == 0 { "does not allow emergency mode" } else { "has already used its emergency mode" }
    )]
    NoEmergency { license: LicenseId, used: u32 },
    #[error(
        "the seat is no longer in use, and its license's linger time keeps it for another {}",
        Span(*left_ms)
    )]
    Lingering { left_ms: u64 },
    #[error(transparent)]
    Device(DeviceRefusal),
    #[error(
        "the seat was idle for {}, and the site policy reclaims it; release it, and acquire a new one when work resumes",
        Span(*idle_ms)
    )]
    Idle { idle_ms: u64 },
    #[error(
        "no license of {product} is assigned to you on this device; ask your account's administrator"
    )]
    NotAssigned { product: ProductName },
    #[error("the account is at its limit of {what}; {}", what.remedy(what.limit()))]
    AccountFull { what: Bound },
    #[error(
        "the account's tokens are invalid: send at most {ACCOUNT_TOKENS_AT_ONCE}, in ascending order of subject and within the range, each with a device of the account, a digest of its own and at most {ACCOUNT_LICENSES_MAX} licenses"
    )]
    TokensInvalid,
    #[error(
        "license {license} of {product} lacks the features {missing:#x}; ask the vendor for an upgrade"
    )]
    FeatureMissing { product: ProductName, license: LicenseId, missing: u32 },
    #[error(transparent)]
    Join(super::JoinRefusal),
    #[error(
        "{:?} is not the name of one user; give one name, without commas or semicolons",
        user.as_str()
    )]
    NotOneUser { user: Name },
    #[error(
        "named user {user} has as many machines as license {license} allows, which is {devices}, and none can give way; this machine can start as soon as one of them has released or returned its seats, but the first of several keeps its place"
    )]
    DevicesInUse { license: LicenseId, user: Name, devices: u32 },
    #[error(
        "named user {user} has changed machines as often as license {license} allows in 24 hours, which is {limit}; try this machine again in {}, or use one that the user still has",
        Span(*wait_ms)
    )]
    TooManyDeviceChanges { license: LicenseId, user: Name, limit: u32, wait_ms: u64 },
    #[error("{user} is a named user of license {license}, and takes no second name while it suits")]
    HasName { license: LicenseId, user: Name },
}

impl RuleRefusal {
    /// Returns the stable error code of the API.
    pub fn code(&self) -> &'static str {
        match self {
            Self::TooFewFree { .. } | Self::HeldForQueue { .. } => "NO_SEAT_FREE",
            Self::CountTooHigh { .. } => "COUNT_TOO_HIGH",
            Self::NoBorrowing { .. } | Self::BorrowTooLong { .. } => "BORROW_REFUSED",
            Self::UnitsExhausted { .. } => "UNITS_EXHAUSTED",
            Self::NoUnitCounter { .. } => "NO_UNIT_COUNTER",
            Self::IdentityRequired { .. } => "IDENTITY_REQUIRED",
            Self::NamedUsersFull { .. } | Self::HasName { .. } => "NAMED_USERS_FULL",
            Self::TooManyDevices { .. } => "TOO_MANY_DEVICES",
            Self::NoNamedUsers { .. } | Self::TooManyRemovals { .. } => "NAMED_USER_REFUSED",
            Self::UsagePeriodOver { .. } => "USAGE_PERIOD_OVER",
            Self::MaintenanceExpired { .. } => "MAINTENANCE_EXPIRED",
            Self::NoEmergency { .. } => "EMERGENCY_REFUSED",
            Self::Lingering { .. } => "LEASE_ENDED",
            Self::Device(refusal) => refusal.code(),
            Self::Idle { .. } => "SEAT_IDLE",
            Self::NotAssigned { .. } => "POLICY_DENIED",
            Self::AccountFull { .. } => "LEDGER_FULL",
            Self::TokensInvalid => "INVALID",
            Self::FeatureMissing { .. } => "FEATURE_MISSING",
            Self::Join(_) => "JOIN_REFUSED",
            Self::NotOneUser { .. } => "IDENTITY_REQUIRED",
            Self::DevicesInUse { .. } | Self::TooManyDeviceChanges { .. } => "TOO_MANY_DEVICES",
        }
    }

    /// Returns whether waiting for seats can help.
    pub fn is_shortage(&self) -> bool {
        matches!(self, Self::TooFewFree { .. } | Self::HeldForQueue { .. })
    }

    /// Returns the lowest feature level at which the ledger may return this refusal.
    pub(crate) fn level(&self) -> Level {
        match self {
            Self::Idle { .. }
            | Self::NotAssigned { .. }
            | Self::AccountFull { .. }
            | Self::TokensInvalid => Level::THREE,
            Self::Join(super::JoinRefusal::Removed(_)) => Level::FIVE,
            Self::FeatureMissing { .. } | Self::Join(_) => Level::FOUR,
            Self::NotOneUser { .. }
            | Self::DevicesInUse { .. }
            | Self::TooManyDeviceChanges { .. } => Level::SIX,
            Self::HasName { .. } => Level::SEVEN,
            _ => Level::TWO,
        }
    }

    /// Returns the closest [`Reason`]. The list of reasons is frozen at level 1.
    pub(crate) fn reason(&self) -> Reason {
        match self {
            Self::TooFewFree { .. } | Self::HeldForQueue { .. } => Reason::NoSeatFree,
            Self::UsagePeriodOver { .. } => Reason::LicenseExpired,
            Self::MaintenanceExpired { .. } | Self::FeatureMissing { .. } => Reason::VersionTooHigh,
            Self::Lingering { .. } => Reason::LeaseEnded,
            Self::Idle { .. } => Reason::SeatRevoked,
            Self::AccountFull { .. } => Reason::LedgerFull,
            _ => Reason::TooManySeats,
        }
    }
}

impl From<RuleRefusal> for Refusal {
    fn from(refusal: RuleRefusal) -> Self {
        Self::Rule(Box::new(refusal))
    }
}

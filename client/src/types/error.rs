//! The client's error types.
//!
//! Every error has one of three outcomes: *refused* (the ledger rejected the request), *not done*
//! (the request never reached the ledger) or *unknown* (it may or may not have taken effect).

mod connection;
mod options;

use std::fmt;

use common::code::{self, Code as Cause};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

pub(crate) use self::connection::{ConnectionError, certificate_rejected};
pub use self::options::OptionsError;
use super::lease::{InvalidRequest, LeaseId, LogPlace};

/// The advice in every failure whose reason is [`Reason::UnknownCall`].
pub(crate) const UPGRADE: &str =
    "if the server or agent is older than 0.1.5, upgrade it to 0.1.5 or later";

/// The effect of a call that did not succeed, as far as the client knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The ledger rejected the request.
    Refused,
    /// The request never reached the ledger, so it had no effect.
    NotDone,
    /// The request may or may not have taken effect.
    Unknown,
}

// New reasons follow the semicolon, so that `Other` keeps its number.
macro_rules! reasons {
    (
        $($(#[doc = $doc:literal])* $name:ident $wire:literal,)* ;
        $($(#[doc = $new_doc:literal])* $new_name:ident $new_wire:literal,)*
    ) => {
        /// The reason why a call did not succeed. Reasons are stable across releases, so match
        /// on them instead of on messages.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Reason {
            $($(#[doc = $doc])* $name,)*
            /// A reason that this version of the library does not know. The message has details.
            Other,
            $($(#[doc = $new_doc])* $new_name,)*
        }

        impl Reason {
            /// Returns the name used in the protocol, such as `NO_SEAT_FREE`.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $wire,)*
                    Self::Other => "OTHER",
                    $(Self::$new_name => $new_wire,)*
                }
            }

            pub(crate) fn from_wire(text: &str) -> Self {
                match text {
                    $($wire => Self::$name,)*
                    $($new_wire => Self::$new_name,)*
                    _ => Self::Other,
                }
            }
        }
    };
}

reasons! {
    /// All seats are taken.
    NoSeatFree "NO_SEAT_FREE",
    /// The product's queue is at its limit.
    QueueFull "QUEUE_FULL",
    /// The subject has reached its limit of held and queued seats.
    TooManySeats "TOO_MANY_SEATS",
    /// The ledger is at one of its limits.
    LedgerFull "LEDGER_FULL",
    /// The server is temporarily overloaded.
    Overloaded "OVERLOADED",
    /// No license names the product.
    UnknownProduct "UNKNOWN_PRODUCT",
    /// The caller has no live lease with this id.
    NoSuchLease "NO_SUCH_LEASE",
    /// No live seat has this number.
    NoSuchSeat "NO_SUCH_SEAT",
    /// The cluster has no license with this id.
    UnknownLicense "UNKNOWN_LICENSE",
    /// The cluster has no node with this id.
    UnknownNode "UNKNOWN_NODE",
    /// Fewer than two shares of the license are live. A license is split into three shares, one for
    /// each node.
    SharesMissing "SHARES_MISSING",
    /// The license's activation time has not come.
    NotYetActive "NOT_YET_ACTIVE",
    /// The license's expiration time has passed.
    LicenseExpired "LICENSE_EXPIRED",
    /// The license does not cover the requested version.
    VersionTooHigh "VERSION_TOO_HIGH",
    /// The product is licensed once per station, and this station already holds a seat. A station
    /// is a subject, or one machine of a subject that has joined the server.
    StationHolds "STATION_HOLDS",
    /// The lease's license ended, shrank or changed, and no other license has a free seat.
    LicenseGone "LICENSE_GONE",
    /// The lease has already ended.
    LeaseEnded "LEASE_ENDED",
    /// An operator revoked the seat.
    SeatRevoked "SEAT_REVOKED",
    /// The license package is damaged, outdated, or for another machine or cluster.
    PackageRefused "PACKAGE_REFUSED",
    /// The vendor's clock reset was rejected; the message says why.
    ClockResetRefused "CLOCK_RESET_REFUSED",
    /// The installed license has another serial (revision number) than the request expects.
    OtherSerial "OTHER_SERIAL",
    /// The bearer token is already issued to another application, or with another expiry.
    TokenInUse "TOKEN_IN_USE",
    /// The cluster is not formed yet.
    NotFormed "NOT_FORMED",
    /// The cluster is already formed.
    AlreadyFormed "ALREADY_FORMED",
    /// The change to the cluster's trusted CAs or vendor roots was rejected.
    TrustRefused "TRUST_REFUSED",
    /// A node's container (its secret identity file) is not enrolled: the cluster CA has not
    /// certified it.
    NotEnrolled "NOT_ENROLLED",
    /// A backup is being restored into the cluster.
    Restoring "RESTORING",
    /// The cluster was restored from a backup, and its grant freeze is still active.
    Restored "RESTORED",
    /// The backup cannot be restored into this cluster; the message says why.
    RestoreRefused "RESTORE_REFUSED",
    /// The request needs a higher feature level than the cluster has.
    LevelTooLow "LEVEL_TOO_LOW",
    /// The feature level cannot be lowered.
    LevelNeverFalls "LEVEL_NEVER_FALLS",
    /// A node is not responding, so its version is unknown.
    BuildUnknown "BUILD_UNKNOWN",
    /// A node's version does not support the feature level.
    BuildTooOld "BUILD_TOO_OLD",
    /// No seat became free before the wait ended.
    WaitedInVain "WAITED_IN_VAIN",
    /// The request arrived after its [not-after time](crate::Acquire::not_after_ms).
    TooLate "TOO_LATE",
    /// The server does not know whether the request took effect.
    OutcomeUnknown "OUTCOME_UNKNOWN",
    /// Fewer than two nodes can reach one another.
    NoQuorum "NO_QUORUM",
    /// The license is not yet signed for the leader's Raft term. This is transient.
    TermUnsigned "TERM_UNSIGNED",
    /// The node is not the leader.
    NotLeader "NOT_LEADER",
    /// The leader changed while the request was in flight.
    LeaderChanged "LEADER_CHANGED",
    /// Two nodes' ledgers have diverged, and no third node breaks the tie. Nothing is granted.
    LedgersDiffer "LEDGERS_DIFFER",
    /// A node was restored from a backup, and the leader is from an earlier epoch. Nothing is
    /// granted or renewed.
    EpochsDiffer "EPOCHS_DIFFER",
    /// The leader has just started, and is asking its peers whether the cluster was restored in
    /// the meantime. This is transient.
    EpochsUnknown "EPOCHS_UNKNOWN",
    /// The server is still fetching the history from the other nodes.
    HistoryIncomplete "HISTORY_INCOMPLETE",
    /// A page of the history is missing or corrupt on the server's disk.
    HistoryDamaged "HISTORY_DAMAGED",
    /// The server is closing this connection.
    Draining "DRAINING",
    /// The request is invalid; the message says why.
    Invalid "INVALID",
    /// The request's time is too far ahead of cluster time.
    TooFarAhead "TOO_FAR_AHEAD",
    /// The request id was already used for a different request.
    IdReused "ID_REUSED",
    /// A cluster needs exactly three nodes, with distinct containers of one activation id.
    NotThree "NOT_THREE",
    /// A node's attestation, term signature or heartbeat does not verify.
    ProofInvalid "PROOF_INVALID",
    /// A license's signature for a Raft term does not verify.
    TermSignatureInvalid "TERM_SIGNATURE_INVALID",
    /// A license was signed with a share that is withdrawn or has no proof of possession.
    SignerNotInService "SIGNER_NOT_IN_SERVICE",
    /// A node's heartbeat is a replay of an earlier one.
    HeartbeatStale "HEARTBEAT_STALE",
    /// The node replacement was rejected; the message says why.
    ReplacementRefused "REPLACEMENT_REFUSED",
    /// The repair of a share was rejected; the message says why.
    RepairRefused "REPAIR_REFUSED",
    /// The server does not implement the call, perhaps because it is older than the client.
    UnknownCall "UNKNOWN_CALL",
    /// The caller did not authenticate.
    NoIdentity "NO_IDENTITY",
    /// An operator revoked the caller's certificate.
    CertificateRevoked "CERTIFICATE_REVOKED",
    /// The caller's role does not allow the call.
    WrongRole "WRONG_ROLE",
    /// The request was canceled, or lost its queue position because the client stopped polling.
    Withdrawn "WITHDRAWN",
    /// No connection could be established, so nothing was sent.
    Unreachable "UNREACHABLE",
    /// The client does not trust the server's certificate, or TLS is misconfigured. Nothing was
    /// sent.
    Untrusted "UNTRUSTED",
    /// The server rejected the client's certificate. The request had no effect.
    CertificateRefused "CERTIFICATE_REFUSED",
    /// The request was sent, and no reply arrived in time.
    NoAnswer "NO_ANSWER",
    /// The connection broke after the request was sent.
    ConnectionLost "CONNECTION_LOST",
    /// The server's reply is malformed, or does not match the request.
    BadAnswer "BAD_ANSWER",
    /// The seat has a release lock, and the request lacks its key.
    ReleaseLocked "RELEASE_LOCKED",
    /// The firm code is bound to a different vendor root than the one that signed the file.
    FirmBound "FIRM_BOUND",
    /// A rule of the site policy forbids the request.
    PolicyDenied "POLICY_DENIED",
    /// The request would exceed a maximum of the site policy.
    PolicyMaximum "POLICY_MAXIMUM",
    /// The site policy reserves the remaining seats for others.
    SeatsReserved "SEATS_RESERVED",
    /// The site policy is no longer at the expected revision.
    PolicyChanged "POLICY_CHANGED",
    /// The grant or renewal has no valid proof under the pinned vendor root.
    ProofRefused "PROOF_REFUSED",
    /// Two nodes did not confirm the lease in time.
    ProofUnavailable "PROOF_UNAVAILABLE",
    /// The product's licenses could never grant this many seats.
    CountTooHigh "COUNT_TOO_HIGH",
    /// The license does not allow borrowing, or not for this long.
    BorrowRefused "BORROW_REFUSED",
    /// Too few units are left.
    UnitsExhausted "UNITS_EXHAUSTED",
    /// The product is not licensed by units.
    NoUnitCounter "NO_UNIT_COUNTER",
    /// The license needs a user or machine name that the request lacks.
    IdentityRequired "IDENTITY_REQUIRED",
    /// The license is assigned to other named users.
    NamedUsersFull "NAMED_USERS_FULL",
    /// The named user has reached the license's limit of machines.
    TooManyDevices "TOO_MANY_DEVICES",
    /// The named user cannot be added or removed.
    NamedUserRefused "NAMED_USER_REFUSED",
    /// The trial or usage period has ended.
    UsagePeriodOver "USAGE_PERIOD_OVER",
    /// The license's maintenance period does not cover the program's release date.
    MaintenanceExpired "MAINTENANCE_EXPIRED",
    /// The license allows no further emergency mode.
    EmergencyRefused "EMERGENCY_REFUSED",
    /// The license carries no content key.
    NoContentKey "NO_CONTENT_KEY",
    /// Too few devices are left in the quota.
    DevicesExhausted "DEVICES_EXHAUSTED",
    /// The product has no device quota of this kind.
    NoDeviceQuota "NO_DEVICE_QUOTA",
    /// The device is on the deny list.
    DeviceDenied "DEVICE_DENIED",
    /// No operator has allowed this application to license the product's devices.
    LineNotAllowed "LINE_NOT_ALLOWED",
    /// A factory station's [draw](crate::Operator::draw_devices) or
    /// [reconciliation](crate::Operator::reconcile_devices), or a device report, was rejected; the
    /// message says why.
    DeviceRefused "DEVICE_REFUSED",
    ;
    /// This machine's clock is earlier than a time that a node-locked license has recorded.
    ClockSetBack "CLOCK_SET_BACK",
    /// A node-locked license was not synchronized within its contact interval.
    ContactOverdue "CONTACT_OVERDUE",
    /// The node-locked license was deactivated.
    Deactivated "DEACTIVATED",
    /// The node-locked license is bound to another machine or drive.
    OtherMachine "OTHER_MACHINE",
    /// A file of node-locked licenses is damaged.
    LocalDamaged "LOCAL_DAMAGED",
    /// The directory of node-locked licenses, or the TPM, cannot be used now.
    LocalStore "LOCAL_STORE",
    /// A program is using the node-locked license.
    LocalInUse "LOCAL_IN_USE",
    /// The vendor's portal rejected the request; the message says why.
    PortalRefused "PORTAL_REFUSED",
    /// The vendor's portal cannot be reached.
    PortalUnavailable "PORTAL_UNAVAILABLE",
    /// The site reclaims the seat, because its holder reported no activity.
    SeatIdle "SEAT_IDLE",
    /// A remote function trapped or exceeded a limit; the message says which.
    FunctionFailed "FUNCTION_FAILED",
    /// No license has all the features that the request needs.
    FeatureMissing "FEATURE_MISSING",
    /// The join code is wrong, used up or no longer valid; the message says which.
    JoinRefused "JOIN_REFUSED",
}

impl Reason {
    /// Returns `true` for authentication and authorization errors on either side, which a retry
    /// does not fix.
    pub fn is_not_allowed(self) -> bool {
        self == Self::Untrusted || self.is_about_the_caller()
    }

    /// Returns `true` if the cluster cannot grant any seat until an operator intervenes or a lost
    /// node returns.
    pub(crate) fn grants_nothing(self) -> bool {
        matches!(self, Self::NoQuorum | Self::LedgersDiffer | Self::EpochsDiffer)
    }

    /// Returns `true` if the cluster is unreachable or cannot serve, rather than refusing this
    /// caller.
    pub fn is_outage(self) -> bool {
        self.grants_nothing()
            || matches!(
                self,
                Self::Unreachable
                    | Self::NoAnswer
                    | Self::ConnectionLost
                    | Self::Untrusted
                    | Self::OutcomeUnknown
                    | Self::NotLeader
                    | Self::LeaderChanged
                    | Self::Draining
                    | Self::Overloaded
                    | Self::ProofUnavailable
                    | Self::TermUnsigned
                    | Self::SharesMissing
                    | Self::EpochsUnknown
                    | Self::NotFormed
                    | Self::Restoring
                    | Self::Restored
            )
    }

    /// Returns `true` if no server answered at all.
    pub(crate) fn is_no_response(self) -> bool {
        matches!(self, Self::Unreachable | Self::NoAnswer | Self::ConnectionLost)
    }

    /// Returns `true` if a limit on seats or queued requests is reached, so waiting may help.
    pub(crate) fn is_busy(self) -> bool {
        matches!(
            self,
            Self::NoSeatFree
                | Self::WaitedInVain
                | Self::SeatsReserved
                | Self::PolicyMaximum
                | Self::QueueFull
                | Self::TooManySeats
                | Self::StationHolds
                | Self::LedgerFull
        )
    }

    /// Returns `true` if the server rejected the caller's credentials or role.
    pub fn is_about_the_caller(self) -> bool {
        matches!(
            self,
            Self::NoIdentity
                | Self::CertificateRevoked
                | Self::CertificateRefused
                | Self::WrongRole
        )
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The details of a failed call: an error reply, or the lack of a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Whether the call may have taken effect.
    pub outcome: Outcome,
    /// The machine-readable reason. [`code`](Self::code) can be more specific.
    pub reason: Reason,
    /// What failed and what to do next, as a server sends it. It may have tags for Trine's own use,
    /// so show [`text`](Self::text), or the failure itself, to a person.
    pub message: String,
    /// The position in the replicated log at which the ledger refused the request, if known.
    pub at: Option<LogPlace>,
    /// The leader's address, if the server sent a hint.
    pub leader: Option<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.text(), self.reason)
    }
}

impl Failure {
    /// Returns the message without Trine's internal tags.
    pub fn text(&self) -> String {
        common::detail::remove_tags(&self.message)
    }

    /// Returns the specific error code, such as `LICENSE_SUSPENDED`, or else the reason's name.
    /// Codes are stable, and the same for every source of seats. The manual's error reference
    /// lists them all.
    pub fn code(&self) -> &'static str {
        let reason = self.reason.as_str();
        Cause::find(reason, &self.message).map_or(reason, Cause::as_str)
    }

    /// Creates a failure. The code is a tag in the message, so a message that quotes another
    /// failure inherits its code if the reason is the same.
    pub(crate) fn new(outcome: Outcome, reason: Reason, message: impl Into<String>) -> Self {
        let mut message = message.into();
        // An agent passes on a message that has the advice already.
        if reason == Reason::UnknownCall && !message.contains(UPGRADE) {
            message = format!("{message}; {UPGRADE}");
        }
        // These messages quote the caller's input, which must not be mistaken for a code.
        if reason == Reason::Invalid {
            message = code::untag(&message);
        }
        Self { outcome, reason, message, at: None, leader: None }
    }

    /// Tags the message with a specific code. Panics unless the code refines the reason.
    pub(crate) fn because(self, cause: Cause) -> Self {
        let failure = Self { message: cause.tag(&self.message), ..self };
        assert_eq!(failure.code(), cause.as_str(), "the code must refine {}", failure.reason);
        failure
    }

    /// Converts a gRPC status, whose details `licensing.proto` specifies.
    pub(crate) fn from_status(status: &Status) -> Self {
        match status.get_details_error_info() {
            Some(info) if info.domain == wire::ERROR_DOMAIN => {
                let field = |key: &str| info.metadata.get(key).map(String::as_str);
                let reason = Reason::from_wire(&info.reason);
                let outcome = match field("outcome") {
                    // The lease exists, but a retry will not produce the proof or key.
                    _ if matches!(reason, Reason::ProofRefused | Reason::NoContentKey) => {
                        Outcome::Refused
                    }
                    Some("refused") => Outcome::Refused,
                    Some("not-done") => Outcome::NotDone,
                    _ => Outcome::Unknown,
                };
                Self {
                    at: LogPlace::from_metadata(field("log_id"), field("stamp_ms")),
                    leader: field("leader").filter(|leader| !leader.is_empty()).map(str::to_owned),
                    ..Self::new(outcome, reason, status.message())
                }
            }
            _ => Self::from_bare_status(status),
        }
    }

    /// Converts a status without Trine's error details, such as the transport's or a proxy's.
    fn from_bare_status(status: &Status) -> Self {
        if let Some(broken) = find::<ConnectionError>(status) {
            return broken.failure();
        }
        let (outcome, reason) = match status.code() {
            Code::Unauthenticated => (Outcome::NotDone, Reason::NoIdentity),
            Code::PermissionDenied => (Outcome::NotDone, Reason::WrongRole),
            // The server rejected the call before reading it.
            Code::Unimplemented if status.message().is_empty() => {
                return Self::too_old("the server does not know this call");
            }
            Code::Unimplemented => return Self::too_old(status.message()),
            _ => (Outcome::Unknown, Reason::ConnectionLost),
        };
        Self::new(outcome, reason, describe(status))
    }

    /// Reports that the server or agent lacks what a call needs, and advises an upgrade.
    pub(crate) fn too_old(what: &str) -> Self {
        Self::new(Outcome::NotDone, Reason::UnknownCall, what)
    }

    pub(crate) fn invalid(request: InvalidRequest) -> Self {
        Self::new(Outcome::NotDone, Reason::Invalid, request.to_string())
    }

    pub(crate) fn bad_answer(what: &str) -> Self {
        let message = format!(
            "the server's answer is invalid: {what}; check that the client and server versions are compatible"
        );
        Self::new(Outcome::Unknown, Reason::BadAnswer, message)
    }
}

/// Returns the first error of type `E` in a chain of sources.
pub(crate) fn find<'e, E: std::error::Error + 'static>(
    error: &'e (dyn std::error::Error + 'static),
) -> Option<&'e E> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        // `io::Error::source` skips the error that it wraps.
        if let Some(inner) = error.downcast_ref::<std::io::Error>().and_then(|e| e.get_ref())
            && let Some(found) = inner.downcast_ref()
        {
            return Some(found);
        }
        next = error.source();
    }
    None
}

/// Formats an error and its causes on one line.
pub(crate) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        next = cause.source();
    }
    text
}

/// The error of any call other than an acquire, such as a renewal, a release or an operator's call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The ledger rejected the request.
    #[error("{0}")]
    Refused(Failure),
    /// The request never reached the ledger, so it had no effect.
    #[error("{0}")]
    NotDone(Failure),
    /// The request may or may not have taken effect. Renewals, releases and cancels are safe to
    /// repeat. Repeat a consumption only with the same [id](crate::Consume::id).
    #[error("it is not known whether the request was carried out: {0}")]
    Unknown(Failure),
}

impl CallError {
    /// Returns the details of the failure.
    pub fn failure(&self) -> &Failure {
        match self {
            Self::Refused(failure) | Self::NotDone(failure) | Self::Unknown(failure) => failure,
        }
    }

    /// Returns the machine-readable reason.
    pub fn reason(&self) -> Reason {
        self.failure().reason
    }

    /// Returns the specific error code. See [`Failure::code`].
    pub fn code(&self) -> &'static str {
        self.failure().code()
    }
}

impl From<Failure> for CallError {
    fn from(failure: Failure) -> Self {
        match failure.outcome {
            Outcome::Refused => Self::Refused(failure),
            Outcome::NotDone => Self::NotDone(failure),
            Outcome::Unknown => Self::Unknown(failure),
        }
    }
}

/// The error of an acquire.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AcquireError {
    /// The request is invalid, and was not sent.
    #[error(transparent)]
    Invalid(#[from] InvalidRequest),
    /// The ledger rejected the request. No seat is held.
    #[error("{0}")]
    Refused(Failure),
    /// The request never reached the ledger. No seat is held.
    #[error("{0}")]
    NotDone(Failure),
    /// The seat was granted, but its lease ended before the reply arrived.
    #[error("the seat was granted, and {how} before the answer arrived; take a new one")]
    Ended {
        /// How the lease ended, such as `released`, `expired` or `revoked`.
        how: &'static str,
    },
    /// The seat may or may not have been granted. Unless the request is canceled, any seat that it
    /// took expires after its TTL.
    #[error(
        "it is not known whether a seat was granted{}: {failure}",
        if *withdrawn { ", so the request is being withdrawn" } else { "" }
    )]
    Unknown {
        /// The request id, which [`Client::cancel`](crate::Client::cancel) accepts.
        lease: LeaseId,
        /// Whether the library is canceling the request in the background. It does not if the
        /// caller chose the id.
        withdrawn: bool,
        /// The details of the failure.
        failure: Failure,
    },
}

impl AcquireError {
    /// Returns the details of the failure, or `None` for `Invalid` and `Ended`.
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Refused(failure) | Self::NotDone(failure) | Self::Unknown { failure, .. } => {
                Some(failure)
            }
            Self::Invalid(_) | Self::Ended { .. } => None,
        }
    }

    /// Returns whether this is an outage that a request's wait outlasts. A chosen id that may have
    /// reached the ledger cannot be sent with another deadline.
    #[doc(hidden)]
    pub fn may_be_outlasted(&self, has_chosen_id: bool) -> bool {
        (self.reason().is_outage() && !self.reason().is_not_allowed())
            && (!has_chosen_id || matches!(self, Self::NotDone(_)))
    }

    pub(crate) fn failure_mut(&mut self) -> Option<&mut Failure> {
        match self {
            Self::Refused(failure) | Self::NotDone(failure) | Self::Unknown { failure, .. } => {
                Some(failure)
            }
            Self::Invalid(_) | Self::Ended { .. } => None,
        }
    }

    /// Returns the machine-readable reason.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Invalid(_) => Reason::Invalid,
            Self::Ended { .. } => Reason::LeaseEnded,
            Self::Refused(failure) | Self::NotDone(failure) | Self::Unknown { failure, .. } => {
                failure.reason
            }
        }
    }

    /// Returns the specific error code. See [`Failure::code`].
    pub fn code(&self) -> &'static str {
        self.failure().map_or(self.reason().as_str(), Failure::code)
    }
}

pub(crate) fn refused(reason: Reason, message: impl Into<String>) -> Failure {
    Failure::new(Outcome::Refused, reason, message)
}

pub(crate) fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(Outcome::NotDone, Reason::Invalid, message)
}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;

    use super::*;

    fn status<const N: usize>(
        code: Code,
        reason: &str,
        domain: &str,
        metadata: [(&str, &str); N],
    ) -> Status {
        let metadata = metadata.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let details = ErrorDetails::with_error_info(reason, domain, metadata);
        Status::with_error_details(code, "words", details)
    }

    #[test]
    fn a_refusal_keeps_its_log_position() {
        let status = status(
            Code::ResourceExhausted,
            "NO_SEAT_FREE",
            "trine",
            [("outcome", "refused"), ("log_id", "0.17.3"), ("stamp_ms", "4200")],
        );
        let failure = Failure::from_status(&status);
        assert_eq!((failure.outcome, failure.reason), (Outcome::Refused, Reason::NoSeatFree));
        let place = LogPlace { epoch: 0, index: 17, position: 3, stamp_ms: 4_200 };
        assert_eq!(failure.at, Some(place));
    }

    #[test]
    fn a_code_comes_from_the_server_and_never_from_a_quoted_name() {
        let code = |reason, message: &str| {
            let details = ErrorDetails::with_error_info(reason, "trine", []);
            let status = Status::with_error_details(Code::FailedPrecondition, message, details);
            AcquireError::Refused(Failure::from_status(&status)).code()
        };
        assert_eq!(code("LICENSE_EXPIRED", "no [LICENSE_SUSPENDED]"), "LICENSE_SUSPENDED");
        assert_eq!(code("LICENSE_EXPIRED", "no [NEWER_CODE]"), "LICENSE_EXPIRED");
        assert_eq!(code("STATION_HOLDS", "[LICENSE_SUSPENDED] holds one"), "STATION_HOLDS");
        assert_eq!(code("INVALID", "the holder [NO_PORTAL] is too long"), "INVALID");
    }

    #[test]
    fn a_status_without_a_trine_outcome_has_an_unknown_outcome() {
        let without_outcome = status(Code::Unavailable, "NO_QUORUM", "trine", []);
        assert_eq!(Failure::from_status(&without_outcome).outcome, Outcome::Unknown);
        let other_domain =
            status(Code::Unavailable, "NO_QUORUM", "elsewhere", [("outcome", "refused")]);
        assert_eq!(Failure::from_status(&other_domain).outcome, Outcome::Unknown);
    }

    #[test]
    fn an_unknown_call_advises_an_upgrade_once() {
        let of_node =
            status(Code::Unimplemented, "UNKNOWN_CALL", "trine", [("outcome", "not-done")]);
        for status in [of_node, Status::unimplemented(""), Status::unimplemented("words")] {
            let failure = Failure::from_status(&status);
            assert_eq!((failure.outcome, failure.reason), (Outcome::NotDone, Reason::UnknownCall));
            assert!(failure.message.ends_with("upgrade it to 0.1.5 or later"), "{failure}");
            assert_eq!(Failure::too_old(&failure.message), failure);
        }
    }

    #[test]
    fn a_shown_error_has_its_code_and_no_internal_tag() {
        let failure = refused(Reason::LicenseExpired, "no [LICENSE_SUSPENDED] [node-locked]");
        let shown = "no [LICENSE_SUSPENDED] (LICENSE_EXPIRED)";
        assert_eq!(CallError::Refused(failure.clone()).to_string(), shown);
        assert_eq!(AcquireError::Refused(failure).to_string(), shown);
    }

    #[test]
    fn an_unrecognized_reason_is_parsed_as_other() {
        let new = status(Code::Unavailable, "NEWER", "trine", [("outcome", "not-done")]);
        let failure = Failure::from_status(&new);
        assert_eq!((failure.outcome, failure.reason), (Outcome::NotDone, Reason::Other));
        assert_eq!(Reason::Other as u32, 92, "the number of a public variant must not change");
    }
}

//! Converts refusals and failures to gRPC statuses. `licensing.proto` has the table of codes and
//! reasons.

use std::time::Duration;

use common::code::Code as Cause;
use common::detail::Detail;
use ledger::command::{Ending, GenesisRefusal, LeaseId, LogId, Refusal, RuleRefusal};
use ledger::policy::PolicyRefusal;
use ledger::time::ClusterTime;
use license::package::PackageRefusal;
use license::product::{InvalidName, NodeId, ProductName};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, ErrorInfo, StatusExt};

use crate::base::outcome::NotAnswered;
use crate::cluster::bootstrap::FormationError;
use crate::cluster::replace::ReplaceError;
use crate::licensing::prover::NotProved;
use crate::net::identity::{NoCaller, Role};
use crate::raft::leader_transfer::TransferError;
use crate::raft::service::Service;

/// The outcome of a request that the ledger refused.
const REFUSED: &str = "refused";
/// The outcome of a request that never reached the ledger.
const NOT_DONE: &str = "not-done";
/// The outcome of a request that may or may not have taken effect.
const UNKNOWN: &str = "unknown";

/// The retry delay that an overloaded node suggests. By then its queued calls have finished.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// An API error: a gRPC status, and the labels under which the metrics count it.
#[derive(Debug)]
pub(super) struct ApiError {
    pub(super) status: Status,
    /// The stable reason, such as `NO_SEAT_FREE`. The status also contains it.
    pub(super) reason: &'static str,
    /// One of `REFUSED`, `NOT_DONE` and `UNKNOWN`.
    pub(super) outcome: &'static str,
}

impl ApiError {
    fn new<const N: usize>(
        (code, reason): (Code, &'static str),
        message: impl Into<String>,
        outcome: &'static str,
        metadata: [(&str, String); N],
    ) -> Self {
        let mut info = ErrorInfo::new(reason, wire::ERROR_DOMAIN, metadata.map(owned));
        info.metadata.extend([owned(("outcome", outcome))]);
        let mut details = ErrorDetails::with_error_info(info.reason, info.domain, info.metadata);
        if reason == "OVERLOADED" {
            details.set_retry_info(Some(RETRY_DELAY));
        }
        let status = Status::with_error_details(code, message, details);
        Self { status, reason, outcome }
    }

    /// Returns whether the request may have taken effect.
    pub(super) fn is_unknown(&self) -> bool {
        self.outcome == UNKNOWN
    }

    /// Returns whether the ledger refused the request.
    pub(super) fn is_refusal(&self) -> bool {
        self.outcome == REFUSED
    }
}

fn owned((key, value): (&str, impl Into<String>)) -> (String, String) {
    (key.to_owned(), value.into())
}

/// Returns a more precise message, tagged with a diagnostic code, for a refusal that has several
/// possible causes: an ended trial, or a suspended or revoked license.
pub(super) fn cause(
    service: &Service,
    refusal: &Refusal,
    lease: Option<LeaseId>,
) -> Option<String> {
    let license = match refusal {
        Refusal::Rule(rule)
            if matches!(**rule, RuleRefusal::UsagePeriodOver { trial: true, .. }) =>
        {
            return Some(Cause::TrialEnded.tag(refusal));
        }
        Refusal::Restored { .. } if service.peek(ledger::Ledger::awaits_balancers) => {
            return Some(format!(
                "{refusal}. No application has come through a balancer yet; start the balancers, \
                 or run `trine cluster end-freeze`"
            ));
        }
        Refusal::LicenseExpired { license, .. } => *license,
        Refusal::LicenseGone { .. } => service.peek(|ledger| ledger.lease_details(lease?))?.license,
        _ => return None,
    };
    let terms = service.peek(|ledger| ledger.entitlement(license))?.terms;
    let (cause, what) = match (terms.is_suspension(), terms.is_revocation()) {
        (true, _) => (Cause::LicenseSuspended, "is suspended"),
        (false, true) => (Cause::LicenseRevoked, "was revoked"),
        (false, false) => return None,
    };
    Some(cause.tag(format_args!("license {license} of {} {what} by the vendor", terms.name)))
}

/// Returns the gRPC code and the reason of a refusal.
pub(super) fn verdict(refusal: &Refusal) -> (Code, &'static str) {
    // There is no wildcard, so that each new refusal gets a row in the table of licensing.proto.
    match refusal {
        Refusal::NoSeatFree { .. } => (Code::ResourceExhausted, "NO_SEAT_FREE"),
        Refusal::QueueFull { .. } => (Code::ResourceExhausted, "QUEUE_FULL"),
        Refusal::TooManySeats { .. } => (Code::ResourceExhausted, "TOO_MANY_SEATS"),
        Refusal::LedgerFull { .. } | Refusal::TableFull { .. } => {
            (Code::ResourceExhausted, "LEDGER_FULL")
        }
        Refusal::UnknownProduct { .. } => (Code::NotFound, "UNKNOWN_PRODUCT"),
        Refusal::NoSuchLease => (Code::NotFound, "NO_SUCH_LEASE"),
        Refusal::NoSuchSeat { .. } => (Code::NotFound, "NO_SUCH_SEAT"),
        Refusal::UnknownLicense { .. } => (Code::NotFound, "UNKNOWN_LICENSE"),
        Refusal::UnknownNode { .. } => (Code::NotFound, "UNKNOWN_NODE"),
        Refusal::SharesMissing { .. } => (Code::FailedPrecondition, "SHARES_MISSING"),
        Refusal::NotYetActive { .. } => (Code::FailedPrecondition, "NOT_YET_ACTIVE"),
        Refusal::LicenseExpired { .. } => (Code::FailedPrecondition, "LICENSE_EXPIRED"),
        Refusal::VersionTooHigh { .. } => (Code::FailedPrecondition, "VERSION_TOO_HIGH"),
        Refusal::StationHolds { .. } => (Code::FailedPrecondition, "STATION_HOLDS"),
        Refusal::LicenseGone { .. } => (Code::FailedPrecondition, "LICENSE_GONE"),
        Refusal::LeaseEnded { .. } => (Code::FailedPrecondition, "LEASE_ENDED"),
        Refusal::SeatRevoked { .. } => (Code::FailedPrecondition, "SEAT_REVOKED"),
        Refusal::OtherSerial { .. } => (Code::FailedPrecondition, "OTHER_SERIAL"),
        Refusal::TokenInUse { .. } => (Code::FailedPrecondition, "TOKEN_IN_USE"),
        Refusal::Trust(_) => (Code::FailedPrecondition, "TRUST_REFUSED"),
        Refusal::Replacement(_) => (Code::FailedPrecondition, "REPLACEMENT_REFUSED"),
        Refusal::Repair(_) => (Code::FailedPrecondition, "REPAIR_REFUSED"),
        Refusal::Package(_) => (Code::FailedPrecondition, "PACKAGE_REFUSED"),
        Refusal::ClockReset(_) => (Code::FailedPrecondition, "CLOCK_RESET_REFUSED"),
        Refusal::Genesis(GenesisRefusal::NotFormed) => (Code::FailedPrecondition, "NOT_FORMED"),
        Refusal::Genesis(GenesisRefusal::AlreadyFormed) => {
            (Code::FailedPrecondition, "ALREADY_FORMED")
        }
        Refusal::Genesis(GenesisRefusal::Restoring) => (Code::FailedPrecondition, "RESTORING"),
        Refusal::Restored { .. } => (Code::FailedPrecondition, "RESTORED"),
        Refusal::Restore(_) => (Code::FailedPrecondition, "RESTORE_REFUSED"),
        Refusal::WaitedInVain { .. } => (Code::DeadlineExceeded, "WAITED_IN_VAIN"),
        Refusal::TooLate { .. } => (Code::DeadlineExceeded, "TOO_LATE"),
        Refusal::TermUnsigned { .. } => (Code::Unavailable, "TERM_UNSIGNED"),
        Refusal::StaleStamp => (Code::Unavailable, "LEADER_CHANGED"),
        Refusal::TooFarAhead { .. } => (Code::InvalidArgument, "TOO_FAR_AHEAD"),
        Refusal::IdReused => (Code::InvalidArgument, "ID_REUSED"),
        Refusal::Withdrawn => (Code::Aborted, "WITHDRAWN"),
        Refusal::Genesis(GenesisRefusal::TooMuchTrust) => (Code::InvalidArgument, "TOO_MUCH_TRUST"),
        Refusal::Genesis(GenesisRefusal::NotThree) => (Code::InvalidArgument, "NOT_THREE"),
        Refusal::ProofInvalid { .. } => (Code::InvalidArgument, "PROOF_INVALID"),
        Refusal::TermSignatureInvalid { .. } => (Code::InvalidArgument, "TERM_SIGNATURE_INVALID"),
        Refusal::SignerNotInService { .. } => (Code::FailedPrecondition, "SIGNER_NOT_IN_SERVICE"),
        Refusal::HeartbeatStale { .. } => (Code::InvalidArgument, "HEARTBEAT_STALE"),
        Refusal::LevelTooLow { .. } => (Code::FailedPrecondition, "LEVEL_TOO_LOW"),
        Refusal::LevelNeverFalls { .. } => (Code::FailedPrecondition, "LEVEL_NEVER_FALLS"),
        Refusal::BuildUnknown { .. } => (Code::FailedPrecondition, "BUILD_UNKNOWN"),
        Refusal::BuildTooOld { .. } => (Code::FailedPrecondition, "BUILD_TOO_OLD"),
        Refusal::ReleaseLocked => (Code::FailedPrecondition, "RELEASE_LOCKED"),
        Refusal::Policy(refusal) => policy_verdict(refusal),
        Refusal::Rule(rule) if rule.is_shortage() || rule.code() == "LEDGER_FULL" => {
            (Code::ResourceExhausted, rule.code())
        }
        Refusal::Rule(rule) if rule.code() == "INVALID" => (Code::InvalidArgument, rule.code()),
        Refusal::Rule(rule) => (Code::FailedPrecondition, rule.code()),
        Refusal::Firm(_) => (Code::FailedPrecondition, "FIRM_BOUND"),
        Refusal::OptionsInvalid => (Code::InvalidArgument, "INVALID"),
    }
}

/// The ledger refused.
pub(super) fn refused(refusal: &Refusal, log_id: LogId, stamp: ClusterTime) -> ApiError {
    refused_with(refusal, refusal.to_string(), log_id, stamp)
}

/// Works like [`refused`], with a more precise message.
pub(super) fn refused_with(
    refusal: &Refusal,
    message: String,
    log_id: LogId,
    stamp: ClusterTime,
) -> ApiError {
    let metadata = [("log_id", log_id.to_string()), ("stamp_ms", stamp.0.to_string())];
    ApiError::new(verdict(refusal), tagged(refusal, message), REFUSED, metadata)
}

/// Returns `message` with the refusal's detail, if it has one.
fn tagged(refusal: &Refusal, message: String) -> String {
    match refusal {
        Refusal::LeaseEnded { ending: Ending::Released | Ending::Revoked, .. } => {
            Detail::OnPurpose.tag(message)
        }
        Refusal::Package(PackageRefusal::NotNewer { .. }) => Detail::SerialNotNewer.tag(message),
        _ => message,
    }
}

fn policy_verdict(refusal: &PolicyRefusal) -> (Code, &'static str) {
    match refusal {
        PolicyRefusal::Maximum(..) | PolicyRefusal::Unborrowable(..) => {
            (Code::ResourceExhausted, "POLICY_MAXIMUM")
        }
        PolicyRefusal::Reserved(..) => (Code::ResourceExhausted, "SEATS_RESERVED"),
        PolicyRefusal::Changed(_) | PolicyRefusal::Incomplete => {
            (Code::FailedPrecondition, "POLICY_CHANGED")
        }
        PolicyRefusal::Invalid => (Code::InvalidArgument, "INVALID"),
        _ => (Code::FailedPrecondition, "POLICY_DENIED"),
    }
}

/// Returns the error for a refusal that this node decided without submitting a command.
pub(super) fn refused_here(refusal: &Refusal) -> ApiError {
    ApiError::new(verdict(refusal), tagged(refusal, refusal.to_string()), NOT_DONE, [])
}

/// Returns the error for a dry run of a request that the ledger would refuse.
pub(super) fn would_refuse(refusal: &Refusal, message: String) -> ApiError {
    ApiError::new(verdict(refusal), message, REFUSED, [])
}

/// Returns the error for a caller that the site policy does not allow to list a product's holders.
pub(super) fn holders_hidden(product: &ProductName) -> ApiError {
    let message = format!(
        "the site policy does not let you see who holds {product}; an operator can allow it with a [[show_holders]] rule"
    );
    ApiError::new((Code::FailedPrecondition, "POLICY_DENIED"), message, NOT_DONE, [])
}

/// Returns the error for installing a cluster's license on a single server.
pub(super) fn needs_cluster() -> ApiError {
    let message = crate::licensing::shares::NEEDS_CLUSTER;
    ApiError::new((Code::FailedPrecondition, "PACKAGE_REFUSED"), message, NOT_DONE, [])
}

/// Returns the error for a request that got no reply from the ledger.
pub(super) fn not_answered(why: &NotAnswered) -> ApiError {
    let message = why.to_string();
    match why {
        NotAnswered::NoQuorum { .. } => {
            ApiError::new((Code::Unavailable, "NO_QUORUM"), message, NOT_DONE, [])
        }
        NotAnswered::NotLeader { leader: Some(leader) } => {
            let leader = [
                ("leader", leader.client_address.clone()),
                ("leader_node", leader.node.to_string()),
            ];
            ApiError::new((Code::Unavailable, "NOT_LEADER"), message, NOT_DONE, leader)
        }
        NotAnswered::NotLeader { leader: None } => {
            ApiError::new((Code::Unavailable, "NOT_LEADER"), message, NOT_DONE, [])
        }
        NotAnswered::LeaderChanged => {
            ApiError::new((Code::Unavailable, "LEADER_CHANGED"), message, NOT_DONE, [])
        }
        NotAnswered::LedgersDiffer { .. } => {
            ApiError::new((Code::Unavailable, "LEDGERS_DIFFER"), message, NOT_DONE, [])
        }
        NotAnswered::EpochsDiffer { .. } => {
            ApiError::new((Code::Unavailable, "EPOCHS_DIFFER"), message, NOT_DONE, [])
        }
        NotAnswered::EpochsUnknown => {
            ApiError::new((Code::Unavailable, "EPOCHS_UNKNOWN"), message, NOT_DONE, [])
        }
        NotAnswered::Overloaded => {
            ApiError::new((Code::ResourceExhausted, "OVERLOADED"), message, NOT_DONE, [])
        }
        NotAnswered::Draining => {
            ApiError::new((Code::Unavailable, "DRAINING"), message, NOT_DONE, [])
        }
        NotAnswered::NotFormed => {
            ApiError::new((Code::FailedPrecondition, "NOT_FORMED"), message, NOT_DONE, [])
        }
        NotAnswered::LevelTooLow { .. } => {
            ApiError::new((Code::FailedPrecondition, "LEVEL_TOO_LOW"), message, NOT_DONE, [])
        }
        NotAnswered::Unknown { .. } => {
            ApiError::new((Code::DeadlineExceeded, "OUTCOME_UNKNOWN"), message, UNKNOWN, [])
        }
    }
}

/// Returns the error for history pages that this node is still fetching after a snapshot.
pub(super) fn history_incomplete(from: u64, until: u64) -> ApiError {
    let message = format!(
        "this node is still fetching pages {from} to {} of the history from the others; ask again in a moment",
        until.saturating_sub(1)
    );
    ApiError::new((Code::Unavailable, "HISTORY_INCOMPLETE"), message, NOT_DONE, [])
}

/// Returns the error for a history page that this node cannot read from its disk.
pub(super) fn history_damaged(node: NodeId, why: &std::io::Error) -> ApiError {
    let message = format!(
        "{node} cannot read its history: {why}; the others have the page: stop this node, check its disk and replace it (`trine cluster replace`)"
    );
    ApiError::new((Code::DataLoss, "HISTORY_DAMAGED"), message, NOT_DONE, [])
}

/// Returns the error for a report that two nodes did not sign.
pub(super) fn not_signed(product: &ProductName, why: &str) -> ApiError {
    let message = format!(
        "two nodes did not sign the report of {product}: {why}; retry, or run `trine cluster doctor`"
    );
    ApiError::new((Code::Unavailable, "PROOF_UNAVAILABLE"), message, UNKNOWN, [])
}

/// Returns the error for a device batch, quota draw or report that is in the ledger but not signed.
pub(super) fn devices_not_signed(why: &str) -> ApiError {
    let message = format!("two nodes did not sign: {why}; a retry costs nothing");
    ApiError::new((Code::Unavailable, "PROOF_UNAVAILABLE"), message, UNKNOWN, [])
}

/// Returns the error for a failed bootstrap, restore, enrollment or license request.
pub(super) fn not_formed(why: &FormationError) -> ApiError {
    let message = why.to_string();
    match why {
        FormationError::AlreadyFormed => {
            ApiError::new((Code::FailedPrecondition, "ALREADY_FORMED"), message, NOT_DONE, [])
        }
        FormationError::MemberMissing { .. }
        | FormationError::NotCleared
        | FormationError::Raft(_) => {
            ApiError::new((Code::Unavailable, "NO_QUORUM"), message, NOT_DONE, [])
        }
        FormationError::Newcomer { .. } => {
            ApiError::new((Code::FailedPrecondition, "REPLACEMENT_REFUSED"), message, NOT_DONE, [])
        }
        FormationError::NotVouched(_) => {
            ApiError::new((Code::FailedPrecondition, "NOT_ENROLLED"), message, NOT_DONE, [])
        }
        FormationError::MemberFormed { .. } | FormationError::OtherVersion { .. } => {
            ApiError::new((Code::FailedPrecondition, "RESTORE_REFUSED"), message, NOT_DONE, [])
        }
        FormationError::Containers(_)
        | FormationError::Backup(_)
        | FormationError::EpochTooLow { .. } => invalid(message),
        FormationError::Refused(refusal) => refused_here(refusal),
        FormationError::NotAnswered(why) => not_answered(why),
    }
}

/// Returns the error for a failed step of a node replacement.
pub(super) fn not_replaced(why: &ReplaceError) -> ApiError {
    match why {
        ReplaceError::Blocked(what) => ApiError::new(
            (Code::FailedPrecondition, "REPLACEMENT_REFUSED"),
            what.as_str(),
            NOT_DONE,
            [],
        ),
        ReplaceError::Refused(refusal) => refused_here(refusal),
        ReplaceError::Container(why) => not_formed(why),
        ReplaceError::NotAnswered(why) => not_answered(why),
    }
}

/// Returns the error for an invalid request. `message` states the rule that it violates.
pub(super) fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new((Code::InvalidArgument, "INVALID"), message, NOT_DONE, [])
}

/// Returns the error for a lease or consumption that exists, but that two nodes did not sign.
pub(super) fn not_proved(why: &NotProved) -> ApiError {
    let verdict = match why {
        NotProved::Unavailable(_) | NotProved::UnitsUnconfirmed(_) => {
            (Code::Unavailable, "PROOF_UNAVAILABLE")
        }
        NotProved::NotLocked | NotProved::Tampered(_) | NotProved::OtherRoot(_) => {
            (Code::FailedPrecondition, "PROOF_REFUSED")
        }
        NotProved::NoContentKey(_) => (Code::FailedPrecondition, "NO_CONTENT_KEY"),
    };
    let message = match why {
        NotProved::OtherRoot(_) => Detail::OtherRoot.tag(why),
        _ => why.to_string(),
    };
    ApiError::new(verdict, message, UNKNOWN, [])
}

/// Returns the error for a connection that has reached its session limit.
pub(super) fn too_many_sessions() -> ApiError {
    let message = "this connection has reached its session limit; nothing was done: make the calls over an open session, or over another connection";
    ApiError::new((Code::ResourceExhausted, "OVERLOADED"), message, NOT_DONE, [])
}

/// Returns the error for a failed leadership transfer.
pub(super) fn transfer_failed(why: &TransferError) -> ApiError {
    match why {
        TransferError::NoVote { .. } | TransferError::Silent { .. } => invalid(why.to_string()),
        TransferError::NoTarget => {
            ApiError::new((Code::Unavailable, "NO_QUORUM"), why.to_string(), NOT_DONE, [])
        }
    }
}

/// Returns the error for a field whose value does not parse.
pub(super) fn invalid_name(name: &InvalidName) -> ApiError {
    invalid(name.to_string())
}

/// Returns the error for a caller that could not be authenticated, or that is a node.
pub(super) fn no_caller(why: &NoCaller) -> ApiError {
    let verdict = match why {
        NoCaller::Node(_) => (Code::PermissionDenied, "WRONG_ROLE"),
        NoCaller::Revoked(_) => (Code::Unauthenticated, "CERTIFICATE_REVOKED"),
        NoCaller::Nobody | NoCaller::NotBearer | NoCaller::UnknownToken | NoCaller::Name(_) => {
            (Code::Unauthenticated, "NO_IDENTITY")
        }
    };
    ApiError::new(verdict, why.to_string(), NOT_DONE, [])
}

/// Returns the error for an anonymous caller from outside the policy's subnets.
pub(super) fn not_admitted(address: std::net::IpAddr) -> ApiError {
    let message = format!(
        "this server needs a credential from {address}; ask the license administrator for a join code, or to add your network to `anonymous_subnets`"
    );
    ApiError::new((Code::Unauthenticated, "NO_IDENTITY"), message, NOT_DONE, [])
}

/// Returns the error for an anonymous caller whose address is that of a trusted proxy.
pub(super) fn proxy_not_admitted(address: std::net::IpAddr) -> ApiError {
    let message = format!(
        "this server needs a credential from {address}, which it trusts as a proxy; ask the license administrator for a join code, or to have the proxy send a PROXY header with your address"
    );
    ApiError::new((Code::Unauthenticated, "NO_IDENTITY"), message, NOT_DONE, [])
}

/// Returns the error for a call that anonymous callers may not make.
pub(super) fn needs_credential(call: &str) -> ApiError {
    let message =
        format!("{call} needs a credential; ask the license administrator for a join code");
    ApiError::new((Code::PermissionDenied, "WRONG_ROLE"), message, NOT_DONE, [])
}

/// Returns the error for an unknown token of a joined machine.
pub(super) fn machine_removed() -> ApiError {
    let message = "the server no longer knows this machine; ask the license administrator for a join code, and join again";
    ApiError::new(
        (Code::Unauthenticated, "NO_IDENTITY"),
        Cause::MachineRemoved.tag(message),
        NOT_DONE,
        [],
    )
}

/// Returns the error for an address that has sent too many unknown join codes.
pub(super) fn too_many_guesses() -> ApiError {
    let message = "too many unknown join codes came from this address; try again in a minute";
    ApiError::new(
        (Code::ResourceExhausted, "JOIN_REFUSED"),
        Cause::TooManyAttempts.tag(message),
        NOT_DONE,
        [],
    )
}

/// Returns the error for a rejected ServiceAccount token.
pub(super) fn account_rejected(why: &service_accounts::Rejection) -> ApiError {
    ApiError::new((Code::Unauthenticated, "NO_IDENTITY"), why.to_string(), NOT_DONE, [])
}

/// Returns the error for a call that only operators may make.
pub(super) fn wrong_role(role: Role, call: &str) -> ApiError {
    let message = format!(
        "{call} is for operators, and this caller is an {}; use an operator's certificate",
        role.name()
    );
    ApiError::new((Code::PermissionDenied, "WRONG_ROLE"), message, NOT_DONE, [])
}

/// Returns the error for a call that a viewer or backup credential may not make.
pub(super) fn restricted(role: pki::Role, call: &str) -> ApiError {
    let message = format!("a {} credential may not call {call}", role.as_str());
    ApiError::new((Code::PermissionDenied, "WRONG_ROLE"), message, NOT_DONE, [])
}

/// Returns the error for a call that an account's credential may not make.
pub(super) fn not_for_accounts(call: &str) -> ApiError {
    let message = format!("an account's credential may not call {call}");
    ApiError::new((Code::PermissionDenied, "WRONG_ROLE"), message, NOT_DONE, [])
}

/// Returns the error for an account at its limit. `what` is `calls` or `connections`.
pub(super) fn account_overloaded(what: &str) -> ApiError {
    let message = format!(
        "your account has reached its limit of concurrent {what}; nothing was done: try again"
    );
    ApiError::new((Code::ResourceExhausted, "OVERLOADED"), message, NOT_DONE, [])
}

pub(super) fn no_such_call(path: &str) -> ApiError {
    let path: String = path.chars().take(80).collect();
    let message = format!(
        "this node does not know the call {path:?}; check the path, and whether the node is older than its caller"
    );
    ApiError::new((Code::Unimplemented, "UNKNOWN_CALL"), message, NOT_DONE, [])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::base::outcome::LeaderHint;

    const TABLE: &str = include_str!("../../../crates/wire/proto/trine/v1/licensing.proto");

    /// Returns whether a row of the table has both this code and this reason.
    fn is_documented((code, reason): (Code, &'static str)) -> bool {
        let code = match code {
            Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
            Code::NotFound => "NOT_FOUND",
            Code::FailedPrecondition => "FAILED_PRECONDITION",
            Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
            Code::Unavailable => "UNAVAILABLE",
            Code::InvalidArgument => "INVALID_ARGUMENT",
            Code::Unauthenticated => "UNAUTHENTICATED",
            Code::PermissionDenied => "PERMISSION_DENIED",
            Code::Aborted => "ABORTED",
            Code::Unimplemented => "UNIMPLEMENTED",
            Code::DataLoss => "DATA_LOSS",
            _ => return false,
        };
        TABLE.lines().any(|line| {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            matches!(cells[..], [_, row, reasons, _]
                if row == code && reasons.split(' ').any(|word| word == reason))
        })
    }

    fn check(error: &ApiError) {
        let pair = (error.status.code(), error.reason);
        assert!(is_documented(pair), "{pair:?} is not in the table of licensing.proto");
        let details = error.status.get_error_details();
        let info = details.error_info().expect("every error has an ErrorInfo");
        assert_eq!(info.reason, error.reason);
        assert_eq!(info.domain, "trine");
        assert_eq!(info.metadata.get("outcome").map(String::as_str), Some(error.outcome));
    }

    /// `verdict` matches without a wildcard, so its arms list every refusal. The test reads them
    /// from this file, up to the doc comment of `refused`.
    #[test]
    fn every_refusal_is_documented_in_the_proto_table() {
        let source = include_str!("error.rs");
        let rows = source
            .split("fn verdict(")
            .nth(1)
            .and_then(|rest| rest.split("/// The ledger refused.").next())
            .expect("this file defines `verdict`");
        assert!(!rows.contains("_ =>"), "a wildcard hides refusals");
        let verdicts: Vec<(&str, &str)> = rows
            .split("(Code::")
            .skip(1)
            .filter_map(|row| row.split_once(", \""))
            .filter_map(|(code, rest)| Some((code, rest.split('"').next()?)))
            .collect();
        assert!(verdicts.len() >= 33, "{verdicts:?}");
        let reasons: BTreeSet<&str> = verdicts.iter().map(|(_, reason)| *reason).collect();
        assert_eq!(reasons.len(), verdicts.len(), "two refusals share a reason");
        for (code, reason) in verdicts {
            let row = TABLE.lines().find(|line| {
                line.starts_with("// |") && line.split(['|', ' ']).any(|word| word == reason)
            });
            let row = row.unwrap_or_else(|| panic!("{reason} is not in the table"));
            let named = row.split('|').nth(1).expect("a code").trim().replace('_', "");
            assert!(named.eq_ignore_ascii_case(code), "{reason} is under {named}, not {code}");
        }
    }

    #[test]
    fn a_refusal_carries_its_log_id_and_stamp() {
        let log_id = LogId { epoch: 0, index: 7, position: 2 };
        let error = refused(&Refusal::IdReused, log_id, ClusterTime(1_500));
        check(&error);
        let details = error.status.get_error_details();
        let metadata = &details.error_info().expect("details").metadata;
        assert_eq!(metadata.get("outcome").map(String::as_str), Some("refused"));
        assert_eq!(metadata.get("log_id").map(String::as_str), Some("0.7.2"));
        assert_eq!(metadata.get("stamp_ms").map(String::as_str), Some("1500"));
    }

    #[test]
    fn errors_without_a_ledger_reply_are_documented_in_the_proto_table() {
        let leader = LeaderHint { node: 2, client_address: "b:22450".into() };
        check(&history_incomplete(3, 5));
        let corrupt = std::io::Error::other("page 3 of the history does not match its checksum");
        check(&history_damaged(NodeId(2), &corrupt));
        for why in [
            NotAnswered::NoQuorum { detail: "no leader is known".into() },
            NotAnswered::NotLeader { leader: Some(leader) },
            NotAnswered::NotLeader { leader: None },
            NotAnswered::Overloaded,
            NotAnswered::Draining,
            NotAnswered::NotFormed,
        ] {
            let error = not_answered(&why);
            check(&error);
            assert_eq!(error.outcome, "not-done", "{why}");
        }
        let unknown = not_answered(&NotAnswered::Unknown { detail: "it broke".into() });
        check(&unknown);
        assert!(unknown.is_unknown());
    }

    #[test]
    fn a_not_leader_error_carries_the_leaders_id_and_address() {
        let leader = LeaderHint { node: 2, client_address: "b:22450".into() };
        let error = not_answered(&NotAnswered::NotLeader { leader: Some(leader) });
        let details = error.status.get_error_details();
        let metadata = &details.error_info().expect("details").metadata;
        assert_eq!(metadata.get("leader").map(String::as_str), Some("b:22450"));
        assert_eq!(metadata.get("leader_node").map(String::as_str), Some("2"));
        for key in metadata.keys() {
            assert!(TABLE.contains(key.as_str()), "{key} is not explained in licensing.proto");
        }
    }

    #[test]
    fn validation_and_authorization_errors_are_documented_in_the_proto_table() {
        check(&invalid("too long"));
        check(&no_caller(&NoCaller::Nobody));
        check(&no_caller(&NoCaller::UnknownToken));
        check(&no_caller(&NoCaller::Revoked(pki::Identity::node(2).expect("a node"))));
        check(&no_caller(&NoCaller::Node(pki::Identity::node(2).expect("a node"))));
        check(&wrong_role(Role::Application, "Revoke"));
        check(&no_such_call("/trine.v1.Cluster/Destroy"));
    }
}

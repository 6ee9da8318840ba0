//! The retry policy: whether, when and where to retry a failed call.
//!
//! These functions do no IO. A retry always has the same request id and body.

use std::time::Duration;

use common::detail::Detail;

use super::error::{CallError, Failure, Outcome, Reason};

/// The first backoff. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(25);
/// The longest backoff. Failover takes about a second, so a longer one would delay recovery
/// noticeably.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The number of retries after consecutive certificate failures, on either side, before the client
/// gives up.
const AUTH_FAILURES_MAX: u32 = 3;

/// The action to take after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Do not retry, because the answer would be the same.
    Stop,
    /// Retry at the same server after this pause.
    Again(Duration),
    /// Retry after this pause at another address, or over a new connection to the same address. A
    /// balancer may route the new connection to another node.
    Elsewhere(Duration),
}

/// Returns whether one side failed to authenticate the other. That can be true of only one address,
/// so the other addresses are still tried.
pub(crate) fn is_auth_failure(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Untrusted
            | Reason::CertificateRefused
            | Reason::NoIdentity
            | Reason::CertificateRevoked
    )
}

/// Returns whether an overloaded cluster can also fail with `reason`, over a working connection.
pub(crate) fn may_be_overload(reason: Reason) -> bool {
    matches!(reason, Reason::NoQuorum | Reason::OutcomeUnknown | Reason::ProofUnavailable)
}

/// Decides how to continue after `failure`.
///
/// `failures` is the number of consecutive failures before this one. `auth_failures` is the number
/// of consecutive authentication failures directly before this one. `jitter` is a random number.
pub fn after(failure: &Failure, failures: u32, auth_failures: u32, jitter: u64) -> Next {
    let pause = pause(failures, jitter);
    let pause_unless_first = if failures == 0 { Duration::ZERO } else { pause };
    match (failure.outcome, failure.reason) {
        (
            _,
            Reason::TermUnsigned
            | Reason::EpochsUnknown
            // These come from a leader, so no other node knows more. A node without a quorum
            // would only hide the reason.
            | Reason::LedgersDiffer
            | Reason::EpochsDiffer
            | Reason::Overloaded
            | Reason::HistoryIncomplete,
        ) => Next::Again(pause),
        (_, Reason::LeaderChanged) => Next::Again(pause_unless_first),
        (Outcome::Refused, _) => Next::Stop,
        (Outcome::Unknown, _) => Next::Elsewhere(pause_unless_first),
        (Outcome::NotDone, reason) => match reason {
            Reason::NotLeader | Reason::Draining => Next::Elsewhere(pause_unless_first),
            Reason::NoQuorum | Reason::Unreachable | Reason::NotFormed => Next::Elsewhere(pause),
            Reason::Untrusted | Reason::CertificateRefused if auth_failures < AUTH_FAILURES_MAX => {
                Next::Elsewhere(pause)
            }
            // A new connection reads the credential files again, and they may have been renewed.
            Reason::NoIdentity | Reason::CertificateRevoked if auth_failures == 0 => {
                Next::Elsewhere(Duration::ZERO)
            }
            Reason::Other => Next::Elsewhere(pause),
            _ => Next::Stop,
        },
    }
}

/// Returns the result of a call whose attempts have all failed. `in_doubt` is true if the outcome
/// of any attempt is unknown.
///
/// The result is then unknown too, unless `last` is a refusal that is not in [`UNSETTLED`].
pub(crate) fn final_error(last: Failure, in_doubt: bool) -> CallError {
    match last.outcome {
        Outcome::Refused if !(in_doubt && leaves_id_open(last.reason)) => CallError::Refused(last),
        Outcome::NotDone if !in_doubt => CallError::NotDone(last),
        _ => {
            // The node's message describes only the last attempt.
            let message = last.message.replace("nothing was done", "the outcome is unknown");
            CallError::Unknown(Failure { message, ..last })
        }
    }
}

/// Chooses which of two consecutive failures to report. A failure that names a cause, such as a
/// lost quorum or a refused certificate, is preferred to a later lack of response. That lack may
/// come from another node, or from a last attempt that had no time left.
pub(crate) fn most_informative(before: Option<Failure>, last: Failure) -> Failure {
    match before {
        Some(before)
            if last.reason.is_no_response() && names_cause(&before) && !names_cause(&last) =>
        {
            before
        }
        _ => last,
    }
}

fn names_cause(failure: &Failure) -> bool {
    failure.reason.grants_nothing()
        || is_auth_failure(failure.reason)
        // A charge whose proof is invalid is tried again.
        || (failure.outcome, failure.reason) == (Outcome::Unknown, Reason::ProofRefused)
        || Detail::BehindAgent.is_in(&failure.message)
}

/// Returns whether an ended lease was released or revoked.
#[doc(hidden)]
pub fn was_ended_on_purpose(why: &Failure) -> bool {
    why.reason == Reason::LeaseEnded && Detail::OnPurpose.is_in(&why.message)
}

/// The refusals that are not final for a request id: an earlier copy of the request may hold a
/// seat, or may still arrive and take one. `crates/rest/tests/outcomes.rs` checks them on a ledger.
#[doc(hidden)]
pub const UNSETTLED: &[Reason] = &[
    Reason::TermUnsigned,
    Reason::LeaderChanged,
    Reason::TooFarAhead,
    Reason::LedgerFull,
    Reason::NotFormed,
    Reason::LevelTooLow,
    // During the grant freeze, the ledger also refuses the retry of a live lease.
    Reason::Restored,
];

fn leaves_id_open(reason: Reason) -> bool {
    UNSETTLED.contains(&reason)
}

/// Returns whether a failed acquire has no lease and no queue position, and cannot get one later.
#[doc(hidden)]
pub fn took_nothing(failure: &Failure) -> bool {
    let has_lease = failure.reason.is_outage()
        // Without a log position, it was the client that rejected a grant.
        || (failure.reason == Reason::FeatureMissing && failure.at.is_none())
        || matches!(failure.reason, Reason::ProofRefused | Reason::IdReused | Reason::NoSuchLease);
    failure.outcome == Outcome::Refused && !leaves_id_open(failure.reason) && !has_lease
}

/// Returns whether sending the same call again may succeed once an outage ends.
#[doc(hidden)]
pub fn is_undecided(failure: &Failure) -> bool {
    match failure.outcome {
        Outcome::Refused => matches!(failure.reason, Reason::TermUnsigned | Reason::LeaderChanged),
        Outcome::NotDone | Outcome::Unknown => failure.reason.is_outage(),
    }
}

/// Returns whether the estimate of cluster time was wrong, as it is after an outage.
pub(crate) fn is_wrong_time(reason: Reason) -> bool {
    matches!(reason, Reason::TooFarAhead | Reason::TooLate)
}

/// Returns the exponential backoff after `failures` failures. The upper bound starts at 25 ms and
/// doubles up to 500 ms. The random number `jitter` selects a pause from half of it to all of it.
pub fn pause(failures: u32, jitter: u64) -> Duration {
    let span = common::backoff::exponential(PAUSE_MIN, PAUSE_MAX, failures);
    let half = span / 2;
    let spread = u64::try_from(half.as_micros()).unwrap_or(u64::MAX).max(1);
    half + Duration::from_micros(jitter % spread)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn next(outcome: Outcome, reason: Reason, failures: u32) -> Next {
        after(&Failure::new(outcome, reason, ""), failures, failures, 0)
    }

    #[test]
    fn a_refusal_is_final() {
        for reason in [Reason::NoSeatFree, Reason::SharesMissing, Reason::IdReused, Reason::Other] {
            assert_eq!(next(Outcome::Refused, reason, 0), Next::Stop, "{reason}");
        }
    }

    #[test]
    fn a_transient_failure_is_retried_at_the_same_server() {
        assert!(matches!(next(Outcome::Refused, Reason::TermUnsigned, 0), Next::Again(_)));
        assert!(matches!(next(Outcome::NotDone, Reason::Overloaded, 0), Next::Again(_)));
        assert_eq!(next(Outcome::Refused, Reason::LeaderChanged, 0), Next::Again(Duration::ZERO));
    }

    #[test]
    fn a_cluster_that_cannot_grant_is_retried_after_any_number_of_failures() {
        for reason in [Reason::EpochsUnknown, Reason::LedgersDiffer, Reason::EpochsDiffer] {
            let next = next(Outcome::NotDone, reason, 1_000);
            assert!(matches!(next, Next::Again(_)), "{reason}");
        }
        assert!(matches!(next(Outcome::NotDone, Reason::NoQuorum, 1_000), Next::Elsewhere(_)));
    }

    #[test]
    fn an_unknown_outcome_is_retried_elsewhere_first_at_once_and_then_with_backoff() {
        assert_eq!(next(Outcome::Unknown, Reason::NoAnswer, 0), Next::Elsewhere(Duration::ZERO));
        assert!(matches!(
            next(Outcome::Unknown, Reason::NoAnswer, 1),
            Next::Elsewhere(pause) if pause > Duration::ZERO
        ));
    }

    #[test]
    fn a_failure_with_a_cause_is_reported_instead_of_a_later_lack_of_response() {
        let failure = |reason| Failure::new(Outcome::NotDone, reason, "");
        let reported =
            |before: Option<Reason>, last| most_informative(before.map(failure), failure(last));
        let no_responses = [Reason::Unreachable, Reason::NoAnswer, Reason::ConnectionLost];
        for no_response in no_responses {
            let causes = [Reason::NoQuorum, Reason::EpochsDiffer, Reason::CertificateRevoked];
            for why in causes {
                assert_eq!(reported(Some(why), no_response).reason, why);
            }
            assert_eq!(reported(Some(Reason::NotLeader), no_response).reason, no_response);
            assert_eq!(reported(None, no_response).reason, no_response);
        }
        assert_eq!(reported(Some(Reason::NoQuorum), Reason::NotFormed).reason, Reason::NotFormed);
    }

    #[test]
    fn an_agents_report_is_recognized_by_its_tag() {
        let message = Detail::BehindAgent.tag("any words");
        let before = Failure::new(Outcome::NotDone, Reason::Unreachable, message);
        let last = Failure::new(Outcome::Unknown, Reason::NoAnswer, "");
        assert_eq!(most_informative(Some(before.clone()), last), before);
    }

    #[test]
    fn repeated_authentication_failures_stop_the_retries() {
        assert_eq!(next(Outcome::NotDone, Reason::WrongRole, 0), Next::Stop);
        assert!(matches!(next(Outcome::NotDone, Reason::NoIdentity, 0), Next::Elsewhere(_)));
        assert_eq!(next(Outcome::NotDone, Reason::NoIdentity, 1), Next::Stop);
        for reason in [Reason::Untrusted, Reason::CertificateRefused] {
            assert!(matches!(next(Outcome::NotDone, reason, 0), Next::Elsewhere(_)));
            assert_eq!(next(Outcome::NotDone, reason, AUTH_FAILURES_MAX), Next::Stop);
        }
    }

    /// One of three addresses has a bad certificate, and the others are briefly down.
    #[test]
    fn one_authentication_failure_does_not_stop_the_retries() {
        for reason in [Reason::Untrusted, Reason::NoIdentity, Reason::CertificateRevoked] {
            let next = after(&Failure::new(Outcome::NotDone, reason, ""), 8, 0, 0);
            assert!(matches!(next, Next::Elsewhere(_)), "{reason}");
        }
    }

    #[test]
    fn a_refusal_resolves_an_unknown_outcome_only_if_the_ledger_remembers_it() {
        let not_done = Failure::new(Outcome::NotDone, Reason::NoQuorum, "nothing was done");
        assert_eq!(final_error(not_done, true).failure().message, "the outcome is unknown");
        let reported =
            |outcome, reason, in_doubt| final_error(Failure::new(outcome, reason, ""), in_doubt);
        for &reason in UNSETTLED {
            let refused = reported(Outcome::Refused, reason, false);
            assert!(matches!(refused, CallError::Refused(_)), "{reason}");
            let open = reported(Outcome::Refused, reason, true);
            assert!(matches!(open, CallError::Unknown(_)), "{reason}");
        }
        // After `TooLate`, every copy is too late, because only a restore turns cluster time back.
        for reason in [Reason::NoSeatFree, Reason::TooLate, Reason::Withdrawn] {
            let settled = reported(Outcome::Refused, reason, true);
            assert!(matches!(settled, CallError::Refused(_)), "{reason}");
        }
        let not_done = reported(Outcome::NotDone, Reason::NoQuorum, true);
        assert!(matches!(not_done, CallError::Unknown(_)));
    }

    #[test]
    fn only_a_remembered_refusal_proves_that_nothing_was_taken() {
        let refused = |reason| took_nothing(&Failure::new(Outcome::Refused, reason, ""));
        assert!(refused(Reason::NoSeatFree) && refused(Reason::TooLate));
        for open in [Reason::Restored, Reason::LedgerFull, Reason::ProofRefused, Reason::IdReused] {
            assert!(!refused(open), "{open}");
        }
        assert!(!took_nothing(&Failure::new(Outcome::NotDone, Reason::WrongRole, "")));
    }

    proptest! {
        #[test]
        fn the_backoff_stays_within_its_bounds(failures: u32, jitter: u64) {
            let pause = pause(failures, jitter);
            prop_assert!(pause >= PAUSE_MIN / 2 && pause <= PAUSE_MAX);
        }
    }
}

//! The agent's own failures, in the form of the cluster's.

use common::detail::Detail;
use rest::Problem;
use trine_client::{CallError, Failure, Outcome, Reason};

pub(crate) fn failure(outcome: Outcome, reason: Reason, message: impl Into<String>) -> Failure {
    Failure { outcome, reason, message: message.into(), at: None, leader: None }
}

/// The last failure of a call, with the outcome of all its attempts.
pub(crate) fn overall(error: CallError) -> Failure {
    match error {
        CallError::Refused(failure) | CallError::NotDone(failure) => failure,
        CallError::Unknown(failure) => Failure { outcome: Outcome::Unknown, ..failure },
    }
}

/// The same for a call to the cluster, as the agent's caller should read it.
pub(crate) fn upstream(error: CallError) -> Failure {
    behind_agent(overall(error))
}

/// Says that the agent runs, if the failure could be taken for its own.
pub(crate) fn behind_agent(mut failure: Failure) -> Failure {
    let is_silent = matches!(failure.reason, Reason::Unreachable | Reason::NoAnswer);
    let is_marked = Detail::BehindAgent.is_in(&failure.message);
    if (is_silent || failure.reason.is_not_allowed()) && !is_marked {
        let message = format!("the agent cannot use the cluster: {}", failure.message);
        failure.message = Detail::BehindAgent.tag(message);
    }
    failure
}

pub(crate) fn no_such_lease() -> Failure {
    failure(Outcome::Refused, Reason::NoSuchLease, "this caller has no lease with that id")
}

pub(crate) fn id_reused() -> Failure {
    failure(Outcome::Refused, Reason::IdReused, "another request has this id; use a new one")
}

pub(crate) fn bad_answer() -> Failure {
    failure(Outcome::Unknown, Reason::BadAnswer, "the cluster's reply does not match the call")
}

/// The REST form of a failure.
pub(crate) fn problem(failure: Failure) -> Problem {
    match failure.reason {
        Reason::IdReused => Problem::key_reused(),
        reason => Problem::new(reason.as_str(), outcome_name(failure.outcome), failure.message),
    }
}

pub(crate) fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Refused => "refused",
        Outcome::NotDone => "not-done",
        Outcome::Unknown => "unknown",
    }
}

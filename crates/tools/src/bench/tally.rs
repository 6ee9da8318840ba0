//! What became of the operations, and how long they took.

use std::time::{Duration, Instant};

use common::failure::Failure;
use hdrhistogram::Histogram;
use trine_client::{AcquireError, CallError, Outcome};

/// An hour. No call is that patient; one that were would count as this.
const MICROS_MAX: u64 = 3_600_000_000;

/// An operation that was not done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Trouble {
    pub(super) outcome: Outcome,
    pub(super) message: String,
}

impl From<AcquireError> for Trouble {
    fn from(error: AcquireError) -> Self {
        // Its last answer may say less: that this try was not done, where an earlier one was lost.
        let outcome = match error {
            AcquireError::Refused(_) => Outcome::Refused,
            AcquireError::Unknown { .. } => Outcome::Unknown,
            AcquireError::Invalid(_) | AcquireError::NotDone(_) | AcquireError::Ended { .. } => {
                Outcome::NotDone
            }
        };
        Self { outcome, message: error.to_string() }
    }
}

impl From<CallError> for Trouble {
    fn from(error: CallError) -> Self {
        let outcome = match error {
            CallError::Refused(_) => Outcome::Refused,
            CallError::NotDone(_) => Outcome::NotDone,
            CallError::Unknown(_) => Outcome::Unknown,
        };
        Self { outcome, message: error.to_string() }
    }
}

/// All operations of one measurement.
#[derive(Debug, Clone)]
pub(super) struct Tally {
    /// In microseconds, to three digits.
    pub(super) latencies: Histogram<u64>,
    /// The same until the seat was taken, where it is given back again.
    pub(super) seats: Histogram<u64>,
    pub(super) done: u64,
    /// The ledger said no.
    pub(super) refused: u64,
    /// It may or may not have been done.
    pub(super) unknown: u64,
    /// It never reached the ledger.
    pub(super) failed: u64,
    /// The longest of these, in microseconds.
    in_vain: u64,
    /// Due, and not begun when it was over.
    pub(super) behind: u64,
    /// What the first that was not done was told.
    pub(super) trouble: Option<String>,
    /// When it ended, once it has.
    pub(super) took: Duration,
}

impl Tally {
    pub(super) fn new() -> Result<Self, Failure> {
        let latencies = Histogram::new_with_max(MICROS_MAX, 3).map_err(Failure::failed)?;
        let seats = latencies.clone();
        let (done, refused, unknown, failed, behind) = (0, 0, 0, 0, 0);
        let (in_vain, trouble, took) = (0, None, Duration::ZERO);
        Ok(Self {
            latencies,
            seats,
            done,
            refused,
            unknown,
            failed,
            in_vain,
            behind,
            trouble,
            took,
        })
    }

    /// Nothing more comes. What failed counts as the slowest there was: were it left out,
    /// a server that stalls until its callers give up would seem fast.
    pub(super) fn close(&mut self, took: Duration) {
        self.took = took;
        let slowest = self.latencies.max().max(self.in_vain);
        self.latencies.saturating_record_n(slowest, self.failed);
    }

    /// An operation was due at `due` and not begun at `ended`: it took that long at least.
    pub(super) fn note_behind(&mut self, due: Instant, ended: Instant) {
        self.behind += 1;
        self.latencies.saturating_record(micros(due, ended));
        if !self.seats.is_empty() {
            self.seats.saturating_record(micros(due, ended));
        }
    }

    /// An operation was due at `due` and over at `ended`; `told` says when it had its
    /// seat, if that is part of it.
    pub(super) fn note(
        &mut self,
        told: Result<Option<Instant>, Trouble>,
        due: Instant,
        ended: Instant,
    ) {
        let outcome = match told {
            Ok(seated) => {
                if let Some(at) = seated {
                    self.seats.saturating_record(micros(due, at));
                }
                None
            }
            Err(Trouble { outcome, message }) => {
                self.trouble.get_or_insert(message);
                Some(outcome)
            }
        };
        match outcome {
            None => self.done += 1,
            Some(Outcome::Unknown) => self.unknown += 1,
            // A quick no must not look like speed.
            Some(Outcome::Refused) => return self.refused += 1,
            Some(Outcome::NotDone) => {
                self.failed += 1;
                self.in_vain = self.in_vain.max(micros(due, ended));
                return;
            }
        }
        self.latencies.saturating_record(micros(due, ended));
    }
}

fn micros(from: Instant, to: Instant) -> u64 {
    u64::try_from(to.saturating_duration_since(from).as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use trine_client::{LeaseId, Reason};

    use super::*;

    #[test]
    fn a_refusal_is_counted_and_is_no_latency() {
        let mut tally = Tally::new().expect("a tally");
        #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
        let due = Instant::now();
        let told = |outcome| Err(Trouble { outcome, message: format!("{outcome:?}") });
        let after = |ms| due + Duration::from_millis(ms);
        tally.note(Ok(Some(after(4))), due, after(10));
        tally.note(told(Outcome::Refused), due, after(1));
        tally.note(told(Outcome::NotDone), due, after(1));
        tally.note(told(Outcome::Unknown), due, after(2_000));
        assert_eq!((tally.done, tally.refused, tally.failed, tally.unknown), (1, 1, 1, 1));
        assert_eq!(tally.trouble.as_deref(), Some("Refused"), "the first is kept");
        assert_eq!((tally.latencies.len(), tally.latencies.min()), (2, 10_000));
        assert_eq!((tally.seats.len(), tally.seats.min()), (1, 4_000));
        assert!(tally.latencies.max() >= 2_000_000, "what never came counts in full");
    }

    #[test]
    fn what_failed_counts_as_the_slowest_there_was() {
        let mut tally = Tally::new().expect("a tally");
        #[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
        let due = Instant::now();
        let failed = || Err(Trouble { outcome: Outcome::NotDone, message: String::new() });
        let after = |ms| due + Duration::from_millis(ms);
        tally.note(Ok(None), due, after(10));
        tally.note(failed(), due, after(1));
        tally.note(failed(), due, after(15_000));
        tally.close(Duration::from_secs(1));
        assert_eq!((tally.latencies.len(), tally.latencies.min()), (3, 10_000));
        assert!(tally.latencies.value_at_quantile(0.5) >= 15_000_000);
    }

    #[test]
    fn a_seat_that_may_have_been_granted_is_unknown_whatever_the_last_try_was_told() {
        let failure = trine_client::Failure {
            outcome: Outcome::NotDone,
            reason: Reason::Unreachable,
            message: "nobody listens".to_owned(),
            at: None,
            leader: None,
        };
        let error = AcquireError::Unknown { lease: LeaseId(1), withdrawn: true, failure };
        assert_eq!(Trouble::from(error).outcome, Outcome::Unknown);
    }
}

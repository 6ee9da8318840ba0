//! The rule for a lost seat: only a decision ends a program at once, and everything else pauses it.
//!
//! The keeper applies it for all libraries, and `trine run` applies it to its job.

use std::time::{Duration, SystemTime};

use common::code::Code;

use crate::sources::source::is_transient;
use crate::types::clock::Moment;
use crate::types::error::{Failure, Reason};
use crate::types::retry::was_ended_on_purpose;

/// How long a program waits for its license. That covers a weekend.
const LAPSE_LIMIT: Duration = Duration::from_hours(72);
/// Even a program without time to wait gets this long for a server's answer.
const LIMIT_MIN: Duration = Duration::from_secs(5);
/// A pause is checked every second. After a longer gap, the machine or the process has slept.
const GAP_MAX: Duration = Duration::from_secs(5);

/// How far the dates of this machine and its server may differ without either being wrong.
const CLOCK_ERROR_MAX: Duration = Duration::from_hours(1);
const REPAIR: &str = "; the program continues if ";

/// What a failure to renew or replace a lease means for its program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The cause passes by itself, so the program pauses without a limit.
    Pause,
    /// Somebody must repair the cause, so the program pauses for 72 hours.
    Lapse,
    /// Somebody has decided that the program must end.
    End,
}

/// The license that a program has been using.
#[derive(Debug, Clone)]
pub struct Served {
    pub(super) license: String,
    /// Present for a trial.
    pub(super) trial_end: Option<SystemTime>,
}

impl Served {
    /// Judges a failed renewal. An unknown refusal is a lapse, because an end cannot be undone.
    pub(super) fn after_renewal(&self, why: &Failure, date: SystemTime) -> Verdict {
        use Reason::*;
        // If the trial goes on by this machine's date, the server's clock is ahead.
        let is_trial_over = self.trial_end.is_some_and(|end| end <= date + CLOCK_ERROR_MAX);
        match (why.reason, Code::parse(why.code())) {
            (SeatRevoked | Deactivated | PolicyDenied | NamedUsersFull | CertificateRevoked, _)
            | (_, Some(Code::LicenseRevoked | Code::SignedOut)) => Verdict::End,
            (_, Some(Code::LicenseSuspended)) => Verdict::Lapse,
            (LicenseExpired | LicenseGone | UsagePeriodOver, _) if is_trial_over => Verdict::End,
            _ if was_ended_on_purpose(why) => Verdict::End,
            (SeatIdle | WaitedInVain | NotYetActive | ClockSetBack, _) => Verdict::Pause,
            (reason, _) if is_transient(reason) => Verdict::Pause,
            _ => Verdict::Lapse,
        }
    }

    /// Judges a failed request for a new lease, whose refusal may concern any other license.
    pub fn after_request(&self, why: &Failure, date: SystemTime) -> Verdict {
        let names_license = why.reason == Reason::Deactivated
            || Code::parse(why.code()) == Some(Code::LicenseRevoked);
        match why.message.split(' ').any(|word| word == self.license) {
            false if names_license => Verdict::Lapse,
            _ => self.after_renewal(why, date),
        }
    }
}

/// Adds to a lapse what would repair it.
pub(super) fn with_repair(why: Failure) -> Failure {
    let repair = match why.reason {
        Reason::ContactOverdue => "the vendor's portal can be reached again",
        reason if reason.is_not_allowed() => "its credential is valid again",
        Reason::LicenseExpired | Reason::UsagePeriodOver | Reason::LicenseGone => {
            "the license is renewed or put back, or a clock that is ahead is corrected,"
        }
        _ => "a license that covers it is installed",
    };
    Failure { message: format!("{}{REPAIR}{repair} within 72 hours", why.message), ..why }
}

/// Reverses [`with_repair`].
pub(super) fn without_repair(mut why: Failure) -> Failure {
    why.message.truncate(why.message.rfind(REPAIR).unwrap_or(why.message.len()));
    why
}

/// Measures a pause against its limits. Time for which the machine sleeps does not count.
#[derive(Debug, Clone, Copy)]
pub struct PauseClock {
    left: Duration,
    left_of_lapse: Duration,
    checked: Moment,
}

impl PauseClock {
    /// Begins a pause, which the user may have limited.
    pub fn new(limit: Option<Duration>, now: Moment) -> Self {
        let left = limit.map_or(Duration::MAX, |limit| limit.max(LIMIT_MIN));
        Self { left, left_of_lapse: LAPSE_LIMIT, checked: now }
    }

    /// Lets time pass, and returns whether the pause is over. Time before `counts_from` is free.
    pub fn is_over(&mut self, verdict: Verdict, counts_from: Moment, now: Moment) -> bool {
        let checked = std::mem::replace(&mut self.checked, now);
        if now.since(checked) <= GAP_MAX {
            let passed = now.since(checked.max(counts_from));
            self.left = self.left.saturating_sub(passed);
            if verdict == Verdict::Lapse {
                self.left_of_lapse = self.left_of_lapse.saturating_sub(passed);
            }
        }
        verdict == Verdict::End || self.left.is_zero() || self.left_of_lapse.is_zero()
    }
}

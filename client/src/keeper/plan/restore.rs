//! How a seat gets a lease again after its server was restored from a backup.
//!
//! While the program may still run, the seat sends a *reclaim* request, which the server can grant
//! during the grant freeze. Once the program has paused, the seat waits for the end of the freeze,
//! ahead of all new programs. The lack of a free seat does not make the seat lost.

use std::time::Duration;

use super::{Action, AfterEnd, Phase, Plan};
use crate::keeper::order::{self, PAUSE, RestorePriority};
use crate::keeper::state::State;
use crate::sources::source::{Freeze, Kind};
use crate::types::clock::Moment;
use crate::types::error::{AcquireError, Failure, Outcome, Reason};

/// A queued request is repeated every few seconds. After this long without a reply, its server
/// counts as down.
const SILENCE_MAX: Duration = Duration::from_secs(20);

impl State {
    pub(super) fn restore_priority(&self, now: Moment) -> RestorePriority {
        if now < self.usable_until() && !self.is_vacant {
            RestorePriority::Running
        } else {
            RestorePriority::Paused
        }
    }

    /// Returns whether a refusal comes from a restore that followed the last grant or renewal.
    pub(super) fn is_from_later_restore(&self, why: &Failure) -> bool {
        why.at.is_some_and(|at| at.epoch > self.held.epoch)
    }
}

impl Plan {
    /// Updates the seat from the freeze state in the last queue reply, or from a missing reply.
    pub(super) fn follow_freeze(&mut self, state: &mut State, now: Moment) -> Option<Action> {
        let (reported, is_running) =
            (state.freeze.take(), state.restore_priority(now) == RestorePriority::Running);
        self.is_freeze_over = reported.map_or(self.is_freeze_over, |freeze| freeze == Freeze::Over);
        if let Phase::Ended(_, after_end @ AfterEnd::Retry) = &mut self.phase
            && reported == Some(Freeze::Active)
            && state.kind == Kind::Server
        {
            *after_end = AfterEnd::FollowRestore;
        }
        if let Phase::Ended(_, AfterEnd::FollowRestore) = self.phase {
            let is_frozen = state.why().is_some_and(|why| why.reason == Reason::Restored);
            match reported {
                Some(Freeze::Active) => self.note_frozen(state, now),
                Some(Freeze::Unknown) if is_running => self.note_frozen(state, now),
                Some(Freeze::Over | Freeze::Unknown) => {
                    state.failed(no_seat("all seats are taken"))
                }
                None if is_frozen && now > self.frozen_at + SILENCE_MAX => {
                    let message = "the restored server does not answer";
                    state.failed(Failure::new(Outcome::Unknown, Reason::NoAnswer, message));
                }
                None => {}
            }
            state.is_vacant = state.restore_priority(now) == RestorePriority::Paused;
        }
        // A server that does not report its freeze grants a reclaim only on arrival, so the
        // request must be sent again instead of staying queued.
        let must_repeat = reported == Some(Freeze::Unknown) && is_running;
        self.searches.running.take_if(|_| must_repeat)?;
        self.searches.next = now + PAUSE;
        Some(Action::StopSearching)
    }

    fn note_frozen(&mut self, state: &mut State, now: Moment) {
        let message = "the server was restored from a backup, and its grant freeze is not over";
        state.failed(Failure::new(Outcome::Refused, Reason::Restored, message));
        self.frozen_at = now;
    }

    /// Records a failed search. Returns `false` if waiting cannot help.
    pub(super) fn keeps_waiting_after(
        &mut self,
        state: &mut State,
        (ended, error): (&Failure, &AcquireError),
        now: Moment,
    ) -> bool {
        let reason = error.reason();
        match error.failure() {
            Some(outage) if reason.is_outage() => {
                state.failed(outage.clone());
                self.frozen_at = now;
            }
            _ if reason.is_busy() => state.failed(no_seat(error)),
            _ if order::is_transient(reason) => {}
            // The operator has yet to install the licenses that are newer than the backup.
            _ if reason == Reason::UnknownProduct || state.held.hold.is_safe(now) => {
                let message = format!("the restored server does not have the lease, and {error}");
                state.failed(Failure { message, ..ended.clone() });
            }
            _ => return false,
        }
        true
    }
}

fn no_seat(cause: impl std::fmt::Display) -> Failure {
    let message = format!("the restored server does not have the lease, and {cause}");
    Failure::new(Outcome::Refused, Reason::NoSeatFree, message)
}

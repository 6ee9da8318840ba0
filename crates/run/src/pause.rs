//! When a job runs, is paused or is ended. Pure: `lease` reports events and carries out the result.
//!
//! An outage, sleep, Ctrl-Z and idleness lead to the same pause. Its cause sets only its time limit.

#[cfg(test)]
mod tests;

use std::time::Duration;

use trine_client::clock::Moment;
use trine_client::hold::Hold;
use trine_client::{PauseClock, Verdict};

use crate::command::OnLoss;

/// The grace period is at most this fraction of a lease. Renewal starts at a third, and
/// needs the time in between to outlast a failover.
pub(crate) const GRACE_DIVISOR: u32 = 4;
/// Limits the grace period without a seat, unless that fraction of the TTL is longer.
const GRACE_WITHOUT_SEAT_MAX: Duration = Duration::from_mins(10);
/// Events come every second. After a longer gap, the machine has slept or `trine` was stopped.
const GAP_MAX: Duration = Duration::from_secs(5);
/// Within this time of its end, a borrowed seat may be asking for an ordinary lease.
pub(crate) const BORROW_ENDING: Duration = Duration::from_secs(15);
const STOPPED: Moment = Moment(Duration::ZERO);

/// The command's options.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) on_loss: OnLoss,
    pub(crate) grace: Duration,
    pub(crate) ttl: Duration,
    pub(crate) pause_limit: Option<Duration>,
    pub(crate) wait: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Event {
    /// The seat of a running job that ends first.
    Seat(View),
    /// The job was continued to look for work, and has none.
    StillIdle,
    /// A paused job has no seat yet. Time before `counts_from` does not count toward its limit.
    Waiting { verdict: Verdict, counts_from: Moment },
    /// A paused job has its seats again.
    Regained,
    /// Waiting cannot help.
    Refused,
    /// The job has a signal to handle.
    Signal { is_termination: bool },
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct View {
    pub(crate) hold: Hold,
    /// The hold that ends first among all seats of the job, whatever their outage tolerance.
    pub(crate) first_hold: Hold,
    pub(crate) tolerance: Duration,
    pub(crate) usable_until: Moment,
    pub(crate) is_usable: bool,
    pub(crate) is_borrowed: bool,
    pub(crate) obstacle: Obstacle,
}

/// What is in the way of the next renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// Nothing, or what only pauses a job.
    Temporary,
    Idle,
    Revoked,
    /// Any other decision, such as a deny rule.
    Permanent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// An outage, or anything else that is no decision.
    Outage,
    /// System sleep or Ctrl-Z has delayed the renewal.
    Sleep,
    /// Any loss under `--on-loss suspend`.
    Suspend,
    Idle,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum State {
    Running(Running),
    Paused(Paused),
    /// The job gets SIGTERM, and SIGKILL when its time is over.
    Ending,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Running {
    /// When the job must stop unless its seat is renewed.
    pub(crate) stop_at: Option<Moment>,
    checked: Option<Moment>,
    /// The end of the last sleep or Ctrl-Z.
    resumed: Option<Moment>,
    /// A refusal after an outage comes without notice. The job then still has until this time.
    kill_in_outage: Option<Moment>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Paused {
    pub(crate) cause: Cause,
    clock: PauseClock,
    /// The running time that this pause has given, including what has not passed yet.
    given: Duration,
    was_terminated: bool,
}

pub(crate) struct Machine {
    rules: Rules,
    state: State,
    /// The job is stopped from this time on.
    run_until: Moment,
    /// A signal came while the job was stopped, but before its pause was noticed.
    has_pending_signal: bool,
    /// When the running job last got SIGTERM.
    terminated: Option<Moment>,
}

impl Machine {
    pub(crate) fn new(rules: Rules, run_until: Moment) -> Self {
        let state = State::Running(Running::default());
        Self { rules, state, run_until, has_pending_signal: false, terminated: None }
    }

    pub(crate) fn state(&self) -> State {
        self.state
    }

    pub(crate) fn run_until(&self) -> Moment {
        self.run_until
    }

    pub(crate) fn step(&mut self, event: Event, now: Moment) {
        self.state = match (self.state, event) {
            (State::Running(running), Event::Seat(seat)) => self.check(running, &seat, now),
            (State::Running(_), Event::StillIdle) => self.pause(Cause::Idle, now),
            (State::Running(running), Event::Signal { is_termination }) => {
                self.has_pending_signal |= now >= self.run_until;
                self.terminated = is_termination.then_some(now).or(self.terminated);
                State::Running(running)
            }
            (State::Paused(paused), Event::Signal { is_termination }) => {
                State::Paused(self.run_for_signal(paused, is_termination, now))
            }
            (State::Paused(paused), Event::Waiting { verdict, counts_from }) => {
                self.wait(paused, verdict, counts_from, now)
            }
            (State::Paused(_), Event::Regained) => State::Running(Running::default()),
            (State::Paused(paused), Event::Refused) => self.end_pause(paused, now),
            (state, _) => state,
        };
    }

    /// Extends the time of a running job, pauses it or ends it.
    fn check(&mut self, mut running: Running, seat: &View, now: Moment) -> State {
        let hold = seat.hold;
        // After Ctrl-Z, system sleep or a late grant, renewal has not had its usual time.
        let gap_max = if seat.is_borrowed { GAP_MAX } else { hold.length() / 3 };
        if now.since(running.checked.replace(now).unwrap_or(hold.start())) > gap_max {
            running.resumed = Some(now);
        }
        let cause = self.cause_of_pause(running.resumed, seat);
        let deadlines = self.deadlines(hold, seat.tolerance);
        // No renewal extends a borrowed seat, so its grace period follows its end.
        let stop_at = if cause.is_some() || seat.is_borrowed {
            seat.usable_until
        } else {
            deadlines.terminate
        };
        // A revoked job stops at once, because that frees its seat.
        if now < stop_at && seat.is_usable && seat.obstacle != Obstacle::Revoked {
            let is_late = self.deadlines(seat.first_hold, Duration::ZERO).terminate <= now;
            running.kill_in_outage =
                is_late.then(|| deadlines.kill.min(now + hold.length() / GRACE_DIVISOR));
            running.stop_at = Some(stop_at);
            self.run_until = seat.usable_until;
            self.has_pending_signal = false;
            return State::Running(running);
        }
        if let Some(cause) = cause {
            return self.pause(cause, now);
        }
        self.run_until =
            running.kill_in_outage.unwrap_or(deadlines.kill).min(now + self.rules.grace);
        State::Ending
    }

    /// Why the job would be paused if it lost this seat now. `None` if it would be ended.
    fn cause_of_pause(&self, resumed: Option<Moment>, seat: &View) -> Option<Cause> {
        let has_slept = resumed.is_some_and(|resumed| {
            if seat.is_borrowed {
                seat.hold.until() < resumed + BORROW_ENDING
            } else {
                seat.hold.start() + seat.hold.length() / 3 < resumed
            }
        });
        match (self.rules.on_loss, seat.obstacle) {
            (_, Obstacle::Idle) => Some(Cause::Idle),
            (OnLoss::Suspend, _) => Some(Cause::Suspend),
            _ if has_slept => Some(Cause::Sleep),
            (OnLoss::Pause, Obstacle::Temporary) => Some(Cause::Outage),
            _ => None,
        }
    }

    /// When a job that is ended within this hold gets SIGTERM and SIGKILL.
    fn deadlines(&self, hold: Hold, tolerance: Duration) -> Deadlines {
        // A lease that the site has extended does not lengthen the grace period.
        let grace = self.rules.grace.min(self.rules.ttl.min(hold.length()) / GRACE_DIVISOR);
        // Two clocks may drift apart by 1%. The other 2% is for delivering SIGKILL.
        let kill = hold.length() * 97 / 100;
        Deadlines {
            terminate: hold.until().min(hold.start() + (kill - grace)) + tolerance,
            kill: hold.start() + kill + tolerance,
        }
    }

    fn pause(&mut self, cause: Cause, now: Moment) -> State {
        let limit = match cause {
            Cause::Outage => self.rules.pause_limit,
            Cause::Suspend => self.rules.wait,
            Cause::Sleep | Cause::Idle => None,
        };
        let clock = PauseClock::new(limit, now);
        let paused = Paused { cause, clock, given: Duration::ZERO, was_terminated: false };
        self.run_until = STOPPED;
        // The job may be saving, or a shell has just signalled and continued it.
        let is_termination =
            self.terminated.take().is_some_and(|at| now < at + self.grace_without_seat());
        if std::mem::take(&mut self.has_pending_signal) || is_termination {
            return State::Paused(self.run_for_signal(paused, is_termination, now));
        }
        State::Paused(paused)
    }

    fn wait(&mut self, mut paused: Paused, verdict: Verdict, from: Moment, now: Moment) -> State {
        let verdict = if paused.cause == Cause::Suspend { Verdict::Pause } else { verdict };
        match paused.clock.is_over(verdict, from, now) {
            true => self.end_pause(paused, now),
            false => State::Paused(paused),
        }
    }

    /// All signals share one grace period. The first SIGTERM may also draw on the second.
    fn run_for_signal(&mut self, mut paused: Paused, is_termination: bool, now: Moment) -> Paused {
        let periods = if is_termination && !paused.was_terminated { 2 } else { 1 };
        paused.was_terminated |= is_termination;
        self.run_without_seat(paused, periods, now)
    }

    fn end_pause(&mut self, paused: Paused, now: Moment) -> State {
        self.run_without_seat(paused, 2, now);
        State::Ending
    }

    /// Lets the job run for a grace period, or until it has had `periods` of them in this pause.
    fn run_without_seat(&mut self, mut paused: Paused, periods: u32, now: Moment) -> Paused {
        let (grace, unused) = (self.grace_without_seat(), self.run_until.since(now));
        let used = paused.given.saturating_sub(unused);
        let span = (grace * periods).saturating_sub(used).min(grace).max(unused);
        paused.given = used + span;
        self.run_until = now + span;
        paused
    }

    fn grace_without_seat(&self) -> Duration {
        self.rules.grace.min(GRACE_WITHOUT_SEAT_MAX.max(self.rules.ttl / GRACE_DIVISOR))
    }
}

struct Deadlines {
    terminate: Moment,
    kill: Moment,
}

//! Ties the job to its seat: decides when it runs, is suspended or is terminated.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use admin::connection::Connection;
use admin::terminal::Console;
use common::exit::Exit;
use common::failure::Failure;
use futures_util::future::{join_all, select_all};
use humantime::format_duration;
use supervisor::input::Input;
use supervisor::job::Control;
use tokio::time::{sleep, timeout};
use trine_client::clock::{BootClock, Clock, Moment};
use trine_client::hold::Hold;
use trine_client::retry::was_ended_on_purpose;
use trine_client::{Grant, Loss, Reason, Seat, Standing};

use super::acquire::{self, Name, SETTLE_MAX, Wish};
use super::idle::{Meter, Pause};
use super::pause_limit::PauseLimit;
use super::{OnLoss, Run, courier};

/// The grace period is at most this fraction of a lease. Renewal starts at a third, and
/// needs the time in between to outlast a failover.
const GRACE_DIVISOR: u32 = 4;
/// Timers do not count while the machine sleeps, so the clock is read at least this often.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// How long a suspended job waits for a renewal, and after a revocation.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a suspended job may take to stop. After that, its lost seats are left to expire.
const STOP_MAX: Duration = Duration::from_secs(5);
/// Within this time of its end, a borrowed seat may be asking for an ordinary lease.
const BORROW_ENDING: Duration = Duration::from_secs(15);

/// The job's seats, which are all replaced if the job is suspended and one is lost.
pub(super) struct Lease<'a> {
    run: &'a Run,
    connection: &'a Connection,
    console: Console,
    seats: Vec<Seat>,
    /// What a new request asks for: of any alternatives, only the one that the job started with.
    wish: Wish,
    meter: Option<Meter>,
    /// Watched from the idle notice on, so that input just after the stop is not missed.
    input: Option<Input>,
    /// A release was not confirmed.
    is_release_open: bool,
}

/// When a job whose lease is not renewed gets SIGTERM and SIGKILL.
#[derive(Debug, PartialEq, Eq)]
struct Deadlines {
    terminate: Moment,
    kill: Moment,
}

impl Deadlines {
    fn of(hold: Hold, tolerance: Duration, grace: Duration) -> Self {
        // Two clocks may drift apart by 1%. The other 2% is for delivering SIGKILL.
        let kill = hold.length() * 97 / 100;
        let terminate = kill - grace.min(hold.length() / GRACE_DIVISOR);
        Self {
            terminate: hold.until().min(hold.start() + terminate) + tolerance,
            kill: hold.start() + kill + tolerance,
        }
    }
}

impl<'a> Lease<'a> {
    pub(super) fn new(
        run: &'a Run,
        connection: &'a Connection,
        console: Console,
        seats: Vec<Seat>,
    ) -> Self {
        let wish = run.wish.settled_on(&seats[0].grant().product);
        Self {
            run,
            connection,
            console,
            seats,
            wish,
            meter: run.idle_cpu.map(Meter::new),
            input: None,
            is_release_open: false,
        }
    }

    /// Lets the job run only while it has a seat. Returns after ordering its termination.
    pub(super) async fn enforce(&mut self, job: &Control, pause: &Pause) -> Failure {
        loop {
            let outage = match self.until_suspended(job).await {
                Ok(outage) => outage,
                Err(failure) => return failure,
            };
            let regained = if self.seats.iter().any(is_idle) || self.is_still_idle() {
                self.sit_out(job, pause).await
            } else if let Some(outage) = outage {
                if let Err(failure) = self.wait_out(job, pause, outage).await {
                    return failure;
                }
                Ok(())
            } else {
                let limit = self.run.wish.wait.map_or(Moment::NEVER, |wait| BootClock.now() + wait);
                self.regain(job, limit, false).await
            };
            if let Err(failure) = regained {
                job.terminate(BootClock.now());
                return failure.during("the suspended job was killed");
            }
            self.console.note("trine: a seat is held again; continuing the job");
        }
    }

    /// Extends the job's time with each renewal. Then suspends it, or terminates it and fails.
    /// Returns the outage that would have ended a job without [`OnLoss::Pause`].
    async fn until_suspended(&mut self, job: &Control) -> Result<Option<Failure>, Failure> {
        let mut changes: Vec<_> = self.seats.iter().map(Seat::watch).collect();
        let (mut checked, mut resumed) = (self.first_to_end().hold().start(), None);
        let mut warned = vec![false; self.seats.len()];
        let mut kill_in_outage = None;
        loop {
            let next_sample = self.meter.as_mut().map(|it| it.report(&job.observer, &self.seats));
            if self.is_still_idle() {
                self.input = Some(job.observer.input());
                job.suspend();
                self.console.note("trine: the job is still idle; stopping it again");
                return Ok(None);
            }
            let seat = self.first_to_end();
            // The clock is read last, so that it shows a sleep that has ended the seat.
            let (hold, standing, now) = (seat.hold(), seat.standing(), BootClock.now());
            let tolerance = seat.outage_tolerance();
            // After Ctrl-Z, system sleep or a late grant, renewal has not had its usual time.
            let is_borrowed = seat.details().borrowed;
            let gap_max = if is_borrowed { 5 * SLEEP_MAX } else { hold.length() / 3 };
            if now.since(checked) > gap_max {
                resumed = Some(now);
            }
            checked = now;
            let was_paused = resumed.is_some_and(|resumed| {
                if is_borrowed {
                    hold.until() < resumed + BORROW_ENDING
                } else {
                    hold.start() + hold.length() / 3 < resumed
                }
            });
            let suspends = self.run.on_loss() == OnLoss::Suspend
                || was_paused
                || reason(&standing) == Some(Reason::SeatIdle);
            let pauses = self.run.on_loss() == OnLoss::Pause
                && !is_denied_a_lease(seat)
                && (may_return(&standing) || is_queued(seat));
            let deadlines = Deadlines::of(hold, tolerance, self.grace());
            // No renewal extends a borrowed seat, so its grace period follows its end.
            let stop_at = if suspends || pauses || is_borrowed {
                usable_until(seat)
            } else {
                deadlines.terminate
            };
            // A revoked job ends at once, because that frees its seat.
            let is_revoked = reason(&standing) == Some(Reason::SeatRevoked);
            if now >= stop_at || !standing.is_usable() || is_revoked {
                let failure = lost(&seat.grant().product, &standing);
                if suspends {
                    job.suspend();
                    self.console.note(match reason(&standing) {
                        Some(Reason::SeatIdle) => "trine: the idle job is stopped and its seat is freed; use it to continue".into(),
                        _ => format!("trine: {failure}; the job is suspended until it has a seat"),
                    });
                    return Ok(None);
                } else if pauses {
                    job.suspend();
                    self.console.note(format_args!(
                        "trine: {}; the job is paused until it has a seat, for {} at most",
                        failure.message(),
                        format_duration(self.run.pause_limit)
                    ));
                    return Ok(Some(failure));
                }
                // A refusal after an outage comes without notice; the job still gets its grace.
                let kill_at = kill_in_outage.unwrap_or(deadlines.kill).min(now + self.run.grace());
                job.run_until(kill_at);
                job.terminate(kill_at);
                self.console.note(format_args!(
                    "trine: {failure}; sending {} to the job",
                    supervisor::TERMINATION
                ));
                return Err(failure);
            }
            job.run_until(usable_until(seat));
            let is_late = |seat: &Seat| {
                Deadlines::of(seat.hold(), Duration::ZERO, self.grace()).terminate <= now
            };
            kill_in_outage = self
                .seats
                .iter()
                .any(is_late)
                .then(|| deadlines.kill.min(now + hold.length() / GRACE_DIVISOR));
            self.seats.iter().zip(&mut warned).for_each(|(seat, warned)| self.warn(seat, warned));
            // After the warning, because the scan of /proc can be slow.
            let (input, has_notice) = (self.input.take(), self.seats.iter().any(is_idle));
            self.input = has_notice.then(|| input.unwrap_or_else(|| job.observer.input()));
            let pause = stop_at.since(now).min(hold.length() / 10).min(SLEEP_MAX);
            let pause = next_sample.map_or(pause, |next| next.min(pause));
            let changed = changes.iter_mut().map(|changes| Box::pin(changes.changed()));
            let _ = timeout(pause, select_all(changed)).await;
        }
    }

    /// A lease that the site has extended does not lengthen the grace period.
    fn grace(&self) -> Duration {
        let is_borrowed = self.first_to_end().details().borrowed;
        self.run.grace().min(if is_borrowed {
            Duration::MAX
        } else {
            self.run.wish.ttl() / GRACE_DIVISOR
        })
    }

    fn is_still_idle(&self) -> bool {
        self.meter.as_ref().is_some_and(Meter::is_still_idle)
    }

    fn first_to_end(&self) -> &Seat {
        let end = |seat: &&Seat| (!is_lost(seat), usable_until(seat));
        self.seats.iter().min_by_key(end).expect("a running job has seats")
    }

    /// Reports the first of a series of failed renewals.
    fn warn(&self, seat: &Seat, warned: &mut bool) {
        let standing = seat.standing();
        if !*warned && is_idle(seat) {
            let left = usable_until(seat).since(BootClock.now()).as_secs_f64().ceil();
            self.console.note(format_args!(
                "trine: the job is idle; unless it is used, it is stopped in {left}s to free its seat of {}",
                seat.grant().product
            ));
        } else if let (Standing::AtRisk { why, .. }, false) = (&standing, *warned) {
            self.console.note(format_args!("trine: the seat was not renewed: {}", why.message));
            if !seat.outage_tolerance().is_zero() {
                self.console.note(format_args!(
                    "trine: the license of {} tolerates an outage of {}",
                    seat.grant().product,
                    format_duration(seat.outage_tolerance())
                ));
            }
        }
        *warned = matches!(standing, Standing::AtRisk { .. });
    }

    /// Frees the seats of an idle job, and takes new ones when it is needed. The job may hold
    /// unsaved work, so no limit applies.
    async fn sit_out(&mut self, job: &Control, pause: &Pause) -> Result<(), Failure> {
        pause.set(true);
        let input = self.input.take().unwrap_or_else(|| job.observer.input());
        self.give_up(until_stopped(job).await).await;
        let is_needed = pause.until_needed(|| input.has_arrived(), self.run.idle_retry).await;
        let taken = self.take(Moment::NEVER, OnLoss::Suspend, None).await;
        pause.set(false);
        let retry = (!is_needed).then_some(self.run.idle_retry);
        self.meter.iter_mut().for_each(|meter| meter.resume(retry));
        taken
    }

    /// Waits for a seat after an outage has paused the job. Otherwise ends the job as the outage
    /// would have, so it has its time to save although it has no seat.
    async fn wait_out(
        &mut self,
        job: &Control,
        pause: &Pause,
        outage: Failure,
    ) -> Result<(), Failure> {
        let (Self { run, console, .. }, grace) = (&*self, self.run.grace());
        let (console, limit) = (*console, BootClock.now() + run.pause_limit);
        let signalled = async {
            pause.until_terminated().await;
            job.run_until(BootClock.now() + grace);
            sleep(grace).await;
        };
        pause.set_outage(true);
        let regained = tokio::select! {
            regained = self.regain(job, limit, true) => Some(regained),
            () = signalled => None,
        };
        pause.set_outage(false);
        let why = match regained {
            Some(Ok(())) => return Ok(()),
            Some(Err(why)) => why,
            None => {
                job.terminate(BootClock.now());
                console.note("trine: the grace period is over; killing the job");
                return Err(outage);
            }
        };
        let kill_at = BootClock.now() + grace;
        job.terminate(kill_at);
        job.run_until(kill_at);
        console.note(format_args!(
            "trine: the pause is over: {}; sending {} to the job",
            why.message(),
            supervisor::TERMINATION
        ));
        let is_taken_away = [Reason::SeatRevoked, Reason::LeaseEnded].map(Reason::as_str);
        Err(if is_taken_away.contains(&why.reason()) { why } else { outage })
    }

    /// Waits for a usable seat until `limit`.
    async fn regain(
        &mut self,
        job: &Control,
        limit: Moment,
        is_outage: bool,
    ) -> Result<(), Failure> {
        // Even without time to wait, one renewal must tell whether the lease has ended.
        let first_answer = BootClock.now() + RETRY_INTERVAL;
        let limit = Arc::new(PauseLimit::new(limit));
        // Cluster time stops during an outage, so the old lease may still be renewed.
        loop {
            let (seat, now) = (self.first_to_end(), BootClock.now());
            let is_frozen = self.seats.iter().any(waits_for_freeze);
            limit.note(is_outage && is_frozen, now);
            match seat.standing() {
                _ if is_lost(seat) => break,
                standing if standing.is_usable() => return Ok(()),
                // Several products must be asked for together. After a restore, that request goes
                // before new programs only if it arrives during the freeze.
                _ if self.seats.len() > 1 && (is_queued(seat) || is_frozen) => break,
                standing
                    if now >= limit.end(now).max(first_answer) && !(is_outage && is_frozen) =>
                {
                    return Err(lost(&seat.grant().product, &standing));
                }
                _ => sleep(Duration::from_millis(50)).await,
            }
        }
        let is_taken_away =
            |seat: &&Seat| is_revoked(seat) || is_ended_on_purpose(seat) || is_denied_a_lease(seat);
        if let Some(seat) = self.seats.iter().find(is_taken_away).filter(|_| is_outage) {
            return Err(lost(&seat.grant().product, &seat.standing()));
        }
        let was_revoked = self.seats.iter().any(is_revoked);
        // After an outage, the program goes on with the features that it has read.
        let read =
            Vec::from_iter(self.seats.iter().filter(|_| is_outage).map(|it| it.grant().clone()));
        self.wish.in_use = read.iter().map(|it| (it.product.clone(), it.feature_map)).collect();
        self.give_up(until_stopped(job).await).await;
        if was_revoked {
            // The operator meant the seat for somebody else.
            sleep(RETRY_INTERVAL).await;
        }
        loop {
            self.take_again(&limit, is_outage).await?;
            let is_kept = |(old, new): (&Grant, &Seat)| {
                old.feature_text.is_empty() || old.feature_text == new.grant().feature_text
            };
            if read.iter().zip(&self.seats).all(is_kept) {
                return Ok(());
            }
            self.give_up(true).await;
            if BootClock.now() >= limit.end(BootClock.now()) {
                return Err(Failure::refused(
                    "FEATURE_MISSING",
                    "no free seat has the job's features",
                ));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Releases the seats of a suspended job: holding some while waiting could deadlock two jobs.
    async fn give_up(&mut self, is_stopped: bool) {
        let has_ended = |seat: &Seat| matches!(seat.standing(), Standing::Lost(Loss::Ended(_)));
        let (gone, kept): (Vec<_>, Vec<_>) =
            self.seats.drain(..).partition(|it| has_ended(it) || (!is_stopped && is_lost(it)));
        gone.into_iter().for_each(|seat| _ = seat.detach());
        self.release_all(kept).await;
    }

    /// Queues for new seats as a paused job. After an outage, a grant freeze moves the limit.
    async fn take_again(
        &mut self,
        limit: &Arc<PauseLimit>,
        is_outage: bool,
    ) -> Result<(), Failure> {
        let (now, on_loss) = (BootClock.now(), self.run.on_loss());
        let end = limit.end(now);
        if !is_outage || end <= now {
            return self.take(end, on_loss, Some(Arc::new(PauseLimit::new(end)))).await;
        }
        tokio::select! {
            biased;
            taken = self.take(Moment::NEVER, on_loss, Some(Arc::clone(limit))) => taken,
            () = limit.until_reached() => {
                Err(Failure::refused(Reason::WaitedInVain.as_str(), "no seat came free in time"))
            }
        }
    }

    /// Queues for new seats until `limit`.
    async fn take(
        &mut self,
        limit: Moment,
        on_loss: OnLoss,
        paused: Option<Arc<PauseLimit>>,
    ) -> Result<(), Failure> {
        let Self { run, connection, console, .. } = *self;
        let (mut wish, holder, name) = (self.wish.clone(), run.holder(), Name::default());
        wish.wait =
            Some(if limit == Moment::NEVER { Duration::MAX } else { limit.since(BootClock.now()) });
        wish.pause_limit = paused;
        wish.may_pass = Some(match on_loss {
            OnLoss::Suspend => {
                |failure| matches!(failure.exit(), Exit::Refused | Exit::Unreachable)
            }
            OnLoss::Pause | OnLoss::Terminate => super::is_temporary,
        });
        self.seats = acquire::take(connection, console, &wish, &holder, &name, pending()).await?;
        Ok(())
    }

    /// Releases the seats, or withdraws the request of a suspended job.
    pub(super) async fn release(mut self) {
        let is_ending = |seat: &Seat| {
            seat.details().borrowed && usable_until(seat) < BootClock.now() + BORROW_ENDING
        };
        let needs_settling =
            self.seats.is_empty() || self.seats.iter().any(|seat| is_lost(seat) || is_ending(seat));
        let held = self.seats.drain(..).filter(|seat| !is_lost(seat)).collect();
        self.release_all(held).await;
        if needs_settling {
            // Lets the seats' tasks end, which starts the withdrawal of their requests.
            tokio::task::yield_now().await;
            self.connection.client.settle(SETTLE_MAX).await;
        }
        if self.is_release_open
            && self.connection.client.owes_releases()
            && courier::start().is_ok()
        {
            self.console.note("trine: a background process releases it when the server is back");
        }
    }

    async fn release_all(&mut self, seats: Vec<Seat>) {
        let release = async |seat: Seat| {
            let token = seat.token();
            let is_open = !matches!(timeout(SETTLE_MAX, seat.release()).await, Ok(Ok(())));
            if is_open {
                self.console.note(format_args!(
                    "trine: the release of seat {token} was not confirmed; it expires with its TTL"
                ));
            }
            is_open
        };
        let open = join_all(seats.into_iter().map(release)).await;
        self.is_release_open |= open.contains(&true);
    }
}

/// Whether the job has obeyed the order to stop. A release must not overtake that.
async fn until_stopped(job: &Control) -> bool {
    let stopped = async {
        while !job.observer.is_stopped() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(STOP_MAX, stopped).await.is_ok()
}

fn is_lost(seat: &Seat) -> bool {
    matches!(seat.standing(), Standing::Lost(_)) || is_revoked(seat)
}

fn is_revoked(seat: &Seat) -> bool {
    reason(&seat.standing()) == Some(Reason::SeatRevoked)
}

fn is_ended_on_purpose(seat: &Seat) -> bool {
    matches!(seat.standing(), Standing::Lost(Loss::Ended(why)) if was_ended_on_purpose(&why))
}

/// Whether a borrow has just ended without an outage, and no lease has followed it.
fn is_denied_a_lease(seat: &Seat) -> bool {
    seat.details().borrowed
        && is_lost(seat)
        && BootClock.now() < usable_until(seat) + RETRY_INTERVAL
}

/// Whether nothing but an outage, or a lease that has expired in one, is in the seat's way.
fn may_return(standing: &Standing) -> bool {
    match standing {
        Standing::Held { .. } | Standing::Overdue { why: None } => true,
        Standing::AtRisk { why, .. }
        | Standing::Overdue { why: Some(why) }
        | Standing::Lost(Loss::Ended(why)) => {
            let has_ended = matches!(why.reason, Reason::LeaseEnded | Reason::NoSuchLease);
            why.reason.is_outage() || (has_ended && !was_ended_on_purpose(why))
        }
        Standing::Lost(_) => false,
    }
}

/// Whether the seat waits at a restored server that has no free seat.
fn is_queued(seat: &Seat) -> bool {
    !seat.details().borrowed && reason(&seat.standing()) == Some(Reason::NoSeatFree)
}

fn waits_for_freeze(seat: &Seat) -> bool {
    matches!(seat.standing(), Standing::Overdue { why: Some(why) } if why.reason == Reason::Restored)
}

fn is_idle(seat: &Seat) -> bool {
    reason(&seat.standing()) == Some(Reason::SeatIdle)
}

fn reason(standing: &Standing) -> Option<Reason> {
    match standing {
        Standing::AtRisk { why, .. }
        | Standing::Overdue { why: Some(why) }
        | Standing::Lost(Loss::Revoked(why) | Loss::Ended(why)) => Some(why.reason),
        _ => None,
    }
}

fn usable_until(seat: &Seat) -> Moment {
    match seat.standing() {
        Standing::AtRisk { until, why } if why.reason == Reason::SeatIdle => until,
        Standing::Overdue { why: Some(why) } if why.reason == Reason::SeatIdle => {
            Moment(Duration::ZERO)
        }
        _ => seat.hold().until() + seat.outage_tolerance(),
    }
}

/// Warns if the requested grace period does not fit into a lease.
pub(super) fn warn_of_short_ttl(run: &Run, seats: &[Seat], console: Console) {
    let granted = |seat: &Seat| {
        Duration::from_millis(seat.grant().deadline_ms.saturating_sub(seat.grant().at.stamp_ms))
    };
    let floating = seats.iter().filter(|seat| seat.grant().at.index > 0);
    let ttl = floating.map(granted).fold(run.wish.ttl(), Duration::min);
    let grace_max = ttl / GRACE_DIVISOR;
    let remedy =
        if ttl < run.wish.ttl() { "the site caps the TTL" } else { "raise --ttl for more" };
    if run.on_loss() != OnLoss::Suspend && run.grace.is_some_and(|grace| grace > grace_max) {
        console.note(format_args!(
            "trine: --grace is limited to {}, a quarter of the TTL; {remedy}",
            format_duration(grace_max)
        ));
    }
}

fn lost(product: &str, standing: &Standing) -> Failure {
    let late = format!("the seat of {product} could not be renewed in time");
    let why = match standing {
        Standing::Lost(Loss::Revoked(why) | Loss::Ended(why)) => why,
        Standing::AtRisk { why, .. } | Standing::Overdue { why: Some(why) } => match why.reason {
            Reason::SeatRevoked
            | Reason::LeaseEnded
            | Reason::NoSeatFree
            | Reason::LicenseExpired
            | Reason::LicenseGone
            | Reason::FeatureMissing
            | Reason::ContactOverdue
            | Reason::Deactivated
            | Reason::OtherMachine
            | Reason::LocalDamaged
            | Reason::UsagePeriodOver => why,
            reason => {
                return Failure::unreachable(reason.as_str(), format!("{late}: {}", why.message));
            }
        },
        _ => return Failure::unreachable("NO_ANSWER", late),
    };
    Failure::refused(why.reason.as_str(), format!("the seat of {product} is lost: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grace_period_fits_into_the_lease() {
        let at = |millis| Moment(Duration::from_millis(millis));
        let hold = Hold::counted(at(0), 0, 60_000);
        for (grace, terminate) in [(0, 54_000), (10, 48_200), (15, 43_200), (u64::MAX, 43_200)] {
            let expected = Deadlines { terminate: at(terminate), kill: at(58_200) };
            assert_eq!(Deadlines::of(hold, Duration::ZERO, Duration::from_secs(grace)), expected);
        }
    }
}

//! Ties the job to its seats: reports their status to `pause`, and replaces them during a pause.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use admin::connection::Connection;
use admin::terminal::Console;
use admin::world::World;
use common::dates::show_duration;
use common::failure::Failure;
use futures_util::future::{join_all, select_all};
use supervisor::desktop::Notice;
use supervisor::input::Input;
use supervisor::job::Control;
use supervisor::orphan::Courier;
use supervisor::systemd::Unit;
use tokio::time::{sleep, timeout};
use trine_client::clock::{BootClock, Clock};
use trine_client::{Grant, Loss, Reason, ReleaseNote, Seat, Standing, Verdict};

use crate::command::{OnLoss, Run};
use crate::driver::Driver;
use crate::ending::Warnings;
use crate::idle::{self, Meter};
use crate::pause::{BORROW_ENDING, Cause, Event, GRACE_DIVISOR, State};
use crate::request::{self, Name, SETTLE_MAX, Wish};
use crate::status::{self, is_idle, is_lost, lost, usable_until};
use crate::waiting::Waiting;
use crate::{courier, probe};

/// Timers do not count while the machine sleeps, so the clock is read at least this often.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// How often a paused job is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a paused job waits after a revocation, and after a grant with other features.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a paused job may take to stop. After that, its lost seats are left to expire.
const STOP_MAX: Duration = Duration::from_secs(5);

/// The job's seats, which are all replaced if the job is paused and one is lost.
pub(crate) struct Lease<'a> {
    run: &'a Run,
    connection: &'a Connection,
    console: Console,
    world: World,
    unit: &'a Unit,
    seats: Vec<Seat>,
    /// The leases that the supervisor would release.
    notes: Vec<ReleaseNote>,
    warnings: Warnings,
    /// What a new request asks for: of any alternatives, only the one that the job started with.
    wish: Wish,
    meter: Option<Meter>,
    /// Watched from the idle notice on, so that input just after the stop is not missed.
    input: Option<Input>,
    /// A release was not confirmed.
    is_release_open: bool,
}

impl<'a> Lease<'a> {
    pub(crate) fn new(
        run: &'a Run,
        connection: &'a Connection,
        (console, world): (Console, World),
        unit: &'a Unit,
        seats: Vec<Seat>,
    ) -> Self {
        let mut wish = run.wish.settled_on(&seats[0].grant().product);
        // A job that named no features goes on with those that it has read.
        let read = seats.iter().filter(|_| wish.features == 0).map(|it| it.grant().clone());
        wish.read = Some(read.collect());
        Self {
            run,
            connection,
            console,
            world,
            unit,
            seats,
            notes: Vec::new(),
            warnings: Warnings::default(),
            wish,
            meter: run.idle_cpu.map(Meter::new),
            input: None,
            is_release_open: false,
        }
    }

    /// Lets the job run only while it has a seat. Returns after ordering its termination.
    pub(crate) async fn enforce(&mut self, job: &Driver<'_>) -> Failure {
        loop {
            let loss = self.until_lost(job).await;
            let State::Paused(paused) = job.state() else {
                self.note_termination(&loss);
                return loss;
            };
            let unit = self.unit;
            let regained = tokio::select! {
                regained = self.pause(job, paused.cause, &loss) => regained,
                never = unit.excuse(false) => match never {},
            };
            if let Err(why) = regained {
                job.step(Event::Refused);
                self.note_termination(format_args!("the pause is over: {}", why.message()));
                return why;
            }
            job.step(Event::Regained);
            self.console.note("trine: a seat is held again; continuing the job");
        }
    }

    /// Reports the seats' status until the job is paused or ended, and returns the cause.
    async fn until_lost(&mut self, job: &Driver<'_>) -> Failure {
        let mut changes: Vec<_> = self.seats.iter().map(Seat::watch).collect();
        let mut warned = vec![false; self.seats.len()];
        let observer = &job.control.observer;
        loop {
            let next_sample = self.meter.as_mut().map(|it| it.report(observer, &self.seats));
            let (view, loss) = status::view(&self.seats);
            let event = if self.is_still_idle() {
                self.input = Some(observer.input());
                Event::StillIdle
            } else {
                Event::Seat(view)
            };
            let State::Running(running) = job.step(event) else { return loss };
            self.update_courier(job.control);
            if let Some(warning) = self.warnings.due(&self.seats, (self.world.wall)()) {
                self.console.note(format_args!("trine: {warning}"));
                self.notice().license_ends();
            }
            self.seats.iter().zip(&mut warned).for_each(|(seat, warned)| self.warn(seat, warned));
            // After the warning, because the scan of /proc can be slow.
            let (input, has_notice) = (self.input.take(), self.seats.iter().any(is_idle));
            self.input = has_notice.then(|| input.unwrap_or_else(|| observer.input()));
            let until_stop = running.stop_at.map(|at| at.since(BootClock.now()));
            let limits = [until_stop, next_sample, Some(view.hold.length() / 10)];
            let interval = limits.into_iter().flatten().fold(SLEEP_MAX, Duration::min);
            let changed = changes.iter_mut().map(|changes| Box::pin(changes.changed()));
            let _ = timeout(interval, select_all(changed)).await;
        }
    }

    fn update_courier(&mut self, job: &Control) {
        let notes: Vec<_> = self.seats.iter().flat_map(Seat::release_notes).collect();
        if notes != self.notes {
            let (arguments, variable) = (courier::arguments(), courier::variable(&notes));
            job.set_courier(Courier { arguments, variable });
            self.notes = notes;
        }
    }

    fn notice(&self) -> Notice {
        let name = Path::new(&self.run.command[0]).file_name().unwrap_or_default();
        Notice::new(name.display().to_string())
    }

    fn is_still_idle(&self) -> bool {
        self.meter.as_ref().is_some_and(Meter::is_still_idle)
    }

    fn note_termination(&self, why: impl std::fmt::Display) {
        let signal = supervisor::TERMINATION;
        self.console.note(format_args!("trine: {why}; sending {signal} to the job"));
    }

    fn note_pause(&self, cause: Cause, loss: &Failure) {
        let paused = format!("trine: {}; the job is paused until it has a seat", loss.message());
        self.console.note(match cause {
            Cause::Outage if let Some(limit) = self.run.pause_limit => {
                format!("{paused}, for {} at most", show_duration(limit))
            }
            Cause::Outage | Cause::Sleep | Cause::Suspend => paused,
            Cause::Idle if self.is_still_idle() => {
                "trine: the job is still idle; stopping it again".into()
            }
            Cause::Idle => {
                "trine: the idle job is stopped and its seat is freed; use it to continue".into()
            }
        });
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
            self.console.note(format_args!("trine: the seat was not renewed: {}", why.text()));
            if !seat.outage_tolerance().is_zero() {
                self.console.note(format_args!(
                    "trine: the license of {} tolerates an outage of {}",
                    seat.grant().product,
                    show_duration(seat.outage_tolerance())
                ));
            }
        }
        *warned = matches!(standing, Standing::AtRisk { .. });
    }

    /// Waits until the paused job has seats again. Fails at its limit, or if waiting cannot help.
    async fn pause(
        &mut self,
        job: &Driver<'_>,
        cause: Cause,
        loss: &Failure,
    ) -> Result<(), Failure> {
        let _excuse = probe::excuse();
        self.note_pause(cause, loss);
        self.wish.served = Some((self.seats.iter().map(Seat::served).collect(), self.world));
        let retry = if cause == Cause::Idle { self.until_needed(job).await } else { None };
        let waiting = Arc::new(Waiting::new(loss.clone()));
        let mut notice = self.notice();
        let until_limit = async {
            while job.wait(waiting.terms()) {
                notice.paused();
                sleep(POLL_INTERVAL).await;
            }
        };
        let regained = tokio::select! {
            biased;
            regained = self.regain(job.control, cause, &waiting) => regained,
            () = until_limit => Err(waiting.why()),
        };
        notice.close(regained.is_ok());
        self.meter.iter_mut().for_each(|meter| meter.resume(retry));
        regained
    }

    /// Frees the seats of an idle job, and waits for input or a signal. Returns `--idle-retry` if
    /// that time has passed instead.
    async fn until_needed(&mut self, job: &Driver<'_>) -> Option<Duration> {
        let signals = job.signal_count();
        let input = self.input.take().unwrap_or_else(|| job.control.observer.input());
        self.give_up(until_stopped(job.control).await).await;
        let is_needed = || input.has_arrived() || job.signal_count() > signals;
        let retry = self.run.idle_retry;
        (!idle::wait_for(is_needed, retry).await).then_some(retry)
    }

    async fn regain(
        &mut self,
        job: &Control,
        cause: Cause,
        waiting: &Arc<Waiting>,
    ) -> Result<(), Failure> {
        if cause == Cause::Idle {
            return self.take(cause, waiting).await;
        }
        if self.wish.features != 0 {
            self.seats.iter().for_each(Seat::accept_other_features);
        }
        if self.recovers(waiting).await {
            return Ok(());
        }
        if let Some(seat) = self.seats.iter().find(|it| is_lost(it) && cause != Cause::Suspend) {
            return Err(lost(&seat.grant().product, &seat.standing()));
        }
        let was_revoked = self.seats.iter().any(status::is_revoked);
        // A restore gives no precedence to a job whose seat the operator has revoked.
        let tokens = self.seats.iter().filter(|_| !was_revoked).map(|it| it.current_grant().token);
        self.wish.former_token = tokens.filter(|token| *token > 0).min().unwrap_or(0);
        // A pause that is short by its options still gets to ask once.
        waiting.stop_counting(STOP_MAX + SETTLE_MAX + RETRY_INTERVAL);
        self.give_up(until_stopped(job).await).await;
        if was_revoked {
            // The operator meant the seat for somebody else.
            sleep(RETRY_INTERVAL).await;
        }
        self.take(cause, waiting).await
    }

    /// Whether the present seats become usable again. Cluster time stops during an outage, so their
    /// leases may still be renewed. They may also move to another source.
    async fn recovers(&self, waiting: &Waiting) -> bool {
        loop {
            let seat = status::first_to_end(&self.seats);
            let (standing, is_frozen) =
                (seat.standing(), self.seats.iter().any(status::waits_for_freeze));
            if is_lost(seat) {
                return false;
            } else if standing.is_usable() {
                return true;
            }
            // Several products must be asked for together. After a restore, that request goes
            // before new programs only if it arrives during the freeze.
            let is_scattered =
                self.seats.len() > 1 && (self.seats.iter().any(status::is_refused) || is_frozen);
            // A stopped job reports no activity, so it would never get an idle seat back.
            if is_scattered || is_idle(seat) {
                return false;
            }
            waiting.note_freeze(is_frozen);
            let why = lost(&seat.grant().product, &standing);
            if status::is_refused(seat) && why.message() != waiting.why().message() {
                self.console.note(format_args!("trine: {}", why.message()));
            }
            waiting.failed(why, seat.verdict());
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Releases the seats of a paused job: holding some while waiting could deadlock two jobs.
    async fn give_up(&mut self, is_stopped: bool) {
        let has_ended = |seat: &Seat| matches!(seat.standing(), Standing::Lost(Loss::Ended(_)));
        let (gone, kept): (Vec<_>, Vec<_>) =
            self.seats.drain(..).partition(|it| has_ended(it) || (!is_stopped && is_lost(it)));
        gone.into_iter().for_each(|seat| _ = seat.detach());
        self.release_all(kept).await;
    }

    /// Queues for new seats.
    async fn take(&mut self, cause: Cause, waiting: &Arc<Waiting>) -> Result<(), Failure> {
        let Self { run, connection, console, .. } = *self;
        let (mut wish, holder, name) = (self.wish.clone(), run.holder(), Name::default());
        wish.wait = Some(Duration::MAX);
        // After a restore, an idle job has no claim to go before new ones.
        wish.waiting = (cause != Cause::Idle).then(|| Arc::clone(waiting));
        wish.outlasts = Some(if cause == Cause::Suspend { Verdict::End } else { Verdict::Lapse });
        loop {
            self.seats =
                request::take(connection, console, &wish, &holder, &name, pending()).await?;
            let is_kept = |(old, new): (&Grant, &Seat)| {
                old.feature_text.is_empty() || old.feature_text == new.grant().feature_text
            };
            if wish.read.iter().flatten().zip(&self.seats).all(is_kept) {
                return Ok(());
            }
            let reason = Reason::FeatureMissing.as_str();
            waiting.failed(
                Failure::refused(reason, "no free seat has the job's features"),
                Verdict::Lapse,
            );
            waiting.note_freeze(false);
            self.give_up(true).await;
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Releases the seats, or withdraws the request of a paused job.
    pub(crate) async fn release(mut self) {
        let is_ending = |seat: &Seat| {
            seat.details().borrowed && usable_until(seat) < BootClock.now() + BORROW_ENDING
        };
        let needs_settling = self.seats.is_empty()
            || self
                .seats
                .iter()
                .any(|it| is_lost(it) || !it.standing().is_usable() || is_ending(it));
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

/// Warns if the requested grace period does not fit into a lease.
pub(crate) fn warn_of_short_ttl(run: &Run, seats: &[Seat], console: Console) {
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
            show_duration(grace_max)
        ));
    }
}

//! `trine run`: runs a program while a seat is held.
//!
//! Two processes share the work. The wrapper, which the user started, holds the seat
//! and receives signals. Its child, the supervisor, starts the program and tracks the
//! job: the program and all its descendants. Each kills the job if the other dies.
//! On Windows, the supervisor is a thread.

use std::ffi::OsString;
use std::pin::pin;
use std::time::Duration;

use admin::call::Call;
use admin::connection::{self, Connection};
use admin::terminal::Console;
use clap::{Args, ValueEnum};
use common::dates::parse_short_duration;
use common::exit::Exit;
use common::failure::Failure;
use supervisor::job::{self, Control, Job, Program, Standby};
use supervisor::signals::{self, Signal, Signals};
use supervisor::systemd::Unit;
use supervisor::{Report, Status, orphan};
use trine_client::clock::{BootClock, Clock};
use trine_client::{Reason, Seat};
use trine_os::marker::Marker;

use crate::connect::connect_job;
use crate::driver::Driver;
use crate::lease::{self, Lease};
use crate::pause::Rules;
use crate::protected::{self, Decrypted, Encrypted};
use crate::request::{self, Name, Wish};
use crate::{courier, idle, probe};

const GRACE_DEFAULT: Duration = Duration::from_secs(10);

/// Hold a seat while a program runs
///
/// Acquires a seat, runs the program, renews the seat, and releases it when the
/// program ends. Several products are granted all or none.
///
/// Only a decision, such as a revocation, ends the job at once: the program and all its
/// descendants get SIGTERM, then SIGKILL. If the seat is lost in any other way, the job is paused,
/// and continues when it has a seat again. It waits for a server without a limit, and 72 hours
/// for a license that has ended. The job is killed if `trine` itself is killed.
///
/// The program's environment has TRINE_PRODUCT, TRINE_LICENSE, TRINE_TOKEN (the
/// seat number, which increases with every grant), TRINE_COUNT, TRINE_FEATURE_MAP,
/// TRINE_FEATURE_TEXT, TRINE_LICENSE_END, TRINE_LICENSEE, TRINE_FIELDS,
/// and TRINE_TRIAL, TRINE_OVERDRAFT and
/// TRINE_EMERGENCY (0 or 1). For further products, append _2, _3 and so on.
///
/// Signals are forwarded to the program, and a paused job runs briefly to handle them.
/// Ctrl-C, Ctrl-Z and nohup work as usual. A job that was stopped for longer than
/// the TTL continues once it has a seat again. Node-locked licenses and borrowed seats are used first. If a license ends or
/// a server stops, the job moves to any other source with the same features.
///
/// With --idle-cpu, the site's idle timeout applies. An idle job is stopped, not
/// ended. It continues with a new seat when input or a signal arrives for it.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine run cad-pro -- ./render scene.cad
  trine run cad-pro solver:8 -- ./solve --threads 8
  trine run cad-pro --wait 10m --no-seat-exit-code 75 -- ./nightly-build.sh
  trine run cad-pro --ttl 5m --grace 30s -- ./solver --save-on-term
  trine run cad-pro --pause-limit 12h -- ./solver
  trine run cad-pro --on-loss terminate -- ./solver
  trine run cad-pro --idle-cpu 2 -- ./editor
  trine run cad-pro --or cad-basic --project bridge -- ./editor
  trine run cad-pro --wait-descendants -- ./launcher
  trine run cad-pro --vendor-root vendor.root --protected -- ./solver.protected
  trine run cad-pro -- sh -c 'echo seat $TRINE_TOKEN'

The exit code is the program's, or 128 + signal; 3 or 4 when the seat was lost;
2, 3, 4 or 5 when no seat was acquired and the program did not run.")]
pub struct Run {
    #[command(flatten)]
    pub(crate) wish: Wish,
    /// Time between SIGTERM and SIGKILL; at most a quarter of the TTL when the seat is lost
    /// [default: 10s, and 10m for processes that outlive the program]
    #[arg(long, value_name = "TIME", value_parser = parse_short_duration)]
    pub(crate) grace: Option<Duration>,
    /// What to do with the job when its seat is lost [default: TRINE_ON_LOSS, else pause]
    #[arg(long, value_enum, value_name = "ACTION")]
    on_loss: Option<OnLoss>,
    /// End a job that has been paused for this long, not counting a grant freeze [default: none]
    #[arg(long, value_name = "TIME", value_parser = parse_short_duration)]
    pub(crate) pause_limit: Option<Duration>,
    /// Queue again even after a revocation: short for --on-loss suspend
    #[arg(long, conflicts_with = "on_loss")]
    reacquire: bool,
    /// Count the job as idle while it uses less than this percentage of one core
    #[arg(long, value_name = "PERCENT", value_parser = idle::parse_percent)]
    pub(crate) idle_cpu: Option<f64>,
    /// Continue a job that was stopped as idle after this long, to see whether it has work
    #[arg(long, value_name = "TIME", default_value = "30m", requires = "idle_cpu", value_parser = parse_short_duration)]
    pub(crate) idle_retry: Duration,
    /// Hold the seat until all descendants of the program have ended
    #[arg(long)]
    wait_descendants: bool,
    /// Exit with this code (0 to 255) if the program did not start because no seat was free
    /// or the cluster was unavailable
    #[arg(long, value_name = "CODE")]
    no_seat_exit_code: Option<u8>,
    /// The program is a file from `trine vendor protect`: decrypt it in memory and run it
    #[arg(long, conflicts_with = "alternatives")]
    protected: bool,
    #[arg(long, hide = true)]
    deliver_releases: bool,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLoss {
    /// Stop the job until it has a seat again, unless a decision has ended the seat
    Pause,
    /// Send SIGTERM, then SIGKILL
    Terminate,
    /// Stop the job whatever the cause; --wait, if given, limits the time
    Suspend,
}

impl Run {
    /// Runs the program under a seat, and returns its exit code.
    pub fn run(mut self, call: &Call) -> Result<Exit, Failure> {
        self.on_loss = self.chosen_on_loss()?;
        if self.deliver_releases {
            trine_os::process::drop_inheritance();
        }
        // The supervisor inherits this, so it outlasts the job even if this process is killed.
        let marker = Marker::unique();
        // A protected program must inherit a file that does not exist yet.
        let standby = (!self.deliver_releases && !self.protected).then(Standby::fork).flatten();
        let runtime = connection::runtime()?;
        let result = runtime.block_on(async {
            let Wish { pinned, products, alternatives, .. } = &self.wish;
            let connection = connect_job(call, pinned, products, alternatives, marker).await?;
            if self.deliver_releases {
                connection.client.deliver_releases(&courier::notes()).await;
                return Ok(Exit::Done);
            }
            let signals = Signals::block()?;
            let result = self.with_seat(standby, &connection, &signals, call).await;
            signals::unblock_interrupt();
            let is_read = trine_os::log::flush();
            match result {
                Ok(status) => {
                    if let Status::Signal(signal) = status {
                        signals::pass_on(signal);
                    }
                    Ok(exit_of(status))
                }
                Err(failure) if failure.reason() == "SIGNAL" => {
                    if is_read {
                        call.console.failure(&failure);
                    }
                    signals::pass_on(i32::from(failure.exit().code()) - 128);
                    Ok(failure.exit())
                }
                Err(failure) => Err(failure),
            }
        });
        // A background sync may be stuck in a name lookup.
        runtime.shutdown_background();
        result
    }

    fn chosen_on_loss(&self) -> Result<Option<OnLoss>, Failure> {
        let parse = |value: OsString| {
            OnLoss::from_str(&value.to_string_lossy(), true)
                .map_err(|_| Failure::usage("TRINE_ON_LOSS must be pause, terminate or suspend"))
        };
        match self.on_loss {
            _ if self.reacquire => Ok(Some(OnLoss::Suspend)),
            Some(chosen) => Ok(Some(chosen)),
            None => admin::context::environment("TRINE_ON_LOSS").map(parse).transpose(),
        }
    }

    pub(crate) fn on_loss(&self) -> OnLoss {
        self.on_loss.unwrap_or(OnLoss::Pause)
    }

    async fn with_seat(
        &self,
        standby: Option<Standby>,
        connection: &Connection,
        signals: &Signals,
        call: &Call,
    ) -> Result<Status, Failure> {
        let (console, unit) = (call.console, Unit::connect());
        let program = self.command[0].as_ref();
        let encrypted = if self.protected {
            Some(Encrypted::open(program, &self.wish.products[0].name)?)
        } else {
            protected::require_plain(program)?;
            None
        };
        let excuse = probe::excuse();
        let (holder, name) = (self.holder(), Name::default());
        let began = BootClock.now();
        let take = async {
            tokio::select! {
                () = orphan::until_released() => {}
                signal = signals.termination() => return Err(Failure::signalled(signal?, "canceled")),
            }
            request::take(connection, console, &self.wish, &holder, &name, signals.termination())
                .await
        };
        let seats = tokio::select! {
            seats = take => seats.map_err(|failure| self.no_seat(failure))?,
            never = unit.excuse(true) => match never {},
        };
        unit.has_waited(BootClock.now().since(began));
        lease::warn_of_short_ttl(self, &seats, console);
        for seat in &seats {
            request::notices(&seat.details()).for_each(|notice| console.progress(notice));
        }
        let started = self.start(standby, encrypted, connection, &seats, (signals, &unit)).await;
        drop(excuse);
        // The job shares standard error, and may fill it. Renewals must not wait for its reader.
        let console = console.queued();
        let mut lease = Lease::new(self, connection, (console, call.world), &unit, seats);
        let result = match started {
            Ok((mut job, control)) => {
                unit.relay();
                let result = self.follow(&mut job, &control, &mut lease, signals, console).await;
                job.finish(control).await;
                result
            }
            Err(failure) => Err(failure),
        };
        lease.release().await;
        result
    }

    async fn start(
        &self,
        standby: Option<Standby>,
        encrypted: Option<Encrypted>,
        connection: &Connection,
        seats: &[Seat],
        (signals, unit): (&Signals, &Unit),
    ) -> Result<(Job, Control), Failure> {
        let decrypted = match encrypted {
            Some(encrypted) => tokio::select! {
                decrypted = encrypted.decrypt(connection, &seats[0]) => Some(decrypted?),
                signal = signals.termination() => return Err(Failure::signalled(signal?, "canceled")),
            },
            None => None,
        };
        let executable =
            decrypted.as_ref().map_or_else(|| self.command[0].clone(), Decrypted::path);
        signals.discard_pending()?;
        let program = Program { executable: &executable, argv: &self.command };
        match standby {
            Some(standby) => standby.start(&program, seats, (signals, unit)),
            None => Job::start(&program, seats, (signals, unit)),
        }
    }

    /// Forwards signals and enforces the lease until the job is over.
    async fn follow(
        &self,
        job: &mut Job,
        control: &Control,
        lease: &mut Lease<'_>,
        signals: &Signals,
        console: Console,
    ) -> Result<Status, Failure> {
        let driver = Driver::new(control, self.rules(), console);
        let mut enforcing = pin!(lease.enforce(&driver));
        let (mut status, mut loss, mut cancelled_by) = (None, None, None);
        let (mut shutting_down, mut only_descendants) = (false, false);
        loop {
            tokio::select! {
                // A signal is handled before the exit that it caused.
                biased;
                received = signals.next() => {
                    let received = received?;
                    let signal = received.signal;
                    let terminates = signals.terminates(signal);
                    if signal == Signal::SIGCHLD {
                        supervisor::reap();
                    } else if terminates && only_descendants && (cancelled_by.is_none() || signal == Signal::SIGTERM) {
                        cancelled_by = Some(signal);
                        driver.clean_up(self.grace);
                    } else {
                        // A program may survive the others, as a prompt survives Ctrl-C.
                        shutting_down |= terminates && signal == Signal::SIGTERM;
                        driver.forward(received, signals.is_urgent(signal));
                    }
                }
                report = job.report() => match report? {
                    Report::Starting => control.start(),
                    Report::CannotStart { errno } => {
                        return Err(job::cannot_start(&self.command[0], errno));
                    }
                    Report::Exited { wait_status, has_descendants } => {
                        let exited = *status.insert(Status::of(wait_status));
                        if !has_descendants || loss.is_some() {
                            continue;
                        }
                        if shutting_down || exited.is_by_signal() || (driver.is_paused() && !self.wait_descendants) {
                            driver.clean_up(self.grace);
                        } else if self.wait_descendants {
                            only_descendants = true;
                        } else {
                            control.detach();
                            console.note("trine: the program left processes running without a seat; use --wait-descendants to hold the seat for them");
                        }
                    }
                    Report::GraceOver => {
                        console.note("trine: the grace period is over; killing the job");
                    }
                    Report::Done => break,
                },
                failure = &mut enforcing, if loss.is_none() => loss = Some(failure),
            }
        }
        match (loss, cancelled_by) {
            (Some(failure), _) => Err(failure),
            (None, Some(signal)) => Ok(Status::Signal(signal as i32)),
            (None, None) => status.ok_or_else(|| Failure::failed("the program has no exit status")),
        }
    }

    /// Applies `--no-seat-exit-code` to failures that a later attempt may not meet.
    fn no_seat(&self, failure: Failure) -> Failure {
        match self.no_seat_exit_code {
            Some(code) if is_temporary(&failure) => failure.with_exit(Exit::Program(code)),
            _ => failure,
        }
    }

    fn rules(&self) -> Rules {
        Rules {
            on_loss: self.on_loss(),
            grace: self.grace.unwrap_or(GRACE_DEFAULT),
            ttl: self.wish.ttl(),
            pause_limit: self.pause_limit,
            wait: self.wish.wait,
        }
    }

    /// `--holder`, or `user@host: program` cut to the protocol's limit.
    pub(crate) fn holder(&self) -> String {
        self.wish.holder.clone().unwrap_or_else(|| {
            let mut holder =
                format!("{}: {}", request::default_holder(), self.command[0].display());
            holder.truncate(holder.floor_char_boundary(128));
            holder
        })
    }
}

/// Whether all seats are taken or the cluster is unavailable.
pub(crate) fn is_temporary(failure: &Failure) -> bool {
    let is_busy = [
        Reason::NoSeatFree,
        Reason::WaitedInVain,
        Reason::SeatsReserved,
        Reason::PolicyMaximum,
        Reason::QueueFull,
        Reason::TooManySeats,
        Reason::StationHolds,
        Reason::LedgerFull,
    ]
    .iter()
    .any(|reason| reason.as_str() == failure.reason());
    is_busy || request::is_outage(failure)
}

fn exit_of(status: Status) -> Exit {
    match status {
        // Exit codes have 32 bits on Windows.
        Status::Code(code) => {
            Exit::Program(code.try_into().unwrap_or_else(|_| std::process::exit(code)))
        }
        Status::Signal(signal) => Exit::of_signal(signal),
    }
}

//! The wrapper's handle on the job: starts the supervisor and exchanges messages with it.

use std::cell::Cell;
use std::io::{self, PipeWriter};
use std::os::fd::AsRawFd;
use std::process::Child;
use std::time::Duration;

use common::failure::Failure;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use trine_client::Seat;
use trine_client::clock::{BootClock, Clock, Moment};

use super::observer::Observer;
use super::protocol::{self, Order, Receiver, SUPERVISE, Setup};
use super::signals::Signals;
use super::tree;
pub use crate::program::{Program, cannot_start};
use crate::program::{Report, environment, first_deadline};

pub struct Job {
    supervisor: Child,
    reports: Receiver,
    done: bool,
}

/// Sends orders to the supervisor. Dropping it kills the job.
pub struct Control {
    orders: PipeWriter,
    run_until: Cell<Moment>,
    pub observer: Observer,
}

impl Job {
    pub fn start(
        program: &Program,
        seats: &[Seat],
        signals: &Signals,
    ) -> Result<(Self, Control), Failure> {
        Self::spawn(program, seats, signals)
            .map_err(|error| Failure::failed(format!("cannot start the job's supervisor: {error}")))
    }

    fn spawn(program: &Program, seats: &[Seat], signals: &Signals) -> io::Result<(Self, Control)> {
        prctl::set_child_subreaper(true)?;
        let unrelated = if tree::reap() { tree::descendants() } else { Vec::new() };
        let (their_orders, orders) = io::pipe()?;
        let (reports, their_reports) = io::pipe()?;
        fcntl(&their_orders, FcntlArg::F_SETFD(FdFlag::empty()))?;
        fcntl(&their_reports, FcntlArg::F_SETFD(FdFlag::empty()))?;
        let reports = Receiver::new(reports)?;
        let run_until = first_deadline(seats);
        let setup = Setup {
            orders: their_orders.as_raw_fd(),
            reports: their_reports.as_raw_fd(),
            run_until: run_until.0,
            unblock: signals.newly_blocked.clone(),
        };
        let supervisor = setup
            .command(SUPERVISE)?
            .arg(program.executable)
            .args(program.argv)
            .envs(environment(seats))
            .spawn()?;
        let observer =
            Observer { supervisor: Pid::from_raw(supervisor.id().cast_signed()), unrelated };
        let control = Control { orders, run_until: Cell::new(run_until), observer };
        Ok((Self { supervisor, reports, done: false }, control))
    }

    /// The supervisor's next report. Cancel safe.
    pub async fn report(&mut self) -> Result<Report, Failure> {
        let report = self.reports.next().await;
        self.done |= matches!(report, Some(Report::Done));
        report.ok_or_else(|| Failure::failed("the job's supervisor died, so the job was killed"))
    }

    /// Kills what is left of the job, unless it was detached, and waits until it is gone.
    pub async fn finish(mut self, control: Control) {
        let Control { orders, observer: Observer { unrelated, .. }, .. } = control;
        drop(orders);
        while !self.done && self.report().await.is_ok() {}
        // It may have been reaped already.
        let _ = self.supervisor.wait();
        // The processes of a supervisor that died are our children now.
        while !self.done && tree::signal(tree::descendants_except(&unrelated), Signal::SIGKILL) > 0
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
            tree::reap();
        }
    }
}

impl Control {
    /// Answers [`Report::Starting`].
    pub fn start(&self) {
        protocol::send(&self.orders, &Order::Start);
    }

    /// Lets the job run until `until`, and keeps it stopped afterwards.
    pub fn run_until(&self, until: Moment) {
        if self.run_until.replace(until) != until {
            protocol::send(&self.orders, &Order::RunUntil(until.0));
        }
    }

    pub fn suspend(&self) {
        self.run_until(Moment(Duration::ZERO));
    }

    pub fn is_suspended(&self) -> bool {
        BootClock.now() >= self.run_until.get()
    }

    pub fn forward(&self, signal: Signal, from_terminal: bool) {
        protocol::send(&self.orders, &Order::Forward { signal: signal as i32, from_terminal });
    }

    pub fn terminate(&self, kill_at: Moment) {
        protocol::send(&self.orders, &Order::Terminate { kill_at: kill_at.0 });
    }

    pub fn detach(&self) {
        protocol::send(&self.orders, &Order::Detach);
    }
}

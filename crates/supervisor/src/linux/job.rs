//! The wrapper's handle on the job: starts the supervisor and exchanges messages with it.

use std::cell::Cell;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsRawFd;
use std::time::Duration;

use common::failure::Failure;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use trine_client::Seat;
use trine_client::clock::{BootClock, Clock, Moment};

use super::observer::Observer;
use super::orphan::Courier;
use super::protocol::{self, Environment, Launch, Order, Receiver, SUPERVISE, Setup};
use super::signals::{Delivery, Signals};
use super::spawn::Child;
use super::supervisor::run_role;
use super::systemd::Unit;
use super::tree;
pub use crate::program::{Program, cannot_start};
use crate::program::{Report, environment, first_deadline};

pub struct Job {
    supervisor: Pid,
    reports: Receiver,
    done: bool,
}

/// Sends orders to the supervisor. Dropping it kills the job.
pub struct Control {
    orders: PipeWriter,
    run_until: Cell<Moment>,
    pub observer: Observer,
}

/// A supervisor that waits for its job. Dropping it ends that process.
pub struct Standby {
    pid: Pid,
    /// `None` once the job has them.
    pipes: Option<(PipeWriter, PipeReader)>,
    had_children: bool,
}

impl Standby {
    /// Call this before a runtime is built or a file is opened. Its job inherits no later file.
    /// After a failure, [`Job::start`] tries again and reports the cause.
    pub fn fork() -> Option<Self> {
        Self::spawn(true).ok()
    }

    fn spawn(forks: bool) -> io::Result<Self> {
        let had_children = tree::reap();
        let (their_orders, orders) = io::pipe()?;
        let (reports, their_reports) = io::pipe()?;
        fcntl(&their_orders, FcntlArg::F_SETFD(FdFlag::empty()))?;
        fcntl(&their_reports, FcntlArg::F_SETFD(FdFlag::empty()))?;
        let setup = Setup { orders: their_orders.as_raw_fd(), reports: their_reports.as_raw_fd() };
        let child = Child { role: SUPERVISE, setup, arguments: &[], has_own_group: false };
        let own_ends = [orders.as_raw_fd(), reports.as_raw_fd()];
        let pid = if forks { child.fork(&own_ends, run_role) } else { child.execute() }?;
        Ok(Self { pid, pipes: Some((orders, reports)), had_children })
    }

    pub fn start(
        mut self,
        program: &Program,
        seats: &[Seat],
        (signals, unit): (&Signals, &Unit),
    ) -> Result<(Job, Control), Failure> {
        prctl::set_child_subreaper(true).map_err(|errno| no_supervisor(errno.into()))?;
        let supervisor = self.pid;
        let unrelated =
            if self.had_children { tree::descendants_except(&[supervisor]) } else { Vec::new() };
        let (orders, reports) = self.pipes.take().expect("only this method takes them");
        let reports = Receiver::new(reports).map_err(no_supervisor)?;
        let run_until = first_deadline(seats);
        let launch = Launch {
            program: [&[program.executable.to_owned()], program.argv].concat(),
            run_until: run_until.0,
            environment: Environment {
                variables: environment(seats).chain(unit.variable()).collect(),
                wrapper: std::process::id(),
                unblock: signals.newly_blocked.clone(),
            },
        };
        protocol::send(&orders, &launch);
        let observer = Observer { supervisor, unrelated };
        let control = Control { orders, run_until: Cell::new(run_until), observer };
        Ok((Job { supervisor, reports, done: false }, control))
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        if self.pipes.take().is_some() {
            // A container's first process may never reap an orphan.
            let _ = waitpid(self.pid, None);
        }
    }
}

fn no_supervisor(error: io::Error) -> Failure {
    Failure::failed(format!("cannot start the job's supervisor: {error}"))
}

impl Job {
    pub fn start(
        program: &Program,
        seats: &[Seat],
        inherited: (&Signals, &Unit),
    ) -> Result<(Self, Control), Failure> {
        Standby::spawn(false).map_err(no_supervisor)?.start(program, seats, inherited)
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
        protocol::send(&orders, &Order::Courier(None));
        drop(orders);
        while !self.done && self.report().await.is_ok() {}
        // It may have been reaped already.
        let _ = waitpid(self.supervisor, None);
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

    /// When the job is stopped.
    pub fn deadline(&self) -> Moment {
        self.run_until.get()
    }

    pub fn suspend(&self) {
        self.run_until(Moment(Duration::ZERO));
    }

    pub fn is_suspended(&self) -> bool {
        BootClock.now() >= self.deadline()
    }

    /// Forwards a signal, unless the program got it from the same sender.
    pub fn forward(&self, Delivery { signal, sender, from_terminal, .. }: Delivery) {
        let order = Order::Forward { signal: signal as i32, sender, from_terminal };
        protocol::send(&self.orders, &order);
    }

    /// Terminates the processes that the program has left.
    pub fn clean_up(&self, limit: Option<Duration>) {
        protocol::send(&self.orders, &Order::CleanUp { limit });
    }

    /// Has the supervisor release the seats if this process is killed.
    pub fn set_courier(&self, courier: Courier) {
        protocol::send(&self.orders, &Order::Courier(Some(courier)));
    }

    pub fn terminate(&self, kill_at: Moment) {
        protocol::send(&self.orders, &Order::Terminate { kill_at: kill_at.0 });
    }

    pub fn detach(&self) {
        protocol::send(&self.orders, &Order::Detach);
    }
}

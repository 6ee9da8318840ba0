//! Starts the job, and enforces its deadlines on a thread that does no network or console IO.

use std::cell::Cell;
use std::ffi::CStr;
use std::io;
use std::os::windows::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use common::failure::Failure;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use trine_client::Seat;
use trine_client::clock::{BootClock, Clock, Moment};
use trine_os::console;
use trine_os::job::{self, Suspended};
use trine_os::notice::Notice;

use super::input::{Input, terminal_read_at};
use super::orphan::Courier;
use super::signals::{Delivery, Signal, Signals};
use super::systemd::Unit;
pub use crate::program::{Program, cannot_start};
use crate::program::{Report, environment, first_deadline};

/// The first argument of the program's parent.
const EXEC: &str = "__exec";
/// That process exits with this plus an error number if the program cannot start.
const CANNOT_START: i32 = 0xE054_0000_u32.cast_signed();
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A shorter pause, as after sleep, gets no notice.
const NOTICE_AFTER: Duration = Duration::from_secs(3);
const PAUSED: &CStr = c"Your program is paused until it has a license seat again. \
    It then continues by itself.\n\nIf you end it now, unsaved work is lost.";

/// Runs the program's parent. It leads a process group, so that Ctrl-Break can be sent to the job
/// alone. The leader of a new group ignores Ctrl-C, so it cannot be the program itself.
pub fn internal_main() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    arguments.next().filter(|role| role == EXEC)?;
    job::leave_console_events_to_children();
    std::process::exit(match run_program(Command::new(arguments.next()?).args(arguments)) {
        Ok(status) => status.code().unwrap_or(1),
        // ERROR_FILE_NOT_FOUND or ERROR_INVALID_PARAMETER, if the standard library has refused it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => CANNOT_START | 2,
        Err(error) => CANNOT_START | (error.raw_os_error().unwrap_or(87) & 0xffff),
    })
}

/// If this process is killed, the wrapper takes that for the program's end. So it must end too.
fn run_program(command: &mut Command) -> io::Result<ExitStatus> {
    let nested = Arc::new(job::Job::with_breakaway()?);
    let mut program = command.creation_flags(job::Job::SUSPENDED).spawn()?;
    nested.start(program.id())?;
    console::leave_for_windows_of(&nested, std::process::id())?;
    program.wait().inspect(|_| nested.detach())
}

pub struct Job(UnboundedReceiver<Report>);

pub struct Control {
    orders: mpsc::Sender<Order>,
    run_until: Cell<Moment>,
    pub observer: Observer,
}

#[derive(Clone)]
pub struct Observer {
    job: Arc<job::Job>,
    is_stopped: Arc<AtomicBool>,
}

enum Order {
    RunUntil(Moment),
    Terminate(Moment),
    Detach,
}

/// A thread needs no preparation.
pub struct Standby(());

impl Standby {
    pub fn fork() -> Option<Self> {
        Some(Self(()))
    }

    pub fn start(
        self,
        program: &Program,
        seats: &[Seat],
        inherited: (&Signals, &Unit),
    ) -> Result<(Job, Control), Failure> {
        Job::start(program, seats, inherited)
    }
}

impl Job {
    pub fn start(
        program: &Program,
        seats: &[Seat],
        _: (&Signals, &Unit),
    ) -> Result<(Self, Control), Failure> {
        Self::spawn(program, seats)
            .map_err(|error| Failure::failed(format!("cannot start the job: {error}")))
    }

    fn spawn(program: &Program, seats: &[Seat]) -> io::Result<(Self, Control)> {
        let observer = Observer { job: job::Job::new()?.into(), is_stopped: Arc::default() };
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(EXEC).arg(program.executable).args(&program.argv[1..]).envs(environment(seats));
        if console::is_own() {
            // Electron would attach itself to the console, which could then end it.
            command.env("ELECTRON_NO_ATTACH_CONSOLE", "1");
        }
        let child = command.creation_flags(job::Job::SUSPENDED_GROUP).spawn()?;
        observer.job.start(child.id())?;
        console::leave_for_windows_of(&observer.job, child.id())?;
        let ((orders, received), (sender, reports)) = (mpsc::channel(), unbounded_channel());
        let (supervised, run_until) = (observer.clone(), first_deadline(seats));
        std::thread::Builder::new().spawn(move || {
            supervise(&supervised, child, run_until, &received, |report| _ = sender.send(report));
        })?;
        Ok((Self(reports), Control { orders, run_until: run_until.into(), observer }))
    }

    pub async fn report(&mut self) -> Result<Report, Failure> {
        Ok(self.0.recv().await.unwrap_or(Report::Done))
    }

    pub async fn finish(mut self, control: Control) {
        drop(control);
        while self.0.recv().await.is_some() {}
        console::return_to_prompt();
    }
}

fn supervise(
    Observer { job, is_stopped }: &Observer,
    mut child: Child,
    mut run_until: Moment,
    orders: &mpsc::Receiver<Order>,
    report: impl Fn(Report),
) {
    let (mut kill_at, mut suspended) = (Moment::NEVER, Suspended::default());
    let (leader, mut has_exited, mut in_grace) = (child.id(), false, false);
    let has_descendants = || job.processes().iter().any(|id| *id != leader);
    let (mut notice, mut paused_since) = (Notice::default(), None);
    report(Report::Starting);
    while !has_exited || has_descendants() {
        match orders.recv_timeout(POLL_INTERVAL) {
            Ok(Order::RunUntil(until)) => run_until = until,
            Ok(Order::Terminate(at)) => {
                if kill_at == Moment::NEVER && BootClock.now() < at {
                    // The console may be blocked by a selection.
                    let job = job.clone();
                    in_grace = std::thread::Builder::new()
                        .spawn(move || job.ask_to_end(Some(leader)))
                        .is_ok();
                }
                kill_at = kill_at.min(at);
            }
            Ok(Order::Detach) => return job.detach(),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                job.kill();
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        let now = BootClock.now();
        if now >= kill_at {
            job.kill();
            if std::mem::take(&mut in_grace) {
                report(Report::GraceOver);
            }
        } else if now >= run_until {
            is_stopped.store(job.suspend(&mut suspended), Ordering::SeqCst);
            if now >= *paused_since.get_or_insert(now) + NOTICE_AFTER && console::has_left() {
                notice.show(PAUSED);
            }
        } else {
            is_stopped.store(false, Ordering::SeqCst);
            suspended = Suspended::default();
            paused_since = None;
            notice.hide();
        }
        if !has_exited && let Some(ended) = child.try_wait().transpose() {
            let code = ended.ok().and_then(|status| status.code()).unwrap_or(1);
            if console::has_ended_only_launcher(job, code) {
                continue;
            }
            has_exited = true;
            report(match code {
                code if code & !0xffff == CANNOT_START => {
                    Report::CannotStart { errno: code & 0xffff }
                }
                code => Report::Exited { wait_status: code, has_descendants: has_descendants() },
            });
        }
    }
}

impl Control {
    /// The program does not wait for this on Windows.
    pub fn start(&self) {}

    pub fn run_until(&self, until: Moment) {
        self.run_until.set(until);
        let _ = self.orders.send(Order::RunUntil(until));
    }

    pub fn deadline(&self) -> Moment {
        self.run_until.get()
    }

    pub fn suspend(&self) {
        self.run_until(Moment(Duration::ZERO));
    }

    pub fn is_suspended(&self) -> bool {
        BootClock.now() >= self.deadline()
    }

    /// The console has sent it to the job already, except to programs that have only windows.
    pub fn forward(&self, Delivery { signal }: Delivery) {
        if signal == Signal::SIGTERM {
            self.observer.job.ask_to_end(None);
        }
    }

    pub fn set_courier(&self, _courier: Courier) {}

    pub fn clean_up(&self, limit: Option<Duration>) {
        self.terminate(BootClock.now() + limit.unwrap_or(Duration::from_mins(10)));
    }

    pub fn terminate(&self, kill_at: Moment) {
        let _ = self.orders.send(Order::Terminate(kill_at));
    }

    pub fn detach(&self) {
        let _ = self.orders.send(Order::Detach);
    }
}

impl Observer {
    pub fn cpu_time(&self) -> Duration {
        self.job.cpu_time()
    }

    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }

    pub fn input(&self) -> Input {
        Input(terminal_read_at())
    }
}

//! The supervisor process: the parent of the program and the subreaper of the job.
//!
//! It runs in a process group of its own and does no network or terminal IO, so it meets its
//! deadlines while the wrapper is stopped, blocked or dead.

use std::error::Error;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, PipeWriter};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use admin::connection;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::{Pid, close, getpgid};
use procfs::process::Process;
use rustix::process::{WaitOptions, wait};
use trine_client::clock::{BootClock, Clock, Moment};

use super::leftovers::Leftovers;
use super::orphan::{self, Courier};
use super::protocol::{
    self, EXEC, Environment, Launch, Order, PROCESS_NAME, Receiver, SUPERVISE, Setup,
};
use super::relay::{Reach, Recipient, Relay, Task};
use super::session::{self, Session};
use super::signals::{Signals, TERMINATING, bit};
use super::spawn::{Child, rename};
use super::systemd;
use super::tree::{self, Echoes, Stopped};
use super::witness::Witness;
use crate::Report;

/// Timers do not count while the machine sleeps, so the clock is read at least this often.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// How often SIGKILL is repeated, for processes that were forked during a scan, and SIGCONT.
const REPEAT_INTERVAL: Duration = Duration::from_millis(50);
/// How long after a pause a process that stops itself is taken to react to that pause.
const ECHO_MAX: Duration = Duration::from_secs(10);

/// Runs the internal role that the first argument names. `None` for any other command line.
pub fn internal_main() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let first = arguments.next()?;
    let role = first.to_str().filter(|it| [SUPERVISE, EXEC].contains(it))?;
    let setup = serde_json::from_str(arguments.next()?.to_str()?).ok()?;
    Some(run_role(role, &setup, &arguments.collect::<Vec<_>>()).into())
}

/// Returns the exit code.
pub(super) fn run_role(role: &str, setup: &Setup, arguments: &[OsString]) -> u8 {
    let result = if role == EXEC { exec(setup, arguments) } else { supervise(setup) };
    let result = result.inspect_err(|error| eprintln!("trine: {PROCESS_NAME}: {error}"));
    (result.is_err() || role == EXEC).into()
}

fn supervise(setup: &Setup) -> Result<(), Box<dyn Error>> {
    prctl::set_child_subreaper(true)?;
    connection::runtime()?.block_on(async {
        let signals = Signals::block()?;
        let stat = Process::myself()?.stat()?;
        let witness = Witness::start(&stat);
        rename(&stat, PROCESS_NAME);
        let mut orders = Receiver::new(File::open(path_of(setup.orders))?)?;
        let reports = File::options().write(true).open(path_of(setup.reports))?;
        close(setup.orders)?;
        // The wrapper may end without a seat.
        let Some(launch) = orders.next::<Launch>().await else { return Ok(()) };
        let (their_start, start) = io::pipe()?;
        fcntl(&their_start, FcntlArg::F_SETFD(FdFlag::empty()))?;
        let has_terminal = File::open("/dev/tty").is_ok();
        let child = Child {
            role: EXEC,
            setup: Setup { orders: their_start.as_raw_fd(), reports: setup.reports },
            arguments: &launch.program,
            // On a terminal the program shares the wrapper's process group, for job control.
            // Elsewhere it gets its own, so that its own signal to its group spares the wrapper.
            has_own_group: !has_terminal,
        };
        let program = child.fork(&[start.as_raw_fd()], run_role)?;
        drop(their_start);
        let supervisor = Supervisor {
            program: Some(program),
            died_by: None,
            ignored: signals.ignored,
            start,
            environment: Some(launch.environment),
            session: Session::leave_group(has_terminal)?,
            relay: Relay::default(),
            leftovers: Leftovers::new(),
            is_stopped_by_manager: false,
            echoes: Default::default(),
            continued_at: Moment::NEVER,
            courier: None,
            reports,
            run_until: Moment(launch.run_until),
            kill_at: Moment::NEVER,
            suspended: false,
            stopped: None,
            in_grace: false,
        };
        supervisor.run(orders, &signals, witness).await
    })
}

/// Becomes the program.
fn exec(setup: &Setup, program: &[OsString]) -> Result<(), Box<dyn Error>> {
    let [executable, name, arguments @ ..] = program else {
        return Err("no program is given".into());
    };
    // In case the wrapper and the supervisor are killed together.
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    let reports = File::options().write(true).open(path_of(setup.reports))?;
    close(setup.reports)?;
    protocol::send(&reports, &Report::Starting);
    // Waits for `Order::Start`.
    let mut line = String::new();
    BufReader::new(File::open(path_of(setup.orders))?).read_line(&mut line)?;
    let Environment { variables, unblock, wrapper } = serde_json::from_str(&line)?;
    close(setup.orders)?;
    let unblock = unblock.iter().map(|signal| Signal::try_from(*signal));
    unblock.collect::<Result<SigSet, _>>()?.thread_unblock()?;
    let mut command = Command::new(executable);
    systemd::take_over(wrapper, &mut command);
    let error = command.arg0(name).args(arguments).envs(variables).exec();
    protocol::send(&reports, &Report::CannotStart { errno: error.raw_os_error().ok_or(error)? });
    Ok(())
}

/// Opening this path gives an owned, close-on-exec copy of an inherited pipe.
fn path_of(fd: RawFd) -> String {
    format!("/proc/self/fd/{fd}")
}

struct Supervisor {
    /// `None` once it has been reaped.
    program: Option<Pid>,
    /// The signal that has ended it.
    died_by: Option<i32>,
    /// The signals that were ignored at the start, as under `nohup`.
    ignored: u64,
    start: PipeWriter,
    /// `None` once the program may start.
    environment: Option<Environment>,
    session: Session,
    relay: Relay,
    leftovers: Leftovers,
    /// A service manager has sent SIGTERM to every process. It has its own timer for SIGKILL.
    is_stopped_by_manager: bool,
    echoes: Echoes,
    continued_at: Moment,
    courier: Option<Courier>,
    reports: File,
    run_until: Moment,
    kill_at: Moment,
    suspended: bool,
    stopped: Option<Stopped>,
    in_grace: bool,
}

impl Supervisor {
    async fn run(
        mut self,
        mut orders: Receiver,
        signals: &Signals,
        mut witness: Witness,
    ) -> Result<(), Box<dyn Error>> {
        let (mut wrapper_lives, mut announcement) = (true, None);
        while self.reap() {
            self.session.check(self.program);
            let next_check = self.enforce().min(self.relay.next_due());
            tokio::select! {
                biased;
                // SIGCHLD also arrives when a shell continues a program that must stay stopped.
                received = signals.next() => {
                    let received = received?;
                    self.note(Recipient::Supervisor, received.signal, received.sender);
                }
                (signal, sender) = witness.next() => self.note(Recipient::Witness, signal, sender),
                order = orders.next(), if wrapper_lives => match order {
                    Some(Order::Detach) => {
                        self.courier = None;
                        break;
                    }
                    Some(order) => self.obey(order)?,
                    None => {
                        wrapper_lives = false;
                        announcement = self.courier.as_ref().and_then(|_| orphan::announce());
                        self.kill_at = BootClock.now();
                    }
                },
                () = tokio::time::sleep(next_check.since(BootClock.now())) => {
                    self.relay_due(signals, &mut witness);
                }
            }
        }
        protocol::send(&self.reports, &Report::Done);
        // The wrapper may have been killed together with its job. Otherwise it calls off the courier.
        while self.courier.is_some()
            && let Some(order) = orders.next().await
        {
            if let Order::Courier(courier) = order {
                self.courier = courier;
            }
        }
        if let Some(courier) = self.courier {
            let _announcement = announcement.or_else(orphan::announce);
            courier.run().await;
        }
        Ok(())
    }

    /// Carries out the tasks that are due.
    fn relay_due(&mut self, signals: &Signals, witness: &mut Witness) {
        self.relay.expire_copies(BootClock.now(), session::is_wrapper_idle);
        while self.relay.is_due(BootClock.now(), tree::is_running, || witness.is_running()) {
            while let Some(received) = signals.try_next() {
                self.note(Recipient::Supervisor, received.signal, received.sender);
            }
            while let Some((signal, sender)) = witness.try_next() {
                self.note(Recipient::Witness, signal, sender);
            }
            let Some((task, reach)) = self.relay.take() else { break };
            let is_by_executable = reach == Reach::Job && witness.has_missed_cat(task.signal());
            self.carry_out(task, if is_by_executable { Reach::Wrapper } else { reach });
        }
    }

    /// A signal that came before the start may have missed the program.
    fn note(&mut self, recipient: Recipient, signal: Signal, sender: u32) {
        if self.environment.is_none() && signal != Signal::SIGCHLD {
            self.relay.note(recipient, signal, sender, BootClock.now());
        }
    }

    fn obey(&mut self, order: Order) -> nix::Result<()> {
        match order {
            Order::Start => protocol::send(&self.start, &self.environment.take()),
            Order::RunUntil(until) => self.run_until = Moment(until),
            Order::Forward { signal, sender, from_terminal } => {
                let signal = Signal::try_from(signal)?;
                if self.environment.is_some() {
                    self.forward(signal, Reach::Wrapper);
                } else if from_terminal {
                    self.carry_out(Task::Forward { signal, sender }, Reach::Group);
                } else {
                    self.relay.push(Task::Forward { signal, sender }, BootClock.now());
                }
            }
            Order::CleanUp { limit } => self.relay.push(Task::CleanUp { limit }, BootClock.now()),
            Order::Courier(courier) => self.courier = courier,
            Order::Terminate { kill_at } => {
                // Those that have just got SIGTERM must be known first.
                while let Some((task, reach)) = self.relay.take() {
                    self.carry_out(task, reach);
                }
                self.terminate(Moment(kill_at));
            }
            Order::Detach => {}
        }
        Ok(())
    }

    fn carry_out(&mut self, task: Task, reach: Reach) {
        let signal = task.signal();
        let now = BootClock.now();
        if self.terminates(signal) && !self.leftovers.has_begun() {
            match reach {
                Reach::Wrapper => {}
                Reach::Group => {
                    self.leftovers.have_got(signal, tree::members(self.session.wrapper_group))
                }
                Reach::Job => self.leftovers.have_got(signal, tree::descendants()),
            }
            if signal == Signal::SIGTERM {
                self.leftovers.since = now;
                self.is_stopped_by_manager |= reach == Reach::Job;
            }
        }
        match task {
            Task::Forward { .. } => self.forward(signal, reach),
            // A later order is obeyed, because not every such sender has a timer.
            Task::CleanUp { .. } if std::mem::take(&mut self.is_stopped_by_manager) => {}
            Task::CleanUp { limit } => self.leftovers.begin(limit, self.died_by, now),
        }
        if self.suspended && TERMINATING.contains(&signal) {
            tree::continue_dying(signal);
        }
    }

    /// Kills, stops or continues the job as the deadlines require. Returns when to check again.
    fn enforce(&mut self) -> Moment {
        let now = BootClock.now();
        if self.suspended {
            self.leftovers.since = now;
        } else if self.kill_at > now && self.leftovers.is_over(now, self.run_until) {
            (self.kill_at, self.in_grace) = (now, true);
        }
        if now >= self.kill_at {
            tree::signal(self.program, Signal::SIGKILL);
            tree::signal(tree::descendants(), Signal::SIGKILL);
            if std::mem::take(&mut self.in_grace) {
                protocol::send(&self.reports, &Report::GraceOver);
            }
            return now + REPEAT_INTERVAL;
        }
        let next_check = self.kill_at.min(now + SLEEP_MAX);
        if now >= self.run_until {
            if !self.stopped.as_ref().is_some_and(Stopped::is_current) {
                tree::signal(self.program, Signal::SIGSTOP);
                tree::stop_all();
                self.stopped = Stopped::scan();
            }
            self.suspended = true;
            return next_check;
        }
        self.is_stopped_by_manager &= !self.leftovers.terminated.is_empty();
        self.stopped = None;
        if std::mem::take(&mut self.suspended) {
            (self.echoes, self.continued_at) = (tree::continue_all(), now);
        }
        if self.echoes.is_empty() || now > self.continued_at + ECHO_MAX {
            return next_check.min(self.run_until);
        }
        self.echoes.continue_stopped();
        next_check.min(self.run_until).min(now + REPEAT_INTERVAL)
    }

    fn terminate(&mut self, kill_at: Moment) {
        if self.kill_at == Moment::NEVER && BootClock.now() < kill_at {
            // A stopped job cannot fork a process that misses the signal. `enforce` continues it.
            tree::stop_all();
            self.leftovers.terminate_all();
            (self.suspended, self.in_grace) = (true, true);
        }
        self.kill_at = self.kill_at.min(kill_at);
    }

    fn terminates(&self, signal: Signal) -> bool {
        TERMINATING.contains(&signal) && self.ignored & bit(signal) == 0
    }

    /// Gives a signal to those whom it would have reached without the wrapper.
    fn forward(&mut self, signal: Signal, reach: Reach) {
        let is_in = |pid: Pid, group: Pid| getpgid(Some(pid)) == Ok(group);
        let terminates = self.terminates(signal);
        let targets = match (self.program, reach) {
            (_, Reach::Job) => return,
            (Some(pid), Reach::Wrapper) => {
                if terminates && tree::handles(pid, signal) {
                    self.leftovers.may_get(signal);
                }
                vec![pid]
            }
            (Some(pid), Reach::Group) if is_in(pid, pid) => {
                if terminates {
                    self.leftovers.have_got(signal, tree::members(pid));
                }
                // The group may have just ended.
                let _ = killpg(pid, signal);
                return;
            }
            (Some(_), Reach::Group) => return,
            (None, _) if signal == Signal::SIGTERM && self.leftovers.has_begun() => return,
            (None, _) => {
                if terminates {
                    self.leftovers.hasten(BootClock.now());
                }
                let group = self.session.wrapper_group;
                let is_missed = |pid: &Pid| reach == Reach::Wrapper || !is_in(*pid, group);
                tree::descendants().into_iter().filter(is_missed).collect()
            }
        };
        if signal == Signal::SIGTERM {
            self.leftovers.terminated.extend(&targets);
        }
        tree::signal(targets, signal);
    }

    /// Reaps children and reports the end of the program. Returns whether any child is left.
    fn reap(&mut self) -> bool {
        loop {
            // nix cannot decode the status of a real-time signal.
            let options = WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED;
            let (pid, status) = match wait(options) {
                Ok(Some(changed)) => changed,
                other => return other.is_ok(),
            };
            if self.program != Some(Pid::from_raw(pid.as_raw_nonzero().get())) {
                continue;
            }
            if status.stopping_signal() == Some(Signal::SIGTSTP as i32) {
                self.session.stop_wrapper();
            } else if !status.stopped() {
                self.session.continue_wrapper();
            }
            if status.exited() || status.signaled() {
                (self.program, self.died_by) = (None, status.terminating_signal());
                let (wait_status, has_descendants) = (status.as_raw(), tree::reap());
                protocol::send(&self.reports, &Report::Exited { wait_status, has_descendants });
            }
        }
    }
}

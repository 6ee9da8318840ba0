//! The supervisor process: the parent of the program and the subreaper of the job.
//!
//! It runs in a session of its own and does no network or terminal IO, so it meets its
//! deadlines while the wrapper is stopped, blocked or dead.

use std::error::Error;
use std::ffi::{CString, OsString};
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
use nix::unistd::{Pid, close, getpgid, getpgrp, setsid};
use rustix::process::{WaitOptions, wait};
use trine_client::clock::{BootClock, Clock, Moment};

use super::protocol::{
    self, EXEC, Environment, Launch, Order, PROCESS_NAME, Receiver, SUPERVISE, Setup,
};
use super::signals::{Signals, TERMINATING};
use super::spawn::Child;
use super::tree;
use crate::Report;

/// Timers do not count while the machine sleeps, so the clock is read at least this often.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// How often SIGKILL is repeated, for processes that were forked during a scan.
const KILL_INTERVAL: Duration = Duration::from_millis(50);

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
    prctl::set_name(&CString::new(PROCESS_NAME)?)?;
    prctl::set_child_subreaper(true)?;
    connection::runtime()?.block_on(async {
        let signals = Signals::block()?;
        let mut orders = Receiver::new(File::open(path_of(setup.orders))?)?;
        let reports = File::options().write(true).open(path_of(setup.reports))?;
        close(setup.orders)?;
        // The wrapper may end without a seat.
        let Some(launch) = orders.next::<Launch>().await else { return Ok(()) };
        let (their_start, start) = io::pipe()?;
        fcntl(&their_start, FcntlArg::F_SETFD(FdFlag::empty()))?;
        let child = Child {
            role: EXEC,
            setup: Setup { orders: their_start.as_raw_fd(), reports: setup.reports },
            arguments: &launch.program,
            // On a terminal the program shares the wrapper's process group, for job control.
            // Elsewhere it gets its own, so that a signal to the wrapper's group arrives once.
            has_own_group: File::open("/dev/tty").is_err(),
        };
        let wrapper_group = getpgrp();
        let program = child.fork(&[start.as_raw_fd()], run_role)?;
        drop(their_start);
        setsid()?;
        let supervisor = Supervisor {
            program: Some(program),
            start,
            environment: launch.environment,
            wrapper_group,
            reports,
            run_until: Moment(launch.run_until),
            kill_at: Moment::NEVER,
            suspended: false,
            in_grace: false,
        };
        supervisor.run(orders, &signals).await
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
    let Environment { variables, unblock } = serde_json::from_str(&line)?;
    close(setup.orders)?;
    let unblock = unblock.iter().map(|signal| Signal::try_from(*signal));
    unblock.collect::<Result<SigSet, _>>()?.thread_unblock()?;
    let error = Command::new(executable).arg0(name).args(arguments).envs(variables).exec();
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
    start: PipeWriter,
    environment: Environment,
    wrapper_group: Pid,
    reports: File,
    run_until: Moment,
    kill_at: Moment,
    suspended: bool,
    in_grace: bool,
}

impl Supervisor {
    async fn run(mut self, mut orders: Receiver, signals: &Signals) -> Result<(), Box<dyn Error>> {
        let mut wrapper_lives = true;
        while self.reap() {
            let next_check = self.enforce();
            tokio::select! {
                order = orders.next(), if wrapper_lives => match order {
                    Some(Order::Start) => protocol::send(&self.start, &self.environment),
                    Some(Order::RunUntil(until)) => self.run_until = Moment(until),
                    Some(Order::Forward { signal, from_terminal }) => {
                        self.forward(Signal::try_from(signal)?, from_terminal);
                    }
                    Some(Order::Terminate { kill_at }) => self.terminate(Moment(kill_at)),
                    Some(Order::Detach) => break,
                    None => {
                        wrapper_lives = false;
                        self.kill_at = BootClock.now();
                    }
                },
                // SIGCHLD also arrives when a shell continues a program that must stay stopped.
                received = signals.next() => { received?; }
                () = tokio::time::sleep(next_check.since(BootClock.now())) => {}
            }
        }
        protocol::send(&self.reports, &Report::Done);
        Ok(())
    }

    /// Kills, stops or continues the job as the deadlines require. Returns when to check again.
    fn enforce(&mut self) -> Moment {
        let now = BootClock.now();
        if now >= self.kill_at {
            tree::signal(self.program, Signal::SIGKILL);
            tree::signal(tree::descendants(), Signal::SIGKILL);
            if std::mem::take(&mut self.in_grace) {
                protocol::send(&self.reports, &Report::GraceOver);
            }
            return now + KILL_INTERVAL;
        }
        let next_check = self.kill_at.min(now + SLEEP_MAX);
        if now >= self.run_until {
            tree::signal(self.program, Signal::SIGSTOP);
            tree::stop_all();
            self.suspended = true;
            return next_check;
        }
        if std::mem::take(&mut self.suspended) {
            tree::continue_all();
        }
        next_check.min(self.run_until)
    }

    fn terminate(&mut self, kill_at: Moment) {
        if self.kill_at == Moment::NEVER && BootClock.now() < kill_at {
            // A stopped job cannot fork a process that misses the signal. `enforce` continues it.
            tree::stop_all();
            tree::signal(tree::descendants(), Signal::SIGTERM);
            (self.suspended, self.in_grace) = (true, true);
        }
        self.kill_at = self.kill_at.min(kill_at);
    }

    fn forward(&self, signal: Signal, from_terminal: bool) {
        let in_wrapper_group = |pid: &Pid| getpgid(Some(*pid)) == Ok(self.wrapper_group);
        let targets = match self.program {
            Some(pid) if getpgid(Some(pid)) == Ok(pid) => {
                // The group may have just ended.
                let _ = killpg(pid, signal);
                return;
            }
            _ if from_terminal => return,
            // A shell does not pass these on to the command that it waits for.
            Some(pid) if TERMINATING.contains(&signal) && in_wrapper_group(&pid) => {
                tree::descendants().into_iter().filter(in_wrapper_group).collect()
            }
            Some(pid) => vec![pid],
            None => tree::descendants(),
        };
        tree::signal(targets, signal);
    }

    /// Reaps children and reports the end of the program. Returns whether any child is left.
    fn reap(&mut self) -> bool {
        loop {
            // nix cannot decode the status of a real-time signal.
            let (pid, status) = match wait(WaitOptions::NOHANG) {
                Ok(Some(ended)) => ended,
                other => return other.is_ok(),
            };
            if self.program.take_if(|it| it.as_raw() == pid.as_raw_nonzero().get()).is_some() {
                let (wait_status, has_descendants) = (status.as_raw(), tree::reap());
                protocol::send(&self.reports, &Report::Exited { wait_status, has_descendants });
            }
        }
    }
}

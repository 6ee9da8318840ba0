//! This process and its children: signals, limits, the terminal and resource use.

use std::fs::File;
use std::future::poll_fn;
use std::io::{self, IsTerminal as _};
use std::process::ExitCode;
use std::task::Poll;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SIGKILL, SigSet, killpg};
use nix::unistd::Pid;
use procfs::process::{LimitValue, Process};
use tokio::process::{Child, Command};
use tokio::signal::unix::{Signal, signal};

use crate::Usage;

/// The commands that describe this host, by the name of their file in a support bundle.
pub const HOST_COMMANDS: [(&str, &[&str]); 3] = [
    ("uname.txt", &["uname", "-a"]),
    ("addresses.txt", &["ip", "address"]),
    ("disks.txt", &["df", "-hl"]),
];

/// Runs a program's main function.
pub fn run_main(main: impl FnOnce() -> ExitCode + Send + 'static) -> ExitCode {
    main()
}

/// The signals that this process catches.
#[derive(Debug)]
pub struct Signals(Vec<(i32, Signal)>);

impl Signals {
    /// Needs a Tokio runtime.
    pub fn catch(numbers: &[i32]) -> io::Result<Self> {
        numbers.iter().map(|&it| Ok((it, signal(it.into())?))).collect::<Result<_, _>>().map(Self)
    }

    /// The number of the next one. Cancel safe.
    pub async fn recv(&mut self) -> i32 {
        poll_fn(|cx| {
            let received = self.0.iter_mut().find_map(|(number, signal)| {
                (signal.poll_recv(cx) == Poll::Ready(Some(()))).then_some(*number)
            });
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// A child and its descendants. Dropping it kills them all, unless the child has been waited for.
pub struct Group {
    /// The group's leader.
    pub child: Child,
}

impl Group {
    /// Starts `command` in a new process group.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(Self { child: command.process_group(0).spawn()? })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.child.id() {
            // It may have just exited.
            let _ = killpg(Pid::from_raw(leader.cast_signed()), SIGKILL);
        }
    }
}

/// Keeps the signals of this process's terminal from a child.
pub fn detach(command: &mut std::process::Command) -> &mut std::process::Command {
    std::os::unix::process::CommandExt::process_group(command, 0)
}

/// Unblocks all signals, and closes all files but the standard streams. For the start of a process
/// that outlives its parent, whose locks and pipes it must not keep.
pub fn drop_inheritance() {
    let _ = SigSet::empty().thread_set_mask();
    let open = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let open: Vec<i32> = open.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect();
    // The listing's own descriptor is closed already.
    open.into_iter().filter(|fd| *fd > 2).for_each(|fd| _ = nix::unistd::close(fd));
}

/// Splits a command line at spaces outside quotes. `None` if a quote is not closed.
pub fn split_words(line: &str) -> Option<Vec<String>> {
    shlex::split(line)
}

/// Whether a prompt reaches a person, even if the standard streams are redirected.
pub fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| terminal.is_terminal())
}

/// Raises the soft limit on open files to the hard limit. Returns the limit in force.
pub fn raise_file_limit() -> u64 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return u64::MAX };
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard)
}

/// What this process uses, if the system reports it.
pub fn usage() -> Option<Usage> {
    let process = Process::myself().ok()?;
    let stat = process.stat().ok()?;
    Some(Usage {
        cpu: of_ticks(stat.utime + stat.stime),
        memory_bytes: stat.rss * procfs::page_size(),
        files_open: process.fd_count().ok()?,
        files_max: match process.limits().ok()?.max_open_files.soft_limit {
            LimitValue::Value(limit) => Some(limit),
            LimitValue::Unlimited => None,
        },
    })
}

/// When this process started, since 1970.
pub fn started() -> Option<Duration> {
    let after_boot = of_ticks(Process::myself().ok()?.stat().ok()?.starttime);
    Some(Duration::from_secs(procfs::boot_time_secs().ok()?) + after_boot)
}

fn of_ticks(ticks: u64) -> Duration {
    Duration::from_secs_f64(ticks as f64 / procfs::ticks_per_second() as f64)
}

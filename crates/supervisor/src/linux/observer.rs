//! Watches the job's processes from the wrapper: their CPU time, and whether they have stopped.

use std::time::Duration;

use nix::unistd::Pid;
use procfs::process::{FDTarget, Process, Stat};

use super::input::Input;
use super::tree;

pub struct Observer {
    pub(super) supervisor: Pid,
    /// Processes inherited from a shell that executed the wrapper. They are not part of the job.
    pub(super) unrelated: Vec<Pid>,
}

impl Observer {
    /// The CPU time of the whole job, including processes that have ended.
    pub fn cpu_time(&self) -> Duration {
        let ticks = |(pid, stat): (Pid, Stat)| {
            let own = if pid == self.supervisor { 0 } else { stat.utime + stat.stime };
            own + u64::try_from(stat.cutime + stat.cstime).unwrap_or(0)
        };
        let ticks: u64 = tree::stats(&self.unrelated).into_iter().map(ticks).sum();
        Duration::from_millis(ticks * 1_000 / procfs::ticks_per_second())
    }

    /// Whether every process of the job is stopped or dead.
    pub fn is_stopped(&self) -> bool {
        self.job().all(|stat| tree::is_stopped(&stat))
    }

    /// Starts to watch for input that the job does not read.
    pub fn input(&self) -> Input {
        let files = self.job().filter_map(|stat| Process::new(stat.pid).ok()?.fd().ok());
        let sockets = files.flatten().flatten().filter_map(|file| match file.target {
            FDTarget::Socket(inode) => Some(inode),
            _ => None,
        });
        Input::watch(sockets.collect())
    }

    fn job(&self) -> impl Iterator<Item = Stat> {
        let all = tree::stats(&self.unrelated).into_iter();
        all.filter(|(pid, _)| *pid != self.supervisor).map(|(_, stat)| stat)
    }
}

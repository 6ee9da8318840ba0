//! Finds, signals and reaps the descendants of this process.
//!
//! A subreaper adopts orphans, so neither a double fork nor setsid leaves its tree.

use std::collections::{BTreeMap, BTreeSet};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpgid};
use procfs::ProcResult;
use procfs::process::{Process, Stat, all_processes};

use super::signals::bit;
use super::witness;

/// Limits the scans of one [`stop_all`]: a process that we may not signal can fork for ever.
const SCANS_MAX: usize = 16;

/// All descendants, parents before their children.
pub(super) fn descendants() -> Vec<Pid> {
    descendants_except(&[])
}

/// The children, which include the orphans that this process has adopted.
pub(super) fn children() -> Vec<Pid> {
    let all = stats(&[]);
    let myself = all.first().map(|(_, first)| first.ppid);
    all.into_iter().filter(|(_, it)| Some(it.ppid) == myself).map(|(pid, _)| pid).collect()
}

/// The descendants in a process group.
pub(super) fn members(group: Pid) -> Vec<Pid> {
    descendants().into_iter().filter(|pid| getpgid(Some(*pid)) == Ok(group)).collect()
}

/// The descendants without the subtrees of `excluded`.
pub(super) fn descendants_except(excluded: &[Pid]) -> Vec<Pid> {
    stats(excluded).into_iter().map(|(pid, _)| pid).collect()
}

/// The same with each one's status, whose ids are those of /proc.
pub(super) fn stats(excluded: &[Pid]) -> Vec<(Pid, Stat)> {
    // /proc was readable at start, and the callers that stop or kill scan repeatedly.
    scan(excluded).unwrap_or_default()
}

fn scan(excluded: &[Pid]) -> ProcResult<Vec<(Pid, Stat)>> {
    let myself = Process::myself()?;
    // /proc may belong to an outer PID namespace, which numbers processes differently.
    let depth = myself.status()?.nspid.map_or(0, |ids| ids.len().saturating_sub(1));
    let local_id = |id| match depth {
        0 => Some(id),
        _ => Process::new(id).ok()?.status().ok()?.nspid?.get(depth).copied(),
    };
    let mut children = BTreeMap::<i32, Vec<Stat>>::new();
    for stat in all_processes()?.flatten().filter_map(|process| process.stat().ok()) {
        children.entry(stat.ppid).or_default().push(stat);
    }
    let (mut found, mut parents) = (Vec::new(), vec![(myself.pid, 0)]);
    while let Some((parent, generation)) = parents.pop() {
        for child in children.remove(&parent).unwrap_or_default() {
            // A witness further down belongs to a nested `trine run`, which is part of the job.
            let is_own_witness = generation <= 1 && witness::is_witness(&child);
            let pid = local_id(child.pid).filter(|id| *id > 0).map(Pid::from_raw);
            if let Some(pid) = pid.filter(|pid| !excluded.contains(pid) && !is_own_witness) {
                parents.push((child.pid, generation + 1));
                found.push((pid, child));
            }
        }
    }
    Ok(found)
}

/// Returns how many processes were signalled. The others have ended or belong to another user.
pub(super) fn signal(processes: impl IntoIterator<Item = Pid>, signal: Signal) -> usize {
    processes.into_iter().filter(|pid| kill(*pid, signal).is_ok()).count()
}

/// Stops all descendants, including those that are forked meanwhile.
pub(super) fn stop_all() {
    let mut stopped = BTreeSet::new();
    for _ in 0..SCANS_MAX {
        let new = descendants().into_iter().filter(|pid| stopped.insert(*pid));
        if signal(new, Signal::SIGSTOP) == 0 {
            break;
        }
    }
}

/// The descendants at a time when all of them were stopped. A scan reads every process of the
/// machine, which is too slow to repeat for each paused job.
pub(super) struct Stopped(Vec<i32>);

impl Stopped {
    pub(super) fn scan() -> Option<Self> {
        let all = scan(&[]).ok()?.into_iter();
        all.map(|(_, it)| is_stopped(&it).then_some(it.pid)).collect::<Option<_>>().map(Self)
    }

    /// Whether they still are, so that none can have forked.
    pub(super) fn is_current(&self) -> bool {
        self.0
            .iter()
            .all(|id| Process::new(*id).and_then(|it| it.stat()).is_ok_and(|it| is_stopped(&it)))
    }
}

/// A dead process counts too.
pub(super) fn is_stopped(process: &Stat) -> bool {
    matches!(process.state, 'T' | 't' | 'Z' | 'X')
}

/// Whether a thread of the process runs, or waits for a CPU or a disk.
pub(super) fn is_running(id: u32) -> bool {
    let threads = Process::new(id.cast_signed()).and_then(|it| it.tasks());
    let mut states = threads.into_iter().flatten().filter_map(|it| it.ok()?.stat().ok());
    states.any(|it| matches!(it.state, 'R' | 'D'))
}

/// Whether a process catches a signal, or blocks it to receive it in another way.
pub(super) fn handles(pid: Pid, signal: Signal) -> bool {
    let status = Process::new(pid.as_raw()).and_then(|it| it.status());
    status.is_ok_and(|it| (it.sigcgt | it.sigblk) & bit(signal) != 0)
}

pub(super) fn ignores(pid: Pid, signal: Signal) -> bool {
    Process::new(pid.as_raw())
        .and_then(|it| it.status())
        .is_ok_and(|it| it.sigign & bit(signal) != 0)
}

/// Continues the processes that `signal` will kill. They run none of their own code.
pub(super) fn continue_dying(signal: Signal) {
    let is_dying = |(_, process): &(Pid, Stat)| {
        let status = Process::new(process.pid).and_then(|it| it.status());
        status.is_ok_and(|it| it.shdpnd & !(it.sigcgt | it.sigign | it.sigblk) & bit(signal) != 0)
    };
    self::signal(stats(&[]).into_iter().filter(is_dying).map(|(pid, _)| pid), Signal::SIGCONT);
}

/// The descendants except `spared`, and except the helpers that those have started in their groups.
pub(super) fn descendants_sparing(spared: &BTreeSet<Pid>) -> Vec<Pid> {
    let (mut others, mut parents) = (Vec::new(), BTreeSet::new());
    for (pid, process) in stats(&[]) {
        if spared.contains(&pid) || parents.contains(&(process.ppid, process.pgrp)) {
            parents.insert((process.pid, process.pgrp));
        } else {
            others.push(pid);
        }
    }
    others
}

/// The processes that will read of a child's stop only after the job has continued. `script` and
/// `su --pty` then stop themselves, and wait for a shell to continue them.
#[derive(Default)]
pub(super) struct Echoes(Vec<(Pid, i32)>);

impl Echoes {
    pub(super) fn continue_stopped(&self) {
        let has_stopped =
            |id| Process::new(id).and_then(|it| it.stat()).is_ok_and(|it| it.state == 'T');
        signal(self.0.iter().filter(|it| has_stopped(it.1)).map(|it| it.0), Signal::SIGCONT);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Continues children first, so that a shell in the job never sees them stopped.
pub(super) fn continue_all() -> Echoes {
    let all: Vec<_> = stats(&[]).into_iter().map(|(pid, it)| (pid, it.pid)).collect();
    let will_read = |(_, id): &(Pid, i32)| {
        let status = Process::new(*id).and_then(|it| it.status());
        status.is_ok_and(|it| it.sigblk & it.shdpnd & bit(Signal::SIGCHLD) != 0)
    };
    let echoes = Echoes(all.iter().copied().filter(will_read).collect());
    signal(all.into_iter().rev().map(|it| it.0), Signal::SIGCONT);
    echoes
}

/// Reaps all children that have ended. Returns whether any child is left.
pub fn reap() -> bool {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) => return true,
            // nix reports EINVAL after reaping a child that died by a real-time signal.
            Ok(_) | Err(Errno::EINVAL) => {}
            Err(_) => return false,
        }
    }
}

//! Counts the running instances of a license, across the processes and users of a machine.
//!
//! Each lease locks a file whose name has its count. The system unlocks it when the process
//! dies. The files are outside the store, so a copy of the store shares the count. A process that
//! can write no directory holds the name of a socket instead.

mod sockets;

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use license::local::Keys;
use license::product::LicenseId;
use trine_os::fs::{check_writable, create_readable, open_untrusted, set_mode};

use super::installation::State;
use super::refused;
use super::store::{Lock, failed, is_read_only, list, name_of};
use crate::error::{Failure, Reason};
use crate::lease::LeaseId;

/// The instances of one license. No other process adds one while this exists.
pub(super) struct Instances {
    dir: PathBuf,
    pub(super) prefix: String,
    guard: Guard,
}

enum Guard {
    File {
        _lock: Lock,
    },
    /// With the counts of the instances that hold sockets.
    Socket {
        _lock: sockets::Held,
        counts: Vec<u32>,
    },
}

/// Counts until it is dropped.
pub(super) struct Instance(Counter);

enum Counter {
    File { path: PathBuf, file: File },
    Socket { _name: sockets::Held },
}

impl Instances {
    /// `path` is the installation's file, beside which a sandboxed program counts.
    pub(super) fn of(
        path: &Path,
        state: &State,
        keys: &Keys,
        license: LicenseId,
    ) -> Result<Self, Failure> {
        // Two drives may carry the same license id, and two users of a machine the same license.
        let owner =
            if state.on_drive { keys.cluster().to_string() } else { state.root.fingerprint() };
        let prefix = format!("{owner}-{}", license.to_string().replace(':', "-"));
        let beside = || Some(path.with_file_name("")).filter(|dir| !is_read_only(dir));
        let (dir, guard) = match machine_dir().or_else(beside) {
            Some(dir) => {
                let _lock = Lock::take(&dir.join(format!("{prefix}.lock")))?;
                (dir, Guard::File { _lock })
            }
            None => {
                let dir = trine_os::dirs::instance_locks().unwrap_or_default();
                let guard =
                    lock_sockets(&format!("{prefix}+")).map_err(|error| failed(&dir, &error))?;
                (dir, guard)
            }
        };
        Ok(Self { dir, prefix: format!("{prefix}+"), guard })
    }

    pub(super) fn used(&self) -> u32 {
        self.running().iter().fold(0, |used, (count, _)| used.saturating_add(*count))
    }

    /// The count and the user of each instance. Removes the files of processes that have died.
    pub(super) fn running(&self) -> Vec<(u32, String)> {
        let running = |path: PathBuf| {
            let (count, _) = name_of(&path).strip_prefix(&self.prefix)?.split_once('+')?;
            let (count, file) = (count.parse().ok()?, open_untrusted(&path, false).ok()?);
            if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
                return Some((count, owner(&file).unwrap_or_default()));
            }
            // Only its owner can.
            let _ = fs::remove_file(path);
            None
        };
        let mut all: Vec<_> = list(&self.dir).filter_map(running).collect();
        if let Guard::Socket { counts, .. } = &self.guard {
            all.extend(counts.iter().map(|count| (*count, String::new())));
        }
        all
    }

    /// Counts a lease, if the license has room for it.
    pub(super) fn add(
        &self,
        (product, seats): (&str, Option<u32>),
        count: u32,
        lease: LeaseId,
    ) -> Result<Instance, Failure> {
        if let Some(seats) = seats.filter(|seats| self.used().saturating_add(count) > *seats) {
            return Err(shortage(product, count, seats, &self.running()));
        }
        if matches!(self.guard, Guard::Socket { .. }) {
            let held = sockets::hold(&self.prefix, &format!("{count}+{lease}"));
            let _name = held.map_err(|error| failed(&self.dir, &error))?;
            return Ok(Instance(Counter::Socket { _name }));
        }
        let path = self.dir.join(format!("{}{count}+{lease}", self.prefix));
        let locked = create_readable(&path).and_then(|file| Ok(file.try_lock().map(|()| file)?));
        let file = locked.map_err(|error| failed(&path, &error))?;
        Ok(Instance(Counter::File { path, file }))
    }
}

fn lock_sockets(prefix: &str) -> std::io::Result<Guard> {
    let _lock = sockets::lock(prefix)?;
    let count = |name: &String| name.split_once('+')?.0.parse().ok();
    Ok(Guard::Socket { _lock, counts: sockets::list(prefix)?.iter().filter_map(count).collect() })
}

/// Why `count` seats are not to be had. Any user can take them, so it names those who did.
pub(super) fn shortage(
    product: &str,
    count: u32,
    seats: u32,
    running: &[(u32, String)],
) -> Failure {
    let license = format!("the node-locked license of {product}");
    if count > seats {
        return refused(
            Reason::CountTooHigh,
            format!("{license} has {seats} seats with the same features, not {count}"),
        );
    }
    let used = running.iter().fold(0, |used: u32, (count, _)| used.saturating_add(*count));
    let users: BTreeSet<_> = running.iter().map(|it| &*it.1).filter(|it| !it.is_empty()).collect();
    let by = if users.is_empty() { "" } else { " by " };
    let users = Vec::from_iter(users.into_iter().take(5)).join(", ");
    let why = format!("has {used} of {seats} seats in use{by}{users}; close another instance");
    refused(Reason::NoSeatFree, format!("{license} {why}"))
}

fn owner(file: &File) -> Option<String> {
    let user = trine_os::user::User::owning(&file.metadata().ok()?)?;
    Some(user.name().unwrap_or_else(|| format!("user {}", user.uid)))
}

impl Instance {
    /// Keeps cleaners of temporary files away. False if the file is gone already.
    pub(super) fn touch(&self, now_ms: u64) -> bool {
        let Counter::File { path, file } = &self.0 else { return true };
        let _ = file.set_modified(UNIX_EPOCH + Duration::from_millis(now_ms));
        path.exists()
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        if let Counter::File { path, file } = &self.0 {
            let _ = file.unlock();
            let _ = fs::remove_file(path);
        }
    }
}

/// The directory of all users, if this one can write it.
fn machine_dir() -> Option<PathBuf> {
    let dir = trine_os::dirs::instance_locks()?;
    if dir.symlink_metadata().is_err() {
        fs::create_dir_all(&dir).ok()?;
        let _ = set_mode(&dir, 0o1777);
    }
    check_writable(&dir).ok().map(|()| dir)
}

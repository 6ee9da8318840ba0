//! Counts the running instances of a license, across the processes and users of a machine.
//!
//! Each lease locks a file whose name has its count. The system unlocks it when the process dies.
//! The files are outside the store, so a copy of the store shares the count. A process that cannot
//! write to any directory binds an abstract socket instead.
//!
//! Each lease also locks a byte range of the store's directory (see `range_locks`), so that a
//! process with a private `/tmp` shares the count.

mod range_locks;
mod sockets;

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use common::detail::Detail;
use license::local::Keys;
use license::product::LicenseId;
use license::sort::sort_by_key;
use trine_os::fs::{check_writable, create_readable, open_untrusted, set_mode};

use self::range_locks::{Id, RangeLock, RangeLocks};
use super::installation::State;
use super::store::{Lock, failed, is_read_only, list, name_of};
use crate::types::error::{Failure, Reason, refused};
use crate::types::lease::LeaseId;

/// The instances of one license. No other process adds one while this exists.
pub(crate) struct Instances {
    dir: PathBuf,
    pub(crate) prefix: String,
    guard: Guard,
    range_locks: RangeLocks,
}

enum Guard {
    File {
        _lock: Lock,
    },
    /// A socket as the lock, and the instances that are counted by sockets.
    Socket {
        _lock: sockets::Held,
        held: Vec<(Id, u32)>,
    },
}

/// One running instance, which is counted until it is dropped.
pub(crate) struct Instance {
    counter: Counter,
    _range_lock: Option<RangeLock>,
}

enum Counter {
    File { path: PathBuf, file: File },
    Socket { _name: sockets::Held },
}

impl Instances {
    /// Locks the instances of a license. `path` is the installation's file, beside which a
    /// sandboxed program keeps its lock files.
    pub(crate) fn of(
        path: &Path,
        state: &State,
        keys: &Keys,
        license: LicenseId,
    ) -> Result<Self, Failure> {
        // Two drives may carry the same license id, and two users of a machine the same license.
        let owner =
            if state.on_drive { keys.cluster().to_string() } else { state.root.fingerprint() };
        let prefix = format!("{owner}-{}", license.to_string().replace(':', "-"));
        let store = path.with_file_name("");
        let beside = || Some(store.clone()).filter(|dir| !is_read_only(dir));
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
        // Machines that share a store over the network have different keys.
        let range_locks = RangeLocks::new(store, &format!("{}-{prefix}", keys.cluster()));
        Ok(Self { dir, prefix: format!("{prefix}+"), guard, range_locks })
    }

    pub(crate) fn used(&self) -> u32 {
        seats_of(&self.running())
    }

    /// Returns the count and the user of each instance. The user is empty if it is unknown.
    pub(crate) fn running(&self) -> Vec<(u32, String)> {
        self.running_except(None)
    }

    /// Like [`Self::running`], without `own`. Also removes the files of processes that have died.
    fn running_except(&self, own: Option<Id>) -> Vec<(u32, String)> {
        let running = |path: PathBuf| {
            let instance = parse(name_of(&path).strip_prefix(&self.prefix)?)?;
            let file = open_untrusted(&path, false).ok()?;
            if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
                return Some((instance, owner(&file).unwrap_or_default()));
            }
            // This fails for another user's file.
            let _ = fs::remove_file(path);
            None
        };
        let mut unnamed = self.range_locks.list();
        if let Guard::Socket { held, .. } = &self.guard {
            unnamed.extend(held);
        }
        // An instance that is found in several ways counts once.
        let mut all = BTreeMap::new();
        all.extend(unnamed.into_iter().map(|it| (it, String::new())));
        let dirs =
            trine_os::dirs::instance_locks().into_iter().chain([self.range_locks.store.clone()]);
        all.extend(dirs.flat_map(|dir| list(&dir)).filter_map(running));
        let others = all.into_iter().filter(|((id, _), _)| Some(*id) != own);
        others.map(|((_, count), user)| (count, user)).collect()
    }

    /// Counts a lease, if the license has enough free seats.
    pub(crate) fn add(
        &self,
        (product, seats): (&str, Option<u32>),
        count: u32,
        lease: LeaseId,
    ) -> Result<Instance, Failure> {
        // The range lock comes first, because a process with another `/tmp` has another guard.
        let id = Id::of(&lease.to_string());
        let _range_lock = self.range_locks.add(id, count);
        if let Some(seats) = seats {
            let others = self.running_except(Some(id));
            if seats_of(&others).saturating_add(count) > seats {
                return Err(shortage(product, count, seats, &others));
            }
        }
        if matches!(self.guard, Guard::Socket { .. }) {
            let held = sockets::hold(&self.prefix, &format!("{count}+{lease}"));
            let _name = held.map_err(|error| failed(&self.dir, &error))?;
            return Ok(Instance { counter: Counter::Socket { _name }, _range_lock });
        }
        let path = self.dir.join(format!("{}{count}+{lease}", self.prefix));
        let locked = create_readable(&path).and_then(|file| Ok(file.try_lock().map(|()| file)?));
        let file = locked.map_err(|error| failed(&path, &error))?;
        Ok(Instance { counter: Counter::File { path, file }, _range_lock })
    }
}

fn lock_sockets(prefix: &str) -> std::io::Result<Guard> {
    let _lock = sockets::lock(prefix)?;
    let held = sockets::list(prefix)?.iter().filter_map(|name| parse(name)).collect();
    Ok(Guard::Socket { _lock, held })
}

/// Parses `COUNT+LEASE`.
fn parse(name: &str) -> Option<(Id, u32)> {
    let (count, lease) = name.split_once('+')?;
    Some((Id::of(lease), count.parse().ok()?))
}

fn seats_of(running: &[(u32, String)]) -> u32 {
    running.iter().fold(0, |used, (count, _)| used.saturating_add(*count))
}

/// Builds the refusal of `count` seats. Any user of the machine can take seats, so the message
/// names the users who have.
pub(crate) fn shortage(
    product: &str,
    count: u32,
    seats: u32,
    running: &[(u32, String)],
) -> Failure {
    let message =
        |why| Detail::NodeLocked.tag(format!("the node-locked license of {product} {why}"));
    if count > seats {
        return refused(
            Reason::CountTooHigh,
            message(format!("has {seats} seats with the same features, not {count}")),
        );
    }
    let used = seats_of(running);
    let mut users: Vec<_> = running.iter().map(|it| &*it.1).filter(|it| !it.is_empty()).collect();
    sort_by_key(&mut users, |user| *user);
    users.dedup();
    let by = if users.is_empty() { "" } else { " by " };
    let users = Vec::from_iter(users.into_iter().take(5)).join(", ");
    let why = format!("has {used} of {seats} seats in use{by}{users}; close another instance");
    refused(Reason::NoSeatFree, message(why))
}

fn owner(file: &File) -> Option<String> {
    let user = trine_os::user::User::owning(&file.metadata().ok()?)?;
    Some(user.name().unwrap_or_else(|| format!("user {}", user.uid)))
}

impl Instance {
    /// Updates the file's time, so that cleaners of temporary files keep it. Returns `false` if the
    /// file was already removed.
    pub(crate) fn touch(&self, now_ms: u64) -> bool {
        let Counter::File { path, file } = &self.counter else { return true };
        let _ = file.set_modified(UNIX_EPOCH + Duration::from_millis(now_ms));
        path.exists()
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        if let Counter::File { path, file } = &self.counter {
            let _ = file.unlock();
            let _ = fs::remove_file(path);
        }
    }
}

/// Returns the machine-wide lock directory, if this user can write to it.
fn machine_dir() -> Option<PathBuf> {
    let dir = trine_os::dirs::instance_locks()?;
    if dir.symlink_metadata().is_err() {
        fs::create_dir_all(&dir).ok()?;
        let _ = set_mode(&dir, 0o1777);
    }
    check_writable(&dir).ok().map(|()| dir)
}

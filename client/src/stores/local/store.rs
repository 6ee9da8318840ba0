//! Finds, locks, reads and writes the files of node-locked licenses.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use license::local::Keys;
use license::sort::sort_by_key;
use license::traits::Tolerance;
use trine_os::fs::{create_readable, open_untrusted};

use super::emergency::EmergencyEnds;
use super::installation::{self, Host, Installation, State, damaged, not_opened};
use crate::stores::is_off;
use crate::stores::offline::{self, DRAFT_PREFIX, Stored, data_dir, path_in};
use crate::types::clock::{BootClock, Clock, Moment, StoreClock};
use crate::types::error::{CallError, Failure, Outcome, Reason, invalid, refused};
use crate::types::proof::VendorRoot;

/// The store's directory on a drive.
const ON_DRIVE: &str = ".trine";
/// The directory of the user's own copies and records.
const OWN_DIR: &str = "state";
/// The most files that are read in one directory. There is one for each vendor and machine.
const FILES_MAX: usize = 1_000;
pub(crate) const LOCK_WITHIN: Duration = Duration::from_secs(10);
const DRIVES_AGE_MAX: Duration = Duration::from_secs(1);

/// The directories in which node-locked licenses are stored.
#[derive(Clone)]
pub struct Store {
    /// New licenses go into the first that the user can write.
    pub(crate) dirs: Vec<PathBuf>,
    /// The user's private directory, for changes that cannot be written to a shared file.
    pub(crate) own_dir: PathBuf,
    /// The permissions of a new directory, if it is not only the user's.
    dir_mode: Option<u32>,
    on_drive: bool,
    searches_drives: bool,
    /// The pinned roots. If there are any, the files of other vendors are ignored.
    roots: Vec<VendorRoot>,
    pub(crate) clock: StoreClock,
    pub(crate) host: Host,
    cache: Arc<Mutex<Cache>>,
}

#[derive(Default)]
struct Cache {
    /// The unsealed keys by sealed container, so that a process uses the TPM only once.
    keys: BTreeMap<Vec<u8>, Arc<Keys>>,
    drives: Option<(Moment, Vec<PathBuf>)>,
    /// The running emergency modes of each file.
    emergency_ends: BTreeMap<PathBuf, EmergencyEnds>,
}

/// Where a change must be saved.
#[derive(Clone, Copy)]
pub(crate) enum Save {
    /// In the shared file, because the change affects all users.
    Shared,
    /// In the shared file, or else in the user's private copy.
    Anywhere,
    /// Like `Anywhere`, but a failure to save is ignored.
    IfPossible,
}

/// An exclusive lock between processes.
pub(crate) struct Lock(File);

impl Store {
    /// Returns the store in `dir`, for licenses that are bound to this machine.
    pub fn at(dir: impl Into<PathBuf>) -> Self {
        let dir = absolute(dir.into());
        let (dir_mode, on_drive, searches_drives, roots, clock, host, cache) = Default::default();
        let (own_dir, dirs) = (dir.join(OWN_DIR), vec![dir]);
        Self { dirs, own_dir, dir_mode, on_drive, searches_drives, roots, clock, host, cache }
    }

    /// Returns the store that all users of this machine read, for an installer that runs as root.
    /// `TRINE_LOCAL_DIR` overrides its directory.
    pub fn for_all_users() -> Self {
        let var = |name: &str| std::env::var(name).ok();
        let dir = path_in(var, "TRINE_LOCAL_DIR").unwrap_or_else(|| shared_dir(var));
        Self { dir_mode: Some(0o755), ..Self::at(dir) }
    }

    /// Returns the store on the drive that is mounted at `mount`, for licenses that move with it.
    pub fn on_drive(mount: impl AsRef<Path>) -> Self {
        // User ids differ between machines.
        Self { on_drive: true, dir_mode: Some(0o777), ..Self::at(mount.as_ref().join(ON_DRIVE)) }
    }

    /// Returns the store in `TRINE_LOCAL_DIR`. Without that variable, the store has the directory
    /// for all users, if it exists, and `trine/local` in the user's data directory. Licenses on
    /// mounted drives are found too.
    ///
    /// # Errors
    /// The environment names no directory.
    pub fn from_env() -> Result<Self, CallError> {
        let none = "there is no home directory for node-locked licenses; set TRINE_LOCAL_DIR";
        Self::from_vars(|name| std::env::var(name).ok()).ok_or_else(|| invalid(none).into())
    }

    #[doc(hidden)]
    pub fn from_vars(var: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let own = data_dir(&var);
        let dirs: Vec<_> = match path_in(&var, "TRINE_LOCAL_DIR") {
            Some(dir) => vec![absolute(dir)],
            None => {
                let shared = Some(shared_dir(&var)).filter(|dir| dir.is_dir());
                shared.into_iter().chain(own.as_ref().map(|data| data.join("local"))).collect()
            }
        };
        let store = Self::at(dirs.first()?);
        let own_dir = own.map_or(store.own_dir.clone(), |data| data.join(OWN_DIR));
        let searches_drives = !var("TRINE_DRIVES").is_some_and(|it| is_off(&it));
        Some(Self { dirs, own_dir, searches_drives, ..store })
    }

    /// Sets whether to look for licenses on removable drives too. macOS asks the user for consent
    /// to that. This overrides `TRINE_DRIVES`.
    #[must_use]
    pub fn search_drives(self, searches_drives: bool) -> Self {
        Self { searches_drives, ..self }
    }

    /// Limits the store to this vendor's licenses, so that it neither lists nor changes another
    /// vendor's product of the same name. Call it again to add a second root.
    #[must_use]
    pub fn vendor_root(mut self, root: VendorRoot) -> Self {
        self.roots.push(root);
        self
    }

    /// Reads the date from this clock.
    #[doc(hidden)]
    #[must_use]
    pub fn clock(self, clock: Arc<dyn Clock>) -> Self {
        Self { clock: StoreClock::new(clock), ..self }
    }

    /// Overrides the machine's name and host fingerprint.
    #[doc(hidden)]
    #[must_use]
    pub fn host(self, name: &str, traits: Vec<license::traits::Trait>) -> Self {
        Self { host: Host::new(name, traits), ..self }
    }

    /// Returns the directories of the licenses, without those on drives.
    #[doc(hidden)]
    pub fn dirs(&self) -> &[PathBuf] {
        &self.dirs
    }

    /// Also finds the licenses in `dir`.
    pub(crate) fn and_dir(mut self, dir: PathBuf) -> Self {
        self.dirs.extend((!self.dirs.contains(&dir)).then_some(dir));
        self
    }

    pub(crate) fn is_for(&self, root: &VendorRoot) -> bool {
        self.roots.is_empty() || self.roots.iter().any(|pinned| pinned.key == root.key)
    }

    /// Returns the files of the pinned vendors, and unreadable files, whose vendor is unknown.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let mut files = self.all_files();
        if !self.roots.is_empty() {
            files.retain(|path| read(path).ok().is_none_or(|file| self.is_for(&file.state.root)));
        }
        files
    }

    /// Returns whether a vendor that is not pinned has a license of this product here.
    pub(crate) fn has_under_other_root(&self, product: &str) -> bool {
        let has = |Installation { state, .. }| {
            !self.is_for(&state.root) && state.entries.iter().any(|it| it.is_named(product))
        };
        !self.roots.is_empty() && self.all_files().iter().any(|path| read(path).is_ok_and(has))
    }

    pub(crate) fn all_files(&self) -> Vec<PathBuf> {
        let mut dirs = self.dirs.clone();
        dirs.extend(self.drives().into_iter().filter(|dir| !self.dirs.contains(dir)));
        let is_ours = |path: &PathBuf| {
            // macOS adds files that start with `._` to a FAT drive.
            name_of(path).ends_with(Installation::SUFFIX) && !name_of(path).starts_with('.')
        };
        let list = |dir: &PathBuf| {
            let files = list(dir).filter(is_ours).filter(|path| path.is_file());
            let mut files: Vec<_> = files.take(FILES_MAX).collect();
            sort_by_key(&mut files, Clone::clone);
            files
        };
        dirs.iter().flat_map(list).collect()
    }

    /// Returns the files with a license of this product or id. An unreadable file yields an error,
    /// because it may have the license.
    pub(crate) fn files_with(&self, name: &str) -> impl Iterator<Item = Result<PathBuf, Failure>> {
        self.files().into_iter().filter_map(move |path| match read(&path) {
            Ok(file) => {
                let has =
                    |file: Installation| file.state.entries.iter().any(|it| it.is_named(name));
                (has(file) || read(&self.own_copy(&path)).is_ok_and(has)).then_some(Ok(path))
            }
            Err(failure) => Some(Err(failure)),
        })
    }

    fn drives(&self) -> Vec<PathBuf> {
        if !self.searches_drives {
            return Vec::new();
        }
        let (mut cache, now) = (self.cache(), BootClock.now());
        cache.drives.take_if(|(listed, _)| now.since(*listed) > DRIVES_AGE_MAX);
        let (_, mounts) = cache.drives.get_or_insert_with(|| (now, trine_host::drives()));
        mounts.iter().map(|mount| mount.join(ON_DRIVE)).collect()
    }

    /// Returns the file for this vendor's licenses. Creates one if none can be unsealed here.
    pub(crate) fn installation(&self, root: &VendorRoot) -> Result<PathBuf, Failure> {
        if !self.is_for(root) {
            let why =
                "the license is from another vendor than this program; check the portal's address";
            return Err(refused(Reason::PackageRefused, why));
        }
        let dir = self.dirs.iter().find(|dir| !is_read_only(dir)).unwrap_or(&self.dirs[0]);
        // A drive is checked before anything is written to it.
        let place = dir.parent().filter(|_| self.on_drive).unwrap_or(dir);
        if self.on_drive {
            require_drive(place)?;
        }
        let host =
            self.host.fingerprint(self.on_drive, place).map_err(|why| not_opened(place, &why))?;
        create_dir(dir, self.dir_mode).map_err(|error| failed(dir, &error))?;
        let _lock = Lock::of_store(dir)?;
        for path in self.files() {
            let Ok(file) = read(&path) else { continue };
            if file.state.root.key == root.key && file.state.on_drive == self.on_drive {
                match self.open(&path, &file) {
                    Ok(_) => return Ok(path),
                    Err(failure) if failure.reason == Reason::LocalStore => return Err(failure),
                    Err(_) => {}
                }
            }
        }
        let (container, sealed) = host.create(dir).map_err(|why| not_opened(place, &why))?;
        let keys = Keys::of(&container);
        let state = State {
            root: root.clone(),
            on_drive: self.on_drive,
            tpm: host.open(&sealed).map_err(|why| not_opened(place, &why))?.tpm,
            nonce: keys.mac(b"first nonce"),
            portal: None,
            entries: Vec::new(),
            charges: Vec::new(),
        };
        let path = dir.join(format!("{}{}", keys.cluster(), Installation::SUFFIX));
        write(&path, &Installation::new(sealed, state, &keys))?;
        Ok(path)
    }

    /// Opens a file under the directory's lock, and saves what `edit` changes unless it fails.
    pub(crate) fn update<T>(
        &self,
        path: &Path,
        edit: impl FnOnce(&mut State, &Keys) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.edit(path, Save::Shared, edit)
    }

    pub(crate) fn edit<T>(
        &self,
        path: &Path,
        save: Save,
        edit: impl FnOnce(&mut State, &Keys) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let _lock = Lock::of_store(path.parent().unwrap_or(path))?;
        let (mut file, own) = (read(path)?, self.own_copy(path));
        let (keys, resealed) = self.open(path, &file)?;
        let copy = read(&own).ok().filter(|copy| copy.is_authentic(&keys));
        // A user who cannot write the shared file has the tight seal only in the copy.
        let is_tight = |state: &State| state.binding() == Tolerance::Tight;
        let copy = copy.filter(|copy| !is_tight(&copy.state) || self.open(path, copy).is_ok());
        file.state.load_clocks();
        if let Some(mut copy) = copy {
            copy.state.load_clocks();
            file.state.merge(copy.state);
        }
        file.state.load_emergencies();
        let has_moved_end = {
            let mut cache = self.cache();
            let ends = cache.emergency_ends.entry(path.to_owned()).or_default();
            file.state.keep_emergency_days(ends, &self.clock)
        };
        let mut state = file.state.clone();
        let value = edit(&mut state, &keys)?;
        let has_changed = state != file.state;
        if !has_changed && !has_moved_end && resealed.is_none() {
            return Ok(value);
        }
        let mut sealed = resealed.unwrap_or(file.sealed);
        // Only a vendor's answer can change the binding, and answers use `Save::Anywhere`.
        if (matches!(save, Save::Anywhere) || is_tight(&state)) && !state.on_drive {
            let rebound = self
                .host
                .fingerprint(false, path)
                .and_then(|host| host.rebind(&sealed, state.binding()));
            sealed = rebound.map_err(|why| not_opened(path, &why))?.unwrap_or(sealed);
        }
        state.save_clocks();
        let file = Installation::new(sealed, state, &keys);
        let save_own =
            || trine_os::fs::create_client_dir(&self.own_dir).is_ok() && write(&own, &file).is_ok();
        match (write(path, &file), save) {
            (Ok(()), _) => _ = fs::remove_file(own),
            // The failure is harmless: the old seal still opens, and the next edit moves the end
            // of emergency mode again.
            _ if !has_changed => {}
            (Err(_), Save::IfPossible) => _ = save_own(),
            (Err(_), Save::Anywhere) if save_own() => {}
            (Err(failure), _) => return Err(failure),
        }
        Ok(value)
    }

    /// Returns the path of the user's private copy.
    fn own_copy(&self, path: &Path) -> PathBuf {
        self.own_dir.join(name_of(path))
    }

    /// Unseals and authenticates a file. Returns its keys, and a new seal if the host fingerprint
    /// has changed slightly.
    fn open(
        &self,
        path: &Path,
        file: &Installation,
    ) -> Result<(Arc<Keys>, Option<Vec<u8>>), Failure> {
        let on_drive = file.state.on_drive;
        // A drive can be exchanged while the process runs.
        let cached = self.cache().keys.get(&file.sealed).filter(|_| !on_drive).cloned();
        let (keys, resealed) = match cached {
            Some(keys) => (keys, None),
            None => {
                let host = self.host.fingerprint(on_drive, path.parent().unwrap_or(path));
                let opened = host.and_then(|host| host.open(&file.sealed));
                let opened = opened.map_err(|why| not_opened(path, &why))?;
                let keys = Arc::new(Keys::of(&opened.container));
                let sealed = opened.resealed.as_ref().unwrap_or(&file.sealed);
                self.cache().keys.insert(sealed.clone(), Arc::clone(&keys));
                (keys, opened.resealed)
            }
        };
        if file.is_authentic(&keys) { Ok((keys, resealed)) } else { Err(damaged(path)) }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("dirs", &self.dirs).finish_non_exhaustive()
    }
}

impl Lock {
    /// Locks a store's directory. Returns `None` if the lock file is missing and cannot be created,
    /// in which case the user cannot write to the store either.
    fn of_store(dir: &Path) -> Result<Option<Self>, Failure> {
        let path = dir.join("lock");
        Self::take(&path)
            .map(Some)
            .or_else(|failure| path.symlink_metadata().map_or(Ok(None), |_| Err(failure)))
    }

    pub(crate) fn take(path: &Path) -> Result<Self, Failure> {
        // NFS locks only a file that is open for writing. Elsewhere, reading is enough.
        let file = create_readable(path)
            .or_else(|_| open_untrusted(path, true))
            .or_else(|_| open_untrusted(path, false))
            .map_err(|error| failed(path, &error))?;
        let end = BootClock.now() + LOCK_WITHIN;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Self(file)),
                Err(TryLockError::WouldBlock) if BootClock.now() < end => {
                    std::thread::sleep(Duration::from_millis(1));
                }
                Err(TryLockError::WouldBlock) => {
                    return Err(failed(path, &io::Error::other("another program has locked it")));
                }
                Err(TryLockError::Error(error)) => return Err(failed(path, &error)),
            }
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough: a process that was forked meanwhile has the file open too.
        let _ = self.0.unlock();
    }
}

/// Fails unless `mount` is the mount point of a removable drive. Programs search nowhere else.
fn require_drive(mount: &Path) -> Result<(), Failure> {
    let mut drives = trine_host::drives().into_iter().flat_map(fs::canonicalize);
    if fs::canonicalize(mount).is_ok_and(|mount| drives.any(|drive| drive == mount)) {
        return Ok(());
    }
    Err(invalid(format!(
        "no removable drive is mounted at {}; plug it in, and name its top directory",
        mount.display()
    )))
}

/// Makes `dir` absolute, because the program may change its working directory later.
fn absolute(dir: PathBuf) -> PathBuf {
    std::path::absolute(&dir).unwrap_or(dir)
}

/// Reads a file without unsealing it, so its contents are not authenticated.
pub(crate) fn read(path: &Path) -> Result<Installation, Failure> {
    match input::read(path, installation::BYTES_MAX) {
        Ok(file) => Installation::decode(&file).ok_or_else(|| damaged(path)),
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err(damaged(path)),
        Err(error) => Err(failed(path, &error)),
    }
}

/// Replaces a file, and removes temporary files. The caller holds the directory's lock, so any
/// temporary file is left over from a crash.
fn write(path: &Path, file: &Installation) -> Result<(), Failure> {
    let dir = path.parent().unwrap_or(path);
    for draft in list(dir).filter(|draft| name_of(draft).starts_with(DRAFT_PREFIX)) {
        let _ = fs::remove_file(draft);
    }
    // The directory's permissions control access to the file.
    offline::replace(path, &file.encode(), create_readable).map_err(|error| failed(path, &error))
}

fn create_dir(dir: &Path, dir_mode: Option<u32>) -> io::Result<()> {
    let Some(bits) = dir_mode.filter(|_| !dir.is_dir()) else {
        return trine_os::fs::create_client_dir(dir);
    };
    trine_os::fs::create_shared_dir(dir, bits)
}

pub(crate) fn is_read_only(dir: &Path) -> bool {
    dir.is_dir() && tempfile::tempfile_in(dir).is_err()
}

fn shared_dir(var: impl Fn(&str) -> Option<String>) -> PathBuf {
    trine_os::dirs::shared_licenses(|name| path_in(&var, name))
}

pub(crate) fn list(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

pub(crate) fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

pub(crate) fn failed(path: &Path, error: &io::Error) -> Failure {
    let message = format!(
        "cannot use {}: {error}; the directory must be writable, and TRINE_LOCAL_DIR selects another",
        path.display()
    );
    Failure::new(Outcome::NotDone, Reason::LocalStore, message)
}

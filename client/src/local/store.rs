//! Where node-locked licenses are found, and how their files are opened and changed.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use license::local::Keys;

use super::installation::{self, Installation, State, damaged, fingerprint, not_opened};
use super::invalid;
use crate::clock::{BootClock, Clock, Moment};
use crate::error::{CallError, Failure, Outcome, Reason};
use crate::offline::{self, DRAFT_PREFIX, Stored, data_dir, path_in};
use crate::proof::VendorRoot;

/// The store's directory on a drive.
const ON_DRIVE: &str = ".trine";
/// Files read in one directory. There is one for each vendor and machine.
const FILES_MAX: usize = 1_000;
const LOCK_WITHIN: Duration = Duration::from_secs(10);
const DRIVES_AGE_MAX: Duration = Duration::from_secs(1);

/// Where node-locked licenses are kept.
#[derive(Clone)]
pub struct Store {
    /// New licenses go into the first.
    dirs: Vec<PathBuf>,
    on_drive: bool,
    searches_drives: bool,
    cache: Arc<Mutex<Cache>>,
}

#[derive(Default)]
struct Cache {
    /// By sealed container, so that a process uses the TPM once.
    keys: BTreeMap<Vec<u8>, Arc<Keys>>,
    drives: Option<(Moment, Vec<PathBuf>)>,
}

/// An exclusive lock between processes.
pub(super) struct Lock(File);

impl Store {
    /// The store in `dir`, for licenses that are bound to this machine.
    pub fn at(dir: impl Into<PathBuf>) -> Self {
        let dirs = vec![absolute(dir.into())];
        Self { dirs, on_drive: false, searches_drives: false, cache: Arc::default() }
    }

    /// The store on the drive that is mounted at `mount`, for licenses that move with it.
    pub fn on_drive(mount: impl AsRef<Path>) -> Self {
        Self { on_drive: true, ..Self::at(mount.as_ref().join(ON_DRIVE)) }
    }

    /// `TRINE_LOCAL_DIR`, or else the directory for all users if it exists and `trine/local` in
    /// the user's data directory. Licenses on mounted drives are found too.
    ///
    /// # Errors
    /// The environment names no directory.
    pub fn from_env() -> Result<Self, CallError> {
        let none = "there is no home directory for node-locked licenses; set TRINE_LOCAL_DIR";
        Self::from_vars(|name| std::env::var(name).ok()).ok_or_else(|| invalid(none).into())
    }

    pub(crate) fn from_vars(var: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let shared = if cfg!(windows) {
            path_in(&var, "ProgramData").map(|data| data.join("Trine").join("local"))
        } else if cfg!(target_os = "macos") {
            Some("/Users/Shared/Trine/local".into())
        } else {
            Some("/var/lib/trine-local".into())
        };
        let own = data_dir(&var).map(|data| data.join("local"));
        let dirs = match path_in(&var, "TRINE_LOCAL_DIR") {
            Some(dir) => vec![absolute(dir)],
            None => shared.filter(|dir| dir.is_dir()).into_iter().chain(own).collect(),
        };
        let store = Self { dirs, on_drive: false, searches_drives: true, cache: Arc::default() };
        (!store.dirs.is_empty()).then_some(store)
    }

    /// Whether there is no file. This is all that a machine without licenses pays for a request.
    pub(crate) fn is_empty(&self) -> bool {
        self.files().is_empty()
    }

    pub(super) fn files(&self) -> Vec<PathBuf> {
        let mut dirs = self.dirs.clone();
        dirs.extend(self.drives().into_iter().filter(|dir| !self.dirs.contains(dir)));
        let is_ours = |path: &PathBuf| {
            // macOS adds files that start with `._` to a FAT drive.
            name_of(path).ends_with(Installation::SUFFIX) && !name_of(path).starts_with('.')
        };
        let list = |dir: &PathBuf| {
            let files = list(dir).filter(is_ours).filter(|path| path.is_file());
            let mut files: Vec<_> = files.take(FILES_MAX).collect();
            files.sort();
            files
        };
        dirs.iter().flat_map(list).collect()
    }

    /// The files with a license of this product or id. One that cannot be read may have it.
    pub(super) fn files_with(&self, name: &str) -> impl Iterator<Item = Result<PathBuf, Failure>> {
        self.files().into_iter().filter_map(move |path| match read(&path) {
            Ok(file) => file.state.entries.iter().any(|it| it.is_named(name)).then_some(Ok(path)),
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

    /// The file for this vendor's licenses, which is created if none opens here.
    pub(super) fn installation(&self, root: &VendorRoot) -> Result<PathBuf, Failure> {
        let dir = &self.dirs[0];
        // A drive is checked before anything is written to it.
        let place = dir.parent().filter(|_| self.on_drive).unwrap_or(dir);
        if self.on_drive {
            require_drive(place)?;
        }
        let host = fingerprint(self.on_drive, place).map_err(|why| not_opened(place, &why))?;
        create_dir(dir, self.on_drive).map_err(|error| failed(dir, &error))?;
        let _lock = Lock::take(&dir.join("lock"))?;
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
    pub(super) fn update<T>(
        &self,
        path: &Path,
        edit: impl FnOnce(&mut State, &Keys) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let _lock = Lock::take(&path.with_file_name("lock"))?;
        let file = read(path)?;
        let (keys, resealed) = self.open(path, &file)?;
        let mut state = file.state.clone();
        let value = edit(&mut state, &keys)?;
        let has_changed = state != file.state;
        if has_changed || resealed.is_some() {
            let file = Installation::new(resealed.unwrap_or(file.sealed), state, &keys);
            // The old seal still opens.
            write(path, &file)
                .or_else(|failure| if has_changed { Err(failure) } else { Ok(()) })?;
        }
        Ok(value)
    }

    /// The keys, and a new seal if the host has changed a little.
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
                let host = fingerprint(on_drive, path.parent().unwrap_or(path));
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
    pub(super) fn take(path: &Path) -> Result<Self, Failure> {
        // NFS locks only a file that is open for writing. Elsewhere, reading is enough.
        let file = create_readable(path)
            .or_else(|_| open_existing(path, true))
            .or_else(|_| open_existing(path, false))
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

/// Programs look only at the mount points of removable drives.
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

/// The program may change its working directory while it holds a seat.
fn absolute(dir: PathBuf) -> PathBuf {
    std::path::absolute(&dir).unwrap_or(dir)
}

/// Creates an empty file that everyone who can enter its directory can lock.
pub(super) fn create_readable(path: &Path) -> io::Result<File> {
    let file = File::create_new(path)?;
    if let Some(permissions) = mode(0o644) {
        let _ = file.set_permissions(permissions);
    }
    Ok(file)
}

/// Opens a lock file, which another user may have replaced with a link or a pipe.
pub(super) fn open_existing(path: &Path, write: bool) -> io::Result<File> {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::custom_flags(
        &mut options,
        nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK,
    );
    options.read(true).write(write).open(path)
}

/// Reads a file without opening its seal, so its contents are good only for display.
pub(super) fn read(path: &Path) -> Result<Installation, Failure> {
    match input::read(path, installation::BYTES_MAX) {
        Ok(file) => Installation::decode(&file).ok_or_else(|| damaged(path)),
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err(damaged(path)),
        Err(error) => Err(failed(path, &error)),
    }
}

/// The caller holds the directory's lock, so any draft is left over from a crash.
fn write(path: &Path, file: &Installation) -> Result<(), Failure> {
    let dir = path.parent().unwrap_or(path);
    for draft in list(dir).filter(|draft| name_of(draft).starts_with(DRAFT_PREFIX)) {
        let _ = fs::remove_file(draft);
    }
    // The directory decides who may use it.
    offline::replace(path, &file.encode(), mode(0o644)).map_err(|error| failed(path, &error))
}

/// A drive's directory is for all users, because user ids differ between machines.
fn create_dir(dir: &Path, on_drive: bool) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(dir)?;
    if let Some(permissions) = mode(0o777).filter(|_| on_drive) {
        let _ = fs::set_permissions(dir, permissions);
    }
    Ok(())
}

/// On Windows, a file inherits the permissions of its directory instead.
pub(super) fn mode(_bits: u32) -> Option<Permissions> {
    #[cfg(unix)]
    return Some(std::os::unix::fs::PermissionsExt::from_mode(_bits));
    #[cfg(not(unix))]
    None
}

pub(super) fn list(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

pub(super) fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

pub(super) fn failed(path: &Path, error: &io::Error) -> Failure {
    let message = format!(
        "cannot use {}: {error}; the directory must be writable, and TRINE_LOCAL_DIR selects another",
        path.display()
    );
    Failure::new(Outcome::NotDone, Reason::LocalStore, message)
}

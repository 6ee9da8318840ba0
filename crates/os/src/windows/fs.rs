//! Access lists, durability and locks of files.

use std::fs::{self, File, Metadata};
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::os::windows::fs::OpenOptionsExt as _;
use std::os::windows::io::{HandleOrInvalid, OwnedHandle};
use std::path::Path;
use std::ptr::null_mut;
use std::time::Duration;

use windows_sys::Win32::Foundation::{
    ERROR_ACCESS_DENIED, ERROR_INVALID_FUNCTION, ERROR_INVALID_PARAMETER, ERROR_NOT_SUPPORTED,
    ERROR_SHARING_VIOLATION, GENERIC_READ, GENERIC_WRITE,
};
use windows_sys::Win32::Storage::FileSystem::{
    CREATE_NEW, CreateDirectoryW, CreateFileW, FILE_ADD_FILE, FILE_ATTRIBUTE_NORMAL,
    FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT, FILE_LIST_DIRECTORY,
    FILE_SHARE_DELETE, FILE_SHARE_READ, FILE_SHARE_WRITE, GetDiskFreeSpaceExW, OPEN_ALWAYS,
};

use super::{acl, check, wide};

/// Access is checked when a file is opened, so the list must be there from its creation.
pub fn create_private(path: &Path) -> io::Result<File> {
    open_with(path, CREATE_NEW, &acl::private(path)?)
}

pub fn open_private(path: &Path) -> io::Result<File> {
    open_with(path, OPEN_ALWAYS, &acl::private(path)?)
}

/// The file inherits its directory's list.
pub fn create_readable(path: &Path) -> io::Result<File> {
    File::create_new(path)
}

/// Copies the list, but not the owner. The copy is protected, because a file that was moved here
/// may have inherited less than a new one would.
pub fn create_like(path: &Path, original: &Path) -> io::Result<File> {
    match acl::of(original)?.split_once('(') {
        Some((_, entries)) => {
            open_with(path, CREATE_NEW, &format!("D:P({}", entries.replace("ID;", ";")))
        }
        None => File::create_new(path),
    }
}

pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    let missing = dir.ancestors().take_while(|it| !it.as_os_str().is_empty() && !it.is_dir());
    Vec::from_iter(missing).iter().rev().try_for_each(|it| create_dir_with(it, &acl::private(it)?))
}

/// Inherits, so that installers decide who may use it. A user's profile is private already.
pub fn create_client_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)
}

/// Inherits, like its directory.
pub fn create_client_file(path: &Path) -> io::Result<File> {
    File::create_new(path)
}

/// With the list of ProgramData, only the creator of a file could replace it.
pub fn create_shared_dir(dir: &Path, _mode: u32) -> io::Result<()> {
    dir.parent().map_or(Ok(()), fs::create_dir_all)?;
    create_dir_with(dir, acl::SHARED)
}

/// Leaves the inherited list.
pub fn set_mode(_path: &Path, _mode: u32) -> io::Result<()> {
    Ok(())
}

pub fn mode(_metadata: &Metadata) -> Option<u32> {
    None
}

pub fn command_to_protect(path: &Path) -> Option<String> {
    let grants = format!("*S-1-5-32-544:F *{}:R YOUR-ACCOUNT:R", acl::SERVICE);
    acl::is_public(&acl::of(path).ok()?)
        .then(|| format!("icacls \"{}\" /inheritance:r /grant:r {grants}", path.display()))
}

pub fn check_writable(dir: &Path) -> io::Result<()> {
    open_dir(dir, FILE_ADD_FILE | FILE_LIST_DIRECTORY).map(drop)
}

pub fn is_program(path: &Path) -> bool {
    path.is_file() || path.with_added_extension("exe").is_file()
}

pub fn open_untrusted(path: &Path, write: bool) -> io::Result<File> {
    File::options().custom_flags(FILE_FLAG_OPEN_REPARSE_POINT).read(true).write(write).open(path)
}

/// A separate file: a lock keeps all other handles from the contents, and a directory has none.
pub fn open_to_lock(path: &Path) -> io::Result<File> {
    let is_dir = path.metadata()?.is_dir();
    let lock = if is_dir { path.join(".lock") } else { path.with_added_extension("lock") };
    File::options().write(true).create(true).truncate(false).open(lock)
}

/// `FlushFileBuffers` needs write access.
pub fn open_to_sync(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}

/// Tries for a second, because a virus scanner that has either file open prevents it.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let mut pauses = (0..10).map(|retry| Duration::from_millis(1 << retry));
    loop {
        match fs::rename(from, to) {
            Err(error) if is_any(&error, &[ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION]) => {
                std::thread::sleep(pauses.next().ok_or(error)?);
            }
            result => return result,
        }
    }
}

/// Does nothing where that is not possible: on some file servers, and without write access.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    let impossible =
        [ERROR_ACCESS_DENIED, ERROR_INVALID_FUNCTION, ERROR_INVALID_PARAMETER, ERROR_NOT_SUPPORTED];
    match open_dir(dir, FILE_ADD_FILE).and_then(|dir| dir.sync_all()) {
        Err(error) if is_any(&error, &impossible) => Ok(()),
        result => result,
    }
}

pub fn write_all_at(mut file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.seek(SeekFrom::Start(offset))?;
    file.write_all(bytes)
}

/// Windows documents no call for this.
pub fn drop_cache(_file: &File) -> io::Result<()> {
    Ok(())
}

pub fn space(dir: &Path) -> io::Result<(u64, u64)> {
    let (dir, mut total, mut free) = (wide(dir)?, 0, 0);
    // SAFETY: The path ends with NUL, and the last output is optional.
    check(unsafe { GetDiskFreeSpaceExW(dir.as_ptr(), &raw mut free, &raw mut total, null_mut()) })?;
    Ok((total, free))
}

/// A colon would name a hidden stream of another file, and a backslash another directory.
pub fn escape_name(name: &str) -> String {
    let escape = |name: String, it: char| name.replace(it, &format!("%{:02X}", it as u8));
    r#"\:*?"<>|"#.chars().fold(name.to_owned(), escape)
}

pub fn unescape_name(name: &str) -> String {
    name.replace("%3A", ":").replace("%2A", "*")
}

/// Leaves an existing directory as it is.
pub(super) fn create_dir_with(dir: &Path, descriptor: &str) -> io::Result<()> {
    let path = wide(dir)?;
    // SAFETY: The path ends with NUL.
    let created =
        acl::create_with(descriptor, |it| check(unsafe { CreateDirectoryW(path.as_ptr(), it) }));
    if dir.is_dir() { Ok(()) } else { created }
}

fn open_with(path: &Path, disposition: u32, list: &str) -> io::Result<File> {
    let (path, access) = (wide(path)?, GENERIC_READ | GENERIC_WRITE);
    let sharing = FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE;
    acl::create_with(list, |security| {
        let (path, flags) = (path.as_ptr(), FILE_ATTRIBUTE_NORMAL);
        // SAFETY: The path ends with NUL, and nothing else owns the new handle.
        let handle = unsafe {
            let raw = CreateFileW(path, access, sharing, security, disposition, flags, null_mut());
            HandleOrInvalid::from_raw_handle(raw)
        };
        OwnedHandle::try_from(handle).map(File::from).map_err(|_| io::Error::last_os_error())
    })
}

fn open_dir(dir: &Path, access: u32) -> io::Result<File> {
    File::options().access_mode(access).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(dir)
}

fn is_any(error: &io::Error, codes: &[u32]) -> bool {
    error.raw_os_error().is_some_and(|code| codes.contains(&code.cast_unsigned()))
}

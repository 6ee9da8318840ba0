//! Permissions, durability and locks of files.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
    fchown,
};
use std::path::Path;

use nix::libc::{O_NOFOLLOW, O_NONBLOCK};
use nix::unistd::{AccessFlags, access};

/// Creates a new file for the user alone.
pub fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Opens a file for writing. A missing one is created for the user alone.
pub fn open_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Creates a new file that all users of its directory can read, whatever the umask.
pub fn create_readable(path: &Path) -> io::Result<File> {
    let file = File::create_new(path)?;
    // FAT has no permissions.
    let _ = file.set_permissions(Permissions::from_mode(0o644));
    Ok(file)
}

/// Creates a new file with the owner and permissions of `original`. It also gets the same group,
/// unless that is not permitted and the group has no rights of its own.
pub fn create_like(path: &Path, original: &Path) -> io::Result<File> {
    let (original, file) = (original.metadata()?, create_private(path)?);
    copy_owner(&file, &original)
        .and_then(|()| file.set_permissions(original.permissions()))
        .inspect_err(|_| _ = fs::remove_file(path))?;
    Ok(file)
}

/// The shipped units forbid `fchown`, even one that changes nothing.
fn copy_owner(file: &File, original: &Metadata) -> io::Result<()> {
    let created = file.metadata()?;
    let same_user = created.uid() == original.uid();
    if same_user && created.gid() == original.gid() {
        return Ok(());
    }
    let group_matters = (original.mode() >> 3) & 0o7 != original.mode() & 0o7;
    match fchown(file, Some(original.uid()), Some(original.gid())) {
        // `install -o USER` leaves the group at root, which that user cannot assign.
        Err(_) if same_user && !group_matters => Ok(()),
        result => result,
    }
}

/// Creates a directory and its parents, for the user alone.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Creates a directory of a client library's, and its parents.
pub fn create_client_dir(dir: &Path) -> io::Result<()> {
    create_private_dir(dir)
}

/// Creates a new file in such a directory.
pub fn create_client_file(path: &Path) -> io::Result<File> {
    create_private(path)
}

/// Creates a directory of licenses for all users, and its parents.
pub fn create_shared_dir(dir: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    // FAT has no permissions.
    let _ = set_mode(dir, mode);
    Ok(())
}

/// Sets the permission bits.
pub fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// The file's mode, if the system has modes.
pub fn mode(metadata: &Metadata) -> Option<u32> {
    Some(metadata.mode())
}

/// If every user can access the file, returns the command that prevents it.
pub fn command_to_protect(path: &Path) -> Option<String> {
    (path.metadata().ok()?.mode() & 0o007 != 0).then(|| format!("chmod o= {}", path.display()))
}

/// Fails unless the user can list the directory and create files in it.
pub fn check_writable(dir: &Path) -> io::Result<()> {
    Ok(access(dir, AccessFlags::all())?)
}

/// Whether `path` is an executable file.
pub fn is_program(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.mode() & 0o111 != 0)
}

/// Opens a lock file, which another user may have replaced with a link or a pipe.
pub fn open_untrusted(path: &Path, write: bool) -> io::Result<File> {
    File::options().custom_flags(O_NOFOLLOW | O_NONBLOCK).read(true).write(write).open(path)
}

/// Opens what stands for an existing file or directory in locks, which hinder no reader or writer.
pub fn open_to_lock(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Opens a file to read and to sync it.
pub fn open_to_sync(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Replaces `to` in one step. [`sync_dir`] makes that durable.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// Makes the names in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Leaves the file's position undefined.
pub fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

/// Drops a synced file's pages from the cache.
#[cfg(target_os = "linux")]
pub fn drop_cache(file: &File) -> io::Result<()> {
    use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
    Ok(posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
}

/// The size of a directory's file system, and what a user may still write, in bytes.
#[cfg(feature = "programs")]
pub fn space(dir: &Path) -> io::Result<(u64, u64)> {
    let found = nix::sys::statvfs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
    Ok((bytes(found.blocks()), bytes(found.blocks_available())))
}

/// Escapes the characters of a name that this system does not allow in a file's, apart from `/`.
pub fn escape_name(name: &str) -> String {
    name.to_owned()
}

/// Undoes [`escape_name`] for the characters that an identity may have.
pub fn unescape_name(name: &str) -> String {
    name.to_owned()
}

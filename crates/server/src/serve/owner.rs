//! Keeps a server's files its service user's when root runs a command.
//!
//! Root also sees more of the host's fingerprint, so it must not seal that user's containers.

use std::ffi::CString;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

use admin::context::SYSTEM_SERVER_DIR;
use common::failure::Failure;
use common::files;
use nix::unistd::{Gid, Uid, User, geteuid, initgroups, setgid, setgroups, setuid};

use super::directory::sync;

/// Creates a missing server directory. The system's belongs to the user of the systemd unit.
pub(super) fn create(dir: &Path) -> Result<(), Failure> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|path| !path.exists()).collect();
    files::private_dir("server directory", dir)?;
    let is_system = dir == Path::new(SYSTEM_SERVER_DIR) && geteuid().is_root();
    let user = is_system.then(|| User::from_name("trine").ok().flatten()).flatten();
    for path in missing {
        if let Some(User { uid, gid, .. }) = &user {
            lchown(path, Some(uid.as_raw()), Some(gid.as_raw()))
                .map_err(|error| Failure::writing("directory", path, &error))?;
        }
        path.parent().map_or(Ok(()), sync)?;
    }
    Ok(())
}

/// If root runs this process, continues as the owner of `dir`.
pub(super) fn switch_to(dir: &Path) -> Result<(), Failure> {
    let Some((uid, gid)) = other_owner(dir) else { return Ok(()) };
    let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
    // Its groups may give it the TPM.
    let name = User::from_uid(uid).ok().flatten().and_then(|user| CString::new(user.name).ok());
    name.map_or_else(|| setgroups(&[]), |name| initgroups(&name, gid))
        .and_then(|()| setgid(gid))
        .and_then(|()| setuid(uid))
        .map_err(|error| {
            Failure::failed(format!("cannot switch to the owner of {}: {error}", dir.display()))
                .next(format!("run this as user {uid}"))
        })
}

/// Gives a file that root wrote to the owner of `dir`.
pub(super) fn give(file: &Path, dir: &Path) -> Result<(), Failure> {
    let Some((uid, gid)) = other_owner(dir) else { return Ok(()) };
    lchown(file, Some(uid), Some(gid)).map_err(|error| Failure::writing("file", file, &error))
}

fn other_owner(dir: &Path) -> Option<(u32, u32)> {
    let found = dir.metadata().ok().filter(|found| geteuid().is_root() && found.uid() != 0)?;
    Some((found.uid(), found.gid()))
}

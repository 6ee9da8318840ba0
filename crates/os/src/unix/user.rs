//! User accounts, and what root does on their behalf.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown, lchown};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use nix::unistd::{self, getegid, geteuid};

/// The environment variable with the user's name.
pub const NAME_VARIABLE: &str = "USER";

/// Whether this process runs as root.
pub fn is_administrator() -> bool {
    geteuid().is_root()
}

/// A Unix user with a group.
#[derive(Debug, Clone, Copy)]
pub struct User {
    /// The user id.
    pub uid: u32,
    gid: u32,
}

impl User {
    /// The effective user of this process.
    pub fn current() -> Option<Self> {
        Some(Self { uid: geteuid().as_raw(), gid: getegid().as_raw() })
    }

    /// The user with this login name.
    pub fn named(name: &str) -> Option<Self> {
        let found = unistd::User::from_name(name).ok()??;
        Some(Self { uid: found.uid.as_raw(), gid: found.gid.as_raw() })
    }

    /// The owner of a file.
    pub fn owning(file: &Metadata) -> Option<Self> {
        Some(Self { uid: file.uid(), gid: file.gid() })
    }

    /// The login name.
    pub fn name(self) -> Option<String> {
        Some(unistd::User::from_uid(self.uid.into()).ok()??.name)
    }

    /// Makes the user own a file, or a link itself.
    pub fn give(self, path: &Path) -> io::Result<()> {
        lchown(path, Some(self.uid), Some(self.gid))
    }

    /// Sets the mode of an open file, and its owner if there is one.
    pub fn set_access(file: &File, owner: Option<Self>, mode: u32) -> io::Result<()> {
        fchown(file, owner.map(|it| it.uid), owner.map(|it| it.gid))?;
        file.set_permissions(Permissions::from_mode(mode))
    }

    /// Makes `command` run as this user.
    pub fn apply_to(self, command: &mut Command) {
        command.uid(self.uid).gid(self.gid);
    }

    /// Continues this process as the user, with all of the user's groups.
    #[cfg(target_os = "linux")]
    pub fn switch(self) -> io::Result<()> {
        match self.name().and_then(|name| std::ffi::CString::new(name).ok()) {
            Some(name) => unistd::initgroups(&name, self.gid.into())?,
            None => unistd::setgroups(&[])?,
        }
        unistd::setgid(self.gid.into())?;
        Ok(unistd::setuid(self.uid.into())?)
    }
}

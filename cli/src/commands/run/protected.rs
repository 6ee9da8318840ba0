//! `trine run --protected`: decrypts a program into an anonymous file in memory.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use admin::connection::Connection;
use common::failure::Failure;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use trine_client::Seat;
use trine_client::content::{ContentKey, Protected};

/// The whole program is held in memory.
const BYTES_MAX: u64 = 4 << 30;

pub(super) struct Encrypted {
    path: PathBuf,
    file: Protected<File>,
}

/// The job inherits the descriptor, because an interpreter opens a script by its path.
pub(super) struct Decrypted(File);

impl Encrypted {
    /// Checks the file before a seat is taken for it.
    pub(super) fn open(path: &Path, product: &str) -> Result<Self, Failure> {
        let metadata = path.metadata().map_err(|error| unreadable(path, &error))?;
        if !metadata.is_file() || metadata.len() > BYTES_MAX {
            return Err(Failure::usage(format!(
                "{} must be a regular file of at most 4 GiB",
                path.display()
            )));
        }
        let file =
            File::open(path).and_then(Protected::open).map_err(|error| unreadable(path, &error))?;
        if !file.product().eq_ignore_ascii_case(product) {
            let (path, needed) = (path.display(), file.product());
            return Err(Failure::usage(format!("{path} needs a seat of {needed}, not {product}")));
        }
        Ok(Self { path: path.to_owned(), file })
    }

    pub(super) async fn decrypt(
        self,
        connection: &Connection,
        seat: &Seat,
    ) -> Result<Decrypted, Failure> {
        let key = seat.content_key().await.map_err(|error| connection.unread(&error))?;
        // On another thread, so that the seat is renewed meanwhile.
        let file = tokio::task::spawn_blocking(move || into_memory(self.file, &key)).await;
        file.map_err(Failure::failed)?
            .map(Decrypted)
            .map_err(|error| unreadable(&self.path, &error))
    }
}

impl Decrypted {
    pub(super) fn path(&self) -> OsString {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

/// Refuses a protected file as an ordinary program; a shell would run it as a script.
pub(super) fn require_plain(program: &Path) -> Result<(), Failure> {
    // A bare name is looked up in PATH.
    let is_path = program.components().count() > 1;
    if is_path && program.is_file() && File::open(program).and_then(Protected::open).is_ok() {
        return Err(
            Failure::usage(format!("{} is encrypted", program.display())).next("add --protected")
        );
    }
    Ok(())
}

fn into_memory(encrypted: Protected<File>, key: &ContentKey) -> io::Result<File> {
    let create = |flags| memfd_create("trine-protected", MFdFlags::MFD_ALLOW_SEALING | flags);
    // With vm.memfd_noexec = 1 the file needs MFD_EXEC, which Linux before 6.3 rejects.
    let mut file = File::from(match create(MFdFlags::from_bits_retain(nix::libc::MFD_EXEC)) {
        Err(Errno::EINVAL) => create(MFdFlags::empty()),
        created => created,
    }?);
    io::copy(&mut encrypted.decrypt(key)?, &mut file)?;
    let seals = SealFlag::F_SEAL_WRITE | SealFlag::F_SEAL_GROW | SealFlag::F_SEAL_SHRINK;
    fcntl(&file, FcntlArg::F_ADD_SEALS(seals))?;
    Ok(file)
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::InvalidData => Failure::usage(format!("{}: {error}", path.display())),
        _ => Failure::reading("protected program", path, error),
    }
}

//! Names that a process holds without writing a file: Linux's abstract sockets.

use std::io;
use std::time::Duration;

use sha2::{Digest, Sha256};

use crate::clock::{BootClock, Clock as _};
use crate::local::store::LOCK_WITHIN;

/// Held until it is dropped, or its process ends.
pub(super) struct Held {
    #[cfg(target_os = "linux")]
    _socket: std::os::unix::net::UnixDatagram,
}

/// A socket's name may have 107 bytes.
fn start(prefix: &str) -> String {
    format!("trine-{}-", hex::encode(&Sha256::digest(prefix)[..8]))
}

#[cfg(target_os = "linux")]
pub(super) fn hold(prefix: &str, name: &str) -> io::Result<Held> {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    let address = SocketAddr::from_abstract_name(start(prefix) + name)?;
    Ok(Held { _socket: UnixDatagram::bind_addr(&address)? })
}

#[cfg(not(target_os = "linux"))]
pub(super) fn hold(_: &str, _: &str) -> io::Result<Held> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

/// Waits until no other process holds the lock of `prefix`.
pub(super) fn lock(prefix: &str) -> io::Result<Held> {
    let end = BootClock.now() + LOCK_WITHIN;
    loop {
        match hold(prefix, "lock") {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && BootClock.now() < end => {
                std::thread::sleep(Duration::from_millis(1));
            }
            held => return held,
        }
    }
}

/// The names that are held under `prefix`.
pub(super) fn list(prefix: &str) -> io::Result<Vec<String>> {
    let (table, start) = (std::fs::read("/proc/net/unix")?, format!(" @{}", start(prefix)));
    let name = |line: &str| Some(line.split_once(&start)?.1.to_owned());
    Ok(String::from_utf8_lossy(&table).lines().filter_map(name).collect())
}

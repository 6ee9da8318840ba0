//! Names that show that a process lives, or that it is in some state.
//!
//! A marker is a socket in Linux's abstract namespace. The kernel removes it when the last process
//! with its descriptor ends, however that happens. The containers of a pod share that namespace.
//! Other systems have no markers.

use std::io;

/// Exists until it is dropped. A forked child keeps it too, until it executes a program.
#[derive(Debug)]
pub struct Marker {
    name: String,
    #[cfg(target_os = "linux")]
    _socket: std::os::unix::net::UnixListener,
}

impl Marker {
    /// `None` if the name is taken.
    #[cfg(target_os = "linux")]
    pub fn new(name: String) -> Option<Self> {
        use std::os::linux::net::SocketAddrExt as _;
        use std::os::unix::net::{SocketAddr, UnixListener};

        let address = SocketAddr::from_abstract_name(format!("trine/{name}")).ok()?;
        Some(Self { name, _socket: UnixListener::bind_addr(&address).ok()? })
    }

    /// Only Linux has markers.
    #[cfg(not(target_os = "linux"))]
    pub fn new(_name: String) -> Option<Self> {
        None
    }

    /// A marker with a name that was not used before.
    pub fn unique() -> Option<Self> {
        Self::new(format!("{}-{}", std::process::id(), crate::since_boot()?.as_nanos()))
    }

    /// The name by which others watch it.
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// Returns a future that is ready when the marker has ended.
///
/// # Errors
/// `ConnectionRefused` if it does not exist, and `WouldBlock` if it was watched too often.
#[cfg(all(feature = "programs", target_os = "linux"))]
pub async fn watch(name: &str) -> io::Result<impl Future<Output = ()> + use<>> {
    watch_of(name, None).await
}

/// The same, but only if this user has made it. Any user can take a name.
#[cfg(all(feature = "programs", target_os = "linux"))]
pub async fn watch_own(name: &str) -> io::Result<impl Future<Output = ()> + use<>> {
    watch_of(name, Some(nix::unistd::geteuid().as_raw())).await
}

#[cfg(all(feature = "programs", target_os = "linux"))]
async fn watch_of(name: &str, uid: Option<u32>) -> io::Result<impl Future<Output = ()> + use<>> {
    // The connection is never accepted. The kernel resets it when the socket closes.
    let connection = tokio::net::UnixStream::connect(format!("\0trine/{name}")).await?;
    if uid.is_some() && uid != Some(connection.peer_cred()?.uid()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(async move {
        if connection.readable().await.is_err() {
            // The runtime is ending.
            std::future::pending().await
        }
    })
}

/// Only Linux has markers.
#[cfg(all(feature = "programs", not(target_os = "linux")))]
pub async fn watch(_name: &str) -> io::Result<std::future::Pending<()>> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Identifies this process's namespace of a kind, such as `net`.
pub fn namespace(kind: &str) -> io::Result<String> {
    Ok(std::fs::read_link(format!("/proc/self/ns/{kind}"))?.display().to_string())
}

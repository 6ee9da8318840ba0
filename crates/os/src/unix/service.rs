//! The Windows service of a single server. Linux has a systemd unit, so these calls fail.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::Notify;

/// A connection to the service manager, with an administrator's rights.
pub enum Manager {}

impl Manager {
    /// Connects to the service manager. Only Windows supports this.
    pub fn connect() -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Stops the service, and registers a copy of this program as it. Returns the copy's path.
    pub fn install(&self, _arguments: &[&str]) -> io::Result<PathBuf> {
        match *self {}
    }

    /// Starts the service.
    pub fn start(&self) -> io::Result<()> {
        match *self {}
    }

    /// Whether the service has stopped.
    pub fn is_stopped(&self) -> io::Result<bool> {
        match *self {}
    }

    /// Stops and removes the service. Returns whether there was one.
    pub fn uninstall(&self) -> io::Result<bool> {
        match *self {}
    }
}

/// Runs `work` as the service. It is notified when it should stop, and returns an exit code.
pub fn run(_work: impl Fn(Arc<Notify>) -> u8 + Send + Sync + 'static) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

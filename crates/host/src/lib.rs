//! Binds a container to a machine or to a drive, by its fingerprint and its TPM.
//!
//! Nothing here needs root, runs a program or writes a file.

mod claim;
mod fingerprint;
mod processor;
#[cfg(any(windows, test))]
mod smbios;
pub mod sysfs;
#[cfg_attr(windows, path = "system/windows.rs")]
#[cfg_attr(target_os = "macos", path = "system/macos.rs")]
#[cfg_attr(not(any(windows, target_os = "macos")), path = "system/linux.rs")]
mod system;
pub mod tpm;
mod value;

pub use claim::{claim, lasting_claim};
pub use fingerprint::{Fingerprint, HostError, Opened};
pub use system::drives;

/// Whether a server uses a TPM without being told to. On Windows, an administrator restores the
/// containers, and may send TPM commands that the service may not.
pub const BINDS_SERVERS_TO_TPM: bool = !cfg!(windows);

/// The traits of a server on this machine, with a key file of these contents.
pub fn server_traits(key_file: Option<&[u8]>) -> license::traits::Traits {
    if cfg!(target_os = "linux") {
        return sysfs::gather("/".as_ref(), key_file);
    }
    license::traits::Traits::of(system::machine().into_iter().chain(key_file.map(sysfs::key_trait)))
}

//! Binds a container to a machine or to a drive, by its fingerprint and its TPM.
//!
//! Nothing here needs root, runs a program or writes a file.

mod fingerprint;
#[cfg(any(windows, test))]
mod smbios;
pub mod sysfs;
#[cfg_attr(windows, path = "system/windows.rs")]
#[cfg_attr(target_os = "macos", path = "system/macos.rs")]
#[cfg_attr(not(any(windows, target_os = "macos")), path = "system/linux.rs")]
mod system;
pub mod tpm;
mod value;

pub use fingerprint::{Fingerprint, HostError, Opened};
pub use system::drives;

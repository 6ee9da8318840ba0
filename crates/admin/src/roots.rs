//! Vendor root files that a command line names.

use std::path::{Path, PathBuf};

use common::failure::Failure;
use common::files;
use trine_client::proof::VendorRoot;

/// Reads one vendor root file.
pub fn read_root(path: &Path) -> Result<VendorRoot, Failure> {
    let bytes = files::read("vendor root", path, license::codec::LENGTH_MAX as u64)?;
    let root = trine_client::proof::vendor_root(&bytes);
    root.map_err(|why| Failure::usage(format!("{}: {why}", path.display())))
}

/// Reads several vendor root files.
pub fn read_roots(paths: &[PathBuf]) -> Result<Vec<VendorRoot>, Failure> {
    paths.iter().map(|path| read_root(path)).collect()
}

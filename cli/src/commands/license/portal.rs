//! The flags that name a vendor's portal.

use std::path::{Path, PathBuf};

use clap::Args;
use common::failure::Failure;
use common::files;
use trine_activation::Portal;
use vendor::directory::FILE_BYTES_MAX;

#[derive(Debug, Args)]
pub(super) struct PortalArgs {
    /// The vendor's portal; HTTPS, except on loopback
    #[arg(long, value_name = "URL", env = "TRINE_PORTAL")]
    portal: String,
    /// PEM file with the portal's CA [default: the system's CAs]
    #[arg(long, value_name = "FILE", env = "TRINE_PORTAL_CA")]
    portal_ca: Option<PathBuf>,
}

impl PortalArgs {
    pub(super) fn open(&self) -> Result<Portal, Failure> {
        open(&self.portal, self.portal_ca.as_deref())
    }
}

pub(super) fn open(url: &str, ca: Option<&Path>) -> Result<Portal, Failure> {
    let ca = ca.map(|path| files::read_raw("CA file", path, FILE_BYTES_MAX));
    Portal::new(url, ca.transpose()?.map(|ca| input::to_pem(&ca)).as_deref(), None)
}

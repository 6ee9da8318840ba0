//! The file of a joined server, beside the credentials files.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::error::CallError;
use crate::identity::FILE_BYTES_MAX;
use crate::{Client, offline};

const SUFFIX: &str = ".joined.json";

/// Programs with different versions of this library share it, so a new field must be optional.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) hosts: String,
    pub(super) subject: String,
    pub(super) token: String,
    /// SHA-256 of the code that it joined with, in hexadecimal.
    pub(super) code: String,
    /// DER, in hexadecimal.
    pub(super) cas: Vec<String>,
}

pub(super) fn path(dir: &Path, cluster: &str) -> PathBuf {
    dir.join(format!("{}{SUFFIX}", hex::encode(&Sha256::digest(cluster)[..8])))
}

/// Whether a file is that of a joined server.
pub fn is_record(path: &Path) -> bool {
    path.to_string_lossy().ends_with(SUFFIX)
}

/// Creates the directory and a draft in it, so that a code is not used in vain.
pub(super) fn check_writable(dir: &Path, is_shared: bool) -> io::Result<()> {
    let missing: Vec<_> =
        dir.ancestors().take_while(|it| it.file_name().is_some() && !it.exists()).collect();
    offline::create_private_dir(dir)?;
    if let Some(readable) = mode(0o755).filter(|_| is_shared) {
        missing.into_iter().try_for_each(|dir| fs::set_permissions(dir, readable.clone()))?;
    }
    tempfile::NamedTempFile::with_prefix_in(offline::DRAFT_PREFIX, dir).map(drop)
}

/// `None` on Windows, where a file inherits the access list of its directory.
fn mode(_bits: u32) -> Option<fs::Permissions> {
    #[cfg(unix)]
    return Some(std::os::unix::fs::PermissionsExt::from_mode(_bits));
    #[cfg(not(unix))]
    None
}

impl Record {
    pub(super) fn read(path: &Path) -> Option<Self> {
        serde_json::from_str(&input::read_text(path, FILE_BYTES_MAX).ok()?).ok()
    }

    pub(super) fn save(&self, path: &Path, is_shared: bool) -> io::Result<()> {
        offline::replace(path, &serde_json::to_vec_pretty(self)?, mode(0o644).filter(|_| is_shared))
    }

    pub(super) fn set_cas(&mut self, cas: &[Vec<u8>]) {
        self.cas = cas.iter().map(hex::encode).collect();
    }

    pub(super) fn trusted(&self) -> Vec<pki::Ca> {
        super::to_cas(self.cas.iter().filter_map(|it| hex::decode(it).ok()).collect())
    }

    /// The CAs that a server names, if it proves that it knows this machine's token. The token
    /// is not sent. No CA's key takes part, so a stolen one cannot introduce another CA.
    pub(super) async fn current_cas(
        &self,
        server: &Client,
    ) -> Result<Option<Vec<Vec<u8>>>, CallError> {
        let nonce = server.core.nonce();
        let named = server.operator().authorities(&self.subject, &nonce).await?;
        let key = Sha256::digest(&self.token).into();
        // Each nonce is used once, so the time of this comparison tells nothing.
        let is_proved =
            named.tag == pki::joining::authorities_tag(&key, &nonce, &named.certificates);
        Ok(is_proved.then_some(named.certificates))
    }
}

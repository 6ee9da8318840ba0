//! The node's container, encrypted to the backup keys that its configuration names.
//!
//! Only the configuration chooses these keys, so a caller cannot obtain a share by supplying a key.

#![expect(deprecated, reason = "backup keys are X25519 keys")]

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use age::x25519::Recipient;
use license::container::Container;
use serde::{Deserialize, Serialize};

use crate::base::config::FILE_BYTES_MAX;

const RECIPIENTS_MAX: usize = 16;

/// The contents of `recovery.json` in the data directory.
#[derive(Serialize, Deserialize)]
pub struct Recovery {
    /// The age public keys from the setting `backup.recipients`.
    pub recipients: Vec<String>,
    /// The path from the setting `backup.plan`.
    plan: Option<PathBuf>,
    /// The encrypted container in the age format, in hexadecimal.
    container: String,
}

impl Recovery {
    pub(crate) fn path(data: &Path) -> PathBuf {
        data.join("recovery.json")
    }

    /// Parses `backup.recipients`.
    pub fn recipients(named: &[String]) -> Result<Vec<Recipient>, String> {
        if named.len() > RECIPIENTS_MAX {
            return Err(format!("backup.recipients takes at most {RECIPIENTS_MAX} keys"));
        }
        // The text is not shown, because it may be a secret key.
        let error = "backup.recipients takes public keys that begin with age1, as `trine cluster \
                     backup-key` prints them";
        named.iter().map(|text| text.parse().map_err(|_| error.to_owned())).collect()
    }

    pub(crate) fn new(
        container: &Container,
        recipients: &[String],
        plan: Option<PathBuf>,
    ) -> io::Result<Self> {
        let keys = Self::recipients(recipients).map_err(io::Error::other)?;
        let encryptor = age::Encryptor::with_recipients(keys.iter().map(|key| key as _));
        let mut output = encryptor.map_err(io::Error::other)?.wrap_output(Vec::new())?;
        output.write_all(&container.encode())?;
        Ok(Self { recipients: recipients.to_vec(), plan, container: hex::encode(output.finish()?) })
    }

    /// Reads `recovery.json`. Returns `None` if it is absent, as on a node without recipients.
    pub fn read(data: &Path) -> io::Result<Option<Self>> {
        match input::read(&Self::path(data), FILE_BYTES_MAX) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads the encrypted plan. It is not cached, because a bundle replaces it without a restart.
    pub(crate) fn plan(&self) -> String {
        let Some(path) = &self.plan else { return String::new() };
        input::read_text(path, 3 << 20).unwrap_or_else(|error| {
            tracing::warn!(file = %path.display(), %error, "cannot read the plan for a backup");
            String::new()
        })
    }

    /// Returns the encrypted container, in the age format.
    pub fn container(&self) -> Vec<u8> {
        hex::decode(&self.container).unwrap_or_default()
    }
}

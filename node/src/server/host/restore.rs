//! Prepares a data directory for a restore: empty, with the node's container.

use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use license::container::Container;
use serde::{Deserialize, Serialize};

use super::seal::Host;
use super::{HostError, container};
use crate::base::config::Config;
use crate::base::entropy::Entropy;
use crate::store::directory::{RESTORE_MARKER, SET_ASIDE, lock};

/// What one node needs for a restore. It is as secret as the node's container.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreFile {
    /// The restore's id, which distinguishes a repeated preparation from that of another restore.
    pub restore: u64,
    /// The node's id.
    pub node: u64,
    /// Its container file from the backup, hexadecimal.
    pub container: Option<String>,
}

/// The state of a data directory before a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Preparation {
    /// It was prepared for this restore before.
    Done,
    /// No node has used it.
    Unused,
    /// A node has used it, and is stopped.
    HoldsData,
}

impl RestoreFile {
    /// Returns the state of the data directory without changing it. Fails if it is in use.
    pub fn examine(&self, config: &Config) -> Result<Preparation, HostError> {
        let marker = fs::read_to_string(config.data.join(RESTORE_MARKER));
        if marker.is_ok_and(|text| text == self.restore.to_string()) {
            return Ok(Preparation::Done);
        }
        self.decode(config)?;
        if !config.data.join("engine").exists() {
            return Ok(Preparation::Unused);
        }
        drop(lock(&config.data)?);
        Ok(Preparation::HoldsData)
    }

    /// Moves the directory's contents into a subdirectory, which it returns if there were any,
    /// and seals the container to this host. Without a container in this file, the one in the
    /// directory stays if it opens here. Can be repeated after an interruption.
    pub fn prepare(
        &self,
        config: &Config,
        entropy: &Arc<dyn Entropy>,
    ) -> Result<Option<PathBuf>, HostError> {
        let (data, host) = (&config.data, Host::of(config)?);
        let failed = |error: io::Error| HostError::Container {
            path: container::file(data),
            reason: format!("cannot prepare its directory: {error}"),
        };
        let restored = self.decode(config)?;
        fs::create_dir_all(data).map_err(failed)?;
        let _lock = lock(data)?;
        let aside = data.join(format!("{SET_ASIDE}{}", self.restore));
        for entry in fs::read_dir(data).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            // The node's current certificate may be among the renewals.
            let stays = name == "lock"
                || name == "renewals"
                || trine_os::is_file_system_entry(&name.to_string_lossy())
                || name.to_string_lossy().starts_with(SET_ASIDE);
            if !stays && !aside.join(&name).exists() {
                fs::create_dir_all(&aside).map_err(failed)?;
                fs::rename(data.join(&name), aside.join(&name)).map_err(failed)?;
            }
        }
        let kept = match (&restored, container::read(&aside, &host)) {
            (None, Ok(opened)) => opened.map(|opened| opened.container),
            (Some(_), _) | (None, Err(HostError::OtherHost { .. })) => None,
            (None, Err(error)) => return Err(error),
        };
        if let Some(container) = restored.or(kept) {
            host.seal(&container::file(data), &container, entropy)?;
        }
        let marker = self.restore.to_string();
        container::write_private(&data.join(RESTORE_MARKER), marker.as_bytes()).map_err(failed)?;
        Ok(aside.exists().then_some(aside))
    }

    fn decode(&self, config: &Config) -> Result<Option<Container>, HostError> {
        let decode = |text| Container::decode(&hex::decode(text).unwrap_or_default());
        self.container.as_ref().map(decode).transpose().map_err(|error| HostError::Container {
            path: container::file(&config.data),
            reason: format!("its copy in the restore file is unusable: {error}"),
        })
    }
}

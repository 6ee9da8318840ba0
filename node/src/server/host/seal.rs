//! Seals a node's container to this host's fingerprint and TPM, and unseals it.
//!
//! The fingerprint (`Traits`) is a set of weighted properties of the host. The tolerance says how
//! much of it may change before the container no longer opens.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use license::container::Container;
use license::hostseal::{Opened, OtherHost, SealRefusal, SealedContainer};
use license::traits::{Tolerance, Traits};
use trine_host::tpm::{self, OpenError, TpmError, TpmKey};

use super::{HostError, container};
use crate::base::config::{Config, FILE_BYTES_MAX};
use crate::base::entropy::{Entropy, EntropyRng};
use crate::store::recovery::Recovery;

/// This host's fingerprint, and the settings for sealing a container to it.
pub(super) struct Host {
    traits: Traits,
    tolerance: Tolerance,
    /// The setting `container.tpm`. If it is not set, this is `Some(false)` with a key file or
    /// where servers are not bound to a TPM by default, and otherwise `None`.
    tpm: Option<bool>,
    /// The TPM key of the container that was opened.
    bound: OnceLock<TpmKey>,
    /// `backup.recipients` and `backup.plan`.
    backup: (Vec<String>, Option<PathBuf>),
}

impl Host {
    /// Collects this host's fingerprint, including the key file that `config` names.
    pub(super) fn of(config: &Config) -> Result<Self, HostError> {
        let key =
            config.container_key().map_err(|wrong| HostError::Config { wrong: vec![wrong] })?;
        let traits = trine_host::server_traits(key.as_deref());
        let tpm =
            config.tpm.or((key.is_some() || !trine_host::BINDS_SERVERS_TO_TPM).then_some(false));
        let backup = (config.backup_recipients.clone(), config.backup_plan.clone());
        let tolerance = config.container.tolerance;
        Ok(Self { traits, tolerance, tpm, bound: OnceLock::new(), backup })
    }

    /// Writes the container's copy for backups, or removes it if no recipient is configured.
    pub(super) fn export(&self, data: &Path, container: &Container) -> Result<(), HostError> {
        let (path, (recipients, plan)) = (Recovery::path(data), &self.backup);
        let export = || {
            if recipients.is_empty() {
                return if path.exists() { std::fs::remove_file(&path) } else { Ok(()) };
            }
            tracing::info!(?recipients, "these backup keys can restore the container on any host");
            let plan = plan.as_deref().map(std::path::absolute).transpose()?;
            let recovery = Recovery::new(container, recipients, plan)?;
            container::write_private(&path, &serde_json::to_vec(&recovery)?)
        };
        export().map_err(|error| failed(&path, format!("cannot write it: {error}")))
    }

    /// Opens the sealed container that was read from `path`.
    pub(super) fn open(&self, path: &Path, file: &[u8]) -> Result<Opened, HostError> {
        let sealed = decode(path, file)?;
        let (opened, key) = tpm::open(&sealed, &self.traits).map_err(|error| match error {
            OpenError::Seal(SealRefusal::OtherHost(other)) => {
                HostError::OtherHost { path: path.to_owned(), other }
            }
            error => failed(path, error.to_string()),
        })?;
        if let Some(key) = key {
            self.bound.get_or_init(|| key);
        }
        Ok(opened)
    }

    /// Reseals the container if the fingerprint, the tolerance or the TPM binding has changed.
    pub(super) fn reseal_if_changed(
        &self,
        path: &Path,
        opened: &Opened,
        entropy: &Arc<dyn Entropy>,
    ) -> Result<(), HostError> {
        let Opened { container, gone, new, tolerance } = opened;
        if !gone.is_empty() {
            tracing::warn!(
                gone = gone.join(", "),
                new = new.join(", "),
                "the host has changed; the container is resealed to the new host fingerprint"
            );
        }
        // Binding an existing container takes a setting, because it then opens only with this TPM.
        let before = self.bound.get().copied();
        let key = self.tpm_key(path, || before)?;
        if before.is_some() && key.is_none() {
            tracing::warn!("the container is no longer bound to the TPM, as configured");
        }
        if gone.is_empty() && new.is_empty() && *tolerance == self.tolerance && key == before {
            return Ok(());
        }
        self.write(path, container, key, entropy)
    }

    /// Seals a new container to this host, and to its TPM if it has one.
    pub(super) fn seal(
        &self,
        path: &Path,
        container: &Container,
        entropy: &Arc<dyn Entropy>,
    ) -> Result<(), HostError> {
        let key = self.tpm_key(path, || match tpm::key() {
            Ok(key) => Some(key),
            Err(TpmError::Absent) => None,
            Err(error) => {
                tracing::warn!(%error, "the container is not bound to the TPM; to bind it, fix this and set container.tpm = true");
                None
            }
        })?;
        self.write(path, container, key, entropy)
    }

    /// Returns the TPM key as `container.tpm` requires, or `default` if that is not set.
    fn tpm_key(
        &self,
        path: &Path,
        default: impl FnOnce() -> Option<TpmKey>,
    ) -> Result<Option<TpmKey>, HostError> {
        let key =
            self.tpm.map_or_else(|| Ok(default()), |wanted| wanted.then(tpm::key).transpose());
        key.map_err(|error| failed(path, format!("container.tpm is true, but {error}")))
    }

    fn write(
        &self,
        path: &Path,
        container: &Container,
        key: Option<TpmKey>,
        entropy: &Arc<dyn Entropy>,
    ) -> Result<(), HostError> {
        if self.traits.weight() == 0 && key.is_none() {
            tracing::warn!(
                "this host has no fingerprint to seal the container to, so a copy of the data directory opens anywhere; name a key file in the configuration (container.key_file)"
            );
        }
        let rng = &mut EntropyRng(entropy.clone());
        let needs = (self.tolerance, self.tolerance.threshold(self.traits.weight()));
        let sealed = SealedContainer::seal_bound(container, &self.traits, needs, key, rng);
        let sealed = sealed.ok_or_else(|| {
            failed(path, "it cannot be sealed: the system's randomness is broken".to_owned())
        })?;
        container::write_private(path, &sealed.encode()).map_err(|error| {
            let advice = "check free space and permissions there and start the node again";
            failed(path, format!("cannot write it: {error}; {advice}"))
        })
    }
}

/// This host's fingerprint, compared with the one that the node's container is sealed to.
#[derive(Debug)]
pub struct Seal {
    /// The current host fingerprint.
    pub traits: Traits,
    /// How much of it may change, as configured.
    pub tolerance: Tolerance,
    /// The node's container, if it has one, and the result of the comparison.
    pub container: Option<(SealedContainer, Standing)>,
}

/// How a host's fingerprint differs from the one that a container is sealed to.
#[derive(Debug)]
pub struct Standing {
    /// Whether the container can be unsealed on this host.
    pub opens: bool,
    /// The properties in the seal that the host no longer has.
    pub gone: Vec<String>,
    /// The properties of the host that are not in the seal.
    pub new: Vec<String>,
}

/// Compares this host's fingerprint with the seal of the node's container. Changes nothing.
///
/// # Errors
/// [`HostError`] when the key file or the container cannot be read.
pub fn look(config: &Config) -> Result<Seal, HostError> {
    let Host { traits, tolerance, .. } = Host::of(config)?;
    let path = container::file(&config.data);
    let container = match input::read(&path, FILE_BYTES_MAX) {
        Ok(bytes) => {
            let sealed = decode(&path, &bytes)?;
            let standing = match tpm::open(&sealed, &traits) {
                Ok((Opened { gone, new, .. }, _)) => Standing { opens: true, gone, new },
                Err(OpenError::Seal(SealRefusal::OtherHost(OtherHost { gone, new, .. }))) => {
                    Standing { opens: false, gone, new }
                }
                Err(error) => return Err(failed(&path, error.to_string())),
            };
            Some((sealed, standing))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(failed(&path, error.to_string())),
    };
    Ok(Seal { traits, tolerance, container })
}

/// Returns the node's unsealed container for an encrypted backup, or `None` if it has none.
pub fn unseal(config: &Config) -> Result<Option<Vec<u8>>, HostError> {
    let opened = container::read(&config.data, &Host::of(config)?)?;
    Ok(opened.map(|opened| opened.container.encode().to_vec()))
}

/// Seals the result of [`unseal`] to this host, as the node's container.
pub fn seal_here(
    config: &Config,
    unsealed: &[u8],
    entropy: Arc<dyn Entropy>,
) -> Result<(), HostError> {
    let path = container::file(&config.data);
    let container = Container::decode(unsealed)
        .map_err(|error| failed(&path, format!("its copy in the backup is unusable: {error}")))?;
    Host::of(config)?.seal(&path, &container, &entropy)
}

fn decode(path: &Path, file: &[u8]) -> Result<SealedContainer, HostError> {
    SealedContainer::decode(file)
        .map_err(|error| failed(path, format!("{error}; restore it from this node's own backup")))
}

fn failed(path: &Path, reason: String) -> HostError {
    HostError::Container { path: PathBuf::from(path), reason }
}

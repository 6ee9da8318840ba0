//! The file with one vendor's licenses, their counters and the key that they are sealed to.
//!
//! It is one file so that each change is atomic, and so that deleting the counters also deletes
//! the key.

use std::path::Path;

use license::local::Keys;
use license::sort::sort_by_key;
use license::traits::{Tolerance, Trait};
use serde::{Deserialize, Serialize};
use trine_host::{Fingerprint, HostError};

use super::entry::{Entry, Phase};
use super::portal::Portal;
use crate::stores::offline::Stored;
use crate::types::error::{Failure, Outcome, Reason, refused};
use crate::types::proof::{Terms, VendorRoot};

pub(crate) const BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) struct Installation {
    /// The container, sealed to the machine or drive.
    pub(crate) sealed: Vec<u8>,
    pub(crate) state: State,
    /// The MAC of `state`, under the container's key.
    mac: [u8; 32],
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) root: VendorRoot,
    pub(crate) on_drive: bool,
    /// Whether the seal uses a TPM. This is only for display: the seal enforces it, and it never
    /// changes.
    pub(crate) tpm: bool,
    /// The nonce that every request carries, until an answer echoes it.
    pub(crate) nonce: [u8; 32],
    pub(crate) portal: Option<Portal>,
    pub(crate) entries: Vec<Entry>,
    /// Oldest first.
    pub(crate) charges: Vec<Charge>,
}

/// The record of a charge, which makes a repeated request idempotent.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Charge {
    pub(crate) id: u128,
    pub(crate) product: String,
    pub(crate) units: u64,
    pub(crate) remaining: u64,
    /// When the charge was made. `u64::MAX` marks a dummy charge, which stores an emergency mode or
    /// a clock lag.
    pub(crate) at_ms: u64,
}

impl Stored for Installation {
    const MAGIC: &[u8] = b"TRINEI\x01\x00";
    const SUFFIX: &str = ".licenses";
}

impl Installation {
    pub(crate) fn new(sealed: Vec<u8>, state: State, keys: &Keys) -> Self {
        Self { sealed, mac: state.mac(keys), state }
    }

    pub(crate) fn is_authentic(&self, keys: &Keys) -> bool {
        self.mac == self.state.mac(keys)
    }
}

impl State {
    /// Returns the positions and terms of a product's licenses, with trials last.
    pub(crate) fn candidates(&self, product: &str) -> Vec<(usize, Terms)> {
        let named = self.entries.iter().enumerate().filter(|(_, entry)| entry.is_named(product));
        let mut found: Vec<_> =
            named.filter_map(|(index, entry)| Some((index, entry.terms().ok()?))).collect();
        sort_by_key(&mut found, |(_, terms)| terms.model().trial);
        found
    }

    /// Returns the strictest binding of the active licenses, which share one seal. A binding limits
    /// how much the host fingerprint may change. Trials are ignored if there is a bought license.
    pub(crate) fn binding(&self) -> Tolerance {
        let active =
            self.entries.iter().filter(|it| it.phase == Phase::Active).flat_map(Entry::terms);
        let bindings = active
            .filter(|it| !it.is_revocation())
            .map(|it| (it.model().trial, it.addendum().binding));
        bindings.max_by_key(|(is_trial, it)| (!is_trial, *it as u8)).unwrap_or_default().1
    }

    /// Merges the private copy of a user who could not write the shared file.
    pub(crate) fn merge(&mut self, own: Self) {
        for entry in own.entries {
            let is_newer = match self.entries.iter_mut().find(|it| it.license == entry.license) {
                Some(shared) => shared.merge(entry),
                None => {
                    self.entries.push(entry);
                    true
                }
            };
            if is_newer {
                (self.nonce, self.portal) = (own.nonce, own.portal.clone());
            }
        }
    }

    fn mac(&self, keys: &Keys) -> [u8; 32] {
        keys.mac(&postcard::to_stdvec(self).expect("the state is serializable"))
    }
}

/// An optional override of the machine's name and host fingerprint.
#[derive(Debug, Clone, Default)]
pub(crate) struct Host(Option<(String, Fingerprint)>);

impl Host {
    pub(crate) fn new(name: &str, traits: Vec<Trait>) -> Self {
        Self(Some((name.to_owned(), Fingerprint::of_traits(traits))))
    }

    pub(crate) fn name(&self) -> Option<String> {
        self.0.as_ref().map_or_else(|| whoami::hostname().ok(), |it| Some(it.0.clone()))
    }

    /// Returns the fingerprint of the machine, or of the drive that holds `path`.
    pub(crate) fn fingerprint(
        &self,
        on_drive: bool,
        path: &Path,
    ) -> Result<Fingerprint, HostError> {
        match &self.0 {
            _ if on_drive => Fingerprint::drive(path),
            Some((_, given)) => Ok(given.clone()),
            None => Fingerprint::machine(),
        }
    }
}

pub(crate) fn not_opened(path: &Path, error: &HostError) -> Failure {
    let message = format!("{} cannot be used here: {error}", path.display());
    match error {
        HostError::Damaged(_) => damaged(path),
        HostError::TpmUnavailable(_) if path.is_file() => {
            let next = "if the TPM will not return, delete that file and activate again";
            Failure::new(Outcome::NotDone, Reason::LocalStore, format!("{message}; {next}"))
        }
        HostError::TpmUnavailable(_) => Failure::new(Outcome::NotDone, Reason::LocalStore, message),
        HostError::OtherHost(_) => {
            refused(Reason::OtherMachine, format!("{message}; activate a ticket on this machine"))
        }
        _ => refused(Reason::OtherMachine, message),
    }
}

pub(crate) fn damaged(path: &Path) -> Failure {
    let message = format!(
        "{} is damaged or from a later release; activate the ticket again, then delete that file",
        path.display()
    );
    refused(Reason::LocalDamaged, message)
}

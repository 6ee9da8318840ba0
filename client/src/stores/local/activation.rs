//! Creates a machine's activation request, and installs the vendor's answer.

use std::path::{Path, PathBuf};

use common::code::Code;
use common::detail::Detail;
use license::local::{ANSWER_BYTES_MAX, Answer, Keys, LICENSES_MAX, LocalRefusal, Machine};
use license::package::Package;
use license::sort::sort_by_key;
use trine_activation::{CheckIn, File};

use super::entry::{Entry, Phase};
use super::installation::{State, not_opened};
use super::instances::Instances;
use super::store::{Save, is_read_only, name_of};
use super::{License, Portal, Store};
use crate::types::error::{CallError, Failure, Reason, invalid, refused};
use crate::types::proof::VendorRoot;
use crate::types::random::{Random as _, Seeded};

/// Keeps a check-in within the portal's limit of 256 KiB.
const PACKAGE_BYTES_MAX: usize = 96 << 10;

impl Store {
    /// Returns the request file to send to the vendor from a machine without a network. The answer
    /// activates or updates the machine's licenses, and counts as contact with the vendor.
    ///
    /// # Errors
    /// The store cannot be written, or the machine or drive has no usable host fingerprint.
    pub fn request(&self, root: &VendorRoot) -> Result<Vec<u8>, CallError> {
        Ok(self.request_of(&self.installation(root)?, &[])?.request.0)
    }

    /// Installs the vendor's answer to a [`request`](Self::request), in binary or text form.
    /// Returns that vendor's licenses.
    ///
    /// # Errors
    /// The file is damaged, outdated, or for another machine. Nothing has changed.
    pub fn install(&self, file: &[u8]) -> Result<Vec<License>, CallError> {
        if file.len() as u64 > 2 * ANSWER_BYTES_MAX {
            return Err(rejected("it is too large to be a license file").into());
        }
        let file = input::to_binary(file).map_err(rejected)?;
        let answer = Answer::decode(&file).map_err(rejected)?;
        let first = answer.packages.first().map(|it| Package::decode(it)).transpose();
        let terms = first.map_err(rejected)?.map(|it| it.claimed_terms().clone());
        if terms.as_ref().is_some_and(|terms| !terms.hosting().is_local()) {
            return Err(rejected(LocalRefusal::NotLocal).into());
        }
        let addressee = terms.map(|terms| terms.cluster.to_string()).unwrap_or_default();
        let mut failure = rejected(LocalRefusal::OtherInstallation);
        for path in self.files().iter().filter(|path| name_of(path).starts_with(&addressee)) {
            match self.accept(path, &file, None) {
                Ok(_) => return Ok(self.status_of(path)),
                Err(refusal) => failure = refusal,
            }
        }
        Err(failure.into())
    }

    /// Deactivates the licenses of a product, or the license with this id, without a network.
    /// Returns the receipt with which the vendor frees the activation. A second call returns the
    /// receipt again.
    ///
    /// # Errors
    /// There is no such license, or a program is using it.
    pub fn deactivate_offline(&self, product: &str) -> Result<Vec<u8>, CallError> {
        let path = self.only_file_with(product)?;
        self.end(&path, product)?;
        Ok(self.request_of(&path, &[])?.request.0)
    }

    /// Builds the check-in for the file at `path`. `roots` are the vendor's current and former
    /// roots.
    pub(crate) fn request_of(&self, path: &Path, roots: &[VendorRoot]) -> Result<CheckIn, Failure> {
        self.update(path, |state, keys| {
            let dir = path.parent().unwrap_or(path);
            let host =
                self.host.fingerprint(state.on_drive, dir).map_err(|why| not_opened(path, &why))?;
            let drive = || name_of(dir.parent().unwrap_or(dir)).to_owned();
            let machine = Machine {
                id: host.id(&state.root),
                name: if state.on_drive { drive() } else { self.host.name().unwrap_or_default() },
                nonce: state.nonce,
                licenses: state.entries.iter().map(Entry::state).collect(),
            };
            let mut bytes_left = PACKAGE_BYTES_MAX;
            let packages = state.entries.iter().rev().map_while(|entry| {
                bytes_left = bytes_left.checked_sub(entry.package.len())?;
                Some(File(entry.package.clone()))
            });
            let others = roots.iter().rev().filter(|root| root.key != state.root.key);
            Ok(CheckIn {
                request: File(keys.request(machine).encode()),
                packages: packages.collect(),
                other_ids: others.take(8).map(|root| host.id(root)).collect(),
                deactivating: Vec::new(),
                wanted: Default::default(),
            })
        })
    }

    /// Applies an answer, and saves the portal that sent it. Returns `true` if it had a new license
    /// revision.
    pub(crate) fn accept(
        &self,
        path: &Path,
        answer: &[u8],
        portal: Option<Portal>,
    ) -> Result<bool, Failure> {
        let serials = |state: &State| Vec::from_iter(state.entries.iter().map(|it| it.serial));
        self.edit(path, Save::Anywhere, |state, keys| {
            state.portal = portal.or(state.portal.take());
            let before = serials(state);
            let nonce = state.nonce;
            state.accept(keys, &Answer::decode(answer).map_err(rejected)?)?;
            // Users who cannot write the file each have a copy. Those copies must not fork the
            // nonce chain, which would look like a cloned machine.
            if state.nonce != nonce && !is_read_only(path.parent().unwrap_or(path)) {
                let id = Seeded::from_system().map_or(0, |random| random.bits());
                state.nonce = Machine::chain(&nonce, id, state.nonce);
            }
            Ok(serials(state) != before)
        })
    }

    /// Returns the file that can be unsealed here and has a license of this product or id. Fails if
    /// several files have an active one.
    pub(crate) fn only_file_with(&self, name: &str) -> Result<PathBuf, Failure> {
        let mut failure = not_installed(name);
        let mut found = Vec::new();
        for path in self.files_with(name).flatten() {
            let is_active = |it: &Entry| it.is_named(name) && it.phase == Phase::Active;
            match self.update(&path, |state, _| Ok(state.entries.iter().any(is_active))) {
                Ok(is_active) => found.push((is_active, path)),
                Err(cause) => failure = cause,
            }
        }
        sort_by_key(&mut found, Clone::clone);
        match &found[..] {
            [] => Err(failure),
            [.., (true, one), (true, other)] => Err(invalid(format!(
                "both {} and {} have a license for {name}; name the license id or the drive",
                one.display(),
                other.display()
            ))),
            [.., (_, path)] => Ok(path.clone()),
        }
    }

    /// Deactivates licenses. This must precede any receipt, so that no license is both returned and
    /// usable.
    pub(crate) fn end(&self, path: &Path, name: &str) -> Result<(), Failure> {
        self.update(path, |state, keys| {
            for index in 0..state.entries.len() {
                let entry = &state.entries[index];
                if !entry.is_named(name) || entry.phase != Phase::Active {
                    continue;
                }
                if Instances::of(path, state, keys, entry.license)?.used() > 0 {
                    let why = "is in use; close the programs that use it first";
                    return Err(entry.refusal(Reason::LocalInUse, why));
                }
                state.entries[index].phase = Phase::Deactivated;
                // The first 20 bytes are the position in the nonce chain. Only an answer changes
                // them.
                let nonce = state.nonce;
                state.next_nonce(keys);
                state.nonce[..20].copy_from_slice(&nonce[..20]);
            }
            Ok(())
        })
    }
}

impl State {
    fn accept(&mut self, keys: &Keys, answer: &Answer<'_>) -> Result<(), Failure> {
        let roots = [self.root.clone()];
        let confirmation = answer.confirmation.map(|signed| keys.confirmation(signed, &roots));
        let confirmation = confirmation.transpose().map_err(rejected)?;
        // A fresh answer replies to a request made since the last fresh answer or deactivation.
        let is_fresh = confirmation.as_ref().is_some_and(|it| it.nonce == self.nonce);
        let mut outdated = 0;
        for package in &answer.packages {
            let license = keys.verify(package, &roots).map_err(rejected)?;
            let terms = license.terms();
            let Some(old) = self.entries.iter_mut().find(|it| it.license == terms.license) else {
                self.entries.push(Entry::new(package, terms, None));
                continue;
            };
            // An update that was issued before a deactivation must not undo it.
            let may_serve = old.phase == Phase::Active || (is_fresh && !terms.is_revocation());
            if may_serve && terms.serial > old.serial {
                *old = Entry::new(package, terms, Some(old));
            } else if !may_serve || terms.serial < old.serial {
                outdated += 1;
            }
        }
        if !is_fresh && outdated > 0 && outdated == answer.packages.len() {
            let why = "it was since updated or deactivated; send the vendor a new request";
            return Err(rejected(why).because(Code::LicenseFileOutdated));
        }
        if self.entries.len() > LICENSES_MAX {
            return Err(rejected(format!("a machine holds {LICENSES_MAX} licenses of a vendor")));
        }
        let Some(confirmation) = confirmation else { return Ok(()) };
        for entry in &mut self.entries {
            let confirmed = confirmation.licenses.iter().find(|it| it.license == entry.license);
            if let Some(confirmed) =
                confirmed.filter(|it| it.serial <= entry.serial && !it.deactivated)
            {
                entry.confirm(confirmation.date, confirmed.used);
            }
            if is_fresh
                && entry.phase == Phase::Deactivated
                && confirmed.is_some_and(|it| it.deactivated)
            {
                entry.phase = Phase::Returned;
            }
        }
        if is_fresh {
            self.reset_clocks(confirmation.date);
            self.next_nonce(keys);
        }
        Ok(())
    }

    fn next_nonce(&mut self, keys: &Keys) {
        self.nonce = keys.mac(&[b"next nonce", &self.nonce[..]].concat());
    }
}

pub(crate) fn not_installed(name: &str) -> Failure {
    let message = format!("there is no node-locked license for {name:.80}");
    refused(Reason::UnknownProduct, Detail::NodeLocked.tag(message))
}

fn rejected(why: impl std::fmt::Display) -> Failure {
    refused(Reason::PackageRefused, format!("the license file is refused: {why}"))
}

//! A machine's description of itself for the vendor, and the rules for recognizing it later.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::short_hash;
use crate::codec;
use crate::hosting::{Hosting, Used};
use crate::key::Bytes;
use crate::product::{LicenseId, LicenseSerial};
use crate::traits::{self, LABEL_MAX, SHOWN_MAX, Tolerance, TraitKind, Traits};
use crate::trust::{FirmCertificate, VendorRoot};

/// The most licenses in one request or answer.
pub const LICENSES_MAX: usize = 1_000;

/// The part of a request that only a machine or a drive sends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Its hashed host fingerprint.
    pub id: MachineId,
    /// Its name, for the customer's list of machines. Not verified.
    pub name: String,
    /// Returned in the confirmation, to show that it is fresh.
    pub nonce: [u8; 32],
    /// The licenses that it has, or has deactivated.
    pub licenses: Vec<LicenseState>,
}

/// One license on one machine, as the machine or the vendor knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LicenseState {
    /// The license.
    pub license: LicenseId,
    /// Its latest revision.
    pub serial: LicenseSerial,
    /// Its recorded usage.
    pub used: Used,
    /// Whether the machine has deactivated it.
    pub deactivated: bool,
}

/// The prefix of a chained nonce. The next 8 bytes are the id of the previous nonce.
const CHAINED: [u8; 4] = *b"TRNC";

impl Machine {
    /// Returns the nonce to send after the request with `nonce` was answered. It is `next`, with
    /// its first 20 bytes replaced by a prefix, the id of `nonce` and the new `id`.
    ///
    /// `id` must be random. Two copies of one installation then send different chains of ids, so a
    /// portal can detect them.
    #[doc(hidden)]
    pub fn chain(nonce: &[u8; 32], id: u64, mut next: [u8; 32]) -> [u8; 32] {
        next[..20].copy_from_slice(&[&CHAINED, &nonce[12..20], &id.to_be_bytes()].concat());
        next
    }

    /// Returns the id of the previous nonce, if this one is chained, and the id of this one.
    #[doc(hidden)]
    pub fn link(&self) -> (Option<String>, String) {
        let previous = self.nonce.starts_with(&CHAINED).then(|| hex::encode(&self.nonce[4..12]));
        (previous, hex::encode(&self.nonce[12..20]))
    }

    pub(super) fn within_limits(mut self) -> Self {
        self.name.retain(|letter| !letter.is_control());
        self.name.truncate(self.name.floor_char_boundary(LABEL_MAX));
        self.licenses.truncate(LICENSES_MAX);
        self
    }

    pub(crate) fn is_valid(&self) -> bool {
        let count = |kind| self.id.traits.iter().filter(|(it, _)| *it == kind).count();
        TraitKind::ALL.into_iter().all(|kind| count(kind) <= SHOWN_MAX)
            && self.id.threshold() > 0
            && self.clone().within_limits() == *self
    }

    /// Returns the digest that the containers sign.
    pub(crate) fn digest(&self) -> [u8; 32] {
        Sha256::digest(codec::body(self)).into()
    }
}

/// A hashed host fingerprint of a machine or drive. The hashes are salted with the vendor's root,
/// so two vendors cannot match their ids of one machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineId {
    root: Bytes<32>,
    drive: bool,
    traits: Vec<(TraitKind, Bytes<16>)>,
    tpm: Option<Bytes<16>>,
}

impl MachineId {
    /// The id of a machine with these traits and this TPM key.
    pub fn of_machine(root: &VendorRoot, traits: &Traits, tpm: Option<&[u8; 32]>) -> Self {
        Self::for_root(root.key.digest(), traits, tpm)
    }

    fn for_root(root: [u8; 32], traits: &Traits, tpm: Option<&[u8; 32]>) -> Self {
        let hash = |tag: u8, value: &[u8]| {
            Bytes(short_hash(&[b"trine machine id v1\0", &root, &[tag], value]))
        };
        Self {
            root: Bytes(root),
            drive: false,
            traits: traits
                .iter()
                .map(|it| (it.kind(), hash(it.kind().tag(), it.value())))
                .collect(),
            tpm: tpm.map(|key| hash(0, key)),
        }
    }

    pub(super) fn unsalted(traits: &Traits) -> Self {
        Self::for_root([0; 32], traits, None)
    }

    pub(super) fn salted(&self, salt: &[u8]) -> Self {
        let salted = |(kind, hash): &(_, Bytes<16>)| (*kind, Bytes(short_hash(&[&hash.0, salt])));
        Self { traits: self.traits.iter().map(salted).collect(), ..self.clone() }
    }

    /// The id of a drive with these traits.
    pub fn of_drive(root: &VendorRoot, traits: &Traits) -> Self {
        Self { drive: true, ..Self::of_machine(root, traits, None) }
    }

    /// Whether `current` is the machine that was recorded as `self`.
    ///
    /// If both have a TPM, the TPMs decide. Otherwise the machine is the same in two cases:
    ///
    /// - A container sealed to the recorded traits would still open.
    /// - Two board ids or two kinds of trait match, as after reinstalling the system. A disk alone
    ///   is not enough, because many virtual machines have the same disk serial.
    ///
    /// A different board means another machine in both cases, unless a disk matches.
    pub fn is_same(&self, current: &Self) -> bool {
        self.is_same_at(Tolerance::Medium, current)
    }

    /// Like [`Self::is_same`], for a binding strength. `Tight` needs all traits except network
    /// addresses.
    #[doc(hidden)]
    pub fn is_same_at(&self, binding: Tolerance, current: &Self) -> bool {
        (self.root, self.drive) == (current.root, current.drive)
            && self
                .tpm
                .zip(current.tpm)
                .map_or_else(|| self.has_traits_of(binding, current), |(one, other)| one == other)
    }

    /// Whether `current` is this machine with another TPM, as after a change of processor. A cloned
    /// virtual machine can look the same, unless it has other network addresses.
    #[doc(hidden)]
    pub fn has_new_tpm(&self, current: &Self) -> bool {
        let mut addresses = self.addresses().peekable();
        self.tpm.zip(current.tpm).is_some_and(|(one, other)| one != other)
            && self.has_traits_of(Tolerance::Medium, current)
            && (addresses.peek().is_none() || addresses.any(|it| current.traits.contains(it)))
    }

    /// Whether `current` has another board or other disks, and none of this machine's hardware.
    #[doc(hidden)]
    pub fn is_other_hardware(&self, current: &Self) -> bool {
        let mut hardware = [TraitKind::Board, TraitKind::Disk, TraitKind::Network].into_iter();
        self.has_other_board(current)
            || (self.differs_in(TraitKind::Disk, current)
                && !hardware.any(|it| self.shares(it, current)))
    }

    /// Whether both have a board id or a network address in common. Clones differ in these.
    #[doc(hidden)]
    pub fn shares_unique_trait(&self, current: &Self) -> bool {
        self.shares(TraitKind::Board, current) || self.shares(TraitKind::Network, current)
    }

    /// Whether it has a board id or a network address.
    #[doc(hidden)]
    pub fn has_unique_trait(&self) -> bool {
        self.shares_unique_trait(self)
    }

    /// Whether both have traits of this kind, and no common one.
    #[doc(hidden)]
    pub fn differs_in(&self, kind: TraitKind, current: &Self) -> bool {
        self.has(kind) && current.has(kind) && !self.shares(kind, current)
    }

    /// The hashes of the traits of one kind.
    #[doc(hidden)]
    pub fn hashes_of(&self, kind: TraitKind) -> Vec<[u8; 16]> {
        self.of_kind(kind).map(|it| it.1.0).collect()
    }

    /// The hashes of all traits.
    #[doc(hidden)]
    pub fn trait_hashes(&self) -> impl Iterator<Item = [u8; 16]> {
        self.traits.iter().map(|it| it.1.0)
    }

    /// Returns the id to record when this machine reports `current`. Earlier network addresses are
    /// kept, because a disabled adapter or a randomized address may come back. Earlier board traits
    /// are kept if `current` has none, because releases before 0.1.4 do not read the processor id.
    #[doc(hidden)]
    #[must_use]
    pub fn updated(&self, current: &Self) -> Self {
        let mut id = current.clone();
        if self.root == current.root {
            let earlier = self.addresses().filter(|it| !current.traits.contains(it));
            id.traits.extend(earlier.take(SHOWN_MAX.saturating_sub(current.addresses().count())));
            id.traits
                .extend(self.of_kind(TraitKind::Board).filter(|_| !current.has(TraitKind::Board)));
        }
        id
    }

    fn of_kind(&self, kind: TraitKind) -> impl Iterator<Item = &(TraitKind, Bytes<16>)> {
        self.traits.iter().filter(move |it| it.0 == kind)
    }

    fn addresses(&self) -> impl Iterator<Item = &(TraitKind, Bytes<16>)> {
        self.of_kind(TraitKind::Network)
    }

    fn has(&self, kind: TraitKind) -> bool {
        self.of_kind(kind).next().is_some()
    }

    fn shares(&self, kind: TraitKind, current: &Self) -> bool {
        self.of_kind(kind).any(|it| current.traits.contains(it))
    }

    fn has_other_board(&self, current: &Self) -> bool {
        self.differs_in(TraitKind::Board, current) && !self.shares(TraitKind::Disk, current)
    }

    fn has_traits_of(&self, binding: Tolerance, current: &Self) -> bool {
        let kinds = self.traits.iter().filter(|it| current.traits.contains(it)).map(|it| it.0);
        // An older library on the same machine reports no processor id.
        let is_reported =
            |kind: &TraitKind| *kind != TraitKind::Board || current.has(TraitKind::Board);
        let recorded = self.traits.iter().map(|it| it.0).filter(is_reported);
        let threshold = binding.local_threshold(recorded).max(1);
        if binding == Tolerance::Tight {
            return binding.local_threshold(kinds) >= threshold;
        }
        let boards = kinds.clone().filter(|kind| *kind == TraitKind::Board).count();
        let has_two_kinds = kinds.clone().min() != kinds.clone().max();
        let is_enough = traits::counted_weight(kinds) >= threshold
            || boards >= TraitKind::Board.count_max()
            || has_two_kinds;
        is_enough && !self.has_other_board(current)
    }

    /// Whether it is a machine or a drive.
    pub fn hosting(&self) -> Hosting {
        if self.drive { Hosting::Drive } else { Hosting::Machine }
    }

    /// Returns a hash that changes with any trait.
    #[doc(hidden)]
    pub fn digest(&self) -> String {
        hex::encode(short_hash(&[&codec::body(self)]))
    }

    /// Whether it is salted with this firm's root.
    pub fn is_for(&self, firm: &FirmCertificate) -> bool {
        self.root.0 == *firm.issuer()
    }

    /// The hashes in hexadecimal, for an index. Two ids of one machine share at least one.
    pub fn hashes(&self) -> Vec<String> {
        self.traits.iter().map(|it| it.1).chain(self.tpm).map(|hash| hex::encode(hash.0)).collect()
    }

    fn threshold(&self) -> u16 {
        traits::local_threshold(self.traits.iter().map(|it| it.0))
    }
}

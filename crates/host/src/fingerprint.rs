//! The binding of a node-locked license.

use std::path::Path;

use license::container::Container;
use license::hostseal::{self, SealRefusal, SealedContainer};
use license::local::MachineId;
use license::product::ActId;
use license::rand_core::UnwrapErr;
use license::traits::{self, Tolerance, Trait, TraitKind, Traits};
use license::trust::VendorRoot;
use rand::rngs::SysRng;

use crate::processor::{self, HIGH_HALF, Processor, is_processor, with_processor};
use crate::system;
use crate::tpm::{self, OpenError, TpmError, TpmKey};
use crate::value::SHARED;

/// Why a container is not created or opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HostError {
    /// The machine or drive has nothing to bind to.
    #[error("{0}")]
    NoFingerprint(String),
    /// The container belongs to another machine or drive.
    #[error("{0}")]
    OtherHost(String),
    /// The TPM cannot be used now. The container is intact.
    #[error("{0}")]
    TpmUnavailable(String),
    /// The file is not a valid sealed container.
    #[error("{0}")]
    Damaged(String),
}

/// A container that opened here.
#[derive(Debug)]
#[non_exhaustive]
pub struct Opened {
    /// The container.
    pub container: Container,
    /// A new file, if the machine has new hardware. The old file still opens.
    pub resealed: Option<Vec<u8>>,
    /// Whether it is bound to a TPM.
    pub tpm: bool,
}

/// The traits of this machine or of a drive. They are the same for every user.
#[derive(Debug, Clone)]
pub struct Fingerprint {
    /// What a container is sealed to, and the vendor is told.
    traits: Traits,
    /// What opens a container. It also has the values that many devices share.
    shown: Traits,
    is_drive: bool,
    processor: Processor,
}

impl Fingerprint {
    /// The fingerprint of this machine. Detachable hardware and the host name are not in it.
    ///
    /// # Errors
    /// The machine has neither a machine id nor a serial number.
    pub fn machine() -> Result<Self, HostError> {
        let machine = Self::of_board(system::machine(), Processor::here());
        if machine.threshold() == 0 {
            let why = "this machine has no machine id or serial number to bind a license to; \
                       in a container, mount the host's /etc/machine-id";
            return Err(HostError::NoFingerprint(why.to_owned()));
        }
        Ok(machine)
    }

    /// The fingerprint of the drive that holds `dir`: its serial number, or else its volume id.
    ///
    /// # Errors
    /// The directory is missing, or is not on a drive that has either.
    pub fn drive(dir: &Path) -> Result<Self, HostError> {
        let failed = |why: &dyn std::fmt::Display| {
            HostError::NoFingerprint(format!(
                "cannot identify the drive of {}: {why}",
                dir.display()
            ))
        };
        let found = system::drive(dir).map_err(|error| failed(&error))?;
        let mut shown: Vec<_> =
            found.iter().map(|(label, value)| drive_trait(label, value)).collect();
        if let Some(first) = shown.iter().position(|it| !is_shared(it)) {
            shown.truncate(first + 1);
        }
        if shown.is_empty() {
            return Err(failed(
                &"it has no serial number or volume id; use a directory on a USB drive",
            ));
        }
        Ok(Self::of(shown, true))
    }

    /// The fingerprint of a machine with these traits.
    pub fn of_traits(shown: Vec<Trait>) -> Self {
        Self::of(shown, false)
    }

    fn of(shown: Vec<Trait>, is_drive: bool) -> Self {
        let own: Vec<_> = shown.iter().filter(|it| !is_shared(it)).cloned().collect();
        // A license that has nothing else must still be able to reach its vendor.
        let has_own = traits::local_threshold(own.iter().map(Trait::kind)) > 0;
        let traits = Traits::all(if has_own { own } else { shown.clone() });
        Self { traits, shown: Traits::all(shown), is_drive, processor: Processor::default() }
    }

    fn of_board(shown: Vec<Trait>, processor: Processor) -> Self {
        let board = Self::of_traits(with_processor(shown, processor.traits()));
        Self { processor, ..board }
    }

    /// This machine with its processor id in the form that `sealed` has. A seal keeps that form,
    /// because a rollback of the kernel may also bring back a library that knows no other.
    fn as_sealed(&self, sealed: &SealedContainer) -> Self {
        match self.processor.as_sealed(sealed) {
            Some(id) => Self::of_traits(with_processor(self.shown.iter().cloned().collect(), id)),
            None => self.clone(),
        }
    }

    pub(crate) fn into_traits(self) -> Traits {
        self.traits
    }

    /// Makes a container and its sealed file, which will be kept in `dir`. A machine's is also
    /// bound to its TPM, unless that would lock out some users of `dir`.
    ///
    /// # Errors
    /// The machine has a usable TPM that does not answer now, or nothing of its own to bind to.
    pub fn create(&self, dir: &Path) -> Result<(Container, Vec<u8>), HostError> {
        if self.traits.iter().any(is_shared) {
            let why =
                "many devices have its serial number, and it has no other id; use another one";
            return Err(HostError::NoFingerprint(why.to_owned()));
        }
        let tpm = match (!self.is_drive && system::tpm_is_for_users(dir)).then(tpm::key) {
            Some(Ok(key)) => Some(key),
            Some(Err(error @ TpmError::Failed(_))) => {
                return Err(HostError::TpmUnavailable(format!("{error}; try again")));
            }
            Some(Err(_)) | None => None,
        };
        let container = Container::create(ActId(0), &mut UnwrapErr(SysRng));
        let file =
            seal(&container, &self.traits.counted(&[]), (Tolerance::Medium, self.threshold()), tpm)
                .ok_or_else(|| {
                    HostError::Damaged(
                        "cannot seal the keys: the system's randomness is broken".to_owned(),
                    )
                })?;
        Ok((container, file))
    }

    /// Opens a sealed file.
    ///
    /// # Errors
    /// It is damaged, belongs elsewhere, or needs a TPM that cannot be used now.
    pub fn open(&self, file: &[u8]) -> Result<Opened, HostError> {
        let sealed =
            SealedContainer::decode(file).map_err(|error| HostError::Damaged(error.to_string()))?;
        let host = self.as_sealed(&sealed);
        let (opened, tpm) = host.unseal(&sealed)?;
        // The threshold and the TPM binding stay. Hardware that is only missing may return.
        let needs @ (binding, threshold) = sealed.threshold();
        let is_new = |it: &Trait| opened.new.iter().any(|new| new == it.label());
        // A tight seal follows only a processor id, and the machine id that it stands in for.
        let follows = |it: &&Trait| {
            binding != Tolerance::Tight
                || !is_new(it)
                || is_processor(it)
                || it.kind() == TraitKind::MachineId
        };
        let traits =
            Traits::all(host.traits.iter().filter(follows).cloned().collect()).counted(&opened.new);
        let strength = if binding == Tolerance::Tight { binding } else { Tolerance::Medium };
        let is_unrecorded = |it: &Trait| {
            it.label().starts_with(HIGH_HALF) && sealed.traits().all(|(old, _)| old != it.label())
        };
        let reseals = traits.iter().any(|it| is_new(it) || is_unrecorded(it))
            && !self.is_drive
            && self::threshold(strength, &traits) >= threshold;
        let resealed = reseals.then(|| seal(&opened.container, &traits, needs, tpm)).flatten();
        Ok(Opened { container: opened.container, resealed, tpm: tpm.is_some() })
    }

    /// A machine's sealed file with another binding strength. `None` if it has that already.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn rebind(&self, file: &[u8], binding: Tolerance) -> Result<Option<Vec<u8>>, HostError> {
        let sealed =
            SealedContainer::decode(file).map_err(|error| HostError::Damaged(error.to_string()))?;
        if self.is_drive || sealed.threshold().0 == binding {
            return Ok(None);
        }
        let host = self.as_sealed(&sealed);
        let (opened, tpm) = host.unseal(&sealed)?;
        let counts = |it: &&Trait| binding != Tolerance::Tight || it.kind() != TraitKind::Network;
        let traits =
            Traits::all(host.traits.iter().filter(counts).cloned().collect()).counted(&opened.new);
        let threshold = threshold(binding, &traits);
        Ok(seal(&opened.container, &traits, (binding, threshold), tpm))
    }

    /// The id by which the vendor with this root recognizes the machine or drive.
    pub fn id(&self, root: &VendorRoot) -> MachineId {
        match self.is_drive {
            true => MachineId::of_drive(root, &self.traits),
            false => MachineId::of_machine(root, &self.reported(), tpm::key().ok()),
        }
    }

    fn reported(&self) -> Traits {
        Traits::all(self.traits.iter().cloned().chain(self.processor.aliases()).collect())
    }

    fn threshold(&self) -> u16 {
        threshold(Tolerance::Medium, &self.traits)
    }

    /// Releases before 0.1.4 must open the same file without the processor id, so the seal cannot
    /// require it. This checks it.
    fn unseal(
        &self,
        sealed: &SealedContainer,
    ) -> Result<(hostseal::Opened, Option<TpmKey>), HostError> {
        let (opened, tpm) = tpm::open(sealed, &self.shown).map_err(|error| self.explain(error))?;
        let is_gone = |label: &str| opened.gone.iter().any(|gone| gone == label);
        let is_other_board = is_gone(processor::LABEL) && self.traits.iter().any(is_processor);
        let is_kept_disk = |it: &Trait| {
            it.kind() == TraitKind::Disk && !opened.new.iter().any(|new| new == it.label())
        };
        let is_refused = match sealed.threshold().0 {
            // The processor id's weight must not make up for a disk.
            Tolerance::Tight if sealed.traits().any(|(label, _)| label == processor::LABEL) => {
                is_other_board || opened.gone.iter().any(|gone| gone.starts_with("disk "))
            }
            _ => is_other_board && !self.traits.iter().any(is_kept_disk),
        };
        if is_refused { Err(self.other_host(opened.gone)) } else { Ok((opened, tpm)) }
    }

    fn explain(&self, error: OpenError) -> HostError {
        match error {
            OpenError::Tpm(_) => HostError::TpmUnavailable(format!(
                "{error}; if the TPM is gone for good, delete the file and activate again"
            )),
            OpenError::Seal(SealRefusal::Damaged) => HostError::Damaged(error.to_string()),
            OpenError::Seal(SealRefusal::OtherHost(other)) => self.other_host(other.gone),
        }
    }

    fn other_host(&self, mut gone: Vec<String>) -> HostError {
        gone.retain(|label| !label.starts_with(HIGH_HALF));
        gone.dedup();
        let gone = gone.join(", ");
        HostError::OtherHost(match self.is_drive {
            true => format!("it is bound to another drive (the {gone} differs)"),
            false => format!("it is bound to another machine (different here: {gone})"),
        })
    }
}

/// The weight that opens a seal. A processor id adds to it only if there is nothing else.
fn threshold(binding: Tolerance, traits: &Traits) -> u16 {
    let others = traits.iter().filter(|it| !is_processor(it));
    match binding.local_threshold(others.map(Trait::kind)) {
        0 => binding.local_threshold(traits.iter().map(Trait::kind)),
        threshold => threshold,
    }
}

/// The prefix keeps a machine's container from opening as its disk's, and the reverse.
fn drive_trait(label: &str, value: &[u8]) -> Trait {
    Trait::new(TraitKind::Disk, label, [b"drive ", value].concat())
}

pub(crate) fn is_shared(shown: &Trait) -> bool {
    let (kind, label) = (shown.kind(), shown.label());
    SHARED.iter().map(|value| value.as_bytes()).any(|value| {
        *shown == Trait::new(kind, label, value) || *shown == drive_trait(label, value)
    })
}

fn seal(
    container: &Container,
    traits: &Traits,
    needs: (Tolerance, u16),
    tpm: Option<TpmKey>,
) -> Option<Vec<u8>> {
    Some(
        SealedContainer::seal_bound(container, traits, needs, tpm, &mut UnwrapErr(SysRng))?
            .encode(),
    )
}

#[cfg(test)]
mod tests {
    use license::local::MachineClaim;

    use super::*;

    fn machine(id: &str, disk: Option<&str>, address: Option<&str>) -> Fingerprint {
        let traits = [
            Some(Trait::new(TraitKind::MachineId, "machine id", id)),
            disk.map(|serial| Trait::new(TraitKind::Disk, "disk sda", serial)),
            address.map(|address| Trait::new(TraitKind::Network, "address of eth0", address)),
        ];
        Fingerprint::of(traits.into_iter().flatten().collect(), false)
    }

    fn sealed_to(machine: &Fingerprint) -> Vec<u8> {
        let container = Container::create(ActId(0), &mut UnwrapErr(SysRng));
        seal(&container, &machine.traits, (Tolerance::Medium, machine.threshold()), None).unwrap()
    }

    #[test]
    fn a_network_adapter_is_never_required() {
        for disk in [Some("d1"), None] {
            let file = sealed_to(&machine("m1", disk, Some("a1")));
            assert!(machine("m1", disk, None).open(&file).unwrap().resealed.is_none());
            assert!(machine("m1", disk, Some("a2")).open(&file).unwrap().resealed.is_some());
        }
    }

    #[test]
    fn a_disk_image_opens_on_a_new_disk_but_not_on_another_machine() {
        let file = sealed_to(&machine("m1", Some("d1"), Some("a1")));
        let refused = machine("m1", Some("d2"), Some("a2")).open(&file).unwrap_err();
        assert!(refused.to_string().contains("disk sda, address of eth0"), "{refused}");
        let file = machine("m1", Some("d2"), Some("a1")).open(&file).unwrap().resealed.unwrap();
        machine("m1", Some("d2"), None).open(&file).unwrap();
    }

    #[test]
    fn a_shared_value_binds_nothing_new_and_opens_what_is_bound_to_it() {
        let board = Trait::new(TraitKind::Board, "system id", "00020003000400050006000700080009");
        let clone = |disk| {
            let own = machine("m1", Some(disk), None);
            Fingerprint::of(own.traits.iter().chain([&board]).cloned().collect(), false)
        };
        let drive = |volume: &[u8]| {
            let serial = drive_trait("serial number", b"0123456789abcdef");
            Fingerprint::of(vec![serial, drive_trait("volume id", volume)], true)
        };
        for serial in ["Base Board Serial Number", "Type2 - Board Serial Number", "N/A"] {
            let value = crate::value::identifier(serial).expect("earlier releases bound to it");
            assert!(is_shared(&Trait::new(TraitKind::Board, "serial number", value)));
        }
        for (one, other) in [(clone("d1"), clone("d2")), (drive(b"v1"), drive(b"v2"))] {
            one.open(&sealed_to(&one)).unwrap();
            assert!(other.open(&sealed_to(&one)).is_err());
            let shown = one.shown.iter().filter(|it| is_shared(it) || it.kind() != TraitKind::Disk);
            let traits = Traits::of(shown.cloned());
            let earlier = Fingerprint { shown: traits.clone(), traits, ..one.clone() };
            one.open(&sealed_to(&earlier)).unwrap();
        }
    }

    fn board(id: &str, processor: Option<&str>, disk: Option<&str>) -> Fingerprint {
        let processor = processor.map(|it| processor::traits_of(it, processor::LABEL));
        let others = machine(id, disk, None).into_traits();
        Fingerprint::of_traits(
            others.iter().cloned().chain(processor.into_iter().flatten()).collect(),
        )
    }

    #[test]
    fn a_processor_id_tells_boards_apart_and_outlasts_the_machine_id() {
        for (binding, disk) in
            Tolerance::ALL.into_iter().flat_map(|it| [(it, None), (it, Some("d1"))])
        {
            let (earlier_release, own) = (board("m1", None, disk), board("m1", Some("p1"), disk));
            let file = sealed_to(&earlier_release);
            let file = earlier_release.rebind(&file, binding).unwrap().unwrap_or(file);
            let file = own.open(&file).unwrap().resealed.unwrap();
            earlier_release.open(&file).unwrap();
            let refused = board("m1", Some("p2"), disk.map(|_| "d2")).open(&file).unwrap_err();
            assert!(refused.to_string().contains("processor id"), "{refused}");
            let updated = board("m2", Some("p1"), disk).open(&file).unwrap().resealed.unwrap();
            board("m2", None, disk).open(&updated).unwrap();
            if disk.is_some() {
                for changed in [board("m1", Some("p2"), disk), board("m1", Some("p1"), Some("d2"))]
                {
                    assert_eq!(changed.open(&file).is_ok(), binding != Tolerance::Tight);
                }
            }
        }
        assert_eq!(booted(&[("soc0", "", "c3d9b8674f4b94f6")]).processor.traits(), []);
    }

    const SHORT: &str = "0a1b2c3d4e5f6071";
    const LONG: &str = "55aa0000112233440a1b2c3d4e5f6071";

    /// A board with these sources, chips and ids. The source `tree` is the device tree.
    fn booted(ids: &[(&str, &str, &str)]) -> Fingerprint {
        let sys = tempfile::tempdir().unwrap();
        for (source, chip, id) in ids {
            let file = sys.path().join(match *source {
                "tree" => "firmware/devicetree/base/serial-number".to_owned(),
                soc => format!("devices/{soc}/serial_number"),
            });
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file.with_file_name("soc_id"), chip).unwrap();
            std::fs::write(file, id.to_uppercase()).unwrap();
        }
        let shown = machine("m1", None, None).traits.iter().cloned().collect();
        Fingerprint::of_board(shown, Processor::read(sys.path()))
    }

    /// What a vendor or a server records.
    fn recorded(board: &Fingerprint) -> MachineId {
        MachineClaim::of_all(&board.reported(), &[], false).id
    }

    #[test]
    fn a_board_is_recognized_after_a_kernel_update_and_its_rollback() {
        let kernels = [("soc0", SHORT), ("soc0", LONG), ("soc1", SHORT), ("soc1", LONG)];
        let kernels = kernels.map(|(soc, id)| booted(&[(soc, "i.MX8MP", id)]));
        let others = [SHORT, LONG].map(|id| booted(&[("soc0", "i.MX8MP", &id.replace('7', "8"))]));
        for (binding, index) in Tolerance::ALL.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
            let released = board("m1", Some([SHORT, LONG][index]), None);
            let file = sealed_to(&released);
            let file = released.rebind(&file, binding).unwrap().unwrap_or(file);
            // Its first use by this release records the high half.
            let file = kernels[index].open(&file).unwrap().resealed.unwrap_or(file);
            assert!(released.open(&file).unwrap().resealed.is_none());
            assert!(recorded(&released).is_same_at(binding, &recorded(&kernels[1])));
            for kernel in &kernels {
                assert!(kernel.open(&file).unwrap().resealed.is_none());
                kernel.open(&sealed_to(&kernels[index])).unwrap();
                assert!(recorded(&kernels[index]).is_same_at(binding, &recorded(kernel)));
                let other = Tolerance::ALL.into_iter().find(|it| *it != binding).unwrap();
                released.open(&kernel.rebind(&file, other).unwrap().unwrap()).unwrap();
            }
            for other in &others {
                let refused = other.open(&file).unwrap_err().to_string();
                assert!(refused.ends_with("(different here: processor id)"), "{refused}");
                assert!(!recorded(&kernels[index]).is_same_at(binding, &recorded(other)));
            }
        }
        assert_eq!(kernels[0].processor.lasting_traits(), kernels[1].processor.lasting_traits());
    }

    #[test]
    fn further_ids_neither_change_a_board_nor_merge_two() {
        let with_soc1 = booted(&[("soc0", "", ""), ("soc1", "", SHORT), ("tree", "", "t1")]);
        assert_eq!(with_soc1.traits, board("m1", Some("t1"), None).traits);
        assert_eq!(with_soc1.processor.lasting_traits(), with_soc1.processor.traits());
        with_soc1.open(&sealed_to(&board("m1", Some(SHORT), None))).unwrap();
        assert_eq!(booted(&[("soc1", "", SHORT)]).processor.lasting_traits(), []);

        // They share the device tree's number and a low half.
        let [one, other] = [LONG, &LONG.replace("55", "66")]
            .map(|id| booted(&[("soc0", "i.MX93", id), ("soc1", "", "s1"), ("tree", "", "t1")]));
        assert_eq!(one.reported(), board("m1", Some(LONG), None).traits);
        assert!(other.open(&sealed_to(&one)).is_err());
    }

    #[test]
    fn the_largest_claim_is_within_the_limit_of_released_servers() {
        let board = booted(&[("soc1", "i.MX8MP", LONG), ("tree", "", "t1")]).reported();
        let kinds = [TraitKind::Disk, TraitKind::Network].into_iter();
        let devices = kinds.flat_map(|kind| ["a", "b"].map(|it| Trait::new(kind, it, it)));
        let traits = Traits::all(board.iter().cloned().chain(devices).collect());
        let claim = MachineClaim::of_all(&traits, &[], false);
        assert_eq!(claim.id.trait_hashes().count(), 11);
        assert_eq!(MachineClaim::decode(&claim.encode()), Some(claim));
    }

    #[test]
    fn resealing_never_lowers_the_threshold() {
        let file = sealed_to(&machine("m1", Some("d1"), Some("a1")));
        let mut traits: Vec<Trait> =
            machine("m1", None, Some("a1")).traits.iter().cloned().collect();
        traits.push(Trait::new(TraitKind::Network, "address of eth1", "a2"));
        let without_disk = Fingerprint::of(traits, false);
        assert!(without_disk.open(&file).unwrap().resealed.is_none());
    }
}

//! Linux: only files that every user can read. That excludes the board's serial numbers.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use license::sort::sort_by_key;
use license::traits::{Trait, TraitKind};

use crate::sysfs::{devices, value};
use crate::tpm::RESPONSE_MAX;
use crate::value::identifier;

/// The kernel's resource manager, which lets processes share the TPM.
const TPM_DEVICE: &str = "/dev/tpmrm0";

pub(crate) fn machine() -> Vec<Trait> {
    let id =
        ["/etc/machine-id", "/var/lib/dbus/machine-id"].iter().find_map(|it| value(it.as_ref()));
    let built_in =
        |folder: &str| devices(folder.as_ref()).into_iter().filter(|(_, dir)| !is_detachable(dir));
    // The root file system's disk comes first, because other disks may be detached.
    let root = fs::metadata("/").ok().and_then(|root| volume(&root)).unwrap_or_default();
    let mut disks: Vec<_> = built_in("/sys/block").collect();
    sort_by_key(&mut disks, |(name, _)| !root.iter().any(|part| part == name.as_str()));
    let disks = disks.into_iter().filter_map(|(name, dir)| {
        Some(Trait::new(TraitKind::Disk, &format!("disk {name}"), disk_serial(&dir)?))
    });
    let networks = built_in("/sys/class/net").filter_map(|(name, dir)| {
        // A Wi-Fi adapter often uses a random address. Its radio has the permanent one.
        let files = ["address", "phy80211/macaddress"].into_iter();
        let address = files.filter_map(|it| value(&dir.join(it))).find(|it| is_universal(it))?;
        Some(Trait::new(TraitKind::Network, &format!("address of {name}"), address))
    });
    let id = id.map(|id| Trait::new(TraitKind::MachineId, "machine id", id));
    id.into_iter().chain(disks).chain(networks).collect()
}

/// The order keeps the value when the kernel changes: older kernels have no serial file for a
/// SCSI disk, and an NVMe disk's wwid depends on the kernel's quirks.
fn disk_serial(disk: &Path) -> Option<Vec<u8>> {
    ["device/wwid", "serial", "device/serial", "wwid"].iter().find_map(|it| value(&disk.join(it)))
}

/// Whether the manufacturer assigned the address. Randomized ones have the second bit set.
fn is_universal(address: &[u8]) -> bool {
    address.get(1).and_then(|digit| char::from(*digit).to_digit(16)).is_some_and(|it| it & 2 == 0)
}

/// Whether the device is on USB, behind an external PCI port, or has removable media.
fn is_detachable(device: &Path) -> bool {
    let is_marked = |dir: &Path| {
        dir.join("idVendor").exists()
            || matches!(value(&dir.join("removable")).as_deref(), Some(b"1" | b"removable"))
    };
    fs::canonicalize(device).is_ok_and(|device| device.ancestors().any(is_marked))
}

/// The names and values that identify the drive that holds `dir`, the best first.
pub(crate) fn drive(dir: &Path) -> io::Result<Vec<(&'static str, Vec<u8>)>> {
    let Some(volume) = volume(&fs::metadata(dir)?) else { return Ok(Vec::new()) };
    let serial = drive_serial(&volume).map(|serial| ("serial number", serial));
    Ok(serial.into_iter().chain(volume_id(&volume).map(|id| ("volume id", id))).collect())
}

/// The block device that holds a file.
fn volume(file: &fs::Metadata) -> Option<PathBuf> {
    let number = file.dev();
    // The layout of `dev_t` in makedev(3).
    let major = ((number >> 8) & 0xfff) | ((number >> 32) & 0xffff_f000);
    let minor = (number & 0xff) | ((number >> 12) & 0xffff_ff00);
    block_device(&format!("{major}:{minor}"))
}

fn block_device(number: &str) -> Option<PathBuf> {
    // Major 0 is a file system without a device. Most mounts are such.
    if number.starts_with("0:") {
        return None;
    }
    fs::canonicalize(Path::new("/sys/dev/block").join(number)).ok()
}

fn drive_serial(volume: &Path) -> Option<Vec<u8>> {
    // The nearest USB device is the drive. Those above it are hubs.
    match volume.ancestors().find(|dir| dir.join("idVendor").exists()) {
        Some(usb) => value(&usb.join("serial")),
        None if volume.join("partition").exists() => disk_serial(volume.parent()?),
        None => disk_serial(volume),
    }
}

fn volume_id(volume: &Path) -> Option<Vec<u8>> {
    let mut links = fs::read_dir("/dev/disk/by-uuid").ok()?.flatten();
    let link = links.find(|link| {
        fs::read_link(link.path()).is_ok_and(|target| target.file_name() == volume.file_name())
    });
    identifier(link?.file_name().to_str()?)
}

/// The mount points of removable drives. Network mounts, which can hang, are not among them.
pub fn drives() -> Vec<PathBuf> {
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let removable = |line: &str| {
        let mut fields = line.split(' ');
        let (device, at) = (block_device(fields.nth(2)?)?, fields.nth(1)?);
        let at = PathBuf::from(at.replace("\\040", " ").replace("\\134", "\\"));
        let is_media = at.starts_with("/media") || at.starts_with("/run/media");
        (is_media || is_detachable(&device)).then_some(at)
    };
    String::from_utf8_lossy(&mounts).lines().filter_map(removable).collect()
}

/// Whether `dir` is this user's alone, or everybody may use the TPM. What root activates, other
/// users will run.
pub(crate) fn tpm_is_for_users(dir: &Path) -> bool {
    let is_user = fs::metadata("/proc/self").is_ok_and(|process| process.uid() != 0);
    (is_user && fs::metadata(dir).is_ok_and(|dir| dir.mode() & 0o077 == 0))
        || fs::metadata(TPM_DEVICE).is_ok_and(|device| device.mode() & 0o006 == 0o006)
}

pub(crate) struct Tpm(File);

impl Tpm {
    pub(crate) fn open() -> io::Result<Self> {
        File::options().read(true).write(true).open(TPM_DEVICE).map(Self)
    }

    pub(crate) fn submit(&mut self, command: &[u8]) -> io::Result<Vec<u8>> {
        self.0.write_all(command)?;
        let mut response = vec![0; RESPONSE_MAX];
        let length = self.0.read(&mut response)?;
        response.truncate(length);
        Ok(response)
    }
}

//! This machine, as programs describe it to servers.

use std::path::Path;
use std::sync::OnceLock;

use license::local::MachineClaim;
use license::traits::{Trait, TraitKind, Traits};

use crate::fingerprint::{Fingerprint, is_processor};
use crate::sysfs::value;
use crate::system;

/// What Docker, Podman and Kubernetes put into a container.
const CONTAINER_FILES: [&str; 3] =
    ["/.dockerenv", "/run/.containerenv", "/run/secrets/kubernetes.io"];

/// Reads the traits once in a process. It does not use the TPM, which is slow and not open to
/// every user.
#[doc(hidden)]
pub fn claim() -> &'static MachineClaim {
    static CLAIM: OnceLock<MachineClaim> = OnceLock::new();
    CLAIM.get_or_init(|| {
        let mut shown = system::machine();
        if cfg!(target_os = "macos") {
            // A Mac's machine id is its board's, which no clone shares.
            let id = MachineClaim::new(&Traits::all(shown.clone()), &[], false).encode();
            shown.push(Trait::new(TraitKind::Board, "hardware UUID", id));
        }
        let traits = Fingerprint::of_traits(shown).into_traits();
        let has_id = traits.iter().any(|it| it.kind() == TraitKind::MachineId || is_processor(it));
        let boot = match cfg!(target_os = "linux") {
            true => value("/proc/sys/kernel/random/boot_id".as_ref()).unwrap_or_default(),
            // These systems have no boot id. Their clones differ in a board or hardware id.
            false => MachineClaim::new(&traits, &[], false).encode(),
        };
        MachineClaim::new(&traits, &boot, !has_id || has_id_of_image())
    })
}

/// Whether this is a container whose machine id comes from its image. The file alone is not
/// enough, because the disks of virtual machines are often built from containers.
fn has_id_of_image() -> bool {
    cfg!(target_os = "linux")
        && CONTAINER_FILES.iter().any(|file| Path::new(file).exists())
        && is_in_overlay(&std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default())
}

fn is_in_overlay(mounts: &str) -> bool {
    let at = |path: &str| mounts.lines().rfind(|line| line.split(' ').nth(4) == Some(path));
    let is_overlay = |line: &str| line.contains(" - overlay ") || line.contains("fuse-overlayfs");
    at("/").is_some_and(is_overlay) && at("/etc/machine-id").is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_overlay_without_the_hosts_machine_id_is_an_image() {
        let overlay = "611 505 0:54 / / rw,relatime - overlay overlay rw,lowerdir=/l\n";
        let mounted = "620 611 8:1 /etc/machine-id /etc/machine-id ro - ext4 /dev/sda1 rw\n";
        assert!(is_in_overlay(overlay));
        assert!(!is_in_overlay(&[overlay, mounted].concat()));
        assert!(!is_in_overlay("25 1 254:0 / / rw shared:1 - ext4 /dev/vda rw\n"));
    }
}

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
        let origin = container_id();
        let mut claim = MachineClaim::new(&traits, &boot, !has_id || origin == Some(IdOf::Image));
        claim.has_host_id = has_id && origin == Some(IdOf::Host);
        claim
    })
}

#[derive(Debug, PartialEq)]
enum IdOf {
    Image,
    Host,
}

/// Where the machine id comes from, if this is a container. The file alone is not enough, because
/// the disks of virtual machines are often built from containers.
fn container_id() -> Option<IdOf> {
    let has_file = || CONTAINER_FILES.iter().any(|file| Path::new(file).exists());
    (cfg!(target_os = "linux") && has_file()).then_some(())?;
    id_in_overlay(&std::fs::read_to_string("/proc/self/mountinfo").ok()?)
}

fn id_in_overlay(mounts: &str) -> Option<IdOf> {
    let at = |path: &str| mounts.lines().rfind(|line| line.split(' ').nth(4) == Some(path));
    at("/").filter(|line| line.contains(" - overlay ") || line.contains("fuse-overlayfs"))?;
    Some(if at("/etc/machine-id").is_some() { IdOf::Host } else { IdOf::Image })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_overlay_without_the_hosts_machine_id_is_an_image() {
        let overlay = "611 505 0:54 / / rw,relatime - overlay overlay rw,lowerdir=/l\n";
        let mounted = "620 611 8:1 /etc/machine-id /etc/machine-id ro - ext4 /dev/sda1 rw\n";
        assert_eq!(id_in_overlay(overlay), Some(IdOf::Image));
        assert_eq!(id_in_overlay(&[overlay, mounted].concat()), Some(IdOf::Host));
        assert_eq!(id_in_overlay("25 1 254:0 / / rw shared:1 - ext4 /dev/vda rw\n"), None);
    }
}

//! This machine, as programs describe it to servers.

use std::path::Path;
use std::sync::OnceLock;

use license::local::MachineClaim;
use license::traits::{Trait, TraitKind, Traits};

use crate::fingerprint::Fingerprint;
use crate::processor::{Processor, is_processor, with_processor};
use crate::sysfs::value;
use crate::system;

/// What Docker, Podman and a ServiceAccount's token put into a container.
const CONTAINER_FILES: [&str; 3] =
    ["/.dockerenv", "/run/.containerenv", "/run/secrets/kubernetes.io"];

/// Reads the traits once in a process. It does not use the TPM, which is slow and not open to
/// every user.
pub fn claim() -> &'static MachineClaim {
    static CLAIM: OnceLock<MachineClaim> = OnceLock::new();
    CLAIM.get_or_init(|| {
        let processor = Processor::here();
        claim_with(processor.traits(), processor.aliases())
    })
}

/// The claim whose hashes all stay the same when the kernel prints a longer processor id.
pub fn lasting_claim() -> MachineClaim {
    claim_with(Processor::here().lasting_traits(), Vec::new())
}

fn claim_with(processor: Vec<Trait>, aliases: Vec<Trait>) -> MachineClaim {
    let mut shown = with_processor(system::machine(), processor);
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
    let traits = Traits::all(traits.counted(&[]).iter().cloned().chain(aliases).collect());
    let mut claim = MachineClaim::of_all(&traits, &boot, !has_id || origin == Some(IdOf::Image));
    claim.has_host_id = has_id && origin == Some(IdOf::Host);
    claim
}

#[derive(Debug, PartialEq)]
enum IdOf {
    Image,
    Host,
}

/// Where the machine id comes from, if this is a container.
fn container_id() -> Option<IdOf> {
    cfg!(target_os = "linux").then_some(())?;
    let has_file = || CONTAINER_FILES.iter().any(|file| Path::new(file).exists());
    let mounts = std::fs::read("/proc/self/mountinfo").ok()?;
    id_in_container(&String::from_utf8_lossy(&mounts), has_file)
}

/// A runtime's file alone is not enough, because the disks of virtual machines are often built from
/// containers. Nor is an overlay, on which live systems and appliances run.
fn id_in_container(mounts: &str, has_file: impl FnOnce() -> bool) -> Option<IdOf> {
    let at = |path: &str| mounts.lines().rfind(|line| line.split(' ').nth(4) == Some(path));
    let (root, hosts) = (at("/").unwrap_or_default(), at("/etc/hosts"));
    // The kubelet mounts these, whichever runtime and file system the pod has.
    let is_pod = at("/dev/termination-log").is_some()
        || hosts.is_some_and(|line| line.contains("/etc-hosts /etc/hosts "));
    let is_overlay = root.contains(" - overlay ") || root.contains("fuse-overlayfs");
    // Apptainer mounts only the first, and its jobs keep their host's name.
    let has_own_name = hosts.is_some() && at("/etc/hostname").is_some();
    (is_pod || (is_overlay && (has_own_name || has_file()))).then_some(())?;
    Some(if at("/etc/machine-id").is_some() { IdOf::Host } else { IdOf::Image })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OVERLAY: &str = "611 505 0:54 / / rw,relatime - overlay overlay rw,lowerdir=/l\n";
    const DISK: &str = "25 1 254:0 / / rw shared:1 - ext4 /dev/vda rw\n";

    fn mounted(source: &str, target: &str) -> String {
        format!("620 611 8:1 {source} {target} rw - ext4 /dev/sda1 rw\n")
    }

    #[test]
    fn only_an_overlay_without_the_hosts_machine_id_is_an_image() {
        let id = mounted("/etc/machine-id", "/etc/machine-id");
        assert_eq!(id_in_container(OVERLAY, || true), Some(IdOf::Image));
        assert_eq!(id_in_container(&[OVERLAY, &id].concat(), || true), Some(IdOf::Host));
        assert_eq!(id_in_container(DISK, || true), None);
    }

    #[test]
    fn a_container_without_a_runtimes_file_is_known_by_its_mounts() {
        let of_kubelet = mounted("/var/lib/kubelet/pods/4f1c/etc-hosts", "/etc/hosts");
        let log = mounted("/var/lib/kubelet/pods/4f1c/containers/cad/9e", "/dev/termination-log");
        let hosts = mounted("/containers/7a/hosts", "/etc/hosts");
        let other = hosts.clone() + &mounted("/containers/7a/hostname", "/etc/hostname");
        for (root, mount, expected) in [
            (OVERLAY, &*of_kubelet, Some(IdOf::Image)),
            (DISK, &of_kubelet, Some(IdOf::Image)),
            (DISK, &log, Some(IdOf::Image)),
            (OVERLAY, &other, Some(IdOf::Image)),
            // A live system, Apptainer, and a host with writable files in a read-only /etc.
            (OVERLAY, "", None),
            (OVERLAY, &hosts, None),
            (DISK, &other, None),
        ] {
            assert_eq!(id_in_container(&[root, mount].concat(), || false), expected, "{mount}");
        }
    }
}

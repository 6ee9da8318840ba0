//! Repairs a keepalived whose interface was deleted and created again.
//!
//! keepalived then returns to the BACKUP state, but its sockets stay bound to the old interface,
//! so it never takes the virtual IP. A reload opens new ones. The new interface has another index,
//! which keepalived's health script can see.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use balancer::keepalived::Keepalived;
use common::files::{self, Access, Existing};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{Pid, geteuid, getppid};

/// Has keepalived reload if its interface has changed. Returns `false` if it needs a reload that
/// this process cannot ask for. Does nothing unless keepalived has started this process.
pub(super) fn follow(pair: &Keepalived) -> bool {
    let vrrp = getppid();
    let (Some(main), Some(index)) = (parent_of_keepalived(vrrp), index(pair)) else { return true };
    // In a file, because the balancer may be stopped while its host's network is changed.
    let file = pair.track_file.with_extension("interface");
    let recorded = read_own(&file).unwrap_or_default();
    let current = format!("{vrrp} {index}\n");
    if recorded == current {
        return true;
    }
    if recorded.starts_with(&format!("{vrrp} ")) {
        // A reload ends the running scripts, and this one must still record it.
        let _ = SigSet::from(Signal::SIGTERM).thread_block();
        let is_usable = super::check::has_address(pair.address);
        if !is_usable || parent_of_keepalived(main).is_none() || kill(main, Signal::SIGHUP).is_err()
        {
            return false;
        }
    }
    // A script user who may not write there goes without this check.
    drop(files::write("record", &file, current.as_bytes(), Access::Shared, Existing::Replace));
    true
}

/// This may run as root, in a directory of the balancer's user.
fn read_own(path: &Path) -> Option<String> {
    let is_own = |found: fs::Metadata| found.is_file() && found.uid() == geteuid().as_raw();
    let file = trine_os::fs::open_untrusted(path, false).ok()?;
    file.metadata().is_ok_and(is_own).then(|| io::read_to_string(file.take(64)).ok())?
}

/// The parent of `process`, if `process` is one of keepalived's.
fn parent_of_keepalived(process: Pid) -> Option<Pid> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let parent = field("PPid:")?.parse().ok()?;
    (field("Name:")? == "keepalived").then(|| Pid::from_raw(parent))
}

fn index(pair: &Keepalived) -> Option<u32> {
    let all = if_addrs::get_if_addrs().ok()?;
    all.into_iter().find(|interface| interface.name == pair.interface)?.index
}

//! What the support bundle takes from the host that it is made on.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;

use super::{BYTES_MAX, Bundle, output, redact};

const CONFIG_DIR: &str = "/etc/trine";
const KEEPALIVED: &str = "/etc/keepalived/keepalived.conf";

const CONFIGS: [&str; 7] = [
    "node.toml",
    "balancer.toml",
    "settings.toml",
    "context.toml",
    "service-accounts.toml",
    "plan.json",
    "keepalived.conf",
];
/// Not `*.log`: RocksDB gives that name to files with ledger data.
const LOGS: [&str; 3] = ["node.log", "balancer.log", "trine.log"];

/// Limits of the search in each directory.
const DEPTH_MAX: usize = 4;
const ENTRIES_MAX: usize = 2_000;

const UNIT_PROPERTIES: &str = "--property=Id,ActiveState,SubState,UnitFileState,Result,\
    ExecMainStatus,NRestarts,ActiveEnterTimestamp,FragmentPath,DropInPaths";

pub(super) fn add_files(bundle: &mut Bundle, dirs: &[PathBuf]) {
    let mut listing = String::new();
    let usual = [PathBuf::from(CONFIG_DIR)].into_iter().chain(trine_os::dirs::service().ok());
    let usual = usual.filter(|dir| dir.exists());
    for dir in usual.chain(dirs.iter().filter_map(|dir| dir.canonicalize().ok())) {
        let mut found = Vec::new();
        walk(bundle, &dir, DEPTH_MAX, &mut found);
        for (path, about) in found {
            let (mode, size) = (trine_os::fs::mode(&about).unwrap_or(0), about.len());
            let owner = trine_os::user::User::owning(&about).map_or(0, |user| user.uid);
            listing += &format!("{mode:06o} {owner:>6} {size:>12} {}\n", path.display());
            // A link may lead anywhere, and reading a FIFO would block.
            if about.is_file() {
                add_file(bundle, &path);
            }
        }
    }
    bundle.add("host/files.txt", Ok(listing));
    if Path::new(CONFIG_DIR).join("balancer.toml").exists() && Path::new(KEEPALIVED).is_file() {
        add_file(bundle, Path::new(KEEPALIVED));
    }
}

fn walk(bundle: &mut Bundle, dir: &Path, depth: usize, found: &mut Vec<(PathBuf, fs::Metadata)>) {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries.flatten().take(ENTRIES_MAX.saturating_sub(found.len())),
        Err(error) => return bundle.add(&name_of(dir), Err(error.to_string())),
    };
    let mut entries: Vec<_> =
        entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?))).collect();
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    found.extend(entries.iter().cloned());
    if found.len() >= ENTRIES_MAX {
        return bundle.add(&name_of(dir), Err(format!("stopped after {ENTRIES_MAX} files")));
    }
    for (path, _) in entries.iter().filter(|(_, about)| about.is_dir() && depth > 1) {
        walk(bundle, path, depth - 1, found);
    }
}

fn add_file(bundle: &mut Bundle, path: &Path) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let clean = match &*name {
        name if CONFIGS.contains(&name) => redact::without_comments,
        name if name.ends_with(".env") => redact::environment,
        name if LOGS.contains(&name) => str::to_owned,
        _ => return,
    };
    let text = tail(path).map(|text| clean(&text)).map_err(|error| error.to_string());
    bundle.add(&name_of(path), text);
}

fn name_of(path: &Path) -> String {
    let names = path.components().filter(|it| matches!(it, std::path::Component::Normal(_)));
    names.fold("host".to_owned(), |path, name| format!("{path}/{}", name.as_os_str().display()))
}

/// The last whole lines of a file.
fn tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(BYTES_MAX as u64);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(BYTES_MAX as u64).read_to_end(&mut bytes)?;
    if start > 0 {
        bytes.drain(..bytes.iter().position(|byte| *byte == b'\n').unwrap_or(bytes.len()));
    }
    // A secret in UTF-16 is recognized only without its zero bytes. A tail has no byte order mark.
    bytes.retain(|byte| *byte != 0);
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub(super) async fn add_commands(bundle: &mut Bundle, since: Duration) {
    let since = format!("--since=-{}s", since.as_secs());
    let mut commands =
        Vec::from(trine_os::process::HOST_COMMANDS.map(|(name, words)| (name, words.to_vec())));
    if Path::new("/run/systemd/system").exists() {
        let units = ["trine-*", "keepalived.service"];
        let show = ["systemctl", "show", "--all", UNIT_PROPERTIES];
        let journal = ["journalctl", "--quiet", "--lines=50000", "--output=short-iso", &since];
        commands.push(("units.txt", [&show[..], &units].concat()));
        commands.push(("journal.log", [&journal[..], &["-u", units[0], "-u", units[1]]].concat()));
    }
    for (name, words) in commands {
        let mut command = Command::new(words[0]);
        command.args(&words[1..]);
        let mut text = output(command).await;
        if name == "journal.log" && text.as_ref().is_ok_and(String::is_empty) {
            text = Err("no entries of Trine's services are visible to this user".to_owned());
        }
        bundle.add(&format!("host/{name}"), text);
    }
}

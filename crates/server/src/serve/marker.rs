//! A file outside a single server's directory that says which server belongs in it.
//!
//! Without its volume, the directory looks like a new server's. Only the marker tells them apart.

use std::fs::File;
use std::io::Write as _;
use std::path::{Component, Path, PathBuf};

use admin::context::{self, SYSTEM_SERVER_DIR};
use common::failure::Failure;
use common::files;
use trine_os::UserDir;

use super::directory::{ServerDir, sync};
use super::owner;

/// The marker of [`SYSTEM_SERVER_DIR`], in a `StateDirectory` of the systemd unit.
const SYSTEM_MARKER: &str = "/var/lib/trine-server/id";

/// A marker, open for writing if that is possible. It counts only once it holds a cluster id.
pub(super) struct Marker(Option<Result<File, Failure>>);

impl Marker {
    /// Refuses a directory that has lost its server. Call it before root switches to the
    /// directory's owner, who cannot open root's files.
    pub(super) fn check(dir: &ServerDir) -> Result<Self, Failure> {
        let state_dir = context::user_dir(UserDir::State, &context::environment);
        let Some(path) = place(dir.path(), state_dir, &std::env::temp_dir()) else {
            return Ok(Self(None));
        };
        let text = files::read_text("marker", &path, 1 << 10).unwrap_or_default();
        let (expected, state) = (text.trim(), dir.state()?.unwrap_or_default());
        let is_restored = state.backup.is_some();
        if !expected.is_empty() && state.cluster.as_deref() != Some(expected) && !is_restored {
            let what = format!("the server that ran in {} is not there", dir.path().display());
            return Err(Failure::must_not_run("LOST_DATA", what).next(format!(
                "mount its volume, or run `trine serve restore` with a backup; to run another \
                 server there, without those licenses and credentials, delete {}",
                path.display()
            )));
        }
        owner::create(dir.path())?;
        Ok(Self(Some(open(&path, dir.path()))))
    }

    /// A failure does not stop the server: a container's file system may be read-only.
    pub(super) fn record(self, cluster: &str) {
        // All ids have one length, so this replaces an earlier one.
        let write = |mut file: File| {
            writeln!(file, "{cluster}").and_then(|()| file.sync_all()).map_err(Failure::failed)
        };
        if let Some(Err(failure)) = self.0.map(|file| file.and_then(write)) {
            tracing::warn!(%failure, "no marker is written, so a missing volume would go unnoticed");
        }
    }
}

/// Where the marker of `dir` is. A temporary directory has none that would outlive it.
fn place(dir: &Path, state_dir: Option<PathBuf>, temporary: &Path) -> Option<PathBuf> {
    if dir == Path::new(SYSTEM_SERVER_DIR) {
        return Some(SYSTEM_MARKER.into());
    }
    let mut path = state_dir?.join("servers");
    let is_temporary = |path: &Path| path.starts_with(temporary) || path.starts_with("/tmp");
    if is_temporary(dir) && !is_temporary(&path) {
        return None;
    }
    for part in dir.components() {
        match part {
            Component::ParentDir => path.push("%2E%2E"),
            Component::RootDir | Component::CurDir => {}
            name => path.push(trine_os::fs::escape_name(&name.as_os_str().to_string_lossy())),
        }
    }
    Some(path.join("id"))
}

fn open(path: &Path, dir: &Path) -> Result<File, Failure> {
    let folder = files::parent(path);
    files::private_dir("directory", folder)?;
    if path == Path::new(SYSTEM_MARKER) {
        // Root must not follow a link in a directory of the service's user.
        owner::give(folder, dir)?;
        owner::switch_to(dir)?;
    }
    let file = trine_os::fs::open_private(path);
    let file = file.map_err(|error| Failure::writing("marker", path, &error))?;
    sync(folder).map(|()| file)
}

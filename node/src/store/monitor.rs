//! Watches a running node's data directory: its free space, and whether its files are still there.
//!
//! The engine keeps its files open, so it goes on working after they were deleted or moved. Only
//! the next start would fail.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use license::hosting::Hosting;
use same_file::Handle;

/// The files that a start needs, and that no running node replaces: the engine marker, the
/// container, redb's database and journal, and RocksDB's identity.
const FILES: [&str; 5] =
    ["engine", "container", "data/trine.redb", "data/trine.journal", "data/IDENTITY"];

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How long a caller waits for the file system, which may hang.
const INSPECTION_MAX: Duration = Duration::from_secs(1);

/// The state of a data directory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Inspection {
    /// The total and free bytes of its file system, unless the directory is missing.
    pub(crate) space: Option<(u64, u64)>,
    /// A file that was deleted, moved or replaced since the node opened it.
    pub(crate) lost: Option<PathBuf>,
}

/// The monitor of one data directory.
pub(crate) struct Monitor {
    path: PathBuf,
    hosting: Hosting,
    /// Each file as it was first seen. The lock is held while a thread uses the file system.
    files: Arc<tokio::sync::Mutex<BTreeMap<PathBuf, Handle>>>,
    latest: Mutex<Inspection>,
}

impl Monitor {
    pub(crate) fn new(path: PathBuf, hosting: Hosting) -> Arc<Self> {
        Arc::new(Self { path, hosting, files: Arc::default(), latest: Mutex::default() })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Inspects the directory. Returns the previous result if the file system does not answer.
    pub(crate) async fn inspect(self: &Arc<Self>) -> Inspection {
        let inspecting = async {
            let (this, mut files) = (self.clone(), self.files.clone().lock_owned().await);
            tokio::task::spawn_blocking(move || this.update(&mut files)).await
        };
        drop(tokio::time::timeout(INSPECTION_MAX, inspecting).await);
        self.latest.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Inspects the directory regularly, to learn its files and to log a loss. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.inspect().await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn update(&self, files: &mut BTreeMap<PathBuf, Handle>) {
        for path in self.directories().iter().flat_map(|it| FILES.map(|name| it.join(name))) {
            if !files.contains_key(&path)
                && let Ok(handle) = Handle::from_path(&path)
            {
                files.insert(path, handle);
            }
        }
        let lost = files.iter().find(|(path, first)| is_lost(path, first)).map(|it| it.0.clone());
        let inspection = Inspection { space: trine_os::fs::space(&self.path).ok(), lost };
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if let (None, Some(file)) = (&latest.lost, &inspection.lost) {
            tracing::error!(
                file = %file.display(),
                "a data file was deleted, moved or replaced; run `trine cluster doctor` before you stop this process"
            );
        }
        *latest = inspection;
    }

    /// A single server answers as any one of its nodes, so each watches the directories of all.
    fn directories(&self) -> Vec<PathBuf> {
        let server = self.path.parent().filter(|_| self.hosting == Hosting::Server);
        let entries = server.into_iter().flat_map(std::fs::read_dir).flatten().flatten();
        let id = |name: &str| name.strip_prefix("node-")?.parse::<u64>().ok();
        let nodes = entries.filter(|it| it.file_name().to_str().and_then(id).is_some());
        nodes.map(|it| it.path()).chain([self.path.clone()]).collect()
    }
}

/// A copy can stand in for the marker and the container, but not for a file of the engine.
fn is_lost(path: &Path, first: &Handle) -> bool {
    match Handle::from_path(path) {
        Ok(now) => now != *first && !path.ends_with("engine") && !path.ends_with("container"),
        // Another error, such as too many open files, says nothing about the file.
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn create(directory: &Path) {
        fs::create_dir_all(directory.join("data")).expect("a directory");
        for name in &FILES[..3] {
            fs::write(directory.join(name), "").expect("a file");
        }
    }

    #[tokio::test]
    async fn a_directory_is_lost_while_it_is_moved_or_replaced() {
        let home = tempfile::tempdir().expect("a directory");
        let (path, aside) = (home.path().join("data"), home.path().join("aside"));
        create(&path);
        let monitor = Monitor::new(path.clone(), Hosting::Cluster);
        let whole = monitor.inspect().await;
        assert!(whole.lost.is_none() && whole.space.is_some_and(|(total, free)| free <= total));

        fs::rename(&path, &aside).expect("it is moved");
        let moved = monitor.inspect().await;
        assert!(moved.lost.is_some() && moved.space.is_none());
        create(&path);
        assert_eq!(monitor.inspect().await.lost, Some(path.join("data/trine.redb")));
        fs::remove_dir_all(&path).and_then(|()| fs::rename(&aside, &path)).expect("it is back");
        assert_eq!(monitor.inspect().await.lost, None);

        fs::remove_file(path.join("container")).expect("it is deleted");
        assert_eq!(monitor.inspect().await.lost, Some(path.join("container")));
        fs::write(path.join("container"), "").expect("a copy is put back");
        assert_eq!(monitor.inspect().await.lost, None);
    }

    #[tokio::test]
    async fn only_a_single_servers_node_watches_its_neighbors() {
        for (hosting, notices) in [(Hosting::Server, true), (Hosting::Cluster, false)] {
            let home = tempfile::tempdir().expect("a directory");
            let [own, other] = ["node-1", "node-2"].map(|name| home.path().join(name));
            create(&own);
            create(&other);
            let monitor = Monitor::new(own, hosting);
            monitor.inspect().await;
            fs::remove_dir_all(other).expect("it is deleted");
            assert_eq!(monitor.inspect().await.lost.is_some(), notices);
        }
    }
}

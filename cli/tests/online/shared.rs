//! Clusters that several tests share.
//!
//! An idle debug cluster uses a quarter of a core, and more with each license. A shared one
//! therefore runs only while a test that asked for it does, and is made anew for the next.

use std::cell::RefCell;
use std::fs::File;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use devcluster::Server;

use super::cluster::{Cluster, prepared};

thread_local! {
    /// The test harness gives each test a thread, and drops this when the test ends.
    static IN_USE: RefCell<Vec<Arc<Running>>> = RefCell::default();
}

/// The cluster of all tests that use their own product and stop no server.
pub(crate) fn shared() -> &'static Cluster {
    static SHARED: Shared<Cluster> = Shared::new("online", |cluster| cluster);
    SHARED.get()
}

/// A cluster, and what `prepare` makes of it.
pub(crate) struct Shared<T: 'static> {
    name: &'static str,
    prepare: fn(Cluster) -> T,
    current: Mutex<Option<(&'static T, Weak<Running>)>>,
}

impl<T: AsRef<Cluster>> Shared<T> {
    pub(crate) const fn new(name: &'static str, prepare: fn(Cluster) -> T) -> Self {
        Self { name, prepare, current: Mutex::new(None) }
    }

    /// Its servers run at least until the calling thread ends.
    pub(crate) fn get(&self) -> &'static T {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let alive =
            current.as_ref().and_then(|(value, running)| Some((*value, running.upgrade()?)));
        let (value, running) = alive.unwrap_or_else(|| self.start());
        *current = Some((value, Arc::downgrade(&running)));
        IN_USE.with_borrow_mut(|in_use| in_use.push(running));
        value
    }

    fn start(&self) -> (&'static T, Arc<Running>) {
        let home = Path::new(env!("CARGO_TARGET_TMPDIR"));
        // Waits for the directory's previous user, in this process or another.
        let lock = File::create(home.join(format!("{}.lock", self.name))).expect("a lock file");
        lock.lock().expect("the lock");
        let dir = home.join(self.name);
        let _ = std::fs::remove_dir_all(&dir);
        let value: &'static T =
            Box::leak(Box::new((self.prepare)(Cluster::start(prepared(&dir), None))));
        (value, Arc::new(Running { cluster: value.as_ref(), _lock: lock }))
    }
}

impl AsRef<Self> for Cluster {
    fn as_ref(&self) -> &Self {
        self
    }
}

struct Running {
    cluster: &'static Cluster,
    _lock: File,
}

impl Drop for Running {
    fn drop(&mut self) {
        let cluster = self.cluster;
        // Tokio's own thread-local state may be gone on this thread.
        let killed = std::thread::spawn(move || {
            for server in Server::BALANCERS.into_iter().chain(Server::NODES) {
                let _ = cluster.block_on(cluster.servers().kill(server));
            }
        });
        let _ = killed.join();
    }
}

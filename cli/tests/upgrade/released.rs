//! The released build, and clusters that it runs.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use ledger::level::HIGHEST;
use trine_cli::devcluster::Server;

use crate::caller::{Caller, eventually};
use crate::cluster::{Cluster, prepared_on};

/// Each release's version and highest feature level.
const RELEASES: [(&str, u16); 5] =
    [("0.1.0", 1), ("0.1.1", 2), ("0.1.2", 3), ("0.1.3", 4), ("0.1.4", 5)];

/// The line of `node.toml` that makes the nodes of [`cluster`] take snapshots often.
pub(crate) const SNAPSHOT_OFTEN: &str = "snapshot_every = 100\n";

static RELEASE: LazyLock<(&str, u16)> = LazyLock::new(|| {
    let output = Command::new(program()).arg("--version").output().expect("the release runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.split_whitespace().nth(1);
    let release = RELEASES.into_iter().find(|(known, _)| Some(*known) == version);
    release.unwrap_or_else(|| panic!("TRINE_RELEASED is not a known release: {text}"))
});

pub(crate) fn version() -> &'static str {
    RELEASE.0
}

/// The highest feature level that the release supports. Its clusters start at this level.
pub(crate) fn level() -> u16 {
    RELEASE.1
}

/// Whether this build supports a higher level than the release.
pub(crate) fn level_can_rise() -> bool {
    level() < HIGHEST.number()
}

pub(crate) fn program() -> PathBuf {
    let named = std::env::var_os("TRINE_RELEASED");
    let named = named.expect("set TRINE_RELEASED=$(.ci/released VERSION)");
    fs::canonicalize(named).expect("TRINE_RELEASED is the absolute path of a binary")
}

/// The same user with the released command line.
pub(crate) fn caller(user: &Caller) -> Caller {
    let mut user = user.clone();
    user.program = program();
    user
}

/// A cluster of five released servers. They take snapshots often, so that a restart
/// reads both a snapshot and a log.
pub(crate) fn cluster() -> Cluster {
    let dir = tempfile::tempdir().expect("a directory");
    let engine = std::env::var("TRINE_ENGINE").ok();
    let mut servers = prepared_on(engine.as_deref(), &dir.path().join("cluster"));
    for node in Server::NODES {
        let path = servers.layout().config(node);
        let text = fs::read_to_string(&path).expect("its configuration");
        let often = format!("[storage]\n{SNAPSHOT_OFTEN}log_kept = 10\n");
        fs::write(&path, text.replace("[storage]\n", &often)).expect("written back");
    }
    servers.use_program(program());
    Cluster::start(servers, Some(dir))
}

/// Waits until every node has reported a build that supports `level`.
pub(crate) fn until_ready_for(user: &Caller, level: u16) {
    let check = ["cluster", "upgrade", "--check", "--to", &level.to_string()];
    eventually("every node runs this build", || user.run(&check).status.success().then_some(()));
}

//! The released build, and clusters that it runs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use devcluster::Server;
use ledger::level::HIGHEST;
use serde_json::Value;

use crate::caller::{Caller, PATIENCE, eventually};
use crate::cluster::{Cluster, prepared_on, word};

/// Each release's version and highest feature level.
const RELEASES: [(&str, u16); 6] =
    [("0.1.0", 1), ("0.1.1", 2), ("0.1.2", 3), ("0.1.3", 4), ("0.1.4", 5), ("0.1.5", 6)];

/// The line of `node.toml` that makes the nodes of [`cluster`] take snapshots often.
pub(crate) const SNAPSHOT_OFTEN: &str = "snapshot_every = 100\n";

static RELEASE: LazyLock<(&str, u16)> = LazyLock::new(|| identify(&program()));
static LEVEL: LazyLock<u16> = LazyLock::new(|| formed_by().map_or(RELEASE.1, |it| identify(&it).1));

fn identify(program: &Path) -> (&'static str, u16) {
    let output = Command::new(program).arg("--version").output().expect("the release runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.split_whitespace().nth(1);
    let release = RELEASES.into_iter().find(|(known, _)| Some(*known) == version);
    release.unwrap_or_else(|| panic!("{} is not a known release: {text}", program.display()))
}

pub(crate) fn version() -> &'static str {
    RELEASE.0
}

/// Whether the release's programs must work with this build's. That holds from 0.1.5 on.
pub(crate) fn is_supported() -> bool {
    RELEASE.1 >= 6
}

/// The feature level at which [`cluster`] starts.
pub(crate) fn level() -> u16 {
    *LEVEL
}

/// The highest feature level that the release supports.
pub(crate) fn highest_level() -> u16 {
    RELEASE.1
}

/// Whether this build supports a higher level than [`level`].
pub(crate) fn level_can_rise() -> bool {
    level() < HIGHEST.number()
}

fn formed_by() -> Option<PathBuf> {
    let named = std::env::var_os("TRINE_FORMED_BY")?;
    Some(fs::canonicalize(named).expect("TRINE_FORMED_BY is the absolute path of a binary"))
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
    let earlier = formed_by();
    servers.use_program(earlier.clone().unwrap_or_else(program));
    let cluster = Cluster::start(servers, Some(dir));
    if earlier.is_some() {
        let mut servers = cluster.servers();
        cluster.block_on(servers.stop_all()).expect("they drain");
        servers.use_program(program());
        cluster.block_on(servers.bring_up(PATIENCE)).expect("the release takes over");
    }
    cluster
}

/// Runs a command line whose arguments contain no spaces.
pub(crate) fn run(user: &Caller, line: &str) -> Value {
    user.json(&line.split(' ').collect::<Vec<_>>())
}

/// Writes the cluster's `request`, and trusts a new vendor in `acme`. Returns the CA's fingerprint.
pub(crate) fn trust_new_vendor(user: &Caller) -> String {
    let ca = word(&run(user, "license request -o request"), "ca_fingerprint");
    run(user, "vendor init --dir acme --name Acme --firm 6000042");
    run(user, "trust add acme/vendor.root");
    ca
}

/// Waits until every node has reported a build that supports `level`.
pub(crate) fn until_ready_for(user: &Caller, level: u16) {
    let check = ["cluster", "upgrade", "--check", "--to", &level.to_string()];
    eventually("every node runs this build", || user.run(&check).status.success().then_some(()));
}

//! Files that each release wrote still open. `fixtures/record` made them.
//!
//! Recorded certificates, tokens and join codes expire, so their tests use `at_recording`.

mod level_2;
mod level_3;
mod level_4;
mod level_5;
mod level_6;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use admin::connection::Connection;
use admin::context::Purpose;
use devcluster::Server;
use ledger::Ledger;
use ledger::cluster::backup::{Backup, Header};
use ledger::command::{Batch, Command, Install, Outcome};
use ledger::name::Subject;
use ledger::time::Stamp;
use license::request::ClusterRequest;
use node::raft::EntryPayload;
use node::store::state_machine::Machine;
use node::store::{self, Disk, EngineKind, Limit, keys};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use trine_cli::sealed::Key;
use trine_client::{Endpoint, Reason};
use wire::v1::{BeginRestoreRequest, RestorePartRequest};

use super::backup::{hosts, lose_everything};
use super::caller::{Caller, PATIENCE, eventually};
use super::cluster::{Cluster, word};

/// Each release's version and feature level.
const RELEASES: [(&str, u16); 6] =
    [("0.1.0", 1), ("0.1.1", 2), ("0.1.2", 3), ("0.1.3", 4), ("0.1.4", 5), ("0.1.5", 6)];

/// A private, unpacked copy of one release's files.
struct Fixtures(TempDir);

impl Fixtures {
    fn copy(release: &str) -> Self {
        println!("the files of release {release}");
        let dir = tempfile::tempdir().expect("a directory");
        let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(release);
        // git does not keep the permissions of keys.
        let script =
            r#"umask 077 && cp -r "$0/." "$1" && find "$1" -name "*.gz" -exec gzip -d {} +"#;
        let copied = Process::new("sh").args(["-c", script]).arg(recorded).arg(dir.path()).status();
        assert!(copied.expect("sh runs").success());
        Self(dir)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).expect("a fixture")
    }

    /// A user in the directory of the files.
    fn user(&self) -> Caller {
        Caller::new(self.0.path())
    }

    fn backup(&self) -> Backup {
        let opened =
            Key::Identity(self.path("backup.key")).open(&self.path("cluster.backup"), 1 << 20);
        let mut opened = opened.expect("its key");
        // From 0.1.2 on, the history follows the ledger.
        let extras = (0..opened.len()).find(|at| opened[*at..].starts_with(b"trine backup extras"));
        opened.truncate(extras.unwrap_or(usize::MAX));
        Backup::decode(opened).expect("a backup")
    }
}

/// The files of each release that has this feature level.
fn since_level(level: u16) -> impl Iterator<Item = Fixtures> {
    RELEASES.into_iter().filter(move |it| it.1 >= level).map(|it| Fixtures::copy(it.0))
}

/// Replaces a recorded address or id in the text files of a directory.
fn replace_in(dir: &Path, recorded: &str, present: &str) {
    for path in fs::read_dir(dir).expect("a directory").map(|it| it.expect("a file").path()) {
        if let Ok(text) = fs::read_to_string(&path) {
            fs::write(path, text.replace(recorded, present)).expect("written back");
        }
    }
}

/// Runs a command line whose arguments contain no spaces.
fn run(user: &Caller, line: &str) -> Value {
    user.json(&line.split(' ').collect::<Vec<_>>())
}

/// These fields of an object, as an array.
fn fields(object: &Value, names: &str) -> Value {
    names.split(' ').map(|name| object[name].clone()).collect()
}

/// These fields of each object in a list.
fn rows(list: &Value, names: &str) -> Value {
    list.as_array().expect("a list").iter().map(|object| fields(object, names)).collect()
}

/// The same user with the host fingerprint of the recordings. `None` if the test is skipped.
fn as_recorder(user: &Caller) -> Option<Caller> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/as-recorder");
    if !Process::new(script).arg("true").output().is_ok_and(|output| output.status.success()) {
        crate::skip("cannot replace the machine id in a mount namespace");
        return None;
    }
    Some(user.through([script.into()]))
}

/// The ledger after the log's entries up to `last`.
async fn replay(disk: &dyn Disk, last: u64) -> Ledger {
    let mut ledger = Ledger::new();
    for (key, bytes) in disk.scan(keys::entries(..=last), Limit::NONE).await.expect("a log") {
        let index = keys::entry_index(&key).expect("an index");
        let entry = store::entry::decode(index, &bytes).expect("an entry");
        if let EntryPayload::Normal(proposal) = &entry.payload {
            ledger.apply(index, entry.log_id.leader_id.term, proposal.batch());
        }
    }
    ledger
}

#[tokio::test]
async fn its_log_replays_to_the_bytes_of_its_backup_and_snapshot() {
    for (release, level) in RELEASES {
        let files = Fixtures::copy(release);
        let backup = files.backup();
        assert_eq!(backup.header.version, release);
        let disk =
            store::open(&files.path("node"), EngineKind::Embedded).expect("a data directory");
        store::log::Log::open(disk.clone(), |_| {}).await.expect("its log opens");
        let stored = Machine::open(disk.clone()).await.expect("its state opens").view();

        let ledger = replay(&*disk, backup.header.index).await;
        assert_eq!(ledger.level().number(), level);
        assert_eq!(ledger.hash(), backup.header.state_hash, "{release}");
        assert_eq!(ledger.snapshot(), backup.snapshot, "{release}");

        // The data directory of 0.1.0 has no snapshot.
        if level >= 2 {
            let ledger = replay(&*disk, stored.applied().expect("a snapshot").index).await;
            assert_eq!(ledger.snapshot(), stored.look(Ledger::snapshot), "{release}");
        }
    }
}

#[test]
fn its_request_license_and_history_open() {
    for (release, _) in RELEASES {
        let files = Fixtures::copy(release);
        let request = ClusterRequest::decode(&files.read("cluster.request")).expect("a request");
        assert_eq!(request.encode(), files.read("cluster.request"), "{release}");

        let mut ledger = files.backup().ledger;
        let by = Subject::parse("op:ana").expect("a subject");
        let package = files.read("update.license");
        let commands = vec![Command::Install(Install { package, by })];
        let stamp = Stamp { time: ledger.clock(), term: ledger.term(), withheld: false };
        let applied = ledger.apply(ledger.applied() + 1, stamp.term, &Batch { stamp, commands });
        assert_eq!(applied.replies[0].outcome, Outcome::Done, "{release}");
        assert_eq!(ledger.licenses()[0].update.map(|serial| serial.0), Some(2), "{release}");

        let user = files.user();
        user.json(&["usage", "verify", "--file", "history.usage"]);
        let records = user.told(&["--file", "history.usage", "--last", "1000"]);
        for holder in ["kept", "ended", "denied"] {
            let found = records.iter().any(|record| record["holder"] == holder);
            assert!(found, "{release}, {holder}: {records:?}");
        }
    }
}

/// Uploads the backup with 99 seats in its stored terms, skipping the command line's checks.
fn assert_edit_is_refused(cluster: &Cluster, backup: Backup) {
    let Backup { header, mut snapshot, .. } = backup;
    // The product's name and its seats: first in the package, then in the stored terms.
    let mut places = (0..snapshot.len()).filter(|at| snapshot[*at..].starts_with(b"\x04demo\x03"));
    let seats = places.nth(1).expect("the stored terms") + 5;
    snapshot[seats] = 99;
    let digest = Sha256::digest(&snapshot).into();
    let front = Header { digest, ..header }.encode();
    let mut target = cluster.servers().target(Purpose::Operator);
    let node = Endpoint::new("127.0.0.1", cluster.servers().ports().client(Server::Node(1)));
    target.hosts = Endpoint::parse_list(&hosts(cluster)).expect("addresses");
    let refusal = cluster.block_on(async {
        let operator =
            Connection::patient(target, PATIENCE).await.expect("a connection").operator();
        let begin = BeginRestoreRequest { front, quiet_ms: 0, epoch: None };
        operator.at(node).begin_restore(begin).await.expect("it begins");
        let part = RestorePartRequest { backup: digest.to_vec(), number: 0, bytes: snapshot };
        operator.restore_part(part).await.expect("it is uploaded");
        operator.finish_restore(digest).await.expect_err("it is refused")
    });
    assert_eq!(refusal.reason(), Reason::RestoreRefused, "{refusal}");
    assert!(refusal.to_string().contains("differs from what its vendor signed"), "{refusal}");
}

#[test]
fn its_backup_is_restored_unless_edited_and_its_vendor_directory_issues_again() {
    let (files, cluster) = (Fixtures::copy("0.1.0"), Cluster::alone());
    let user = files
        .user()
        .with("TRINE_CONTEXT", cluster.servers().layout().context())
        .with("TRINE_VENDOR_PASSPHRASE", "development");
    let nodes = hosts(&cluster);
    let run = |line: &str| {
        user.json(&["--host", &nodes].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
    };
    lose_everything(&cluster, &[1, 2, 3]);
    assert_edit_is_refused(&cluster, files.backup());

    run("cluster restore cluster.backup --identity backup.key --quiet 1s --yes");
    assert_eq!(run("cluster status")["cluster"]["level"], 1);
    assert_eq!(run("seats demo")["seats"][0]["holder"], "kept");
    super::rest::assert_served_at_level_1(&cluster, &user);
    let upgrade = ["cluster", "upgrade", "--to", "2"];
    eventually("the level rises", || user.run(&upgrade).status.success().then_some(()));

    let ca = word(&run("license request -o new.request"), "ca_fingerprint");
    let issue =
        "vendor issue --request new.request --product demo --containers-gone -o new.license";
    user.json(&issue.split(' ').chain(["--ca-fingerprint", &ca]).collect::<Vec<_>>());
    assert_eq!(run("license install new.license")["serial"], 3);
    run("acquire demo --wait 30s");
}

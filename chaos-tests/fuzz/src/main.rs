//! The fuzz targets, in one binary to save link time. See `docs/internals/fuzzing.md`.
//!
//! It runs in the repository's root. `FUZZ_TARGET` names the target, whose seeds it first writes
//! to the directory `FUZZ_CORPUS`.
#![no_main]

#[path = "../../../crates/ledger/tests/ledger/level2/cluster.rs"]
#[expect(dead_code, reason = "shared with the ledger's tests")]
mod cluster;
mod devices;
mod engine;
mod history;
mod ledgers;
mod licenses;
mod machines;
mod network;
mod offline;
mod policies;
mod setup;
#[path = "../../../crates/ledger/tests/support/mod.rs"]
mod support;

use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};
use std::{env, fs};

use tokio::runtime::{Builder, Runtime};

/// The initial inputs of a target (its seed corpus), or any other list of byte strings.
type Seeds = Vec<Vec<u8>>;
/// Panics if the product mishandles the input. Returns `Some` if the product accepted it.
type Check = fn(&[u8]) -> Option<()>;
type Target = (&'static str, fn() -> Seeds, Check);

// .ci/fuzz reads the names from these lines.
const TARGETS: &[Target] = &[
    ("license", licenses::license_seeds, licenses::license),
    ("terms", ledgers::terms_seeds, ledgers::terms),
    ("proof", licenses::proof_seeds, licenses::proof),
    ("request", licenses::request_seeds, licenses::request),
    ("armor", setup::armor_seeds, setup::armor),
    ("pem", setup::pem_seeds, setup::pem),
    ("bundle", setup::bundle_seeds, setup::bundle),
    ("batch", ledgers::batch_seeds, ledgers::batch),
    ("snapshot", ledgers::snapshot_seeds, ledgers::snapshot),
    ("backup", ledgers::backup_seeds, ledgers::backup),
    ("machine-claim", machines::seeds, machines::check),
    ("history", history::seeds, history::check),
    ("policy", policies::policy_seeds, policies::policy),
    ("options", policies::options_seeds, policies::options),
    ("device-list", devices::list_seeds, devices::list),
    ("device-license", devices::license_seeds, devices::license),
    ("proxy", network::proxy_seeds, network::proxy),
    ("join-code", network::join_seeds, network::join),
    ("proxy-url", network::url_seeds, network::url),
    ("rest", network::rest_seeds, network::rest),
    ("local", offline::local_seeds, offline::local),
    ("borrow", offline::borrow_seeds, offline::borrow),
];

/// The feature level of [`cluster::Cluster`].
const LEVEL: ledger::level::Level = ledger::level::HIGHEST;
const RELEASED: &str = "cli/tests/fixtures/0.1.1";
const RELEASES: [&str; 6] = ["0.1.0", "0.1.1", "0.1.2", "0.1.3", "0.1.4", "0.1.5"];
/// Separates the parts of an input. Unlike a length prefix, it survives insertions.
const SEPARATOR: &[u8] = b"<next>";

static CHECK: OnceLock<Check> = OnceLock::new();

libfuzzer_sys::fuzz_target!(init: select(), |data: &[u8]| {
    CHECK.wait()(data);
});

fn select() {
    let name = env::var("FUZZ_TARGET").expect("FUZZ_TARGET names a target");
    let corpus = PathBuf::from(env::var("FUZZ_CORPUS").expect("FUZZ_CORPUS names a directory"));
    let (_, seeds, check) = TARGETS.iter().find(|it| it.0 == name).expect("a known target");
    let seeds = seeds();
    for (number, seed) in seeds.iter().enumerate() {
        fs::write(corpus.join(format!("seed-{number}")), seed).unwrap();
    }
    // A format change could otherwise leave a target stuck at its first check.
    let accepted = seeds.iter().filter_map(|seed| check(seed)).count();
    eprintln!("{name} accepts {accepted} of {} seeds", seeds.len());
    assert!(2 * accepted > seeds.len(), "most seeds must be valid");
    CHECK.set(*check).unwrap();
}

fn read(path: impl AsRef<Path>) -> Vec<u8> {
    fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.as_ref().display()))
}

/// A file that release 0.1.1 wrote.
fn released(name: &str) -> Vec<u8> {
    read(Path::new(RELEASED).join(name))
}

/// The files in `dir` whose names contain `text`.
fn files(dir: &str, text: &str) -> Seeds {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()).collect();
    paths.retain(|path| path.file_name().unwrap().to_string_lossy().contains(text));
    assert!(!paths.is_empty(), "{dir} has no file named *{text}*");
    paths.sort();
    paths.iter().map(read).collect()
}

/// A path in `TMPDIR`, which .ci/fuzz provides empty and removes.
fn scratch(name: &str) -> PathBuf {
    env::temp_dir().join(name)
}

/// The pieces of `data` between occurrences of `marker`; at least one.
fn split<'a>(mut data: &'a [u8], marker: &[u8]) -> Vec<&'a [u8]> {
    let mut pieces = Vec::new();
    while let Some(end) = data.windows(marker.len()).position(|window| window == marker) {
        pieces.push(&data[..end]);
        data = &data[end + marker.len()..];
    }
    pieces.push(data);
    pieces
}

/// Like `Result::ok`, but first formats the error as a user would see it, because that can panic.
fn ok_or_format<T>(result: Result<T, impl ToString>) -> Option<T> {
    result.map_err(|error| error.to_string()).ok()
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_current_thread().enable_time().build().unwrap());
    RUNTIME.block_on(future)
}

//! The command line.
//!
//! Cargo builds a package's binary only along with one of its integration tests. This test has
//! the same name as `cli/tests/online`, which runs `trine-portal`, so that
//! `cargo test --workspace --test online` builds it. The pytest suites run that binary too.

mod layout;
mod released;

use std::process::Command;

#[test]
fn a_wrong_directory_is_refused_and_not_created() {
    let dir = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("no-portal-here");
    let mut portal = Command::new(env!("CARGO_BIN_EXE_trine-portal"));
    portal.env_clear().args(["admin", "admin@example.com", "--dir"]).arg(&dir);
    let output = portal.output().expect("it runs");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("found no portal"), "{output:?}");
    assert!(!dir.exists());
}

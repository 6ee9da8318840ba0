//! `cargo demo` runs `trine demo`. It is a test target because only `cargo test --workspace`
//! selects the tests' dependency features, so the demo and the tests share their dependencies.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

fn main() -> std::io::Result<()> {
    Err(Command::new(env!("CARGO_BIN_EXE_trine"))
        .arg("demo")
        .args(std::env::args_os().skip(1))
        .exec())
}
